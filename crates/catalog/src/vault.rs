//! Resolves references such as `{vault://env/my-secret}`. Does no I/O, as the environment is passed
//! in, and the catalog has the values of secrets on other servers.
//!
//! Rows store and show the reference. It is only replaced by its value when a snapshot is built.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use percent_encoding::percent_decode_str;
use schema::{Field, FieldKind, Object, RecordSchema, Value};
use troop_model::VaultKind;

use super::Catalog;
use super::secret::{RemoteSecret, RemoteSecrets, SecretLifetimes};

/// Why a reference cannot be resolved. The messages start with Kong's and name the environment
/// variable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VaultError {
    #[error("not a reference [{0}]")]
    NotAReference(String),
    #[error("reference url is missing path [{0}]")]
    NoPath(String),
    #[error("reference url has empty path [{0}]")]
    EmptyPath(String),
    #[error("could not find vault ({0})")]
    NoVault(String),
    #[error(
        "could not get value from external vault (no value found): the environment variable {0} is \
            not set or empty"
    )]
    NoValue(String),
    #[error(
        "subfield {key} not found in JSON secret: {secret} must be a JSON object with this field"
    )]
    NoSubfield { key: String, secret: String },
    #[error("could not get value from external vault ({0})")]
    NoRemoteValue(Arc<str>),
    #[error("a reference cannot have the option {0}")]
    Option(String),
    #[error("the option {0} of a reference must be {1}")]
    OptionValue(String, &'static str),
}

/// A reference in a row that has no value.
#[derive(Debug)]
pub struct UnresolvedReference {
    /// The dotted path of its field.
    pub path: String,
    pub reference: String,
    pub error: VaultError,
}

/// Looks up an environment variable.
pub type Environment<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// Variables with secrets of the node itself. Everyone who may configure a plugin could read them
/// otherwise.
static OWN_SECRETS: OnceLock<HashSet<String>> = OnceLock::new();

/// Sets which variables contain secrets of the node. Until then, all that can be settings are
/// hidden.
pub fn hide_variables(variables: HashSet<String>) {
    // a process has one node
    let _ = OWN_SECRETS.set(variables);
}

/// The setting `vault_env_prefix`.
static ENV_PREFIX: OnceLock<String> = OnceLock::new();

/// Sets the prefix of the built-in `env` vault for this process.
pub fn set_env_prefix(prefix: &str) {
    // a process has one node
    let _ = ENV_PREFIX.set(prefix.to_owned());
}

/// A variable of this process, except the secrets of the node itself.
pub fn process_variable(name: &str) -> Option<String> {
    let is_hidden = match OWN_SECRETS.get() {
        Some(variables) => variables.contains(name),
        None => name.starts_with("KONG_") || name.starts_with("TROOP_"),
    };
    if is_hidden {
        return None;
    }
    std::env::var(name).ok()
}

/// Resolves references with the environment and the configured vaults.
pub struct Vaults<'a> {
    environment: &'a Environment<'a>,
    /// Put before the names of variables by the built-in `env` vault.
    env_prefix: &'a str,
    /// Has the vault entities. They are only read when a reference needs them.
    catalog: Option<&'a Catalog>,
    /// Further vaults, by prefix.
    added: HashMap<String, ConfiguredVault>,
    /// The secrets of those on other servers.
    secrets: Arc<RemoteSecrets>,
}

#[derive(Clone)]
struct ConfiguredVault {
    /// `None` if only a later version knows it.
    kind: Option<VaultKind>,
    /// `Err` if it refers to a secret that doesn't exist.
    config: Result<Object, VaultError>,
}

/// What a reference can set for vaults on other servers. Other options, such as the host, would
/// send the vault's credentials to a server that the author of the reference chooses.
fn option(kind: VaultKind, name: &str, value: &str) -> Result<Value, VaultError> {
    let invalid = |expected| VaultError::OptionValue(name.to_owned(), expected);
    match (name, kind) {
        ("ttl" | "neg_ttl" | "resurrect_ttl", _) => {
            let seconds = value.parse::<u64>().map(Value::from);
            seconds.map_err(|_| invalid("a number of seconds"))
        }
        ("region", VaultKind::Aws) | ("project_id", VaultKind::Gcp) => {
            let is_valid = value.chars().all(is_word);
            is_valid
                .then(|| value.into())
                .ok_or_else(|| invalid("a name"))
        }
        _ => Err(VaultError::Option(name.to_owned())),
    }
}

impl<'a> Vaults<'a> {
    /// Only the built-in `env` vault.
    pub fn new(environment: &'a Environment<'a>) -> Self {
        Self::with_env_prefix(ENV_PREFIX.get().map_or("", String::as_str), environment)
    }

    /// The same with another prefix. For settings, which are read before that of the process is
    /// known.
    pub fn with_env_prefix(env_prefix: &'a str, environment: &'a Environment<'a>) -> Self {
        Self {
            environment,
            env_prefix,
            catalog: None,
            added: HashMap::new(),
            secrets: Arc::default(),
        }
    }

    /// Includes the vault entities of a catalog.
    pub fn of(catalog: &'a Catalog, environment: &'a Environment<'a>) -> Self {
        Self {
            catalog: Some(catalog),
            secrets: Arc::clone(catalog.secrets()),
            ..Self::new(environment)
        }
    }

    fn find(&self, prefix: &str) -> Option<ConfiguredVault> {
        if let Some(vault) = self.added.get(prefix) {
            return Some(vault.clone());
        }
        let body = self.catalog?.find("vaults", "prefix", prefix)?.object();
        let kind = text(&body, "name")?;
        // vaults can't refer to each other
        let built_in = Self::with_env_prefix(self.env_prefix, self.environment);
        Some(ConfiguredVault {
            kind: VaultKind::find(kind),
            config: built_in.configuration(kind, &body),
        })
    }

    /// Adds a vault whose prefix is the name of its kind.
    pub fn add(&mut self, kind: VaultKind, config: Result<Object, VaultError>) {
        let vault = ConfiguredVault {
            kind: Some(kind),
            config,
        };
        self.added.insert(kind.name().to_owned(), vault);
    }

    /// The same vaults with these values.
    pub fn with_secrets(self, secrets: Arc<RemoteSecrets>) -> Self {
        Self { secrets, ..self }
    }

    /// The prefixes of the configured vaults, sorted.
    pub fn prefixes(&self) -> Vec<String> {
        let rows = self.catalog.iter().flat_map(|all| all.rows("vaults"));
        let mut prefixes: Vec<_> = rows.filter_map(|row| row.name()).collect();
        prefixes.extend(self.added.keys().cloned());
        prefixes.sort_unstable();
        prefixes
    }

    /// The configuration of a vault, which can refer to the environment.
    fn configuration(&self, kind: &str, vault: &Object) -> Result<Object, VaultError> {
        let config = vault.get("config").and_then(Value::as_object);
        let mut config = config.cloned().unwrap_or_default();
        let record = troop_model::vault(kind).and_then(|subschema| subschema.config);
        let failed = record.map(|record| self.resolve_row(record, None, &mut config));
        match failed.into_iter().flatten().next() {
            Some((_, error)) => Err(error),
            None => Ok(config),
        }
    }

    /// Whether there is a vault on another server.
    pub fn has_remote(&self) -> bool {
        self.prefixes()
            .iter()
            .filter_map(|prefix| self.find(prefix))
            .any(|vault| vault.kind != Some(VaultKind::Env))
    }

    /// The secret that a reference is about, if it is on another server.
    pub fn remote(&self, reference: &str) -> Result<Option<RemoteSecret>, VaultError> {
        self.secret(&VaultReference::parse(reference)?)
    }

    fn secret(&self, reference: &VaultReference<'_>) -> Result<Option<RemoteSecret>, VaultError> {
        let Some(vault) = self.find(reference.vault) else {
            return match reference.vault {
                name if name == VaultKind::Env.name() => Ok(None),
                other => Err(VaultError::NoVault(other.to_owned())),
            };
        };
        let kind = match vault.kind {
            Some(VaultKind::Env) => return Ok(None),
            Some(kind) => kind,
            None => {
                let reason = "this version does not support the vault";
                return Err(VaultError::NoRemoteValue(reason.into()));
            }
        };
        let mut config = vault.config?;
        for (name, value) in &reference.options {
            config.insert((*name).to_owned(), option(kind, name, value)?);
        }
        let lifetimes = SecretLifetimes::take(&mut config);
        Ok(Some(RemoteSecret {
            vault: reference.vault.into(),
            kind,
            config: Value::Object(config).to_string().into(),
            resource: reference.resource.as_str().into(),
            version: reference.version.map(Arc::from),
            lifetimes,
        }))
    }

    /// The environment variable that a reference is about.
    fn variable(&self, reference: &VaultReference<'_>) -> String {
        let own = reference.options.iter().find(|(name, _)| *name == "prefix");
        let vault = self.find(reference.vault);
        let prefix = match (own, &vault) {
            (Some((_, prefix)), _) => prefix.as_str(),
            (None, Some(vault)) => (vault.config.as_ref().ok())
                .and_then(|config| text(config, "prefix"))
                .unwrap_or_default(),
            (None, None) => self.env_prefix,
        };
        let name = format!("{prefix}{}", reference.resource);
        name.to_uppercase().replace('-', "_")
    }

    /// The value of a text that may be a reference. Empty if it can't be resolved.
    pub fn value_of(&self, text: &str) -> String {
        match is_reference(text) {
            true => self.resolve(text).unwrap_or_default(),
            false => text.to_owned(),
        }
    }

    /// What a vault on another server has returned for a secret.
    pub fn fetched(&self, secret: &RemoteSecret) -> Result<&str, VaultError> {
        match self.secrets.get(secret) {
            Some(Ok(value)) => Ok(&**value),
            Some(Err(reason)) => Err(VaultError::NoRemoteValue(Arc::clone(reason))),
            None => Err(VaultError::NoRemoteValue("it has not responded yet".into())),
        }
    }

    /// Whether it is unknown if a reference has a value, as there is no answer from its vault.
    pub fn is_unavailable(&self, reference: &str) -> bool {
        VaultReference::parse(reference).is_ok_and(|reference| match self.secret(&reference) {
            Ok(secret) => secret.is_some_and(|secret| self.fetched(&secret).is_err()),
            Err(_) => true,
        })
    }

    /// The value of a reference.
    pub fn resolve(&self, reference: &str) -> Result<String, VaultError> {
        let reference = VaultReference::parse(reference)?;
        let (secret, place) = if let Some(secret) = self.secret(&reference)? {
            let value = self.fetched(&secret)?.to_owned();
            (value, format!("the secret {}", reference.resource))
        } else {
            let name = self.variable(&reference);
            // An empty password would log in without one, and an empty secret is one that everybody
            // knows.
            let value = (self.environment)(&name).filter(|secret| !secret.is_empty());
            let Some(value) = value else {
                return Err(VaultError::NoValue(name));
            };
            (value, format!("the environment variable {name}"))
        };
        let Some(key) = reference.key else {
            return Ok(secret);
        };
        let value = serde_json::from_str::<Value>(&secret)
            .ok()
            .and_then(|secret| secret.get(&key).cloned());
        match value {
            Some(Value::String(text)) if !text.is_empty() => Ok(text),
            Some(other) if !other.is_null() && !other.is_string() => Ok(other.to_string()),
            _ => Err(VaultError::NoSubfield { key, secret: place }),
        }
    }

    /// Resolves the references in a row's referenceable fields. `config` is the schema of a
    /// plugin's or vault's `config`. Returns the fields that cannot be resolved. They keep the
    /// reference, and the row must not be used.
    pub fn resolve_row(
        &self,
        record: &RecordSchema,
        config: Option<&RecordSchema>,
        body: &mut Object,
    ) -> Vec<(String, VaultError)> {
        let failed = self.resolve_references(record, config, body).into_iter();
        failed.map(|it| (it.path, it.error)).collect()
    }

    /// The same, but also returns the references.
    pub fn resolve_references(
        &self,
        record: &RecordSchema,
        config: Option<&RecordSchema>,
        body: &mut Object,
    ) -> Vec<UnresolvedReference> {
        let mut failed = Vec::new();
        self.resolve_record(record, config, body, "", &mut failed);
        failed
    }

    fn resolve_record(
        &self,
        record: &RecordSchema,
        config: Option<&RecordSchema>,
        body: &mut Object,
        path: &str,
        failed: &mut Vec<UnresolvedReference>,
    ) {
        for field in &record.fields {
            let Some(value) = body.get_mut(field.name) else {
                continue;
            };
            let path = if path.is_empty() {
                field.name.to_owned()
            } else {
                format!("{path}.{}", field.name)
            };
            self.resolve_value(field, config, value, &path, failed);
        }
    }

    fn resolve_value(
        &self,
        field: &Field,
        config: Option<&RecordSchema>,
        value: &mut Value,
        path: &str,
        failed: &mut Vec<UnresolvedReference>,
    ) {
        match (&field.kind, value) {
            (_, Value::String(text)) if field.referenceable && is_reference(text) => {
                match self.resolve(text) {
                    Ok(value) => *text = value,
                    Err(error) => failed.push(UnresolvedReference {
                        path: path.to_owned(),
                        reference: text.clone(),
                        error,
                    }),
                }
            }
            (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(items)) => {
                let of = inherit_referenceable(of, field);
                for (at, item) in items.iter_mut().enumerate() {
                    self.resolve_value(&of, None, item, &format!("{path}.{}", at + 1), failed);
                }
            }
            (FieldKind::Map { values, .. }, Value::Object(table)) => {
                let values = inherit_referenceable(values, field);
                for (key, item) in table.iter_mut() {
                    self.resolve_value(&values, None, item, &format!("{path}.{key}"), failed);
                }
            }
            (FieldKind::Record(record), Value::Object(table)) => {
                self.resolve_record(record, None, table, path, failed)
            }
            (FieldKind::Subschema, Value::Object(table)) => {
                if let Some(record) = config {
                    self.resolve_record(record, None, table, path, failed);
                }
            }
            _ => {}
        }
    }
}

/// The field of a list's elements or map's values, which are referenceable if the whole is.
fn inherit_referenceable(of: &Field, whole: &Field) -> Field {
    let mut of = of.clone();
    of.referenceable |= whole.referenceable;
    of
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
}

/// Whether a text looks like a reference.
pub fn is_reference(text: &str) -> bool {
    text.starts_with("{vault://") && text.ends_with('}')
}

/// The kind of vault on another server that a reference names, as in `{vault://hcv/a/b}`.
pub fn remote_kind(reference: &str) -> Option<VaultKind> {
    let kind = VaultKind::find(VaultReference::parse(reference).ok()?.vault);
    kind.filter(|kind| *kind != VaultKind::Env)
}

fn text<'a>(body: &'a Object, field: &str) -> Option<&'a str> {
    body.get(field).and_then(Value::as_str)
}

/// The parts of a reference: `{vault://<vault>/<resource>[/<key>][?<option>=<value>][#version]}`.
struct VaultReference<'a> {
    vault: &'a str,
    resource: String,
    key: Option<String>,
    options: Vec<(&'a str, String)>,
    version: Option<&'a str>,
}

impl<'a> VaultReference<'a> {
    fn parse(whole: &'a str) -> Result<Self, VaultError> {
        let inner = whole
            .strip_prefix("{vault://")
            .and_then(|rest| rest.strip_suffix('}'));
        let inner = inner.ok_or_else(|| VaultError::NotAReference(whole.to_owned()))?;
        let (inner, version) = match inner.split_once('#') {
            Some((url, version)) => (url, Some(version).filter(|version| !version.is_empty())),
            None => (inner, None),
        };
        let (url, query) = inner.split_once('?').unwrap_or((inner, ""));
        let (vault, path) = url
            .split_once('/')
            .ok_or_else(|| VaultError::NoPath(whole.to_owned()))?;
        let (resource, key) = match path.rsplit_once('/') {
            Some((resource, key)) => (
                decoded(resource),
                Some(decoded(key)).filter(|key| !key.is_empty()),
            ),
            None => (decoded(path), None),
        };
        if resource.is_empty() {
            return Err(VaultError::EmptyPath(whole.to_owned()));
        }
        let options = query.split('&').filter_map(|option| option.split_once('='));
        let options = options.map(|(name, value)| (name, decoded(value)));
        Ok(Self {
            vault,
            resource,
            key,
            options: options.collect(),
            version,
        })
    }
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use schema::{RecordType, json};
    use serde::Deserialize;
    use uuid::Uuid;

    use super::*;

    fn environment(name: &str) -> Option<String> {
        let value = match name {
            "MY_SECRET" => "open sesame",
            "X_SECRET" => "of x",
            "EMPTY" => "",
            "DB" => r#"{"user": "u", "port": 5432, "none": null, "empty": ""}"#,
            "NOT_JSON" => "{",
            _ => return None,
        };
        Some(value.to_owned())
    }

    fn resolved(reference: &str) -> Result<String, String> {
        Vaults::new(&environment)
            .resolve(reference)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn references_of_the_environment() {
        assert_eq!(
            resolved("{vault://env/my-secret}"),
            Ok("open sesame".to_owned())
        );
        assert_eq!(
            resolved("{vault://env/My_Secret?ttl=5#2}"),
            Ok("open sesame".to_owned())
        );
        assert_eq!(
            resolved("{vault://env/secret?prefix=x_}"),
            Ok("of x".to_owned())
        );
        assert_eq!(resolved("{vault://env/db/user}"), Ok("u".to_owned()));
        assert_eq!(resolved("{vault://env/db/port}"), Ok("5432".to_owned()));
        let wrong = [
            ("env/x", "not a reference [env/x]"),
            (
                "{vault://env}",
                "reference url is missing path [{vault://env}]",
            ),
            (
                "{vault://env/}",
                "reference url has empty path [{vault://env/}]",
            ),
            ("{vault://nope/x}", "could not find vault (nope)"),
        ];
        for (reference, text) in wrong {
            assert_eq!(resolved(reference), Err(text.to_owned()), "{reference}");
        }
    }

    fn no_value(variable: &str) -> VaultError {
        VaultError::NoValue(variable.to_owned())
    }

    fn no_subfield(key: &str, variable: &str) -> VaultError {
        VaultError::NoSubfield {
            key: key.to_owned(),
            secret: format!("the environment variable {variable}"),
        }
    }

    #[test]
    fn a_missing_secret_is_an_error_that_names_the_variable() {
        let missing = [
            ("{vault://env/redis-pwd}", no_value("REDIS_PWD")),
            ("{vault://env/empty}", no_value("EMPTY")),
            ("{vault://env/pwd?prefix=x-}", no_value("X_PWD")),
            ("{vault://env/db/none}", no_subfield("none", "DB")),
            ("{vault://env/db/empty}", no_subfield("empty", "DB")),
            ("{vault://env/not-json/a}", no_subfield("a", "NOT_JSON")),
        ];
        for (reference, error) in missing {
            assert_eq!(
                Vaults::new(&environment).resolve(reference),
                Err(error),
                "{reference}"
            );
        }
        assert_eq!(
            no_value("REDIS_PWD").to_string(),
            "could not get value from external vault (no value found): the environment variable \
                REDIS_PWD is not set or empty"
        );
    }

    #[derive(Deserialize, schema::Record)]
    #[allow(dead_code, reason = "only its declaration is read")]
    struct Inner {
        #[field(referenceable)]
        secret: String,
        plain: String,
        #[field(elements(|e| e.referenceable()))]
        list: Vec<String>,
    }

    #[derive(Deserialize, schema::Record)]
    #[allow(dead_code, reason = "only its declaration is read")]
    struct Outer {
        inner: Inner,
        #[field(subschema)]
        config: Value,
    }

    #[test]
    fn only_referenceable_fields_are_resolved() {
        let vaults = Vaults::new(&environment);
        let part = json!({"secret": "{vault://env/my-secret}", "plain": "{vault://env/my-secret}",
            "list": ["a", "{vault://env/gone}"]});
        let mut body = json!({"inner": part, "config": part})
            .as_object()
            .cloned()
            .unwrap();
        let failed = vaults.resolve_row(Outer::record(), Some(Inner::record()), &mut body);
        let resolved = json!({"secret": "open sesame", "plain": "{vault://env/my-secret}",
            "list": ["a", "{vault://env/gone}"]});
        assert_eq!(
            Value::Object(body),
            json!({"inner": resolved, "config": resolved})
        );
        let paths: Vec<_> = failed.iter().map(|(path, _)| path.as_str()).collect();
        assert_eq!(paths, ["inner.list.2", "config.list.2"]);
    }

    #[test]
    fn configured_vaults_put_their_prefix_before() {
        let entity = troop_plugin::entities::entity("vaults").unwrap();
        let id = Uuid::from_u128(1);
        let body =
            json!({"id": id.to_string(), "prefix": "p", "name": "env", "config": {"prefix": "x_"}});
        let row = crate::Row::new(entity, id, body.as_object().unwrap());
        let catalog = Catalog::of([Arc::new(row)]);
        let vaults = Vaults::of(&catalog, &environment);
        assert_eq!(vaults.resolve("{vault://p/secret}"), Ok("of x".to_owned()));
    }
}

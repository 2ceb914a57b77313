//! Secrets of vaults on other servers: which ones the configuration refers to, and their values.
//!
//! The values are part of the catalog, so that nothing waits for a vault while a snapshot is built.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use schema::{Object, Value};
use troop_model::VaultKind;

use super::vault::{Environment, VaultError, Vaults, is_reference};
use super::{Catalog, Change, Edit, Row};

/// How long the last value of a secret is used if its vault has `resurrect_ttl` unset, in seconds.
/// Also the longest time for all lifetimes.
const LONGEST: u64 = 100_000_000;
/// What every reference starts with.
const START: &str = "{vault://";
/// The entities that can refer to secrets.
const REFERRING: [&str; 2] = ["plugins", "certificates"];

/// Identifies a secret. Has no `Debug`, because the configuration contains credentials.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct RemoteSecret {
    /// The prefix of its vault.
    pub vault: Arc<str>,
    pub kind: VaultKind,
    /// The vault's configuration as JSON, without the lifetimes.
    pub config: Arc<str>,
    pub resource: Arc<str>,
    pub version: Option<Arc<str>>,
    pub lifetimes: SecretLifetimes,
}

impl RemoteSecret {
    /// Whether both are the same secret, ignoring their lifetimes.
    pub fn is_same(&self, other: &Self) -> bool {
        let lifetimes = self.lifetimes;
        *self
            == Self {
                lifetimes,
                ..other.clone()
            }
    }
}

/// The values of secrets, or why there are none.
pub type RemoteSecrets = HashMap<RemoteSecret, Result<Arc<str>, Arc<str>>>;

/// In seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SecretLifetimes {
    /// How long a value is used before the vault is asked again. 0: until the node stops.
    pub ttl: u64,
    /// How long to wait before the vault is asked again for a secret that it doesn't have.
    pub neg_ttl: u64,
    /// How much longer a value is used if the vault doesn't return a new one.
    pub resurrect_ttl: u64,
}

impl SecretLifetimes {
    /// How long a value is used if the vault fails.
    pub fn longest_use(self) -> Duration {
        Duration::from_secs(self.ttl + self.resurrect_ttl)
    }

    /// Removes them from a vault's configuration.
    pub fn take(config: &mut Object) -> Self {
        let [ttl, neg_ttl, resurrect_ttl] = ["ttl", "neg_ttl", "resurrect_ttl"].map(|name| {
            let seconds = config.remove(name).as_ref().and_then(Value::as_u64);
            seconds.map(|seconds| seconds.min(LONGEST))
        });
        Self {
            ttl: ttl.unwrap_or_default(),
            neg_ttl: neg_ttl.unwrap_or_default(),
            resurrect_ttl: resurrect_ttl.unwrap_or(LONGEST),
        }
    }
}

impl Catalog {
    /// The values of secrets on other servers.
    pub fn secrets(&self) -> &Arc<RemoteSecrets> {
        &self.secrets
    }

    /// The same configuration with these values.
    pub fn with_secrets(mut self, secrets: Arc<RemoteSecrets>) -> Self {
        self.secrets = secrets;
        self
    }

    /// Whether references have the same values as in another version.
    pub fn same_vaults(&self, other: &Self) -> bool {
        let none = self.secrets.is_empty() && other.secrets.is_empty();
        self.same_rows(other, "vaults") && (none || Arc::ptr_eq(&self.secrets, &other.secrets))
    }

    /// Whether another version refers to the same secrets.
    pub fn same_references(&self, other: &Self) -> bool {
        let mut entities = REFERRING.into_iter().chain(["vaults"]);
        entities.all(|entity| self.same_rows(other, entity))
    }

    /// The secrets on other servers that the configuration refers to.
    pub fn remote_secrets(&self, environment: &Environment<'_>) -> HashSet<RemoteSecret> {
        let vaults = Vaults::of(self, environment);
        let mut found = HashSet::new();
        if !vaults.has_remote() {
            return found;
        }
        for row in REFERRING.into_iter().flat_map(|entity| self.rows(entity)) {
            if row.text().contains(START) {
                let fields = row.object();
                fields
                    .values()
                    .for_each(|value| add(value, &vaults, &mut found));
            }
        }
        found
    }

    /// Whether a row refers to a secret on another server.
    pub fn needs_remote_secret(&self, row: &Row, environment: &Environment<'_>) -> bool {
        references(row.text())
            .any(|reference| matches!(Vaults::of(self, environment).remote(reference), Ok(Some(_))))
    }

    /// Describes a reference in use that had a value in an earlier version and now has none.
    pub fn lost_secret(
        &self,
        before: &Self,
        environment: &Environment<'_>,
        is_checked: impl Fn(&Row) -> bool,
    ) -> Option<String> {
        let [old, new] = [before, self].map(|catalog| Vaults::of(catalog, environment));
        let rows = REFERRING.into_iter().flat_map(|entity| self.rows(entity));
        rows.filter(|row| !row.is_disabled() && is_checked(row))
            .find_map(|row| {
                references(row.text()).find_map(|reference| {
                    let error = new.resolve(reference).err()?;
                    old.resolve(reference).ok()?;
                    let (entity, id) = (row.schema.name, row.id);
                    Some(format!("/{entity}/{id} would lose {reference}: {error}"))
                })
            })
    }
}

/// Adds the secrets that a value refers to, also in the middle of text: Lua code passes references
/// to `kong.vault.get`. Those that can't be resolved are reported when they are used.
fn add(value: &Value, vaults: &Vaults<'_>, found: &mut HashSet<RemoteSecret>) {
    match value {
        Value::String(text) if is_reference(text) => {
            found.extend(vaults.remote(text).ok().flatten());
        }
        Value::String(text) => {
            found.extend(references(text).filter_map(|text| vaults.remote(text).ok().flatten()));
        }
        Value::Array(items) => items.iter().for_each(|item| add(item, vaults, found)),
        Value::Object(table) => table.values().for_each(|item| add(item, vaults, found)),
        _ => {}
    }
}

/// The references in the middle of a text.
fn references(text: &str) -> impl Iterator<Item = &str> {
    let starts = text.match_indices(START);
    starts.filter_map(move |(start, _)| text[start..].split_inclusive('}').next())
}

/// Fails if Lua code in a plugin's configuration names a secret that its vault hasn't returned.
pub fn check_code(value: &Value, vaults: &Vaults<'_>) -> Result<(), VaultError> {
    match value {
        Value::String(code) if code.contains("kong.vault") => references(code)
            // parts from which the code builds a reference
            .filter(|text| !text.contains(['"', '\'', ' ', '%']))
            .filter_map(|text| vaults.remote(text).ok().flatten())
            .try_for_each(|secret| vaults.fetched(&secret).map(|_| ())),
        Value::Array(items) => items.iter().try_for_each(|item| check_code(item, vaults)),
        Value::Object(table) => table.values().try_for_each(|item| check_code(item, vaults)),
        _ => Ok(()),
    }
}

impl Change {
    /// Whether it may refer to secrets that the configuration didn't refer to before.
    pub fn concerns_vaults(&self) -> bool {
        match self {
            Self::Create { entity, input }
            | Self::Upsert { entity, input, .. }
            | Self::Update { entity, input, .. } => {
                entity.name == "vaults" || input.values().any(refers)
            }
            Self::All(changes) => changes.iter().any(Self::concerns_vaults),
            Self::If(_, change) => change.concerns_vaults(),
            Self::Import(rows) | Self::Restore(rows) | Self::Replace(rows) => {
                rows.iter().any(|row| concerns_vaults(row))
            }
            Self::Exact { rows, .. } => {
                let mut written = rows.iter().filter_map(|row| row.after.as_deref());
                written.any(concerns_vaults)
            }
            Self::Delete { .. } | Self::Sweep => false,
        }
    }
}

fn refers(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains(START),
        Value::Array(items) => items.iter().any(refers),
        Value::Object(table) => table.values().any(refers),
        _ => false,
    }
}

fn concerns_vaults(row: &Row) -> bool {
    row.schema.name == "vaults" || row.text().contains(START)
}

/// Whether edits may refer to secrets that the configuration didn't refer to before.
pub fn concern_vaults(edits: &[Edit]) -> bool {
    edits
        .iter()
        .any(|edit| matches!(edit, Edit::Put(row) if concerns_vaults(row)))
}

#[cfg(test)]
mod tests {
    use schema::json;
    use uuid::Uuid;

    use super::*;

    fn row(entity: &str, id: u128, mut body: Value) -> Arc<Row> {
        let entity = troop_plugin::entities::entity(entity).unwrap();
        let id = Uuid::from_u128(id);
        body["id"] = id.to_string().into();
        Arc::new(Row::new(entity, id, body.as_object().unwrap()))
    }

    fn environment(name: &str) -> Option<String> {
        (name == "TOKEN").then(|| "t".to_owned())
    }

    #[test]
    fn remote_secrets_are_found_and_resolved() {
        let config = json!({"token": "{vault://env/token}", "ttl": 5, "resurrect_ttl": null});
        let rows = [
            row(
                "vaults",
                1,
                json!({"prefix": "v", "name": "hcv", "config": config}),
            ),
            row(
                "plugins",
                2,
                json!({"name": "x", "config": {"a": ["{vault://v/p/k}", "{vault://env/b}"],
                    "c": "get('{vault://v/p/other?ttl=9#2}')", "d": "{vault://nope/x}"}}),
            ),
        ];
        let catalog = Catalog::of(rows);
        let found = catalog.remote_secrets(&environment);
        assert_eq!(found.len(), 2);
        for secret in &found {
            assert!(
                secret.config.contains(r#""token":"t""#),
                "{}",
                secret.config
            );
            let ttl = if secret.version.is_some() { 9 } else { 5 };
            assert_eq!((&*secret.resource, secret.lifetimes.ttl), ("p", ttl));
            assert_eq!(secret.lifetimes.resurrect_ttl, LONGEST);
        }

        let value = r#"{"k": "open sesame"}"#;
        let secrets = found.into_iter().map(|secret| {
            let value: Result<Arc<str>, Arc<str>> = match secret.version {
                Some(_) => Err("gone".into()),
                None => Ok(value.into()),
            };
            (secret, value)
        });
        let resolved = catalog.clone().with_secrets(Arc::new(secrets.collect()));
        assert!(!resolved.same_vaults(&catalog) && resolved.same_references(&catalog));
        let vaults = Vaults::of(&resolved, &environment);
        for (path, is_unavailable) in [
            ("v/p/k", false),
            ("v/p/x", false),
            ("env/unset", false),
            ("v/p/other?ttl=9#2", true),
            ("v/q", true),
        ] {
            let reference = format!("{{vault://{path}}}");
            assert_eq!(vaults.is_unavailable(&reference), is_unavailable, "{path}");
            let config = json!({"access": [format!("kong.vault.get('{reference}')")]});
            let checked = check_code(&config, &vaults);
            assert_eq!(checked.is_err(), is_unavailable, "{path}");
        }
        assert!(vaults.is_unavailable("{vault://nope/x}"));
        for (reference, expected) in [
            ("{vault://v/p/k}", Ok("open sesame")),
            (
                "{vault://v/p/x}",
                Err(
                    "subfield x not found in JSON secret: the secret p must be a JSON object with \
                    this field",
                ),
            ),
            (
                "{vault://v/p/other?ttl=9#2}",
                Err("could not get value from external vault (gone)"),
            ),
            (
                "{vault://v/q}",
                Err("could not get value from external vault (it has not responded yet)"),
            ),
            (
                "{vault://v/p?host=evil.test}",
                Err("a reference cannot have the option host"),
            ),
            (
                "{vault://v/p?ttl=60s}",
                Err("the option ttl of a reference must be a number of seconds"),
            ),
        ] {
            let value = Vaults::of(&resolved, &environment).resolve(reference);
            let value = value.map_err(|error| error.to_string());
            let expected = expected.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(value, expected, "{reference}");
        }
    }
}

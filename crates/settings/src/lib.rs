//! The node's settings. All of them are declared in one table, with their types.

mod admin_api;
mod check;
mod directives;
pub mod enterprise;
mod environment;
pub mod files;
pub mod followers;
pub mod headers;
pub mod ignored;
mod ingress;
pub mod inherited;
pub mod listen;
mod log_formats;
pub mod losses;
mod memory;
pub mod nginx;
pub mod sign_in;
pub mod source;
pub mod table;
pub mod value;
pub mod vaults;

#[cfg(test)]
use troop_bundled as _;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

pub use troop_model::listen::Listen;

pub use environment::secret_settings;
pub use headers::{EnabledHeaders, UpstreamHeaders};
pub use ignored::IGNORED;
pub use listen::Listeners;
pub use source::{Overrides, Sources};
pub use table::{Settings, TABLE};
pub use value::{Database, SettingKind, Size, TimeSpan, TrustedIps, WorkerCount};

/// Why an unknown name has no effect. It is probably misspelled.
pub const UNKNOWN: &str = "unknown setting";
/// Why a known setting has no effect.
pub const UNUSED: &str = "not used";
/// Maximum time to finish requests when the node stops, if the settings have no limit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
pub const NOT_DECLARED: &str =
    "only used with database = off; to import the file, use config db_import";
pub const NOT_CLUSTERED: &str = "only used with cluster = on";
pub const NOT_POSTGRES: &str = "only used with database = postgres";

/// The setting that an unknown name was probably supposed to be.
pub fn similar_setting(name: &str) -> Option<&'static str> {
    // as in environment variables
    let bare = ["kong_", "troop_"]
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix))
        .unwrap_or(name);
    if enterprise::has(bare) {
        return None;
    }
    let used: Vec<&str> = TABLE
        .iter()
        .flat_map(|setting| setting.aliases.iter().copied().chain([setting.name]))
        .chain(vaults::VAULT_SETTINGS.iter().map(|s| s.name.as_str()))
        .collect();
    // `client_max_body_size` or `nginx_proxy_client_max_body_size` for
    // `nginx_http_client_max_body_size`
    let directive = source::directive(bare).unwrap_or(bare);
    let elsewhere = used
        .iter()
        .copied()
        .find(|known| source::directive(known) == Some(directive));
    if bare.starts_with("nginx_") && elsewhere.is_some_and(|s| s.starts_with("nginx_admin_")) {
        // for another listener
        return None;
    }
    elsewhere.or_else(|| {
        let ignored = IGNORED.iter().map(|setting| setting.name);
        schema::closest(bare, used.into_iter().chain(ignored))
    })
}

/// A row of the table.
pub struct Setting {
    /// As in `troop.conf`. In the environment, it is in upper case and starts with `TROOP_` or
    /// `KONG_`.
    pub name: &'static str,
    /// Other names of the same setting.
    pub aliases: &'static [&'static str],
    pub kind: SettingKind,
    /// As it would be written; empty if there is none.
    pub default: &'static str,
    pub doc: &'static str,
    /// The value is never shown.
    pub secret: bool,
    /// The value is validated, but has no effect in this version.
    pub unused: bool,
    /// Can be changed by a reload. Others require a restart.
    pub live: bool,
}

/// A setting of Kong that has no effect. It is accepted and shown by the Admin API.
pub struct IgnoredSetting {
    pub name: &'static str,
    pub kind: SettingKind,
    pub default: &'static str,
    /// Why it has no effect.
    pub why: &'static str,
}

/// Why settings are invalid: all errors at once.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{}", .0.join("\n"))]
pub struct SettingsError(pub Vec<String>);

impl SettingsError {
    /// Adds errors, except those about settings that are already known to be wrong: they may only
    /// be consequences.
    pub fn add(&mut self, errors: Vec<String>) {
        let wrong: BTreeSet<&str> = self
            .0
            .iter()
            .flat_map(|error| settings_in_message(error))
            .collect();
        self.0.extend(
            errors
                .into_iter()
                .filter(|error| !settings_in_message(error).any(|name| wrong.contains(name))),
        );
    }
}

/// The settings that a message names.
fn settings_in_message(message: &str) -> impl Iterator<Item = &'static str> {
    let words = message.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter_map(|word| {
        TABLE
            .iter()
            .find(|setting| setting.name == word)
            .map(|setting| setting.name)
    })
}

impl Settings {
    /// Reads and validates the settings.
    pub fn load(sources: &Sources) -> Result<Self, SettingsError> {
        let (settings, mut errors) = Self::read_with_errors(sources)?;
        if errors.0.is_empty() {
            return Ok(settings);
        }
        // a misspelled setting can be the cause of the other errors
        errors
            .0
            .extend(settings.warnings_about(|why| why == UNKNOWN));
        Err(errors)
    }

    /// The settings together with everything that is wrong with them. Invalid values are replaced
    /// by their defaults. Fails if the file cannot be read.
    pub fn read_with_errors(sources: &Sources) -> Result<(Self, SettingsError), SettingsError> {
        let mut errors = Vec::new();
        let mut texts = sources.texts(&mut errors);
        if texts.lacks_file {
            return Err(SettingsError(errors));
        }
        let unresolved = vaults::resolve(&mut texts, sources, &mut errors);
        let settings = Self::located(texts, sources, &mut errors);
        let mut errors = SettingsError(errors);
        let mut violations = Vec::new();
        check::all(&settings, &mut violations);
        errors.add(violations);
        // values that were not fetched can't be checked
        errors
            .0
            .retain(|error| !settings_in_message(error).any(|name| unresolved.contains(name)));
        Ok((settings, errors))
    }

    /// Errors in lines of the file that the environment overrides. They have no effect until a
    /// variable is removed.
    pub fn overridden_errors(&self) -> Vec<String> {
        let Some(file) = self.file() else {
            return Vec::new();
        };
        let mut errors = Vec::new();
        let texts = self.sources.file_texts();
        let in_file = texts.values.clone();
        let alone = Self::from_texts(texts, &mut errors);
        check::all(&alone, &mut errors);
        let overriding = self.sources.set_by_environment();
        // Other errors are those of a file that needs the environment.
        errors.retain(|error| {
            settings_in_message(error)
                .next()
                .is_some_and(|name| in_file.contains_key(name) && overriding.contains(name))
        });
        errors
            .iter()
            .map(|error| {
                format!(
                    "{error} (in {}, overridden by the environment)",
                    file.display()
                )
            })
            .collect()
    }

    /// The settings for finding a running node. Returns other errors separately, as they do not
    /// matter to the command, unless the prefix cannot be determined.
    pub fn of_running_node(sources: &Sources) -> Result<(Self, Vec<String>), SettingsError> {
        let mut errors = Vec::new();
        let texts = sources.texts(&mut errors);
        if let Some(doubt) = texts.prefix_warning() {
            errors.push(doubt);
            return Err(SettingsError(errors));
        }
        let settings = Self::located(texts, sources, &mut errors);
        Ok((settings, errors))
    }

    fn from_texts(mut texts: source::RawSettings, errors: &mut Vec<String>) -> Self {
        let budgets = memory::lowered_defaults(&texts);
        texts.values.extend(budgets);

        let given = texts.values.clone();
        directives::normalize(&mut texts.values);
        let mut settings = Self::read(texts, errors);
        settings.texts = given;
        settings.apply_role();
        settings
    }

    /// Warnings about values of nginx directives that can't be used.
    pub fn directive_warnings(&self) -> Vec<String> {
        directives::normalize(&mut self.texts.clone())
    }

    fn located(
        mut texts: source::RawSettings,
        sources: &Sources,
        errors: &mut Vec<String>,
    ) -> Self {
        texts.infer_database();
        let mut settings = Self::from_texts(texts, errors);
        if settings.prefix.as_os_str().is_empty() {
            settings.prefix = files::default_prefix();
        }
        // keep the original paths, as the node may change its directory
        settings.sources = sources.clone();
        settings.prefix = std::path::absolute(&settings.prefix).unwrap_or(settings.prefix);
        settings.with_directives()
    }

    /// Reads the settings again, optionally from another `file`. `environment` contains the
    /// settings from the environment of the command that requested the reload.
    pub fn reload(
        &self,
        file: Option<PathBuf>,
        environment: &Overrides,
    ) -> Result<ReloadedSettings, SettingsError> {
        let mut sources = self.sources.clone();
        sources.file = file.or(sources.file);
        // errors are reported when all settings are read
        let before = sources.texts(&mut Vec::new()).values;
        let (mut applied, mut not_applied) = (Vec::new(), Vec::new());
        for (name, value) in environment {
            let setting = TABLE.iter().find(|setting| setting.name == name);
            let default = setting.map_or("", |setting| setting.default);
            if before.get(name).map_or(default, String::as_str) == value {
                continue;
            }
            match (setting, self.why_unused(name)) {
                (_, Some(why)) => not_applied.push(format!("{name}: {why}")),
                (Some(setting), None) if !setting.live => {
                    not_applied.push(format!("{name}: it takes effect when the node starts"))
                }
                _ => {
                    sources.overrides.remove(name);
                    sources.reloaded.insert(name.clone(), value.clone());
                    applied.push(name.clone());
                }
            }
        }
        let mut overridden = sources.overridden();
        overridden.retain(|(name, _)| !applied.contains(name));
        Ok(ReloadedSettings {
            settings: Self::load(&sources)?,
            applied,
            not_applied,
            overridden,
        })
    }

    /// Reads the settings again from the same sources, like [`Self::read_with_errors`]. It is for
    /// a value that is needed now, even if an unrelated one has become invalid.
    pub fn read_again(&self) -> Result<(Self, SettingsError), SettingsError> {
        Self::read_with_errors(&self.sources)
    }

    /// Names of changed settings that require a restart.
    pub fn waiting_for_a_restart(&self, before: &Self) -> Vec<&'static str> {
        TABLE
            .iter()
            .filter(|setting| !setting.live)
            .filter(|setting| self.texts.get(setting.name) != before.texts.get(setting.name))
            .map(|setting| setting.name)
            .collect()
    }

    /// Settings from `name = value` pairs and the defaults, for tests.
    pub fn from_pairs(pairs: &[(&str, &str)]) -> Result<Self, SettingsError> {
        Self::load(&Sources {
            overrides: pairs
                .iter()
                .map(|(k, v)| (k.to_string(), v.to_string()))
                .collect(),
            ..Sources::default()
        })
    }

    /// The settings file, if there is one.
    pub fn file(&self) -> Option<&PathBuf> {
        self.sources.chosen_file()
    }

    /// The settings file, if it was given with `-c`.
    pub fn given_file(&self) -> Option<&PathBuf> {
        self.sources.file.as_ref()
    }

    /// Whether the settings file has lines that are neither settings nor comments.
    pub fn has_skipped_lines(&self) -> bool {
        self.sources.skipped_lines().is_some()
    }

    /// Whether the user has given this setting a value, even if it is the default.
    pub fn is_set(&self, name: &str) -> bool {
        self.explicit.contains(name)
    }

    /// Whether `database` is unset.
    pub fn has_default_database(&self) -> bool {
        !self.explicit.contains("database")
    }

    /// All addresses that a node with these settings listens on, with the names of their settings.
    pub fn listeners(&self) -> Vec<(&'static str, Listen)> {
        let mut all = Vec::new();
        for (name, listeners) in [
            ("proxy_listen", &self.proxy_listen),
            ("stream_listen", &self.stream_listen),
            ("admin_listen", &self.admin_listen),
            ("status_listen", &self.status_listen),
        ] {
            all.extend(listeners.iter().map(|listen| (name, listen.clone())));
        }
        if self.requires_console() {
            let console = self.admin_gui_listen.iter().cloned();
            all.extend(console.map(|listen| ("admin_gui_listen", listen)));
        }
        if self.cluster || self.accepts_followers() {
            // The cluster's `[::]` always accepts IPv4 connections too.
            all.extend(self.cluster_listen.iter().map(|listen| {
                (
                    "cluster_listen",
                    Listen {
                        ipv6only: false,
                        ..listen.clone()
                    },
                )
            }));
        }
        all
    }

    /// Number of threads that serve requests.
    pub fn workers(&self) -> usize {
        self.nginx_worker_processes.count()
    }

    /// Maximum time for connections to finish after a reload; `None` for no limit.
    pub fn shutdown_timeout(&self) -> Option<Duration> {
        let limit = self.nginx_main_worker_shutdown_timeout.0;
        (!limit.is_zero()).then_some(limit)
    }

    /// Maximum time for connections to finish when the node stops, which is always limited.
    pub fn stop_timeout(&self) -> Duration {
        self.shutdown_timeout().unwrap_or(STOP_TIMEOUT)
    }

    /// The DNS settings. `new_dns_client` selects the group of settings.
    pub fn dns(&self) -> Dns {
        if self.new_dns_client {
            return Dns {
                servers: self.resolver_address.0.clone(),
                hosts_file: self.resolver_hosts_file.clone(),
                order: self.resolver_family.clone(),
                valid_ttl: self.resolver_valid_ttl,
                stale_ttl: self.resolver_stale_ttl,
                not_found_ttl: self.resolver_error_ttl,
                error_ttl: self.resolver_error_ttl,
                cache_size: self.resolver_lru_cache_size,
            };
        }
        Dns {
            servers: self.dns_resolver.0.clone(),
            hosts_file: self.dns_hostsfile.clone(),
            order: self.dns_order.clone(),
            valid_ttl: self.dns_valid_ttl,
            stale_ttl: self.dns_stale_ttl,
            not_found_ttl: self.dns_not_found_ttl,
            error_ttl: self.dns_error_ttl,
            cache_size: self.dns_cache_size,
        }
    }

    /// Names of the enabled plugins. `bundled` contains all available ones.
    pub fn enabled_plugins<'a>(&'a self, bundled: &[&'a str]) -> Vec<&'a str> {
        let mut enabled = Vec::new();
        for name in &self.plugins {
            match name.as_str() {
                "bundled" => enabled.extend_from_slice(bundled),
                "off" => {}
                name => enabled.push(name),
            }
        }
        enabled.sort_unstable();
        enabled.dedup();
        enabled
    }

    /// Ports of the admin GUI.
    pub fn console_ports(&self) -> Vec<u16> {
        self.admin_gui_listen
            .iter()
            .map(|listen| listen.address.port())
            .collect()
    }

    /// The port that clients use for a listener's port (`port_maps`).
    pub fn external_port(&self, internal: u16) -> u16 {
        self.port_maps
            .0
            .iter()
            .find(|(_, to)| *to == internal)
            .map_or(internal, |(from, _)| *from)
    }

    /// All settings as shown by `GET /` of the Admin API, without secrets.
    pub fn as_json(&self) -> serde_json::Map<String, serde_json::Value> {
        let mut shown = serde_json::Map::new();
        for setting in TABLE {
            let text = self
                .texts
                .get(setting.name)
                .map_or(setting.default, String::as_str);
            let value = match text {
                "" => setting.kind.unset(),
                _ if setting.secret => Some("******".into()),
                text => Some(setting.kind.json(text)),
            };
            if let Some(value) = value {
                for alias in setting.aliases {
                    shown.insert(alias.to_string(), value.clone());
                }
                shown.insert(setting.name.to_owned(), value);
            }
        }
        for ignored in IGNORED {
            let text = self
                .texts
                .get(ignored.name)
                .map_or(ignored.default, String::as_str);
            let secret = ignored.name.contains("password")
                || ignored.name.ends_with("_key")
                || ignored.name.ends_with("_token");
            let value = match text {
                "" => ignored.kind.unset(),
                _ if secret => Some("******".into()),
                text => Some(ignored.kind.json(text)),
            };
            if let Some(value) = value {
                shown.insert(ignored.name.to_owned(), value);
            }
        }
        shown.insert("prefix".into(), self.prefix.display().to_string().into());
        let verifies = self.nginx_proxy_proxy_ssl_verify != Some(false);
        shown.insert("nginx_proxy_proxy_ssl_verify".into(), verifies.into());
        for (name, listeners) in [
            ("proxy_listeners", &self.proxy_listen),
            ("admin_listeners", &self.admin_listen),
            ("status_listeners", &self.status_listen),
        ] {
            shown.insert(name.into(), listeners.iter().map(Listen::as_json).collect());
        }
        let streams = self.stream_listen.iter().map(Listen::as_stream_json);
        shown.insert("stream_listeners".into(), streams.collect());
        shown.insert("enabled_headers".into(), self.headers.as_json());
        shown.insert(
            "enabled_headers_upstream".into(),
            self.headers_upstream.as_json(),
        );
        shown
    }

    /// Settings that were set, but have no effect, with reasons.
    pub fn without_effect(&self) -> Vec<(&str, &'static str)> {
        self.explicit
            .iter()
            .filter_map(|name| Some((name.as_str(), self.why_unused(name)?)))
            .collect()
    }

    /// `KONG_*` variables that have no effect, each with the `TROOP_*` variable that takes
    /// precedence.
    pub fn hidden_variables(&self) -> Vec<(&str, &str)> {
        self.sources.hidden_variables()
    }

    /// Versions in `ssl_protocols` that are not offered to clients.
    pub fn unsupported_tls_versions(&self) -> impl Iterator<Item = &str> {
        self.ssl_protocols
            .split_whitespace()
            .filter(|version| !matches!(*version, "TLSv1.2" | "TLSv1.3"))
    }

    /// All warnings about the settings.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.warnings_about(|_| true);
        warnings.extend(self.admin_api_warning());
        warnings.extend(self.admin_gui_url_warnings());
        for (name, day) in self.expired_certificates() {
            warnings.push(format!("{name}: the certificate expired on {day}"));
        }
        warnings.extend(self.sources.skipped_lines());
        for name in self.sources.repeated_settings() {
            warnings.push(format!(
                "{name} is set more than once in the file; the last value is used"
            ));
        }
        for name in &self.plugins {
            for warning in (troop_plugin::registry::lua().handler_warnings)(name) {
                warnings.push(format!("plugins: handler.lua of '{name}': {warning}"));
            }
            for used in (troop_plugin::registry::lua().unavailable_uses)(name) {
                warnings.push(format!(
                    "plugins: '{name}' uses {used}, which Troop doesn't have; it fails there"
                ));
            }
        }
        warnings.extend(self.log_format_warnings());
        warnings.extend(self.directive_warnings());
        for version in self.unsupported_tls_versions() {
            warnings.push(format!(
                "ssl_protocols: {version} has no effect: it is insecure and not supported"
            ));
        }
        for (variable, other) in self.hidden_variables() {
            warnings.push(format!(
                "{variable} has no effect: {other} is set too, and takes precedence"
            ));
        }
        warnings
    }

    fn warnings_about(&self, is_reason: impl Fn(&str) -> bool) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, why) in self
            .without_effect()
            .into_iter()
            .filter(|(_, why)| is_reason(why))
        {
            let meant = similar_setting(name)
                .filter(|_| why == UNKNOWN)
                .map(|meant| format!("; did you mean {meant}?"));
            warnings.push(format!(
                "{name} has no effect: {why}{}",
                meant.unwrap_or_default()
            ));
        }
        warnings
    }

    /// Why a setting has no effect, if it has none.
    fn why_unused(&self, name: &str) -> Option<&'static str> {
        if let Some(ignored) = IGNORED.iter().find(|i| i.name == name) {
            return Some(ignored.why);
        }
        if let Some(why) = self.why_unused_in_role(name) {
            return Some(why);
        }
        match TABLE.iter().find(|s| s.name == name) {
            Some(setting) if setting.unused => Some(UNUSED),
            Some(_) if name.starts_with("declarative_config") && self.database != Database::Off => {
                Some(NOT_DECLARED)
            }
            Some(_) if name.starts_with("pg_") && self.database != Database::Postgres => {
                Some(NOT_POSTGRES)
            }
            Some(_) if name == "cluster_max_isolation" && self.is_follower() => None,
            Some(_)
                if name == "cluster_name"
                    && (self.is_follower()
                        || self.accepts_followers()
                        || self.database == Database::Off) =>
            {
                None
            }
            Some(_)
                if matches!(name, sign_in::AUTH_CONF | sign_in::SESSION_CONF)
                    && self.identity_provider().is_none() =>
            {
                Some(sign_in::NO_PROVIDER)
            }
            Some(_) if name == "admin_gui_auth" && self.identity_provider().is_none() => {
                Some(enterprise::ENTERPRISE)
            }
            // Kong's hybrid mode has the others too
            Some(_)
                if !self.cluster
                    && matches!(
                        name,
                        "cluster_secret"
                            | "cluster_seeds"
                            | "cluster_seeds_complete"
                            | "cluster_allow_merge"
                            | "cluster_name"
                            | "cluster_max_isolation"
                    ) =>
            {
                Some(NOT_CLUSTERED)
            }
            Some(_) => None,
            None if vaults::is_vault_setting(name) || nginx::is_applied(self, name) => None,
            None if enterprise::has(name) => Some(enterprise::ENTERPRISE),
            None if matches!(
                source::directive(name),
                Some("proxy_buffering" | "proxy_request_buffering")
            ) =>
            {
                Some("set response_buffering or request_buffering of the route instead")
            }
            None if source::is_directive(name) && similar_setting(name).is_none() => {
                Some(ignored::NGINX)
            }
            None => Some(UNKNOWN),
        }
    }
}

/// Reloaded settings, and what happened to those from the command's environment.
pub struct ReloadedSettings {
    pub settings: Settings,
    /// Names of changed settings that now apply.
    pub applied: Vec<String>,
    /// Changed settings that do not apply, with reasons.
    pub not_applied: Vec<String>,
    /// Settings whose value in the file has no effect, and what overrides it.
    pub overridden: Vec<(String, &'static str)>,
}

impl std::fmt::Debug for Settings {
    /// Does not show values, as some are secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings")
            .field("prefix", &self.prefix)
            .field("given", &self.explicit)
            .finish()
    }
}

/// DNS settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Dns {
    /// Name servers; if empty, the system's.
    pub servers: Vec<std::net::SocketAddr>,
    pub hosts_file: std::path::PathBuf,
    /// Record types in the order in which they are queried: `LAST`, `SRV`, `A`, `AAAA`, `CNAME`.
    pub order: Vec<String>,
    /// In seconds; overrides the records' TTL.
    pub valid_ttl: Option<f64>,
    /// How long an expired result can be used while it is refreshed, in seconds.
    pub stale_ttl: f64,
    /// How long a missing name is cached, in seconds.
    pub not_found_ttl: f64,
    /// How long an error is cached, in seconds.
    pub error_ttl: f64,
    pub cache_size: u64,
}

#[cfg(test)]
mod as_in_kong_tests;
#[cfg(test)]
mod tests;

//! All plugins of this program: those of its [`Bundle`], and those that users add.

use std::sync::LazyLock;

use parking_lot::Mutex;
use schema::Object;
use schema::check::at;
use troop_model::PluginRow;
use uuid::Uuid;

use crate::{Descriptor, Plugin, PluginProperties};

/// What a program contains. `plugins/bundled` submits it, so linking that crate is enough.
pub struct Bundle {
    /// The address of each family's static. Its value would make the compiler generate the code
    /// of all plugins a second time.
    pub families: &'static [&'static &'static [Descriptor]],
    pub lua: LuaLoader,
}

inventory::collect!(Bundle);

/// Loads custom plugins. `paths` is `lua_package_path`.
pub struct LuaLoader {
    pub configure: fn(settings: Object, workers: usize),
    pub load: fn(name: &str, paths: &str) -> Option<LoadedPlugin>,
    pub handler_file: fn(name: &str, paths: &str) -> Option<String>,
    pub tried_paths: fn(name: &str, paths: &str) -> Option<String>,
    pub handler_warnings: fn(name: &str) -> Vec<String>,
    pub unavailable_uses: fn(name: &str) -> Vec<String>,
}

type LoadedPlugin = Result<Descriptor, String>;

fn bundle() -> &'static Bundle {
    let bundle = inventory::iter::<Bundle>().next();
    bundle.expect("this program or test must link the crate troop-bundled")
}

pub fn lua() -> &'static LuaLoader {
    &bundle().lua
}

/// The plugins that are part of Troop. Their order is that of their entities in exports.
static INCLUDED: LazyLock<Vec<Descriptor>> = LazyLock::new(|| {
    let mut included: Vec<Descriptor> = Vec::new();
    for family in bundle().families {
        included.extend_from_slice(family);
    }
    included.sort_by_key(|plugin| plugin.name);
    included
});

/// Plugins of other crates; `None` once [`PLUGINS`] was used.
static ADDED: Mutex<Option<Vec<Descriptor>>> = Mutex::new(Some(Vec::new()));

/// All plugins.
pub static PLUGINS: LazyLock<Vec<Descriptor>> = LazyLock::new(|| {
    let added = ADDED.lock().take().unwrap_or_default();
    let mut all = INCLUDED.to_vec();
    for mut plugin in added {
        match all.iter_mut().find(|included| included.name == plugin.name) {
            Some(included) => {
                // the store may have rows of them
                plugin.entities = included.entities;
                plugin.properties.credential = included.properties.credential;
                // files for the included plugin stay valid
                plugin.enterprise = included.enterprise;
                *included = plugin;
            }
            None => all.push(plugin),
        }
    }
    all
});

/// Adds a plugin of another crate. Call this at the beginning of `main`.
///
/// # Panics
/// If there is a plugin with this name, or if the plugins were already used.
pub fn add<P: Plugin>() {
    let mut added = ADDED.lock();
    let added = added
        .as_mut()
        .expect("plugins must be added at the beginning of main");
    let mut names = INCLUDED.iter().chain(&*added).map(|plugin| plugin.name);
    assert!(
        names.all(|name| name != P::NAME),
        "there is already a plugin with the name {}",
        P::NAME
    );
    added.push(Descriptor::of::<P>());
}

/// Loads the custom plugins among `names`, which are those of the setting `plugins`. `paths` is
/// `lua_package_path`. Returns the names that have files, and what is wrong with them.
///
/// They replace included plugins of the same name, except for those in [`OPEN_SOURCE`].
/// Once the plugins were used, others are only checked: they are available after a restart.
pub fn load_custom<'n>(
    names: impl Iterator<Item = &'n String>,
    paths: &str,
) -> Vec<(&'n str, Result<(), String>)> {
    let mut found = Vec::new();
    for name in names.filter(|name| !OPEN_SOURCE.contains(&name.as_str())) {
        let is_known = match &*ADDED.lock() {
            Some(added) => added.iter().any(|plugin| plugin.name == name),
            None => plugin(name).is_some(),
        };
        if is_known {
            found.push((name.as_str(), Ok(())));
        } else if let Some(loaded) = (lua().load)(name, paths) {
            let result = loaded.map(|plugin| {
                if let Some(added) = &mut *ADDED.lock() {
                    added.push(plugin);
                }
            });
            found.push((name.as_str(), result));
        }
    }
    found
}

/// The plugin with this name that is part of Troop. Unlike [`plugin`], it can be used while custom
/// plugins are still being loaded.
pub fn included(name: &str) -> Option<&'static Descriptor> {
    INCLUDED.iter().find(|included| included.name == name)
}

/// Whether a custom plugin is used instead of the included one with this name.
pub fn is_replaced(name: &str) -> bool {
    included(name).is_some() && plugin(name).is_some_and(Descriptor::is_custom)
}

/// The included plugins that open-source Kong has too. Files with these names are usually Kong's.
#[rustfmt::skip]
pub const OPEN_SOURCE: &[&str] = &[
    "acl", "acme", "ai-prompt-decorator", "ai-prompt-guard", "ai-prompt-template", "ai-proxy",
    "ai-request-transformer", "ai-response-transformer", "aws-lambda", "azure-functions",
    "basic-auth", "bot-detection", "correlation-id", "cors", "datadog", "file-log", "hmac-auth",
    "http-log", "ip-restriction", "jwt", "key-auth", "ldap-auth", "loggly", "oauth2",
    "opentelemetry", "post-function", "pre-function", "prometheus", "proxy-cache", "rate-limiting",
    "redirect", "request-size-limiting", "request-termination", "request-transformer",
    "response-ratelimiting", "response-transformer", "session", "standard-webhooks", "statsd",
    "syslog", "tcp-log", "udp-log", "zipkin",
];

/// Kong's open-source plugins that are not part of this release.
pub const MISSING_OPEN_SOURCE: &[&str] = &[];

/// Plugins of Kong Gateway Enterprise that are not part of this release.
#[rustfmt::skip]
pub const MISSING_ENTERPRISE: &[&str] = &[
    "ai-aws-guardrails", "ai-azure-content-safety", "ai-gcp-model-armor", "ai-llm-as-judge",
    "ai-mcp", "ai-prompt-compressor",
    "ai-rag-injector", "ai-sanitizer", "ai-semantic-cache",
    "ai-semantic-prompt-guard", "ai-semantic-response-guard", "app-dynamics",
    "application-registration", "confluent", "confluent-consume", "datadog-tracing", "datakit",
    "jwe-decrypt", "jwt-signer", "kafka-consume", "kafka-log", "kafka-upstream",
    "konnect-application-auth", "saml", "solace-consume", "solace-log", "solace-upstream",
    "statsd-advanced", "vault-auth", "websocket-size-limit",
    "websocket-validator",
];

/// Well-known plugins of Kong's community and of other gateways.
#[rustfmt::skip]
const MISSING_OTHERS: &[&str] = &[
    "api-breaker", "fault-injection", "ip-whitelist", "jwt-keycloak", "kong-oidc", "moesif",
    "oidc", "proxy-mirror", "request-mirror", "traffic-split",
];

/// Plugins that do a similar job to some that are not in this release.
#[rustfmt::skip]
pub const SIMILAR: &[(&str, &str)] = &[
    ("ai-semantic-prompt-guard", "ai-prompt-guard"), ("api-breaker", "circuit-breaker"),
    ("app-dynamics", "opentelemetry"), ("datadog-tracing", "opentelemetry"),
    ("datakit", "request-callout"), ("ip-whitelist", "ip-restriction"),
    ("jwt-keycloak", "openid-connect"), ("jwt-signer", "upstream-jwt"), ("kafka-log", "http-log"),
    ("kong-oidc", "openid-connect"), ("konnect-application-auth", "key-auth"),
    ("oidc", "openid-connect"), ("saml", "openid-connect"), ("solace-log", "http-log"),
    ("statsd-advanced", "statsd"), ("traffic-split", "canary"),
    ("vault-auth", "key-auth"),
];

/// A plugin that can do a similar job to one that is not in this release.
pub fn similar(name: &str) -> Option<&'static str> {
    SIMILAR
        .iter()
        .find(|(missing, _)| *missing == name)
        .map(|(_, similar)| *similar)
}

/// Why a plugin does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnavailablePlugin {
    /// It exists in other gateways.
    NotInThisRelease,
    /// The name is probably a misspelling of this one.
    Misspelt(&'static str),
    Unknown,
}

/// Why there is no plugin with this name; `None` if there is one.
pub fn unavailable(name: &str) -> Option<UnavailablePlugin> {
    if plugin(name).is_some() {
        return None;
    }
    let missing = [MISSING_OPEN_SOURCE, MISSING_ENTERPRISE, MISSING_OTHERS];
    if missing.iter().any(|names| names.contains(&name)) {
        return Some(UnavailablePlugin::NotInThisRelease);
    }
    let known = schema::closest(name, PLUGINS.iter().map(|p| p.name));
    Some(known.map_or(UnavailablePlugin::Unknown, UnavailablePlugin::Misspelt))
}

/// The plugin with this name.
pub fn plugin(name: &str) -> Option<&'static Descriptor> {
    PLUGINS.iter().find(|p| p.name == name)
}

/// What the plugin with this name declares. An unknown plugin declares nothing.
pub fn properties(name: &str) -> PluginProperties {
    plugin(name).map_or_else(PluginProperties::new, |plugin| plugin.properties)
}

/// The route whose requests a plugin shares with another one, or would if it were enabled. See
/// [`Plugin::SHARES_ROUTE`].
pub fn shared_route(row: &PluginRow) -> Option<Uuid> {
    let route = row.route.filter(|_| row.service.is_none())?;
    let shares = plugin(&row.name)?.shares_route?;
    shares(&row.config).then_some(route.id)
}

/// [`Plugin::grows_since_creation`] for a row of `plugins`.
pub fn grows_since_creation(row: &Object) -> bool {
    let kind = at(row, "name").as_str().and_then(plugin);
    kind.is_some_and(|kind| (kind.grows_since_creation)(at(row, "config")))
}

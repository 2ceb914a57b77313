//! How a configuration finds consumers and groups, or checks them. Access summaries, explanations,
//! dry runs and `lint` use this instead of running the plugin.

use serde_json::Value;

/// What an authentication plugin can find out about clients, apart from the consumers of its own
/// [credentials](crate::Plugin::ENTITIES).
#[derive(Clone, Copy, Debug, Default)]
pub struct Identification {
    /// Whether it finds consumers by a name, so that they need no stored credential.
    pub maps_consumers: bool,
    /// Whether it provides groups from a token, a directory or a certificate.
    pub provides_groups: bool,
    /// An entity of another plugin: it also accepts the tokens issued for these credentials.
    pub accepts_tokens_of: Option<&'static str>,
}

impl Identification {
    /// Reads `consumer_by` and `skip_consumer_lookup`, if the configuration has them.
    pub fn from_usual_fields(config: &Value) -> Self {
        let skips_lookup = config["skip_consumer_lookup"] == true;
        Self {
            maps_consumers: config.get("consumer_by").is_some() && !skips_lookup,
            provides_groups: skips_lookup,
            accepts_tokens_of: None,
        }
    }
}

/// The groups that a plugin lets in or keeps out.
#[derive(Clone, Debug, Default)]
pub struct GroupRules<'a> {
    pub allowed: Vec<&'a str>,
    /// These names stand for groups of every kind.
    pub denied: Vec<&'a str>,
    /// Whether the allowed names also stand for consumer groups.
    pub includes_consumer_groups: bool,
    /// Whether groups from an authentication plugin replace those of a consumer, for
    /// `allowed`.
    pub prefers_provided_groups: bool,
}

impl<'a> GroupRules<'a> {
    /// The allowed and the denied groups.
    pub fn into_names(self) -> impl Iterator<Item = &'a str> {
        self.allowed.into_iter().chain(self.denied)
    }
}

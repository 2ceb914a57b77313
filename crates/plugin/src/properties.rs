//! Facts that a plugin declares about itself, so that no other code has to know it by name.

use schema::EntitySchema;
use serde_json::Value;

use crate::quotas::QuotaReader;

/// See [`Plugin::PROPERTIES`](crate::Plugin::PROPERTIES). Start with [`PluginProperties::new`], and
/// add what is true of the plugin: `PluginProperties::new().copyable()`.
///
/// The fields are private, so that later versions can add properties without breaking any plugin.
#[derive(Clone, Copy, Debug, Default)]
pub struct PluginProperties {
    is_copyable: bool,
    is_passive: bool,
    streams_responses: bool,
    rejects_early: Option<fn(&Value) -> bool>,
    pub(crate) credential: Option<ConsumerCredential>,
    credential_headers: Option<fn(&Value) -> Vec<&str>>,
    own_users_option: Option<&'static str>,
    never_denies_groups: bool,
    has_origin_patterns: bool,
    models: Option<fn(&Value) -> Vec<&Value>>,
    /// Only budgets for language models have this.
    limits_cost: Option<fn(&Value) -> bool>,
    quota_reader: Option<QuotaReader>,
    seals_with_id: bool,
    serves_mcp: bool,
    serves_metrics: bool,
    loosens_rules: Option<fn(&Value, &Value) -> bool>,
    why_not_read_only: Option<fn(&Value) -> Option<&'static str>>,
}

/// An entity of a plugin that belongs to a consumer, such as an API key.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ConsumerCredential {
    pub entity: fn() -> &'static EntitySchema,
    /// The fields that must be given if nobody sees the result, as with a Kubernetes Secret. The
    /// gateway might otherwise generate a value that no client knows.
    pub required_fields: &'static [&'static str],
}

/// These methods declare properties.
impl PluginProperties {
    /// The properties of a plugin that declares nothing.
    pub const fn new() -> Self {
        Self {
            is_copyable: false,
            is_passive: false,
            streams_responses: false,
            rejects_early: None,
            credential: None,
            credential_headers: None,
            own_users_option: None,
            never_denies_groups: false,
            has_origin_patterns: false,
            models: None,
            limits_cost: None,
            quota_reader: None,
            seals_with_id: false,
            serves_mcp: false,
            serves_metrics: false,
            loosens_rules: None,
            why_not_read_only: None,
        }
    }

    /// The plugin's requests can be copied in the middle of the access phase. A cache does that to
    /// revalidate a response in the background, but only if all plugins of the request allow it.
    ///
    /// A copy has all changes to the request, but none of the values that were kept in a
    /// [`RequestState`](crate::RequestState) or with [`Exchange::shared`](crate::Exchange::shared).
    /// Plugins that have already run don't repeat their access phase, but they still filter and log
    /// the response. The exceptions are those that identify clients or limit the number of their
    /// requests, which don't see the copy at all.
    pub const fn copyable(mut self) -> Self {
        self.is_copyable = true;
        self
    }

    /// The access phase only checks or changes the request. It doesn't serve the request, and calls
    /// no other server. Without this, a plugin with a priority below 890 runs after authentication
    /// and [early rejections](Self::rejecting_early), whatever their priorities are.
    pub const fn passive(mut self) -> Self {
        self.is_passive = true;
        self
    }

    /// [`Plugin::response`](crate::Plugin::response) only waits for the response's headers, and can
    /// read or wrap the body itself. It runs after the plugins that need whole responses. It also
    /// runs for WebSocket handshakes, gRPC, and the results of MCP listeners.
    pub const fn streaming_responses(mut self) -> Self {
        self.streams_responses = true;
        self
    }

    /// The valid configurations for which `rejects` is true keep clients out. They get another turn
    /// before the first plugin that isn't [passive](Self::passive). So the plugin must have no
    /// other phase than `access`, and that must be safe to run twice.
    /// [`EarlyTurn`](crate::early_turn::EarlyTurn) tells the turns apart.
    pub const fn rejecting_early(mut self, rejects: fn(&Value) -> bool) -> Self {
        self.rejects_early = Some(rejects);
        self
    }

    /// Consumers have this entity as a credential. It must be one of
    /// [`Plugin::ENTITIES`](crate::Plugin::ENTITIES). The ingress controller creates it from the
    /// Secrets that have the plugin's name in the label `konghq.com/credential`.
    pub const fn with_credential(
        mut self,
        entity: fn() -> &'static EntitySchema,
        required_fields: &'static [&'static str],
    ) -> Self {
        self.credential = Some(ConsumerCredential {
            entity,
            required_fields,
        });
        self
    }

    /// The plugin reads credentials from other headers than `Authorization`, `Proxy-Authorization`
    /// and `Cookie`. `names` finds them in a valid configuration. If the plugin guards one source
    /// of an MCP listener, the others don't get these headers.
    pub const fn reading_credentials_from(mut self, names: fn(&Value) -> Vec<&str>) -> Self {
        self.credential_headers = Some(names);
        self
    }

    /// The plugin's ID can be the key of what it encrypts for clients, so `troop config sync` gives
    /// it a random one.
    pub const fn sealing_with_id(mut self) -> Self {
        self.seals_with_id = true;
        self
    }

    /// If this option is set, the plugin accepts the users in it, and no consumer's credential.
    pub const fn with_own_users_in(mut self, option: &'static str) -> Self {
        self.own_users_option = Some(option);
        self
    }

    /// The plugin has an option `deny` that lists something other than groups, such as addresses.
    /// Without this, the ingress controller rejects the consumers whose groups it can't read.
    pub const fn denying_no_groups(mut self) -> Self {
        self.never_denies_groups = true;
        self
    }

    /// `config.origins` lists origins, or regular expressions for them. Forms then offer to correct
    /// the entries that no browser sends.
    pub const fn with_origin_patterns(mut self) -> Self {
        self.has_origin_patterns = true;
        self
    }

    /// The plugin calls language models, and these calls count in budgets. `models` finds them in a
    /// valid configuration. Each is a record with a `route_type` and a `model`, as in `ai-proxy`.
    pub const fn calling_models(mut self, models: fn(&Value) -> Vec<&Value>) -> Self {
        self.models = Some(models);
        self
    }

    /// The plugin is a budget for the calls of language models. `limits_cost` says whether a valid
    /// configuration limits their cost, for which the models need prices.
    pub const fn limiting_models(mut self, limits_cost: fn(&Value) -> bool) -> Self {
        self.limits_cost = Some(limits_cost);
        self
    }

    /// For bundled rate limits: `GET /consumers/{consumer}/quotas` lists what `reader` returns.
    #[doc(hidden)]
    pub const fn with_quotas(mut self, reader: QuotaReader) -> Self {
        self.quota_reader = Some(reader);
        self
    }

    /// The plugin makes its routes MCP servers, and its tags add their tools to MCP listeners.
    pub const fn serving_mcp(mut self) -> Self {
        self.serves_mcp = true;
        self
    }

    /// A node serves `/metrics` if the setting `plugins` includes this plugin.
    pub const fn serving_metrics(mut self) -> Self {
        self.serves_metrics = true;
        self
    }

    /// For bundled plugins in which only some configurations restrict clients. `loosens` says
    /// whether a change from one valid configuration to another may allow more, for dry runs. The
    /// second is null if the plugin no longer applies.
    #[doc(hidden)]
    pub const fn with_rules(mut self, loosens: fn(&Value, &Value) -> bool) -> Self {
        self.loosens_rules = Some(loosens);
        self
    }

    /// The plugin changes entities when clients call it, which a read-only follower can't do.
    /// `reason` returns a message that names the plugin if a valid configuration depends on that.
    /// A control plane rejects such a configuration. The plugin must still be safe if it gets one,
    /// which it finds out with `services.entities.is_read_only()`.
    pub const fn changing_entities(mut self, reason: fn(&Value) -> Option<&'static str>) -> Self {
        self.why_not_read_only = Some(reason);
        self
    }
}

/// These methods read properties.
impl PluginProperties {
    /// See [`Self::copyable`].
    pub fn is_copyable(&self) -> bool {
        self.is_copyable
    }

    /// See [`Self::passive`].
    pub fn is_passive(&self) -> bool {
        self.is_passive
    }

    /// See [`Self::streaming_responses`].
    pub fn streams_responses(&self) -> bool {
        self.streams_responses
    }

    /// Whether any configuration can have an early turn: see [`Self::rejecting_early`].
    pub fn may_reject_early(&self) -> bool {
        self.rejects_early.is_some()
    }

    /// Whether a valid configuration has an early turn: see [`Self::rejecting_early`].
    pub fn rejects_early(&self, config: &Value) -> bool {
        self.rejects_early.is_some_and(|rejects| rejects(config))
    }

    /// See [`Self::with_credential`].
    pub fn credential(&self) -> Option<ConsumerCredential> {
        self.credential
    }

    /// See [`Self::reading_credentials_from`].
    pub fn credential_headers<'a>(&self, config: &'a Value) -> Vec<&'a str> {
        let names = self.credential_headers;
        names.map(|names| names(config)).unwrap_or_default()
    }

    /// See [`Self::sealing_with_id`].
    pub fn seals_with_id(&self) -> bool {
        self.seals_with_id
    }

    /// Whether a valid configuration lists its users: see [`Self::with_own_users_in`].
    pub fn has_own_users(&self, config: &Value) -> bool {
        self.own_users_option
            .is_some_and(|option| !config[option].is_null())
    }

    /// See [`Self::denying_no_groups`].
    pub fn may_deny_groups(&self) -> bool {
        !self.never_denies_groups
    }

    /// See [`Self::with_origin_patterns`].
    pub fn has_origin_patterns(&self) -> bool {
        self.has_origin_patterns
    }

    /// The language models that a valid configuration calls: see [`Self::calling_models`].
    pub fn models<'a>(&self, config: &'a Value) -> Vec<&'a Value> {
        self.models.map_or_else(Vec::new, |models| models(config))
    }

    /// See [`Self::limiting_models`].
    pub fn limits_models(&self) -> bool {
        self.limits_cost.is_some()
    }

    /// Whether a valid configuration limits what language models cost.
    pub fn limits_cost(&self, config: &Value) -> bool {
        self.limits_cost.is_some_and(|limits| limits(config))
    }

    /// See [`Self::with_quotas`].
    #[doc(hidden)]
    pub fn quota_reader(&self) -> Option<QuotaReader> {
        self.quota_reader
    }

    /// See [`Self::serving_mcp`].
    pub fn serves_mcp(&self) -> bool {
        self.serves_mcp
    }

    /// See [`Self::serving_metrics`].
    pub fn serves_metrics(&self) -> bool {
        self.serves_metrics
    }

    /// See [`Self::with_rules`].
    #[doc(hidden)]
    pub fn loosens_rules(&self, old: &Value, new: &Value) -> bool {
        self.loosens_rules.is_some_and(|loosens| loosens(old, new))
    }

    /// Why a valid configuration doesn't work on a read-only follower, if that is so: see
    /// [`Self::changing_entities`].
    pub fn why_not_read_only(&self, config: &Value) -> Option<&'static str> {
        self.why_not_read_only.and_then(|reason| reason(config))
    }
}

//! Plugin instances with a common, object-safe interface, and descriptions of plugins.

use std::any::Any;
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use schema::{
    Check, EntitySchema, Field, FieldKind, Object, RecordSchema, RecordType, Subschema, Violations,
};
use serde_json::Value;
use troop_base::clock;
use troop_model::PluginRow;

use crate::enterprise::EnterpriseOptions;
use crate::identity::{GroupRules, Identification};
use crate::inspection::{LintRoutes, RouteInspection};
use crate::limits::RequestLimits;
use crate::lint::{Mistake, Templates};
use crate::listing::Listing;
use crate::log_secrets::LogSecrets;
use crate::panics::{guard, guard_now, guard_sync};
use crate::timed::PluginRuns;
use crate::unusable::UnusablePlugin;
use crate::{
    AccessPreview, AccessTermsOf, AdmissionCheck, ClientTermsOf, Env, Exchange, PhaseResult,
    Phases, Plugin, PluginEndpoints, PluginProperties, Purpose, Scopes, Services,
};

/// Describes a plugin without a configuration.
#[derive(Clone, Copy)]
pub struct Descriptor {
    pub name: &'static str,
    /// `None` if it is part of Troop.
    pub version: Option<&'static str>,
    pub priority: i32,
    pub phases: Phases,
    pub scopes: Scopes,
    pub purpose: Purpose,
    pub listing: Listing,
    /// See [`Plugin::ACCESS_TERMS`].
    pub access_terms: Option<AccessTermsOf>,
    /// See [`Plugin::CLIENT_TERMS`].
    pub client_terms: Option<ClientTermsOf>,
    /// See [`Plugin::LIMITS`].
    pub limits: Option<fn(&Object) -> RequestLimits>,
    /// See [`Plugin::ADMISSION`].
    pub admission: Option<AdmissionCheck>,
    /// See [`Plugin::MAY_IDENTIFY`].
    pub may_identify: bool,
    /// See [`Plugin::SERVES_REQUESTS`].
    pub serves_requests: bool,
    /// See [`Plugin::REPLACES_UPSTREAM`].
    pub replaces_upstream: bool,
    /// See [`Plugin::preview`].
    pub preview: fn(&Object, &mut Exchange) -> AccessPreview,
    pub changes_body: bool,
    pub may_reroute: bool,
    /// See [`Plugin::SHARES_ROUTE`].
    pub shares_route: Option<fn(&Value) -> bool>,
    /// See [`Plugin::grows_since_creation`].
    pub grows_since_creation: fn(&Value) -> bool,
    /// See [`Plugin::counts_failures`].
    pub counts_failures: fn(&Value) -> bool,
    pub asks_for_certificate: bool,
    pub protocols: &'static [&'static str],
    pub allowed_protocols: &'static [&'static str],
    /// See [`Plugin::HANDLES_STREAMS`].
    pub handles_streams: bool,
    /// See [`Plugin::INSPECTION`].
    pub inspection: Option<RouteInspection>,
    /// See [`Plugin::LINT_ROUTES`].
    pub lint_routes: Option<LintRoutes>,
    pub config: &'static (dyn Fn() -> &'static RecordSchema + Send + Sync),
    pub checks: &'static (dyn Fn() -> Vec<Check> + Send + Sync),
    pub entities: &'static [fn() -> &'static EntitySchema],
    /// See [`Plugin::MESSAGES`].
    pub messages: Option<&'static str>,
    /// See [`Plugin::summary`].
    pub summary: fn(&Object) -> Option<String>,
    /// See [`Plugin::KEYWORDS`].
    pub keywords: &'static str,
    /// See [`Plugin::GROUP_RULES`].
    pub group_rules: Option<fn(&Value) -> GroupRules<'_>>,
    /// See [`Plugin::SERVES_PREFLIGHTS`].
    pub serves_preflights: bool,
    /// See [`Plugin::SENDS`].
    pub sends: &'static str,
    /// See [`Plugin::ENTERPRISE`].
    pub enterprise: EnterpriseOptions,
    /// See [`Plugin::PROPERTIES`].
    pub properties: PluginProperties,
    /// See [`Plugin::lint`].
    pub lint: fn(&PluginRow) -> Vec<Mistake>,
    /// See [`Plugin::served_url`].
    pub served_url: fn(&Value) -> Option<String>,
    /// See [`Plugin::templates`].
    pub templates: fn(&Value) -> Templates<'_>,
    /// See [`Plugin::identification`].
    pub identification: fn(&Value) -> Identification,
    /// See [`Plugin::has_allow_list`].
    pub has_allow_list: fn(&Value) -> bool,
    /// See [`Plugin::redis_options`].
    pub redis_options: fn(&Value) -> Option<&Value>,
    pub start: fn(&Arc<Services>),
    pub endpoints: fn(&mut PluginEndpoints),
    pub receive: fn(&Services, Option<&str>),
    pub times_plugins: fn(&Services) -> bool,
    pub rolled_back: fn(&Services) -> Vec<uuid::Uuid>,
    build: &'static BuildPlugin,
}

type BuildPlugin = dyn Fn(Value, &Env) -> Result<Arc<dyn Hooks>, Violations> + Send + Sync;

impl Descriptor {
    pub const fn of<P: Plugin>() -> Self {
        Self {
            name: P::NAME,
            version: None,
            priority: P::PRIORITY,
            phases: P::PHASES,
            scopes: P::SCOPES,
            purpose: P::PURPOSE,
            listing: P::LISTING,
            access_terms: P::ACCESS_TERMS,
            client_terms: P::CLIENT_TERMS,
            limits: P::LIMITS,
            admission: P::ADMISSION,
            may_identify: P::MAY_IDENTIFY,
            serves_requests: P::SERVES_REQUESTS,
            replaces_upstream: P::REPLACES_UPSTREAM,
            preview: P::preview,
            changes_body: P::CHANGES_BODY,
            may_reroute: P::MAY_REROUTE,
            shares_route: P::SHARES_ROUTE,
            grows_since_creation: P::grows_since_creation,
            counts_failures: P::counts_failures,
            asks_for_certificate: P::ASKS_FOR_CERTIFICATE,
            protocols: P::PROTOCOLS,
            allowed_protocols: P::ALLOWED_PROTOCOLS,
            handles_streams: P::HANDLES_STREAMS,
            inspection: P::INSPECTION,
            lint_routes: P::LINT_ROUTES,
            config: &<P::Config as RecordType>::record,
            checks: &P::checks,
            entities: P::ENTITIES,
            messages: P::MESSAGES,
            summary: P::summary,
            keywords: P::KEYWORDS,
            group_rules: P::GROUP_RULES,
            serves_preflights: P::SERVES_PREFLIGHTS,
            sends: P::SENDS,
            enterprise: P::ENTERPRISE,
            properties: P::PROPERTIES,
            lint: P::lint,
            served_url: P::served_url,
            templates: P::templates,
            identification: P::identification,
            has_allow_list: P::has_allow_list,
            redis_options: P::redis_options,
            start: P::start,
            endpoints: P::endpoints,
            receive: P::receive,
            times_plugins: P::times_plugins,
            rolled_back: P::rolled_back,
            build: &build::<P>,
        }
    }

    /// A plugin that is only known at run time. The caller sets the fields that differ from the
    /// type's, such as the name.
    pub fn created_by<P: Plugin>(
        new: impl Fn(Value, &Env) -> Result<P, Violations> + Send + Sync + 'static,
    ) -> Self {
        Self {
            build: Box::leak(Box::new(
                move |config: Value, env: &Env| -> Result<Arc<dyn Hooks>, Violations> {
                    Ok(Arc::new(new(config, env)?))
                },
            )),
            ..Self::of::<P>()
        }
    }

    /// The parts of the row's schema that depend on the plugin.
    pub fn subschema(&self) -> Subschema {
        let mut fields = Vec::new();
        for (allowed, name, parent) in [
            (self.scopes.route, "route", "routes"),
            (self.scopes.service, "service", "services"),
            (self.scopes.consumer, "consumer", "consumers"),
            (
                self.scopes.consumer_group,
                "consumer_group",
                "consumer_groups",
            ),
        ] {
            if allowed {
                continue;
            }
            let field = Field::foreign("")
                .named(name)
                .nullable()
                .equals(Value::Null)
                .parent(parent)
                .cascade();
            fields.push(if name == "consumer_group" {
                field.extension()
            } else {
                field
            });
        }
        let protocols =
            <schema::types::Set<String> as schema::FieldType>::field().named("protocols");
        fields.push(
            protocols
                .default(self.protocols.into())
                .elements(|e| e.one_of(self.allowed_protocols)),
        );
        Subschema {
            config: Some((self.config)()),
            fields,
            checks: (self.checks)(),
        }
    }

    /// Whether the plugin may reject requests.
    pub fn can_reject(&self) -> bool {
        [Phases::REWRITE, Phases::ACCESS, Phases::RESPONSE]
            .into_iter()
            .any(|phase| self.phases.has(phase))
    }

    /// Replaces an invalid configuration of the plugin `name`: rejects requests. `None` if the
    /// plugin never rejects any, so it is simply not run.
    pub fn unusable(&'static self, name: &str, id: uuid::Uuid) -> Option<Instance> {
        self.can_reject().then(|| Instance {
            descriptor: self,
            id,
            phases: self.phases,
            rejects_early: true,
            is_timed: false,
            access_may_wait: true,
            secrets: None,
            hooks: Arc::new(UnusablePlugin {
                name: name.into(),
                id,
            }),
        })
    }

    /// Whether it is a custom plugin in Lua, whose schema can change with any restart.
    pub fn is_custom(&self) -> bool {
        self.version.is_some()
    }

    /// Whether it keeps clients out regardless of their credential: `acl`, `request-termination`.
    pub fn restricts_access(&self) -> bool {
        self.purpose == Purpose::Restriction || self.admission.is_some()
    }

    /// Whether it decides who can call a route.
    pub fn guards_route(&self) -> bool {
        matches!(self.purpose, Purpose::Authentication(_)) || self.restricts_access()
    }

    /// Adjusts a stored configuration of a custom plugin to its schema, as Kong does when it reads
    /// a row. Other plugins keep unknown fields: they are from a newer version, so edits must fail.
    pub fn adjust(&self, config: &mut Value) {
        static REPORTED: Mutex<BTreeSet<(&str, String)>> = Mutex::new(BTreeSet::new());
        let Some(config) = config.as_object_mut().filter(|_| self.is_custom()) else {
            return;
        };
        for field in schema::complete::adjust((self.config)(), config) {
            if REPORTED.lock().insert((self.name, field.clone())) {
                tracing::warn!(
                    plugin = self.name,
                    field,
                    "a stored field is ignored, as it is not in the plugin's schema.lua"
                );
            }
        }
    }

    /// Creates an instance from a validated configuration.
    pub fn instance(&'static self, config: Value, env: &Env) -> Result<Instance, Violations> {
        let rejects_early = self.properties.rejects_early(&config);
        let hooks = (self.build)(config, env)?;
        Ok(Instance {
            descriptor: self,
            id: env.id,
            phases: hooks.phases().unwrap_or(self.phases),
            rejects_early,
            is_timed: false,
            access_may_wait: hooks.access_may_wait(),
            secrets: None,
            hooks,
        })
    }
}

/// The paths of the options that aren't at their default, although they have no effect.
/// `is_ignored` is whether the whole record has none.
fn ignored_options(record: &RecordSchema, values: &Value, is_ignored: bool) -> Vec<String> {
    let mut paths = Vec::new();
    for field in &record.fields {
        let Some(value) = values.get(field.name).filter(|value| !value.is_null()) else {
            continue;
        };
        let is_ignored = is_ignored || field.without_effect;
        if let FieldKind::Record(inner) = &field.kind {
            let inner = ignored_options(inner, value, is_ignored);
            paths.extend(inner.iter().map(|path| format!("{}.{path}", field.name)));
        } else if is_ignored && field.default.as_ref() != Some(value) {
            paths.push(field.name.to_owned());
        }
    }
    paths
}

fn build<P: Plugin>(config: Value, env: &Env) -> Result<Arc<dyn Hooks>, Violations> {
    for option in ignored_options(<P::Config as RecordType>::record(), &config, false) {
        tracing::warn!(plugin = P::NAME, id = %env.id, option, "an option has no effect");
    }
    let config = schema::read(<P::Config as RecordType>::record(), config)
        .map_err(|e| Violations::entity(e.to_string()))?;
    Ok(Arc::new(P::new(config, env)?))
}

/// A configured plugin.
#[derive(Clone)]
pub struct Instance {
    pub descriptor: &'static Descriptor,
    /// ID of the plugin row.
    pub id: uuid::Uuid,
    /// See [`Plugin::phases`].
    pub phases: Phases,
    /// Whether it runs in its plugin's early turn: see [`PluginProperties::rejecting_early`].
    pub rejects_early: bool,
    is_timed: bool,
    access_may_wait: bool,
    pub(crate) secrets: Option<Arc<LogSecrets>>,
    hooks: Arc<dyn Hooks>,
}

impl Instance {
    /// The same plugin, whose secrets are hidden in the logs of each request that it applies to.
    pub fn with_secrets(self, secrets: LogSecrets) -> Self {
        let secrets = (!secrets.is_empty()).then(|| Arc::new(secrets));
        Self { secrets, ..self }
    }

    /// The same plugin, which also records when its phases run (see [`PluginRuns`]).
    pub fn timed(&self) -> Self {
        Self {
            is_timed: true,
            ..self.clone()
        }
    }

    fn start(&self) -> Option<Instant> {
        self.is_timed.then(clock::read)
    }

    fn record(&self, x: &mut Exchange, phase: &'static str, started: Option<Instant>) {
        if let Some(started) = started {
            PluginRuns::add(x, self.descriptor.name, phase, started);
        }
    }

    pub fn certificate(&self, server_name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let mut certificate = None;
        guard_sync(self.descriptor.name, || {
            certificate = self.hooks.certificate(server_name);
        });
        certificate
    }

    /// See [`Plugin::named_authorities`].
    pub fn named_authorities(&self) -> &[uuid::Uuid] {
        self.hooks.named_authorities()
    }

    /// The plugin, if it has this type and its configuration could be used.
    pub fn plugin<P: Plugin>(&self) -> Option<&P> {
        let hooks: &dyn Any = &*self.hooks;
        hooks.downcast_ref()
    }

    /// See [`Plugin::allows_origin`].
    pub fn allows_origin(&self, origin: &str) -> bool {
        self.hooks.allows_origin(origin)
    }

    /// See [`Plugin::before_inner_requests`].
    pub fn before_inner_requests(&self, x: &mut Exchange) {
        guard_sync(self.descriptor.name, || self.hooks.before_inner_requests(x));
    }

    /// See [`Plugin::takes_request`].
    pub fn takes_request(&self, x: &Exchange) -> Option<bool> {
        let mut takes = None;
        guard_sync(self.descriptor.name, || takes = self.hooks.takes_request(x));
        takes
    }

    pub async fn rewrite(&self, x: &mut Exchange) -> PhaseResult {
        let started = self.start();
        let result = guard(self.descriptor.name, self.hooks.rewrite(x)).await;
        self.record(x, "rewrite", started);
        result
    }

    pub async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let started = self.start();
        let result = if self.access_may_wait {
            guard(self.descriptor.name, self.hooks.access(x)).await
        } else {
            guard_now(self.descriptor.name, || self.hooks.access_now(x))
        };
        self.record(x, "access", started);
        result
    }

    /// See [`Plugin::needs_response`].
    pub fn needs_response(&self, x: &Exchange) -> bool {
        let mut needs = true;
        guard_sync(self.descriptor.name, || {
            needs = self.hooks.needs_response(x)
        });
        needs
    }

    pub async fn response(&self, x: &mut Exchange) -> PhaseResult {
        guard(self.descriptor.name, self.hooks.response(x)).await
    }

    pub fn header_filter(&self, x: &mut Exchange) {
        let started = self.start();
        guard_sync(self.descriptor.name, || self.hooks.header_filter(x));
        self.record(x, "header_filter", started);
    }

    pub fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        let mut has_panicked = true;
        guard_sync(self.descriptor.name, || {
            self.hooks.body_filter(x, chunk, last);
            has_panicked = false;
        });
        if has_panicked {
            x.failed_body_filter = Some(self.descriptor.name);
        }
    }

    pub fn log(&self, x: &mut Exchange) {
        guard_sync(self.descriptor.name, || self.hooks.log(x));
    }
}

type Hook<'a> = Pin<Box<dyn Future<Output = PhaseResult> + 'a>>;

/// [`Plugin`] without its associated items, so that it can be used as a trait object.
trait Hooks: Any + Send + Sync {
    fn allows_origin(&self, origin: &str) -> bool;
    fn before_inner_requests(&self, x: &mut Exchange);
    fn phases(&self) -> Option<Phases>;
    fn certificate(&self, server_name: Option<&str>) -> Option<Arc<CertifiedKey>>;
    fn named_authorities(&self) -> &[uuid::Uuid];
    fn takes_request(&self, x: &Exchange) -> Option<bool>;
    fn needs_response(&self, x: &Exchange) -> bool;
    fn rewrite<'a>(&'a self, x: &'a mut Exchange) -> Hook<'a>;
    fn access<'a>(&'a self, x: &'a mut Exchange) -> Hook<'a>;
    fn access_may_wait(&self) -> bool;
    fn access_now(&self, x: &mut Exchange) -> PhaseResult;
    fn response<'a>(&'a self, x: &'a mut Exchange) -> Hook<'a>;
    fn header_filter(&self, x: &mut Exchange);
    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool);
    fn log(&self, x: &mut Exchange);
}

impl<P: Plugin> Hooks for P {
    fn allows_origin(&self, origin: &str) -> bool {
        Plugin::allows_origin(self, origin)
    }

    fn before_inner_requests(&self, x: &mut Exchange) {
        Plugin::before_inner_requests(self, x);
    }

    fn phases(&self) -> Option<Phases> {
        Plugin::phases(self)
    }

    fn certificate(&self, server_name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        Plugin::certificate(self, server_name)
    }

    fn named_authorities(&self) -> &[uuid::Uuid] {
        Plugin::named_authorities(self)
    }

    fn takes_request(&self, x: &Exchange) -> Option<bool> {
        Plugin::takes_request(self, x)
    }

    fn needs_response(&self, x: &Exchange) -> bool {
        Plugin::needs_response(self, x)
    }

    fn rewrite<'a>(&'a self, x: &'a mut Exchange) -> Hook<'a> {
        Box::pin(Plugin::rewrite(self, x))
    }

    fn access<'a>(&'a self, x: &'a mut Exchange) -> Hook<'a> {
        Box::pin(Plugin::access(self, x))
    }

    fn access_may_wait(&self) -> bool {
        Plugin::access_may_wait(self)
    }

    fn access_now(&self, x: &mut Exchange) -> PhaseResult {
        let result = pin!(Plugin::access(self, x)).now_or_never();
        result.expect("the plugin has declared that it doesn't wait")
    }

    fn response<'a>(&'a self, x: &'a mut Exchange) -> Hook<'a> {
        Box::pin(Plugin::response(self, x))
    }

    fn header_filter(&self, x: &mut Exchange) {
        Plugin::header_filter(self, x);
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        Plugin::body_filter(self, x, chunk, last);
    }

    fn log(&self, x: &mut Exchange) {
        Plugin::log(self, x);
    }
}

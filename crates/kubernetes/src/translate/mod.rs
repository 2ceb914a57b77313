//! Turns objects into rows and problems.
//!
//! In a conflict, the object that has the host, name or key in the present configuration keeps it.
//! Otherwise the older one wins, as objects are translated from the oldest to the newest. What
//! can't be translated is refused: it gets rows that reject its requests, so that they are neither
//! served without a plugin nor by a broader route.

mod annotations;
mod backends;
mod certificates;
mod claims;
mod consumers;
mod frozen;
pub(crate) mod gateway;
mod ingress;
mod isolation;
mod lookups;
pub(crate) mod nginx;
mod path_claims;
mod paths;
mod plugin_config;
mod plugins;
mod present_routes;
mod rows;
mod upstream_policy;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ahash::{AHashMap, AHashSet};
use troop_catalog::{Catalog, Edit, Row, Schemas};
use troop_plugin::entities::ENTITIES;
use uuid::Uuid;

use crate::objects::Body;
use crate::objects::spec::SecretData;
use crate::problem::{Checked, Fault};
use crate::{Kind, Object, ObjectRef, Objects, Problem, Reason, owner_of};
use claims::{Claims, Reservations};
pub(crate) use frozen::Frozen;
use frozen::FrozenState;
use gateway::wanted::WantedPort;
use gateway::{GatewayState, RouteMemos, WantedService, WantedStatuses};
use lookups::TrackedObjects;
use rows::{RowCache, Rows};

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

/// Which objects are served, and what the operator allows them.
#[derive(Clone, Debug)]
pub struct Options {
    /// The name of the IngressClass.
    pub class: String,
    /// If the IngressClass names another controller, nothing is served. Empty for any controller.
    pub controller: String,
    /// The namespace of the gateway's pods.
    pub own_namespace: String,
    /// The ports that objects may not send requests to, such as the Admin API's and the cluster's.
    pub protected_ports: Vec<u16>,
    /// The namespaces whose objects may run Lua code, name files and vaults, and reach other
    /// namespaces and protected ports. `*` stands for all.
    pub trusted_namespaces: Vec<String>,
    /// Whether Ingresses are read as ingress-nginx reads them.
    pub nginx_annotations: bool,
    /// The TLS Secret for the hosts that have no certificate of their own.
    pub default_certificate: Option<ObjectRef>,
    /// Whether a load balancer may report the addresses and the scheme of clients.
    pub has_trusted_ips: bool,
    /// The ports of the pods that the listeners of Gateways can get. `None` turns Gateway API off.
    pub listener_ports: Option<RangeInclusive<u16>>,
    /// Whether the load balancers of Gateways send the PROXY protocol.
    pub gateway_proxy_protocol: bool,
    /// Whether Gateways with the class `class` are served even if there is no such GatewayClass.
    pub assumes_gateway_class: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            class: "kong".to_owned(),
            controller: String::new(),
            own_namespace: String::new(),
            protected_ports: vec![8001, 8002, 8444, 8445],
            trusted_namespaces: Vec::new(),
            nginx_annotations: false,
            default_certificate: None,
            has_trusted_ips: false,
            listener_ports: Some(20_000..=29_999),
            gateway_proxy_protocol: false,
            assumes_gateway_class: true,
        }
    }
}

impl Options {
    /// Objects without a namespace are trusted, as only the cluster's operators can create them.
    pub(crate) fn trusts(&self, namespace: &str) -> bool {
        let mut trusted = self.trusted_namespaces.iter();
        namespace.is_empty() || trusted.any(|name| name == "*" || name == namespace)
    }
}

/// What a set of objects means.
#[derive(Debug, Default)]
pub struct Translation {
    /// All rows that the objects own, parents before children. They are valid and consistent with
    /// the rows that no object owns. An unchanged row is the same `Arc` as in the catalog.
    pub rows: Vec<Arc<Row>>,
    /// Sorted by object and field.
    pub problems: Vec<Problem>,
    /// The objects of the class, and those that they use, except for Secrets.
    pub ours: BTreeSet<ObjectRef>,
    /// Those of `ours` that have no errors, and the Ingresses of which at least one path is served.
    pub accepted: BTreeSet<ObjectRef>,
    /// The Secrets and ConfigMaps that objects name, whether or not they exist.
    pub secrets: BTreeSet<ObjectRef>,
    /// The Services that Gateways need.
    pub(crate) services: Vec<WantedService>,
    /// The Gateways that need no Service at the moment, but keep the one that they have.
    pub(crate) idle_gateways: BTreeSet<ObjectRef>,
    /// The objects that have kept their rows instead of being translated.
    pub(crate) frozen: Frozen,
    /// What the status of our objects of Gateway API should say.
    pub(crate) statuses: WantedStatuses,
    /// How many routes of Gateways couldn't be skipped.
    pub(crate) translated_routes: usize,
}

impl Translation {
    /// What must change in a catalog: new and changed rows with parents first, then the rows whose
    /// object no longer needs them, with children first.
    pub fn edits(&self, present: &Catalog) -> Vec<Edit> {
        let changed = self.rows.iter().filter(|row| {
            let before = present.get(row.schema.name, &row.id);
            !before.is_some_and(|before| Arc::ptr_eq(before, row) || before.same_content(row))
        });
        let mut edits = Vec::from_iter(changed.cloned().map(Edit::Put));

        let needed = AHashSet::from_iter(self.rows.iter().map(|row| (row.schema.name, row.id)));
        for entity in ENTITIES.iter().rev() {
            for row in present.rows(entity.name) {
                if !needed.contains(&(entity.name, row.id)) && owner_of(row).is_some() {
                    edits.push(Edit::Remove(row.schema, row.id));
                }
            }
        }
        edits
    }
}

/// Translates objects again and again. It only validates the rows that have changed, and skips the
/// routes of Gateways whose inputs haven't.
pub struct Translator {
    options: Options,
    schemas: Schemas,
    assumes_secrets: bool,
    assumes_gateways: bool,
    lists_routes: bool,
    cache: RowCache,
    memos: RouteMemos,
    reservations: Reservations,
    /// The namespaces that Troop has no right to read.
    pub(crate) denied_namespaces: BTreeSet<String>,
    /// Why the cluster's version of Gateway API isn't supported.
    pub(crate) version_problem: Option<String>,
    /// Whether requests seem to come from the nodes of Kubernetes, whoever has sent them.
    pub(crate) hides_client_addresses: bool,
    /// The ports that the existing Services of Gateways have.
    pub(crate) service_ports: Vec<(ObjectRef, WantedPort)>,
}

impl Translator {
    pub fn new(options: Options, schemas: Schemas) -> Self {
        Self {
            options,
            schemas,
            assumes_secrets: false,
            assumes_gateways: false,
            lists_routes: true,
            cache: RowCache::default(),
            memos: RouteMemos::default(),
            reservations: Reservations::default(),
            denied_namespaces: BTreeSet::new(),
            version_problem: None,
            hides_client_addresses: false,
            service_ports: Vec::new(),
        }
    }

    /// Makes a missing Secret a warning, as repositories rarely contain Secrets. The rows then lack
    /// what the Secret would provide, so they must never be served.
    pub fn assuming_secrets(mut self) -> Self {
        self.assumes_secrets = true;
        self
    }

    /// Translates the routes whose Gateway is missing, as that often belongs to another team. Their
    /// rows name listeners that don't exist.
    pub fn assuming_gateways(mut self) -> Self {
        self.assumes_gateways = true;
        self
    }

    /// Leaves the routes of Gateways out of [`Translation::ours`] and [`Translation::accepted`].
    /// The controller only needs their status, and listing thousands in each translation is costly.
    pub(crate) fn without_listing_routes(mut self) -> Self {
        self.lists_routes = false;
        self
    }

    /// Translates all objects. `present` is the configuration that the rows will become part of.
    pub fn translate(&mut self, objects: &Objects, present: &Catalog) -> Translation {
        let mut objects = objects.clone();
        let frozen = FrozenState::split_off(&self.denied_namespaces, &mut objects, present);
        let objects = TrackedObjects::new(objects);

        self.reservations.begin_translation();
        self.cache.begin_translation();
        loop {
            if let Some(translation) = self.run_pass(&objects, &frozen, present) {
                return translation;
            }
        }
    }

    /// Returns `None` if the pass has found that somebody holds more or less than it assumed. The
    /// next one knows better.
    fn run_pass(
        &mut self,
        objects: &TrackedObjects,
        frozen: &FrozenState,
        present: &Catalog,
    ) -> Option<Translation> {
        let mut pass = Pass {
            options: &self.options,
            objects,
            assumes_secrets: self.assumes_secrets,
            assumes_gateways: self.assumes_gateways,
            lists_routes: self.lists_routes,
            is_default_class: false,
            rows: Rows::new(&self.schemas, present, &mut self.cache),
            result: Translation::default(),
            backends: AHashMap::new(),
            consumer_namespaces: AHashMap::new(),
            plugins: plugins::PluginState::default(),
            routes: ingress::RouteState::default(),
            claims: Claims::new(&mut self.reservations, &objects.all, present),
            server_names: Vec::new(),
            frozen,
            version_problem: self.version_problem.as_deref(),
            hides_client_addresses: self.hides_client_addresses,
            gateways: GatewayState::default(),
        };

        pass.keep_frozen_rows();
        if pass.read_class() {
            pass.report_unsupported_kinds();
            pass.add_labelled_authorities();
            pass.survey_consumers();
            pass.add_global_plugins();
            let has_default = pass.add_default_certificate();
            pass.add_ingresses();
            pass.add_server_names(has_default);
            pass.add_gateway_api(&mut self.memos, &self.service_ports);
            pass.add_consumers();
        }
        pass.keep_rows_for_frozen();
        pass.find_idle_gateways();

        let are_claims_settled = pass.claims.settle();
        let are_rows_settled = pass.rows.settle();
        (are_claims_settled && are_rows_settled).then(|| pass.finish())
    }
}

/// The state of one translation. Each module adds the methods for its objects.
struct Pass<'a> {
    options: &'a Options,
    objects: &'a TrackedObjects,
    assumes_secrets: bool,
    assumes_gateways: bool,
    lists_routes: bool,
    /// Whether objects without a class are ours.
    is_default_class: bool,
    rows: Rows<'a>,
    result: Translation,
    /// The service of each Service's port that was translated, or why there is none.
    backends: AHashMap<(&'a ObjectRef, u16), Checked<Uuid>>,
    /// The namespace of the consumer that gets each username.
    consumer_namespaces: AHashMap<&'a str, &'a str>,
    plugins: plugins::PluginState<'a>,
    routes: ingress::RouteState<'a>,
    claims: Claims<'a>,
    server_names: Vec<certificates::WantedServerName<'a>>,
    frozen: &'a FrozenState,
    version_problem: Option<&'a str>,
    hides_client_addresses: bool,
    gateways: GatewayState<'a>,
}

impl<'a> Pass<'a> {
    /// Reads the IngressClass, if it exists. Returns false if it belongs to another controller.
    fn read_class(&mut self) -> bool {
        let id = ObjectRef::new(Kind::IngressClass, "", &self.options.class);
        let Some(class) = self.objects.get(&id) else {
            return true;
        };
        let Body::IngressClass(spec) = &class.body else {
            self.report(class, class.fault.clone());
            return false;
        };

        let controller = &self.options.controller;
        if !controller.is_empty() && *controller != spec.controller {
            let message = format!(
                "is '{}', so the controller '{controller}' serves nothing; give it another class",
                spec.controller
            );
            let fault = Fault::new("spec.controller", Reason::Conflict, message);
            self.report(class, [fault]);
            return false;
        }

        if spec.parameters.is_some() {
            self.warn(class, "spec.parameters", "Troop reads no parameters");
        }
        self.is_default_class = class.annotation(DEFAULT_CLASS_ANNOTATION) == Some("true");
        true
    }

    /// Whether an object is of our class. As in Kong, the annotation overrides the field.
    fn has_our_class(&self, object: &Object) -> bool {
        let in_spec = match &object.body {
            Body::Ingress(spec) => spec.ingress_class_name.as_deref(),
            _ => None,
        };
        let annotated = object.annotation(CLASS_ANNOTATION);
        match annotated.filter(|class| !class.is_empty()).or(in_spec) {
            Some(class) => class == self.options.class,
            None => self.is_default_class,
        }
    }

    /// Whether an object is of our class or of none, for kinds that usually have none.
    fn has_no_other_class(&self, object: &Object) -> bool {
        object.annotation(CLASS_ANNOTATION).is_none() || self.has_our_class(object)
    }

    /// The objects of a kind that are of our class, the oldest first.
    fn of_our_class(&self, kind: Kind) -> Vec<&'a Object> {
        let all = self.objects.of_kind(kind);
        oldest_first(all.filter(|object| self.has_our_class(object)))
    }

    fn report_unsupported_kinds(&mut self) {
        let objects = self.objects;
        for &kind in Kind::ALL {
            let Some(alternative) = kind.alternative() else {
                continue;
            };
            for object in objects.of_kind(kind) {
                if self.has_no_other_class(object) {
                    let message = format!("{} is not supported; {alternative}", kind.name());
                    self.result.ours.insert(object.id.clone());
                    self.report(object, [Fault::new("kind", Reason::Unsupported, message)]);
                }
            }
        }
    }

    /// Begins to translate an object. Returns the faults that objects of all kinds can have.
    fn begin(&mut self, object: &Object) -> Vec<Fault> {
        if self.lists_routes || !object.id.kind.is_route() {
            self.result.ours.insert(object.id.clone());
        }

        let all = object.fault.iter().cloned();
        let all = all.chain(annotations::faults_in_names(
            object,
            self.options.nginx_annotations,
        ));
        let (errors, warnings): (Vec<_>, Vec<_>) = all.partition(|fault| fault.reason.is_error());
        self.report(object, warnings);
        errors
    }

    fn report(&mut self, object: &Object, faults: impl IntoIterator<Item = Fault>) {
        let problems = faults.into_iter().map(|fault| fault.of(&object.id));
        self.result.problems.extend(problems);
    }

    fn warn(&mut self, object: &Object, field: &str, message: impl Into<String>) {
        self.report(object, [Fault::new(field, Reason::Ignored, message)]);
    }

    /// The Secret that a field of `user` names. `None` if it is missing but assumed to exist.
    fn secret(
        &mut self,
        user: &Object,
        field: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Secret<'a>>, Fault> {
        self.named_data(user, field, ObjectRef::new(Kind::Secret, namespace, name))
    }

    /// Like [`Self::secret`], for a Secret or ConfigMap.
    fn named_data(
        &mut self,
        user: &Object,
        field: &str,
        id: ObjectRef,
    ) -> Result<Option<Secret<'a>>, Fault> {
        self.result.secrets.insert(id.clone());

        match self.objects.get(&id) {
            Some(object) => match (&object.body, &object.fault) {
                (Body::Secret(data), None) => Ok(Some(Secret { object, data })),
                (_, fault) => Err(Fault::depends_on(field, &id, fault.as_slice())),
            },
            None if self.assumes_secrets => {
                let message = format!("{id} isn't among the manifests, so it is assumed to exist");
                self.warn(user, field, message);
                Ok(None)
            }
            None => Err(Fault::not_found(field, &id)),
        }
    }

    fn finish(self) -> Translation {
        let mut result = self.result;
        result.rows = self.rows.finish();
        result.frozen = self.frozen.objects.clone();
        result.problems.sort();
        result.problems.dedup();

        let errors = result.problems.iter();
        let errors = errors.filter(|problem| problem.reason.is_error());
        let mut refused = AHashSet::from_iter(errors.map(|problem| &problem.object));
        refused.retain(|object| !self.routes.serves(object));
        let accepted = result.ours.iter().filter(|id| !refused.contains(id));
        result.accepted = accepted.cloned().collect();
        result
    }
}

/// Sorts objects that come by namespace and name. These decide between those of the same second.
fn oldest_first<'o>(objects: impl IntoIterator<Item = &'o Object>) -> Vec<&'o Object> {
    let mut sorted = Vec::from_iter(objects);
    sorted.sort_by_cached_key(|object| object.created.unwrap_or(i64::MAX));
    sorted
}

/// A readable Secret or ConfigMap.
#[derive(Clone, Copy)]
struct Secret<'a> {
    object: &'a Object,
    data: &'a SecretData,
}

impl<'a> Secret<'a> {
    /// The value of a key, or a fault of the `field` that names the Secret.
    fn text(self, key: &str, field: &str) -> Result<&'a str, Fault> {
        let id = &self.object.id;
        let Some(value) = self.data.get(key).filter(|value| !value.is_empty()) else {
            let message = format!("{id} has no value for the key '{key}'");
            return Err(Fault::new(field, Reason::NotFound, message));
        };
        str::from_utf8(value)
            .map_err(|_| Fault::invalid(field, format!("the key '{key}' of {id} isn't UTF-8")))
    }
}

/// Hides values of Secrets in messages, which more people can read than the Secrets.
fn redact<'s>(faults: &mut [Fault], secrets: impl IntoIterator<Item = &'s str>) {
    // Shorter values would also be found within the message's own words.
    const MIN_LENGTH: usize = 4;

    let parts = secrets.into_iter().flat_map(|text| text.split(['\n', ',']));
    for part in parts.map(str::trim).filter(|part| part.len() >= MIN_LENGTH) {
        for fault in &mut *faults {
            fault.message = fault.message.replace(part, "(secret)");
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;

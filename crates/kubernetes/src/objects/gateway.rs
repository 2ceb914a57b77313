//! The fields that are read from the kinds of Gateway API. Missing fields get the defaults of its
//! CRDs, as manifests in files haven't passed an API server.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::http_rules::{GrpcRule, HttpRule};
use crate::{Kind, ObjectRef};

/// The API group of Gateway API.
pub const GROUP: &str = "gateway.networking.k8s.io";

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayClassSpec {
    pub controller_name: String,
    pub parameters_ref: Option<Value>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct GatewaySpec {
    pub gateway_class_name: String,
    pub listeners: Vec<ListenerSpec>,
    pub addresses: Vec<GatewayAddress>,
    pub infrastructure: Infrastructure,
    pub allowed_listeners: AllowedListeners,
    pub tls: GatewayTls,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct GatewayAddress {
    /// `None` stands for `IPAddress`.
    pub r#type: Option<String>,
    /// Empty if the load balancer may choose.
    pub value: String,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Infrastructure {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub parameters_ref: Option<Value>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct AllowedListeners {
    pub namespaces: AllowedNamespaces,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct GatewayTls {
    pub backend: BackendClientTls,
    pub frontend: FrontendTls,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct BackendClientTls {
    pub client_certificate_ref: Option<Reference>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct FrontendTls {
    pub default: PortTls,
    pub per_port: Vec<PerPortTls>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct PerPortTls {
    pub port: u16,
    pub tls: PortTls,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct PortTls {
    pub validation: Option<ClientValidation>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ClientValidation {
    pub ca_certificate_refs: Vec<Reference>,
    pub mode: ValidationMode,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
pub enum ValidationMode {
    #[default]
    AllowValidOnly,
    AllowInsecureFallback,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ListenerSetSpec {
    pub parent_ref: Reference,
    pub listeners: Vec<ListenerSpec>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ListenerSpec {
    pub name: String,
    /// Empty for all hosts.
    #[serde(default)]
    pub hostname: String,
    pub port: u16,
    pub protocol: String,
    #[serde(default)]
    pub tls: ListenerTls,
    #[serde(default)]
    pub allowed_routes: AllowedRoutes,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ListenerTls {
    pub mode: TlsMode,
    pub certificate_refs: Vec<Reference>,
    pub options: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
pub enum TlsMode {
    #[default]
    Terminate,
    Passthrough,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct AllowedRoutes {
    pub namespaces: AllowedNamespaces,
    pub kinds: Vec<GroupKind>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct GroupKind {
    /// `None` stands for the group of Gateway API.
    pub group: Option<String>,
    pub kind: String,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct AllowedNamespaces {
    /// The default is `Same` for routes, and `None` for ListenerSets.
    pub from: Option<FromNamespaces>,
    pub selector: Option<LabelSelector>,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
pub enum FromNamespaces {
    All,
    Same,
    Selector,
    None,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct LabelSelector {
    pub match_labels: BTreeMap<String, String>,
    pub match_expressions: Vec<LabelRequirement>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct LabelRequirement {
    pub key: String,
    /// The API server doesn't validate it, and a wrong one must not break the other listeners.
    pub operator: String,
    #[serde(default)]
    pub values: Vec<String>,
}

/// A field that names another object.
#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct Reference {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
}

impl Reference {
    /// The object that `user` names with it, if that is of one of these kinds. The first kind is
    /// the default.
    pub fn target(&self, user: &ObjectRef, kinds: &[Kind]) -> Option<ObjectRef> {
        let kind = named_kind(self.group.as_deref(), self.kind.as_deref(), kinds)?;
        let namespace = self.namespace.as_ref().unwrap_or(&user.namespace);
        Some(ObjectRef::new(kind, namespace, &self.name))
    }
}

/// The one of these kinds that a reference names. The first provides the defaults.
fn named_kind(group: Option<&str>, name: Option<&str>, kinds: &[Kind]) -> Option<Kind> {
    let default = kinds.first()?;
    let (group, name) = (
        group.unwrap_or(default.group()),
        name.unwrap_or(default.name()),
    );
    let mut kinds = kinds.iter().copied();
    kinds.find(|kind| kind.group() == group && kind.name() == name)
}

/// A route of any kind.
#[derive(Clone, PartialEq)]
pub struct RouteSpec {
    pub parent_refs: Vec<ParentRef>,
    pub hostnames: Vec<String>,
    pub rules: RouteRules,
}

#[derive(Clone, PartialEq)]
pub enum RouteRules {
    Http(Vec<HttpRule>),
    Grpc(Vec<GrpcRule>),
    /// The rules of a TLSRoute, TCPRoute or UDPRoute.
    Stream(Vec<StreamRule>),
    /// The rules have a field that is unknown or of the wrong type, which is the object's fault.
    Unreadable,
}

/// The `spec` of a route whose rules are of the type `R`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct WrittenRoute<R> {
    #[serde(default)]
    pub parent_refs: Vec<ParentRef>,
    #[serde(default)]
    pub hostnames: Vec<String>,
    #[serde(default = "Vec::new")]
    pub rules: Vec<R>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Hash)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ParentRef {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
    pub section_name: Option<String>,
    pub port: Option<u16>,
}

impl ParentRef {
    /// The Gateway or ListenerSet that a route names. `None` for other kinds of parents.
    pub fn target(&self, route: &ObjectRef) -> Option<ObjectRef> {
        let kinds = [Kind::Gateway, Kind::ListenerSet];
        let kind = named_kind(self.group.as_deref(), self.kind.as_deref(), &kinds)?;
        let namespace = self.namespace.as_ref().unwrap_or(&route.namespace);
        Some(ObjectRef::new(kind, namespace, &self.name))
    }
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct StreamRule {
    pub name: Option<String>,
    pub backend_refs: Vec<BackendRef>,
}

/// Names the port of a Service. Rules for HTTP have these fields next to others, so unknown fields
/// aren't rejected here.
#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default)]
pub struct BackendRef {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
    pub port: Option<u16>,
    /// `None` stands for 1.
    pub weight: Option<u32>,
}

impl BackendRef {
    /// The Service that a route names. `None` for other kinds of backends.
    pub fn target(&self, route: &ObjectRef) -> Option<ObjectRef> {
        let kinds = [Kind::Service];
        let kind = named_kind(self.group.as_deref(), self.kind.as_deref(), &kinds)?;
        let namespace = self.namespace.as_ref().unwrap_or(&route.namespace);
        Some(ObjectRef::new(kind, namespace, &self.name))
    }
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct ReferenceGrantSpec {
    pub from: Vec<GrantFrom>,
    pub to: Vec<GrantTo>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct GrantFrom {
    pub group: String,
    pub kind: String,
    pub namespace: String,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct GrantTo {
    pub group: String,
    pub kind: String,
    /// `None` for all objects of the kind.
    pub name: Option<String>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct BackendTlsPolicySpec {
    pub target_refs: Vec<PolicyTarget>,
    pub validation: BackendValidation,
    pub options: BTreeMap<String, String>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyTarget {
    pub group: String,
    pub kind: String,
    pub name: String,
    /// The name of a port. `None` for all ports.
    pub section_name: Option<String>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct BackendValidation {
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known_ca_certificates: Option<String>,
    pub hostname: String,
    pub subject_alt_names: Vec<SubjectAltName>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(tag = "type")]
pub enum SubjectAltName {
    Hostname {
        hostname: String,
    },
    #[serde(rename = "URI")]
    Uri {
        uri: String,
    },
}

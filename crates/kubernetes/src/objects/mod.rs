//! Kubernetes objects, reduced to the fields that are translated.

pub(crate) mod gateway;
pub(crate) mod http_rules;
mod kind;
pub(crate) mod prefixes;
pub(crate) mod spec;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use imbl::ordmap::DiffItem;
use serde::de::DeserializeOwned;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::problem::Fault;
use gateway::{
    BackendTlsPolicySpec, GatewayClassSpec, GatewaySpec, ListenerSetSpec, ReferenceGrantSpec,
    RouteRules, RouteSpec, WrittenRoute,
};
pub use kind::Kind;
use spec::{ConsumerSpec, IngressClassSpec, IngressSpec, PluginSpec, SecretData, ServiceSpec};

/// The key under which a ConfigMap or Secret has CA certificates.
pub(crate) const CA_KEY: &str = "ca.crt";
/// The annotation with which a Service lets the Ingresses of all namespaces name it in `auth-url`.
pub(crate) const SHARED_AUTH: &str = "troop.internal/shared-auth";

/// Identifies an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectRef {
    pub kind: Kind,
    /// Empty if the kind has no namespaces.
    pub namespace: String,
    pub name: String,
}

impl ObjectRef {
    pub fn new(kind: Kind, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind,
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// The Secret that a text such as `kong/wildcard` names.
    pub(crate) fn of_secret(text: &str) -> Option<Self> {
        let (namespace, name) = text.split_once('/')?;
        let is_complete = !namespace.is_empty() && !name.is_empty();
        is_complete.then(|| Self::new(Kind::Secret, namespace, name))
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind.name(), self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind.name(), self.name),
        }
    }
}

/// An object. Two versions are equal unless they differ in something that is translated.
#[derive(Clone, PartialEq)]
pub struct Object {
    pub id: ObjectRef,
    pub uid: String,
    /// When it was created, in seconds since the Unix epoch. Manifests in files have no time.
    pub(crate) created: Option<i64>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) body: Body,
    /// Why the object is refused, whatever other objects there are.
    pub(crate) fault: Option<Fault>,
}

/// The fields of an object, by kind.
#[derive(Clone, PartialEq)]
pub(crate) enum Body {
    Ingress(IngressSpec),
    IngressClass(IngressClassSpec),
    Service(ServiceSpec),
    Secret(SecretData),
    Plugin(Box<PluginSpec>),
    Consumer(ConsumerSpec),
    UpstreamPolicy(schema::Object),
    GatewayClass(Box<GatewayClassSpec>),
    Gateway(Box<GatewaySpec>),
    ListenerSet(Box<ListenerSetSpec>),
    Route(RouteSpec),
    ReferenceGrant(ReferenceGrantSpec),
    BackendTlsPolicy(Box<BackendTlsPolicySpec>),
    /// All labels of a namespace, as selectors can name any.
    Namespace(BTreeMap<String, String>),
    /// The kind has no fields of interest, or they are unreadable.
    Empty,
}

impl Object {
    /// Reads a manifest. If a field has the wrong type, translating the object reports it.
    pub fn read(kind: Kind, manifest: &Value) -> Self {
        let metadata = &manifest["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default();
        let namespace = if kind.is_namespaced() {
            text("namespace")
        } else {
            ""
        };
        let created = OffsetDateTime::parse(text("creationTimestamp"), &Rfc3339);

        let mut fault = None;
        let labels = relevant_entries(metadata, "labels", &mut fault);
        let annotations = relevant_entries(metadata, "annotations", &mut fault);
        let body = read_body(kind, manifest).unwrap_or_else(|unreadable| {
            fault = Some(unreadable);
            read_responsibility(kind, manifest).unwrap_or(Body::Empty)
        });

        Self {
            id: ObjectRef::new(kind, namespace, text("name")),
            uid: text("uid").to_owned(),
            created: created.ok().map(OffsetDateTime::unix_timestamp),
            labels,
            annotations,
            body,
            fault,
        }
    }

    /// The same object, but refused with this message, as is all that depends on it.
    pub fn rejected(&self, message: String) -> Self {
        Self {
            fault: Some(Fault::invalid("", message)),
            ..self.clone()
        }
    }

    /// Whether it is a Secret with a CA certificate. Such a Secret is needed even though no object
    /// names it, as plugins refer to it by an ID.
    pub fn is_ca_certificate(&self) -> bool {
        self.id.kind == Kind::Secret && self.label("konghq.com/ca-cert") == Some("true")
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.get(name).map(String::as_str)
    }
}

/// Only identifies the object, as its fields may be secret.
impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id)
    }
}

/// The labels or annotations that concern an ingress controller. Others can be large, or change
/// all the time.
fn relevant_entries(
    metadata: &Value,
    field: &str,
    fault: &mut Option<Fault>,
) -> BTreeMap<String, String> {
    const CLASS_PARTS: [&str; 2] = ["ingressclass.kubernetes.io/", "kubernetes.io/ingress."];

    let mut entries = BTreeMap::new();
    for (name, value) in metadata[field].as_object().into_iter().flatten() {
        let is_relevant = name == "global"
            || name == SHARED_AUTH
            || CLASS_PARTS.iter().any(|part| name.contains(part))
            || prefixes::of_other_controller(name).is_some()
            || prefixes::is_for_kong(name);
        if !is_relevant {
            continue;
        }
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            other => {
                let field = format!("metadata.{field}[{name}]");
                *fault = Some(Fault::invalid(field, "must be a string; put it in quotes"));
                other.to_string()
            }
        };
        entries.insert(name.clone(), text);
    }
    entries
}

fn read_body(kind: Kind, manifest: &Value) -> Result<Body, Fault> {
    let spec = || without_nulls(&manifest["spec"]);
    Ok(match kind {
        Kind::Ingress => Body::Ingress(typed(spec(), "spec")?),
        Kind::IngressClass => Body::IngressClass(typed(spec(), "spec")?),
        Kind::Service => Body::Service(typed(spec(), "spec")?),
        Kind::KongUpstreamPolicy => Body::UpstreamPolicy(typed(spec(), "spec")?),
        Kind::Secret => Body::Secret(secret_data(manifest)?),
        Kind::KongPlugin | Kind::KongClusterPlugin => {
            Body::Plugin(typed(own_fields(manifest), "")?)
        }
        Kind::KongConsumer => Body::Consumer(typed(own_fields(manifest), "")?),
        Kind::GatewayClass => Body::GatewayClass(typed(spec(), "spec")?),
        Kind::Gateway => Body::Gateway(typed(spec(), "spec")?),
        Kind::ListenerSet => Body::ListenerSet(typed(spec(), "spec")?),
        Kind::HttpRoute => route(spec(), RouteRules::Http)?,
        Kind::GrpcRoute => route(spec(), RouteRules::Grpc)?,
        Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => route(spec(), RouteRules::Stream)?,
        Kind::ReferenceGrant => Body::ReferenceGrant(typed(spec(), "spec")?),
        Kind::BackendTlsPolicy => Body::BackendTlsPolicy(typed(spec(), "spec")?),
        Kind::Namespace => {
            let labels = manifest["metadata"]["labels"].clone();
            Body::Namespace(typed(labels, "metadata.labels")?)
        }
        Kind::ConfigMap => {
            let authorities = manifest["data"][CA_KEY].as_str();
            let entry = authorities.map(|pem| (CA_KEY.to_owned(), pem.into()));
            Body::Secret(SecretData::from_iter(entry))
        }
        _ => Body::Empty,
    })
}

fn route<R: DeserializeOwned>(spec: Value, rules: fn(Vec<R>) -> RouteRules) -> Result<Body, Fault> {
    let mut fields: WrittenRoute<R> = typed(spec, "spec")?;

    // A cluster can have many thousands of routes, most of which have one entry in each list.
    fields.parent_refs.shrink_to_fit();
    fields.hostnames.shrink_to_fit();
    fields.rules.shrink_to_fit();
    Ok(Body::Route(RouteSpec {
        parent_refs: fields.parent_refs,
        hostnames: fields.hostnames,
        rules: rules(fields.rules),
    }))
}

/// Reads those fields of an unreadable object that say whose business it is to report the fault,
/// which traffic must not be served without the object, and which names and keys it still wants.
fn read_responsibility(kind: Kind, manifest: &Value) -> Option<Body> {
    fn field<T: DeserializeOwned>(spec: &Value, name: &str) -> Option<T> {
        serde_json::from_value(without_nulls(&spec[name])).ok()
    }

    let spec = &manifest["spec"];
    Some(match kind {
        Kind::KongConsumer => Body::Consumer(ConsumerSpec {
            username: field(manifest, "username").unwrap_or_default(),
            custom_id: field(manifest, "custom_id").unwrap_or_default(),
            credentials: field(manifest, "credentials").unwrap_or_default(),
            ..ConsumerSpec::default()
        }),
        Kind::Ingress => Body::Ingress(IngressSpec {
            ingress_class_name: Some(field(spec, "ingressClassName")?),
            ..IngressSpec::default()
        }),
        Kind::Gateway => Body::Gateway(Box::new(GatewaySpec {
            gateway_class_name: field(spec, "gatewayClassName")?,
            ..GatewaySpec::default()
        })),
        Kind::ListenerSet => Body::ListenerSet(Box::new(ListenerSetSpec {
            parent_ref: field(spec, "parentRef")?,
            listeners: Vec::new(),
        })),
        Kind::BackendTlsPolicy => Body::BackendTlsPolicy(Box::new(BackendTlsPolicySpec {
            // Before Gateway API 1.1, a policy had a single target.
            target_refs: field(spec, "targetRefs")
                .or_else(|| Some(vec![field(spec, "targetRef")?]))?,
            ..BackendTlsPolicySpec::default()
        })),
        _ if kind.is_route() => Body::Route(RouteSpec {
            parent_refs: field(spec, "parentRefs")?,
            hostnames: field(spec, "hostnames").unwrap_or_default(),
            rules: RouteRules::Unreadable,
        }),
        _ => return None,
    })
}

/// Converts the value of the field `parent`, or says which of its fields is wrong.
fn typed<T: DeserializeOwned>(value: Value, parent: &str) -> Result<T, Fault> {
    let value = match value {
        Value::Null => Value::Object(schema::Object::new()),
        value => value,
    };
    serde_path_to_error::deserialize(value).map_err(|error| {
        let field = format!("{parent}.{}", error.path());
        Fault::invalid(field.trim_matches('.'), error.inner().to_string())
    })
}

/// Removes the fields that are null, as the API server does.
fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !value.is_null());
            let set = set.map(|(name, value)| (name.clone(), without_nulls(value)));
            Value::Object(set.collect())
        }
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        other => other.clone(),
    }
}

/// The fields of a kind that has them at the top, instead of in `spec`.
fn own_fields(manifest: &Value) -> Value {
    const COMMON: [&str; 4] = ["apiVersion", "kind", "metadata", "status"];

    let mut fields = manifest.as_object().cloned().unwrap_or_default();
    fields.retain(|name, value| !value.is_null() && !COMMON.contains(&name.as_str()));
    Value::Object(fields)
}

/// Decodes a Secret. Errors don't repeat its values.
fn secret_data(manifest: &Value) -> Result<SecretData, Fault> {
    let mut data = SecretData::new();
    for (key, value) in manifest["data"].as_object().into_iter().flatten() {
        let encoded = value.as_str().map(|text| text.replace(['\r', '\n'], ""));
        let decoded = encoded.and_then(|text| STANDARD.decode(text).ok());
        let fault = || Fault::invalid(format!("data.{key}"), "must be encoded in Base64");
        data.insert(key.clone(), decoded.ok_or_else(fault)?);
    }

    for (key, value) in manifest["stringData"].as_object().into_iter().flatten() {
        let fault = || Fault::invalid(format!("stringData.{key}"), "must be a string");
        data.insert(key.clone(), value.as_str().ok_or_else(fault)?.into());
    }
    Ok(data)
}

/// A set of objects. A clone shares the objects with the original.
#[derive(Clone, Debug, Default)]
pub struct Objects(imbl::OrdMap<ObjectRef, Arc<Object>>);

impl Objects {
    /// Adds or replaces an object. Returns whether this changed anything.
    pub fn insert(&mut self, object: Object) -> bool {
        if self.get(&object.id) == Some(&object) {
            return false;
        }
        self.0.insert(object.id.clone(), Arc::new(object));
        true
    }

    /// Returns whether the object was there.
    pub fn remove(&mut self, id: &ObjectRef) -> bool {
        self.0.remove(id).is_some()
    }

    pub fn get(&self, id: &ObjectRef) -> Option<&Object> {
        self.0.get(id).map(Arc::as_ref)
    }

    /// The objects of a kind, by namespace and name.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        let from_first = self.0.range(ObjectRef::new(kind, "", "")..);
        let objects = from_first.map(|(_, object)| &**object);
        objects.take_while(move |object| object.id.kind == kind)
    }

    /// The objects of a kind in one namespace, by name.
    pub fn in_namespace(&self, kind: Kind, namespace: &str) -> Vec<&Object> {
        let from_first = self.0.range(ObjectRef::new(kind, namespace, "")..);
        let entries = from_first.take_while(|(id, _)| id.kind == kind && id.namespace == namespace);
        entries.map(|(_, object)| &**object).collect()
    }

    /// The objects that were added, changed or removed. This is quick if one set stems from the
    /// other.
    pub fn changes_since<'s>(&'s self, before: &'s Self) -> impl Iterator<Item = &'s ObjectRef> {
        before.0.diff(&self.0).map(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Remove(id, _) => id,
            DiffItem::Update { new: (id, _), .. } => id,
        })
    }
}

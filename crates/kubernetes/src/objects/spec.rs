//! The fields that are read from each kind, apart from its metadata.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct IngressSpec {
    pub ingress_class_name: Option<String>,
    pub default_backend: Option<IngressBackend>,
    pub tls: Vec<IngressTls>,
    pub rules: Vec<IngressRule>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct IngressTls {
    pub hosts: Vec<String>,
    pub secret_name: String,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct IngressRule {
    /// Empty for all hosts.
    pub host: String,
    pub http: HttpPaths,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default)]
pub struct HttpPaths {
    pub paths: Vec<IngressPath>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct IngressPath {
    #[serde(default)]
    pub path: String,
    pub path_type: PathType,
    pub backend: IngressBackend,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
pub enum PathType {
    Exact,
    Prefix,
    ImplementationSpecific,
}

#[derive(Clone, Deserialize, PartialEq, Eq, Hash)]
pub struct IngressBackend {
    /// Missing if the backend is a `resource`.
    pub service: Option<ServiceBackend>,
}

#[derive(Clone, Deserialize, PartialEq, Eq, Hash)]
pub struct ServiceBackend {
    pub name: String,
    pub port: BackendPort,
}

/// A port of a Service, by its name or else by its number.
#[derive(Clone, Default, Deserialize, PartialEq, Eq, Hash)]
#[serde(default)]
pub struct BackendPort {
    pub name: String,
    pub number: u16,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default)]
pub struct IngressClassSpec {
    pub controller: String,
    pub parameters: Option<Value>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    pub r#type: String,
    pub external_name: String,
    /// The text `None` for a headless Service, whose name in DNS has the addresses of its pods.
    #[serde(rename = "clusterIP")]
    pub cluster_ip: String,
    pub selector: BTreeMap<String, Value>,
    pub ports: Vec<ServicePort>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    pub name: String,
    pub port: u16,
    /// A number, or the name of a container's port.
    pub target_port: Value,
    pub protocol: String,
    pub app_protocol: String,
}

impl ServicePort {
    /// The port to which the Service forwards. `None` if it only has a name.
    pub fn target_number(&self) -> Option<u16> {
        if self
            .target_port
            .as_str()
            .is_some_and(|name| !name.is_empty())
        {
            return None;
        }

        let number = self.target_port.as_u64().filter(|number| *number != 0);
        Some(
            number
                .and_then(|number| number.try_into().ok())
                .unwrap_or(self.port),
        )
    }
}

/// The decoded values of a Secret, or the CA certificates of a ConfigMap.
pub type SecretData = BTreeMap<String, Vec<u8>>;

/// A KongPlugin or KongClusterPlugin.
#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct PluginSpec {
    pub plugin: String,
    pub config: Option<schema::Object>,
    #[serde(rename = "configFrom")]
    pub config_from: Option<ValueSource>,
    #[serde(default, rename = "configPatches")]
    pub config_patches: Vec<ConfigPatch>,
    #[serde(default)]
    pub disabled: bool,
    #[serde(default)]
    pub protocols: Vec<String>,
    #[serde(default)]
    pub instance_name: String,
    pub ordering: Option<Value>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ConfigPatch {
    /// A JSON pointer into `config`.
    pub path: String,
    pub value_from: ValueSource,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ValueSource {
    pub secret_key_ref: SecretKey,
}

#[derive(Clone, Deserialize, PartialEq)]
pub struct SecretKey {
    /// Only for a KongClusterPlugin.
    pub namespace: Option<String>,
    pub name: String,
    pub key: String,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct ConsumerSpec {
    pub username: String,
    pub custom_id: String,
    /// Names of Secrets.
    pub credentials: Vec<String>,
    #[serde(rename = "consumerGroups")]
    pub consumer_groups: Vec<String>,
    /// Only has fields for Kong's hosted control plane.
    pub spec: Option<Value>,
}

//! The Service that a Gateway should have, and what an existing one means for it. Does no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};
use troop_settings::Settings;
use uuid::Uuid;

use crate::controller::api::{items, metadata};
use crate::controller::status::addresses_of;
use crate::translate::gateway::wanted::{ServiceState, WantedPort, WantedService};
use crate::{Kind, ObjectRef, Options};

/// The label that tells this controller's Services from all others.
const CONTROLLER_LABEL: &str = "troop.internal/controller";
/// The annotation with the Gateway's namespace and name.
const GATEWAY_ANNOTATION: &str = "troop.internal/gateway";
/// The annotation with a digest of what was written. Without it, a field that is no longer wanted
/// would look like one that Kubernetes has added.
const DIGEST_ANNOTATION: &str = "troop.internal/digest";
/// The standard label for what is made for a Gateway.
const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// Maximum length of the name of a Service, and of the value of a label.
const MAX_NAME: usize = 63;

/// The Services in Troop's own namespace, by name.
pub type ExistingServices = BTreeMap<String, Value>;

/// What the operator has decided about the Services of all Gateways.
pub struct ServiceTemplate {
    service: Value,
    /// The setting `ingress_gateway_metadata`.
    allowed_names: Vec<String>,
    /// The value of [`CONTROLLER_LABEL`].
    controller: String,
}

pub struct PlannedService {
    pub name: String,
    /// `None` if the Service must not be written.
    pub manifest: Option<Value>,
    /// What the Gateway asks for and doesn't get.
    pub objection: Option<ServiceState>,
}

impl ServiceTemplate {
    /// Returns `None` if Gateways get no Services.
    pub fn of(settings: &Settings) -> Option<Self> {
        Some(Self {
            service: serde_json::from_str(settings.ingress_gateway_service.as_ref()?).ok()?,
            allowed_names: settings.ingress_gateway_metadata.clone(),
            controller: digest(&settings.ingress_controller_name),
        })
    }

    /// Whether this controller has made the Service.
    pub fn owns(&self, service: &Value) -> bool {
        service["metadata"]["labels"][CONTROLLER_LABEL] == self.controller
    }

    /// The ports of the Services that this controller has made, each with its Gateway.
    pub fn ports_of(&self, existing: &ExistingServices) -> Vec<(ObjectRef, WantedPort)> {
        let mut ports = Vec::new();
        for service in existing.values().filter(|service| self.owns(service)) {
            ports.extend(items(&service["spec"]["ports"]).iter().filter_map(|port| {
                let number = |field: &str| u16::try_from(port[field].as_u64()?).ok();
                let port = WantedPort {
                    port: number("port")?,
                    is_udp: port["protocol"] == "UDP",
                    pod_port: number("targetPort")?,
                };
                Some((gateway_of(service), port))
            }));
        }
        ports
    }

    /// `claimed` has the addresses that Services which were planned before this one ask for.
    pub fn plan(
        &self,
        wanted: &WantedService,
        options: &Options,
        existing: &ExistingServices,
        claimed: &mut Vec<IpAddr>,
    ) -> PlannedService {
        let name = self.name_of(&wanted.gateway);
        let present = existing.get(&name);
        if present.is_some_and(|present| !self.owns(present)) {
            let objection = format!("the Service {name} exists, and belongs to somebody else");
            return PlannedService {
                name,
                manifest: None,
                objection: Some(ServiceState::Pending(objection)),
            };
        }

        let mut manifest = self.base(&name, wanted, existing);
        let labelled = self.add_metadata(&mut manifest, wanted, options, present);
        let address = add_address(&mut manifest, wanted, existing, claimed);
        let objection = (address.err().map(ServiceState::AddressNotUsable))
            .or(labelled.err().map(ServiceState::Pending));
        self.add_identity(&mut manifest, &wanted.gateway);

        // What was refused may be meant to keep the Gateway private, so no Service is created
        // without it. One that exists still follows the Gateway's ports.
        let is_written = objection.is_none() || present.is_some();
        PlannedService {
            name,
            manifest: is_written.then_some(manifest),
            objection,
        }
    }

    /// A name that people recognize, and that no other Gateway or release can have.
    fn name_of(&self, gateway: &ObjectRef) -> String {
        let (namespace, name) = (&gateway.namespace, &gateway.name);
        let suffix = digest(&format!("{}/{namespace}/{name}", self.controller));
        let readable = format!("gateway-{namespace}-{name}").replace('.', "-");
        let readable = String::from_iter(readable.chars().take(MAX_NAME - suffix.len() - 1));
        format!("{readable}-{suffix}")
    }

    /// The template with the Gateway's ports.
    fn base(&self, name: &str, wanted: &WantedService, existing: &ExistingServices) -> Value {
        let mut manifest = self.service.clone();
        manifest["apiVersion"] = "v1".into();
        manifest["kind"] = "Service".into();
        manifest["metadata"]["name"] = name.into();

        let ports = wanted.ports.iter().map(|port| {
            let protocol = if port.is_udp { "UDP" } else { "TCP" };
            json!({
                "name": format!("{}-{}", protocol.to_ascii_lowercase(), port.port),
                "protocol": protocol,
                "port": port.port,
                "targetPort": port.pod_port,
            })
        });
        manifest["spec"]["ports"] = ports.collect();

        // Kubernetes deletes the Service with its owner. A template can't know the UID of that.
        let owners = items(&self.service["metadata"]["ownerReferences"]).iter();
        let owners = owners.filter_map(|reference| {
            let mut reference = reference.clone();
            if reference["uid"].is_null() {
                let owner = existing.get(reference["name"].as_str()?)?;
                reference["uid"] = metadata(owner, "uid").into();
            }
            Some(reference)
        });
        manifest["metadata"]["ownerReferences"] = owners.collect();
        manifest
    }

    /// Adds the Gateway's labels and annotations. Load balancers and DNS controllers take addresses
    /// and names from both, so each needs the operator's consent. Fails if one lacks it, and leaves
    /// that one as the Service has it.
    fn add_metadata(
        &self,
        manifest: &mut Value,
        wanted: &WantedService,
        options: &Options,
        present: Option<&Value>,
    ) -> Result<(), String> {
        let is_trusted = options.trusts(&wanted.gateway.namespace);
        let mut result = Ok(());

        for (field, entries) in [
            ("labels", &wanted.labels),
            ("annotations", &wanted.annotations),
        ] {
            for (name, value) in entries {
                if is_trusted || self.allows(name) {
                    manifest["metadata"][field][name] = value.as_str().into();
                    continue;
                }
                if let Some(kept) = present.and_then(|present| present["metadata"][field].get(name))
                {
                    manifest["metadata"][field][name] = kept.clone();
                }
                result = Err(format!(
                    "spec.infrastructure.{field}: '{name}' is not allowed; to allow it, add it to \
                     the setting ingress_gateway_metadata"
                ));
            }
        }
        result
    }

    fn allows(&self, name: &str) -> bool {
        let mut patterns = self.allowed_names.iter();
        patterns.any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => name == pattern,
        })
    }

    /// Comes last, so that a Gateway can't replace these, and the digest covers everything else.
    fn add_identity(&self, manifest: &mut Value, gateway: &ObjectRef) {
        let (namespace, name) = (&gateway.namespace, &gateway.name);
        let metadata = &mut manifest["metadata"];
        metadata["labels"][CONTROLLER_LABEL] = self.controller.as_str().into();
        if name.len() <= MAX_NAME {
            metadata["labels"][GATEWAY_NAME_LABEL] = name.as_str().into();
        }
        metadata["annotations"][GATEWAY_ANNOTATION] = format!("{namespace}/{name}").into();

        let digest = digest(&manifest.to_string());
        manifest["metadata"]["annotations"][DIGEST_ANNOTATION] = digest.into();
    }
}

/// The Gateway for which this controller has made a Service.
pub fn gateway_of(service: &Value) -> ObjectRef {
    let gateway = service["metadata"]["annotations"][GATEWAY_ANNOTATION].as_str();
    let gateway = gateway.and_then(|gateway| gateway.split_once('/'));
    let (namespace, name) = gateway.unwrap_or_default();
    ObjectRef::new(Kind::Gateway, namespace, name)
}

/// Asks the load balancer for the Gateway's address. Fails if the Gateway can't have it, and leaves
/// the address as the Service has it.
fn add_address(
    manifest: &mut Value,
    wanted: &WantedService,
    existing: &ExistingServices,
    claimed: &mut Vec<IpAddr>,
) -> Result<(), String> {
    let own_name = metadata(manifest, "name").to_owned();
    let is_taken = |address: IpAddr| {
        let is_kept = existing
            .get(&own_name)
            .is_some_and(|own| has_address(own, address));
        let is_used = existing.values().any(|other| has_address(other, address));
        !is_kept && (is_used || claimed.contains(&address))
    };

    let objection = match wanted.addresses[..] {
        [] => return Ok(()),
        _ if manifest["spec"]["type"] != "LoadBalancer" => {
            "only a Service of the type LoadBalancer can ask for an address".to_owned()
        }
        [address] if is_taken(address) => format!("{address} belongs to another Service"),
        [address] => {
            claimed.push(address);
            manifest["spec"]["loadBalancerIP"] = address.to_string().into();
            return Ok(());
        }
        _ => "a Service can only ask for one address".to_owned(),
    };

    let present = existing.get(&own_name);
    if let Some(kept) = present.and_then(|present| present["spec"].get("loadBalancerIP")) {
        manifest["spec"]["loadBalancerIP"] = kept.clone();
    }
    Err(format!("spec.addresses: {objection}"))
}

/// Whether a Service has this address, or asks for it.
fn has_address(service: &Value, address: IpAddr) -> bool {
    let mut addresses = addresses_of(service);
    addresses.extend(service["spec"]["loadBalancerIP"].as_str());
    addresses.iter().any(|text| text.parse() == Ok(address))
}

/// The state of a Gateway whose Service is as planned.
pub fn state_of(service: &Value, wanted: &WantedService) -> ServiceState {
    let (name, addresses) = (metadata(service, "name"), addresses_of(service));
    if addresses.is_empty() {
        return ServiceState::Pending(format!("the Service {name} has no address yet"));
    }

    let is_assigned = |wanted: &IpAddr| addresses.iter().any(|text| text.parse() == Ok(*wanted));
    match wanted.addresses.iter().find(|wanted| !is_assigned(wanted)) {
        Some(missing) => ServiceState::AddressNotUsable(format!(
            "spec.addresses: the load balancer hasn't given {missing} to the Service {name}"
        )),
        None => ServiceState::Ready(Vec::from_iter(addresses.into_iter().map(str::to_owned))),
    }
}

/// Whether `present` has all values of `wanted`. Kubernetes and other controllers add their own,
/// such as node ports, which must stay.
pub fn contains(present: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => fields
            .iter()
            .all(|(name, value)| contains(&present[name], value)),
        Value::Array(elements) => elements.iter().all(|element| {
            let mut candidates = items(present).iter();
            candidates.any(|candidate| contains(candidate, element))
        }),
        _ => present == wanted,
    }
}

/// The digest of the manifest that a Service was last written with.
pub fn digest_of(service: &Value) -> &str {
    let digest = &service["metadata"]["annotations"][DIGEST_ANNOTATION];
    digest.as_str().unwrap_or_default()
}

/// 16 hexadecimal digits.
fn digest(text: &str) -> String {
    let (first, last) = Uuid::new_v5(&Uuid::NAMESPACE_URL, text.as_bytes()).as_u64_pair();
    format!("{:016x}", first ^ last)
}

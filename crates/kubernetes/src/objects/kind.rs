//! The kinds of objects, and where the API server has them.

use super::gateway::GROUP as GATEWAY;

/// The API group of Kong's kinds.
const KONG: &str = "configuration.konghq.com";
const NETWORKING: &str = "networking.k8s.io";

/// A kind of Kubernetes object that the controller reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Ingress,
    IngressClass,
    Service,
    Secret,
    KongPlugin,
    KongClusterPlugin,
    KongConsumer,
    KongConsumerGroup,
    KongUpstreamPolicy,
    KongIngress,
    TcpIngress,
    UdpIngress,
    KongVault,
    KongLicense,
    KongCustomEntity,
    KongServiceFacade,
    GatewayClass,
    Gateway,
    ListenerSet,
    BackendTlsPolicy,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    UdpRoute,
    ReferenceGrant,
    Namespace,
    ConfigMap,
}

impl Kind {
    pub const ALL: &[Kind] = &[
        Self::Ingress,
        Self::IngressClass,
        Self::Service,
        Self::Secret,
        Self::KongPlugin,
        Self::KongClusterPlugin,
        Self::KongConsumer,
        Self::KongConsumerGroup,
        Self::KongUpstreamPolicy,
        Self::KongIngress,
        Self::TcpIngress,
        Self::UdpIngress,
        Self::KongVault,
        Self::KongLicense,
        Self::KongCustomEntity,
        Self::KongServiceFacade,
        Self::GatewayClass,
        Self::Gateway,
        Self::ListenerSet,
        Self::BackendTlsPolicy,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
        Self::ReferenceGrant,
        Self::Namespace,
        Self::ConfigMap,
    ];

    /// The name, plural, group and version.
    fn declaration(self) -> [&'static str; 4] {
        match self {
            Self::Ingress => ["Ingress", "ingresses", NETWORKING, "v1"],
            Self::IngressClass => ["IngressClass", "ingressclasses", NETWORKING, "v1"],
            Self::Service => ["Service", "services", "", "v1"],
            Self::Secret => ["Secret", "secrets", "", "v1"],
            Self::KongPlugin => ["KongPlugin", "kongplugins", KONG, "v1"],
            Self::KongClusterPlugin => ["KongClusterPlugin", "kongclusterplugins", KONG, "v1"],
            Self::KongConsumer => ["KongConsumer", "kongconsumers", KONG, "v1"],
            Self::KongConsumerGroup => ["KongConsumerGroup", "kongconsumergroups", KONG, "v1beta1"],
            Self::KongUpstreamPolicy => [
                "KongUpstreamPolicy",
                "kongupstreampolicies",
                KONG,
                "v1beta1",
            ],
            Self::KongIngress => ["KongIngress", "kongingresses", KONG, "v1"],
            Self::TcpIngress => ["TCPIngress", "tcpingresses", KONG, "v1beta1"],
            Self::UdpIngress => ["UDPIngress", "udpingresses", KONG, "v1beta1"],
            Self::KongVault => ["KongVault", "kongvaults", KONG, "v1alpha1"],
            Self::KongLicense => ["KongLicense", "konglicenses", KONG, "v1alpha1"],
            Self::KongCustomEntity => ["KongCustomEntity", "kongcustomentities", KONG, "v1alpha1"],
            Self::KongServiceFacade => [
                "KongServiceFacade",
                "kongservicefacades",
                "incubator.ingress-controller.konghq.com",
                "v1alpha1",
            ],
            Self::GatewayClass => ["GatewayClass", "gatewayclasses", GATEWAY, "v1"],
            Self::Gateway => ["Gateway", "gateways", GATEWAY, "v1"],
            Self::ListenerSet => ["ListenerSet", "listenersets", GATEWAY, "v1"],
            Self::BackendTlsPolicy => ["BackendTLSPolicy", "backendtlspolicies", GATEWAY, "v1"],
            Self::HttpRoute => ["HTTPRoute", "httproutes", GATEWAY, "v1"],
            Self::GrpcRoute => ["GRPCRoute", "grpcroutes", GATEWAY, "v1"],
            Self::TlsRoute => ["TLSRoute", "tlsroutes", GATEWAY, "v1"],
            Self::TcpRoute => ["TCPRoute", "tcproutes", GATEWAY, "v1"],
            Self::UdpRoute => ["UDPRoute", "udproutes", GATEWAY, "v1"],
            // Older releases of Gateway API lack `v1`, and all have this version.
            Self::ReferenceGrant => ["ReferenceGrant", "referencegrants", GATEWAY, "v1beta1"],
            Self::Namespace => ["Namespace", "namespaces", "", "v1"],
            Self::ConfigMap => ["ConfigMap", "configmaps", "", "v1"],
        }
    }

    /// The kind of a manifest with this `apiVersion` and `kind`.
    pub fn of(api_version: &str, name: &str) -> Option<Self> {
        let mut kinds = Self::ALL.iter().copied();
        kinds.find(|kind| kind.name() == name && kind.has_version(api_version))
    }

    /// Whether manifests can have this `apiVersion`. The API server converts between versions.
    fn has_version(self, api_version: &str) -> bool {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        group == self.group() && self.knows_version(version)
    }

    /// Whether Troop knows what the fields of this version mean.
    pub(crate) fn knows_version(self, version: &str) -> bool {
        version == self.version() || self.other_versions().contains(&version)
    }

    /// The further versions that Gateway API 1.2 to 1.6 have. Their fields are the same.
    pub(crate) fn other_versions(self) -> &'static [&'static str] {
        match self {
            Self::GatewayClass | Self::Gateway | Self::HttpRoute => &["v1beta1"],
            Self::ReferenceGrant => &["v1"],
            Self::BackendTlsPolicy => &["v1alpha3"],
            Self::TlsRoute => &["v1alpha2", "v1alpha3"],
            Self::TcpRoute | Self::UdpRoute => &["v1alpha2"],
            _ => &[],
        }
    }

    /// The name in manifests, such as `KongPlugin`.
    pub fn name(self) -> &'static str {
        self.declaration()[0]
    }

    /// The name in URLs of the API server, such as `kongplugins`.
    pub fn plural(self) -> &'static str {
        self.declaration()[1]
    }

    /// Empty for Kubernetes' core group.
    pub fn group(self) -> &'static str {
        self.declaration()[2]
    }

    pub fn version(self) -> &'static str {
        self.declaration()[3]
    }

    pub fn api_version(self) -> String {
        match self.group() {
            "" => self.version().to_owned(),
            group => format!("{group}/{}", self.version()),
        }
    }

    pub fn is_namespaced(self) -> bool {
        !matches!(
            self,
            Self::IngressClass
                | Self::KongClusterPlugin
                | Self::KongVault
                | Self::KongLicense
                | Self::GatewayClass
                | Self::Namespace
        )
    }

    /// Whether it is one of the routes of Gateway API.
    pub fn is_route(self) -> bool {
        matches!(
            self,
            Self::HttpRoute | Self::GrpcRoute | Self::TlsRoute | Self::TcpRoute | Self::UdpRoute
        )
    }

    /// Whether the kind is only needed to serve Gateways.
    pub(crate) fn is_for_gateways(self) -> bool {
        self.group() == GATEWAY || matches!(self, Self::Namespace | Self::ConfigMap)
    }

    /// Whether an object of this kind is only read when another one names it.
    pub(crate) fn is_read_by_name(self) -> bool {
        matches!(self, Self::Secret | Self::ConfigMap)
    }

    /// Objects of the other kinds are only read to tell their authors that they have no effect.
    pub fn is_supported(self) -> bool {
        self.alternative().is_none()
    }

    /// What to do instead of using an unsupported kind.
    pub(crate) fn alternative(self) -> Option<&'static str> {
        Some(match self {
            Self::KongIngress => "use annotations and a KongUpstreamPolicy",
            Self::TcpIngress => "use a TCPRoute or TLSRoute",
            Self::UdpIngress => "use a UDPRoute",
            Self::KongVault => "create the vault with the Admin API",
            Self::KongLicense => "Troop needs no license",
            Self::KongCustomEntity => "create the entity with the Admin API",
            Self::KongServiceFacade => "use a second Service with the same selector",
            _ => return None,
        })
    }
}

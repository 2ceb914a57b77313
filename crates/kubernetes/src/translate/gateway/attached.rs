//! What the translation of a route's rules is given, and what it reports back.

use std::rc::Rc;

use uuid::Uuid;

use crate::Object;
use crate::objects::gateway::SubjectAltName;
use crate::objects::spec::{ServicePort, ServiceSpec};
use crate::problem::Fault;

/// A route, with the listeners that serve it.
pub struct AttachedRoute<'a> {
    pub object: &'a Object,
    /// Empty if no listener serves the route. Its rules are then only checked.
    pub attachments: Vec<Attachment<'a>>,
    /// Whether the route as a whole has a fault, which has been reported. It must then reject the
    /// requests that it would have served.
    pub is_refused: bool,
}

/// A listener that serves a route.
#[derive(Clone)]
pub struct Attachment<'a> {
    /// The name of the listener's row, for the field `listeners` of routes.
    pub listener: Rc<str>,
    pub protocol: ListenerProtocol,
    /// The host names that both the route and the listener have. Empty for all hosts. A wildcard
    /// stands for one or more labels.
    pub hostnames: Vec<&'a str>,
    pub client_certificate: ClientCertificate,
}

/// The protocols of listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ListenerProtocol {
    Http,
    Https,
    TlsTerminate,
    TlsPassthrough,
    Tcp,
    Udp,
}

impl ListenerProtocol {
    /// The name in the rows of listeners and routes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::TlsTerminate => "tls",
            Self::TlsPassthrough => "tls_passthrough",
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }
}

/// The certificate that a Gateway presents to backends with a BackendTLSPolicy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClientCertificate {
    None,
    /// The ID of the certificate's row.
    Valid(Uuid),
    /// The Gateway names one that can't be used, so such backends get no requests.
    Invalid,
}

/// The port of a Service that a route may use.
pub struct ResolvedBackend<'a> {
    pub service: &'a Object,
    pub spec: &'a ServiceSpec,
    pub port: ServicePort,
    pub tls: BackendTls<'a>,
}

/// What BackendTLSPolicies say about a backend.
pub enum BackendTls<'a> {
    None,
    Required(VerifiedTls<'a>),
    /// Its policy can't be applied, which the policy's status says. The backend gets no requests.
    Invalid,
}

/// A valid BackendTLSPolicy.
pub struct VerifiedTls<'a> {
    /// The server name to send. The certificate must have it, unless there are `subject_alt_names`.
    pub hostname: &'a str,
    /// The certificate must have one of these, if there are any.
    pub subject_alt_names: &'a [SubjectAltName],
    /// The IDs of the rows of the trusted CA certificates. Empty for those of the system.
    pub authorities: Vec<Uuid>,
}

/// What has become of a route's rules.
#[derive(Default)]
pub struct RulesOutcome {
    /// Errors, which become conditions and Events.
    pub faults: Vec<RouteFault>,
    /// The number of rules that have none of the faults that make a rule invalid.
    pub valid_rules: usize,
}

/// A fault of a route, with its reason in the words of Gateway API.
#[derive(Clone, Debug)]
pub struct RouteFault {
    pub reason: RouteReason,
    pub fault: Fault,
}

/// Why a route, or a part of it, isn't served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteReason {
    RefNotPermitted,
    InvalidKind,
    /// A backend or a plugin doesn't exist, or is refused.
    BackendNotFound,
    UnsupportedProtocol,
    UnsupportedValue,
    IncompatibleFilters,
}

impl RouteReason {
    /// Whether it is a reason of the condition `ResolvedRefs`. The others make a rule invalid, and
    /// are reasons of `PartiallyInvalid`, or of `Accepted` if no rule is valid.
    pub fn is_about_reference(self) -> bool {
        !matches!(self, Self::UnsupportedValue | Self::IncompatibleFilters)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::RefNotPermitted => "RefNotPermitted",
            Self::InvalidKind => "InvalidKind",
            Self::BackendNotFound => "BackendNotFound",
            Self::UnsupportedProtocol => "UnsupportedProtocol",
            Self::UnsupportedValue => "UnsupportedValue",
            Self::IncompatibleFilters => "IncompatibleFilters",
        }
    }

    pub fn with(self, fault: Fault) -> RouteFault {
        RouteFault {
            reason: self,
            fault,
        }
    }
}

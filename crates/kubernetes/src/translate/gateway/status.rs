//! What the status of objects should say. The controller adds generations, times and addresses.

use std::borrow::Cow;
use std::sync::Arc;

use ahash::AHashMap;

use crate::objects::gateway::ParentRef;
use crate::problem::Fault;
use crate::{Kind, ObjectRef};

/// Routes with the same status share one `Arc`.
pub type WantedStatuses = AHashMap<ObjectRef, Arc<WantedStatus>>;

#[derive(Debug, PartialEq, Eq, Hash)]
pub enum WantedStatus {
    Class(Vec<Condition>),
    /// Of a Gateway or ListenerSet.
    Listeners(Box<ListenersStatus>),
    /// Our entries among the parents of a route, or among the ancestors of a policy.
    Parents(Vec<ParentStatus>),
}

impl WantedStatus {
    /// The Gateway whose Service the status depends on.
    pub fn gateway(&self) -> Option<&ObjectRef> {
        match self {
            Self::Listeners(status) => Some(&status.gateway),
            Self::Class(_) | Self::Parents(_) => None,
        }
    }

    /// The names of the listeners that have complete rows.
    pub fn served_listeners(&self) -> Vec<String> {
        let Self::Listeners(status) = self else {
            return Vec::new();
        };
        let programmed = ConditionType::Programmed.fulfilled();
        let listeners = status.listeners.iter();
        let served = listeners.filter(|listener| listener.conditions.contains(&programmed));
        served.map(|listener| listener.name.clone()).collect()
    }
}

/// A condition `Programmed` that is true only says that the rows exist.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct ListenersStatus {
    /// The Gateway whose Service leads to the listeners.
    pub gateway: ObjectRef,
    pub conditions: Vec<Condition>,
    pub listeners: Vec<ListenerStatus>,
    pub attached_listener_sets: usize,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub struct ListenerStatus {
    pub name: String,
    pub supported_kinds: Vec<Kind>,
    pub attached_routes: usize,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub struct ParentStatus {
    pub parent: ParentRef,
    pub conditions: Vec<Condition>,
}

/// The types of the conditions that Troop writes. Those of other types are left alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConditionType {
    Accepted,
    Programmed,
    ResolvedRefs,
    Conflicted,
    PartiallyInvalid,
    OverlappingTlsConfig,
    InsecureFrontendValidationMode,
    SupportedVersion,
}

impl ConditionType {
    pub const ALL: [Self; 8] = [
        Self::Accepted,
        Self::Programmed,
        Self::ResolvedRefs,
        Self::Conflicted,
        Self::PartiallyInvalid,
        Self::OverlappingTlsConfig,
        Self::InsecureFrontendValidationMode,
        Self::SupportedVersion,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Accepted => "Accepted",
            Self::Programmed => "Programmed",
            Self::ResolvedRefs => "ResolvedRefs",
            Self::Conflicted => "Conflicted",
            Self::PartiallyInvalid => "PartiallyInvalid",
            Self::OverlappingTlsConfig => "OverlappingTLSConfig",
            Self::InsecureFrontendValidationMode => "InsecureFrontendValidationMode",
            Self::SupportedVersion => "SupportedVersion",
        }
    }

    /// The condition is true because all is well. Its reason is then the same as its type.
    pub fn fulfilled(self) -> Condition {
        self.true_because(self.name(), "")
    }

    pub fn true_because(
        self,
        reason: &'static str,
        message: impl Into<Cow<'static, str>>,
    ) -> Condition {
        Condition {
            r#type: self,
            is_true: true,
            reason,
            message: message.into(),
        }
    }

    pub fn false_because(
        self,
        reason: &'static str,
        message: impl Into<Cow<'static, str>>,
    ) -> Condition {
        Condition {
            is_true: false,
            ..self.true_because(reason, message)
        }
    }

    /// The condition is false if there is an objection.
    pub fn unless(self, objection: Option<&Objection>) -> Condition {
        match objection {
            Some(objection) => self.false_because(objection.reason, objection.message()),
            None => self.fulfilled(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Condition {
    pub r#type: ConditionType,
    pub is_true: bool,
    pub reason: &'static str,
    pub message: Cow<'static, str>,
}

/// A fault that makes a condition false, with its reason in the words of Gateway API.
#[derive(Clone)]
pub struct Objection {
    pub reason: &'static str,
    pub(crate) fault: Fault,
}

impl Objection {
    pub(crate) fn new(reason: &'static str, fault: Fault) -> Self {
        Self { reason, fault }
    }

    /// The objection for the first of some faults.
    pub(crate) fn first_of(reason: &'static str, faults: Vec<Fault>) -> Self {
        let fault = faults.into_iter().next();
        Self::new(reason, fault.expect("a failure has a fault"))
    }

    pub fn message(&self) -> String {
        match self.fault.field.as_str() {
            "" => self.fault.message.clone(),
            field => format!("{field}: {}", self.fault.message),
        }
    }
}

/// The features that a GatewayClass lists, by the names of the conformance suite. The list must be
/// sorted.
pub const SUPPORTED_FEATURES: &[&str] = &[
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation",
    "GatewayFrontendClientCertificateValidationInsecureFallback",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayPort8080",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
    "UDPRoute",
];

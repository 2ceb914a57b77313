//! BackendTLSPolicies. A policy is only read, and only gets a status, if one of our routes uses a
//! port that it targets, or a Service in which it targets a port that doesn't exist.

use std::sync::Arc;

use super::attached::{BackendTls, VerifiedTls};
use super::status::{Condition, ConditionType, Objection, ParentStatus, WantedStatus};
use crate::objects::Body;
use crate::objects::gateway::{BackendTlsPolicySpec, ParentRef};
use crate::objects::spec::ServicePort;
use crate::problem::Fault;
use crate::translate::{Pass, oldest_first};
use crate::{Kind, Object, ObjectRef, Reason};

impl<'a> Pass<'a> {
    /// Applies the oldest policy for this port of a Service, or else the oldest for all its ports.
    pub(super) fn backend_tls(&mut self, service: &Object, port: &ServicePort) -> BackendTls<'a> {
        let objects = self.objects;
        let policies = objects.in_namespace(Kind::BackendTlsPolicy, &service.id.namespace);
        let policies = oldest_first(policies);

        let sections_of = |spec: &'a BackendTlsPolicySpec| {
            let targets = spec.target_refs.iter().filter(|target| {
                target.group.is_empty()
                    && target.kind == Kind::Service.name()
                    && target.name == service.id.name
            });
            Vec::from_iter(targets.map(|target| target.section_name.as_deref()))
        };
        let policies = policies
            .into_iter()
            .filter_map(|policy| match &policy.body {
                Body::BackendTlsPolicy(spec) => Some((policy, &**spec, sections_of(spec))),
                _ => None,
            });
        let policies = Vec::from_iter(policies);

        // A policy for a port that doesn't exist may be meant for this one.
        let mut without_policy = BackendTls::None;
        for (policy, _, sections) in &policies {
            let mut names = sections.iter().flatten();
            if let Some(name) = names.find(|name| !has_port(service, name)) {
                let message = format!("{} has no port named '{name}'", service.id);
                let fault = Fault::new("spec.targetRefs", Reason::NotFound, message);
                let objection = Objection::new("TargetNotFound", fault);
                self.note_policy(policy, Some(objection.clone()), vec![objection]);
                without_policy = BackendTls::Invalid;
            }
        }

        for section in [Some(port.name.as_str()), None] {
            let mut targeting = policies
                .iter()
                .filter(|(.., sections)| sections.contains(&section))
                .map(|(policy, spec, _)| (*policy, *spec));
            let Some((winner, spec)) = targeting.next() else {
                continue;
            };

            for (loser, _) in targeting {
                let message = format!("{} is older, and has the same target", winner.id);
                let fault = Fault::new("spec.targetRefs", Reason::Conflict, message);
                self.note_policy(loser, Some(Objection::new("Conflicted", fault)), Vec::new());
            }
            return self.read_policy(winner, spec);
        }
        without_policy
    }

    fn read_policy(&mut self, policy: &Object, spec: &'a BackendTlsPolicySpec) -> BackendTls<'a> {
        const REFERENCES: &str = "spec.validation.caCertificateRefs";

        let validation = &spec.validation;
        let references = &validation.ca_certificate_refs;
        let mut faults = self.begin(policy);
        if validation.hostname.is_empty() {
            faults.push(Fault::invalid("spec.validation.hostname", "is required"));
        }
        let well_known = validation.well_known_ca_certificates.as_deref();
        match well_known.unwrap_or_default() {
            "" if !references.is_empty() => {}
            "System" if references.is_empty() => {}
            _ => {
                let message = "needs either caCertificateRefs, or wellKnownCACertificates: System";
                faults.push(Fault::invalid("spec.validation", message));
            }
        }
        if !spec.options.is_empty() {
            self.warn(policy, "spec.options", "Troop reads no options");
        }

        let (authorities, unresolved) =
            self.named_authorities(policy, REFERENCES, references, "InvalidKind");
        let rejection = if !faults.is_empty() {
            Some(Objection::first_of("Invalid", faults))
        } else if !references.is_empty() && unresolved.len() == references.len() {
            let fault = Fault::invalid(REFERENCES, "has no valid CA certificate");
            Some(Objection::new("NoValidCACertificate", fault))
        } else {
            None
        };

        let tls = match rejection {
            Some(_) => BackendTls::Invalid,
            None => BackendTls::Required(VerifiedTls {
                hostname: &validation.hostname,
                subject_alt_names: &validation.subject_alt_names,
                authorities,
            }),
        };
        self.note_policy(policy, rejection, unresolved);
        tls
    }

    fn note_policy(
        &mut self,
        policy: &Object,
        rejection: Option<Objection>,
        unresolved: Vec<Objection>,
    ) {
        let conditions = vec![
            ConditionType::Accepted.unless(rejection.as_ref()),
            ConditionType::ResolvedRefs.unless(unresolved.first()),
        ];
        self.gateways
            .met_policies
            .push((policy.id.clone(), conditions));

        let objections = rejection.into_iter().chain(unresolved);
        self.result.ours.insert(policy.id.clone());
        self.report(policy, objections.map(|objection| objection.fault));
    }

    /// Notes that a policy affects a Gateway. If it loses on any target, its status says so.
    pub(super) fn add_policy_ancestor(
        &mut self,
        policy: &ObjectRef,
        gateway: &ObjectRef,
        conditions: &[Condition],
    ) {
        let ancestors = self.gateways.policy_ancestors.entry(policy.clone());
        let known = ancestors.or_default().entry(gateway.clone()).or_default();
        if known.iter().all(|condition| condition.is_true) {
            *known = conditions.to_vec();
        }
    }

    pub(super) fn add_policy_statuses(&mut self) {
        for (policy, ancestors) in std::mem::take(&mut self.gateways.policy_ancestors) {
            let entries = ancestors
                .into_iter()
                .map(|(gateway, conditions)| ParentStatus {
                    parent: ParentRef {
                        namespace: Some(gateway.namespace),
                        name: gateway.name,
                        ..ParentRef::default()
                    },
                    conditions,
                });
            let status = WantedStatus::Parents(entries.collect());
            self.result.statuses.insert(policy, Arc::new(status));
        }
    }
}

fn has_port(service: &Object, name: &str) -> bool {
    match &service.body {
        Body::Service(spec) => spec.ports.iter().any(|port| port.name == name),
        _ => false,
    }
}

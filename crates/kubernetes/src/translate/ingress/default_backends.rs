//! The routes for the requests that no rule matches.
//!
//! A default backend gets those for the hosts of its own Ingress. One of them also gets those for
//! all other hosts.

use std::collections::BTreeSet;

use super::{Draft, DraftPath, Precedence, Source};
use crate::ObjectRef;
use crate::objects::spec::{IngressBackend, IngressSpec};
use crate::translate::Pass;
use crate::translate::path_claims::PathClaim;

const FIELD: &str = "spec.defaultBackend";

impl<'a> Pass<'a> {
    pub(super) fn add_default_backend(
        &mut self,
        source: &Source<'a>,
        spec: &'a IngressSpec,
        backend: &'a IngressBackend,
    ) {
        let mut hosts = BTreeSet::from_iter(spec.rules.iter().map(|rule| rule.host.as_str()));
        let is_for_all_hosts = hosts.remove("") || hosts.is_empty();

        // With ingress-nginx, an Ingress that names its hosts never gets the requests for others.
        let mut gets_other_hosts = false;
        if is_for_all_hosts || source.nginx.is_none() {
            match self.add_default_route(source, "", backend) {
                Ok(()) => gets_other_hosts = true,
                Err(holder) if is_for_all_hosts => {
                    self.warn(
                        source.object,
                        FIELD,
                        format!("{holder} already gets these requests"),
                    );
                }
                Err(_) => {}
            }
        }

        for host in hosts {
            let message = match self.rule_behind_default(source, host, gets_other_hosts) {
                Some(_) if gets_other_hosts => continue,
                Some(rival) => format!("isn't used for {host}, as it would hide a rule of {rival}"),
                None => match self.add_default_route(source, host, backend) {
                    Err(holder) if *holder != source.object.id => {
                        format!("{holder} already gets the remaining requests for {host}")
                    }
                    _ => continue,
                },
            };
            self.warn(source.object, FIELD, message);
        }
    }

    /// Adds the route for a host, or returns the Ingress that gets its remaining requests.
    fn add_default_route(
        &mut self,
        source: &Source<'a>,
        host: &'a str,
        backend: &'a IngressBackend,
    ) -> Result<(), &'a ObjectRef> {
        let claim = PathClaim {
            regex_priority: 0,
            is_fallback: true,
            ..source.claim(host, "/", Precedence::Default)
        };
        if let Some(guard) = self.overtaken_guard(&claim, &source.fields.conditions) {
            return Err(guard);
        }
        self.claim_route_path(&claim)?;

        let path = DraftPath {
            origin: None,
            route_paths: vec!["/".to_owned()],
        };
        let draft = Draft {
            host,
            backend,
            precedence: Precedence::Default,
            is_further: false,
            paths: vec![path],
        };
        self.add_draft(source, &draft);
        Ok(())
    }

    /// An Ingress whose rule would lose its requests to a route for `/` of this host, because the
    /// router prefers an exact host and more conditions. Another namespace's broader rule only
    /// counts if the default backend gets the host's other requests without that route.
    fn rule_behind_default(
        &self,
        source: &Source<'a>,
        host: &str,
        gets_other_hosts: bool,
    ) -> Option<&'a ObjectRef> {
        let own = &source.object.id;
        let ingresses_of = |host: &str| {
            let rules = self.routes.rules.get(host).into_iter().flatten();
            rules
                .filter(|rule| !rule.paths.is_empty())
                .map(|rule| &rule.ingress.id)
        };

        if !source.other_conditions.is_empty()
            && let Some(rival) = ingresses_of(host).find(|id| *id != own)
        {
            return Some(rival);
        }
        // With ingress-nginx, broader rules never apply to a host that has rules of its own.
        if source.nginx.is_some() {
            return None;
        }

        let wildcards = host
            .match_indices('.')
            .map(|(at, _)| format!("*{}", &host[at..]));
        let broader = wildcards.filter(|name| name != host).chain([String::new()]);
        broader
            .flat_map(|name| ingresses_of(&name))
            .find(|id| gets_other_hosts || id.namespace == own.namespace)
    }
}

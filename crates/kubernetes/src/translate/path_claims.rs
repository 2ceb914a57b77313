//! Decides which Ingress gets a host and path that several have.

use std::borrow::Cow;
use std::rc::Rc;

use super::Pass;
use super::claims::Evidence;
use super::present_routes::PresentRoute;
use crate::ObjectRef;

/// The requests that one path of a route would get.
pub struct PathClaim<'a, 'c> {
    pub ingress: &'a ObjectRef,
    /// The host of the rule, which is empty for all hosts.
    pub host: &'a str,
    pub aliases: &'c [&'a str],
    /// The path as the route has it.
    pub route_path: &'c str,
    pub regex_priority: i64,
    /// Whether that priority is the path's rank among those of a host of ingress-nginx.
    pub is_ranked: bool,
    /// The aliases and the conditions in annotations, as text. Empty if there are none.
    pub other_conditions: &'c Rc<str>,
    /// Whether the route only wants what no rule has claimed, as that of a default backend does.
    /// Such claims come after all others.
    pub is_fallback: bool,
}

/// A host and a route's path, without the differences that leave the same requests matching.
#[derive(Hash, PartialEq)]
pub struct HostAndPath<'c> {
    host: String,
    path: Cow<'c, str>,
}

impl<'c> HostAndPath<'c> {
    pub fn new(host: &str, path: &'c str) -> Self {
        Self {
            host: bare_host(host).to_ascii_lowercase(),
            path: bare_path(path),
        }
    }

    pub fn evidence_in(&self, route: &PresentRoute) -> Evidence {
        let has_host = match route.hosts.as_deref().unwrap_or_default() {
            [] => self.host.is_empty(),
            hosts => hosts
                .iter()
                .any(|host| bare_host(host).eq_ignore_ascii_case(&self.host)),
        };

        let mut paths = route.paths.iter().flatten();
        if !has_host {
            Evidence::None
        } else if paths.any(|path| bare_path(path) == self.path) {
            Evidence::SameRequests
        } else {
            Evidence::SameHost
        }
    }
}

fn bare_path(path: &str) -> Cow<'_, str> {
    // With the annotations of ingress-nginx, a plain path can be written as a pattern with a flag.
    match path.strip_prefix("~/(?i)").or(path.strip_prefix("~/(?-i)")) {
        Some(rest) => {
            let plain = format!("/{}", rest.replace('\\', ""));
            plain.trim_end_matches('/').to_owned().into()
        }
        None => path.trim_end_matches('/').into(),
    }
}

pub fn bare_host(host: &str) -> &str {
    let name = host.split(':').next().unwrap_or_default();
    name.trim_end_matches('.')
}

impl<'a> Pass<'a> {
    /// Gives the requests to the Ingress, or returns the Ingress that gets them. That is the same
    /// one if it has made this claim before.
    pub(super) fn claim_route_path(
        &mut self,
        claim: &PathClaim<'a, '_>,
    ) -> Result<(), &'a ObjectRef> {
        let host = Some(claim.host).filter(|host| !host.is_empty() || claim.aliases.is_empty());
        let hosts = host.into_iter().chain(claim.aliases.iter().copied());
        let places = Vec::from_iter(hosts.map(|host| HostAndPath::new(host, claim.route_path)));

        self.claim_for_namespace(claim, &places)?;
        self.claim_conditions(claim, &places[0])
    }

    /// A host and path belong to one namespace, whatever the other conditions are. With one more
    /// condition, a rule would otherwise take the requests of another namespace's rule.
    fn claim_for_namespace(
        &mut self,
        claim: &PathClaim<'a, '_>,
        places: &[HostAndPath],
    ) -> Result<(), &'a ObjectRef> {
        let (ingress, claims) = (claim.ingress, &mut self.claims);
        let is_trusted = self.options.trusts(&ingress.namespace);

        let mut keys = Vec::with_capacity(places.len());
        for place in places {
            let mut key = claims.key(place);
            // A fallback for all hosts gives way to the rules of any namespace.
            if claim.is_fallback && place.host.is_empty() {
                match claims.winner(key) {
                    Some(rule) if !is_trusted && rule.namespace != ingress.namespace => {
                        return Err(rule);
                    }
                    _ => key = claims.key(("fallback", key)),
                }
            }

            let evidence = |route: &PresentRoute| place.evidence_in(route);
            if let Some(rival) = claims.rival(key, ingress, &evidence)
                && !is_trusted
            {
                // A trusted namespace may join the holder, but that doesn't make it the holder.
                if self.options.trusts(&rival.namespace)
                    && claims.evidence_for(ingress, &evidence) == Evidence::SameRequests
                {
                    claims.reserve(key, ingress);
                }
                return Err(rival);
            }
            keys.push(key);
        }

        for key in keys {
            claims.share(key, ingress);
        }
        Ok(())
    }

    /// Between routes whose conditions are all equal, the router could only pick one.
    fn claim_conditions(
        &mut self,
        claim: &PathClaim<'a, '_>,
        place: &HostAndPath,
    ) -> Result<(), &'a ObjectRef> {
        let (ingress, claims) = (claim.ingress, &mut self.claims);
        let priority = claim
            .route_path
            .starts_with('~')
            .then_some(claim.regex_priority);
        let mut key = claims.key((
            claim.host,
            claim.route_path,
            priority,
            claim.other_conditions,
        ));

        if claim.is_fallback {
            if let Some(rule) = claims.winner(key) {
                return Err(rule);
            }
            key = claims.key(("fallback", key));
        }
        claims.take(key, ingress).inspect_err(|winner| {
            claims.challenge(key, ingress, winner, &|route| place.evidence_in(route));
        })
    }
}

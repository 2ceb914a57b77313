//! Decides which Ingress gets a host and path that several have.

use std::collections::hash_map::Entry;
use std::rc::Rc;

use ahash::AHashMap;

use super::Pass;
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
    /// The aliases and the conditions in annotations, as text. Empty if there are none.
    pub other_conditions: &'c Rc<str>,
    /// Whether the route only wants what no rule has claimed, as that of a default backend does.
    /// Such claims come after all others.
    pub is_fallback: bool,
}

/// The claims that have succeeded so far.
#[derive(Default)]
pub struct PathClaims<'a> {
    /// The Ingress that gets the requests with these conditions.
    holders: AHashMap<PathConditions<'a>, &'a ObjectRef>,
    /// The first Ingress with each host and path, whatever its other conditions are.
    first_users: AHashMap<HostAndPath, &'a ObjectRef>,
}

/// A host and a route's path, without the differences that leave the same requests matching.
#[derive(PartialEq, Eq, Hash)]
struct HostAndPath(String, String);

impl HostAndPath {
    fn new(host: &str, path: &str) -> Self {
        let name = host.split(':').next().unwrap_or_default();
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        Self(name, path.trim_end_matches('/').to_owned())
    }
}

/// Everything that the router looks at. Between equal conditions, it could only pick one.
#[derive(PartialEq, Eq, Hash)]
struct PathConditions<'a> {
    host: &'a str,
    path: String,
    regex_priority: i64,
    others: Rc<str>,
}

impl<'a> Pass<'a> {
    /// Gives the requests to the Ingress, or returns the Ingress that gets them. That is the same
    /// one if it has made this claim before.
    pub(super) fn claim_route_path(
        &mut self,
        claim: &PathClaim<'a, '_>,
    ) -> Result<(), &'a ObjectRef> {
        let (ingress, claims) = (claim.ingress, &mut self.path_claims);
        let host = Some(claim.host).filter(|host| !host.is_empty() || claim.aliases.is_empty());
        let hosts = claim.aliases.iter().copied().chain(host);
        let places = Vec::from_iter(hosts.map(|host| HostAndPath::new(host, claim.route_path)));

        // With one more condition, a rule would take the requests of another namespace's rule.
        let mut users = places.iter().filter_map(|at| claims.first_users.get(at));
        if !self.options.trusts(&ingress.namespace)
            && let Some(rival) = users.find(|user| user.namespace != ingress.namespace)
        {
            return Err(*rival);
        }
        for place in places {
            claims.first_users.entry(place).or_insert(ingress);
        }

        let conditions = PathConditions {
            host: claim.host,
            path: claim.route_path.to_owned(),
            regex_priority: match claim.route_path.starts_with('~') {
                true => claim.regex_priority,
                false => 0,
            },
            others: Rc::clone(claim.other_conditions),
        };
        match claims.holders.entry(conditions) {
            Entry::Occupied(holder) => Err(*holder.get()),
            Entry::Vacant(place) => {
                place.insert(ingress);
                Ok(())
            }
        }
    }
}

//! Keeps a namespace from taking requests from a guarded rule of another one.
//!
//! Those requests carry the credentials that were meant for the guard. A path that already gets
//! them keeps them, as otherwise a new guard could take the paths of other namespaces away.

use ahash::{AHashMap, AHashSet};
use schema::Value;
use troop_plugin::{Purpose, registry};

use super::path_starts::PathStart;
use super::{Precedence, Source};
use crate::objects::Body;
use crate::objects::spec::IngressSpec;
use crate::translate::claims::Evidence;
use crate::translate::nginx::NginxAnnotations;
use crate::translate::path_claims::{HostAndPath, PathClaim, bare_host};
use crate::translate::present_routes::PresentRoute;
use crate::translate::{Pass, annotations};
use crate::{Kind, Object, ObjectRef};

/// The paths of the Ingresses that have a guard.
#[derive(Default)]
pub struct GuardedRules<'a> {
    /// By host, in lower case and without a port. It is empty for the rules of all hosts.
    paths: AHashMap<String, Vec<GuardedPath<'a>>>,
    /// The route paths that guarded Ingresses have got in this pass, with the host of their rule.
    claimed: AHashSet<(&'a ObjectRef, &'a str, String)>,
    ingresses: AHashSet<&'a ObjectRef>,
}

struct GuardedPath<'a> {
    ingress: &'a ObjectRef,
    rule_host: &'a str,
    route_path: String,
    start: PathStart,
    rank: Rank,
}

/// What decides between two routes that match a request, from the most important to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// How many kinds of conditions the route has, apart from its paths.
    kinds: usize,
    has_only_exact_hosts: bool,
    headers: usize,
    /// `None` for a plain path.
    regex_priority: Option<i64>,
    /// The length of a plain path.
    length: usize,
}

impl Rank {
    /// `conditions` are those in the annotations.
    fn of(claim: &PathClaim, conditions: &schema::Object) -> Self {
        let hosts: Vec<&str> = hosts_of(claim).filter(|host| !host.is_empty()).collect();
        let headers = conditions.get("headers").and_then(Value::as_object);
        let kinds = ["methods", "headers", "snis"].iter();
        let is_regex = claim.route_path.starts_with('~');

        Self {
            kinds: kinds.filter(|kind| conditions.contains_key(**kind)).count()
                + usize::from(!hosts.is_empty()),
            has_only_exact_hosts: !hosts.is_empty() && !hosts.iter().any(|it| it.contains('*')),
            headers: headers.map_or(0, schema::Object::len),
            regex_priority: is_regex.then_some(claim.regex_priority),
            length: if is_regex { 0 } else { claim.route_path.len() },
        }
    }
}

impl<'a> GuardedRules<'a> {
    /// Notes that an Ingress has got a path.
    pub(super) fn note(&mut self, claim: &PathClaim<'a, '_>) {
        if self.ingresses.contains(claim.ingress) {
            let path = claim.route_path.to_owned();
            self.claimed.insert((claim.ingress, claim.host, path));
        }
    }

    /// The guarded paths on a host, or on those that it stands for, each with its own host.
    fn on(&self, host: &str) -> Vec<(&str, &GuardedPath<'a>)> {
        let host = bare_host(host).to_ascii_lowercase();
        let hosts: Vec<_> = match host.split_once('*') {
            None if host.is_empty() => self.paths.iter().collect(),
            None => self.paths.get_key_value(&host).into_iter().collect(),
            Some((start, end)) => {
                let all = self.paths.iter();
                all.filter(|(name, _)| name.starts_with(start) && name.ends_with(end))
                    .collect()
            }
        };

        let paths = hosts.into_iter();
        paths
            .flat_map(|(name, paths)| paths.iter().map(move |path| (name.as_str(), path)))
            .collect()
    }
}

impl<'a> Pass<'a> {
    /// Notes the paths of an Ingress if it has a guard. Call it for all before any is translated.
    pub(super) fn survey_guard(&mut self, source: &Source<'a>, spec: &'a IngressSpec) {
        if NginxAnnotations(source.object).is_canary() || !self.has_guard(source.object, spec) {
            return;
        }

        let ingress = &source.object.id;
        self.routes.guarded.ingresses.insert(ingress);
        for rule in &spec.rules {
            for written in &rule.http.paths {
                let (route_paths, precedence) = self.route_paths(source, &rule.host, written);
                if precedence == Precedence::Challenge {
                    continue;
                }
                for route_path in &route_paths {
                    let claim = source.claim(&rule.host, route_path, precedence);
                    self.add_guarded_path(&claim, &source.fields.conditions);
                }
            }
        }
    }

    fn add_guarded_path(&mut self, claim: &PathClaim<'a, '_>, conditions: &schema::Object) {
        for host in hosts_of(claim) {
            let host = bare_host(host).to_ascii_lowercase();
            let paths = self.routes.guarded.paths.entry(host).or_default();
            paths.push(GuardedPath {
                ingress: claim.ingress,
                rule_host: claim.host,
                route_path: claim.route_path.to_owned(),
                start: PathStart::of(claim.route_path),
                rank: Rank::of(claim, conditions),
            });
        }
    }

    /// Whether an Ingress or one of its Services authenticates or restricts clients.
    fn has_guard(&self, ingress: &Object, spec: &IngressSpec) -> bool {
        let namespace = &ingress.id.namespace;
        let paths = spec.rules.iter().flat_map(|rule| &rule.http.paths);
        let services = paths.filter_map(|path| {
            let name = &path.backend.service.as_ref()?.name;
            self.objects
                .get(&ObjectRef::new(Kind::Service, namespace, name))
        });

        let users = services.chain([ingress]);
        let mut names = users.flat_map(|user| annotations::list(user, annotations::PLUGINS));
        // A plugin that is missing at the moment may be a guard.
        NginxAnnotations(ingress).has_guard()
            || names.any(|name| self.find_plugin(namespace, name).map_or(true, is_guard))
    }

    /// The guarded Ingress of another namespace that would lose requests to a path.
    pub(super) fn overtaken_guard(
        &mut self,
        claim: &PathClaim<'a, '_>,
        conditions: &schema::Object,
    ) -> Option<&'a ObjectRef> {
        let (guarded, claims) = (&self.routes.guarded, &mut self.claims);
        let namespace = &claim.ingress.namespace;
        if guarded.paths.is_empty() || self.options.trusts(namespace) {
            return None;
        }

        let (rank, start) = (Rank::of(claim, conditions), PathStart::of(claim.route_path));
        for host in hosts_of(claim) {
            for (guarded_host, guard) in guarded.on(host) {
                if guard.ingress.namespace == *namespace
                    || rank < guard.rank
                    || !start.overlaps(&guard.start)
                {
                    continue;
                }

                // Who gets the very same host and path is decided by their claims.
                let place = HostAndPath::new(host, claim.route_path);
                let guarded_place = HostAndPath::new(guarded_host, &guard.route_path);
                if place == guarded_place {
                    continue;
                }

                // A guard only counts if it has the requests. Otherwise, one that was refused
                // itself could block the namespace that it was refused for.
                let key = (guard.ingress, guard.rule_host, guard.route_path.clone());
                let is_in_effect = guarded.claimed.contains(&key)
                    || claims
                        .evidence_for(guard.ingress, &|route| guarded_place.evidence_in(route))
                        == Evidence::SameRequests;

                let is_as_before = |route: &PresentRoute| {
                    let has_path = place.evidence_in(route) == Evidence::SameRequests;
                    Evidence::exactly_if(has_path && !gains_on(route, rank, claim.is_ranked))
                };
                if is_in_effect
                    && claims.evidence_for(claim.ingress, &is_as_before) != Evidence::SameRequests
                {
                    return Some(guard.ingress);
                }
            }
        }
        None
    }
}

/// The hosts of a path. That of a rule for all hosts is empty.
fn hosts_of<'c>(claim: &'c PathClaim) -> impl Iterator<Item = &'c str> {
    let host = Some(claim.host).filter(|host| !host.is_empty() || claim.aliases.is_empty());
    host.into_iter().chain(claim.aliases.iter().copied())
}

/// Whether a path would come before more routes than it does in its present one. The priority of a
/// ranked path doesn't count, as it depends on the other paths of its host.
fn gains_on(present: &PresentRoute, rank: Rank, is_ranked: bool) -> bool {
    let lists = [&present.hosts, &present.methods, &present.snis];
    let headers = present.headers.as_ref().map_or(0, schema::Object::len);
    let kinds = lists.iter().filter(|list| list.is_some()).count() + usize::from(headers > 0);
    let has_wildcard = present.hosts.iter().flatten().any(|it| it.contains('*'));

    rank.kinds > kinds
        || rank.headers > headers
        || rank.has_only_exact_hosts && has_wildcard
        || !is_ranked && rank.regex_priority > Some(present.regex_priority.unwrap_or(0))
}

/// Whether a KongPlugin or KongClusterPlugin decides who has access.
fn is_guard(plugin: &Object) -> bool {
    let Body::Plugin(spec) = &plugin.body else {
        return true;
    };
    let purpose = registry::plugin(&spec.plugin).map(|plugin| plugin.purpose);
    !spec.disabled
        && matches!(
            purpose,
            Some(Purpose::Authentication(_) | Purpose::Restriction)
        )
}

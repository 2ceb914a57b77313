//! What an Ingress means for all paths of its hosts, as ingress-nginx merges the Ingresses of a
//! host into one server.
//!
//! If one path of a host is a regular expression, all are, and the longest that matches wins.
//! Without that, `/(.*)` would take the requests of another Ingress's `/admin` past its guard.

use std::collections::BTreeSet;

use ahash::{AHashMap, AHashSet};

use super::table::Concern;
use super::{NginxAnnotations, concern_of};
use crate::objects::spec::{IngressBackend, IngressPath, PathType};
use crate::translate::ingress::{CHALLENGE_PATH, HostRule};
use crate::translate::paths;
use crate::{Object, ObjectRef};

/// Ranks are negative, so that Kong's regular expressions come first, as they do on any host.
const LOWEST_RANK: i64 = -1_000_000_000;
/// The room for ranks between those of one length and the next.
const RANKS_PER_LENGTH: usize = 10_000;
const MAX_RANKED_LENGTH: usize = 90_000;

/// What the Ingresses of a host have in common.
#[derive(Default)]
pub struct NginxHost<'a> {
    /// An Ingress with `spec.tls` for each namespace that has one.
    pub with_tls: Vec<&'a ObjectRef>,
    /// For each namespace, an Ingress with a refused guard for the whole host, and its annotation.
    pub guards: Vec<(&'a ObjectRef, &'a str)>,
    sticky_backends: AHashSet<(&'a str, &'a IngressBackend)>,
    /// The namespaces whose annotations make paths regular expressions.
    pattern_namespaces: AHashSet<&'a str>,
    /// The paths that have a type other than `Exact`.
    prefixes: AHashSet<&'a str>,
    /// The `regex_priority` of each path. Empty if the host has no regular expressions.
    ranks: AHashMap<&'a str, i64>,
}

impl<'a> NginxHost<'a> {
    pub fn of(rules: &[HostRule<'a>]) -> Self {
        let mut host = Self::default();
        let mut locations = AHashMap::new();
        let mut has_guarded_part = false;

        for rule in rules {
            let (nginx, id) = (NginxAnnotations(rule.ingress), &rule.ingress.id);
            if nginx.is_canary() {
                continue;
            }

            let is_neighbor = |other: &ObjectRef| other.namespace == id.namespace;
            if rule.has_tls && !host.with_tls.iter().any(|other| is_neighbor(other)) {
                host.with_tls.push(id);
            }
            let mut all = nginx.all();
            if let Some((name, _)) =
                all.find(|(name, value)| concern_of(name, value) == Concern::HostGuard)
                && !host.guards.iter().any(|(other, _)| is_neighbor(other))
            {
                host.guards.push((id, name));
            }

            for written in rule.paths {
                let path = written.path.as_str();
                has_guarded_part |=
                    path.len() > 1 && !path.starts_with(CHALLENGE_PATH) && nginx.has_guard();
                if nginx.text("affinity") == Some("cookie") {
                    host.sticky_backends
                        .insert((&id.namespace, &written.backend));
                }
                if nginx.makes_pattern_of(path) {
                    host.pattern_namespaces.insert(&id.namespace);
                }
                if written.path_type != PathType::Exact {
                    host.prefixes.insert(path);
                }
                locations
                    .entry(path)
                    .or_insert_with(|| location(nginx, written));
            }
        }

        // A guard needs a regular expression to cover the encoded forms of its path.
        if has_guarded_part || !host.pattern_namespaces.is_empty() {
            host.ranks = ranks(&locations);
        }
        host
    }

    pub fn has_patterns(&self) -> bool {
        !self.ranks.is_empty()
    }

    /// Whether the paths of this Ingress are read as regular expressions.
    pub fn has_patterns_for(&self, ingress: &Object) -> bool {
        self.pattern_namespaces
            .contains(ingress.id.namespace.as_str())
    }

    /// Whether several backends would overwrite each other's cookie if it had the same name.
    pub fn has_several_sticky_backends(&self) -> bool {
        self.sticky_backends.len() > 1
    }

    /// The regular expressions for a path, with their rank. `None` if the path stays as it is.
    pub fn ranked_paths(
        &self,
        ingress: &Object,
        written: &IngressPath,
    ) -> Option<(Vec<String>, i64)> {
        let path = written.path.as_str();
        let rank = *self.ranks.get(path)?;
        let is_exact = written.path_type == PathType::Exact;

        // Another namespace's annotations must not change which requests a path matches.
        if !self.has_patterns_for(ingress) {
            return (!is_exact).then(|| (paths::as_patterns(written), rank));
        }
        // As a pattern, an exact path would leave no request for a prefix with the same text.
        if is_exact && self.prefixes.contains(path) {
            return None;
        }
        Some((vec![paths::ignoring_case(path)], rank))
    }
}

/// The text by which ingress-nginx sorts a path. It adds a slash to an ordinary prefix.
fn location(nginx: NginxAnnotations, written: &IngressPath) -> String {
    let path = &written.path;
    let is_ordinary = written.path_type == PathType::Prefix && !nginx.makes_pattern_of(path);
    match path.is_empty() || is_ordinary && !path.ends_with('/') {
        true => format!("{path}/"),
        false => path.clone(),
    }
}

/// The rank that is above all shorter paths, and below all paths of this length.
pub fn rank_below(length: usize) -> i64 {
    LOWEST_RANK + (length.min(MAX_RANKED_LENGTH) * RANKS_PER_LENGTH) as i64
}

/// Ranks paths by the length of their location, and then by its text. A new path only changes the
/// ranks of those with the same length.
fn ranks<'a>(locations: &AHashMap<&'a str, String>) -> AHashMap<&'a str, i64> {
    let sorted = locations
        .iter()
        .map(|(path, text)| (text.len(), text, *path));

    let mut ranks = AHashMap::new();
    let mut rank = LOWEST_RANK;
    for (length, _, path) in BTreeSet::from_iter(sorted) {
        rank = rank.max(rank_below(length)) + 1;
        ranks.insert(path, rank);
    }
    ranks
}

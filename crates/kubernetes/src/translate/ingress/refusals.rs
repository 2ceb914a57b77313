//! Routes that respond with 503 for the refused paths of Ingresses.
//!
//! A refused path normally keeps its conditions. If these are what is wrong, its refusal is
//! approximated from the parts that can still be used, once all valid rules have their paths.

use std::collections::BTreeSet;

use schema::{Value, json};
use troop_model::route_regex::RouteRegex;

use super::{Draft, DraftPath, Precedence, Source};
use crate::objects::spec::IngressPath;
use crate::translate::nginx::NginxAnnotations;
use crate::translate::nginx::hosts::{NginxHost, rank_below};
use crate::translate::path_claims::PathClaim;
use crate::translate::rows::{Rejection, row_id};
use crate::translate::{Pass, annotations, paths};
use crate::{Object, ObjectRef};

/// A refused path on one of its hosts.
pub struct Approximation<'a> {
    ingress: &'a Object,
    host: &'a str,
    /// Whether the Ingress may have been meant to keep requests out. Only then is more closed than
    /// it has clearly asked for.
    pub is_guard: bool,
    /// The conditions in annotations, which may be invalid.
    conditions: schema::Object,
    /// The paths of its route, which may be invalid too.
    route_paths: Vec<String>,
    regex_priority: i64,
    /// The regular expression that a guard was meant for, if Troop matches its path literally.
    intended_pattern: Option<String>,
    /// The plain path that it begins with.
    start: String,
}

impl<'a> Pass<'a> {
    pub(super) fn refuse_path(
        &mut self,
        source: &Source<'a>,
        draft: &Draft<'a>,
        path: &DraftPath<'a>,
    ) {
        let route = source.conditions(draft, std::slice::from_ref(path));
        let added = self.add_refusing_route(source.object, route);
        if added.is_err() || unfollowed_pattern(source, draft.precedence, path).is_some() {
            self.approximate(source, draft.host, draft.precedence, path);
        }
    }

    /// Notes a refused path whose conditions don't say which requests were meant. Each host counts
    /// by itself, so that an invalid or contested one doesn't leave the others open.
    pub(super) fn approximate(
        &mut self,
        source: &Source<'a>,
        host: &'a str,
        precedence: Precedence,
        path: &DraftPath,
    ) {
        let ingress = source.object;
        let start = match path.origin {
            Some((.., written)) => paths::literal_start(written, source.regex_prefix),
            None => "/".to_owned(),
        };

        // A canary only closes the start of its path, where the main Ingress comes first.
        let is_canary = NginxAnnotations(ingress).is_canary();
        let pattern = unfollowed_pattern(source, precedence, path);
        let route_paths = match is_canary || pattern.is_some() {
            true => Vec::new(),
            false => path.route_paths.clone(),
        };
        let is_guard = !is_canary && annotations::may_guard(ingress);
        let guarded = pattern.filter(|_| is_guard);

        let own_host = Some(host).filter(|host| !host.is_empty() || source.aliases.is_empty());
        for host in source.aliases.iter().copied().chain(own_host) {
            self.routes.approximations.push(Approximation {
                ingress,
                host,
                is_guard,
                conditions: source.fields.conditions.clone(),
                route_paths: route_paths.clone(),
                regex_priority: source.regex_priority(precedence),
                intended_pattern: guarded.map(|written| paths::ignoring_case(&written.path)),
                start: start.clone(),
            });
        }
    }

    pub(super) fn add_approximation(&mut self, refused: &Approximation<'a>) {
        let (ingress, host) = (refused.ingress, refused.host);
        tracing::debug!(ingress = %ingress.id, host, path = refused.start, "refusal approximated");

        let mut is_covered = !refused.route_paths.is_empty();
        for path in &refused.route_paths {
            is_covered &= self.close(refused, path, refused.regex_priority)
                || refused.is_guard && self.close_widely(refused, path);
        }
        if let Some(pattern) = &refused.intended_pattern {
            is_covered = self.close_widely(refused, pattern);
        }
        if is_covered {
            return;
        }

        // Where all paths are regular expressions, a plain one would come after them.
        if self
            .routes
            .nginx_hosts
            .get(host)
            .is_some_and(NginxHost::has_patterns)
        {
            let pattern = paths::ignoring_case(&paths::escaped(&refused.start));
            self.close(refused, &pattern, rank_below(refused.start.len()));
        } else {
            self.close(refused, &refused.start, 0);
        }
    }

    /// Closes at least what a guard's regular expression matches, unless that would take the path
    /// of another namespace's rule. Returns whether it has.
    fn close_widely(&mut self, refused: &Approximation<'a>, path: &str) -> bool {
        let path = paths::without_lookaround(path);
        let Some(regex) = path.strip_prefix('~').and_then(RouteRegex::of_path) else {
            return false;
        };

        let namespace = &refused.ingress.id.namespace;
        let rules = self.routes.rules.get(refused.host).into_iter().flatten();
        let mut of_others = rules
            .filter(|rule| rule.ingress.id.namespace != *namespace)
            .flat_map(|rule| rule.paths);
        let takes_another = !self.options.trusts(namespace)
            && of_others.any(|written| regex.is_match(&written.path) != Some(false));

        !takes_another && self.close(refused, &path, refused.regex_priority)
    }

    /// Rejects the requests for a route's path. Returns false if the path or the host is invalid.
    fn close(&mut self, refused: &Approximation<'a>, path: &str, priority: i64) -> bool {
        if self.close_with(refused, path, priority, refused.conditions.clone()) {
            return true;
        }

        // A rule with methods precedes one without, so its refusal needs those that were meant.
        let listed = refused.conditions.get("methods").and_then(Value::as_array);
        let texts = listed.into_iter().flatten().filter_map(Value::as_str);
        let words = texts.flat_map(|text| text.split(|c: char| !c.is_ascii_alphabetic()));
        let methods = BTreeSet::from_iter(words.filter(|word| !word.is_empty()));
        if !methods.is_empty() && refused.is_guard {
            let mut conditions = refused.conditions.clone();
            conditions.insert("methods".to_owned(), json!(methods));
            self.close_with(refused, path, priority, conditions);
        }

        self.close_with(refused, path, priority, schema::Object::new())
    }

    /// Adds a refusing route, unless another Ingress has the same conditions. Returns false if the
    /// route is invalid, or would take requests from a guard of another namespace.
    fn close_with(
        &mut self,
        refused: &Approximation<'a>,
        path: &str,
        regex_priority: i64,
        conditions: schema::Object,
    ) -> bool {
        let (ingress, host) = (refused.ingress, refused.host);
        let other_conditions = super::describe_conditions(&[], &conditions);
        let claim = PathClaim {
            ingress: &ingress.id,
            host,
            aliases: &[],
            route_path: path,
            regex_priority,
            is_ranked: false,
            other_conditions: &other_conditions,
            is_fallback: true,
        };
        if self.overtaken_guard(&claim, &conditions).is_some() {
            return false;
        }
        let claimed = self.claim_route_path(&claim);
        if claimed.is_err_and(|holder| *holder != ingress.id) {
            return true;
        }

        let mut route = Value::Object(conditions);
        route["paths"] = json!([path]);
        if !host.is_empty() {
            route["hosts"] = json!([host]);
        }
        if path.starts_with('~') {
            route["regex_priority"] = regex_priority.into();
            // Between regular expressions, it must win wherever the guarded route would have.
            if let Some(created) = ingress.created {
                route["created_at"] = created.into();
            }
        }
        !matches!(
            self.add_refusing_route(ingress, route),
            Err(Rejection::Invalid(_))
        )
    }

    /// Adds a route without a service. Its ID differs from that of the served route, so that a
    /// global cache has none of that route's responses for it.
    fn add_refusing_route(&mut self, ingress: &Object, route: Value) -> Result<(), Rejection> {
        let id = row_id(&ingress.id, &format!("refused/{route}"));
        let ObjectRef {
            namespace, name, ..
        } = &ingress.id;
        let name = format!("{namespace}.{name}.refused.{:08x}", id.as_fields().0);
        self.add_named_route(ingress, id, name, route)?;
        self.reject_requests(&ingress.id, Some(("route", id)));
        Ok(())
    }
}

/// The path as it is written, if its author meant a pattern but Troop matches it literally.
fn unfollowed_pattern<'p>(
    source: &Source,
    precedence: Precedence,
    path: &DraftPath<'p>,
) -> Option<&'p IngressPath> {
    let (.., written) = path.origin?;
    // For `/`, a pattern matches nothing more than the plain path.
    let is_annotated = written.path.len() > 1
        && NginxAnnotations(source.object).makes_pattern_of(&written.path)
        && annotations::may_guard(source.object);
    let is_meant = is_annotated || paths::is_mistaken_for_pattern(written, source.regex_prefix);

    let is_followed = matches!(precedence, Precedence::Ranked(_))
        || paths::pattern(written, source.regex_prefix).is_some();
    (is_meant && !is_followed).then_some(written)
}

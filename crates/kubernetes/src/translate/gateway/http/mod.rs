//! The rules of HTTPRoutes and GRPCRoutes.
//!
//! Each match of a rule becomes one route for each of the rule's backends, and these routes divide
//! the requests by weight. So each backend has its own service, filters and plugins. A rule without
//! filters needs no plugin.
//!
//! What can't be served gets a route without a service that responds with an error. Otherwise its
//! requests would go to a broader rule, which may lack its plugins.

mod audiences;
mod filters;
mod holders;
mod matches;
mod routes;
mod services;

use std::rc::Rc;

use schema::{Value, json};

use super::attached::{AttachedRoute, ResolvedBackend, RouteFault, RouteReason, RulesOutcome};
use crate::objects::http_rules::{GrpcRule, HttpRule, Rule, UnknownFields};
use crate::problem::Fault;
use crate::translate::plugin_config::PluginConfig;
use crate::translate::{Pass, annotations};
use crate::{Kind, Object, Reason};
use audiences::Audience;
use filters::Filters;
use matches::{Conditions, Match};

/// Maximum number of routes that one object may need. The limits of Gateway API allow millions.
const MAX_ROUTES: usize = 4096;

/// An HTTPRoute or GRPCRoute, with what all its rules share.
struct RuleSource<'a> {
    object: &'a Object,
    audiences: Vec<Audience<'a>>,
    /// The fields of its routes that annotations decide.
    handling: schema::Object,
    plugins: Vec<Rc<PluginConfig<'a>>>,
    /// Whether all rules must reject their requests.
    is_refused: bool,
    rule_count: usize,
}

impl RuleSource<'_> {
    fn is_grpc(&self) -> bool {
        self.object.id.kind == Kind::GrpcRoute
    }
}

/// A rule whose references have been looked up.
struct RuleDraft<'a> {
    index: usize,
    matches: Vec<Conditions>,
    filters: Filters<'a>,
    /// The configuration of `request-deadline`.
    deadlines: Option<Value>,
    /// Those with a weight above 0.
    backends: Vec<BackendDraft<'a>>,
}

struct BackendDraft<'a> {
    index: usize,
    weight: u32,
    /// `None` if the reference is invalid.
    resolved: Option<ResolvedBackend<'a>>,
    filters: Filters<'a>,
}

impl<'a> Pass<'a> {
    pub(in crate::translate) fn add_http_rules(
        &mut self,
        route: &AttachedRoute<'a>,
        rules: &'a [HttpRule],
    ) -> RulesOutcome {
        match rules {
            // The API server adds this rule, but manifests that are only checked lack it.
            [] => self.add_request_rules(route, &[HttpRule::default()]),
            rules => self.add_request_rules(route, rules),
        }
    }

    pub(in crate::translate) fn add_grpc_rules(
        &mut self,
        route: &AttachedRoute<'a>,
        rules: &'a [GrpcRule],
    ) -> RulesOutcome {
        self.add_request_rules(route, rules)
    }

    /// Rejects the requests for the route's host names that no rule of another route matches.
    pub(in crate::translate) fn refuse_unreadable_rules(&mut self, route: &AttachedRoute<'a>) {
        let source = self.read_source(route, 1, &mut Vec::new());
        self.refuse_matches(&source, 0, &[Conditions::default().approximation()]);
    }

    fn add_request_rules<M: Match>(
        &mut self,
        route: &AttachedRoute<'a>,
        rules: &[Rule<M>],
    ) -> RulesOutcome {
        let mut outcome = RulesOutcome::default();
        let source = self.read_source(route, rules.len(), &mut outcome.faults);

        let sizes = rules.iter();
        let sizes = sizes.map(|rule| rule.matches.len().max(1) * rule.backend_refs.len().max(1));
        if sizes.sum::<usize>() * source.audiences.len() > MAX_ROUTES {
            let message = format!(
                "the matches, backends and wildcard host names have more than {MAX_ROUTES} \
                 combinations; use several routes"
            );
            outcome.faults.push(unsupported("spec.rules", message));
            self.refuse_unreadable_rules(route);
            return outcome;
        }

        for (index, rule) in rules.iter().enumerate() {
            let mut faults = Vec::new();
            let draft = self.read_rule(&source, index, rule, &mut faults);

            let is_usable = !source.is_refused && !draft.filters.lacks_plugin;
            let is_served =
                is_usable && is_valid(&faults) && self.add_rule(&source, &draft, &mut faults);
            if !is_served {
                tracing::debug!(route = %source.object.id, rule = index, "rule rejects requests");
                self.refuse_matches(&source, index, &draft.matches);
            }

            outcome.valid_rules += usize::from(is_valid(&faults));
            outcome.faults.append(&mut faults);
        }
        outcome
    }

    fn read_source(
        &mut self,
        route: &AttachedRoute<'a>,
        rule_count: usize,
        faults: &mut Vec<RouteFault>,
    ) -> RuleSource<'a> {
        let object = route.object;
        let mut plugin_faults = Vec::new();
        let plugins = self.plugins_of(object, &mut plugin_faults);
        plugin_faults.extend(self.plugins.global_fault.clone());

        let is_refused = route.is_refused || !plugin_faults.is_empty();
        faults.extend(plugin_faults.into_iter().map(unresolved));
        RuleSource {
            object,
            audiences: audiences::of(&route.attachments),
            handling: handling(object),
            plugins,
            is_refused,
            rule_count,
        }
    }

    /// Reads all of a rule, even after a fault, so that all its faults are reported at once.
    fn read_rule<M: Match>(
        &mut self,
        source: &RuleSource<'a>,
        index: usize,
        rule: &Rule<M>,
        faults: &mut Vec<RouteFault>,
    ) -> RuleDraft<'a> {
        let field = format!("spec.rules[{index}]");
        reject_unknown(&field, &rule.unknown, faults);

        let mut matches = Vec::new();
        for (position, written) in rule.matches.iter().enumerate() {
            matches.push(written.conditions(&format!("{field}.matches[{position}]"), faults));
        }
        if matches.is_empty() {
            matches.push(M::default().conditions(&field, faults));
        }

        let filters = self.read_filters(source, &field, &rule.filters, &matches, faults);
        let timeouts = rule.timeouts.as_deref();
        let deadlines = timeouts.and_then(|timeouts| filters::deadlines(&field, timeouts, faults));

        let mut backends = Vec::new();
        for (position, written) in rule.backend_refs.iter().enumerate() {
            let field = format!("{field}.backendRefs[{position}]");
            reject_unknown(&field, &written.unknown, faults);

            let resolved = self.resolve_http_backend(source, &field, &written.backend);
            let backend = BackendDraft {
                index: position,
                weight: written.backend.weight.unwrap_or(1),
                resolved: resolved.map_err(|fault| faults.push(fault)).ok(),
                filters: self.read_filters(source, &field, &written.filters, &matches, faults),
            };
            faults.extend(filters.conflict_with(&backend.filters));
            if backend.weight > 0 {
                backends.push(backend);
            }
        }

        RuleDraft {
            index,
            matches,
            filters,
            deadlines,
            backends,
        }
    }
}

/// The fields that an object's annotations give its routes.
fn handling(object: &Object) -> schema::Object {
    let mut fields = annotations::route_fields(object).handling;
    // These have no meaning for expressions, which `annotations` reports.
    fields.remove("regex_priority");
    fields.remove("path_handling");

    if object.id.kind == Kind::GrpcRoute {
        let listed = fields.get("protocols").and_then(Value::as_array);
        let is_tls = |protocol: &Value| protocol == "grpcs" || protocol == "https";
        let protocols = match listed.is_some_and(|listed| listed.iter().all(is_tls)) {
            true => json!(["grpcs"]),
            false => json!(["grpc", "grpcs"]),
        };
        fields.insert("protocols".to_owned(), protocols);
        fields.insert("strip_path".to_owned(), false.into());
    }
    fields
}

/// Whether a rule with these faults is valid. References that can't be resolved don't count.
fn is_valid(faults: &[RouteFault]) -> bool {
    faults.iter().all(|fault| fault.reason.is_about_reference())
}

fn reject_unknown(field: &str, unknown: &UnknownFields, faults: &mut Vec<RouteFault>) {
    for name in unknown.keys() {
        let message = "is not part of Gateway API's standard channel, which Troop implements";
        faults.push(unsupported(format!("{field}.{name}"), message));
    }
}

/// A fault that makes its rule invalid.
fn unsupported(field: impl Into<String>, message: impl Into<String>) -> RouteFault {
    RouteReason::UnsupportedValue.with(Fault::new(field, Reason::Unsupported, message))
}

/// The fault of a field that names a backend or plugin which can't be used.
fn unresolved(fault: Fault) -> RouteFault {
    RouteReason::BackendNotFound.with(fault)
}

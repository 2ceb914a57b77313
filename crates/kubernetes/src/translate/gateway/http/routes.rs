//! The rows of routes and of their plugins.

use schema::{Value, json};
use troop_plugin::registry;
use troop_snapshot::weighted_routes::{SPLIT_TAG, WEIGHT_TAG};
use uuid::Uuid;

use super::audiences::Audience;
use super::filters::Filters;
use super::matches::Conditions;
use super::{RuleDraft, RuleSource, unresolved};
use crate::Object;
use crate::problem::{Checked, Fault};
use crate::translate::gateway::attached::{ClientCertificate, RouteFault, RouteReason};
use crate::translate::plugins::duplicate_or;
use crate::translate::rows::{Rejection, row_id};
use crate::translate::{Pass, annotations};

/// Where a share of a rule's requests goes.
struct Destination<'d, 'a> {
    /// The index of the backend in its rule.
    index: usize,
    /// `None` if it gets all requests of the rule.
    weight: Option<u32>,
    /// `None` if the rule has no backend, or if this one is invalid.
    service: Option<Uuid>,
    /// The Service that the backend names, if it was found.
    backend: Option<&'a Object>,
    /// Those of the rule, and then those of the backend.
    filters: Vec<&'d Filters<'a>>,
    /// The `mirrors` of `request-mirror`.
    mirrors: Vec<Value>,
}

/// The indexes that tell an object's routes apart.
#[derive(Clone, Copy)]
pub(super) struct RoutePlace {
    pub rule: usize,
    pub r#match: usize,
    pub audience: usize,
    pub backend: usize,
}

impl RuleSource<'_> {
    /// The name of a route. For the first audience and backend, it is as with Kong's controller.
    fn route_name(&self, place: RoutePlace) -> String {
        let id = &self.object.id;
        let kind = id.kind.name().to_ascii_lowercase();
        // The router compares names as text, and must prefer the earlier of two equal rules.
        let width = (self.rule_count - 1).to_string().len();
        let (rule, position) = (place.rule, place.r#match);

        let name = format!(
            "{kind}.{}.{}.{rule:0width$}.{position}",
            id.namespace, id.name
        );
        match (place.backend, place.audience) {
            (0, 0) => name,
            (backend, 0) => format!("{name}~{backend}"),
            (backend, audience) => format!("{name}~{backend}~{audience}"),
        }
    }

    /// The fields of a route that decide which requests it gets.
    fn route_conditions(&self, audience: &Audience, conditions: &Conditions) -> Value {
        let listeners = Vec::from_iter(audience.listeners.iter().map(|name| &**name));
        let mut route = json!({
            "listeners": listeners,
            "expression": conditions.expression(audience, self.is_grpc()),
            "priority": conditions.priority(audience, self.is_grpc()),
        });

        if let Some(created) = self.object.created {
            route["created_at"] = created.into();
        }
        route
    }
}

impl<'a> Pass<'a> {
    /// Adds the rows of a valid rule. Returns false, and adds none, if one of them is rejected.
    pub(super) fn add_rule(
        &mut self,
        source: &RuleSource<'a>,
        rule: &RuleDraft<'a>,
        faults: &mut Vec<RouteFault>,
    ) -> bool {
        let checkpoint = self.rows.checkpoint();

        for (audience, each) in source.audiences.iter().enumerate() {
            for destination in self.destinations(source, rule, each.client_certificate, faults) {
                for (position, conditions) in rule.matches.iter().enumerate() {
                    let place = RoutePlace {
                        rule: rule.index,
                        r#match: position,
                        audience,
                        backend: destination.index,
                    };
                    let parts = self.claim_match(source, place, conditions);
                    let added = parts.into_iter().try_for_each(|part| {
                        self.add_match(source, rule, part, conditions, &destination)
                    });
                    if let Err(mut rejected) = added {
                        faults.append(&mut rejected);
                        self.rows.roll_back(checkpoint);
                        return false;
                    }
                }
            }
        }
        true
    }

    /// Adds the services of a rule's backends and mirrors. There is at least one destination.
    fn destinations<'d>(
        &mut self,
        source: &RuleSource<'a>,
        rule: &'d RuleDraft<'a>,
        certificate: ClientCertificate,
        faults: &mut Vec<RouteFault>,
    ) -> Vec<Destination<'d, 'a>> {
        if rule.backends.is_empty() {
            return vec![Destination {
                index: 0,
                weight: None,
                service: None,
                backend: None,
                filters: vec![&rule.filters],
                mirrors: Vec::new(),
            }];
        }

        let mut service_of = |field: &str, backend| {
            let added = self.add_backend_service(source, field, backend, certificate);
            added.map_err(|fault| faults.push(fault)).ok().flatten()
        };

        let mut destinations = Vec::new();
        for backend in &rule.backends {
            let filters = vec![&rule.filters, &backend.filters];
            let mut mirrors = Vec::new();
            for (field, mirror, percentage) in filters.iter().flat_map(|each| &each.mirrors) {
                if let Some(service) = service_of(field, mirror) {
                    mirrors.push(json!({"service": service, "percentage": percentage}));
                }
            }

            let field = format!("spec.rules[{}].backendRefs[{}]", rule.index, backend.index);
            let resolved = backend.resolved.as_ref();
            destinations.push(Destination {
                index: backend.index,
                weight: (rule.backends.len() > 1).then_some(backend.weight),
                service: resolved.and_then(|resolved| service_of(&field, resolved)),
                backend: resolved.map(|resolved| resolved.service),
                filters,
                mirrors,
            });
        }
        destinations
    }

    /// Adds the route for one match and one destination, with its plugins.
    fn add_match(
        &mut self,
        source: &RuleSource<'a>,
        rule: &RuleDraft<'a>,
        (place, audience): (RoutePlace, Audience),
        conditions: &Conditions,
        destination: &Destination<'_, 'a>,
    ) -> Result<(), Vec<RouteFault>> {
        let owner = &source.object.id;
        let mut route = source.route_conditions(&audience, conditions);
        for (name, value) in &source.handling {
            route[name] = value.clone();
        }
        if let (Some(weight), Some(tags)) = (destination.weight, route["tags"].as_array_mut()) {
            let split = row_id(owner, &format!("split/{}", rule.index));
            tags.push(format!("{WEIGHT_TAG}{weight}").into());
            tags.push(format!("{SPLIT_TAG}{split}").into());
        }

        // Only this backend's share is rejected if one of its own plugins is missing.
        if destination.filters.iter().any(|each| each.lacks_plugin) {
            return self
                .add_rejecting_route(source, place, route)
                .map_err(invalid);
        }

        if let Some(service) = destination.service {
            route["service"] = json!({"id": service});
        }
        let id = self.add_route_row(source, place, source.route_name(place), route);
        let id = id.map_err(invalid)?;

        let mut plugins = source.plugins.clone();
        for filters in &destination.filters {
            plugins.extend(filters.plugins.iter().cloned());
        }
        plugins.sort_by(|one, other| one.object.id.cmp(&other.object.id));
        plugins.dedup_by(|one, other| one.object.id == other.object.id);
        if let Some(service) = destination.backend {
            let field = format!("spec.rules[{}].backendRefs[{}]", rule.index, place.backend);
            let kept = self.require_no_override(source.object, &plugins, &field, service);
            kept.map_err(|fault| vec![RouteReason::RefNotPermitted.with(fault)])?;
        }
        let attached = self.attach_to_traffic(source.object, &plugins, ("route", id));
        attached.map_err(|faults| Vec::from_iter(faults.into_iter().map(unresolved)))?;

        let added = self.add_filter_plugins(source, rule, id, conditions, destination);
        added.map_err(invalid)?;

        // A rule needs no backend if it redirects, or if a plugin such as an MCP listener responds.
        let redirects = destination.filters.iter().any(|each| each.redirects());
        let mut named = plugins.iter().map(|plugin| &plugin.spec.plugin);
        let has_responder = rule.backends.is_empty()
            && named.any(|name| registry::plugin(name).is_some_and(|kind| kind.serves_requests));
        if destination.service.is_none() && !redirects && !has_responder {
            self.respond_with_error(source, id, "has no valid backend");
        }
        Ok(())
    }

    fn add_route_row(
        &mut self,
        source: &RuleSource<'a>,
        place: RoutePlace,
        name: String,
        mut route: Value,
    ) -> Checked<Uuid> {
        let owner = &source.object.id;
        let id = row_id(owner, &name);
        route["name"] = name.into();

        let added = self.rows.add(owner, "routes", id, route);
        added.map(|_| id).map_err(|rejection| {
            rejection.faults(|field| match field {
                "name" | "id" => "metadata.name".to_owned(),
                "listeners" => "spec.parentRefs".to_owned(),
                "" | "expression" => format!("spec.rules[{}].matches", place.rule),
                field => annotations::field_for(field),
            })
        })
    }

    /// Adds the plugins that carry out filters and timeouts.
    fn add_filter_plugins(
        &mut self,
        source: &RuleSource<'a>,
        rule: &RuleDraft<'a>,
        route: Uuid,
        conditions: &Conditions,
        destination: &Destination<'_, 'a>,
    ) -> Checked<()> {
        let rule_field = |name: &str| format!("spec.rules[{}].{name}", rule.index);
        let filters = || destination.filters.iter();

        let steps = Vec::from_iter(filters().flat_map(|each| &each.steps));
        if !steps.is_empty() {
            let list = Vec::from_iter(steps.iter().map(|step| step.for_match(conditions)));
            let locate = |field: &str| {
                let index = field.strip_prefix("config.filters.");
                let index = index.and_then(|rest| rest.split('.').next()?.parse::<usize>().ok());
                let step = index.and_then(|index| steps.get(index));
                step.map_or_else(|| rule_field("filters"), |step| step.field.clone())
            };
            let config = json!({"filters": list});
            self.add_filter_plugin(source, route, ("route-filters", config), &locate)?;
        }

        if let Some((field, config)) = filters().find_map(|each| each.cors.as_ref()) {
            let locate = |_: &str| format!("{field}.cors");
            self.add_filter_plugin(source, route, ("cors-filter", config.clone()), &locate)?;
        }

        if !destination.mirrors.is_empty() {
            let config = json!({"mirrors": destination.mirrors});
            let locate = |_: &str| rule_field("filters");
            self.add_filter_plugin(source, route, ("request-mirror", config), &locate)?;
        }

        if let Some(config) = rule.deadlines.clone() {
            let locate = |_: &str| rule_field("timeouts");
            self.add_filter_plugin(source, route, ("request-deadline", config), &locate)?;
        }
        Ok(())
    }

    /// `locate` finds the object's field for a field of the plugin's row.
    fn add_filter_plugin(
        &mut self,
        source: &RuleSource<'a>,
        route: Uuid,
        (name, config): (&str, Value),
        locate: &dyn Fn(&str) -> String,
    ) -> Checked<()> {
        let owner = &source.object.id;
        let id = row_id(owner, &format!("{name}/{route}"));
        let plugin = json!({"name": name, "route": {"id": route}, "config": config});

        match self.rows.add(owner, "plugins", id, plugin) {
            Ok(_) => Ok(()),
            Err(taken @ Rejection::Taken { .. }) => Err(duplicate_or(taken, &locate(""))),
            Err(rejection) => Err(rejection.faults(locate)),
        }
    }

    /// Adds routes that reject the requests of a rule which isn't served.
    pub(super) fn refuse_matches(
        &mut self,
        source: &RuleSource<'a>,
        rule: usize,
        matches: &[Conditions],
    ) {
        for audience in 0..source.audiences.len() {
            for (position, conditions) in matches.iter().enumerate() {
                let place = RoutePlace {
                    rule,
                    r#match: position,
                    audience,
                    backend: 0,
                };

                if self.refuse_match(source, place, conditions).is_err() {
                    // The expression is too large. The path alone is as close as a route can get.
                    let added = self.refuse_match(source, place, &conditions.approximation());
                    self.report(source.object, added.err().unwrap_or_default());
                }
            }
        }
    }

    fn refuse_match(
        &mut self,
        source: &RuleSource<'a>,
        place: RoutePlace,
        conditions: &Conditions,
    ) -> Checked<()> {
        for (place, audience) in self.claim_match(source, place, conditions) {
            let route = source.route_conditions(&audience, conditions);
            self.add_rejecting_route(source, place, route)?;
        }
        Ok(())
    }

    /// Adds a route without a service. Its ID differs from that of the served route, so that a
    /// global cache has none of that route's responses for it.
    fn add_rejecting_route(
        &mut self,
        source: &RuleSource<'a>,
        place: RoutePlace,
        route: Value,
    ) -> Checked<()> {
        let name = format!("{}~refused", source.route_name(place));
        let id = self.add_route_row(source, place, name, route)?;
        self.respond_with_error(source, id, "is misconfigured");
        Ok(())
    }

    /// Makes a route without a service respond as Gateway API prescribes.
    fn respond_with_error(&mut self, source: &RuleSource<'a>, route: Uuid, problem: &str) {
        // For gRPC, 503 becomes UNAVAILABLE.
        let status = if source.is_grpc() { 503 } else { 500 };
        let kind = source.object.id.kind.name();
        let message = format!("the {kind} for this request {problem}; see its status");
        let plugin = (
            "request-termination",
            json!({"status_code": status, "message": message}),
        );

        // If the plugin isn't enabled, or a KongPlugin has its place, requests still reach nothing.
        let _ = self.add_filter_plugin(source, route, plugin, &|_| String::new());
    }
}

/// Faults that make their rule invalid.
fn invalid(faults: Vec<Fault>) -> Vec<RouteFault> {
    let faults = faults.into_iter();
    Vec::from_iter(faults.map(|fault| RouteReason::UnsupportedValue.with(fault)))
}

//! The routes of Ingresses.
//!
//! As in Kong, the paths of an Ingress that have the same host and backend share a route. A refused
//! path gets a route of its own, which responds with 503.

mod annotated_plugins;
mod client_addresses;
mod default_backends;
mod guarded_rules;
mod nginx_routes;
mod path_starts;
mod refusals;

use std::cell::OnceCell;
use std::rc::Rc;

use ahash::{AHashMap, AHashSet};
use schema::{Value, json};
use troop_model::reserved_tags::LARGE_BODIES;
use uuid::Uuid;

use super::annotations::{self, RouteFields};
use super::nginx::NginxAnnotations;
use super::nginx::effects::{HttpsRedirect, NginxEffects};
use super::nginx::hosts::NginxHost;
use super::path_claims::PathClaim;
use super::plugin_config::PluginConfig;
use super::rows::{Rejection, row_id};
use super::{Pass, paths};
use crate::objects::Body;
use crate::objects::spec::{IngressBackend, IngressPath, IngressSpec, PathType};
use crate::problem::{Checked, Fault};
use crate::{Kind, Object, ObjectRef, Reason};

/// Where certificate authorities fetch the responses to ACME's HTTP challenge (RFC 8555).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// What the names of the Services start with that cert-manager creates for that challenge.
const CHALLENGE_SERVICE: &str = "cm-acme-http-solver-";

/// What Ingresses have to know about each other.
#[derive(Default)]
pub struct RouteState<'a> {
    /// The Ingresses of which at least one path is served.
    served: AHashSet<&'a ObjectRef>,
    /// The refused paths whose conditions are unusable.
    approximations: Vec<refusals::Approximation<'a>>,
    /// The rules of each host, with the oldest Ingress first.
    rules: AHashMap<&'a str, Vec<HostRule<'a>>>,
    /// Empty unless the annotations of ingress-nginx are followed.
    nginx_hosts: AHashMap<&'a str, NginxHost<'a>>,
    /// The lowest number of retries that the Ingresses of each Service ask for.
    nginx_retries: AHashMap<ObjectRef, u32>,
    guarded: guarded_rules::GuardedRules<'a>,
    plugin_uses: OnceCell<annotated_plugins::PluginUses<'a>>,
}

/// A rule of an Ingress, whether or not it is served.
pub struct HostRule<'a> {
    pub ingress: &'a Object,
    pub paths: &'a [IngressPath],
    /// Whether the Ingress has `spec.tls`, for whichever hosts.
    pub has_tls: bool,
}

impl RouteState<'_> {
    pub fn serves(&self, ingress: &ObjectRef) -> bool {
        self.served.contains(ingress)
    }
}

/// An Ingress, with what all its routes share.
struct Source<'a> {
    object: &'a Object,
    fields: RouteFields,
    aliases: Vec<&'a str>,
    regex_prefix: &'a str,
    /// See [`PathClaim::other_conditions`].
    other_conditions: Rc<str>,
    plugins: Vec<Rc<PluginConfig<'a>>>,
    /// `None` unless the annotations of ingress-nginx are followed.
    nginx: Option<NginxEffects>,
    /// Whether all paths are refused.
    is_refused: bool,
    /// The hosts whose TLS Secret is missing or invalid.
    uncertified_hosts: Vec<&'a str>,
}

/// Paths that need routes of their own, as their precedence differs.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Precedence {
    Default,
    Ordinary,
    Exact,
    /// A path of a host on which ingress-nginx would try regular expressions, with its rank.
    Ranked(i64),
    /// cert-manager's response to a challenge. It is served whatever the Ingress's annotations and
    /// Secrets are, or the missing certificate could never be issued.
    Challenge,
}

/// A route that is yet to be validated.
struct Draft<'a> {
    host: &'a str,
    backend: &'a IngressBackend,
    precedence: Precedence,
    /// Whether an earlier route has the same name, from which this one only differs by its rank.
    is_further: bool,
    paths: Vec<DraftPath<'a>>,
}

/// A path of an Ingress, or its default backend.
struct DraftPath<'a> {
    /// The index of the rule and of its path, and that path. `None` for the default backend.
    origin: Option<(usize, usize, &'a IngressPath)>,
    route_paths: Vec<String>,
}

impl DraftPath<'_> {
    /// Where one of the path's fields is in the Ingress.
    fn field(&self, name: &str) -> String {
        match self.origin {
            None => "spec.defaultBackend".to_owned(),
            Some((rule, ..)) if name == "host" => format!("spec.rules[{rule}].host"),
            Some((rule, path, _)) => format!("spec.rules[{rule}].http.paths[{path}].{name}"),
        }
    }
}

impl<'a> Source<'a> {
    /// What one of the Ingress's paths asks for.
    fn claim<'c>(
        &'c self,
        host: &'a str,
        route_path: &'c str,
        precedence: Precedence,
    ) -> PathClaim<'a, 'c> {
        PathClaim {
            ingress: &self.object.id,
            host,
            aliases: &self.aliases,
            route_path,
            regex_priority: self.regex_priority(precedence),
            is_ranked: matches!(precedence, Precedence::Ranked(_)),
            other_conditions: &self.other_conditions,
            is_fallback: false,
        }
    }

    fn nginx_for(&self, draft: &Draft) -> Option<&NginxEffects> {
        self.nginx
            .as_ref()
            .filter(|_| draft.precedence != Precedence::Challenge)
    }

    /// The annotation is doubled, which leaves room for `Exact` to win among equals.
    fn regex_priority(&self, precedence: Precedence) -> i64 {
        let annotated = self.fields.handling.get("regex_priority");
        let doubled = annotated.and_then(Value::as_i64).unwrap_or(0) * 2;
        match precedence {
            Precedence::Default | Precedence::Ordinary => doubled,
            Precedence::Exact => doubled + 1,
            Precedence::Ranked(rank) => rank,
            Precedence::Challenge => i32::MAX.into(),
        }
    }

    /// The fields of a route that decide which requests it gets.
    fn conditions(&self, draft: &Draft, paths: &[DraftPath]) -> Value {
        let mut hosts = Vec::from_iter(Some(draft.host).filter(|host| !host.is_empty()));
        let mut route = if draft.precedence == Precedence::Challenge {
            // The router prefers routes with more kinds of conditions.
            json!({"methods": ["GET", "HEAD"]})
        } else {
            hosts.extend(self.aliases.iter().filter(|alias| **alias != draft.host));
            Value::Object(self.fields.conditions.clone())
        };

        if !hosts.is_empty() {
            route["hosts"] = hosts.into();
        }

        let written = || paths.iter().flat_map(|path| &path.route_paths);
        let mut route_paths = Vec::from_iter(written().cloned());
        // nginx decodes `%2F` before it matches, so its guard for `/admin` covers `/admin%2Fusers`.
        if self.nginx_for(draft).is_some() && NginxAnnotations(self.object).has_guard() {
            route_paths.extend(written().filter_map(|path| paths::with_encoded_slashes(path)));
        }
        route["paths"] = route_paths.into();

        route["regex_priority"] = self.regex_priority(draft.precedence).into();
        // The router prefers the older of two routes that match equally well.
        if let Some(created) = self.object.created {
            route["created_at"] = created.into();
        }
        route
    }

    /// The field of the Ingress that a field of a draft's route comes from.
    fn locate(&self, draft: &Draft, field: &str) -> String {
        let (name, index) = field.split_once('.').unwrap_or((field, "0"));
        let index = index.parse().unwrap_or(0);
        match name {
            "hosts" if index == 0 && !draft.host.is_empty() => draft.paths[0].field("host"),
            "hosts" => annotations::field(annotations::HOST_ALIASES),
            "paths" => {
                let paths = draft.paths.iter();
                let mut origins = paths.flat_map(|path| path.route_paths.iter().map(move |_| path));
                origins.nth(index).unwrap_or(&draft.paths[0]).field("path")
            }
            "name" | "id" => draft.paths[0].field("backend"),
            _ => annotations::field_for(field),
        }
    }
}

impl<'a> Pass<'a> {
    pub(super) fn add_ingresses(&mut self) {
        let ingresses = self.of_our_class(Kind::Ingress);
        self.survey_hosts(&ingresses);

        let mut sources = Vec::with_capacity(ingresses.len());
        for object in ingresses {
            let faults = self.begin(object);
            let Body::Ingress(spec) = &object.body else {
                self.report(object, faults);
                continue;
            };

            let source = self.read_ingress(object, spec, faults);
            self.survey_guard(&source, spec);
            sources.push((source, spec));
        }

        let mut default_backends = Vec::new();
        for (source, spec) in sources {
            for draft in self.drafts(&source, spec) {
                self.add_draft(&source, &draft);
            }
            if let Some(backend) = &spec.default_backend
                && !NginxAnnotations(source.object).is_canary()
            {
                default_backends.push((source, spec, backend));
            }
        }

        // These only get the requests that no rule has claimed. A refused guard comes before the
        // default backends, which would serve its requests without it.
        let guards = self
            .routes
            .approximations
            .extract_if(.., |refused| refused.is_guard);
        for refused in Vec::from_iter(guards) {
            self.add_approximation(&refused);
        }
        for (source, spec, backend) in default_backends {
            self.add_default_backend(&source, spec, backend);
        }
        for refused in std::mem::take(&mut self.routes.approximations) {
            self.add_approximation(&refused);
        }
    }

    /// Notes the rules of each host, before any of them is translated.
    fn survey_hosts(&mut self, ingresses: &[&'a Object]) {
        for &ingress in ingresses {
            let Body::Ingress(spec) = &ingress.body else {
                continue;
            };
            for rule in &spec.rules {
                let rules = self.routes.rules.entry(&rule.host).or_default();
                rules.push(HostRule {
                    ingress,
                    paths: &rule.http.paths,
                    has_tls: !spec.tls.is_empty(),
                });
            }
        }

        if self.options.nginx_annotations {
            let hosts = self.routes.rules.iter();
            let hosts = hosts.map(|(host, rules)| (*host, NginxHost::of(rules)));
            self.routes.nginx_hosts = hosts.collect();
            self.survey_retries(ingresses);
        }
    }

    fn read_ingress(
        &mut self,
        object: &'a Object,
        spec: &'a IngressSpec,
        mut faults: Vec<Fault>,
    ) -> Source<'a> {
        let plugins = self.plugins_of(object, &mut faults);
        faults.extend(self.plugins.global_fault.clone());

        let fields = annotations::route_fields(object);
        let priority = fields.handling.get("regex_priority");
        if priority.is_some_and(|priority| !priority.is_i64()) {
            let field = annotations::field(annotations::REGEX_PRIORITY);
            faults.push(Fault::invalid(field, "expected an integer"));
        }

        let aliases = annotations::list(object, annotations::HOST_ALIASES);
        let other_conditions = describe_conditions(&aliases, &fields.conditions);
        let regex_prefix = object.annotation(annotations::REGEX_PREFIX);
        let regex_prefix = regex_prefix.filter(|prefix| !prefix.is_empty());

        let follows_nginx = self.options.nginx_annotations;
        let nginx = follows_nginx.then(|| self.read_nginx_effects(object, &mut faults));

        if nginx
            .as_ref()
            .is_some_and(|it| it.https_redirect == HttpsRedirect::Always)
        {
            self.note_redirected_hosts(object, spec);
        }

        let is_refused = !faults.is_empty();
        self.report(object, faults);
        Source {
            object,
            fields,
            aliases,
            regex_prefix: regex_prefix.unwrap_or(paths::DEFAULT_REGEX_PREFIX),
            other_conditions,
            plugins,
            nginx,
            is_refused,
            uncertified_hosts: self.add_ingress_certificates(object, spec),
        }
    }

    /// Groups the paths of an Ingress into routes, without those that an older Ingress has.
    fn drafts(&mut self, source: &Source<'a>, spec: &'a IngressSpec) -> Vec<Draft<'a>> {
        let mut drafts: Vec<Draft> = Vec::new();
        let mut draft_indexes = AHashMap::new();
        let mut plainly_named = AHashSet::new();

        for (rule_index, rule) in spec.rules.iter().enumerate() {
            for (path_index, written) in rule.http.paths.iter().enumerate() {
                let (route_paths, precedence) = self.route_paths(source, &rule.host, written);
                let mut path = DraftPath {
                    origin: Some((rule_index, path_index, written)),
                    route_paths,
                };
                if !self.claim_path(source, &rule.host, precedence, &mut path) {
                    continue;
                }

                let key = (&rule.host, &written.backend, precedence);
                let index = *draft_indexes.entry(key).or_insert(drafts.len());
                if index == drafts.len() {
                    let is_further = source.nginx.is_some()
                        && matches!(precedence, Precedence::Ordinary | Precedence::Ranked(_))
                        && !plainly_named.insert((&rule.host, &written.backend));
                    drafts.push(Draft {
                        host: &rule.host,
                        backend: &written.backend,
                        precedence,
                        is_further,
                        paths: Vec::new(),
                    });
                }
                drafts[index].paths.push(path);
            }
        }
        drafts
    }

    /// The paths that a route needs for a path of an Ingress.
    fn route_paths(
        &self,
        source: &Source,
        host: &str,
        written: &IngressPath,
    ) -> (Vec<String>, Precedence) {
        let precedence = precedence_of(written);
        if precedence == Precedence::Challenge {
            // A plain path would lose against any regular expression.
            return (vec![paths::exactly(&written.path)], precedence);
        }

        if let Some(host) = self.routes.nginx_hosts.get(host)
            && paths::pattern(written, source.regex_prefix).is_none()
            && let Some((patterns, rank)) = host.ranked_paths(source.object, written)
        {
            return (patterns, Precedence::Ranked(rank));
        }
        (paths::route_paths(written, source.regex_prefix), precedence)
    }

    /// Removes the route paths that are taken, and takes the others. Returns whether any are left.
    fn claim_path(
        &mut self,
        source: &Source<'a>,
        host: &'a str,
        precedence: Precedence,
        path: &mut DraftPath<'a>,
    ) -> bool {
        let ingress = source.object;
        if let Some((.., written)) = path.origin {
            // A canary of ingress-nginx repeats the paths of another Ingress, which must keep them.
            if NginxAnnotations(ingress).is_canary() {
                self.approximate(source, host, precedence, path);
                return false;
            }
            let nginx_host = self.routes.nginx_hosts.get(host);
            if paths::is_mistaken_for_pattern(written, source.regex_prefix)
                && !nginx_host.is_some_and(|host| host.has_patterns_for(ingress))
            {
                let message = "is matched literally; a regular expression starts with '/~' and has \
                               the type ImplementationSpecific";
                self.warn(ingress, &path.field("path"), message);
            }
        }

        if precedence != Precedence::Challenge {
            self.leave_guarded_requests(source, host, precedence, path);
        }

        let (mut holder, mut lost) = (None, Vec::new());
        path.route_paths.retain(|route_path| {
            let claim = source.claim(host, route_path, precedence);
            let claimed = self.claim_route_path(&claim);
            if claimed.is_ok() {
                self.routes.guarded.note(&claim);
            }
            holder = claimed.err().or(holder);
            lost.extend(claimed.is_err().then(|| route_path.clone()));
            claimed.is_ok()
        });

        if let Some(holder) = holder {
            let reason = match *holder == ingress.id {
                true => Reason::Ignored,
                false => Reason::Conflict,
            };
            let message = format!("{holder} already gets these requests");
            self.report(ingress, [Fault::new(path.field("path"), reason, message)]);

            // Another namespace may have only one of the hosts. The others must not be left open.
            if holder.namespace != ingress.id.namespace && !source.aliases.is_empty() {
                let lost = DraftPath {
                    origin: path.origin,
                    route_paths: lost,
                };
                self.approximate(source, host, precedence, &lost);
            }
        }
        !path.route_paths.is_empty()
    }

    /// Removes the route paths that would take requests from a guard of another namespace.
    fn leave_guarded_requests(
        &mut self,
        source: &Source<'a>,
        host: &'a str,
        precedence: Precedence,
        path: &mut DraftPath<'a>,
    ) {
        let mut guard = None;
        let lost = path.route_paths.extract_if(.., |route_path| {
            let claim = source.claim(host, route_path, precedence);
            let overtaken = self.overtaken_guard(&claim, &source.fields.conditions);
            guard = guard.or(overtaken);
            overtaken.is_some()
        });
        let lost = DraftPath {
            route_paths: lost.collect(),
            origin: path.origin,
        };
        let Some(guard) = guard else {
            return;
        };

        let message = format!(
            "would take requests from {guard}, which has a guard; to allow that, add this \
             namespace to ingress_trusted_namespaces"
        );
        let fault = Fault::new(path.field("path"), Reason::Conflict, message);
        self.report(source.object, [fault]);

        // The path's other requests must not be left to a broader rule without its own guard.
        if annotations::may_guard(source.object) {
            self.approximate(source, host, precedence, &lost);
        }
    }

    fn add_draft(&mut self, source: &Source<'a>, draft: &Draft<'a>) {
        let is_refused = source.is_refused || source.uncertified_hosts.contains(&draft.host);
        let is_open = !is_refused || draft.precedence == Precedence::Challenge;

        // A refused route is translated too, so that all its faults are reported at once.
        let variant = self.backend_variant(source, draft);
        let backend = match self.backend(source.object, draft.backend, &variant) {
            Ok(service) => Some(service),
            Err(fault) => {
                let field = draft.paths[0].field("backend");
                self.report(source.object, [Fault { field, ..fault }]);
                None
            }
        };
        let checkpoint = self.rows.checkpoint();
        let added = self.add_route(source, draft, backend);

        if is_open && backend.is_some() && added.is_ok() {
            self.routes.served.insert(&source.object.id);
            return;
        }
        self.rows.roll_back(checkpoint);
        self.report(source.object, added.err().unwrap_or_default());
        for path in &draft.paths {
            self.refuse_path(source, draft, path);
        }
    }

    fn add_route(
        &mut self,
        source: &Source<'a>,
        draft: &Draft<'a>,
        service: Option<Uuid>,
    ) -> Checked<()> {
        let ingress = source.object;
        let is_challenge = draft.precedence == Precedence::Challenge;

        let mut route = source.conditions(draft, &draft.paths);
        if is_challenge {
            route["strip_path"] = false.into();
            route["preserve_host"] = true.into();
        } else if let Value::Object(route) = &mut route {
            for (name, value) in &source.fields.handling {
                route.entry(name).or_insert_with(|| value.clone());
            }
        }
        self.apply_https_redirect(source, draft, &mut route);
        let nginx = source.nginx_for(draft);
        if nginx.is_some_and(|it| it.streams_requests) && route["request_buffering"].is_null() {
            route["request_buffering"] = false.into();
        }
        if nginx.is_some_and(|it| it.has_body_size)
            && let Some(tags) = route["tags"].as_array_mut()
        {
            tags.push(LARGE_BODIES.start.into());
        }
        if let Some(service) = service {
            route["service"] = json!({"id": service});
        }

        let name = route_name(&ingress.id, draft);
        let id = row_id(&ingress.id, &name.join("/"));
        self.add_named_route(ingress, id, name.join("."), route)
            .map_err(|rejection| rejection.faults(|field| source.locate(draft, field)))?;
        if is_challenge {
            return Ok(());
        }

        self.attach_to_traffic(ingress, &source.plugins, ("route", id))?;
        self.check_client_addresses(source, draft)?;
        self.add_rewrite(source, id)?;
        self.add_nginx_plugins(source, draft, id)
    }

    /// Adds a route. Names with dots can be ambiguous, which is no reason to refuse a route.
    fn add_named_route(
        &mut self,
        ingress: &Object,
        id: Uuid,
        name: String,
        mut route: Value,
    ) -> Result<(), Rejection> {
        let name = name.replace(
            |c: char| !c.is_ascii_alphanumeric() && !".-".contains(c),
            "_",
        );
        route["name"] = match self.rows.is_name_taken("routes", &name, id) {
            true => format!("{name}.{}", id.simple()).into(),
            false => name.into(),
        };
        self.rows.add(&ingress.id, "routes", id, route).map(drop)
    }
}

/// See [`PathClaim::other_conditions`].
fn describe_conditions(aliases: &[&str], conditions: &schema::Object) -> Rc<str> {
    if aliases.is_empty() && conditions.is_empty() {
        return Rc::default();
    }
    json!([aliases, conditions]).to_string().into()
}

fn precedence_of(written: &IngressPath) -> Precedence {
    let token = written.path.strip_prefix(CHALLENGE_PATH);
    let service = written.backend.service.as_ref();
    if token.is_some_and(|token| !token.is_empty())
        && service.is_some_and(|service| service.name.starts_with(CHALLENGE_SERVICE))
    {
        Precedence::Challenge
    } else if written.path_type == PathType::Exact {
        Precedence::Exact
    } else {
        Precedence::Ordinary
    }
}

/// The parts of a route's name, as with Kong's controller, so that dashboards keep working.
fn route_name(ingress: &ObjectRef, draft: &Draft) -> Vec<String> {
    let mut parts = vec![ingress.namespace.clone(), ingress.name.clone()];
    if draft.precedence == Precedence::Default {
        parts.extend((!draft.host.is_empty()).then(|| draft.host.to_owned()));
        return parts;
    }

    let service = draft.backend.service.as_ref();
    parts.push(service.map_or_else(String::new, |service| service.name.clone()));
    parts.push(draft.host.to_owned());
    parts.extend(service.map(|service| match service.port.name.as_str() {
        "" => service.port.number.to_string(),
        name => format!("pname-{name}"),
    }));
    match draft.precedence {
        Precedence::Exact => parts.push("exact".to_owned()),
        Precedence::Challenge => parts.push("challenge".to_owned()),
        Precedence::Default | Precedence::Ordinary | Precedence::Ranked(_) => {}
    }
    if let Some((.., written)) = draft.paths[0].origin.filter(|_| draft.is_further) {
        parts.push(format!(
            "{:08x}",
            row_id(ingress, &written.path).as_fields().0
        ));
    }
    parts
}

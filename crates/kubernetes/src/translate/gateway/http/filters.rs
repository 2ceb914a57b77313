//! Filters and timeouts, as configurations of plugins. The plugins' schemas check the values.

use std::rc::Rc;

use schema::{Value, json};

use super::matches::Conditions;
use super::{RuleSource, reject_unknown, unresolved, unsupported};
use crate::objects::http_rules::{
    Cors, ExtensionRef, Filter, HeaderModifier, NamedValue, PathModifier, RequestMirror,
    RequestRedirect, RuleTimeouts, UrlRewrite,
};
use crate::problem::Fault;
use crate::translate::Pass;
use crate::translate::gateway::attached::{ResolvedBackend, RouteFault, RouteReason};
use crate::translate::plugin_config::PluginConfig;
use crate::{Kind, Reason};

/// The longest timeout that `request-deadline` takes, in milliseconds. It is about 25 days.
const MAX_TIMEOUT: u64 = 2_147_483_646;

/// The filters of a rule or of a backend. Each has the field that it comes from.
#[derive(Default)]
pub struct Filters<'a> {
    pub steps: Vec<FilterStep>,
    /// The configuration of `cors-filter`.
    pub cors: Option<(String, Value)>,
    /// The valid mirrors, with their percentages.
    pub mirrors: Vec<(String, ResolvedBackend<'a>, f64)>,
    pub plugins: Vec<Rc<PluginConfig<'a>>>,
    /// Whether an ExtensionRef can't be resolved, so that no request may pass.
    pub lacks_plugin: bool,
}

/// An element of the `filters` of `route-filters`.
pub struct FilterStep {
    pub field: String,
    /// Its only key, such as `redirect`.
    action: &'static str,
    options: Value,
    /// Whether its `path` still needs the prefix of a match.
    replaces_prefix: bool,
}

impl FilterStep {
    pub fn for_match(&self, conditions: &Conditions) -> Value {
        let mut options = self.options.clone();
        if self.replaces_prefix {
            options["path"]["prefix"] = json!(conditions.prefix);
        }
        json!({self.action: options})
    }
}

impl Filters<'_> {
    pub fn redirects(&self) -> bool {
        self.steps.iter().any(|step| step.action == "redirect")
    }

    /// The fault of a backend whose filters can't be combined with these of its rule.
    pub fn conflict_with(&self, of_backend: &Self) -> Option<RouteFault> {
        let (_, (field, _)) = self.cors.as_ref().zip(of_backend.cors.as_ref())?;
        Some(incompatible(field, "the rule already has a CORS filter"))
    }
}

impl<'a> Pass<'a> {
    /// Reads the filters of the rule or backend in the field `parent`.
    pub(super) fn read_filters(
        &mut self,
        source: &RuleSource<'a>,
        parent: &str,
        written: &[Filter],
        matches: &[Conditions],
        faults: &mut Vec<RouteFault>,
    ) -> Filters<'a> {
        let mut filters = Filters::default();
        for (index, filter) in written.iter().enumerate() {
            let field = format!("{parent}.filters[{index}]");
            let read = self.read_filter(source, field.clone(), filter, &mut filters);
            faults.extend(read.err());
            reject_unknown(&field, &filter.unknown, faults);
        }

        let has_prefixes = matches.iter().all(|each| each.prefix.is_some());
        for step in &filters.steps {
            if step.replaces_prefix && !has_prefixes {
                let message = "ReplacePrefixMatch needs matches of the type PathPrefix";
                faults.push(unsupported(&step.field, message));
            }
            if step.action == "rewrite" && filters.redirects() {
                faults.push(incompatible(
                    &step.field,
                    "can't be combined with a redirect",
                ));
            }
        }
        filters
    }

    fn read_filter(
        &mut self,
        source: &RuleSource<'a>,
        field: String,
        filter: &Filter,
        filters: &mut Filters<'a>,
    ) -> Result<(), RouteFault> {
        let filter_type = filter.r#type.as_str();
        let mismatch = || {
            let message = format!("must have the field for the type {filter_type}, and no other");
            unsupported(&field, message)
        };
        if filter.count_fields() > 1 {
            return Err(mismatch());
        }

        let step = match filter_type {
            "RequestHeaderModifier" => {
                let modifier = filter.request_header_modifier.as_ref();
                header_step(&field, "request_headers", modifier.ok_or_else(mismatch)?)
            }
            "ResponseHeaderModifier" => {
                let modifier = filter.response_header_modifier.as_ref();
                header_step(&field, "response_headers", modifier.ok_or_else(mismatch)?)
            }
            "RequestMirror" => {
                let mirror = filter.request_mirror.as_ref().ok_or_else(mismatch)?;
                return self.read_mirror(source, &field, mirror, filters);
            }
            "ExtensionRef" => {
                let reference = filter.extension_ref.as_ref().ok_or_else(mismatch)?;
                let plugin = self.read_extension(source, &field, reference);
                filters.lacks_plugin |= plugin.is_err();
                filters.plugins.push(plugin?);
                return Ok(());
            }
            "RequestRedirect" if !source.is_grpc() => redirect_step(
                &field,
                filter.request_redirect.as_ref().ok_or_else(mismatch)?,
            )?,
            "URLRewrite" if !source.is_grpc() => {
                rewrite_step(&field, filter.url_rewrite.as_ref().ok_or_else(mismatch)?)?
            }
            "CORS" if !source.is_grpc() => {
                let config = cors_config(filter.cors.as_ref().ok_or_else(mismatch)?);
                return match filters.cors.replace((field.clone(), config)) {
                    Some(_) => Err(incompatible(&field, "only one CORS filter is allowed")),
                    None => Ok(()),
                };
            }
            _ => {
                let message = format!("the filter '{filter_type}' is not supported");
                return Err(unsupported(format!("{field}.type"), message));
            }
        };
        filters.steps.push(step);
        Ok(())
    }

    /// A mirror whose backend is invalid is left out, and its rule is served without it.
    fn read_mirror(
        &mut self,
        source: &RuleSource<'a>,
        field: &str,
        mirror: &RequestMirror,
        filters: &mut Filters<'a>,
    ) -> Result<(), RouteFault> {
        let field = format!("{field}.requestMirror");
        let Some(percentage) = percentage(mirror) else {
            let message = "can have a percent or a fraction, of at most all requests";
            return Err(unsupported(field, message));
        };

        let field = format!("{field}.backendRef");
        let backend = self.resolve_http_backend(source, &field, &mirror.backend_ref)?;
        self.require_no_guards(&field, backend.service)?;
        filters.mirrors.push((field, backend, percentage));
        Ok(())
    }

    fn read_extension(
        &mut self,
        source: &RuleSource<'a>,
        field: &str,
        reference: &ExtensionRef,
    ) -> Result<Rc<PluginConfig<'a>>, RouteFault> {
        let field = format!("{field}.extensionRef");
        let (group, kind) = (Kind::KongPlugin.group(), Kind::KongPlugin.name());
        if reference.group != group || reference.kind != kind {
            let message = format!("must name a {kind} of the group {group}");
            let fault = Fault::new(field, Reason::Unsupported, message);
            return Err(RouteReason::InvalidKind.with(fault));
        }

        let plugin = self.plugin_named(source.object, &reference.name);
        plugin.map_err(|fault| unresolved(Fault { field, ..fault }))
    }
}

fn incompatible(field: &str, message: &str) -> RouteFault {
    RouteReason::IncompatibleFilters.with(Fault::invalid(field, message))
}

fn header_step(field: &str, action: &'static str, modifier: &HeaderModifier) -> FilterStep {
    let list = |headers: &[NamedValue]| {
        let headers = headers.iter();
        Vec::from_iter(headers.map(|header| json!({"name": header.name, "value": header.value})))
    };
    let (set, add) = (list(&modifier.set), list(&modifier.add));
    FilterStep {
        field: field.to_owned(),
        action,
        options: json!({"set": set, "add": add, "remove": modifier.remove}),
        replaces_prefix: false,
    }
}

fn redirect_step(field: &str, redirect: &RequestRedirect) -> Result<FilterStep, RouteFault> {
    let options = json!({
        "scheme": redirect.scheme,
        "hostname": redirect.hostname,
        "port": redirect.port,
        "status_code": redirect.status_code.unwrap_or(302),
    });
    let field = format!("{field}.requestRedirect");
    url_step(field, "redirect", options, redirect.path.as_ref())
}

fn rewrite_step(field: &str, rewrite: &UrlRewrite) -> Result<FilterStep, RouteFault> {
    let options = json!({"hostname": rewrite.hostname});
    let field = format!("{field}.urlRewrite");
    url_step(field, "rewrite", options, rewrite.path.as_ref())
}

/// Completes a redirect or a rewrite with its change of the path.
fn url_step(
    field: String,
    action: &'static str,
    options: Value,
    path: Option<&PathModifier>,
) -> Result<FilterStep, RouteFault> {
    let mut step = FilterStep {
        field,
        action,
        options,
        replaces_prefix: false,
    };
    let Some(path) = path else {
        return Ok(step);
    };

    let values = (&path.replace_full_path, &path.replace_prefix_match);
    let replacement = match (path.r#type.as_str(), values) {
        ("ReplaceFullPath", (Some(replacement), None))
        | ("ReplacePrefixMatch", (None, Some(replacement))) => replacement.as_str(),
        _ => {
            let message = "expected the type ReplaceFullPath or ReplacePrefixMatch, and its field";
            return Err(unsupported(format!("{}.path", step.field), message));
        }
    };

    let replacement = Some(replacement).filter(|path| !path.is_empty());
    step.options["path"] = json!({"replacement": replacement.unwrap_or("/")});
    step.replaces_prefix = path.replace_prefix_match.is_some();
    Ok(step)
}

fn cors_config(cors: &Cors) -> Value {
    json!({
        "origins": cors.allow_origins,
        "methods": cors.allow_methods,
        "headers": cors.allow_headers,
        "exposed_headers": cors.expose_headers,
        "credentials": cors.allow_credentials,
        "max_age": cors.max_age.unwrap_or(5),
    })
}

/// The share of requests that a mirror gets, in percent. `None` if it is invalid.
fn percentage(mirror: &RequestMirror) -> Option<f64> {
    let (part, whole) = match (mirror.percent, mirror.fraction) {
        (percent, None) => (percent.unwrap_or(100), 100),
        (None, Some(fraction)) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
        (Some(_), Some(_)) => return None,
    };
    (whole > 0 && part <= whole).then(|| f64::from(part) * 100.0 / f64::from(whole))
}

/// The configuration of `request-deadline` for a rule, if it has a timeout.
pub fn deadlines(
    rule: &str,
    written: &RuleTimeouts,
    faults: &mut Vec<RouteFault>,
) -> Option<Value> {
    let mut config = schema::Object::new();
    for (name, option, duration) in [
        ("request", "request_timeout", &written.request),
        (
            "backendRequest",
            "attempt_timeout",
            &written.backend_request,
        ),
    ] {
        match duration.as_deref().map(milliseconds) {
            None => {}
            Some(Some(time)) => drop(config.insert(option.into(), time.min(MAX_TIMEOUT).into())),
            Some(None) => {
                let message = "expected a duration such as 500ms, 10s or 1h30m";
                faults.push(unsupported(format!("{rule}.timeouts.{name}"), message));
            }
        }
    }
    (!config.is_empty()).then_some(Value::Object(config))
}

/// Reads a duration of Gateway API (GEP-2257): up to four numbers of five digits with their units.
fn milliseconds(duration: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("ms", 1), ("m", 60_000), ("s", 1000)];

    let (mut rest, mut total) = (duration, 0);
    for _ in 0..4 {
        let digits = rest.bytes().take(5).take_while(u8::is_ascii_digit).count();
        let (number, after) = rest.split_at(digits);
        let (unit, factor) = UNITS.iter().find(|(unit, _)| after.starts_with(unit))?;
        total += number.parse::<u64>().ok()? * factor;

        rest = &after[unit.len()..];
        if rest.is_empty() {
            return Some(total);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use troop_plugin::testing::mutations;

    use super::milliseconds;

    #[test]
    fn durations_are_read_as_the_specification_says() {
        for (text, expected) in [("0s", 0), ("500ms", 500), ("1h30m10s1ms", 5_410_001)] {
            assert_eq!(milliseconds(text), Some(expected), "{text}");
        }
        for text in ["", "1", "s", "1.5s", "-1s", "1d", "100000s", "1s1s1s1s1s"] {
            assert_eq!(milliseconds(text), None, "{text}");
        }
    }

    #[test]
    fn only_digits_and_units_make_a_duration() {
        for bytes in mutations(&["1h30m10s1ms", "99999h"], 2000) {
            let text = String::from_utf8_lossy(&bytes);
            let is_plain = text
                .chars()
                .all(|c| c.is_ascii_digit() || "hms".contains(c));
            assert!(milliseconds(&text).is_none() || is_plain, "{text}");
        }
    }
}

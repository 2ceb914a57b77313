//! Matches, as expressions with priorities.
//!
//! A priority only depends on its own match, so it stays the same when other routes come and go.
//! Between equal priorities, the router prefers the older route, and then the smaller name.

use troop_http::path::normalize;
use troop_model::regex::pattern_error;
use troop_model::route_regex::RequiredTexts;

use super::audiences::Audience;
use super::unsupported;
use crate::objects::http_rules::{GrpcMatch, HttpMatch, PathMatch, ValueMatch};
use crate::translate::gateway::attached::RouteFault;

const EXACT: &str = "Exact";
const PATH_PREFIX: &str = "PathPrefix";
const REGULAR_EXPRESSION: &str = "RegularExpression";

const METHODS: [&str; 9] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH",
];

/// What a request must have, apart from its host.
#[derive(Default)]
pub struct Conditions {
    /// Expressions that must all be true. There is at least one.
    terms: Vec<String>,
    /// The path, if the match is of the type `PathPrefix`.
    pub prefix: Option<String>,
    /// Whether an invalid condition was left out, so that more requests match than were meant.
    is_approximate: bool,
    path_type: PathPrecedence,
    /// The length of the path, or of gRPC's service.
    path_length: usize,
    /// The length of gRPC's method, or 1 if there is an HTTP method.
    method_length: usize,
    headers: usize,
    parameters: usize,
}

/// Later types win. Regular expressions have the place that they have in Kong's controller.
#[derive(Clone, Copy, Default)]
enum PathPrecedence {
    #[default]
    Prefix,
    RegularExpression,
    Exact,
}

/// A match of an HTTPRoute or GRPCRoute.
pub trait Match: Default {
    /// Translates the match in this field. Invalid conditions add to `faults`, and are left out.
    fn conditions(&self, field: &str, faults: &mut Vec<RouteFault>) -> Conditions;
}

impl Match for HttpMatch {
    fn conditions(&self, field: &str, faults: &mut Vec<RouteFault>) -> Conditions {
        let mut conditions = Conditions::default();
        let earlier_faults = faults.len();

        if let Err(message) = conditions.add_path(&self.path) {
            faults.push(unsupported(format!("{field}.path"), message));
            let written = self.path.value.as_deref().unwrap_or_default();
            let prefix = RequiredTexts::of(written).prefix;
            let start = normalize(&format!("/{prefix}")).into_owned();
            conditions
                .terms
                .push(format!("http.path ^= {}", quoted(&start)));
            conditions.path_length = start.trim_end_matches('/').len();
        }

        match self.method.as_deref() {
            None => {}
            Some(method) if METHODS.contains(&method) => {
                conditions
                    .terms
                    .push(format!("http.method == {}", quoted(method)));
                conditions.method_length = 1;
            }
            Some(_) => {
                let message = format!("expected one of: {}", METHODS.join(", "));
                faults.push(unsupported(format!("{field}.method"), message));
            }
        }

        conditions.add_headers(field, &self.headers, faults);
        for (index, parameter) in first_of_each(&self.query_params, str::eq) {
            match parameter_term(parameter) {
                Ok(term) => {
                    conditions.terms.push(term);
                    conditions.parameters += 1;
                }
                Err(message) => {
                    faults.push(unsupported(
                        format!("{field}.queryParams[{index}]"),
                        message,
                    ));
                }
            }
        }

        conditions.is_approximate = faults.len() > earlier_faults;
        conditions
    }
}

impl Match for GrpcMatch {
    fn conditions(&self, field: &str, faults: &mut Vec<RouteFault>) -> Conditions {
        let mut conditions = Conditions::default();
        let earlier_faults = faults.len();

        let (service, method) = (&*self.method.service, &*self.method.method);
        match call_term(self.method.r#type.as_deref(), service, method) {
            Ok(term) => {
                conditions.terms.push(term);
                conditions.path_length = service.len();
                conditions.method_length = method.len();
            }
            Err(message) => {
                faults.push(unsupported(format!("{field}.method"), message));
                conditions.terms.push(r#"http.path ^= "/""#.to_owned());
            }
        }

        conditions.add_headers(field, &self.headers, faults);
        conditions.is_approximate = faults.len() > earlier_faults;
        conditions
    }
}

impl Conditions {
    pub fn expression(&self, audience: &Audience, is_grpc: bool) -> String {
        let for_any_host = self.expression_for_any_host(is_grpc);
        match audience.host_condition() {
            Some(hosts) if for_any_host.is_empty() => hosts,
            Some(hosts) => format!("{hosts} && {for_any_host}"),
            None => for_any_host,
        }
    }

    pub fn expression_for_any_host(&self, is_grpc: bool) -> String {
        let mut terms = self.terms.clone();
        if is_grpc {
            // Other requests are left to the HTTPRoutes of the same host.
            terms.push(r#"http.headers.content_type ^= "application/grpc""#.to_owned());
        }
        terms.join(" && ")
    }

    /// Gateway API's order of precedence, as a number of 44 bits. A route's priority can have 46.
    pub fn priority(&self, audience: &Audience, is_grpc: bool) -> u64 {
        // Each part has its value and its number of bits. The most important comes first.
        let parts = [
            (usize::from(audience.host_rank), 8),
            (usize::from(is_grpc), 1),
            (self.path_type as usize, 2),
            (self.path_length, 11),
            (self.method_length, 11),
            (self.headers, 5),
            (self.parameters, 5),
            (usize::from(!self.is_approximate), 1),
        ];

        let mut priority = 0;
        for (value, bits) in parts {
            priority = (priority << bits) | (value as u64).min((1 << bits) - 1);
        }
        priority
    }

    /// Conditions that only have the prefix, or else match all paths.
    pub fn approximation(&self) -> Self {
        let path = PathMatch {
            r#type: None,
            value: self.prefix.clone(),
        };
        let only_prefix = HttpMatch {
            path,
            ..HttpMatch::default()
        };
        Self {
            is_approximate: true,
            ..only_prefix.conditions("", &mut Vec::new())
        }
    }

    fn add_path(&mut self, path: &PathMatch) -> Result<(), String> {
        let written = path.value.as_deref().unwrap_or("/");
        let path_type = path.r#type.as_deref().unwrap_or(PATH_PREFIX);

        if path_type == REGULAR_EXPRESSION {
            let pattern = checked_pattern(written)?;
            // The literal start lets the router skip the pattern for most requests.
            let start = quoted(&RequiredTexts::of(pattern).prefix);
            let pattern = quoted(&format!("^(?:{pattern})"));
            self.terms
                .push(format!("http.path ^= {start} && http.path ~ {pattern}"));
            self.path_type = PathPrecedence::RegularExpression;
            self.path_length = written.len();
            return Ok(());
        }

        if !written.starts_with('/') {
            return Err("the value must start with '/'".to_owned());
        }
        let normal = normalize(written);
        let term = match (path_type, normal.trim_end_matches('/')) {
            (EXACT, _) => {
                self.path_type = PathPrecedence::Exact;
                format!("http.path == {}", quoted(&normal))
            }
            (PATH_PREFIX, "") => r#"http.path ^= "/""#.to_owned(),
            (PATH_PREFIX, base) => {
                self.path_length = base.len();
                let (itself, below) = (quoted(base), quoted(&format!("{base}/")));
                format!("(http.path == {itself} || http.path ^= {below})")
            }
            _ => return Err(format!("the type '{path_type}' is unknown")),
        };

        self.terms.push(term);
        self.prefix = (path_type == PATH_PREFIX).then(|| written.to_owned());
        Ok(())
    }

    fn add_headers(&mut self, field: &str, headers: &[ValueMatch], faults: &mut Vec<RouteFault>) {
        for (index, header) in first_of_each(headers, str::eq_ignore_ascii_case) {
            match header_term(header) {
                Ok(term) => {
                    self.terms.push(term);
                    self.headers += 1;
                }
                Err(message) => {
                    faults.push(unsupported(format!("{field}.headers[{index}]"), message));
                }
            }
        }
    }
}

/// The conditions with their indexes. Gateway API says to ignore those that repeat a name.
fn first_of_each(
    conditions: &[ValueMatch],
    is_same: fn(&str, &str) -> bool,
) -> impl Iterator<Item = (usize, &ValueMatch)> {
    conditions.iter().enumerate().filter(move |(index, own)| {
        let mut earlier = conditions[..*index].iter();
        !earlier.any(|earlier| is_same(&earlier.name, &own.name))
    })
}

fn header_term(header: &ValueMatch) -> Result<String, String> {
    let name = header.name.to_ascii_lowercase().replace('-', "_");
    if !is_identifier(&name) {
        return Err("the name may only have letters, digits, '-' and '_'".to_owned());
    }
    comparison(&format!("http.headers.{name}"), header)
}

fn parameter_term(parameter: &ValueMatch) -> Result<String, String> {
    let ValueMatch { name, value, .. } = parameter;
    if is_identifier(name) {
        return comparison(&format!("http.queries.{name}"), parameter);
    }

    // Other names, such as `api-version`, can't be part of a field's name.
    if parameter.r#type.as_deref().unwrap_or(EXACT) != EXACT {
        return Err("only Exact can match a name with other than letters, digits and '_'".into());
    }
    let pair = quoted(&format!("{name}={value}"));
    Ok(format!("any(http.query_pairs) == {pair}"))
}

fn is_identifier(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Compares a field that a request can have several times. One of its values must match.
fn comparison(field: &str, wanted: &ValueMatch) -> Result<String, String> {
    match wanted.r#type.as_deref().unwrap_or(EXACT) {
        EXACT => Ok(format!("any({field}) == {}", quoted(&wanted.value))),
        REGULAR_EXPRESSION => {
            let pattern = quoted(checked_pattern(&wanted.value)?);
            Ok(format!("any({field}) ~ {pattern}"))
        }
        other => Err(format!("the type '{other}' is unknown")),
    }
}

/// The condition for the path of a gRPC call, which is `/service/method`.
fn call_term(match_type: Option<&str>, service: &str, method: &str) -> Result<String, String> {
    match (match_type.unwrap_or(EXACT), service, method) {
        (EXACT, "", "") => Ok(r#"http.path ^= "/""#.to_owned()),
        (EXACT, "", _) => Ok(format!("http.path =^ {}", quoted(&format!("/{method}")))),
        (EXACT, _, "") => Ok(format!("http.path ^= {}", quoted(&format!("/{service}/")))),
        (EXACT, ..) => {
            let path = format!("/{service}/{method}");
            Ok(format!("http.path == {}", quoted(&path)))
        }
        (REGULAR_EXPRESSION, ..) => {
            let pattern = format!(
                "^/{}/{}$",
                segment_pattern(service)?,
                segment_pattern(method)?
            );
            Ok(format!("http.path ~ {}", quoted(&pattern)))
        }
        (other, ..) => Err(format!("the type '{other}' is unknown")),
    }
}

/// A pattern for a whole segment. Anchors would keep it from matching within the path.
fn segment_pattern(written: &str) -> Result<String, String> {
    let pattern = written.strip_prefix('^').unwrap_or(written);
    match pattern.strip_suffix('$').unwrap_or(pattern) {
        "" => Ok("[^/]+".to_owned()),
        pattern => Ok(format!("(?:{})", checked_pattern(pattern)?)),
    }
}

/// A pattern that is valid by itself can't escape from the group that it is put into.
fn checked_pattern(pattern: &str) -> Result<&str, String> {
    match pattern_error(pattern) {
        Some(error) => Err(format!("invalid regular expression: {error}")),
        None => Ok(pattern),
    }
}

/// A text as a literal of the expression language.
pub fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
}

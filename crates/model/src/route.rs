//! Routes: match requests to services.

use std::collections::BTreeMap;

use schema::check::Condition;
use schema::record::Subschema;
use schema::text::percent_encoded;
use schema::types::{ForeignKey, HeaderName, Id, IpOrCidr, Set, Tags, UtfName, WildcardHost};
use schema::{Check, Entity, Field, FieldType, Object, ValidationContext, Value, Violations};
use serde::Deserialize;
use troop_http::path::normalize;

use super::expression;
use super::listener::LISTENERS;
use super::regex::{needs_pcre, pattern_error, patterns_error, unsupported_feature};
use super::route_regex::{RouteRegex, of_same_size};

/// The feature of nodes with the expressions router, named after the setting that enables it.
pub const EXPRESSIONS: &str = "router_flavor = expressions";
/// The feature of nodes with the traditional router, which has PCRE's patterns and no expressions.
pub const TRADITIONAL: &str = "traditional";

/// A rule by which requests are matched to a service.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "routes",
    endpoint_key = "name",
    selects_subschema("protocols", "unknown type: %s", of_protocol)
)]
#[record(
    check(Check::conditional_error(
        "protocols",
        Condition::Elements(schema::Rule::NotOneOf(["grpcs", "https", "tls",
            "tls_passthrough"].map(Value::from).to_vec())),
        "snis",
        Condition::Empty,
        "'snis' can only be set when 'protocols' is 'grpcs', 'https', 'tls' or 'tls_passthrough'",
    )),
    check(Check::custom(&["path_handling"], check_pairs)),
    check(Check::contextual(
        &["id", "protocols", "snis", "sources", "destinations", "methods", "hosts", "paths",
            "headers", "expression", "regex_priority", "priority"],
        check_for_router,
    )),
)]
#[record(important(&["name", "expression", "methods", "hosts", "paths", "service", "tags"]))]
pub struct Route {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    /// A unique name, which you can use instead of the ID.
    #[field(unique)]
    pub name: Option<UtfName>,
    /// The protocols that clients may use.
    #[field(default = ["http", "https"], len_min(1), exclusive(EXCLUSIVE), elements(protocol))]
    pub protocols: Set<String>,
    /// The response to plain HTTP if the route only allows HTTPS. All but 426 redirect.
    #[field(default = 426, one_of(&[426, 301, 302, 307, 308]))]
    pub https_redirect_status_code: u16,
    /// Whether to remove the matched prefix: with `/orders`, the service gets `/orders/7` as `/7`.
    #[field(default = true)]
    pub strip_path: bool,
    /// Whether to send the client's Host header, instead of the service's host.
    #[field(default = false)]
    pub preserve_host: bool,
    /// Whether to enable request body buffering.
    #[field(default = true)]
    pub request_buffering: bool,
    /// Whether to enable response body buffering or not.
    #[field(default = true)]
    pub response_buffering: bool,
    pub tags: Option<Tags>,
    /// Where matching requests are sent.
    #[field(parent("services"))]
    pub service: Option<ForeignKey>,
    /// The server name in the TLS handshake must be one of these.
    #[field(elements(|_| WildcardHost::field()))]
    pub snis: Option<Set<String>>,
    /// A set of sources, each of which is a record with at least one of 'ip' or 'port'.
    pub sources: Option<Set<AddressAndPort>>,
    /// A set of destinations, each of which is a record with at least one of 'ip' or 'port'.
    pub destinations: Option<Set<AddressAndPort>>,
    /// The request's method must be one of these. Without any, all methods match.
    #[field(elements(|_| schema::types::Method::field()))]
    pub methods: Option<Set<String>>,
    /// The request's host must be one of these, such as `example.com`, `*.example.com` or
    /// `example.*`. Without any, all hosts match.
    #[field(elements(route_host), cost(at_most::<10_000>))]
    pub hosts: Option<Vec<String>>,
    /// The request's path must start with one of these, such as `/orders`. Regular expressions
    /// start with `~`, such as `~/orders/[0-9]+$`. Without any, all paths match.
    #[field(elements(route_path), cost(check_paths), separated_before(is_path))]
    pub paths: Option<Vec<String>>,
    /// The request must have each of these headers, with one of its values. Case doesn't matter.
    #[field(keys(header), cost(check_headers))]
    pub headers: Option<BTreeMap<String, Vec<String>>>,
    /// If several regular expressions match, the highest number wins.
    #[field(default = 0)]
    pub regex_priority: Option<i64>,
    /// Controls how the Service path, Route path and requested path are combined when sending a
    /// request to the upstream.
    #[field(default = "v0", one_of(&["v0", "v1"]))]
    pub path_handling: Option<String>,
    /// The route expression.
    #[field(feature(EXPRESSIONS))]
    #[serde(default)]
    pub expression: Option<String>,
    /// A number used to specify the matching order for expression routes. The higher the
    /// `priority`, the sooner an route will be evaluated. This field is ignored unless `expression`
    /// field is set.
    #[field(feature(EXPRESSIONS), default = 0, between(0, 70368744177663))]
    #[serde(default)]
    pub priority: u64,
    /// The names of the listeners on which the route matches. Without this field, it matches on
    /// `proxy_listen` or `stream_listen` instead.
    #[field(feature(LISTENERS), len_min(1), comma_separated, cost(at_most::<1_000>))]
    #[serde(default)]
    pub listeners: Option<Set<String>>,
}

impl Route {
    /// Whether it is for HTTP or gRPC.
    pub fn is_http(&self) -> bool {
        let mut protocols = self.protocols.iter();
        protocols.any(|protocol| matches!(protocol.as_str(), "http" | "https" | "grpc" | "grpcs"))
    }
}

/// An address, a port or both, of one end of a connection.
#[derive(Clone, Debug, Deserialize, PartialEq, schema::Record)]
#[record(check(Check::at_least_one_of(&["ip", "port"])))]
pub struct AddressAndPort {
    pub ip: Option<IpOrCidr>,
    /// An integer representing a port number between 0 and 65535, inclusive.
    #[field(between(0, 65535))]
    pub port: Option<u16>,
}

const PROTOCOLS: &[&str] = &[
    "grpc",
    "grpcs",
    "http",
    "https",
    "tcp",
    "tls",
    "tls_passthrough",
    "udp",
];
const EXCLUSIVE: &[&[&str]] = &[
    &["http", "https"],
    &["tcp", "tls", "udp"],
    &["tls_passthrough"],
    &["grpc", "grpcs"],
];

/// The additional schema for routes with a protocol.
fn of_protocol(protocol: &str, context: &ValidationContext) -> Option<Subschema> {
    let expressions = context.has(EXPRESSIONS);
    let connections: &[&str] = if expressions {
        &[]
    } else {
        &["sources", "destinations"]
    };
    let fields: Vec<&str> = match protocol {
        "http" | "https" => connections.to_vec(),
        "grpc" | "grpcs" => [&["methods"], connections].concat(),
        "tcp" | "tls" | "tls_passthrough" | "udp" => vec!["methods", "hosts", "paths", "headers"],
        _ => return None,
    };
    let own = &<Route as schema::RecordType>::record().fields;
    let mut fields: Vec<Field> = own
        .iter()
        .filter(|field| fields.contains(&field.name))
        .map(|f| {
            f.clone()
                .equals(Value::Null)
                .error(field_error(f.name, protocol))
        })
        .collect();
    let checks = match protocol {
        "http" | "https" => vec![one_of(
            "https",
            "http",
            &["methods", "hosts", "headers", "paths"],
        )],
        "grpc" | "grpcs" => {
            let strip_path = bool::field()
                .named("strip_path")
                .default(false.into())
                .not_equals(true);
            fields.push(
                strip_path.error("cannot set 'strip_path' when 'protocols' is 'grpc' or 'grpcs'"),
            );
            vec![one_of("grpcs", "grpc", &["hosts", "headers", "paths"])]
        }
        _ => vec![
            stream(
                &["tcp", "tls", "udp"],
                &["sources", "destinations", "snis", "expression"],
                "must set one of %s when 'protocols' is 'tcp', 'tls' or 'udp'",
            ),
            stream(
                &["tls_passthrough"],
                &["snis", "expression"],
                "must set snis when 'protocols' is 'tls_passthrough'",
            ),
        ],
    };
    Some(Subschema {
        config: None,
        fields,
        checks,
    })
}

/// The error for a field that routes with this protocol cannot have.
fn field_error(field: &str, protocol: &str) -> &'static str {
    match (field, protocol) {
        ("sources", "http" | "https") => {
            "cannot set 'sources' when 'protocols' is 'http' or 'https'"
        }
        ("destinations", "http" | "https") => {
            "cannot set 'destinations' when 'protocols' is 'http' or 'https'"
        }
        ("sources", "grpc" | "grpcs") => {
            "cannot set 'sources' when 'protocols' is 'grpc' or 'grpcs'"
        }
        ("destinations", "grpc" | "grpcs") => {
            "cannot set 'destinations' when 'protocols' is 'grpc' or 'grpcs'"
        }
        ("methods", "grpc" | "grpcs") => {
            "cannot set 'methods' when 'protocols' is 'grpc' or 'grpcs'"
        }
        ("methods", ..) => {
            "cannot set 'methods' when 'protocols' is 'tcp', 'tls', 'tls_passthrough' or 'udp'"
        }
        ("hosts", ..) => {
            "cannot set 'hosts' when 'protocols' is 'tcp', 'tls', 'tls_passthrough' or 'udp'"
        }
        ("paths", ..) => {
            "cannot set 'paths' when 'protocols' is 'tcp', 'tls', 'tls_passthrough' or 'udp'"
        }
        _ => "cannot set 'headers' when 'protocols' is 'tcp', 'tls', 'tls_passthrough' or 'udp'",
    }
}

/// Requires one of the fields. Secure protocols also accept SNIs.
fn one_of(secure: &'static str, plain: &'static str, fields: &[&'static str]) -> Check {
    let (error, or_error) = match plain {
        "http" => (
            "must set one of %s when 'protocols' is 'https'",
            "must set one of %s when 'protocols' is 'http'",
        ),
        _ => (
            "must set one of %s when 'protocols' is 'grpcs'",
            "must set one of %s when 'protocols' is 'grpc'",
        ),
    };
    Check::ConditionalAtLeastOneOf {
        when: "protocols",
        is: Condition::contains(secure),
        then: [fields, &["snis", "expression"]].concat(),
        error,
        or: Some((
            Condition::contains(plain),
            [fields, &["expression"]].concat(),
            or_error,
        )),
    }
}

fn stream(protocols: &[&'static str], fields: &[&'static str], error: &'static str) -> Check {
    let protocols = protocols.iter().copied().map(Value::from).collect();
    let is = Condition::Elements(schema::Rule::OneOf(protocols));
    Check::ConditionalAtLeastOneOf {
        when: "protocols",
        is,
        then: fields.to_vec(),
        error,
        or: None,
    }
}

fn protocol(element: Field) -> Field {
    element
        .doc("A string representing a protocol, such as HTTP or HTTPS.")
        .one_of(PROTOCOLS)
}

/// Adds the rules for one of `hosts`.
pub fn route_host(element: Field) -> Field {
    element
        .match_all(&[(
            "^[^*]*%*?[^*]*$",
            "invalid wildcard: must have at most one wildcard",
        )])
        .match_any(
            &["^%*%.", "%.%*$", "^[^*]*$"],
            "invalid wildcard: must be placed at leftmost or rightmost label",
        )
        .check("host_with_wildcards", |value| {
            let host = value.as_str().unwrap_or_default().replace('*', "abc");
            schema::host::HostPort::parse(&host).map(drop)
        })
}

/// In `/a,/b`, another path follows the comma. In `/a,b`, more of the same does.
fn is_path(after_comma: &str) -> bool {
    after_comma.trim_start().starts_with(['/', '~'])
}

/// Adds the rules for one of `paths`.
pub fn route_path(element: Field) -> Field {
    element
        .doc(
            "A string representing a router path. It must start with a forward slash ('/') for a \
             fixed path, or the sequence '~/' for a regex path. It must not have empty segments.",
        )
        .match_any(
            &["^/", "^~/"],
            "should start with: / (fixed path) or ~/ (regex path)",
        )
        .match_none(&[("//", "must not have empty segments")])
        .check("router_path", |value| {
            check_path(value.as_str().unwrap_or_default())
        })
}

fn header(_: Field) -> Field {
    HeaderName::field().match_none(&[(
        "^[Hh][Oo][Ss][Tt]$",
        "cannot contain 'host' header, which must be specified in the 'hosts' attribute",
    )])
}

/// The router has an entry for each combination of host and path.
const MAX_PAIRS: usize = 100_000;

fn at_most<const N: usize>(list: &Value) -> Result<(), String> {
    if list.as_array().is_none_or(|list| list.len() <= N) {
        Ok(())
    } else {
        Err(format!("length must be at most {N}"))
    }
}

fn check_pairs(route: &Object) -> Result<(), Violations> {
    let [hosts, paths] = ["hosts", "paths"].map(|name| {
        let list = route.get(name).and_then(Value::as_array);
        list.map_or(1, Vec::len)
    });
    if hosts.saturating_mul(paths) <= MAX_PAIRS {
        return Ok(());
    }
    Err(Violations::entity(format!(
        "'hosts' and 'paths' make more than {MAX_PAIRS} pairs; use several routes"
    )))
}

/// Checks the total cost of paths, which must be valid.
fn check_paths(paths: &Value) -> Result<(), String> {
    at_most::<10_000>(paths)?;
    check_size(patterns(paths, "~"))
}

fn check_headers(headers: &Value) -> Result<(), String> {
    check_size(header_patterns(headers))
}

/// The regular expressions in a list, which start with `mark`.
fn patterns<'a>(list: &'a Value, mark: &'static str) -> impl Iterator<Item = &'a str> {
    let values = list.as_array().into_iter().flatten();
    values.filter_map(move |value| value.as_str()?.strip_prefix(mark))
}

fn header_patterns(headers: &Value) -> impl Iterator<Item = &str> {
    let lists = headers.as_object().into_iter().flat_map(Object::values);
    lists.flat_map(|values| patterns(values, "~*"))
}

fn check_size<'a>(patterns: impl Iterator<Item = &'a str>) -> Result<(), String> {
    let patterns = Vec::from_iter(patterns.map(of_same_size));
    patterns_error(patterns.iter().map(String::as_str)).map_or(Ok(()), Err)
}

/// Checks what depends on `router_flavor`.
fn check_for_router(route: &Object, context: &ValidationContext) -> Result<(), Violations> {
    if !context.has(TRADITIONAL) {
        let [paths, headers] = ["paths", "headers"].map(|name| route.get(name).unwrap_or_default());
        if let Some(error) = patterns(paths, "~").find_map(needs_pcre) {
            return Err(Violations::field("paths", error));
        }
        if let Some(error) = header_patterns(headers).find_map(unsupported_feature) {
            return Err(Violations::field("headers", error));
        }
    }
    check_expression(route, context)
}

fn check_path(path: &str) -> Result<(), String> {
    if let Some(pattern) = path.strip_prefix('~') {
        if RouteRegex::is_valid(pattern) {
            return Ok(());
        }
        let error = pattern_error(&of_same_size(pattern)).or_else(|| pattern_error(pattern));
        let error = error.unwrap_or_default();
        return Err(format!(
            "invalid regex: '{pattern}' (PCRE returned: {error})"
        ));
    }
    percent_encoded(path)?;
    let normal = normalize(path);
    if normal == path {
        return Ok(());
    }
    Err(format!(
        "non-normalized path, consider use '{normal}' instead"
    ))
}

/// Checks that the expression compiles and is not combined with other conditions.
fn check_expression(route: &Object, context: &ValidationContext) -> Result<(), Violations> {
    let classic = [
        "methods",
        "hosts",
        "paths",
        "headers",
        "snis",
        "sources",
        "destinations",
    ]
    .into_iter()
    .any(|name| match route.get(name) {
        None | Some(Value::Null) => false,
        Some(Value::Array(list)) => !list.is_empty(),
        Some(Value::Object(table)) => !table.is_empty(),
        Some(_) => true,
    });
    let [priority, regex_priority] =
        ["priority", "regex_priority"].map(|name| route.get(name).and_then(Value::as_i64));
    let Some(expression) = route.get("expression").and_then(Value::as_str) else {
        if classic && priority.is_some_and(|priority| priority != 0) {
            return invalid_expression(
                "cannot set 'priority' with 'methods', 'hosts', 'paths', 'headers', 'snis', \
                    'sources' or 'destinations' simultaneously",
            );
        }
        return Ok(());
    };
    if classic {
        return invalid_expression(
            "cannot set 'expression' with 'methods', 'hosts', 'paths', 'headers', 'snis', \
                'sources' or 'destinations' simultaneously",
        );
    }
    if regex_priority.is_some_and(|priority| priority != 0) {
        return invalid_expression("cannot set 'regex_priority' with 'expression' simultaneously");
    }
    if context.has(TRADITIONAL) && !context.has(EXPRESSIONS) {
        return Ok(());
    }
    let first = route
        .get("protocols")
        .and_then(|p| p.get(0))
        .and_then(Value::as_str)
        .unwrap_or_default();
    let fields = if matches!(first, "tcp" | "tls" | "tls_passthrough" | "udp") {
        expression::stream()
    } else {
        expression::http()
    };
    match expression::check(expression, fields) {
        Ok(()) => Ok(()),
        Err(error) => invalid_expression(&error),
    }
}

fn invalid_expression(why: &str) -> Result<(), Violations> {
    Err(Violations::entity(format!(
        "Router Expression failed validation: {why}"
    )))
}

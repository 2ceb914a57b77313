//! Which annotations there are, and the fields of entities that they set.

use schema::{Value, closest, json};
use troop_snapshot::weighted_routes::{SPLIT_TAG, WEIGHT_TAG};

use super::nginx;
use crate::objects::prefixes;
use crate::problem::Fault;
use crate::{ENDPOINTS_TAG, Kind, OWNER_TAG, Object, Reason};

const PREFIX: &str = "konghq.com/";
pub const PLUGINS: &str = "konghq.com/plugins";
pub const REWRITE: &str = "konghq.com/rewrite";
pub const REGEX_PREFIX: &str = "konghq.com/regex-prefix";
pub const REGEX_PRIORITY: &str = "konghq.com/regex-priority";
pub const HOST_ALIASES: &str = "konghq.com/host-aliases";
pub const HOST_HEADER: &str = "konghq.com/host-header";
pub const CLIENT_CERTIFICATE: &str = "konghq.com/client-cert";
pub const CA_CERTIFICATES: &str = "konghq.com/ca-certificates-secrets";
pub const UPSTREAM_POLICY: &str = "konghq.com/upstream-policy";
pub const SERVICE_UPSTREAM: &str = "ingress.kubernetes.io/service-upstream";
pub const TAGS: &str = "konghq.com/tags";
const HEADERS: &str = "konghq.com/headers.";
const HEADERS_SEPARATOR: &str = "konghq.com/headers-separator";
const FORCE_SSL_REDIRECT: &str = "ingress.kubernetes.io/force-ssl-redirect";
/// Tells Kong's operator not to deploy pods for a Gateway, which Troop never does anyway.
const UNMANAGED: &str = "konghq.com/gatewayclass-unmanaged";

/// How the text of an annotation becomes a value.
#[derive(Clone, Copy)]
enum Format {
    Text,
    Flag,
    Number,
    List,
}

/// The annotations of an Ingress that set the route's field of the same name.
const ROUTE_FIELDS: &[(&str, Format)] = &[
    ("konghq.com/https-redirect-status-code", Format::Number),
    ("konghq.com/methods", Format::List),
    ("konghq.com/path-handling", Format::Text),
    ("konghq.com/preserve-host", Format::Flag),
    ("konghq.com/protocols", Format::List),
    (REGEX_PRIORITY, Format::Number),
    ("konghq.com/request-buffering", Format::Flag),
    ("konghq.com/response-buffering", Format::Flag),
    ("konghq.com/snis", Format::List),
    ("konghq.com/strip-path", Format::Flag),
];

/// The annotations that HTTPRoutes and GRPCRoutes share with Ingresses.
const OF_REQUEST_ROUTES: &[&str] = &[
    PLUGINS,
    FORCE_SSL_REDIRECT,
    "konghq.com/https-redirect-status-code",
    "konghq.com/preserve-host",
    "konghq.com/protocols",
    "konghq.com/request-buffering",
    "konghq.com/response-buffering",
    "konghq.com/strip-path",
];

/// The annotations of a Service that set the service's field of the same name.
const SERVICE_FIELDS: &[(&str, Format)] = &[
    ("konghq.com/connect-timeout", Format::Number),
    ("konghq.com/path", Format::Text),
    ("konghq.com/protocol", Format::Text),
    ("konghq.com/read-timeout", Format::Number),
    ("konghq.com/retries", Format::Number),
    ("konghq.com/tls-verify", Format::Flag),
    ("konghq.com/tls-verify-depth", Format::Number),
    ("konghq.com/write-timeout", Format::Number),
];

/// Parts of the names of other controllers' annotations that may restrict access.
const RESTRICTIONS: &[&str] = &[
    // These ask who the client is.
    "auth",
    "client-ca",
    "jwt",
    "oidc",
    // These limit where requests come from, or what they look like.
    "allow-list",
    "allow-methods",
    "allowed",
    "allowlist",
    "blacklist",
    "block-methods",
    "blocklist",
    "cidr",
    "conditions.",
    "csrf",
    "deny",
    "prefix-list",
    "security-group",
    "whitelist",
    // These are rate limits and firewalls.
    "app-protect",
    "limit-connections",
    "limit-r",
    "modsecurity",
    "owasp",
    "rate-limit",
    "ratelimit",
    "waf",
    // These contain or name more configuration, which could be anything, such as `deny all`.
    "config-backend",
    "middleware",
    "plugin-config",
    "policies",
    "skipper-",
    "snippet",
    "tls.options",
];

/// The annotations that objects of a kind can have, except for `konghq.com/headers.*`.
fn supported(kind: Kind) -> impl Iterator<Item = &'static str> {
    let (fields, others): (&[(&str, Format)], &[&str]) = match kind {
        Kind::Ingress => (
            ROUTE_FIELDS,
            &[
                PLUGINS,
                REWRITE,
                REGEX_PREFIX,
                HOST_ALIASES,
                HEADERS_SEPARATOR,
                FORCE_SSL_REDIRECT,
            ],
        ),
        Kind::Service => (
            SERVICE_FIELDS,
            &[
                PLUGINS,
                HOST_HEADER,
                CLIENT_CERTIFICATE,
                CA_CERTIFICATES,
                UPSTREAM_POLICY,
                SERVICE_UPSTREAM,
            ],
        ),
        Kind::HttpRoute | Kind::GrpcRoute => (&[], OF_REQUEST_ROUTES),
        Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => (&[], &[PLUGINS]),
        Kind::KongConsumer | Kind::KongConsumerGroup => (&[], &[PLUGINS]),
        Kind::GatewayClass | Kind::Gateway => (&[], &[UNMANAGED]),
        _ => (&[], &[]),
    };
    let fields = fields.iter().map(|(name, _)| *name);
    fields.chain(others.iter().copied()).chain([TAGS])
}

/// The field of an object that holds an annotation.
pub fn field(annotation: &str) -> String {
    format!("metadata.annotations[{annotation}]")
}

/// The annotation that sets a field of a route or service, as a field of its object.
pub fn field_for(entity_field: &str) -> String {
    let name = entity_field.split('.').next().unwrap_or_default();
    match name {
        "" => "metadata.annotations".to_owned(),
        "client_certificate" => field(CLIENT_CERTIFICATE),
        "ca_certificates" => field(CA_CERTIFICATES),
        "headers" => field(&format!("{HEADERS}*")),
        name => field(&format!("{PREFIX}{}", name.replace('_', "-"))),
    }
}

/// The values of an annotation that are separated by commas.
pub fn list<'o>(object: &'o Object, annotation: &str) -> Vec<&'o str> {
    split(object.annotation(annotation).unwrap_or_default(), ",")
}

/// The distinct values in a text, in their order.
fn split<'t>(text: &'t str, separator: &str) -> Vec<&'t str> {
    let mut seen = ahash::AHashSet::new();
    let values = text.split(separator).map(str::trim);
    values
        .filter(|value| !value.is_empty() && seen.insert(*value))
        .collect()
}

/// The tags that an object asks for, without those that it can't have.
pub fn tags(object: &Object) -> Vec<&str> {
    let mut tags = list(object, TAGS);
    tags.retain(|tag| is_usable_tag(tag));
    tags
}

fn is_usable_tag(tag: &str) -> bool {
    // With the tags of a split, a route could take a share of another namespace's requests.
    let reserved = [OWNER_TAG, ENDPOINTS_TAG, WEIGHT_TAG, SPLIT_TAG];
    !reserved.iter().any(|start| tag.starts_with(start))
        && !tag.contains(|c: char| c == '/' || c.is_ascii_control())
}

/// Finds the annotations that Troop doesn't follow. Those that may be meant to restrict access are
/// errors, and the others are warnings.
pub fn faults_in_names(object: &Object, follows_nginx: bool) -> Vec<Fault> {
    let kind = object.id.kind;
    let mut faults = Vec::new();

    for (name, value) in &object.annotations {
        let is_header = kind == Kind::Ingress && name.starts_with(HEADERS);
        if is_header || supported(kind).any(|known| known == name) {
            continue;
        }
        let found = if prefixes::is_for_kong(name) {
            Some(unknown_kong_annotation(kind, name))
        } else if kind == Kind::Ingress {
            foreign_annotation(name, value, follows_nginx)
        } else {
            None
        };
        faults.extend(found.map(|(reason, message)| Fault::new(field(name), reason, message)));
    }

    for (name, value) in &object.labels {
        faults.extend(misplaced_annotation(object, name, value));
    }

    for tag in list(object, TAGS) {
        if !is_usable_tag(tag) {
            let message = format!("the tag '{tag}' is reserved or invalid");
            faults.push(Fault::new(field(TAGS), Reason::Ignored, message));
        }
    }
    faults
}

fn unknown_kong_annotation(kind: Kind, name: &str) -> (Reason, String) {
    let is_for = |kind| supported(kind).any(|known| known == name);
    let short_name = name.rsplit('/').next().unwrap_or(name);
    let short_names = supported(kind).filter_map(|known| known.strip_prefix(PREFIX));
    let similar = closest(short_name, short_names);

    let means_plugins = means_plugins(name);
    if means_plugins && supported(kind).any(|known| known == PLUGINS) {
        let message = format!("unknown annotation; did you mean '{PLUGINS}'?");
        return (Reason::Invalid, message);
    }
    if means_plugins && matches!(kind, Kind::GatewayClass | Kind::Gateway | Kind::ListenerSet) {
        let message = "not supported here; put it on the routes, or use a global plugin".to_owned();
        return (Reason::Unsupported, message);
    }
    let is_condition = name.starts_with(HEADERS) || matches!(short_name, "methods" | "snis");
    if kind.is_route() && is_condition {
        let message = "not supported here; put the condition into the route's spec".to_owned();
        return (Reason::Unsupported, message);
    }
    if kind == Kind::Service && name == "konghq.com/ca-certificates-configmaps" {
        let message = format!("not supported; use '{CA_CERTIFICATES}'");
        return (Reason::Unsupported, message);
    }

    let message = match similar {
        _ if name == "konghq.com/override" => {
            "KongIngress is not supported; use annotations and a KongUpstreamPolicy".to_owned()
        }
        _ if is_for(Kind::Ingress) && kind.is_route() => "has no effect on this kind".to_owned(),
        _ if is_for(Kind::Ingress) => "has no effect here; put it on the Ingress".to_owned(),
        _ if is_for(Kind::Service) => "has no effect here; put it on the Service".to_owned(),
        Some(similar) => format!("unknown annotation; did you mean '{PREFIX}{similar}'?"),
        None => "unknown annotation".to_owned(),
    };
    (Reason::Ignored, message)
}

/// Whether a name of Kong's is that of the annotation for plugins, or a misspelling of it.
fn means_plugins(name: &str) -> bool {
    // Without a slash, the word can be anywhere, as in `plugins.konghq.com`.
    let mut words = name.rsplit('/').next().unwrap_or(name).split('.');
    !name.starts_with(HEADERS) && words.any(|word| closest(word, ["plugins"]).is_some())
}

/// Whether an annotation of another controller may restrict access.
fn is_foreign_guard(name: &str, value: &str) -> bool {
    let Some(short_name) = prefixes::of_other_controller(name) else {
        return false;
    };
    let looks_like_one = RESTRICTIONS.iter().any(|part| short_name.contains(part));

    let restricts = if name.starts_with(nginx::PREFIX) {
        // Without its conditions, a canary would get all requests.
        (looks_like_one || short_name == "canary")
            && nginx::concern_of(short_name, value).is_guard()
    } else {
        // CORS only allows more. Pomerium has all its rules in `policy`.
        looks_like_one && !short_name.starts_with("cors-") || short_name == "policy"
    };
    restricts && !matches!(value, "" | "false" | "none")
}

fn is_guard(name: &str, value: &str) -> bool {
    prefixes::is_for_kong(name) && means_plugins(name) || is_foreign_guard(name, value)
}

/// Whether the author of an Ingress may have meant to keep some requests from its paths.
pub fn may_guard(ingress: &Object) -> bool {
    let mut entries = ingress.annotations.iter().chain(&ingress.labels);
    entries.any(|(name, value)| is_guard(name, value))
}

/// Judges an Ingress's annotation that is meant for another controller.
fn foreign_annotation(name: &str, value: &str, follows_nginx: bool) -> Option<(Reason, String)> {
    prefixes::of_other_controller(name)?;
    let of_nginx = name.strip_prefix(nginx::PREFIX);
    if let Some(short_name) = of_nginx.filter(|_| follows_nginx) {
        return nginx::judge(short_name, value);
    }

    let advice = of_nginx.and_then(nginx::advice_on_setting);
    Some(if is_foreign_guard(name, value) {
        let why = advice.unwrap_or("is meant for another controller; replace it with a KongPlugin");
        (
            Reason::Unsupported,
            format!("may restrict access, but {why}"),
        )
    } else {
        let why = advice.unwrap_or("is meant for another controller");
        (Reason::Ignored, format!("has no effect, as it {why}"))
    })
}

/// Judges a label that was probably meant to be an annotation.
fn misplaced_annotation(object: &Object, name: &str, value: &str) -> Option<Fault> {
    let kind = object.id.kind;
    let is_for_kind = |name: &str| supported(kind).any(|known| known == name);
    let is_foreign = prefixes::of_other_controller(name).is_some();
    let can_be_guarded = kind == Kind::Ingress || !is_foreign && is_for_kind(PLUGINS);

    let reason = if object.annotation(name) == Some(value) {
        return None;
    } else if can_be_guarded && is_guard(name, value) {
        Reason::Invalid
    } else if is_for_kind(name) || kind == Kind::Ingress && name.starts_with(nginx::PREFIX) {
        Reason::Ignored
    } else {
        return None;
    };
    let message = "has no effect as a label; move it to metadata.annotations";
    Some(Fault::new(
        format!("metadata.labels[{name}]"),
        reason,
        message,
    ))
}

/// Reads annotations as fields. A value of the wrong type stays a text, which validation rejects.
fn read_fields(object: &Object, table: &[(&str, Format)]) -> schema::Object {
    let mut fields = schema::Object::new();
    for (name, format) in table {
        let text = object.annotation(name).unwrap_or_default().trim();
        if text.is_empty() {
            continue;
        }
        let value = match format {
            Format::Text => None,
            Format::Flag => text.to_lowercase().parse().ok().map(Value::Bool),
            Format::Number => text.parse::<i32>().ok().map(Value::from),
            Format::List => Some(split(text, ",").into()),
        };
        let field = name.trim_start_matches(PREFIX).replace('-', "_");
        fields.insert(field, value.unwrap_or_else(|| text.into()));
    }
    fields
}

/// Troop proxies WebSockets on HTTP routes, for which Kong Enterprise has protocols of their own.
fn without_websocket(protocol: &str) -> &str {
    match protocol {
        "ws" => "http",
        "wss" => "https",
        other => other,
    }
}

/// The fields that the annotations of a Service give its services.
pub fn service_fields(service: &Object) -> schema::Object {
    let mut fields = read_fields(service, SERVICE_FIELDS);
    if let Some(Value::String(protocol)) = fields.get_mut("protocol") {
        *protocol = without_websocket(protocol).to_owned();
        if protocol.starts_with("grpc") {
            fields.remove("path");
        }
    }
    fields.insert("tags".to_owned(), tags(service).into());
    fields
}

/// What the annotations of an Ingress say about its routes.
#[derive(Default)]
pub struct RouteFields {
    /// The fields that decide which requests match, apart from hosts and paths.
    pub conditions: schema::Object,
    /// The fields that decide what happens to those requests.
    pub handling: schema::Object,
}

pub fn route_fields(ingress: &Object) -> RouteFields {
    let mut handling = read_fields(ingress, ROUTE_FIELDS);
    handling.entry("strip_path").or_insert(false.into());
    handling.entry("preserve_host").or_insert(true.into());
    handling.insert("tags".to_owned(), tags(ingress).into());

    let listed = list(ingress, "konghq.com/protocols").into_iter();
    let mut protocols = Vec::from_iter(listed.map(without_websocket));
    // A route can't have both. As in Kong, it gets HTTP, which also carries gRPC.
    let has_http = protocols.iter().any(|name| name.starts_with("http"));
    let forces_tls = ingress.annotation(FORCE_SSL_REDIRECT) == Some("true");
    for protocol in &mut protocols {
        *protocol = match *protocol {
            "http" if forces_tls => "https",
            "grpc" if has_http && forces_tls => "https",
            "grpc" if has_http => "http",
            "grpc" if forces_tls => "grpcs",
            "grpcs" if has_http => "https",
            other => other,
        };
    }
    if forces_tls {
        let status = handling.entry("https_redirect_status_code");
        status.or_insert(302.into());
        if protocols.is_empty() {
            protocols.push("https");
        }
    }
    protocols.sort_unstable();
    protocols.dedup();
    if protocols.iter().any(|name| name.starts_with("grpc")) {
        handling.insert("strip_path".to_owned(), false.into());
    }
    if !protocols.is_empty() {
        handling.insert("protocols".to_owned(), protocols.into());
    }

    let mut conditions = schema::Object::new();
    conditions.extend(handling.remove_entry("snis"));
    if handling.remove("methods").is_some() {
        let listed = list(ingress, "konghq.com/methods").into_iter();
        let mut methods = Vec::from_iter(listed.map(str::to_uppercase));
        methods.sort_unstable();
        methods.dedup();
        conditions.insert("methods".to_owned(), methods.into());
    }
    let separator = ingress.annotation(HEADERS_SEPARATOR);
    let separator = separator.filter(|text| !text.is_empty()).unwrap_or(",");
    for (name, values) in &ingress.annotations {
        if let Some(header) = name.strip_prefix(HEADERS).filter(|_| !values.is_empty()) {
            let headers = conditions.entry("headers").or_insert_with(|| json!({}));
            headers[header] = split(values, separator).into();
        }
    }

    RouteFields {
        conditions,
        handling,
    }
}

/// Converts `konghq.com/rewrite` to a template of `request-transformer`: `$1` stands for a capture
/// of the path, and `\$` for a dollar sign.
pub fn rewrite_template(rewrite: &str) -> Result<String, Fault> {
    let mut template = String::new();
    let mut rest = if rewrite.is_empty() { "/" } else { rewrite };

    while let Some(at) = rest.find(['$', '\\']) {
        let (before, special) = rest.split_at(at);
        template.push_str(before);

        let digits = special[1..].bytes().take_while(u8::is_ascii_digit).count();
        if let Some(after) = special.strip_prefix("\\$") {
            template.push('$');
            rest = after;
        } else if special.starts_with('$') && digits > 0 {
            template.push_str(&format!("$(uri_captures[{}])", &special[1..=digits]));
            rest = &special[digits + 1..];
        } else {
            let message = "expected a number after '$', or '$' after a backslash";
            return Err(Fault::invalid(field(REWRITE), message));
        }
    }
    template.push_str(rest);
    Ok(template)
}

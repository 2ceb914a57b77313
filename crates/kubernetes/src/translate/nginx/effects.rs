//! Turns the values of annotations into configurations of plugins, which validate them later.

use schema::url::Url;
use schema::{Value, json};
use troop_http::syntax::is_token;

use super::table::{ANNOTATIONS, Concern, Handling, changes_nothing};
use super::{NginxAnnotations, field};
use crate::problem::Fault;
use crate::translate::backends::{BackendVariant, SessionCookie};
use crate::{Object, Reason};

/// The plugin that several annotations share, each with its own filters.
pub const FILTERS: &str = "route-filters";

/// The newer and the older name of the allow list.
const ALLOW_LISTS: [&str; 2] = ["allowlist-source-range", "whitelist-source-range"];

const DEFAULT_BURST_MULTIPLIER: u32 = 5;
/// ingress-nginx makes three attempts by default.
const DEFAULT_RETRIES: u32 = 2;
const DEFAULT_COOKIE: &str = "INGRESSCOOKIE";
const DEFAULT_CORS_METHODS: &str = "GET,PUT,POST,DELETE,PATCH,OPTIONS";
const DEFAULT_CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,\
                                    Cache-Control,Content-Type,Range,Authorization";
const DEFAULT_CORS_MAX_AGE: u32 = 1_728_000;
/// The longest timeout that Troop has, in milliseconds.
const MAX_TIMEOUT: u32 = 2_147_483_646;
/// The maximum of a service's `retries`.
const MAX_RETRIES: u32 = 32_767;

/// Reads a group of annotations, of which the Ingress has at least one.
pub type AnnotationReader = fn(NginxAnnotations, &mut NginxEffects) -> PluginOptions;

/// The configuration of the group's plugin. `None` if the group needs no row of its own.
pub type PluginOptions = Result<Option<Value>, Fault>;

/// What the annotations of an Ingress ask for.
#[derive(Default)]
pub struct NginxEffects {
    pub https_redirect: HttpsRedirect,
    pub backend: BackendVariant,
    /// Whether request bodies are sent on as they arrive.
    pub streams_requests: bool,
    /// Whether the Ingress says how large bodies may be, so that no buffer must limit them.
    pub has_body_size: bool,
    pub plugins: Vec<AnnotatedPlugin>,
    /// Filters for [`FILTERS`], each with the name of its annotation.
    pub filters: Vec<(&'static str, Value)>,
    /// Errors and warnings.
    pub faults: Vec<Fault>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum HttpsRedirect {
    Never,
    #[default]
    ForHostsWithTls,
    Always,
}

/// A plugin for each route of an Ingress.
pub struct AnnotatedPlugin {
    pub name: &'static str,
    /// The annotation that its faults are reported for.
    pub annotation: &'static str,
    pub concern: Concern,
    pub config: Value,
}

impl NginxEffects {
    pub fn of(ingress: &Object) -> Self {
        let nginx = NginxAnnotations(ingress);
        let mut effects = Self::default();

        for group in ANNOTATIONS {
            let Handling::Followed { plugin, read, .. } = group.handling else {
                continue;
            };
            let mut names = group.names.iter().copied();
            let Some(annotation) = names.find(|name| nginx.text(name).is_some()) else {
                continue;
            };

            match (read(nginx, &mut effects), plugin) {
                (Ok(Some(config)), Some(name)) => effects.plugins.push(AnnotatedPlugin {
                    name,
                    annotation,
                    concern: group.concern,
                    config,
                }),
                (Ok(_), _) => {}
                (Err(fault), _) => effects.faults.push(fault),
            }
        }

        effects.faults.extend(empty_allow_list(nginx));
        effects
    }

    fn warn(&mut self, name: &str, message: impl Into<String>) {
        self.faults
            .push(Fault::new(field(name), Reason::Ignored, message));
    }

    /// Warns about the other annotations of a group whose main one is missing.
    fn lacks(&mut self, nginx: NginxAnnotations, main: &str) -> PluginOptions {
        let names = super::table::find(main).map(|group| group.names);
        for name in names.unwrap_or_default() {
            if nginx.text(name).is_some() {
                self.warn(
                    name,
                    format!("has no effect without {main}, as in ingress-nginx"),
                );
            }
        }
        Ok(None)
    }
}

fn unsupported(name: &str, message: impl Into<String>) -> Fault {
    Fault::new(field(name), Reason::Unsupported, message)
}

pub fn https_redirect(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let is_forced = nginx.flag("force-ssl-redirect")?;
    effects.https_redirect = match (is_forced, nginx.flag("ssl-redirect")?) {
        (Some(true), _) => HttpsRedirect::Always,
        (_, Some(false)) => HttpsRedirect::Never,
        _ => HttpsRedirect::ForHostsWithTls,
    };
    Ok(None)
}

/// Only validates the annotation, as its effect depends on the host's other Ingresses.
pub fn patterns(nginx: NginxAnnotations, _: &mut NginxEffects) -> PluginOptions {
    nginx.flag("use-regex").map(|_| None)
}

/// Only validates the annotation, as each path gets its own filter.
pub fn rewrite(nginx: NginxAnnotations, _: &mut NginxEffects) -> PluginOptions {
    if nginx
        .text("rewrite-target")
        .is_some_and(|target| target.contains("://"))
    {
        let message = "a URL is not supported; use temporal-redirect";
        return Err(unsupported("rewrite-target", message));
    }
    Ok(None)
}

/// As in ingress-nginx, a temporary redirect comes first, and a status outside of 300 to 308 is
/// replaced with the usual one.
pub fn redirect(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let mut kinds = [("temporal-redirect", 302), ("permanent-redirect", 301)].into_iter();
    let found = kinds.find_map(|(name, status)| {
        let url = nginx.text(name).filter(|url| !changes_nothing(name, url))?;
        Some((name, status, url))
    });
    let Some((name, usual_status, url)) = found else {
        return effects.lacks(nginx, "permanent-redirect");
    };

    let status = nginx.number(&format!("{name}-code"))?;
    let status = status.filter(|status| (300..=308).contains(status));

    // The plugin can only append the request's path to a URL that has none.
    let origin = url.strip_suffix("$request_uri").filter(|origin| {
        let host = origin.split_once("://").map(|(_, host)| host);
        host.is_some_and(|host| !host.contains(['/', '?', '#']))
    });
    let location = origin.unwrap_or(url);
    if location.contains('$') {
        let message = "the only supported variable is $request_uri, directly after the host";
        return Err(unsupported(name, message));
    }

    Ok(Some(json!({
        "location": location,
        "keep_incoming_path": origin.is_some(),
        "status_code": status.unwrap_or(usual_status),
    })))
}

pub fn forwarded_prefix(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    const NAME: &str = "x-forwarded-prefix";

    let prefix = nginx.text(NAME).unwrap_or_default();
    if nginx.text("rewrite-target").is_none() {
        effects.warn(
            NAME,
            "has no effect without rewrite-target, as in ingress-nginx",
        );
    } else if prefix.contains('$') {
        effects.warn(NAME, "has no effect, as it has a variable");
    } else {
        let change = super::snippet::replacement("X-Forwarded-Prefix", prefix);
        effects
            .filters
            .push((NAME, json!({"request_headers": change})));
    }
    Ok(None)
}

pub fn backend_protocol(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let written = nginx.text("backend-protocol").unwrap_or_default();
    let mut known = ["http", "https", "grpc", "grpcs"].into_iter();
    let Some(protocol) = known.find(|protocol| protocol.eq_ignore_ascii_case(written)) else {
        let message = "expected one of: HTTP, HTTPS, GRPC, GRPCS";
        return Err(unsupported("backend-protocol", message));
    };
    effects.backend.protocol = Some(protocol);
    Ok(None)
}

pub fn upstream_host(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let host = nginx.text("upstream-vhost").unwrap_or_default();
    let filter = json!({"request_headers": super::snippet::replacement("Host", host)});
    effects.filters.push(("upstream-vhost", filter));
    Ok(None)
}

pub fn snippet(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    const NAME: &str = "configuration-snippet";

    let filters = super::snippet::filters(nginx.text(NAME).unwrap_or_default());
    for filter in filters.map_err(|message| unsupported(NAME, message))? {
        effects.filters.push((NAME, filter));
    }
    Ok(None)
}

pub fn body_size(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    effects.has_body_size = true;

    let size = nginx
        .text("proxy-body-size")
        .unwrap_or_default()
        .to_ascii_lowercase();
    let mut units = [('k', 1 << 10), ('m', 1 << 20), ('g', 1 << 30)].into_iter();
    let with_unit = units.find_map(|(unit, bytes)| Some((size.strip_suffix(unit)?, bytes)));
    let (digits, unit) = with_unit.unwrap_or((&size, 1));

    match digits
        .parse::<u64>()
        .ok()
        .and_then(|number| number.checked_mul(unit))
    {
        Some(0) => Ok(None),
        Some(bytes) => Ok(Some(
            json!({"allowed_payload_size": bytes, "size_unit": "bytes"}),
        )),
        None => {
            let message = "expected a size such as 512k, 8m or 1g";
            Err(Fault::invalid(field("proxy-body-size"), message))
        }
    }
}

pub fn timeouts(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let mut config = schema::Object::new();
    for step in ["connect", "send", "read"] {
        let name = format!("proxy-{step}-timeout");
        match nginx.number(&name) {
            Ok(None) => {}
            Ok(Some(seconds @ 1..)) => {
                let milliseconds = seconds.saturating_mul(1000).min(MAX_TIMEOUT);
                config.insert(format!("{step}_timeout"), milliseconds.into());
            }
            // ingress-nginx also uses its default for a value such as `60s`.
            _ => effects.warn(
                &name,
                "has no effect; expected seconds above 0, without a unit",
            ),
        }
    }
    Ok((!config.is_empty()).then_some(Value::Object(config)))
}

/// Only validates the annotations, as their effect depends on the Service's other Ingresses.
pub fn retries(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    read_retries(nginx, effects);
    Ok(None)
}

/// How often an Ingress wants a failed request to be retried.
pub fn retries_of(ingress: &Object) -> u32 {
    read_retries(NginxAnnotations(ingress), &mut NginxEffects::default())
}

fn read_retries(nginx: NginxAnnotations, effects: &mut NginxEffects) -> u32 {
    const TRIES: &str = "proxy-next-upstream-tries";

    let mut retries = match nginx.number(TRIES) {
        Ok(None) => DEFAULT_RETRIES,
        Ok(Some(attempts @ 1..)) => MAX_RETRIES.min(attempts - 1),
        _ => {
            effects.warn(TRIES, "has no effect; expected a number above 0");
            DEFAULT_RETRIES
        }
    };

    let conditions = nginx.text("proxy-next-upstream").unwrap_or("error timeout");
    let conditions: Vec<_> = conditions.split_whitespace().collect();
    match conditions[..] {
        ["error", "timeout"] | ["timeout", "error"] => {}
        _ if conditions.contains(&"off") => retries = 0,
        _ => effects.warn(
            "proxy-next-upstream",
            "has no effect unless it is 'off'; the setting nginx_proxy_proxy_next_upstream has the \
             conditions for all Ingresses",
        ),
    }
    retries
}

pub fn request_buffering(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    match nginx.text("proxy-request-buffering") {
        Some("off") => effects.streams_requests = true,
        Some("on") => {}
        _ => effects.warn(
            "proxy-request-buffering",
            "has no effect; expected on or off",
        ),
    }
    Ok(None)
}

pub fn affinity(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    match nginx.text("affinity") {
        None => return effects.lacks(nginx, "affinity"),
        Some("cookie") => {
            let name = nginx.text("session-cookie-name").unwrap_or(DEFAULT_COOKIE);
            let path = nginx.text("session-cookie-path").unwrap_or("/");
            effects.backend.cookie = Some(SessionCookie {
                name: name.to_owned(),
                path: path.to_owned(),
            });
        }
        Some(_) => effects.warn("affinity", "has no effect unless it is 'cookie'"),
    }
    Ok(None)
}

pub fn cors(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    match nginx.flag("enable-cors")? {
        None => return effects.lacks(nginx, "enable-cors"),
        Some(false) => return Ok(None),
        Some(true) => {}
    }

    let listed = nginx.list("cors-allow-origin");
    let allows_all = nginx.text("cors-allow-origin").is_none() || listed.contains(&"*");
    let origins = match allows_all {
        true => vec!["*".to_owned()],
        false => origin_patterns(&listed, effects),
    };
    // The plugin would take an empty list for all origins.
    if origins.is_empty() {
        return Ok(None);
    }

    let mut names = |annotation: &str, default: &'static str| {
        let listed = nginx.list(annotation);
        let is_valid = listed
            .iter()
            .all(|name| is_token(name.as_bytes()) && *name != "*");
        if !is_valid {
            effects.warn(annotation, "isn't a list of names, so the default applies");
        }
        match is_valid && !listed.is_empty() {
            true => listed,
            false => default.split(',').collect(),
        }
    };
    let methods = names("cors-allow-methods", DEFAULT_CORS_METHODS);
    let headers = names("cors-allow-headers", DEFAULT_CORS_HEADERS);

    // ingress-nginx responds with a literal `*`, with which browsers use no credentials. The plugin
    // would repeat the origin instead, and so let any website act for a user who is logged in.
    let credentials = nginx.flag("cors-allow-credentials")?.unwrap_or(true) && !allows_all;
    Ok(Some(json!({
        "origins": origins,
        "methods": Vec::from_iter(methods.into_iter().map(str::to_uppercase)),
        "headers": headers,
        "exposed_headers": nginx.list("cors-expose-headers"),
        "credentials": credentials,
        "max_age": nginx.number("cors-max-age")?.unwrap_or(DEFAULT_CORS_MAX_AGE),
    })))
}

/// Origins as regular expressions for `cors`. A wildcard stands for one label of a name.
fn origin_patterns(listed: &[&str], effects: &mut NginxEffects) -> Vec<String> {
    let is_plain = |text: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || ".:-".contains(c))
    };

    let mut patterns = Vec::new();
    for origin in listed {
        let is_valid = origin.split_once("://").is_some_and(|(scheme, host)| {
            is_plain(scheme) && is_plain(host.strip_prefix("*.").unwrap_or(host))
        });
        if is_valid {
            let escaped = origin.to_ascii_lowercase().replace('.', r"\.");
            patterns.push(escaped.replace('*', "[a-z0-9-]+"));
        } else {
            let message =
                format!("'{origin}' is left out; expected scheme://host or scheme://host:port");
            effects.warn("cors-allow-origin", message);
        }
    }
    patterns
}

/// A template whose list has no entries leaves an empty annotation. ingress-nginx then rejects all
/// requests, except that its current versions ignore the older name.
fn empty_allow_list(nginx: NginxAnnotations) -> Option<Fault> {
    if ALLOW_LISTS.iter().any(|name| nginx.text(name).is_some()) {
        return None;
    }

    let [newer, older] = ALLOW_LISTS;
    if nginx.is_written(newer) {
        return Some(Fault::invalid(
            field(newer),
            "expected addresses or networks",
        ));
    }
    let message = "is empty, so all addresses are allowed";
    nginx
        .is_written(older)
        .then(|| Fault::new(field(older), Reason::Ignored, message))
}

pub fn source_ranges(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let [newer, older] = ALLOW_LISTS;
    let name = if nginx.text(newer).is_some() {
        newer
    } else {
        older
    };
    if nginx.text(older).is_some() && nginx.list(older) != nginx.list(name) {
        effects.warn(older, format!("has no effect beside {newer}"));
    }

    let mut config = schema::Object::new();
    for (name, option) in [(name, "allow"), ("denylist-source-range", "deny")] {
        if nginx
            .text(name)
            .is_none_or(|value| option == "deny" && changes_nothing(name, value))
        {
            continue;
        }
        let ranges = nginx.list(name);
        if ranges.is_empty() {
            return Err(Fault::invalid(
                field(name),
                "expected addresses or networks",
            ));
        }
        config.insert(option.to_owned(), ranges.into());
    }
    Ok((!config.is_empty()).then_some(Value::Object(config)))
}

/// The name under which the routes of an Ingress count together. The names of an untrusted
/// namespace's KongPlugins start with that namespace, so none of another one can equal it.
fn counter_name(NginxAnnotations(ingress): NginxAnnotations) -> String {
    format!("{}.ingress.{}", ingress.id.namespace, ingress.id.name)
}

/// nginx allows a burst of several seconds' requests, which browsers need to load a page. A sliding
/// window of that length allows the same burst and the same lasting rate.
pub fn request_rate(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let per_minute = match nginx.text("limit-rpm") {
        Some(value) if changes_nothing("limit-rpm", value) => Some(0),
        _ => nginx.number("limit-rpm")?,
    };
    let rates = [(nginx.number("limit-rps")?, 1), (per_minute, 60)];
    if rates.iter().all(|(rate, _)| rate.is_none()) {
        return effects.lacks(nginx, "limit-rps");
    }
    let multiplier = nginx.number("limit-burst-multiplier")?;
    let multiplier = multiplier.unwrap_or(DEFAULT_BURST_MULTIPLIER).max(1);

    let (mut limits, mut windows) = (Vec::new(), Vec::new());
    for (rate, seconds) in rates {
        if let Some(rate @ 1..) = rate {
            limits.push(rate.saturating_mul(multiplier));
            windows.push(multiplier.saturating_mul(seconds));
        }
    }
    if limits.is_empty() {
        return Ok(None);
    }

    Ok(Some(json!({
        "limit": limits,
        "window_size": windows,
        "identifier": "ip",
        "namespace": counter_name(nginx),
        // Like nginx, each pod counts by itself, also in a cluster.
        "strategy": "local",
        "sync_rate": null,
        "disable_penalty": true,
        "hide_client_headers": true,
        "error_code": 503,
    })))
}

pub fn concurrency(nginx: NginxAnnotations, _: &mut NginxEffects) -> PluginOptions {
    let limit = nginx
        .number("limit-connections")?
        .filter(|limit| *limit > 0);
    let namespace = counter_name(nginx);
    Ok(limit.map(|limit| json!({"limit": limit, "limit_by": "ip", "namespace": namespace})))
}

/// The configuration has no users yet. The caller reads them from the Secret.
pub fn passwords(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    match (nginx.text("auth-type"), nginx.text("auth-secret")) {
        (Some("basic"), Some(_)) => {}
        (None, None) => return effects.lacks(nginx, "auth-type"),
        (None, Some(_)) => return Err(Fault::invalid(field("auth-secret"), "needs auth-type")),
        (Some("basic"), None) => {
            return Err(Fault::invalid(field("auth-type"), "needs auth-secret"));
        }
        (Some(_), _) => return Err(unsupported("auth-type", "only 'basic' is supported")),
    }

    let mut config = json!({"htpasswd": "# There are no users.", "hide_credentials": true});
    if let Some(realm) = nginx.text("auth-realm") {
        config["realm"] = realm.replace('\\', r"\\").replace('"', "\\\"").into();
    }
    Ok(Some(config))
}

pub fn login_server(nginx: NginxAnnotations, effects: &mut NginxEffects) -> PluginOptions {
    let signin = nginx.text("auth-signin");
    let url = match nginx.text("auth-url") {
        Some(url) => url,
        None if signin.is_none() => return effects.lacks(nginx, "auth-url"),
        None => return Err(Fault::invalid(field("auth-signin"), "needs auth-url")),
    };

    let parameter = nginx.text("auth-signin-redirect-param").unwrap_or("rd");
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !parameter.chars().all(is_plain) {
        let message = "expected the name of a query parameter";
        return Err(Fault::invalid(field("auth-signin-redirect-param"), message));
    }

    Ok(Some(json!({
        "url": url,
        "signin_redirect": signin.map(|signin| with_return_address(signin, parameter)),
        "upstream_headers": nginx.list("auth-response-headers"),
        // nginx has this timeout.
        "timeout": 60_000,
    })))
}

/// Tells a login page where the user came from, unless its URL does that already.
fn with_return_address(signin: &str, parameter: &str) -> String {
    let start = format!("{parameter}=");
    let separator = match Url::parse(signin).query {
        Some(query) if query.split('&').any(|pair| pair.starts_with(&start)) => {
            return signin.to_owned();
        }
        Some(_) => '&',
        None => '?',
    };
    format!("{signin}{separator}{start}$scheme://$http_host$escaped_request_uri")
}

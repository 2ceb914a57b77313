//! Declares the annotations of ingress-nginx, and lists them for the manual.

use schema::closest;

use super::effects::{self, AnnotationReader};

/// Annotations that have their effect together.
pub struct AnnotationGroup {
    /// The names without the prefix. A final `*` stands for any ending.
    pub names: &'static [&'static str],
    pub concern: Concern,
    pub handling: Handling,
}

/// What is lost if an annotation isn't followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// It may keep requests from the paths of its Ingress.
    Guard,
    /// It may keep requests from all paths of its hosts, also from those of other Ingresses.
    HostGuard,
    /// It redirects requests, or changes their path or protocol.
    Routing,
    Other,
}

impl Concern {
    pub fn is_guard(self) -> bool {
        matches!(self, Self::Guard | Self::HostGuard)
    }
}

/// What Troop does with an annotation.
pub enum Handling {
    Followed {
        /// The plugin that has the effect, unless the route or its backend has it.
        plugin: Option<&'static str>,
        read: AnnotationReader,
        /// The description for the manual.
        effect: &'static str,
    },
    /// Its Ingress responds with 503. The sentence says what to do instead.
    Refused(&'static str),
    /// It gets a warning with this advice, as omitting it admits nobody and exposes nothing.
    Omitted(&'static str),
    /// It gets a warning.
    LeftOut,
    /// It tunes something that Troop doesn't have.
    Needless,
}

const fn followed(
    names: &'static [&'static str],
    concern: Concern,
    plugin: Option<&'static str>,
    read: AnnotationReader,
    effect: &'static str,
) -> AnnotationGroup {
    let handling = Handling::Followed {
        plugin,
        read,
        effect,
    };
    AnnotationGroup {
        names,
        concern,
        handling,
    }
}

const fn refused(
    names: &'static [&'static str],
    concern: Concern,
    advice: &'static str,
) -> AnnotationGroup {
    let handling = Handling::Refused(advice);
    AnnotationGroup {
        names,
        concern,
        handling,
    }
}

const fn omitted(
    names: &'static [&'static str],
    concern: Concern,
    advice: &'static str,
) -> AnnotationGroup {
    let handling = Handling::Omitted(advice);
    AnnotationGroup {
        names,
        concern,
        handling,
    }
}

/// All annotations. The first group that has a name counts.
pub static ANNOTATIONS: &[AnnotationGroup] = &[
    followed(
        &["ssl-redirect", "force-ssl-redirect"],
        Concern::Routing,
        None,
        effects::https_redirect,
        "Plain HTTP gets 308 for the hosts of an Ingress with `spec.tls`, unless `ssl-redirect` is \
         `false`. With `force-ssl-redirect`, it always does.",
    ),
    followed(
        &["use-regex"],
        Concern::Routing,
        None,
        effects::patterns,
        "Makes the host's paths [regular expressions](#paths).",
    ),
    followed(
        &["rewrite-target"],
        Concern::Routing,
        Some(effects::FILTERS),
        effects::rewrite,
        "Replaces the whole path, and implies `use-regex`. `$1` to `$9` are the captures. A URL, a \
         query and other variables are refused.",
    ),
    followed(
        &[
            "temporal-redirect",
            "permanent-redirect",
            "temporal-redirect-code",
            "permanent-redirect-code",
        ],
        Concern::Routing,
        Some("redirect"),
        effects::redirect,
        "Redirect all requests to a URL. `$request_uri` can follow its host. Other variables are \
         refused.",
    ),
    followed(
        &["backend-protocol"],
        Concern::Routing,
        None,
        effects::backend_protocol,
        "Can be `HTTP`, `HTTPS`, `GRPC` or `GRPCS`. The backend's certificate isn't verified by \
         default.",
    ),
    followed(
        &["upstream-vhost"],
        Concern::Other,
        Some(effects::FILTERS),
        effects::upstream_host,
        "Sets the `Host` that the backend gets.",
    ),
    followed(
        &["x-forwarded-prefix"],
        Concern::Other,
        Some(effects::FILTERS),
        effects::forwarded_prefix,
        "Sets `X-Forwarded-Prefix` beside `rewrite-target`. A value with a variable only gets a \
         warning.",
    ),
    followed(
        &["configuration-snippet"],
        Concern::Guard,
        Some(effects::FILTERS),
        effects::snippet,
        "Is followed if it [only changes headers](#snippets), and refused otherwise.",
    ),
    followed(
        &["proxy-body-size"],
        Concern::Other,
        Some("request-size-limiting"),
        effects::body_size,
        "Limits bodies to a size such as `8m`. `0` sets no limit. A chunked body that doesn't fit \
         its temporary file is streamed.",
    ),
    followed(
        &[
            "proxy-connect-timeout",
            "proxy-send-timeout",
            "proxy-read-timeout",
        ],
        Concern::Other,
        Some("upstream-timeout"),
        effects::timeouts,
        "Set the timeouts in seconds. A value with a unit only gets a warning.",
    ),
    followed(
        &["proxy-next-upstream", "proxy-next-upstream-tries"],
        Concern::Other,
        None,
        effects::retries,
        "Limit the attempts after errors and timeouts, of which there are 3 by default. `off` \
         allows one. Other conditions only get a warning.",
    ),
    followed(
        &["proxy-request-buffering"],
        Concern::Other,
        None,
        effects::request_buffering,
        "`off` streams bodies to the backend as they arrive.",
    ),
    followed(
        &["affinity", "session-cookie-name", "session-cookie-path"],
        Concern::Other,
        None,
        effects::affinity,
        "`cookie` turns on [sticky sessions](upstreams.md#sticky-sessions). If a \
         host has several such backends, the name of each cookie gets a suffix.",
    ),
    followed(
        &[
            "enable-cors",
            "cors-allow-origin",
            "cors-allow-methods",
            "cors-allow-headers",
            "cors-allow-credentials",
            "cors-expose-headers",
            "cors-max-age",
        ],
        Concern::Other,
        Some("cors"),
        effects::cors,
        "Allow cross-origin requests, with the defaults of ingress-nginx. Browsers can only use \
         credentials if the origins are listed.",
    ),
    followed(
        &[
            "whitelist-source-range",
            "allowlist-source-range",
            "denylist-source-range",
        ],
        Concern::Guard,
        Some("ip-restriction"),
        effects::source_ranges,
        "Addresses that aren't allowed, or that are denied, get 403. An empty \
         `allowlist-source-range` is refused, and so is a deny list while the proxy's Service \
         hides the addresses of clients.",
    ),
    followed(
        &["limit-rps", "limit-rpm", "limit-burst-multiplier"],
        Concern::Guard,
        Some("rate-limiting-advanced"),
        effects::request_rate,
        "Limit each address on each pod. The rate is averaged over as many seconds or minutes as \
         the multiplier says, which is 5 by default. Further requests get 503.",
    ),
    followed(
        &["limit-connections"],
        Concern::Guard,
        Some("concurrency-limiting"),
        effects::concurrency,
        "Limits the requests in progress of each address on each pod. Further ones get 503.",
    ),
    followed(
        &["auth-type", "auth-secret", "auth-realm"],
        Concern::Guard,
        Some("basic-auth"),
        effects::passwords,
        "`basic` admits the users of the htpasswd file in the Secret's key `auth`. The Secret must \
         be in the Ingress's namespace. `digest` is refused.",
    ),
    followed(
        &[
            "auth-url",
            "auth-signin",
            "auth-signin-redirect-param",
            "auth-response-headers",
        ],
        Concern::Guard,
        Some("forward-auth"),
        effects::login_server,
        "Ask a [login server](#login-servers) about each request.",
    ),
    AnnotationGroup {
        names: &[
            "client-body-buffer-size",
            "proxy-buffer-size",
            "proxy-buffers-number",
            "proxy-busy-buffers-size",
            "proxy-max-temp-file-size",
        ],
        concern: Concern::Other,
        handling: Handling::Needless,
    },
    AnnotationGroup {
        names: &[
            "affinity-*",
            "auth-cache-*",
            "auth-keepalive*",
            "canary-*",
            "connection-proxy-header",
            "custom-headers",
            "custom-http-errors",
            "default-backend",
            "disable-proxy-intercept-errors",
            "enable-access-log",
            "enable-opentelemetry",
            "enable-rewrite-log",
            "fastcgi-*",
            "http2-push-preload",
            "load-balance",
            "mirror-*",
            "opentelemetry-*",
            "preserve-trailing-slash",
            "proxy-buffering",
            "proxy-cookie-*",
            "proxy-http-version",
            "proxy-next-upstream-timeout",
            "service-upstream",
            "session-cookie-*",
            "ssl-ciphers",
            "ssl-prefer-server-ciphers",
            "upstream-hash-by*",
        ],
        concern: Concern::Other,
        handling: Handling::LeftOut,
    },
    omitted(
        &["app-root", "from-to-www-redirect", "use-port-in-redirects"],
        Concern::Routing,
        "Add an Ingress with `permanent-redirect` or `temporal-redirect`.",
    ),
    omitted(
        &["server-alias"],
        Concern::Routing,
        "Add a rule for each host.",
    ),
    omitted(
        &["limit-allowlist", "limit-whitelist"],
        Concern::Other,
        "Limits apply to all addresses.",
    ),
    refused(
        &["auth-tls-*"],
        Concern::HostGuard,
        "Use the plugin `mtls-auth`.",
    ),
    refused(
        &["server-snippet"],
        Concern::HostGuard,
        "Use plugins, or `configuration-snippet` for headers.",
    ),
    refused(
        &["auth-*", "enable-global-auth", "satisfy"],
        Concern::Guard,
        "Configure `forward-auth` or another plugin for authentication in a KongPlugin.",
    ),
    refused(
        &["limit-*", "global-rate-limit*"],
        Concern::Guard,
        "Use the plugin `rate-limiting`.",
    ),
    refused(
        &[
            "enable-modsecurity",
            "enable-owasp-core-rules",
            "modsecurity-*",
        ],
        Concern::Guard,
        "Use a firewall in front of Troop, or the plugin `injection-protection`.",
    ),
    refused(
        &["canary"],
        Concern::Guard,
        "Use an HTTPRoute with weights.",
    ),
    refused(
        &["stream-snippet"],
        Concern::Guard,
        "Use a TCPRoute or UDPRoute.",
    ),
    refused(
        &["proxy-redirect-*"],
        Concern::Routing,
        "Let the backend send its public URL.",
    ),
    refused(
        &["proxy-ssl-*"],
        Concern::Routing,
        "Use Kong's annotations for TLS on the Service.",
    ),
    refused(&["ssl-passthrough"], Concern::Routing, "Use a TLSRoute."),
];

/// Values that ask for what Troop does without the annotation.
const USUAL_VALUES: &[(&str, &str)] = &[
    ("affinity-mode", "persistent"),
    ("auth-always-set-cookie", "true"),
    ("auth-method", "GET"),
    ("auth-secret-type", "auth-file"),
    ("backend-protocol", "HTTP"),
    ("load-balance", "round_robin"),
    ("proxy-buffering", "off"),
    ("proxy-http-version", "1.1"),
    ("satisfy", "all"),
];

pub fn find(name: &str) -> Option<&'static AnnotationGroup> {
    let covers = |declared: &&str| match declared.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => *declared == name,
    };
    ANNOTATIONS
        .iter()
        .find(|group| group.names.iter().any(covers))
}

/// Whether a value asks for nothing that Troop would have to do.
pub fn changes_nothing(name: &str, value: &str) -> bool {
    let is = |other: &str| value.trim().eq_ignore_ascii_case(other);
    let is_usual = USUAL_VALUES
        .iter()
        .any(|(known, usual)| *known == name && is(usual));

    // Other annotations, such as `enable-access-log`, can turn off what Troop does by default.
    let is_optional = find(name).is_some_and(|group| group.concern != Concern::Other);
    is("") || is_usual || is_optional && (is("false") || is("off"))
}

/// The guard that an unknown name is probably meant to be.
pub fn similar_guard(name: &str) -> Option<&'static str> {
    let guards = ANNOTATIONS.iter().filter(|group| group.concern.is_guard());
    let names = guards.flat_map(|group| group.names).copied();
    closest(name, names.filter(|name| !name.ends_with('*')))
}

/// The manual's lists of the annotations of ingress-nginx, in Markdown.
pub fn nginx_annotation_lists() -> String {
    let mut followed = String::from("| Annotations | Plugin | Effect |\n|---|---|---|\n");
    let mut refused = String::from("| Annotations | What to do instead |\n|---|---|\n");
    let mut omitted = String::from("| Other annotations with a warning | Advice |\n|---|---|\n");
    let mut others = String::new();

    for group in ANNOTATIONS {
        let names = format!("`{}`", group.names.join("`, `"));
        match group.handling {
            Handling::Followed { plugin, effect, .. } => {
                let link = plugin.map(|name| format!("[{name}](../plugins/{name}.md)"));
                followed += &format!("| {names} | {} | {effect} |\n", link.unwrap_or_default());
            }
            Handling::Refused(advice) => refused += &format!("| {names} | {advice} |\n"),
            Handling::Omitted(advice) => omitted += &format!("| {names} | {advice} |\n"),
            Handling::LeftOut => others += &format!("These get a warning: {names}.\n\n"),
            Handling::Needless => others += &format!("These need no effect: {names}.\n\n"),
        }
    }

    let usual = USUAL_VALUES
        .iter()
        .map(|(name, value)| format!("`{name}: {value}`"));
    let usual = Vec::from_iter(usual).join(", ");
    format!(
        "### Followed\n\n{followed}\n### Without effect\n\n{others}{omitted}\n\
         These ask for what Troop does anyway: {usual}.\n\n### Refused\n\n{refused}"
    )
}

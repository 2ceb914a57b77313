//! The table of settings. A setting is one entry here: its documentation, name, type and default.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use troop_http::Version;
use troop_http::directives::{FixedHeaders, GzipProxied, GzipTypes, RetryConditions};
use troop_model::listen::PortRange;
use troop_routing::router::RouterFlavor;
use troop_routing::router::ambiguous_paths::AmbiguousPaths;
use uuid::Uuid;

use crate::Setting;
use crate::directives::{GzipLevel, HeadSize};
use crate::headers::{EnabledHeaders, UpstreamHeaders};
use crate::listen::Listeners;
use crate::source::{RawSettings, Sources};
use crate::value::{
    CipherSuite, ClientVerification, ClusterMtls, Database, ErrorType, HeadBuffers, LogLevel,
    LogTarget, NameServers, PortMaps, ProxyWorkers, RbacEnforcement, Role, SettingValue, Size,
    TimeSpan, TrustedIps, UntrustedLua, WorkerCount,
};

/// Declares [`Settings`] and [`TABLE`]. Each setting is an entry
/// `name: Type = "default" = alias [flag];`, in which the alias and the flags are optional:
///
/// | flag | meaning |
/// |---|---|
/// | `[live]` | can be changed by a reload |
/// | `[secret]` | the value is never shown |
/// | `[unused]` | has no effect, which `tests/tidy/` checks |
macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident: $ty:ty = $default:literal $(= $alias:ident)? $([$flag:ident])*;
    )+) => {
        /// The settings of a node, from the file, the `KONG_*` and `TROOP_*` variables and the
        /// command line.
        #[derive(Clone)]
        pub struct Settings {
            $($(#[doc = $doc])+ pub $name: $ty,)+
            /// The headers that nginx's `proxy_set_header` sets in requests to upstreams.
            pub fixed_request_headers: Vec<troop_http::directives::FixedHeader>,
            /// Values as text, if they differ from the default.
            pub(super) texts: BTreeMap<String, String>,
            /// Names of the settings that were set, even if they are unknown.
            pub(super) explicit: BTreeSet<String>,
            pub(super) sources: Sources,
        }

        /// All settings.
        pub static TABLE: &[Setting] = &[$(Setting {
            name: stringify!($name),
            aliases: &[$(stringify!($alias))?],
            kind: <$ty as SettingValue>::KIND,
            default: $default,
            doc: concat!($($doc, "\n"),+),
            secret: flagged(&[$(stringify!($flag)),*], "secret"),
            unused: flagged(&[$(stringify!($flag)),*], "unused"),
            live: flagged(&[$(stringify!($flag)),*], "live"),
        }),+];

        impl Settings {
            /// Parses all values. Invalid ones are replaced by the default and added to `errors`.
            pub(super) fn read(texts: RawSettings, errors: &mut Vec<String>) -> Self {
                $(let $name = parse::<$ty>(stringify!($name), $default, &texts.values, errors);)+
                Self { $($name,)+ texts: texts.values, explicit: texts.explicit,
                    fixed_request_headers: Vec::new(), sources: Sources::default() }
            }
        }
    };
}

/// Whether a setting has this flag. `==` and `for` are not available in constants.
const fn flagged(flags: &[&str], flag: &str) -> bool {
    let mut i = 0;
    while i < flags.len() {
        if same_text(flags[i].as_bytes(), flag.as_bytes()) {
            return true;
        }
        i += 1;
    }
    false
}

const fn same_text(a: &[u8], b: &[u8]) -> bool {
    let mut i = 0;
    while i < a.len() && i < b.len() && a[i] == b[i] {
        i += 1;
    }
    i == a.len() && i == b.len()
}

/// The value of a setting. If it is invalid, adds the error and returns the default.
fn parse<T: SettingValue>(
    name: &str,
    default: &str,
    texts: &BTreeMap<String, String>,
    errors: &mut Vec<String>,
) -> T {
    let text = texts.get(name).map_or(default, String::as_str);
    T::read(name, text).unwrap_or_else(|error| {
        // an empty value means unset; settings that are always set then have their default
        if !text.is_empty() {
            errors.push(error);
        }
        T::read(name, default).expect("defaults are valid, which a test sees to")
    })
}

settings! {
    // Where things are.
    /// Directory for the node's data: configuration, node ID, generated certificates and access
    /// logs. Unset: `/var/lib/troop` for root, otherwise `$XDG_DATA_HOME/troop` or
    /// `~/.local/share/troop`.
    prefix: PathBuf = "";
    /// Minimum level of messages in the log, which is written to standard error.
    log_level: LogLevel = "notice" [live];
    /// Access log of the proxy: `off`, `/dev/stdout`, or a path such as `logs/access.log`. Relative
    /// paths start at `prefix`. The name of a format can follow: `combined`, or one that
    /// `nginx_http_log_format` defines.
    proxy_access_log: LogTarget = "off" [live];
    /// Access log of TCP, TLS and UDP sessions, with the same values as `proxy_access_log`.
    proxy_stream_access_log: LogTarget = "off" [live];
    /// Access log of the Admin API, with the same values as `proxy_access_log`.
    admin_access_log: LogTarget = "off";
    /// Access log of the status API, with the same values as `proxy_access_log`.
    status_access_log: LogTarget = "off";
    /// Defines a format for access logs, as in nginx: `short escape=json '{"status":$status}'`. A
    /// reload only changes the format of the proxy's log.
    nginx_http_log_format: Option<String> = "" [live];
    /// Defines a format for `proxy_stream_access_log` in the same way.
    nginx_stream_log_format: Option<String> = "" [live];
    /// Whether `kong start` runs the gateway in the background, with its log in `logs/error.log`.
    /// `troop start` always runs it in the foreground.
    nginx_daemon: bool = "on" = nginx_main_daemon;
    /// The node's ID, a UUID. Unset: generated at the first start and kept in `prefix`.
    node_id: Option<Uuid> = "";

    // What is loaded.
    /// Available plugins: `bundled` for all of Troop's, `off` for none, or a list of names. Custom
    /// plugins in Lua must be named.
    plugins: Vec<String> = "bundled";
    /// Available vaults. `env` is always available, even if this is `off`.
    vaults: Vec<String> = "bundled" [unused];
    /// Put before the names of variables in `{vault://env/...}`: with `APP_`, the reference
    /// `{vault://env/key}` reads `APP_KEY`. Vault entities have their own prefix.
    vault_env_prefix: String = "";
    /// Parts of your Kong installation that Troop may skip, such as `workspace:team`. A node
    /// doesn't start if it can't carry something over that isn't named here. `troop check` lists
    /// the names.
    accept_losses: Vec<String> = "" [live];
    /// Path of your template for Kong's nginx configuration, as with `--nginx-conf`. Troop applies
    /// the directives in it that it has an equivalent for, and looks for losses.
    nginx_template: Option<PathBuf> = "" [live];

    // Listeners.
    /// Addresses and ports of the proxy, or `off`. Each can be followed by flags: `ssl`, `http2`,
    /// `proxy_protocol`, `reuseport`, `backlog=N`, `ipv6only=on|off`, `so_keepalive=on|off`.
    proxy_listen: Listeners = "0.0.0.0:8000 reuseport backlog=16384, 0.0.0.0:8443 http2 ssl \
        reuseport backlog=16384" [live];
    /// Addresses and ports of the Admin API, or `off`. Callers with a public address need the token
    /// of a user, whom you create with `troop admin create`. Flags are the same as for
    /// `proxy_listen`, but HTTP/2 isn't supported.
    admin_listen: Listeners = "127.0.0.1:8001 reuseport backlog=16384, 127.0.0.1:8444 ssl \
        reuseport backlog=16384";
    /// Host names at which the Admin API and the status API can be reached, such as
    /// `troop.internal`. Listeners on loopback addresses reject all names except these and
    /// `localhost`. If you set this, other listeners do too. Otherwise, an Admin API without users
    /// also accepts names that can't be public, such as `kong` or `kong.internal`.
    admin_allowed_hosts: Vec<String> = "";
    /// URLs of another GUI that you use for the Admin API, such as Kong Manager. Browsers can only
    /// call the Admin API from these and from pages on this machine, except pages that the gateway
    /// itself serves. Their host names are allowed like `admin_allowed_hosts`.
    admin_gui_url: Vec<String> = "";
    /// Addresses and ports of the console, or `off`. While the Admin API has no users, the console
    /// only serves browsers on this machine, and those that could also reach `admin_listen`. Flags
    /// are the same as for `admin_listen`. By default, there is no console if `admin_listen` is
    /// `off` or always requires a client certificate, or if the ports are in use.
    admin_gui_listen: Listeners = "127.0.0.1:8002, 127.0.0.1:8445 ssl";
    /// Path of the console, such as `/manager`.
    admin_gui_path: String = "/";
    /// Access log of the console, with the same values as `proxy_access_log`.
    admin_gui_access_log: LogTarget = "off";
    /// URL at which the GUI calls the Admin API. Its host name is added to `admin_allowed_hosts`.
    admin_gui_api_url: String = "";
    /// With `openid-connect`, people sign in to the console with your identity provider, and the
    /// Admin API accepts its tokens. The tokens of Troop's own users keep working.
    admin_gui_auth: String = "";
    /// The identity provider, as a JSON object. It needs at least `issuer`, `client_id` and
    /// `redirect_uri`, which is the URL of the console.
    admin_gui_auth_conf: Option<String> = "" [secret];
    /// The sessions of people who sign in with the identity provider, as a JSON object. It needs a
    /// `secret` of at least 32 characters, which is the same on all nodes.
    admin_gui_session_conf: Option<String> = "" [secret];
    /// Whether requests to the Admin API need the token of a user. `both` means the same as `on`.
    /// `off` trusts everybody. Unset: from the time that a user first has a role, or always with
    /// `password` or an identity provider. Until then, only the node's own machine needs no token,
    /// and also private networks unless the node is a member of a cluster or a follower.
    enforce_rbac: Option<RbacEnforcement> = "";
    /// Header in which clients of the Admin API send their token.
    rbac_auth_header: String = "Kong-Admin-Token";
    /// Token of the user `kong_admin`, who is created at the start if there are no users. The user
    /// can do everything.
    password: Option<String> = "" [secret];
    /// Whether clients of the Admin API need a certificate on addresses with `ssl`. `optional` only
    /// verifies certificates that clients send.
    nginx_admin_ssl_verify_client: ClientVerification = "off";
    /// CAs for `nginx_admin_ssl_verify_client`: a path or PEM text.
    nginx_admin_ssl_client_certificate: Option<String> = "";
    /// Addresses and ports of the status API, or `off`. It provides `/status`, `/status/ready` and
    /// `/metrics`.
    status_listen: Listeners = "127.0.0.1:8007 reuseport backlog=16384";
    /// Addresses and ports for TCP, TLS and UDP routes, or `off`. Flags are the same as for
    /// `proxy_listen`, with `udp` instead of `http2`.
    stream_listen: Listeners = "off" [live];
    /// The ports that the entities `listeners` may open, such as `20000-20999`. With this setting,
    /// routes can have `listeners`, and an `expression` with any `router_flavor`. Unset: no
    /// listener is served.
    listener_ports: Option<PortRange> = "";
    /// The IP addresses on which the ports of `listeners` are opened.
    listener_addresses: Vec<IpAddr> = "0.0.0.0";
    /// Maximum number of connections to `stream_listen`. Additional ones are closed. 0: as many as
    /// there are file descriptors for, which HTTP clients need too.
    stream_connection_limit: u32 = "0" [live];
    /// Maximum number of UDP sessions. Datagrams of additional clients are dropped. 0: no limit.
    stream_udp_session_limit: u32 = "16384" [live];
    /// Maximum time for each of the PROXY header, the ClientHello and the rest of the TLS handshake
    /// on `stream_listen`.
    nginx_stream_preread_timeout: TimeSpan = "30s" = nginx_sproxy_preread_timeout [live];
    /// Maximum size of a ClientHello on `stream_listen`. TLS messages above 64k are never accepted.
    nginx_stream_preread_buffer_size: Size = "16k" = nginx_sproxy_preread_buffer_size [live];
    /// Whether all TCP and TLS routes send their upstreams a PROXY header (version 1).
    nginx_stream_proxy_protocol: bool = "off" = nginx_sproxy_proxy_protocol [live];
    /// Maps the ports that clients use to the ports that Troop listens on, such as
    /// `80:8000, 443:8443`. Set this if a load balancer or container runtime changes the port, so
    /// that `X-Forwarded-Port` is correct.
    port_maps: PortMaps = "" [live];

    // TLS.
    /// Certificates of the proxy, for requests that match no SNI: paths or PEM text. Unset: a
    /// self-signed certificate.
    ssl_cert: Vec<String> = "" [live];
    /// Private keys for `ssl_cert`, in the same order.
    ssl_cert_key: Vec<String> = "" [secret] [live];
    /// Certificates of the Admin API: paths or PEM text. Unset: a self-signed certificate.
    admin_ssl_cert: Vec<String> = "" [live];
    /// Private keys for `admin_ssl_cert`, in the same order.
    admin_ssl_cert_key: Vec<String> = "" [secret] [live];
    /// Certificates of the console: paths or PEM text. Unset: those of the Admin API.
    admin_gui_ssl_cert: Vec<String> = "" [live];
    /// Private keys for `admin_gui_ssl_cert`, in the same order.
    admin_gui_ssl_cert_key: Vec<String> = "" [secret] [live];
    /// Certificates of the status API: paths or PEM text. Unset: a self-signed certificate.
    status_ssl_cert: Vec<String> = "" [live];
    /// Private keys for `status_ssl_cert`, in the same order.
    status_ssl_cert_key: Vec<String> = "" [secret] [live];
    /// `modern` only allows TLS 1.3. All other values allow TLS 1.2 and 1.3 with the same ciphers.
    ssl_cipher_suite: CipherSuite = "intermediate" [live];
    /// TLS versions that clients can use: `TLSv1.2`, `TLSv1.3` or both. Ignored if
    /// `ssl_cipher_suite` is `modern`.
    ssl_protocols: String = "TLSv1.2 TLSv1.3" = nginx_http_ssl_protocols [live];
    /// Lets clients resume TLS sessions with session tickets.
    ssl_session_tickets: bool = "on" = nginx_http_ssl_session_tickets [live];
    /// Whether clients of the proxy need a certificate on addresses with `ssl`, as with nginx's
    /// `ssl_verify_client`. `optional` only verifies certificates that clients send.
    proxy_verify_client: ClientVerification = "off";
    /// CAs for `proxy_verify_client`: a path or PEM text.
    proxy_client_ca_cert: Option<String> = "";
    /// Maximum number of intermediate certificates for `proxy_verify_client`.
    proxy_verify_depth: u32 = "1";
    /// Presents a client certificate to upstreams that request one.
    client_ssl: bool = "off";
    /// The client certificate for `client_ssl`: a path or PEM text.
    client_ssl_cert: Option<String> = "";
    /// Private key for `client_ssl_cert`.
    client_ssl_cert_key: Option<String> = "" [secret];
    /// CAs for verifying upstreams and servers that plugins call: `system` for
    /// those of the operating system, or paths of PEM files.
    lua_ssl_trusted_certificate: Vec<String> = "system";
    /// CAs for verifying the upstreams of services without `ca_certificates`:
    /// a path or PEM text. Unset: those of `lua_ssl_trusted_certificate`.
    upstream_ca_cert: Option<String> = "";
    /// Maximum length of a server's certificate chain, for plugins and for services without
    /// `tls_verify_depth`.
    lua_ssl_verify_depth: u32 = "5";
    /// Whether to verify the certificates of services that have neither `tls_verify` nor
    /// `ca_certificates`. Unset: on, except for the pods of Kubernetes Services.
    nginx_proxy_proxy_ssl_verify: Option<bool> = "";

    // Header fields.
    /// Headers that Troop adds to responses, or `off`. `server_tokens` means `Server` and
    /// `Via`, and `latency_tokens` for all `X-Kong-*-Latency` headers. You can also list single
    /// headers, such as `X-Kong-Upstream-Status`.
    headers: EnabledHeaders = "server_tokens, latency_tokens, x-kong-request-id" [live];
    /// Headers that Troop adds to requests: `X-Kong-Request-Id` or `off`.
    headers_upstream: UpstreamHeaders = "x-kong-request-id" [live];
    /// Adds the names and IDs of route and service to the response if the request has the header
    /// `Kong-Debug: 1`. Leave this off in production.
    allow_debug_header: bool = "off" [live];
    /// IP addresses and networks of your load balancers, such as `10.0.0.0/8`. Troop only accepts
    /// `X-Forwarded-*` headers and client IP addresses from these.
    trusted_ips: TrustedIps = "" [live];
    /// Header in which load balancers send the client's IP address, or `proxy_protocol` to use that
    /// protocol. Requires `trusted_ips`.
    real_ip_header: String = "X-Real-IP" = nginx_proxy_real_ip_header [live];
    /// If `real_ip_header` contains several addresses: `on` uses the last one that isn't in
    /// `trusted_ips`, `off` uses the last one.
    real_ip_recursive: bool = "off" = nginx_proxy_real_ip_recursive [live];

    // Paths.
    /// What to do with paths that an upstream could interpret differently. `reject_traversal`
    /// returns 400 in four cases. The path contains `..` or `.` segments after decoding, as in
    /// `/public/..%2fadmin`. Or it would match another route without its parameters, as in
    /// `/public;x/admin`. Or decoding it leads to a route with other plugins, as `/api%2Fadmin`
    /// leads to one for `/api/admin`. Or it has no slash: a route for `/api` with `strip_path`
    /// would send `/apiadmin` to the upstream as `/admin`, and so bypass the plugins of a route for
    /// `/api/admin`. `reject_separators` also rejects all other paths with an encoded slash, a
    /// backslash or a semicolon. `allow` accepts all paths, as Kong does.
    ambiguous_paths: AmbiguousPaths = "reject_traversal" [live];

    // Errors.
    /// Format of error responses for requests without an `Accept` header.
    error_default_type: ErrorType = "text/plain" [live];
    /// Path of a template for HTML error responses. The first `%s` in it is replaced with the
    /// message, the second with the request ID.
    error_template_html: Option<PathBuf> = "" [live];
    /// Path of a template for JSON error responses, with `%s` as in `error_template_html`.
    error_template_json: Option<PathBuf> = "" [live];
    /// Path of a template for XML error responses, with `%s` as in `error_template_html`.
    error_template_xml: Option<PathBuf> = "" [live];
    /// Path of a template for plain text error responses, with `%s` as in `error_template_html`.
    error_template_plain: Option<PathBuf> = "" [live];

    // Compression, fixed headers and retries.
    /// Compresses responses with gzip, for clients that accept it.
    nginx_proxy_gzip: bool = "off" = nginx_http_gzip [live];
    /// Media types to compress besides `text/html`, separated by spaces, or `*` for all. Event
    /// streams and gRPC are never compressed.
    nginx_proxy_gzip_types: GzipTypes = "text/html" = nginx_http_gzip_types [live];
    /// From 1 for the fastest compression to 9 for the smallest responses.
    nginx_proxy_gzip_comp_level: GzipLevel = "1" = nginx_http_gzip_comp_level [live];
    /// Responses that are known to be smaller aren't compressed.
    nginx_proxy_gzip_min_length: Size = "20" = nginx_http_gzip_min_length [live];
    /// Lowest HTTP version of requests whose responses are compressed.
    nginx_proxy_gzip_http_version: Version = "1.1" = nginx_http_gzip_http_version [live];
    /// When to compress if the request has a `Via` header: `off`, `any`, or some of `auth`,
    /// `expired`, `no-cache`, `no-store`, `private`, `no_last_modified` and `no_etag`.
    nginx_proxy_gzip_proxied: GzipProxied = "off" = nginx_http_gzip_proxied [live];
    /// Adds `Vary: Accept-Encoding` to responses that can be compressed.
    nginx_proxy_gzip_vary: bool = "on" = nginx_http_gzip_vary [live];
    /// A header for all responses, as `Name "value"`. Errors only get it if `always` follows.
    /// Additional headers follow after `; add_header`.
    nginx_proxy_add_header: FixedHeaders = "" = nginx_http_add_header [live];
    /// When to retry a request: `off`, or some of `error`, `timeout`, `invalid_header` and statuses
    /// such as `http_503`. With `non_idempotent`, POST, PATCH and LOCK are retried even if the
    /// upstream may have received them.
    nginx_proxy_proxy_next_upstream: RetryConditions = "error timeout"
        = nginx_http_proxy_next_upstream [live];
    /// Maximum number of attempts of a request. With 0, only the service's `retries` apply.
    nginx_proxy_proxy_next_upstream_tries: u32 = "0" = nginx_http_proxy_next_upstream_tries [live];
    /// Time from a request's first attempt in which retries can start. 0 means unlimited.
    nginx_proxy_proxy_next_upstream_timeout: TimeSpan = "0"
        = nginx_http_proxy_next_upstream_timeout [live];

    // Temporary files.
    /// Directory for buffered requests and responses, relative to the prefix.
    nginx_proxy_client_body_temp_path: PathBuf = "client_body_temp"
        = nginx_http_client_body_temp_path [live];
    /// Maximum size of a request's temporary file. A larger body is streamed if it has a
    /// `Content-Length`, and gets 413 otherwise.
    request_temp_file_size: Size = "1g" [live];
    /// Maximum size of a response's temporary file, for slow clients. 0 disables these files.
    nginx_proxy_proxy_max_temp_file_size: Size = "1024m"
        = nginx_http_proxy_max_temp_file_size [live];
    /// Maximum size of all temporary files. When it is reached, large requests without
    /// `Content-Length` get 503. Other bodies use up to half of it, and are streamed beyond that.
    temp_file_space: Size = "1g" [live];

    // Connections and limits.
    /// Number of threads that handle requests, or `auto` for one per CPU core.
    nginx_worker_processes: WorkerCount = "auto" = nginx_main_worker_processes [live];
    /// What serves the proxy's HTTP/1 requests: Troop's own code (`builtin`), or `actix-web`.
    proxy_workers: ProxyWorkers = "builtin";
    /// How long connections can continue after a reload or during shutdown. 0: no limit after a
    /// reload, and 30 seconds during shutdown. If a reload changes this, connections from before
    /// earlier reloads get the new limit, starting from that reload.
    nginx_main_worker_shutdown_timeout: TimeSpan = "0" [live];
    /// Maximum number of idle connections per upstream address and worker. 0 closes connections
    /// after each request.
    upstream_keepalive_pool_size: u32 = "512" [live];
    /// Number of requests after which an upstream connection is closed. 0 means unlimited.
    upstream_keepalive_max_requests: u64 = "10000" [live];
    /// Seconds after which an idle upstream connection is closed. 0 means never.
    upstream_keepalive_idle_timeout: f64 = "60" [live];
    /// An HTTP/2 connection to an upstream gets a ping if requests wait and nothing arrives for
    /// this time. Without a response in twice this time, it is closed. 0 disables pings.
    upstream_http2_ping_interval: TimeSpan = "10s" [live];
    /// Memory that all HTTP/2 connections share for large windows, stalled uploads and large
    /// headers. The default is at most a sixteenth of `memory_limit`.
    http2_buffer_memory: Size = "64m";
    /// Maximum size of an upstream's response headers. With larger ones, the client gets 502.
    nginx_proxy_proxy_buffer_size: HeadSize = "64k" = nginx_http_proxy_buffer_size [live];
    /// Number of requests after which a client connection is closed. 0 closes connections after
    /// each request.
    nginx_http_keepalive_requests: u64 = "10000" [live];
    /// Time after which an idle client connection is closed.
    nginx_http_keepalive_timeout: TimeSpan = "75s" [live];
    /// Maximum time for receiving the headers of a request.
    nginx_http_client_header_timeout: TimeSpan = "60s" [live];
    /// Maximum time between two reads of a request body.
    nginx_http_client_body_timeout: TimeSpan = "60s" [live];
    /// Maximum time between two writes of a response to the client.
    nginx_http_send_timeout: TimeSpan = "60s" [live];
    /// Maximum size of request bodies. Larger ones are rejected with 413. 0 means unlimited.
    nginx_http_client_max_body_size: Size = "0" [live];
    /// Maximum size of a request body that plugins and Lua code can read. A value below 1m counts
    /// as 1m.
    client_body_buffer_size: Size = "8k" = nginx_http_client_body_buffer_size [live];
    /// Maximum size of request headers, as number and size of buffers. Each line must fit into one
    /// buffer.
    nginx_http_large_client_header_buffers: HeadBuffers = "4 8k"
        = nginx_proxy_large_client_header_buffers [live];
    /// Maximum number of concurrent requests on an HTTP/2 connection.
    nginx_http_http2_max_concurrent_streams: u32 = "128" [live];
    /// Maximum number of requests per minute from a client IP address whose credentials an
    /// authentication plugin rejects. After that, all its requests with credentials get 429 for the
    /// rest of the minute. Each node counts separately, and an IPv6 /64 network counts as one
    /// address. 0 means unlimited. The Admin API has its own limit of 20 wrong tokens per minute.
    auth_failure_limit: u32 = "0" [live];
    /// Maximum size of request bodies on the Admin API.
    nginx_admin_client_max_body_size: Size = "10m";
    /// Maximum number of request headers that plugins can read.
    lua_max_req_headers: u32 = "100" [unused];
    /// Maximum number of response headers that plugins can read.
    lua_max_resp_headers: u32 = "100" [unused];
    /// Maximum number of query arguments that plugins can read.
    lua_max_uri_args: u32 = "100" [unused];
    /// Maximum number of form arguments that plugins can read.
    lua_max_post_args: u32 = "100" [unused];
    /// The memory that the node has, which lowers the defaults of its budgets. If it is unset, this
    /// is the limit of the container or systemd unit, or else the machine's memory.
    memory_limit: Option<Size> = "";
    /// Memory for responses cached by `proxy-cache`, for all its instances on this node. A single
    /// response can use up to a sixteenth of it. The default is at most an eighth of
    /// `memory_limit`.
    mem_cache_size: Size = "128m";
    /// Memory for the JSON documents that take more than 16 MiB when plugins parse them. The
    /// default is at most an eighth of `memory_limit`.
    json_parsing_memory: Size = "256m";
    /// Memory for the bodies of requests and responses that are buffered, or that plugins fetch or
    /// produce. When it runs short, the bodies of the service that holds the most wait, and are
    /// rejected if it stays short. The default is at most a quarter of `memory_limit`.
    request_buffer_memory: Size = "256m" [live];
    /// Dictionaries for `ngx.shared` in Lua code, with their sizes: `tokens 1m; counters 64k`. Also
    /// allows any `dictionary_name` in `proxy-cache`, which always uses `mem_cache_size`.
    nginx_http_lua_shared_dict: Option<String> = "";

    // Lua code in the configuration of plugins.
    /// What Lua code can do. `sandbox`: handle requests. `on`: also read files, start programs and
    /// load modules. `off`: plugins with Lua code reject all requests.
    untrusted_lua: UntrustedLua = "sandbox";
    /// Modules that code in the sandbox can load with `require`, such as `cjson, bit`.
    untrusted_lua_sandbox_requires: Vec<String> = "";
    /// Additional global variables for code in the sandbox, such as `io.open` or `ngx.shared`.
    untrusted_lua_sandbox_environment: Vec<String> = "";
    /// Where custom plugins and other Lua modules are: paths separated by semicolons, with `?` for
    /// the name.
    lua_package_path: String = "./?.lua;./?/init.lua;";

    // Configuration.
    /// Where the configuration is stored: `embedded` in a file in `prefix`, `postgres` in a
    /// [PostgreSQL database](postgres.md) that nodes share, or `off` in memory, from
    /// `declarative_config`. If you set `pg_host` or another `pg_` setting, the default is
    /// `postgres`.
    database: Database = "embedded";
    /// Path of the declarative configuration, with `database = off`.
    declarative_config: Option<PathBuf> = "" [live];
    /// The declarative configuration as text, instead of a path.
    declarative_config_string: Option<String> = "" [secret] [live];
    /// Plugins to [skip](files.md#missing-plugins) in declarative configuration, because Troop
    /// doesn't have them. Requests that they would reject are proxied.
    without_plugins: Vec<String> = "";
    /// Keys for encrypting the configuration on disk: each at least 32 random characters, or the
    /// path of a file that contains them. The first one encrypts, the others are only for reading.
    /// See [how to replace a key](../how-to/encrypt.md). To stop encrypting, set `plain, OLD`.
    encryption_keys: Vec<String> = "" [secret];
    /// How routes are matched. `expressions` lets routes use expressions, such as
    /// `http.path ^= "/api"`. With `traditional`, regular expressions can have PCRE's look-around,
    /// backreferences and literal braces. A path gets 404 if such an expression has to backtrack
    /// more than 20,000 times for it.
    router_flavor: RouterFlavor = "traditional_compatible";
    /// How long past changes of the configuration are kept, for `troop changes` and `troop revert`.
    /// 0: not at all. If `audit_log` is on, they are kept for at least an hour.
    change_history_ttl: TimeSpan = "30d";
    /// Maximum disk space for past changes. When it is exhausted, the oldest ones are deleted.
    change_history_size: Size = "256m";
    /// Maximum memory for the number of requests, failures and latencies of the last week, by
    /// route, service, target and consumer. For the console, `GET /series` and
    /// [alerts](alerts.md). 0: nothing is counted.
    traffic_history_size: Size = "32m";
    /// Logs all requests to the Admin API, and the entities that they change, for `/audit/requests`
    /// and `/audit/objects`.
    audit_log: bool = "off";
    /// Methods of requests that aren't logged, such as `GET, OPTIONS`.
    audit_log_ignore_methods: Vec<String> = "";
    /// Regular expressions for the paths of requests that aren't logged, such as `^/status`.
    audit_log_ignore_paths: Vec<String> = "";
    /// Entities whose changes aren't logged, such as `consumers`.
    audit_log_ignore_tables: Vec<String> = "";
    /// Seconds for which the entries are kept. They need at most 256 MB.
    audit_log_record_ttl: u64 = "2592000";
    /// Fields that are removed from bodies and entities in the log. Values of other fields that are
    /// called like secrets are hidden.
    audit_log_payload_exclude: Vec<String> = "token, secret, password";
    /// Private RSA key that signs the entries: a path or PEM text.
    audit_log_signing_key: Option<String> = "" [secret];

    // PostgreSQL, with `database = postgres`.
    /// Host of the PostgreSQL server, or the directory of its Unix socket.
    pg_host: String = "127.0.0.1";
    /// Port of the PostgreSQL server.
    pg_port: u16 = "5432";
    /// User of the database.
    pg_user: String = "kong" [live];
    /// Password of the user. If PostgreSQL refuses a login, the node reads both again from their
    /// file or vault.
    pg_password: Option<String> = "" [secret] [live];
    /// Name of the database.
    pg_database: String = "kong";
    /// Schema for Troop's tables. Unset: the first one in the user's `search_path`.
    pg_schema: Option<String> = "";
    /// Maximum time for connecting and for each query, in milliseconds.
    pg_timeout: u32 = "5000";
    /// How long the node still accepts consumers while PostgreSQL refuses its password or
    /// privileges, in seconds or with a unit. After that, it responds to them with 503, because
    /// other nodes may have revoked their credentials. 0: no limit.
    pg_max_refusal: TimeSpan = "10m";
    /// Encrypts connections with TLS. Servers without TLS are rejected.
    pg_ssl: bool = "off";
    /// Verifies the server's certificate and host name, with `lua_ssl_trusted_certificate` and the
    /// CAs of the operating system. Requires `pg_ssl`.
    pg_ssl_verify: bool = "off";
    /// Host of a read-only replica, from which nodes read changes while `pg_host` is not available.
    pg_ro_host: Option<String> = "";
    /// Port of the replica. Unset: `pg_port`.
    pg_ro_port: Option<u16> = "";
    /// User for the replica. Unset: `pg_user`.
    pg_ro_user: Option<String> = "" [live];
    /// Password for the replica. Unset: `pg_password`.
    pg_ro_password: Option<String> = "" [secret] [live];
    /// Database in the replica. Unset: `pg_database`.
    pg_ro_database: Option<String> = "";
    /// Schema in the replica. Unset: `pg_schema`.
    pg_ro_schema: Option<String> = "";
    /// Like `pg_timeout`, for the replica. Unset: `pg_timeout`.
    pg_ro_timeout: Option<u32> = "";
    /// Like `pg_ssl`, for the replica. Unset: `pg_ssl`.
    pg_ro_ssl: Option<bool> = "";
    /// Like `pg_ssl_verify`, for the replica. Unset: `pg_ssl_verify`.
    pg_ro_ssl_verify: Option<bool> = "";

    // The cluster.
    /// Shares the configuration with other nodes. See `docs/reference/cluster.md`. Requires
    /// `database = embedded`.
    cluster: bool = "off";
    /// Name of the cluster, such as `shop/gateway`: up to 255 ASCII letters, digits and characters
    /// of `-_./:`. Nodes with different names reject each other, even if they have the same secret.
    /// A running cluster can get its first name one node at a time. With `database = off`, nodes
    /// only share rate limits and cached responses in Redis if they have the same name.
    cluster_name: Option<String> = "";
    /// Address and port for connections from other nodes, including followers. Both `0.0.0.0` and
    /// `[::]` mean all IPv4 and IPv6 addresses of the host. For IPv4 alone, write
    /// `0.0.0.0:8005 ipv4only`.
    cluster_listen: Listeners = "0.0.0.0:8005";
    /// Address at which other nodes can reach this one, such as `node-a:8005`. Unset:
    /// `cluster_listen`, or if that is `0.0.0.0` or `[::]`, the address from which this node
    /// reaches the others.
    cluster_advertise: Option<String> = "";
    /// Addresses of all nodes, such as `node-a:8005, node-b:8005`, or a DNS name that resolves to
    /// them. Use the same value on all nodes. Nodes without data only start a new cluster when all
    /// seeds respond. Without seeds, a new node starts its own cluster unless another node connects
    /// within 2 seconds.
    cluster_seeds: Vec<String> = "";
    /// Whether `cluster_seeds` lead to every running node, as a headless service of Kubernetes
    /// does. While all seeds respond, members that aren't among them are then removed within 15
    /// seconds, unless `cluster_forget_after` is 0.
    cluster_seeds_complete: bool = "off";
    /// Lets the node merge its configuration with that of any cluster that it reaches. Otherwise, a
    /// node with entities of its own doesn't join a cluster that has others. Set it for one start,
    /// because the credentials and routes of each side then work on both.
    cluster_allow_merge: bool = "off";
    /// A secret that all nodes share, instead of certificates: at least 32 random characters, or
    /// the path of a file that contains them. Anyone who has it can join the cluster. To replace
    /// it, set `NEW, OLD` on all nodes first.
    cluster_secret: Vec<String> = "" [secret] [live];
    /// The node's certificate, created with `troop cluster`: a path or PEM text. Not needed with
    /// `cluster_secret`. In Kong's hybrid mode, this is the certificate with which the control
    /// plane and the data planes identify themselves.
    cluster_cert: Option<String> = "" [live];
    /// Private key for `cluster_cert`.
    cluster_cert_key: Option<String> = "" [secret] [live];
    /// Certificates of the cluster's CA, or of the one for `cluster_mtls = pki`:
    /// a path or PEM text.
    cluster_ca_cert: Option<String> = "" [live];
    /// Turns off TLS between nodes, for testing on one machine. Only allowed on loopback addresses.
    cluster_insecure: bool = "off";
    /// Removes nodes from the cluster that have been unreachable for this long. They join again
    /// when they return. Requires that a majority of the nodes has outlasted them. They are removed
    /// within a minute if another node replaces them, or leaves the cluster. 0: never.
    cluster_forget_after: TimeSpan = "1h";
    /// The longest time that the node serves without contact with a majority of the nodes, in
    /// seconds or with a unit. After that, it isn't ready and rejects requests and changes until it
    /// has caught up. The time also passes while the node is stopped. 0: no limit.
    cluster_max_isolation: TimeSpan = "0";
    /// Whether the node leaves the cluster when it stops. For nodes without a persistent disk, such
    /// as those of an autoscaling group.
    cluster_ephemeral: bool = "off";
    /// Name of the node, as shown in `troop cluster status`. Unset: the host name.
    node_name: Option<String> = "";
    /// Expected number of nodes, up to 64. With more than 16, nodes exchange their status less
    /// often.
    cluster_size_hint: u32 = "3";
    /// Maximum number of counters for shared rate limits on this node; at least 100. A client has
    /// one for each window of its limit, on two nodes, and each takes about 120 bytes. Above the
    /// maximum, the plugin with the most counters loses its lowest counts, and an alert opens.
    cluster_max_counters: u32 = "1500000";

    // Followers, and Kong's hybrid mode.
    /// Makes the node a follower, which gets its configuration from one of these members, such as
    /// `node-a:8005, node-b:8005`. One address of a TCP load balancer is enough. A follower needs
    /// either `cluster_follower_secret` or `cluster_read_only_secret`.
    cluster_follow: Vec<String> = "";
    /// On a member: accepts followers that can forward changes. It has at least 32 random
    /// characters, or is the path of a file with them. To replace it, set `NEW, OLD` on all members
    /// first. On a follower: the token that `troop cluster token` prints on a member. The secret
    /// itself works there too, but lets the follower pose as a member towards other followers.
    cluster_follower_secret: Vec<String> = "" [secret] [live];
    /// Like `cluster_follower_secret`, for followers that can change nothing. `troop cluster token
    /// --read-only` prints their token.
    cluster_read_only_secret: Vec<String> = "" [secret] [live];
    /// Role in Kong's hybrid mode. A `control_plane` accepts data planes, and doesn't proxy. A
    /// `data_plane` is a read-only follower without Admin API. See `docs/how-to/hybrid-mode.md`.
    role: Role = "traditional";
    /// Address of the control plane, or of a TCP load balancer in front of several, with
    /// `role = data_plane`.
    cluster_control_plane: String = "127.0.0.1:8005";
    /// How control planes and data planes verify each other. With `shared`, all have the same
    /// `cluster_cert`, so a data plane could pose as the control plane. With `pki`, each has its
    /// own, issued by `cluster_ca_cert`. `pki_check_cn` isn't supported.
    cluster_mtls: ClusterMtls = "shared";
    /// The server name that a follower asks for with TLS. With `cluster_mtls = pki`, the control
    /// plane's certificate must have this name. Unset: the host in the address.
    cluster_server_name: Option<String> = "";
    /// Up to 10 labels that a follower reports to members, such as `region:eu-west, team:shop`.
    cluster_dp_labels: Vec<String> = "";
    /// Seconds for which a control plane still lists a data plane that has disconnected; at least
    /// 60. Other nodes list their followers for `cluster_forget_after`.
    cluster_data_plane_purge_delay: u64 = "1209600";

    // Kubernetes.
    /// Whether to serve the Ingresses of a Kubernetes cluster. All nodes with the same
    /// `ingress_lease` must share their configuration, in a cluster or in PostgreSQL.
    ingress_controller: bool = "off";
    /// The class of the Ingresses and other objects to serve.
    ingress_class: String = "kong";
    /// The controller's name. If an IngressClass named `ingress_class` has another one in
    /// `spec.controller`, the class belongs to that controller, and Troop doesn't serve it.
    ingress_controller_name: String = "troop.internal/ingress";
    /// The namespaces whose objects are served. Unset: all.
    ingress_watch_namespaces: Vec<String> = "";
    /// Whether to watch objects that have no namespace. With `off`, Troop needs no cluster-wide
    /// permissions, but has no KongClusterPlugins, and can't tell if its class belongs to another
    /// controller.
    ingress_watch_cluster_objects: bool = "on";
    /// Namespaces whose objects may run Lua, name files and vaults, and reach other namespaces and
    /// Troop's own ports. `*` means all.
    ingress_trusted_namespaces: Vec<String> = "";
    /// Whether Ingresses are read as ingress-nginx reads them: with its annotations, and with a
    /// redirect to HTTPS for hosts that have TLS. A node with this setting also replaces the
    /// `X-Forwarded-For` of clients that aren't in `trusted_ips`, so give it to followers too.
    ingress_nginx_annotations: bool = "off";
    /// A TLS Secret of a watched namespace, as `NAMESPACE/NAME`. Clients get its certificate if
    /// they ask for a host that has none. A renewal applies immediately.
    ingress_default_certificate: Option<String> = "";
    /// The name of the proxy's Service, in Troop's own namespace. Ingresses show its address, and
    /// its endpoints tell Troop which pods are its own.
    ingress_publish_service: Option<String> = "";
    /// IP addresses or host names that Ingresses show, instead of the address of
    /// `ingress_publish_service`.
    ingress_publish_addresses: Vec<String> = "";
    /// What the Service of each Gateway starts from, as a Kubernetes Service in JSON. It needs
    /// `spec.selector` for Troop's pods. Unset: Gateways get no Service, and so no address.
    ingress_gateway_service: Option<String> = "";
    /// The labels and annotations that a Gateway may set on its Service. A name that ends with `*`
    /// matches all that start like it. Gateways in `ingress_trusted_namespaces` may set any.
    ingress_gateway_metadata: Vec<String> = "";
    /// Whether the load balancers of Gateways start TCP connections with a PROXY protocol header.
    ingress_gateway_proxy_protocol: bool = "off";
    /// The name of the Lease, in Troop's own namespace, that elects the node that writes the
    /// configuration.
    ingress_lease: String = "troop-ingress";
    /// How long a node can be without contact to the API server before another one takes over the
    /// Lease, and before it sends requests to the cluster IPs of Services. From 2 s to 10 minutes.
    ingress_failover_timeout: TimeSpan = "15s";
    /// A kubeconfig file, whose current context gives the API server, the credentials and Troop's
    /// own namespace. Unset: those of the pod's service account.
    ingress_kubeconfig: Option<PathBuf> = "";

    // Names.
    /// Addresses of the name servers, such as `10.0.0.2, 10.0.0.3:5353`. Unset: those in
    /// `/etc/resolv.conf`.
    dns_resolver: NameServers = "";
    /// Path of the hosts file.
    dns_hostsfile: PathBuf = "/etc/hosts";
    /// Record types in the order in which they are tried. `LAST` is the type that worked last for
    /// the name.
    dns_order: Vec<String> = "LAST,SRV,A,CNAME";
    /// Seconds for which DNS responses are cached. Unset: the TTL of the record.
    dns_valid_ttl: Option<f64> = "";
    /// Seconds for which an expired DNS response can be used while it is being refreshed.
    dns_stale_ttl: f64 = "3600";
    /// Maximum number of names in the DNS cache.
    dns_cache_size: u64 = "10000";
    /// Seconds to wait before looking up a name again that didn't exist.
    dns_not_found_ttl: f64 = "30";
    /// Seconds to wait before looking up a name again after an error.
    dns_error_ttl: f64 = "1";
    /// Uses the `resolver_*` settings instead of the `dns_*` settings.
    new_dns_client: bool = "off";
    /// Like `dns_resolver`, with `new_dns_client`.
    resolver_address: NameServers = "";
    /// Like `dns_hostsfile`, with `new_dns_client`.
    resolver_hosts_file: PathBuf = "/etc/hosts";
    /// Like `dns_order`, with `new_dns_client`.
    resolver_family: Vec<String> = "A,SRV";
    /// Like `dns_valid_ttl`, with `new_dns_client`.
    resolver_valid_ttl: Option<f64> = "";
    /// Like `dns_stale_ttl`, with `new_dns_client`.
    resolver_stale_ttl: f64 = "3600";
    /// Like `dns_cache_size`, with `new_dns_client`.
    resolver_lru_cache_size: u64 = "10000";
    /// Like `dns_error_ttl` and `dns_not_found_ttl`, with `new_dns_client`.
    resolver_error_ttl: f64 = "1";

    // Balancing.
    /// Seconds between checks of targets that passive health checks marked as unhealthy, so that
    /// they recover automatically. Not used for upstreams whose active checks do that. 0 turns this
    /// off, as in Kong.
    passive_recovery_interval: f64 = "10";

    // Tracing.
    /// Operations in the traces of the `opentelemetry` plugin: `all`, or a list of `router`,
    /// `dns_query`, `balancer`, `plugin_rewrite`, `plugin_access` and `plugin_header_filter`. With
    /// `off`, the plugin sends no traces, but still forwards tracing headers. Kong's other names,
    /// such as `db_query`, are accepted, but Troop has no such operations.
    tracing_instrumentations: Vec<String> = "all" = opentelemetry_tracing;
    /// Proportion of requests to trace, from 0 to 1, for `opentelemetry` plugins without
    /// `sampling_rate`.
    tracing_sampling_rate: f64 = "1" = opentelemetry_tracing_sampling_rate;
}

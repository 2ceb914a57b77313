//! Which nginx directives Troop can do without, and which settings replace others.
//!
//! nginx and its modules have thousands of directives, so this lists the harmless ones. Any other
//! may protect something.

use super::syntax::{self, Directive};
use super::{NginxBlock, headers};
use crate::value::{SettingValue, Size};
use crate::{Setting, Settings, TABLE};

/// Directives that tune nginx, or write logs and metrics. A `*` stands for any start or end.
#[rustfmt::skip]
const TUNING: &[&str] = &[
    // Processes
    "accept_mutex*", "daemon", "debug_connection", "debug_points", "env", "epoll_events", "lmdb_*",
    "load_module", "lock_file", "master_process", "multi_accept", "pcre_jit", "pid", "ssl_engine",
    "thread_pool", "timer_resolution", "use", "user", "worker_*", "working_directory",
    // Logs and traces
    "access_log", "datadog_*", "error_log", "log_by_lua*", "log_format", "log_not_found",
    "log_subrequest", "open_log_file_cache", "opentelemetry*", "opentracing*", "otel_*",
    "rewrite_log", "uninitialized_variable_warn", "vhost_traffic_status",
    "vhost_traffic_status_filter*", "vhost_traffic_status_zone",
    // Copies of requests, whose responses nginx ignores
    "mirror", "mirror_request_body",
    // Connections and buffers
    "*_buffer_size", "*_buffering", "*_buffers", "*_hash_bucket_size", "*_hash_max_size",
    "*_socket_keepalive", "*_temp_path", "*_timeout", "aio", "balancer_keepalive",
    "chunked_transfer_encoding", "client_body_in_single_buffer", "connection_pool_size",
    "grpc_next_upstream*", "http2", "http2_*", "keepalive*", "lingering_*", "open_file_cache*",
    "postpone_output", "proxy_busy_buffers_size", "proxy_http_version",
    "proxy_ignore_client_abort", "proxy_max_temp_file_size", "proxy_next_upstream*",
    "proxy_temp_file_write_size", "request_pool_size", "reset_timedout_connection", "resolver",
    "sendfile*", "tcp_*", "*send_lowat", "aio_write", "client_body_in_file_only", "directio*",
    "http3*", "proxy_half_close", "quic_gso", "read_ahead",
    // Responses
    "absolute_redirect", "brotli*", "charset*", "default_type", "error_page", "etag", "expires",
    "grpc_pass_header", "gunzip", "gzip*", "port_in_redirect", "proxy_cache*", "proxy_pass_header",
    "server_name_in_redirect", "server_tokens", "types", "zstd*", "*_ignore_headers",
    "if_modified_since", "msie_*", "override_charset", "proxy_force_ranges",
    "recursive_error_pages", "source_charset",
    // Kong's locations serve no files, and use none of these protocols.
    "autoindex*", "fastcgi_*", "index", "root", "scgi_*", "uwsgi_*",
    // TLS. Troop only has secure ciphers.
    "*_ssl_ciphers", "*_ssl_protocols", "*_ssl_server_name", "proxy_ssl_certificate*",
    "*_ssl_session_reuse", "ssl_ciphers", "ssl_dhparam", "ssl_ecdh_curve",
    "ssl_prefer_server_ciphers", "ssl_session_*", "ssl_stapling*",
    // OpenResty
    "lua_check_client_abort", "lua_code_cache", "lua_kong_error_log_request_id",
    "lua_kong_load_var_index", "lua_max_*", "lua_package_cpath", "lua_regex_*", "lua_socket_*",
    "lua_ssl_verify_depth", "lua_capture_error_log", "lua_malloc_trim", "lua_need_request_body",
    "lua_sa_restart", "lua_thread_cache_max_entries", "lua_use_default_type",
    "lua_transform_underscores_in_response_headers", "lua_worker_thread_vm_pool_size",
];

/// Directives that do nothing without another one, which is then the loss.
#[rustfmt::skip]
const SUPPORTING: &[&str] = &[
    "allow", "auth_basic_user_file", "auth_delay", "auth_request_set", "limit_conn_*",
    "limit_rate_after", "limit_req_*", "modsecurity_rules*", "modsecurity_transaction_id",
    "proxy_ssl_verify_depth", "proxy_wasm_isolation", "satisfy", "ssl_client_certificate",
    "ssl_ocsp_*", "ssl_trusted_certificate", "ssl_verify_depth", "sub_filter_*", "upstream",
];

/// Directives that the value `off` disables.
#[rustfmt::skip]
const SWITCHES: &[&str] = &[
    "auth_basic", "auth_jwt", "auth_request", "deny", "grpc_ssl_verify", "limit_conn", "limit_req",
    "grpc_intercept_errors", "ignore_invalid_headers", "merge_slashes", "modsecurity",
    "proxy_cookie_domain", "proxy_cookie_flags", "proxy_cookie_path", "proxy_intercept_errors",
    "proxy_redirect", "proxy_ssl_verify", "real_ip_recursive", "ssl_early_data", "ssl_ocsp",
    "ssl_reject_handshake", "ssl_verify_client",
];

/// Plugins read bodies of this size with any `client_body_buffer_size`.
const READABLE_BODY: u64 = 1 << 20;

/// Whether a gateway without this directive protects as much as one with it.
pub fn is_harmless(directive: &Directive, block: NginxBlock) -> bool {
    let value = directive.argument(0);
    let is_before_routes = matches!(block, NginxBlock::Http | NginxBlock::ProxyServer);
    let reaches_plugins = is_before_routes || block.is_proxy_location();

    match directive.name.as_str() {
        "client_body_buffer_size" if reaches_plugins => {
            Size::read("size", value).is_ok_and(|size| size.0 <= READABLE_BODY)
        }
        // The value 0 means that there is no limit.
        "client_max_body_size" | "limit_rate" | "proxy_limit_rate" if value == "0" => true,
        "client_max_body_size" => !reaches_plugins && block != NginxBlock::AdminServer,
        "add_header" => !headers::is_protective(value),
        "proxy_hide_header" => headers::is_protective(value),
        // Kong's locations set headers themselves, so they inherit none.
        "proxy_set_header" | "grpc_set_header" => is_before_routes,
        // Troop has Kong's dictionaries, and runs no Lua code for streams.
        "lua_shared_dict" => {
            value.starts_with("kong") || value == "prometheus_metrics" || !reaches_plugins
        }
        "ssl_protocols" => directive.arguments.iter().any(|name| name == "TLSv1.2"),
        "proxy_pass_request_body" | "proxy_pass_request_headers" | "underscores_in_headers" => {
            value == "on"
        }
        name if name.ends_with("ssl_conf_command") => {
            // These options only allow further connections, such as `UnsafeLegacyRenegotiation`.
            let mut options = directive.argument(1).split(',');
            let relaxes = options.all(|name| name.trim_start_matches('+').starts_with("Unsafe"));
            value.starts_with("Cipher") || value == "Options" && relaxes
        }
        name if SWITCHES.contains(&name) => value == "off",
        name => {
            let mut patterns = TUNING.iter().chain(SUPPORTING);
            patterns.any(|pattern| matches_pattern(name, pattern))
        }
    }
}

/// What happens if Troop runs without a directive that isn't harmless, as a clause.
pub fn consequence(directive: &str, block: NginxBlock) -> String {
    let requests = match block {
        NginxBlock::AdminServer => "requests to the Admin API",
        NginxBlock::StatusServer => "requests to the status API",
        NginxBlock::GuiServer => "requests to the console",
        NginxBlock::Stream => "TCP and UDP connections",
        NginxBlock::ProxyServer | NginxBlock::ProxyLocation | NginxBlock::InternalLocation => {
            "requests to the proxy"
        }
        NginxBlock::Main | NginxBlock::Events | NginxBlock::Http | NginxBlock::Upstream => {
            "requests"
        }
    };

    match directive {
        "location" => format!("{requests} for its paths are served like all others"),
        "server" => "Troop may serve its requests without its restrictions".to_owned(),
        "ssl_verify_client" => format!("{requests} without a valid client certificate get through"),
        "client_max_body_size" => format!("{requests} with larger bodies get through"),
        "client_body_buffer_size" => "plugins may not get to check large bodies".to_owned(),
        "geo" | "map" | "set" | "split_clients" => {
            format!("{requests} that Lua code would reject for its variable get through")
        }
        "set_real_ip_from" | "real_ip_header" | "real_ip_recursive" => {
            "allow lists and limits see the address of your load balancer".to_owned()
        }
        "add_header" | "more_set_headers" => "responses lack the headers that it sets".to_owned(),
        "grpc_hide_header" | "more_clear_headers" | "proxy_hide_header" => {
            "clients get the headers that it removes".to_owned()
        }
        name if name.ends_with("_set_header") || name.ends_with("_input_headers") => {
            "upstreams get the client's own value of the header".to_owned()
        }
        _ => format!("{requests} that it would reject or change get through as they are"),
    }
}

fn matches_pattern(name: &str, pattern: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    }
}

/// The setting with which Troop does what the directive does in this block.
pub fn replacing_setting(directive: &str, block: NginxBlock) -> Option<&'static Setting> {
    let prefixes: &[&str] = match block {
        NginxBlock::Main => &["nginx_main_"],
        NginxBlock::AdminServer => &["nginx_admin_"],
        NginxBlock::Stream => &["nginx_stream_"],
        NginxBlock::Http
        | NginxBlock::ProxyServer
        | NginxBlock::ProxyLocation
        | NginxBlock::InternalLocation => &["nginx_proxy_", "nginx_http_", ""],
        NginxBlock::Events
        | NginxBlock::Upstream
        | NginxBlock::StatusServer
        | NginxBlock::GuiServer => &[],
    };
    let is_proxy = prefixes.contains(&"nginx_proxy_");
    let directive = match directive {
        // In `http`, this protects the other servers too, so the proxy's setting isn't enough.
        "ssl_verify_client" if block == NginxBlock::ProxyServer => "proxy_verify_client",
        "ssl_client_certificate" if is_proxy => "proxy_client_ca_cert",
        "ssl_verify_depth" if is_proxy => "proxy_verify_depth",
        "proxy_ssl_certificate" if is_proxy => "client_ssl_cert",
        "proxy_ssl_certificate_key" if is_proxy => "client_ssl_cert_key",
        "proxy_ssl_verify_depth" if is_proxy => "lua_ssl_verify_depth",
        "set_real_ip_from" => "trusted_ips",
        "proxy_ssl_trusted_certificate" if is_proxy => "upstream_ca_cert",
        other => other,
    };

    prefixes.iter().find_map(|prefix| {
        let name = format!("{prefix}{directive}");
        let mut used = TABLE.iter().filter(|setting| !setting.unused);
        used.find(|setting| setting.name == name || setting.aliases.contains(&name.as_str()))
    })
}

/// Whether the setting has the directive's value, or lists it among others.
pub fn has_value(settings: &Settings, setting: &Setting, directive: &Directive) -> bool {
    let text = settings.texts.get(setting.name);
    let text = text.map_or(setting.default, String::as_str);

    let value = directive.arguments.join(" ");
    if text.split([',', ';']).any(|part| part.trim() == value) {
        return true;
    }

    let written = of_setting(&directive.name, text).unwrap_or_default();
    let mut same_name = written.iter().filter(|other| other.name == directive.name);
    same_name.any(|other| other.arguments == directive.arguments)
}

/// The directives that Kong would make of a setting. Further ones can follow after a `;`.
pub fn of_setting(directive: &str, text: &str) -> Result<Vec<Directive>, syntax::SyntaxError> {
    let end = if text.ends_with([';', '}']) { "" } else { ";" };
    syntax::parse(&format!("{directive} {text}{end}"))
}

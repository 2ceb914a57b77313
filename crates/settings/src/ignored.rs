//! Kong's settings that have no effect, with reasons. They are accepted and shown by the Admin API.

use crate::IgnoredSetting;
use crate::value::SettingKind;

pub const NGINX: &str = "Troop does not use nginx";
const LUA: &str = "Troop runs Lua code without OpenResty";
const CSP: &str = "the console always sends this header";
const CLUSTER: &str = "Troop has its own protocol between control planes and data planes";
const POSTGRES: &str = "a node has eight connections to PostgreSQL at most";
const CACHE: &str = "Troop needs no database cache";
const LOG: &str = "Troop logs to standard error";
const REPORTS: &str = "Troop sends no usage reports";
const WASM: &str = "WebAssembly filters are not supported";
const IMMEDIATE: &str = "changes take effect immediately";
const RESOLVER: &str = "Troop has its own DNS client";
const INTERNAL: &str = "specific to how Kong works internally";
const DEBUG: &str = "request debugging is not supported";
const TLS: &str = "the TLS library determines this";
const NO_FORWARD_PROXY: &str = "use the plugin forward-proxy instead";

const fn ignored(
    name: &'static str,
    kind: SettingKind,
    default: &'static str,
    why: &'static str,
) -> IgnoredSetting {
    IgnoredSetting {
        name,
        kind,
        default,
        why,
    }
}

/// Kong's settings that have no effect.
pub static IGNORED: &[IgnoredSetting] = &[
    ignored(
        "proxy_error_log",
        SettingKind::String,
        "logs/error.log",
        LOG,
    ),
    ignored(
        "proxy_stream_error_log",
        SettingKind::String,
        "logs/error.log",
        LOG,
    ),
    ignored(
        "admin_error_log",
        SettingKind::String,
        "logs/error.log",
        LOG,
    ),
    ignored(
        "admin_gui_error_log",
        SettingKind::String,
        "logs/admin_gui_error.log",
        LOG,
    ),
    ignored(
        "status_error_log",
        SettingKind::String,
        "logs/status_error.log",
        LOG,
    ),
    ignored("host_ports", SettingKind::String, "", INTERNAL),
    ignored("anonymous_reports", SettingKind::Boolean, "on", REPORTS),
    ignored("proxy_server", SettingKind::String, "", NO_FORWARD_PROXY),
    ignored(
        "proxy_server_ssl_verify",
        SettingKind::Boolean,
        "on",
        NO_FORWARD_PROXY,
    ),
    ignored(
        "cluster_ocsp",
        SettingKind::Enum(&["on", "off", "optional"]),
        "off",
        "Troop doesn't ask whether certificates of data planes are revoked",
    ),
    ignored(
        "cluster_max_payload",
        SettingKind::Number,
        "16777216",
        CLUSTER,
    ),
    ignored(
        "cluster_use_proxy",
        SettingKind::Boolean,
        "off",
        "data planes connect directly",
    ),
    ignored("cluster_rpc", SettingKind::Boolean, "off", CLUSTER),
    ignored("cluster_rpc_sync", SettingKind::Boolean, "off", CLUSTER),
    ignored("cluster_cjson", SettingKind::Boolean, "off", CLUSTER),
    ignored(
        "lmdb_environment_path",
        SettingKind::String,
        "dbless.lmdb",
        INTERNAL,
    ),
    ignored("lmdb_map_size", SettingKind::String, "2048m", INTERNAL),
    ignored(
        "worker_events_max_payload",
        SettingKind::Number,
        "65535",
        IMMEDIATE,
    ),
    ignored("ssl_ciphers", SettingKind::String, "", TLS),
    ignored("ssl_prefer_server_ciphers", SettingKind::String, "on", TLS),
    ignored("ssl_dhparam", SettingKind::String, "", TLS),
    ignored("ssl_session_timeout", SettingKind::String, "1d", TLS),
    ignored("ssl_session_cache_size", SettingKind::String, "10m", TLS),
    ignored("nginx_user", SettingKind::String, "kong kong", NGINX),
    ignored("nginx_main_user", SettingKind::String, "kong kong", NGINX),
    ignored(
        "nginx_main_worker_rlimit_nofile",
        SettingKind::String,
        "auto",
        NGINX,
    ),
    ignored(
        "nginx_events_worker_connections",
        SettingKind::String,
        "auto",
        NGINX,
    ),
    ignored(
        "nginx_events_multi_accept",
        SettingKind::String,
        "on",
        NGINX,
    ),
    ignored("nginx_proxy_proxy_buffers", SettingKind::String, "", NGINX),
    ignored("nginx_http_proxy_buffers", SettingKind::String, "", NGINX),
    ignored("nginx_http_charset", SettingKind::String, "UTF-8", NGINX),
    ignored(
        "nginx_http_ssl_prefer_server_ciphers",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored("nginx_http_ssl_dhparam", SettingKind::String, "", TLS),
    ignored(
        "nginx_http_ssl_session_timeout",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored("nginx_http_ssl_conf_command", SettingKind::String, "", TLS),
    ignored(
        "nginx_http_proxy_ssl_conf_command",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored(
        "nginx_http_lua_ssl_conf_command",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored(
        "nginx_http_grpc_ssl_conf_command",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored(
        "nginx_http_lua_regex_match_limit",
        SettingKind::String,
        "100000",
        NGINX,
    ),
    ignored(
        "nginx_http_lua_regex_cache_max_entries",
        SettingKind::String,
        "8192",
        NGINX,
    ),
    ignored(
        "nginx_stream_ssl_conf_command",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored(
        "nginx_stream_proxy_ssl_conf_command",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored(
        "nginx_stream_lua_ssl_conf_command",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored("nginx_stream_ssl_protocols", SettingKind::String, "", TLS),
    ignored(
        "nginx_stream_ssl_prefer_server_ciphers",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored("nginx_stream_ssl_dhparam", SettingKind::String, "", TLS),
    ignored(
        "nginx_stream_ssl_session_tickets",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored(
        "nginx_stream_ssl_session_timeout",
        SettingKind::String,
        "",
        TLS,
    ),
    ignored(
        "nginx_admin_client_body_buffer_size",
        SettingKind::String,
        "10m",
        NGINX,
    ),
    ignored(
        "pg_max_concurrent_queries",
        SettingKind::Number,
        "0",
        POSTGRES,
    ),
    ignored(
        "pg_semaphore_timeout",
        SettingKind::Number,
        "60000",
        POSTGRES,
    ),
    ignored("pg_keepalive_timeout", SettingKind::Number, "", POSTGRES),
    ignored("pg_pool_size", SettingKind::Number, "", POSTGRES),
    ignored("pg_backlog", SettingKind::Number, "", POSTGRES),
    ignored(
        "pg_ro_max_concurrent_queries",
        SettingKind::Number,
        "",
        POSTGRES,
    ),
    ignored("pg_ro_semaphore_timeout", SettingKind::Number, "", POSTGRES),
    ignored("pg_ro_keepalive_timeout", SettingKind::Number, "", POSTGRES),
    ignored("pg_ro_pool_size", SettingKind::Number, "", POSTGRES),
    ignored("pg_ro_backlog", SettingKind::Number, "", POSTGRES),
    ignored("db_update_frequency", SettingKind::Number, "5", CACHE),
    ignored("db_update_propagation", SettingKind::Number, "0", CACHE),
    ignored("db_cache_ttl", SettingKind::Number, "0", CACHE),
    ignored("db_cache_neg_ttl", SettingKind::Number, "", CACHE),
    ignored("db_resurrect_ttl", SettingKind::Number, "30", CACHE),
    ignored(
        "db_cache_warmup_entities",
        SettingKind::Array,
        "services",
        CACHE,
    ),
    ignored("dns_no_sync", SettingKind::Boolean, "off", RESOLVER),
    ignored(
        "resolver_mem_cache_size",
        SettingKind::String,
        "5m",
        RESOLVER,
    ),
    ignored(
        "dedicated_config_processing",
        SettingKind::Boolean,
        "on",
        INTERNAL,
    ),
    ignored(
        "worker_consistency",
        SettingKind::Enum(&["strict", "eventual"]),
        "eventual",
        IMMEDIATE,
    ),
    ignored(
        "worker_state_update_frequency",
        SettingKind::Number,
        "5",
        IMMEDIATE,
    ),
    ignored("lua_socket_pool_size", SettingKind::Number, "256", LUA),
    ignored(
        "lua_ssl_protocols",
        SettingKind::String,
        "TLSv1.2 TLSv1.3",
        LUA,
    ),
    ignored("lua_package_cpath", SettingKind::String, "", LUA),
    ignored("kic", SettingKind::Boolean, "off", INTERNAL),
    ignored("pluginserver_names", SettingKind::Array, "", LUA),
    ignored("admin_gui_csp_header", SettingKind::Boolean, "off", CSP),
    ignored("openresty_path", SettingKind::String, "", LUA),
    ignored("wasm", SettingKind::Boolean, "off", WASM),
    ignored("wasm_filters_path", SettingKind::String, "", WASM),
    ignored("wasm_dynamic_module", SettingKind::String, "", WASM),
    ignored("wasm_filters", SettingKind::Array, "bundled,user", WASM),
    ignored("request_debug", SettingKind::Boolean, "on", DEBUG),
    ignored("request_debug_token", SettingKind::String, "", DEBUG),
];

//! Plugins in a running gateway, with the servers that they need.

#![allow(
    clippy::disallowed_methods,
    reason = "servers that tests start run on threads of their own"
)]

mod acme;
mod approvals;
mod bodies;
mod body_memory;
mod cache_hits;
mod callouts;
mod canary;
mod client_certificates;
mod collectors;
mod concurrency;
mod cors;
mod credentials;
mod custom_plugins;
mod failed_bodies;
mod forward_auth;
mod forward_proxy;
mod functions;
mod graphql;
mod guarded_fields;
mod htpasswd;
mod identity;
mod in_files;
mod introspection;
mod jq;
mod language_models;
mod ldap;
mod ldap_advanced;
mod log_servers;
mod long_requests;
mod lua;
mod many_budgets;
mod mcp_lists;
mod mirrors;
mod oauth2;
mod opa;
mod openapi;
mod openid_connect;
mod options;
mod outages;
mod plans;
mod properties;
mod proxy_cache;
mod proxy_cache_misses;
mod quota_resets;
mod redis;
mod rejections;
mod restrictions;
mod servers;
mod session;
mod sharing;
mod statsd;
mod team_consumers;
mod threats;
mod tracing;
mod traffic;
mod transformation;
mod uploads;
mod upstream_oauth;
mod user_login;
mod validation_limits;
mod vault_references;
mod webhooks;

mod long {
    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn all_tests_of_plugins_pass_on_actix_web() {
        support::run_on_actix_web(&[]);
    }
}

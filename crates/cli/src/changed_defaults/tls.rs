//! Changed defaults about the servers that Troop trusts.

use std::sync::Arc;

use serde_json::Value;
use troop_catalog::Catalog;
use troop_model::reserved_tags::{OWNER, TLS_SAN, TLS_URI};
use troop_model::{PluginRow, Service, Target};

use super::{ChangedDefault, Gateway};

pub(super) const DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        name: "verified-services",
        behavior: "Troop verifies the certificates of services with TLS.",
        step: "If a private CA has issued a certificate, add it to ca_certificates of the service. \
            Or set tls_verify to false, in Kubernetes with the annotation konghq.com/tls-verify.",
        affected: services,
    },
    ChangedDefault {
        name: "verified-plugin-servers",
        behavior: "Plugins verify the certificates of the servers that they call.",
        step: "If a private CA has issued a certificate, add it to lua_ssl_trusted_certificate. \
            Or set the plugin's ssl_verify, https_verify or verify_ldap_host to false. For an LLM \
            provider, set tls_verify of an https service.",
        affected: plugins,
    },
    ChangedDefault {
        name: "upstream-authorities",
        behavior: "Upstreams are only verified with the CAs of proxy_ssl_trusted_certificate, even \
            if lua_ssl_trusted_certificate lists that file among others.",
        step: "If these services rely on the other CAs of that list, add those to the file.",
        affected: services_with_fewer_authorities,
    },
];

fn services(gateway: &Gateway<'_>) -> Vec<String> {
    let of_node = gateway.settings.nginx_proxy_proxy_ssl_verify;
    let is_affected = |service: Arc<Service>| {
        let tags = service.tags.as_ref();
        let has_chosen = service.tls_verify.is_some() || TLS_SAN.is_in(tags) || TLS_URI.is_in(tags);
        if !service.uses_tls() || has_chosen || of_node == Some(true) {
            return false;
        }

        if service.ca_certificates.iter().flatten().next().is_some() {
            true
        } else if OWNER.is_in(tags) {
            is_external_name(&service, &gateway.snapshot.catalog)
        } else {
            of_node.is_none()
        }
    };
    gateway.entities_where("services", |row| row.typed().is_some_and(is_affected))
}

fn services_with_fewer_authorities(gateway: &Gateway<'_>) -> Vec<String> {
    let general = &gateway.settings.lua_ssl_trusted_certificate;
    let for_upstreams = gateway.settings.upstream_ca_cert.as_ref();
    if general.len() < 2 || for_upstreams.is_none_or(|file| !general.contains(file)) {
        return Vec::new();
    }

    let is_affected = |service: Arc<Service>| {
        let has_own = service.ca_certificates.iter().flatten().next().is_some();
        service.uses_tls() && service.tls_verify != Some(false) && !has_own
    };
    gateway.entities_where("services", |row| row.typed().is_some_and(is_affected))
}

/// Whether a service of the ingress controller leads to another name than that of its Service.
fn is_external_name(service: &Service, catalog: &Catalog) -> bool {
    let Some(upstream) = catalog.find("upstreams", "name", &service.host) else {
        return false;
    };
    let rows = catalog.children("targets", "upstream", upstream.id);
    rows.filter_map(|row| row.typed::<Target>())
        .any(|target| !target.target.contains(".svc:"))
}

fn plugins(gateway: &Gateway<'_>) -> Vec<String> {
    // A database has stored the former default `false`, which stays. A file gets the new one.
    let is_from_file = gateway.settings.declarative_config.is_some()
        || gateway.settings.declarative_config_string.is_some();

    let is_affected = |plugin: Arc<PluginRow>| {
        plugin.enabled
            && (has_no_stored_choice(&plugin, &gateway.snapshot.catalog)
                || is_from_file && verifies_by_option(&plugin))
    };
    gateway.entities_where("plugins", |row| row.typed().is_some_and(is_affected))
}

/// Whether a plugin uses TLS, and nothing in its configuration says whether to verify.
fn has_no_stored_choice(plugin: &PluginRow, catalog: &Catalog) -> bool {
    let config = &plugin.config;
    match plugin.name.as_str() {
        "http-log" => may_be_https(&config["http_endpoint"]) && config["ssl_verify"].is_null(),
        "tcp-log" => config["tls"] == true && config["ssl_verify"].is_null(),
        "ai-proxy" | "ai-proxy-advanced" => {
            let service = plugin.service.as_ref();
            let service = service.and_then(|key| catalog.get("services", &key.id)?.typed());
            let has_chosen = service.is_some_and(|own: Arc<Service>| own.tls_verify.is_some());

            // The providers' own addresses have certificates of public CAs.
            !has_chosen && any_object(config, &|options| may_be_https(&options["upstream_url"]))
        }
        // The controller writes the plugin for an Ingress's `auth-url` anew, with this timeout.
        "forward-auth" => {
            OWNER.is_in(plugin.tags.as_ref())
                && may_be_https(&config["url"])
                && config["ssl_verify"] == false
                && config["timeout"] == 60_000
        }
        "pre-function" | "post-function" => {
            let code = config.to_string();
            ["sslhandshake", "set_scheme"]
                .iter()
                .any(|name| code.contains(name))
                || code.contains("resty.redis") && code.contains("ssl")
        }
        _ => any_object(config, &|redis| {
            redis["ssl"] == true && redis.get("ssl_verify") == Some(&Value::Null)
        }),
    }
}

/// Whether a plugin uses TLS, and verifies because of an option whose default was `false`.
fn verifies_by_option(plugin: &PluginRow) -> bool {
    let config = &plugin.config;
    let of_plugin = match plugin.name.as_str() {
        "ldap-auth" | "ldap-auth-advanced" => {
            let uses_tls = config["ldaps"] == true || config["start_tls"] == true;
            uses_tls && config["verify_ldap_host"] == true
        }
        "azure-functions" => config["https"] == true && config["https_verify"] == true,
        "forward-proxy" => config["https_verify"] == true,
        "request-callout" => any_object(config, &|request| {
            may_be_https(&request["url"]) && request["http_opts"]["ssl_verify"] == true
        }),
        _ => false,
    };
    of_plugin
        || any_object(config, &|redis| {
            redis["ssl"] == true && redis["ssl_verify"] == true
        })
}

/// A reference to a vault can stand for any URL.
fn may_be_https(url: &Value) -> bool {
    let url = url.as_str().unwrap_or_default().to_ascii_lowercase();
    url.starts_with("https://") || url.starts_with("{vault://")
}

/// Whether a value is, or contains, an object that meets a condition.
fn any_object(value: &Value, condition: &dyn Fn(&Value) -> bool) -> bool {
    match value {
        Value::Object(fields) => {
            condition(value) || fields.values().any(|field| any_object(field, condition))
        }
        Value::Array(items) => items.iter().any(|item| any_object(item, condition)),
        _ => false,
    }
}

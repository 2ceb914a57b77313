//! Validates the settings of the ingress controller.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::Settings;
use crate::value::Database;

/// The permitted values of `ingress_failover_timeout`, in seconds.
const FAILOVER_SECONDS: RangeInclusive<u64> = 2..=600;

pub fn check(settings: &Settings, errors: &mut Vec<String>) {
    if !settings.ingress_controller {
        return;
    }

    if settings.database == Database::Off {
        errors.push(
            "ingress_controller = on: the controller stores the configuration; set database to \
             embedded or postgres"
                .into(),
        );
    }
    if !FAILOVER_SECONDS.contains(&settings.ingress_failover_timeout.0.as_secs()) {
        errors.push("ingress_failover_timeout must be between 2s and 10m".into());
    }

    if let Some(template) = &settings.ingress_gateway_service {
        let service: serde_json::Value = serde_json::from_str(template).unwrap_or_default();
        let selector = service["spec"]["selector"].as_object();
        if selector.is_none_or(serde_json::Map::is_empty) {
            errors.push(
                "ingress_gateway_service must be a Service in JSON, with the labels of Troop's \
                 pods in spec.selector"
                    .into(),
            );
        }
    }

    if let Some(secret) = &settings.ingress_default_certificate {
        check_default_certificate(secret, &settings.ingress_watch_namespaces, errors);
    }

    let trusted = settings.ingress_trusted_namespaces.iter();
    let addresses = settings.ingress_publish_addresses.iter();
    let names: [(&str, Vec<&String>); 6] = [
        ("ingress_class", vec![&settings.ingress_class]),
        ("ingress_lease", vec![&settings.ingress_lease]),
        (
            "ingress_publish_service",
            Vec::from_iter(&settings.ingress_publish_service),
        ),
        (
            "ingress_watch_namespaces",
            Vec::from_iter(&settings.ingress_watch_namespaces),
        ),
        (
            "ingress_trusted_namespaces",
            Vec::from_iter(trusted.filter(|name| *name != "*")),
        ),
        (
            "ingress_publish_addresses",
            Vec::from_iter(addresses.filter(|address| address.parse::<IpAddr>().is_err())),
        ),
    ];
    for (setting, values) in names {
        for value in values.into_iter().filter(|value| !is_name(value)) {
            errors.push(format!(
                "{setting}: '{value}' is not a name; use up to 253 lower-case letters, digits, \
                 '-' and '.', with a letter or digit at each end"
            ));
        }
    }
}

fn check_default_certificate(secret: &str, watched: &[String], errors: &mut Vec<String>) {
    let (namespace, name) = secret.split_once('/').unwrap_or_default();
    if !is_name(namespace) || !is_name(name) {
        errors.push("ingress_default_certificate must name a Secret as NAMESPACE/NAME".into());
    } else if !watched.is_empty() && !watched.iter().any(|other| other == namespace) {
        errors.push(format!(
            "ingress_default_certificate: add '{namespace}' to ingress_watch_namespaces, or Troop \
             can't read the Secret"
        ));
    }
}

/// Whether Kubernetes accepts this as the name of an object, or as a host name.
fn is_name(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_label = |label: &str| {
        label.starts_with(is_alphanumeric)
            && label.ends_with(is_alphanumeric)
            && label.chars().all(|c| is_alphanumeric(c) || c == '-')
    };
    text.len() <= 253 && text.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use crate::Settings;

    fn with(name: &str, value: &str) -> Result<Settings, String> {
        let pairs = [("ingress_controller", "on"), (name, value)];
        Settings::from_pairs(&pairs).map_err(|error| error.to_string())
    }

    #[test]
    fn names_and_addresses_are_accepted() {
        for (name, value) in [
            ("ingress_watch_namespaces", "shop, team-2"),
            ("ingress_trusted_namespaces", "*"),
            (
                "ingress_gateway_service",
                r#"{"spec": {"selector": {"a": "b"}}}"#,
            ),
            ("listener_ports", "20000-20999"),
            ("ingress_default_certificate", "kong/wildcard"),
            ("ingress_publish_addresses", "2001:db8::1, lb.example.com"),
        ] {
            assert_eq!(with(name, value).err(), None);
        }
    }

    #[test]
    fn values_that_cannot_work_are_rejected() {
        for (name, value, expected) in [
            ("database", "off", "set database to"),
            ("ingress_gateway_service", "{}", "in spec.selector"),
            ("listener_ports", "20999-20000", "must be a range of ports"),
            ("listener_ports", "8000-8100", "is in listener_ports"),
            ("listener_addresses", "localhost", "is not an IP address"),
            ("ingress_failover_timeout", "1s", "between 2s and 10m"),
            ("ingress_watch_namespaces", "*", "'*' is not a name"),
            ("ingress_publish_service", "kong/proxy", "is not a name"),
            ("ingress_publish_addresses", "lb:80", "is not a name"),
            ("ingress_default_certificate", "tls", "NAMESPACE/NAME"),
        ] {
            let error = with(name, value).expect_err("an error");
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_default_certificate_must_be_in_a_watched_namespace() {
        for (watched, is_valid) in [("shop, kong", true), ("shop", false)] {
            let pairs = [
                ("ingress_controller", "on"),
                ("ingress_default_certificate", "kong/wildcard"),
                ("ingress_watch_namespaces", watched),
            ];
            assert_eq!(Settings::from_pairs(&pairs).is_ok(), is_valid, "{watched}");
        }
    }
}

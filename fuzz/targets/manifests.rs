//! Kubernetes manifests, which anybody with a namespace can write.

use std::sync::Arc;

use troop_catalog::Schemas;
use troop_kubernetes::{CheckOptions, check_text};
use troop_plugin::registry;

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[FuzzTarget::new("manifests", manifests)];

/// Manifests are accepted if all of them would be served.
fn manifests(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else {
        return false;
    };
    let options = CheckOptions {
        files: Vec::new(),
        namespace: "shop".to_owned(),
        class: "kong".to_owned(),
        default_class: false,
        trusted_namespaces: Vec::new(),
        nginx_annotations: text.contains("nginx.ingress"),
        default_certificate: None,
        require_secrets: true,
        strict: false,
        json: false,
    };
    let schemas = Schemas {
        find_subschema: Arc::new(|_, name| Some(registry::plugin(name)?.subschema())),
        ..Schemas::bare()
    };

    let report = check_text(text, &options, schemas);
    assert!(!report.lines().is_empty());
    !report.has_failed()
}

//! Entities have all fields of their schemas, no matter how they were written. Otherwise decK would
//! report a difference after every sync.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use troop_declarative as declarative;
use troop_plugin::entities::ENTITIES;
use troop_plugin::registry::PLUGINS;
use uuid::Uuid;

use crate::in_memory::InMemoryNode;

/// An entity of each type with only its required fields, and with incomplete nested records.
/// Parents come before children.
pub fn samples() -> Vec<(&'static str, Value)> {
    let made =
        rcgen::generate_simple_self_signed(vec!["a.test".to_owned()]).expect("a certificate");
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority = authority
        .self_signed(&made.signing_key)
        .expect("a certificate");
    let (key, jwk) = (
        made.signing_key.serialize_pem(),
        r#"{"kid":"k","kty":"oct","k":"c2VjcmV0"}"#,
    );
    let mut samples = vec![
        (
            "certificates",
            json!({"id": 1, "cert": made.cert.pem(), "key": key}),
        ),
        (
            "snis",
            json!({"id": 2, "name": "a.test", "certificate": parent(1)}),
        ),
        ("ca_certificates", json!({"id": 3, "cert": authority.pem()})),
        ("listeners", json!({"id": 43, "name": "l", "port": 20000})),
        ("services", json!({"id": 4, "host": "h.test"})),
        (
            "routes",
            json!({"id": 5, "paths": ["/"], "headers": {"a": ["b"]}}),
        ),
        (
            "routes",
            json!({"id": 18, "protocols": ["tcp"], "sources": [{"ip": "10.0.0.0/8"}],
                "destinations": [{"port": 80}]}),
        ),
        ("consumers", json!({"id": 6, "username": "bob"})),
        ("consumer_groups", json!({"id": 7, "name": "gold"})),
        (
            "upstreams",
            json!({"id": 8, "name": "u.test",
                "healthchecks": {"active": {"healthy": {"interval": 0}}}}),
        ),
        (
            "targets",
            json!({"id": 9, "target": "h.test:80", "upstream": parent(8)}),
        ),
        ("vaults", json!({"id": 10, "name": "env", "prefix": "mine"})),
        ("key_sets", json!({"id": 11, "name": "set"})),
        (
            "rbac_users",
            json!({"id": 101, "name": "u", "user_token": "t"}),
        ),
        ("rbac_roles", json!({"id": 102, "name": "r"})),
        ("keys", json!({"id": 12, "kid": "k", "jwk": jwk})),
        (
            "keyauth_credentials",
            json!({"id": 13, "consumer": parent(6), "key": "k", "ttl": 1000}),
        ),
        (
            "basicauth_credentials",
            json!({"id": 14, "consumer": parent(6), "username": "bob", "password": "p"}),
        ),
        (
            "hmacauth_credentials",
            json!({"id": 15, "consumer": parent(6), "username": "bob"}),
        ),
        (
            "jwt_secrets",
            json!({"id": 16, "consumer": parent(6), "key": "k"}),
        ),
        (
            "acls",
            json!({"id": 17, "consumer": parent(6), "group": "g"}),
        ),
        (
            "oauth2_credentials",
            json!({"id": 19, "consumer": parent(6), "name": "app"}),
        ),
        (
            "oauth2_tokens",
            json!({"id": 20, "credential": parent(19), "expires_in": 1000}),
        ),
        ("sessions", json!({"id": 21, "session_id": "s"})),
        (
            "mtls_auth_credentials",
            json!({"id": 22, "consumer": parent(6), "subject_name": "bob"}),
        ),
        (
            "header_cert_auth_credentials",
            json!({"id": 23, "consumer": parent(6), "subject_name": "bob"}),
        ),
        (
            "graphql_ratelimiting_cost_decorations",
            json!({"id": 40, "service": parent(4), "type_path": "Query.users"}),
        ),
        (
            "keyauth_enc_credentials",
            json!({"id": 42, "consumer": parent(6), "key": "k", "ttl": 1000}),
        ),
        (
            "degraphql_routes",
            json!({"id": 41, "service": parent(4), "uri": "/", "query": "{ viewer { id } }"}),
        ),
    ];
    for (at, plugin) in PLUGINS.iter().enumerate() {
        let mut row = json!({"id": 100 + at, "name": plugin.name, "config": config(plugin.name)});
        if plugin.scopes == troop_plugin::Scopes::ONLY_ROUTE {
            row["route"] = parent(5);
        }
        samples.push(("plugins", row));
    }
    for (_, row) in &mut samples {
        row["id"] = Uuid::from_u128(row["id"].as_u64().expect("a number").into())
            .to_string()
            .into();
    }
    samples
}

/// A reference to a parent.
fn parent(id: u128) -> Value {
    json!({"id": Uuid::from_u128(id)})
}

/// The configuration of a plugin. Not empty if the plugin requires fields, or if it has records
/// that are null by default.
fn config(plugin: &str) -> Value {
    match plugin {
        "post-function" | "pre-function" => json!({"log": ["return"]}),
        "acl" => json!({"allow": ["g"]}),
        "exit-transformer" => json!({"functions": ["return function(...) return ... end"]}),
        "acme" => json!({"account_email": "a@b.test"}),
        "file-log" => json!({"path": "/dev/null"}),
        "http-log" | "zipkin" => json!({"http_endpoint": "http://logs.test/"}),
        "header-cert-auth" => json!({"certificate_header_name": "X-Cert",
            "certificate_header_format": "url_encoded", "ca_certificates": [Uuid::from_u128(3)]}),
        "mtls-auth" => json!({"ca_certificates": [Uuid::from_u128(3)]}),
        "ldap-auth" | "ldap-auth-advanced" => {
            json!({"ldap_host": "h", "base_dn": "dc=test", "attribute": "uid"})
        }
        "oauth2" => json!({"enable_password_grant": true}),
        "aws-lambda" => json!({"aws_region": "eu-central-1", "function_name": "f"}),
        "azure-functions" => json!({"appname": "a", "functionname": "f"}),
        "forward-proxy" => json!({"http_proxy_host": "p.test", "http_proxy_port": 1}),
        "jq" => json!({"request_jq_program": "."}),
        "standard-webhooks" => json!({"secret_v1": "s"}),
        "oauth2-introspection" => {
            json!({"introspection_url": "http://a.test/", "authorization_value": "Basic x"})
        }
        "ai-mcp-oauth2" => {
            json!({"resource": "https://a.test/", "authorization_servers": ["https://id.test"]})
        }
        "ext-proc" => json!({"processors": [{"service": Uuid::from_u128(4)}]}),
        "forward-auth" => json!({"url": "http://127.0.0.1:1/auth"}),
        "upstream-jwt" => json!({"key_set": "gateway", "kid": "first"}),
        "upstream-oauth" => json!({"oauth": {"token_endpoint": "http://127.0.0.1:1/token",
            "client_id": "troop", "client_secret": "s"}}),
        "user-login" => json!({"resource": "http://127.0.0.1:1/mcp", "client_id": "troop",
            "issuer": "http://127.0.0.1:1", "secrets": ["s".repeat(32)]}),
        "opa" => json!({"opa_path": "/v1/data/a"}),
        "openid-connect" => json!({"issuer": "https://id.test"}),
        "opentelemetry" => json!({"traces_endpoint": "http://traces.test/"}),
        "tcp-log" | "udp-log" => json!({"host": "logs.test", "port": 1}),
        "loggly" => json!({"key": "k"}),
        "ip-restriction" => json!({"allow": ["10.0.0.0/8"]}),
        "proxy-cache" | "proxy-cache-advanced" => json!({"strategy": "memory"}),
        "rate-limiting" => json!({"minute": 1, "redis": {"host": "r.test"}}),
        "rate-limiting-advanced" | "service-protection" => {
            json!({"limit": [1], "window_size": [60]})
        }
        "graphql-rate-limiting-advanced" => {
            json!({"limit": [1], "window_size": [60], "sync_rate": -1})
        }
        "canary" => json!({"upstream_port": 80}),
        "request-validator" => json!({"body_schema": "[]"}),
        "redirect" => json!({"location": "https://h.test"}),
        "request-transformer" => json!({"add": {"headers": ["a:b"]}}),
        "oas-validation" => json!({"api_spec": "{\"openapi\": \"3.0.0\", \"paths\": {}}"}),
        "ai-prompt-decorator" => json!({"prompts": {"append": [{"content": "c"}]}}),
        "ai-mcp-proxy" => json!({"mode": "passthrough-listener"}),
        "ai-prompt-guard" => json!({"deny_patterns": ["p"]}),
        "ai-prompt-template" => json!({"templates": [{"name": "t", "template": "{}"}]}),
        "ai-proxy" => json!({"route_type": "llm/v1/chat", "model": {"provider": "openai",
            "options": {}}, "auth": {}}),
        "ai-proxy-advanced" => json!({"targets": [{"route_type": "llm/v1/chat",
            "model": {"provider": "openai"}}]}),
        "ai-rate-limiting-advanced" => {
            json!({"policies": [{"limits": [{"limit": 1, "window_size": 60}]}]})
        }
        "ai-request-transformer" | "ai-response-transformer" => json!({"prompt": "p",
            "llm": {"route_type": "llm/v1/chat", "model": {"provider": "openai"}}}),
        "request-callout" => {
            json!({"callouts": [{"name": "c", "request": {"url": "http://a.test/"}}]})
        }
        "mocking" => json!({"api_specification": "{\"openapi\": \"3.0.0\", \"paths\": {}}"}),
        "concurrency-limiting" => json!({"limit": 1}),
        "request-deadline" => json!({"request_timeout": 1}),
        "request-mirror" => json!({"mirrors": [{"service": Uuid::from_u128(4)}]}),
        "route-filters" => json!({"filters": [{"redirect": {"path": {"replacement": "/"}}}]}),
        "route-by-header" => {
            json!({"rules": [{"upstream_name": "u", "condition": {"a": "b"}}]})
        }
        "route-transformer-advanced" => json!({"port": "80"}),
        "response-ratelimiting" => json!({"limits": {"video": {"minute": 1}}}),
        _ => json!({}),
    }
}

/// The path of the list that an entity is in.
pub fn collection(entity: &str, row: &Value) -> String {
    match entity {
        "targets" => format!(
            "/upstreams/{}/targets",
            row["upstream"]["id"].as_str().expect("an id")
        ),
        entity => format!(
            "/{}",
            troop_plugin::entities::entity(entity)
                .expect("an entity")
                .path()
        ),
    }
}

/// Finds the fields of a schema that a row does not have, also in nested records.
fn missing(schema: &Value, row: &Value, at: &str, found: &mut Vec<String>) {
    for field in schema["fields"].as_array().into_iter().flatten() {
        let Some((name, field)) = field.as_object().and_then(|field| field.iter().next()) else {
            continue;
        };
        match row.get(name) {
            Some(value) => missing_inside(field, value, &format!("{at}.{name}"), found),
            None => found.push(format!("{at}.{name}")),
        }
    }
}

fn missing_inside(field: &Value, value: &Value, at: &str, found: &mut Vec<String>) {
    match (field["type"].as_str(), value) {
        (Some("record"), Value::Object(_)) => missing(field, value, at, found),
        (Some("array" | "set"), Value::Array(list)) => list
            .iter()
            .for_each(|item| missing_inside(&field["elements"], item, at, found)),
        (Some("map"), Value::Object(map)) => map
            .values()
            .for_each(|item| missing_inside(&field["values"], item, at, found)),
        _ => {}
    }
}

/// Gets an entity from the Admin API. Adds an error if it does not have all fields of its schemas.
fn shown(
    node: &InMemoryNode,
    entity: &str,
    sample: &Value,
    after: &str,
    wrong: &mut Vec<String>,
) -> Value {
    let id = sample["id"].as_str().expect("an id");
    let mut row = node
        .admin
        .get(&format!("{}/{id}", collection(entity, sample)))
        .expect(200);
    if entity == "consumer_groups" {
        // groups are shown together with their consumers
        row = row["consumer_group"].take();
    }
    let mut found = Vec::new();
    missing(
        &node.admin.get(&format!("/schemas/{entity}")).expect(200),
        &row,
        entity,
        &mut found,
    );
    if let "plugins" | "vaults" = entity {
        let name = row["name"].as_str().expect("a name");
        missing(
            &node
                .admin
                .get(&format!("/schemas/{entity}/{name}"))
                .expect(200),
            &row,
            name,
            &mut found,
        );
    }
    if !found.is_empty() {
        wrong.push(format!("after {after}, {found:?} is missing"));
    }
    row
}

/// An entity without the fields that every write changes.
fn lasting(mut row: Value) -> Value {
    let fields = row.as_object_mut().expect("a row");
    fields.remove("updated_at");
    // a password is hashed when it is written
    fields.remove("password");
    fields.remove("ttl");
    row
}

#[test]
fn each_entity_has_a_sample() {
    let samples: BTreeMap<_, _> = samples().into_iter().collect();
    // The Admin API can't create these, so the tests of their plugins have them.
    let made_by_plugins = ["mcp_approvals", "user_connections"];
    for entity in ENTITIES.iter().filter(|entity| entity.admin_api) {
        assert!(
            samples.contains_key(entity.name) || made_by_plugins.contains(&entity.name),
            "add {} to samples()",
            entity.name
        );
    }
}

#[test]
#[ignore = "slow"]
fn entities_have_all_fields_of_their_schemas() {
    let node = InMemoryNode::start();
    let mut wrong = Vec::new();
    for (entity, sample) in samples() {
        let path = collection(entity, &sample);
        node.admin.add(&path, sample.clone());
        let made = shown(&node, entity, &sample, "POST", &mut wrong);
        let row = format!("{path}/{}", sample["id"].as_str().expect("an id"));
        let record = troop_plugin::entities::entity(entity)
            .expect("an entity")
            .record;
        let patch = match record.get("tags") {
            Some(_) => json!({"tags": null}),
            None => json!({}),
        };
        node.admin.patch(&row, patch).expect(200);
        shown(&node, entity, &sample, "PATCH", &mut wrong);
        node.admin.put(&row, made.clone()).expect(200);
        let put = shown(&node, entity, &sample, "PUT", &mut wrong);
        let (put, made) = (lasting(put), lasting(made));
        if put != made {
            wrong.push(format!(
                "PUT of an unchanged entity changes it:\n  from {made}\n  to   {put}"
            ));
        }
        node.admin.put(&row, sample.clone()).expect(200);
        shown(&node, entity, &sample, "PUT of required fields", &mut wrong);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn imported_entities_have_all_fields_of_their_schemas() {
    let mut lists: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for (entity, sample) in samples() {
        lists.entry(entity).or_default().push(sample);
    }
    let mut document = Map::from_iter([("_format_version".to_owned(), json!("3.0"))]);
    document.extend(
        lists
            .into_iter()
            .map(|(entity, rows)| (entity.to_owned(), rows.into())),
    );
    let node = InMemoryNode::dbless();
    let mut wrong = Vec::new();
    node.admin.add("/config", document.into());
    let samples = samples();
    let first: Vec<Value> = samples
        .iter()
        .map(|(entity, sample)| shown(&node, entity, sample, "a document", &mut wrong))
        .collect();
    let catalog = node.catalog.load_full();
    let exported =
        declarative::export(ENTITIES.iter().flat_map(|entity| catalog.rows(entity.name)));
    node.admin.add("/config", json!({"config": exported}));
    for ((entity, sample), first) in samples.iter().zip(first) {
        if !troop_plugin::entities::entity(entity).is_some_and(|entity| entity.exported) {
            continue;
        }
        let again = shown(
            &node,
            entity,
            sample,
            "an export and its import",
            &mut wrong,
        );
        let (again, first) = (lasting(again), lasting(first));
        if again != first {
            wrong.push(format!(
                "an export and its import change a row:\n  from {first}\n  to   {again}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

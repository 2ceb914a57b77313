//! The upstream can't read another field out of a request than the plugin that guards it did.

use serde_json::{Value, json};
use support::{Node, Response, Upstream};

/// Each plugin that can keep clients from setting `admin` to `true`.
fn guards() -> Vec<(&'static str, Value)> {
    let schema = json!({"type": "object", "properties": {"admin": {"enum": [false]}}});
    let operation = json!({"requestBody": {"content": {"application/json": {"schema": schema}}},
        "responses": {"200": {"description": "OK"}}});
    let api = json!({"openapi": "3.0.0", "paths": {"/": {"post": operation}}});
    let kong_schema = json!([{"query": {"type": "string"}}]);

    let mut guards = vec![
        (
            "request-validator",
            json!({"version": "draft4", "body_schema": schema.to_string()}),
        ),
        (
            "request-validator",
            json!({"body_schema": kong_schema.to_string()}),
        ),
        ("oas-validation", json!({"api_spec": api.to_string()})),
        (
            "request-transformer-advanced",
            json!({"allow": {"body": ["query"]}}),
        ),
    ];
    for name in ["request-transformer", "request-transformer-advanced"] {
        guards.push((name, json!({"remove": {"body": ["admin"]}})));
        guards.push((name, json!({"replace": {"body": ["admin:no"]}})));
    }
    guards
}

/// A gateway with one plugin, and its upstream.
struct Guarded {
    node: Node,
    upstream: Upstream,
}

impl Guarded {
    fn by(plugin: &str, config: &Value) -> Self {
        let upstream = Upstream::start("ok");
        let node = Node::with_route_to(&upstream, &[]);
        node.add_plugin(plugin, config.clone());
        Self { node, upstream }
    }

    /// The body that the upstream gets, or the status with which the request is rejected.
    fn forwarded(&self, content_type: &str, body: &str) -> Result<String, u16> {
        let headers = [("Content-Type", content_type)];
        match self.node.proxy.send("POST", "/", &headers, body).status {
            200 => Ok(self.upstream.requests().pop().expect("a request").text()),
            status => Err(status),
        }
    }

    fn assert_guards(&self, content_type: &str, body: &str, config: &Value) {
        let result = self.forwarded(content_type, body);
        let is_guarded = match &result {
            Ok(forwarded) => !forwarded.contains("true"),
            Err(status) => matches!(status, 400 | 415),
        };
        assert!(is_guarded, "{config}: {body} as {content_type}: {result:?}");
    }
}

const OTHER_TYPES: [&str; 4] = [
    "text/plain",
    "application/octet-stream",
    "application/x-www-form-urlencoded",
    "application/vnd.api+json",
];

#[test]
fn no_spelling_of_a_field_gets_past_a_guard() {
    for (plugin, config) in guards() {
        let gateway = Guarded::by(plugin, &config);
        for body in [
            r#"{"admin":true}"#,
            r#"{"Admin":true}"#,
            r#"{"admin":false,"ADMIN":true}"#,
            r#"{"\u0041dmin":true}"#,
            r#"{"admİn":true}"#,
            r#"[{"query":"a"},{"Admin":true}]"#,
        ] {
            gateway.assert_guards("application/json", body, &config);
        }

        let healthy = r#"{"query":"a"}"#;
        let forwarded = gateway.forwarded("application/json", healthy);
        assert_eq!(forwarded.as_deref(), Ok(healthy), "{config}");
    }
}

#[test]
fn jq_only_rejects_a_spelling_that_would_get_past_its_program() {
    for (program, body, expected) in [
        ("del(.admin)", r#"{"Admin":true}"#, Err(400)),
        (".admin = false", r#"{"admin":1,"ADMIN":true}"#, Err(400)),
        ("del(.[].admin)", r#"[{"admİn":true}]"#, Err(400)),
        (
            "del(.id)",
            r#"{"id":1,"user":{"ID":2}}"#,
            Ok(r#"{"user":{"ID":2}}"#),
        ),
        ("{name}", r#"{"name":1,"NAME":2}"#, Ok(r#"{"name":1}"#)),
        (
            "del(.id, (.ID | empty))",
            r#"{"id":1,"ID":2}"#,
            Ok(r#"{"ID":2}"#),
        ),
    ] {
        let gateway = Guarded::by("jq", &json!({"request_jq_program": program}));
        let forwarded = gateway.forwarded("application/json", body);
        let forwarded = forwarded.map(|text| text.trim().to_owned());
        assert_eq!(forwarded, expected.map(str::to_owned), "{program}: {body}");
    }
}

#[test]
fn no_content_type_gets_a_field_past_a_guard() {
    let jq = ("jq", json!({"request_jq_program": "del(.admin)"}));
    let padded = format!("{}{{\"admin\":true}}", " ".repeat(100_000));

    for (plugin, config) in guards().into_iter().chain([jq]) {
        let gateway = Guarded::by(plugin, &config);
        for content_type in OTHER_TYPES {
            for body in [r#"{"admin":true}"#, r#"{"admin":true} and more"#, &padded] {
                gateway.assert_guards(content_type, body, &config);
            }
        }
    }
}

#[test]
fn no_first_value_hides_that_a_body_is_json() {
    for plugin in ["request-transformer", "request-transformer-advanced"] {
        let gateway = Guarded::by(plugin, &json!({"remove": {"body": ["admin"]}}));
        for start in ["[1,", "[-1.5e3,true,", "[NaN,", "[[],", "[{},", "[\"a\","] {
            let body = format!("{start}{{\"admin\":true}}]");
            assert_eq!(gateway.forwarded("text/plain", &body), Err(415), "{body}");
        }
    }
}

#[test]
fn bodies_of_other_types_without_a_guarded_field_pass_unchanged() {
    let changes = json!({"remove": {"body": ["admin"]}, "add": {"body": ["source:troop"]}});
    let upload = "a line of a large file\n".repeat(100_000);

    for (plugin, config) in [
        ("request-transformer", changes.clone()),
        ("request-transformer-advanced", changes),
        ("jq", json!({"request_jq_program": "del(.admin)"})),
    ] {
        let gateway = Guarded::by(plugin, &config);
        for body in [r#"{ "query": "a" }"#, "[INFO] admin: true", "{}", &upload] {
            let forwarded = gateway.forwarded("text/plain", body);
            assert!(forwarded.as_deref() == Ok(body), "{plugin}: {body:.40}");
        }
    }
}

#[test]
fn each_document_of_a_stream_is_checked() {
    let changes = json!({"remove": {"body": ["admin"]}});
    for (plugin, config) in [
        ("request-transformer", changes.clone()),
        ("request-transformer-advanced", changes),
        ("jq", json!({"request_jq_program": "del(.admin)"})),
    ] {
        let gateway = Guarded::by(plugin, &config);
        let send = |body| gateway.forwarded("application/x-ndjson", body);

        let harmless = "{\"index\":{}}\n{\"message\":\"hi\"}\n";
        assert_eq!(send(harmless).as_deref(), Ok(harmless), "{plugin}");
        assert_eq!(send("{\"index\":{}}\n{\"admin\":true}\n"), Err(415));
        assert_eq!(send("{}\n{\"Admin\":true}\n"), Err(415));
        assert_eq!(send("{\"index\":{}}\n{admin:true}\n"), Err(415));
    }
}

#[test]
fn names_that_only_differ_in_case_can_be_told_apart() {
    let changes = json!({"remove": {"body": ["ID"]}, "rename": {"body": ["id:id", "url:URL"]}});
    let gateway = Guarded::by("request-transformer", &changes);
    let forwarded = gateway.forwarded("application/json", r#"{"id":1,"ID":2,"URL":3}"#);
    let forwarded: Value = serde_json::from_str(&forwarded.expect("a body")).expect("JSON");
    assert_eq!(forwarded, json!({"id": 1, "URL": 3}));
}

#[test]
fn a_nested_field_is_guarded_in_any_case() {
    let changes = json!({"dots_in_keys": false, "remove": {"body": ["user.admin"]}});
    let gateway = Guarded::by("request-transformer-advanced", &changes);
    let forwarded = gateway.forwarded("application/json", r#"{"User":{"Admin":true,"a":1}}"#);
    assert_eq!(forwarded.as_deref(), Ok(r#"{"User":{"a":1}}"#));
}

#[test]
fn a_field_is_hidden_in_each_object_of_a_response() {
    let upstream = Upstream::respond(|_| {
        Response::ok(r#"[{"name":"anna","password":"s3cret"},1,{"password":"s3cret"}]"#)
            .with("Content-Type", "application/vnd.api+json")
    });
    let mut plugins = vec![(
        "jq",
        json!({"response_jq_program": "map(objects | del(.password))"}),
    )];
    for name in ["response-transformer", "response-transformer-advanced"] {
        plugins.push((name, json!({"remove": {"json": ["password"]}})));
        plugins.push((name, json!({"replace": {"json": ["password:hidden"]}})));
    }

    for (plugin, config) in plugins {
        let node = Node::with_route_to(&upstream, &[]);
        node.add_plugin(plugin, config.clone());
        let text = node.proxy.send("GET", "/", &[], "").text();
        assert!(text.contains("anna"), "{config}: {text}");
        assert!(!text.contains("s3cret"), "{config}: {text}");
    }
}

#[test]
fn a_template_only_reads_a_header_with_underscores_by_its_exact_name() {
    let copies = ["X-A:[$(headers.x_user)]", "X-B:[$(headers['x_user'])]"];
    let gateway = Guarded::by("request-transformer", &json!({"add": {"headers": copies}}));
    let copied = |headers: &[(&str, &str)]| {
        assert_eq!(gateway.node.proxy.send("GET", "/", headers, "").status, 200);
        let request = gateway.upstream.requests().pop().expect("a request");
        ["X-A", "X-B"].map(|name| request.header(name).expect("a copy").to_owned())
    };

    assert_eq!(copied(&[("X_User", "admin")]), ["[]", "[admin]"]);
    assert_eq!(
        copied(&[("X_User", "admin"), ("X-User", "anna")])[0],
        "[anna]"
    );
}

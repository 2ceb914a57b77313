use schema::{Value, json};
use troop_plugin::testing::{
    chunks, exchange, exchange_with_body, message, plugin, rejected_config, run,
};

use super::*;

const SCHEMA: &str = r#"{"type":"object","properties":{"query":{"type":"string","minLength":1,
    "maxLength":10}},"required":["query"]}"#;

/// The status and message for a body, or 200.
fn answer(config: Value, headers: &[(&str, &str)], body: &str) -> (u16, String) {
    let mut x = exchange_with_body("POST", "/", headers, body);
    match run(plugin::<RequestValidator>(config).access(&mut x)) {
        Ok(()) => (200, String::new()),
        Err(reply) => (reply.status, message(&reply).to_owned()),
    }
}

fn rejected(text: &str) -> (u16, String) {
    (400, json!({ "message": text }).to_string())
}

#[test]
fn bodies_match_a_json_schema() {
    let json = [("Content-Type", "application/json")];
    for version in ["draft4", "draft6", "draft7", "draft201909", "draft202012"] {
        let config = json!({"version": version, "body_schema": SCHEMA});
        for (body, is_valid) in [
            (r#"{"query":"hello"}"#, true),
            (r#"{"query":""}"#, false),
            (r#"{"query":1}"#, false),
            (r#"{"query":"valid","query":1}"#, false),
            ("{}", false),
            ("", false),
            ("{", false),
        ] {
            let expected = match is_valid {
                true => (200, String::new()),
                false => rejected(WRONG_BODY),
            };
            assert_eq!(answer(config.clone(), &json, body), expected, "{body}");
        }
    }
}

#[test]
fn a_body_without_a_type_is_proxied_as_json() {
    let validator: RequestValidator = plugin(json!({"version": "draft4", "body_schema": "{}"}));
    for (mut x, expected) in [
        (
            exchange_with_body("POST", "/", &[], r#"{"x":"&role=admin&"}"#),
            Some("application/json"),
        ),
        (exchange("GET", "/", &[]), None),
    ] {
        assert!(run(validator.access(&mut x)).is_ok());
        assert_eq!(x.request.headers.get_str("content-type"), expected);
    }
}

#[test]
fn only_allowed_content_types_pass() {
    let config = json!({"version": "draft4", "body_schema": SCHEMA,
        "allowed_content_types": ["application/json", "text/plain"]});
    for (headers, body, expected) in [
        (
            &[("Content-Type", "text/plain")][..],
            "x",
            (200, String::new()),
        ),
        (&[("Content-Type", "text/xml")], "x", rejected(WRONG_TYPE)),
        (
            &[("Content-Type", "application/json; charset=utf-16")],
            "{}",
            rejected(WRONG_TYPE),
        ),
        (
            &[
                ("Content-Type", "text/plain"),
                ("Content-Type", "application/json"),
            ],
            "{}",
            rejected(WRONG_TYPE),
        ),
        (
            &[("Content-Type", "application/json; charset=UTF-8")],
            r#"{"query":"x"}"#,
            (200, String::new()),
        ),
        (
            &[("Content-Type", "application/json; charset=utf-8")],
            "{}",
            rejected(WRONG_BODY),
        ),
        (&[], "{}", rejected(WRONG_BODY)),
        (&[], r#"{"query":"x"}"#, (200, String::new())),
    ] {
        assert_eq!(
            answer(config.clone(), headers, body),
            expected,
            "{headers:?}"
        );
    }
    let encoded = [
        ("Content-Type", "application/json"),
        ("Content-Encoding", "deflate"),
    ];
    assert_eq!(answer(config, &encoded, r#"{"query":"x"}"#).0, 415);
}

#[test]
fn requests_without_a_body_need_no_allowed_type() {
    for (schema, body, expected) in [
        (r#"{"type":"object"}"#, "", (200, String::new())),
        (r#"{"type":"object"}"#, "{}", rejected(WRONG_TYPE)),
        (SCHEMA, "", rejected(WRONG_BODY)),
    ] {
        let config = json!({"version": "draft4", "body_schema": schema,
            "allowed_content_types": ["application/vnd.api+json"]});
        assert_eq!(answer(config, &[], body), expected, "{schema} {body}");
    }
}

#[test]
fn a_validated_body_is_still_sent() {
    let config = json!({"body_schema": r#"[{"a": {"type": "integer"}}]"#});
    let mut x = exchange("POST", "/", &[("Transfer-Encoding", "chunked")]);
    x.request.body = chunks(&["{\"a\"", ":1}"]);
    run(async {
        plugin::<RequestValidator>(config)
            .access(&mut x)
            .await
            .expect("a valid body");
        assert_eq!(x.request.body.collect(100).await.unwrap(), "{\"a\":1}");
    });
}

#[test]
fn clients_are_told_the_reason_on_request() {
    let kong = json!({"verbose_response": true,
        "body_schema": r#"[{"name": {"type": "string", "required": true}}]"#});
    assert_eq!(
        answer(kong, &[], r#"{"name":1}"#),
        (
            400,
            r#"{"message":{"name":"expected a string"}}"#.to_owned()
        )
    );
    let json = json!({"verbose_response": true, "version": "draft4", "body_schema": SCHEMA});
    let (status, text) = answer(json, &[], "{}");
    assert!(
        status == 400 && text.contains("\\\"query\\\" is a required property"),
        "{text}"
    );
}

#[test]
fn parameters_match_their_schemas() {
    let config = json!({"parameter_schema": [
        {"in": "query", "name": "page", "required": false, "schema": r#"{"type":"integer"}"#,
            "style": "form", "explode": false},
        {"in": "header", "name": "X-Tenant", "required": true},
    ]});
    let validator = plugin::<RequestValidator>(config);
    for (target, headers, is_valid) in [
        ("/?page=2", &[("x-tenant", "a")][..], true),
        ("/", &[("x-tenant", "a")], true),
        ("/?page=two", &[("x-tenant", "a")], false),
        ("/?page=2&page=two", &[("x-tenant", "a")], false),
        ("/?page=2", &[], false),
    ] {
        let result = run(validator.access(&mut exchange("GET", target, headers)));
        assert_eq!(result.is_ok(), is_valid, "{target} {headers:?}");
        if let Err(reply) = result {
            assert_eq!(
                (reply.status, message(&reply).to_owned()),
                rejected(WRONG_PARAMETER)
            );
        }
    }
}

#[test]
fn invalid_configurations() {
    let error = rejected_config::<RequestValidator>(json!({}));
    assert_eq!(
        error,
        json!({"config": {"@entity": [
            "at least one of these fields must be non-empty: 'body_schema', 'parameter_schema'"]}})
    );
    for (config, field) in [
        (json!({"body_schema": "{"}), "body_schema"),
        (
            json!({"body_schema": "[]", "allowed_content_types": []}),
            "allowed_content_types",
        ),
        (
            json!({"version": "draft4", "body_schema": r#"{"type":"text"}"#}),
            "body_schema",
        ),
        (
            json!({"body_schema": "[]", "allowed_content_types": ["json"]}),
            "allowed_content_types",
        ),
        (
            json!({"parameter_schema": [{"in": "header", "name": "a", "required": true,
                "style": "form", "explode": true, "schema": "{}"}]}),
            "parameter_schema",
        ),
        (
            json!({"parameter_schema": [{"in": "path", "name": "a", "required": true,
                "style": "simple"}]}),
            "parameter_schema",
        ),
    ] {
        let error = rejected_config::<RequestValidator>(config.clone());
        assert!(!error["config"][field].is_null(), "{config}: {error}");
    }
}

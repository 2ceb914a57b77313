use schema::json;
use troop_json_schema::{Draft, ValidationBudget, compile, validate};

use super::*;
use crate::ai_mcp_proxy::config::ToolConfig;
use crate::ai_mcp_proxy::rest::RestTool;

fn document(paths: Value, schemas: Value) -> Value {
    json!({
        "openapi": "3.0.3",
        "info": {"title": "Shop - API"},
        "servers": [{"url": "http://shop.test/v1"}],
        "paths": paths,
        "components": {"schemas": schemas},
    })
}

fn converted(document: &Value) -> Conversion {
    convert(&document.to_string(), &ConversionOptions::default()).unwrap()
}

fn tools(conversion: &Conversion) -> Value {
    conversion.service.tools().collect()
}

/// The `inputSchema` of the first tool, as clients get it.
fn input_schema(conversion: &Conversion) -> Value {
    let config = ToolConfig::deserialize(&tools(conversion)[0]).unwrap();
    let definition = RestTool::new(&config).unwrap().entry.text;
    schema::json_value::parse(definition).unwrap()["inputSchema"].take()
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Converts an operation whose body has the schema `A`.
fn with_body(schemas: Value) -> Conversion {
    let body = json!({"content": {"application/json": {"schema": reference("A")}}});
    let paths = json!({"/a": {"post": {"requestBody": body}}});
    converted(&document(paths, schemas))
}

fn accepts(conversion: &Conversion, body: Value) -> bool {
    let schema = compile(Draft::Draft202012, &input_schema(conversion)).unwrap();
    let arguments = json!({"body": body});
    validate(&schema, &arguments, &mut ValidationBudget::default()).is_ok()
}

#[test]
fn operations_that_cannot_be_tools_are_skipped_with_the_reason() {
    let body = |name: &str, schema: Value| {
        let content = json!({name: {"schema": schema}});
        json!({"post": {"requestBody": {"content": content}}})
    };
    let file = json!({"type": "string", "format": "binary"});
    let remote = json!({"$ref": "other.yaml#/Order"});
    let matrix = json!([{"name": "id", "in": "path", "style": "matrix"}]);

    for (path, item, reason) in [
        ("/b", json!({"head": {}}), "the method HEAD"),
        ("/b", body("multipart/form-data", json!({})), "multipart"),
        ("/b", body("image/png", file), "its body is image/png"),
        ("/b", body("application/json", reference("B")), "is no '#"),
        ("/b", body("application/json", remote.clone()), "other doc"),
        ("/b", remote, "other documents"),
        ("/b?id={id}", json!({"get": {}}), "after the '?'"),
        ("/b c", json!({"get": {}}), "can't contain"),
        ("/b/{id}", json!({"get": {"parameters": matrix}}), "matrix"),
        (
            "/b",
            json!({"get": {}, "servers": [{"url": "http://files.test"}]}),
            "its own server, http://files.test",
        ),
    ] {
        let conversion = converted(&document(json!({"/a": {"get": {}}, path: item}), json!({})));
        let skipped = conversion.operations[1].skipped.as_deref().expect(reason);
        assert!(skipped.contains(reason), "{skipped}");
        assert_eq!(tools(&conversion).as_array().unwrap().len(), 1);
    }
}

#[test]
fn an_operation_needs_no_id_description_or_declared_placeholder() {
    let paths = json!({"/orders/{id}?beta=true": {"get": {}}});
    let expected = json!([{
        "name": "get_orders_id_beta_true",
        "description": "GET /orders/{id}?beta=true",
        "method": "GET",
        "path": "/orders/{id}",
        "query": {"beta": ["true"]},
        "annotations": {"read_only_hint": true},
        "parameters": [
            {"name": "id", "in": "path", "required": true, "schema": {"type": "string"}},
        ],
    }]);
    assert_eq!(tools(&converted(&document(paths, json!({})))), expected);
}

#[test]
fn parameters_of_the_path_apply_unless_the_operation_replaces_them() {
    let query =
        |name: &str, kind: &str| json!({"name": name, "in": "query", "schema": {"type": kind}});
    let paths = json!({"/a": {
        "parameters": [query("a", "string"), query("b", "string")],
        "get": {"parameters": [query("b", "integer")]},
    }});
    let schema = input_schema(&converted(&document(paths, json!({}))));
    let expected = json!({"query_a": {"type": "string"}, "query_b": {"type": "integer"}});
    assert_eq!(schema["properties"], expected);
}

#[test]
fn headers_that_a_model_cannot_set_are_no_arguments() {
    let headers = ["Accept", "Content-Type", "Authorization", "Cookie", "From"].map(|name| {
        let schema = json!({"default": "a/b"});
        json!({"name": name, "in": "header", "required": true, "schema": schema})
    });
    let paths = json!({"/a": {"get": {"parameters": headers}}});
    let conversion = converted(&document(paths, json!({})));
    assert_eq!(
        input_schema(&conversion)["required"],
        json!(["header_From"])
    );
    assert_eq!(tools(&conversion)[0]["headers"], json!({"Accept": ["a/b"]}));
}

#[test]
fn long_and_equal_ids_get_different_names_whatever_is_chosen() {
    let operation = json!({"operationId": "list".repeat(20)});
    let paths = json!({"/a": {"get": operation, "put": operation}});
    let document = document(paths, json!({}));
    let all = converted(&document).operations;
    assert_eq!([all[0].name.len(), all[1].name.len()], [64, 64]);
    assert_ne!(all[0].name, all[1].name);

    let options = ConversionOptions {
        methods: vec!["put".to_owned()],
        ..ConversionOptions::default()
    };
    let chosen = convert(&document.to_string(), &options).unwrap();
    assert_eq!(chosen.operations[0].name, all[1].name);
}

#[test]
fn the_service_has_the_first_server_if_that_is_absolute() {
    let mut document = document(json!({}), json!({}));
    let variables = json!({"region": {"default": "eu"}, "port": {"default": 8443}});
    document["servers"] = json!([{"url": "https://{region}.test:{port}", "variables": variables}]);
    let service = converted(&document).service.with_tools([]);
    assert_eq!(service["url"], "https://eu.test:8443");
    assert_eq!(service["routes"][0]["paths"], json!(["/shop-api-mcp"]));

    document["servers"] = json!([{"url": "/v1"}]);
    assert_eq!(converted(&document).service.url, None);
}

#[test]
fn a_schema_that_contains_itself_accepts_values_of_any_depth() {
    let fields = json!({"id": {"type": "integer"}, "next": reference("A")});
    let conversion = with_body(json!({"A": {"type": "object", "properties": fields}}));
    assert!(!input_schema(&conversion).to_string().contains("$ref"));
    assert!(accepts(&conversion, json!({"next": {"next": {"id": 1}}})));
    assert!(!accepts(&conversion, json!({"id": "1"})));
    assert!(!accepts(&conversion, json!({"next": 1})));
}

#[test]
fn a_schema_that_is_used_twice_is_complete_in_both_places() {
    let conversion = with_body(json!({
        "A": {"properties": {"from": reference("B"), "to": reference("B")}},
        "B": {"required": ["city"]},
    }));
    assert!(!accepts(&conversion, json!({"from": {}})));
    assert!(!accepts(&conversion, json!({"to": {}})));
}

#[test]
fn references_that_multiply_each_other_are_cut_at_a_depth_that_fits() {
    let mut schemas = json!({"A": reference("0"), "40": {}});
    for level in 0..40 {
        let next = reference(&(level + 1).to_string());
        let fields = json!({"a": next, "b": next, "c": next, "d": next});
        schemas[level.to_string()] = json!({"type": "object", "properties": fields});
    }

    let conversion = with_body(schemas);
    assert!(conversion.operations[0].shortened);
    assert!(tools(&conversion).to_string().len() < 2 * schemas::MAX_TOOL_SIZE);
    assert!(!accepts(&conversion, json!({"a": {"b": 1}})));
}

#[test]
fn nullable_also_works_with_enums_references_and_all_of() {
    let fields = json!({
        "a": {"type": "string", "enum": ["x"], "nullable": true},
        "b": {"allOf": [reference("B")], "nullable": true},
        "c": {"$ref": "#/components/schemas/B", "nullable": true},
        "d": reference("B"),
    });
    let conversion = with_body(json!({"A": {"properties": fields}, "B": {"type": "integer"}}));
    assert!(accepts(
        &conversion,
        json!({"a": null, "b": null, "c": null})
    ));
    for body in [json!({"a": "y"}), json!({"b": "1"}), json!({"d": null})] {
        assert!(!accepts(&conversion, body));
    }
}

#[test]
fn a_value_may_match_several_alternatives() {
    let animal = json!({"type": "object", "required": ["kind"]});
    let conversion = with_body(json!({"A": {"oneOf": [animal, animal]}}));
    assert!(accepts(&conversion, json!({"kind": "cat"})));
    assert!(!accepts(&conversion, json!({})));
}

#[test]
fn read_only_fields_and_invalid_keywords_are_left_out() {
    let fields = json!({
        "id": {"readOnly": true},
        "name": {"type": "text", "pattern": "(", "required": true, "maxLength": 9},
    });
    let conversion = with_body(json!({"A": {"properties": fields, "required": ["id", "name"]}}));
    let expected = json!({"properties": {"name": {"maxLength": 9}}, "required": ["name"]});
    assert_eq!(input_schema(&conversion)["properties"]["body"], expected);
}

#[test]
fn a_field_that_is_read_only_in_one_part_is_left_out_of_all() {
    let required = json!({"required": ["id", "name"]});
    for schema in [
        json!({"allOf": [reference("B"), required]}),
        json!({"allOf": [reference("B"), reference("A")], "required": ["id", "name"]}),
        json!({"allOf": [reference("B")], "oneOf": [required]}),
        json!({"allOf": [required], "properties": {"id": {"allOf": [reference("Id")]}}}),
    ] {
        let base = json!({"properties": {"id": reference("Id")}});
        let conversion = with_body(json!({"A": schema, "B": base, "Id": {"readOnly": true}}));
        assert!(accepts(&conversion, json!({"name": "a"})), "{schema}");
        assert!(!accepts(&conversion, json!({})), "{schema}");
    }
}

#[test]
fn a_read_only_field_says_nothing_about_nested_objects() {
    let fields = json!({"id": {"readOnly": true}, "owner": {"required": ["id"]}});
    let conversion = with_body(json!({"A": {"properties": fields}}));
    assert!(!accepts(&conversion, json!({"owner": {}})));
}

#[test]
fn a_tool_excludes_only_the_paths_that_its_arguments_could_lead_to() {
    let get = json!({"get": {}});
    let paths = json!({
        "/a/b/{id}": get,
        "/a/c/d": get,
        "/a/b/export?all=true": get,
        "/a/b/import": {"post": {}},
        "/a/b/remote": {"$ref": "other.yaml"},
        "/a/b/{id}#link": get,
        "/a/b/{id}/c": get,
        "/a/b/{id}:download": get,
        "/a/{kind}/count": get,
        "/a/{kind}/{id}": get,
    });
    let options = ConversionOptions {
        operations: vec!["get_a_b_id".to_owned()],
        ..ConversionOptions::default()
    };
    let conversion = convert(&document(paths, json!({})).to_string(), &options).unwrap();
    let expected = [
        "/a/b/export",
        "/a/b/remote",
        "/a/b/{id}:download",
        "/a/{kind}/count",
    ];
    assert_eq!(tools(&conversion)[0]["excluded_paths"], json!(expected));
}

#[test]
fn other_documents_are_rejected() {
    for (text, reason) in [
        ("{swagger: '2.0', paths: {}}", "only OpenAPI 3"),
        ("services: []", "not an OpenAPI"),
        ("{", "neither JSON nor YAML"),
    ] {
        let error = convert(text, &ConversionOptions::default()).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn json_has_the_same_limit_of_values_as_yaml() {
    // The description has five values besides the elements, and each of these has four.
    let with_elements = |count| {
        let elements = vec![r#"[[[ ],"\",[{"]]"#; count].join(",");
        let text = format!(r#"{{"openapi":"3.0.3","paths":{{}},"y":1,"x":[{elements}]}}"#);
        convert(&text, &ConversionOptions::default())
    };

    assert!(with_elements(249_998).is_ok());
    let error = with_elements(249_999).unwrap_err().to_string();
    assert_eq!(error, "the description has more than 1000000 values");
}

#[test]
fn one_operation_cannot_exceed_the_limit_of_work() {
    // Each field has to be searched for `readOnly` in each part: 400 million steps.
    let fields = (0..20_000).map(|number| (format!("f{number}"), reference("B")));
    let schemas = json!({
        "A": {"properties": schema::Object::from_iter(fields)},
        "B": {"allOf": vec![json!({}); 20_000]},
    });
    let body = json!({"content": {"application/json": {"schema": reference("A")}}});
    let text = document(json!({"/a": {"post": {"requestBody": body}}}), schemas).to_string();

    let work = WorkLimit::new(std::time::Duration::from_millis(500), Arc::default());
    let outcome = convert_within(&text, &ConversionOptions::default(), &work);
    assert!(matches!(outcome, Err(ConversionError::TooMuchWork)));
}

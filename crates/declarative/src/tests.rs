//! Documents as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use schema::ValidationContext;
use serde_json::{Value, json};
use troop_catalog::Row;
use troop_plugin::registry;

use super::{export, parse};
use crate::{DeclarativeError, Document};

fn context() -> ValidationContext<'static> {
    ValidationContext {
        now: 1_700_000_000.0,
        find_subschema: &|_, name| registry::plugin(name).map(|p| p.subschema()),
        ..ValidationContext::bare()
    }
}

fn load(document: Value, context: &ValidationContext) -> Result<Vec<Arc<Row>>, DeclarativeError> {
    super::load(document, context).map(|document| document.rows)
}

fn refused(document: Value) -> DeclarativeError {
    load(document, &context()).expect_err("the document is wrong")
}

/// Ids by kind and name.
fn ids(document: Value) -> BTreeMap<String, String> {
    let mut ids = BTreeMap::new();
    for row in load(document, &context()).expect("the document is right") {
        let body = row.object();
        let name = ["name", "username", "key", "group", "target"]
            .iter()
            .find_map(|field| body.get(*field)?.as_str())
            .unwrap_or_default();
        ids.insert(format!("{} {name}", row.schema.name), row.id.to_string());
    }
    ids
}

#[test]
fn nesting_and_ids() {
    let document = json!({"_format_version": "3.0",
        "services": [{"name": "s1", "host": "h.test", "routes": [{"name": "r1", "paths": ["/1"]}]}],
        "consumers": [{"username": "bob", "acls": [{"group": "g1"}],
            "keyauth_credentials": [{"key": "k", "ttl": 60}]}],
        "upstreams": [{"name": "u1.test", "targets": [{"target": "127.0.0.1:9999"}]}],
    });
    let ids = ids(document);
    assert_eq!(ids["services s1"], "356ebaf8-b7af-5cba-99a1-f392e34730ab");
    assert_eq!(ids["routes r1"], "4726a05a-d550-537e-9fc3-a07c7a1188c7");
    assert_eq!(ids["consumers bob"], "def4f7d3-9863-5ad2-8fa9-c949bf26f55e");
    assert_eq!(ids["acls g1"], "b28f5018-192e-599c-ad0a-600321305d58");
    assert_eq!(
        ids["targets 127.0.0.1:9999"],
        "7fa14601-b8ae-50cc-9b31-2e19078f551e"
    );
}

#[test]
fn parents_by_name_and_id() {
    let id = "11111111-1111-4111-8111-111111111111";
    let document = json!({"_format_version": "3.0",
        "services": [{"id": id, "name": "s", "host": "h"}], "routes": [
        {"name": "by-name", "paths": ["/1"], "service": "s"},
        {"name": "by-id", "paths": ["/2"], "service": id},
        {"name": "by-table", "paths": ["/3"], "service": {"id": id}},
    ]});
    for row in load(document, &context())
        .expect("right")
        .iter()
        .filter(|row| row.schema.name == "routes")
    {
        assert_eq!(row.object()["service"], json!({"id": id}));
    }
    let by_name = refused(
        json!({"_format_version": "3.0", "services": [{"name": "s", "host": "h"}],
        "routes": [{"name": "r", "paths": ["/1"], "service": {"name": "s"}}]}),
    );
    assert_eq!(
        by_name.message(),
        "declarative config is invalid: {routes={{service={id=\"missing primary key\"}}}}"
    );
}

/// A route below service `a` that names its service.
fn route_that_names(service: &str) -> Value {
    json!({"_format_version": "3.0", "services": [
        {"name": "a", "host": "h", "routes": [{"name": "r", "paths": ["/"],
            "service": service}]},
        {"name": "b", "host": "h"},
    ]})
}

#[test]
fn a_parent_written_where_it_is_implied() {
    let rows = load(route_that_names("b"), &context()).expect("the parent it stands under wins");
    let [service, route] = ["a", "r"].map(|name| {
        rows.iter()
            .find(|row| row.object()["name"] == name)
            .expect("there")
    });
    assert_eq!(route.object()["service"]["id"], service.id.to_string());
    let message = refused(route_that_names("nope")).message();
    assert_eq!(
        message,
        "declarative config is invalid: {services={{routes={{service=\"value must be null\"}}}}}"
    );
}

#[test]
fn everything_that_is_wrong_at_once() {
    let wrong = refused(
        json!({"_format_version": "3.0", "bogus": 1, "upstreams": "text", "services": [
        {"name": "ok", "host": "h.test"},
        {"name": "bad name", "host": "h.test", "port": 70000, "_comment": 5},
        {"name": "s3", "routes": [{"name": "r", "paths": ["nope"], "methods": ["get"]},
            {"name": "r2", "service": {}}], "plugins": 5},
        "text",
    ], "routes": [{"name": "r4", "paths": ["/"], "service": "gone"}]}),
    );
    assert_eq!(
        Value::Object(wrong.fields.clone()),
        json!({
            "bogus": "unknown field",
            "upstreams": "expected an array",
            "services": [
                null,
                {
                    "_comment": "expected a string",
                    "name": "invalid value 'bad name': the only accepted ascii characters are \
                        alphanumerics or ., -, _, and ~",
                    "port": "value should be between 0 and 65535",
                },
                {
                    "host": "required field missing",
                    "plugins": "expected an array",
                    "routes": [
                        {"methods": ["invalid value: get"], "paths": ["should start with: / (fixed \
                            path) or ~/ (regex path)"]},
                        {
                            "@entity": ["must set one of 'methods', 'hosts', 'headers', 'paths', \
                                'snis' when 'protocols' is 'https'"],
                            "service": "value must be null",
                        },
                    ],
                },
                "expected a record",
            ],
            "routes": [{"service": {"id": "missing primary key"}}],
        })
    );
    let flat = wrong.flattened();
    assert_eq!(flat["flattened_errors"].as_array().map(Vec::len), Some(5));
    assert_eq!(
        flat["fields"],
        json!({"bogus": "unknown field", "upstreams": "expected an array",
            "services": [null, null, null, "expected a record"]})
    );
    let first = json!({"entity_type": "service", "entity_name": "bad name",
    "entity": {"name": "bad name", "host": "h.test", "port": 70000},
    "errors": [
        {"type": "field", "field": "_comment", "message": "expected a string"},
        {"type": "field", "field": "name",
         "message": "invalid value 'bad name': the only accepted ascii characters are \
             alphanumerics or ., -, _, and ~"},
        {"type": "field", "field": "port", "message": "value should be between 0 and 65535"},
    ]});
    assert_eq!(flat["flattened_errors"][0], first);
}

fn listing(text: &str) -> String {
    parse(text, &context())
        .map(|document| document.rows.len())
        .expect_err("the document is wrong")
        .listing()
}

#[test]
fn errors_name_the_entity_and_the_line() {
    let text = "_format_version: '3.0'
bogus: 1
services:
- name: payments
  host: h
  routes:
  - name: x
    paths:
    - /right
    - wrong
  - methods: [get]
- plugins:
  - name: cors
    config:
      max_age: never
consumers:
- username: ann
  keyauth_credentials:
  - ttl: soon
- 5
";
    assert_eq!(
        listing(text),
        "line 2: bogus: unknown field
line 10: service 'payments', route 'x': paths.2: should start with: / (fixed path) or ~/ (regex \
path)
line 11: service 'payments', route number 2: methods.1: invalid value: get; write methods in upper \
case, as in GET
line 12: service number 2: host: required field missing
line 15: service number 2, plugin 'cors': config.max_age: expected a number
line 19: consumer 'ann', keyauth_credential number 1: ttl: expected a number
line 20: entry 2 of 'consumers': expected a record; write its fields, as in `- name: ...`"
    );
    let json = "{\"_format_version\": \"3.0\",\n\"services\": [\n{\"name\": \"a\"}]}";
    assert_eq!(
        listing(json),
        "line 3: service 'a': host: required field missing"
    );
    assert_eq!(
        listing("a: 1\nb: [1, 2"),
        "line 2: did not find expected ',' or ']'"
    );
    let table = refused(json!({"_format_version": "3.0", "services": [{"name": "a"}]}));
    assert_eq!(table.listing(), "service 'a': host: required field missing");
}

#[test]
fn errors_between_entities_name_both_and_no_secret() {
    let text = "_format_version: '3.0'
consumers:
- username: ann
  keyauth_credentials: [{key: hunter2}]
- username: bob
  keyauth_credentials:
  - key: hunter2
routes:
- name: r
  paths: [/]
  service: nope
";
    assert_eq!(
        listing(text),
        "line 7: consumer 'bob', keyauth_credential number 1: has the same key as another: \
         consumer 'ann', keyauth_credential number 1 on line 4
line 11: route 'r': service: 'nope' does not exist in the services of the document"
    );
}

#[test]
fn a_plugin_that_stands_twice() {
    let text = "_format_version: '3.0'
services:
- name: s
  host: h
  plugins:
  - name: cors
  - name: cors
";
    assert_eq!(
        listing(text),
        "line 7: service 's', plugin 'cors': can be added only once to the same service, route, \
         consumer or group, but there is another: service 's', plugin 'cors' on line 6"
    );
}

#[test]
fn names_that_stand_twice_and_references_to_nothing() {
    let wrong = refused(json!({"_format_version": "3.0",
    "services": [{"name": "s", "host": "a"}, {"name": "s", "host": "b"}],
    "routes": [{"name": "r", "paths": ["/"], "service": "nope"},
        {"paths": ["/"], "service": "nope"}],
    "consumers": [
        {"username": "a", "custom_id": "c", "keyauth_credentials": [{"key": "k"}]},
        {"username": "b", "custom_id": "c", "keyauth_credentials": [{"key": "k"}]},
    ]}));
    let reference = "invalid reference 'service: nope' (no such entry in 'services')";
    assert_eq!(
        Value::Object(wrong.fields.clone()),
        json!({
            "services": [null, "uniqueness violation: 'services' entity with name set to 's' \
                already declared"],
            "routes": {"r": [reference], "2": [reference]},
            "consumers": [null, "uniqueness violation: 'consumers' entity with custom_id set to \
                'c' already declared"],
        })
    );
    let nested = refused(json!({"_format_version": "3.0", "consumers": [
        {"username": "a", "keyauth_credentials": [{"key": "k"}]},
        {"username": "b", "keyauth_credentials": [{"key": "k"}]},
    ]}));
    assert_eq!(
        nested.message(),
        "declarative config is invalid: {consumers={[2]={keyauth_credentials={\"uniqueness \
         violation: 'keyauth_credentials' entity with key set to 'k' already declared\"}}}}"
    );
}

#[test]
fn the_format_and_old_paths() {
    for (version, error) in [
        (json!("9"), "expected one of: 1.1, 2.1, 3.0"),
        (json!(3.0), "expected a string"),
        (json!(null), "required field missing"),
    ] {
        let refused = refused(json!({ "_format_version": version }));
        assert_eq!(refused.fields["_format_version"], error);
    }
    for (version, paths) in [
        ("2.1", json!(["~/\\d+", "/plain"])),
        ("3.0", json!(["/\\d+", "/plain"])),
    ] {
        let routes = json!([{"name": "r", "paths": ["/\\d+", "/plain"]}]);
        let document = json!({"_format_version": version, "routes": routes});
        let rows = load(document, &context()).expect("right");
        assert_eq!(rows[0].object()["paths"], paths);
    }
    let twice =
        refused(json!({"_format_version": "2.1", "routes": [{"name": "r", "paths": ["~/\\d+"]}]}));
    assert_eq!(
        twice.fields["routes"],
        json!([{"paths": ["should start with: / (fixed path) or ~/ (regex path)"]}])
    );
}

#[test]
fn text_of_both_kinds() {
    for text in [
        r#"{"_format_version": "3.0", "services": [{"name": "s", "host": "h"}]}"#,
        "_format_version: '3.0'\nservices:\n- name: s\n  host: h\n",
    ] {
        assert_eq!(parse(text, &context()).expect("right").rows.len(), 1);
    }
    for (text, reason) in [
        ("hello", "expected an object"),
        ("a: [1, 2", "1:8: did not find expected ',' or ']'"),
    ] {
        let error = parse(text, &context()).err().expect("wrong");
        assert_eq!(
            error.message(),
            format!(
                "declarative config is invalid: {{error=\"failed parsing declarative \
                    configuration: {reason}\"}}"
            )
        );
    }
    let twice =
        "_format_version: '3.0'\nservices: [{name: a, host: h}]\nservices: [{name: b, host: h}]\n";
    let document = parse(twice, &context()).expect("joined");
    assert_eq!((document.rows.len(), document.warnings.len()), (2, 1));
}

#[test]
fn passwords_are_hashed_once() {
    // SHA-1 of `pw` and the consumer's ID
    let hashed = "52544aa6601b0b2a3c7f741292b54e578c2fcb85";
    for (transform, password) in [(false, "pw"), (true, hashed)] {
        let consumers = json!([{"username": "bob",
            "basicauth_credentials": [{"username": "bob", "password": "pw"}]}]);
        let document = json!({"_format_version": "3.0", "_transform": transform,
            "consumers": consumers});
        let rows = load(document, &context()).expect("right");
        let found = rows
            .iter()
            .find_map(|row| row.object().get("password").cloned());
        assert_eq!(found, Some(json!(password)));
    }
}

#[test]
fn an_export_reads_back_the_same() {
    let cert = include_str!("../../../tests/golden/tls/ca.crt");
    let document = json!({"_format_version": "3.0",
        "services": [{"name": "s", "url": "http://h.test:81/p",
            "tags": ["a b", "yes", "1", "é", "quote'd"], "routes": [
            {"name": "r", "paths": ["/x", "~/a: #b\\d"], "headers": {"x-a": ["1", "true"]}}]}],
        "ca_certificates": [{"cert": cert}],
        "consumers": [{"username": "tab\there",
            "custom_id": "one\r\ntwo\r\n\u{7f}\u{85}\u{9f}\u{fffe}",
            "basicauth_credentials": [{"username": "line\n break ", "password": "p"}]}],
        "upstreams": [{"name": "u.test", "targets": [{"target": "h:1"}]},
            {"name": "v.test", "algorithm": "consistent-hashing"},
            {"name": "w.test", "algorithm": "least-connections"}],
    });
    let rows = load(document, &context()).expect("right");
    let text = export(&rows);
    assert!(text.starts_with("_format_version: '3.0'\n_transform: false\n"));
    let again = parse(&text, &context()).unwrap_or_else(|e| panic!("{}\n{text}", e.listing()));
    assert_eq!(again.rows.len(), rows.len());
    for (row, again) in rows.iter().zip(&again.rows) {
        assert_eq!(row.object(), again.object());
    }
}

#[test]
fn a_document_with_many_errors_is_not_checked_to_its_end() {
    let error = refused(json!({"_format_version": "3.0", "services": vec![json!({}); 5_000]}));
    assert_eq!(
        (
            error.problems.len(),
            error.fields["services"].as_array().map(Vec::len)
        ),
        (1_000, Some(1_000))
    );
    assert!(
        error
            .listing()
            .ends_with("\nonly the first 1000 errors are listed")
    );
}

/// The fields and lists that `deck gateway dump` and `kong config db_export` write with Kong
/// Enterprise.
#[test]
fn exports_of_kong_enterprise() {
    let text = r#"
_format_version: "3.0"
_transform: false
_workspace: default
licenses: [{payload: "{}"}]
consumer_groups:
- name: gold
consumers:
- username: Anna
  username_lower: anna
  type: 0
  ws_id: 0dc6f45b-8f8d-40d2-a504-473544ee190b
  groups: [{name: gold}]
- username: bob
  username_lower: bob
plugins:
- {name: cors, ordering: null, partials: null, ws_id: null}
upstreams:
- name: u
  sticky_sessions_cookie: null
  sticky_sessions_cookie_path: /
  targets: [{target: "10.0.0.1:80", failover: false}]
"#;
    let by_hand = text.replace("_transform: false", "");
    assert!(listing(&by_hand).starts_with("line 5: licenses: unknown field"));
    let Document { rows, warnings, .. } = parse(text, &context()).expect("a valid document");
    let kinds: Vec<_> = rows.iter().map(|row| row.schema.name).collect();
    assert!(kinds.contains(&"consumer_group_consumers"), "{kinds:?}");
    assert_eq!(
        warnings,
        [
            "licenses have no effect here and are ignored",
            "'username_lower' of 2 consumers has no effect here and is ignored",
            "'ws_id' of 1 consumers has no effect here and is ignored",
        ]
    );
}

#[test]
fn the_parts_of_a_url_that_kong_ignores_are_warnings() {
    let text = "_format_version: '3.0'\nservices:\n- url: http://anna:hunter2@shop:81/a@b?c=1#d";
    let document = parse(text, &context()).expect("a valid document");

    let service = Value::Object(document.rows[0].object());
    assert_eq!(service["host"], "shop");
    assert_eq!(service["port"], 81);
    assert_eq!(service["path"], "/a@b");
    assert_eq!(
        document.warnings,
        ["#fragment", "?query", "user:password"]
            .map(|part| format!("'{part} in url' of 1 services has no effect here and is ignored"))
    );
}

#[test]
fn enterprise_fields_with_an_effect_are_errors() {
    let text = "_format_version: '3.0'\nplugins:\n- name: cors\n  ordering: {before: {access: \
        [key-auth]}}\nconsumers:\n- {username: a, type: 2}\n";
    assert_eq!(
        listing(text),
        "line 4: plugin 'cors': ordering: not supported: the order of plugins can't be \
         changed\nline 6: consumer 'a': type: not supported: this is a user of the developer \
         portal or of Kong Manager, whose credentials would be valid for all routes; remove the \
         consumer"
    );
}

#[test]
fn entities_without_a_name_keep_their_ids() {
    let text = "_format_version: '3.0'\nservices:\n- {host: a}\n- host: b\n  routes:\n  - paths: \
        [/b]\n    plugins: [{name: cors}]\nconsumers:\n- username: c\n  keyauth_credentials: \
        [{key: one}, {key: two}]\n";
    let [first, changed] = [text, &text.replace("host: a", "host: z")].map(|text| {
        let rows = parse(text, &context()).expect("a valid document").rows;
        rows.into_iter().map(|row| row.id).collect::<Vec<_>>()
    });
    let differ = first
        .iter()
        .zip(&changed)
        .filter(|(one, other)| one != other);
    assert_eq!((first.len(), differ.count()), (7, 1));
}

#[test]
fn a_file_is_refused_if_a_part_of_it_would_be_lost() {
    let context = schema::ValidationContext::bare();
    for (text, expected) in [
        (
            "_format_version: '3.0'\n---\nservices: []\n",
            "line 3: a second YAML document",
        ),
        (
            "_format_version: '3.0'\nplugins:\n- name: key-auth\n  name: cors\n",
            "line 4: 'name' is set twice",
        ),
        (
            "{\"_format_version\": \"3.0\",\n\"plugins\": [{\"name\": \"a\", \"name\": \"b\"}]}",
            "line 2: 'name' is set twice",
        ),
    ] {
        let errors = [
            super::read_value(text).err(),
            super::parse(text, &context).err(),
            super::parse_at_start(text, &context).err(),
        ];
        for error in errors {
            let listing = error.expect(text).listing();
            assert!(listing.contains(expected), "{listing}");
        }
    }
}

#[test]
fn repeated_keys_that_lose_nothing_are_accepted() {
    let yaml = "_format_version: '3.0'\nconsumers:\n_format_version: '3.0'\n\
        consumers: [{username: a}]\nconsumers: [{username: b}]\n---\n";
    let json = r#"{"_format_version": "3.0",
        "consumers": [{"username": "a"}], "consumers": [{"username": "b"}]}"#;

    for text in [yaml, json] {
        let document = super::parse(text, &schema::ValidationContext::bare());
        let document = document.unwrap_or_else(|error| panic!("{}", error.listing()));
        assert_eq!(document.rows.len(), 2, "{text}");
    }
}

#[test]
fn a_credential_with_a_wrong_reference_is_not_named_by_its_key() {
    let error = refused(json!({"_format_version": "3.0",
        "keyauth_credentials": [{"key": "top-secret", "consumer": "nobody"}]}));
    for body in [error.envelope(), error.flattened()].map(|body| body.to_string()) {
        assert!(body.contains("invalid reference"), "{body}");
        assert!(!body.contains("top-secret"), "{body}");
    }
}

#[test]
fn y_and_n_are_strings_unless_the_field_is_a_boolean() {
    let text = "_format_version: '3.0'
_transform: y
consumers: [{custom_id: N, tags: [y]}]
plugins: [{name: key-auth, enabled: n, config: {key_names: [Y], hide_credentials: Y}}]";
    let document = parse(text, &context()).expect("valid");
    let body = |entity: &str| {
        let row = document.rows.iter().find(|row| row.schema.name == entity);
        json!(row.expect("a row").object())
    };

    let (consumer, plugin) = (body("consumers"), body("plugins"));
    assert_eq!(consumer["custom_id"], "N");
    assert_eq!(consumer["tags"], json!(["y"]));
    assert_eq!(plugin["enabled"], false);
    assert_eq!(plugin["config"]["key_names"], json!(["Y"]));
    assert_eq!(plugin["config"]["hide_credentials"], true);
}

//! An entity of every kind of field, written, patched and filled from forms.

#![allow(dead_code, reason = "the fields are there for their declarations")]

use std::collections::BTreeMap;

use schema::check::Condition;
use schema::types::{ForeignKey, HeaderName, Id, Set, Tags};
use schema::{
    Check, Entity, EntitySchema, EntityType, Field, FieldKind, FieldType, Object, Record,
    RecordSchema, RecordType, Subschema, ValidationContext, Value, json,
};
use schema::{describe, infer, validate};
use serde::Deserialize;

#[derive(Debug, Deserialize, Entity)]
#[entity(name = "things", endpoint_key = "name", installed("kind", "thing '%s' is not installed"),
    transform(&["secret"], shout))]
#[record(
    expand(String::field().named("address").nullable(), expand_address),
    check(Check::at_least_one_of(&["name", "secret"])),
    check(Check::conditional("config.policy", Condition::eq("redis"), "config.redis.host",
        Condition::Required)),
)]
struct Thing {
    #[field(auto)]
    id: Id,
    #[field(auto, timestamp)]
    created_at: i64,
    #[field(auto, timestamp)]
    updated_at: f64,
    #[field(default = "plain")]
    kind: String,
    name: Option<String>,
    #[field(referenceable, len_min(2))]
    secret: Option<String>,
    host: Option<String>,
    #[field(default = 80, between(0, 65535))]
    port: u16,
    #[field(optional, default = 5)]
    retries: u32,
    #[field(immutable)]
    place: Option<String>,
    #[field(default = [1])]
    numbers: Set<i64>,
    #[field(keys(|_| HeaderName::field()))]
    headers: Option<BTreeMap<String, Vec<String>>>,
    labels: Option<BTreeMap<String, String>>,
    #[field(parent("owners"))]
    owner: Option<ForeignKey>,
    #[field(feature("speed"), default = 1)]
    #[serde(default)]
    speed: u32,
    #[field(subschema)]
    config: Value,
    tags: Option<Tags>,
}

#[derive(Debug, Deserialize, Record)]
#[record(alias(String::field().named("redis_host").nullable(), &["redis", "host"]))]
struct Plain {
    #[field(default = "local", one_of(&["local", "redis"]))]
    policy: Option<String>,
    redis: Redis,
    extra: Option<Extra>,
}

#[derive(Debug, Deserialize, Record)]
struct Redis {
    host: Option<String>,
    #[field(default = 6379)]
    port: Option<u16>,
}

#[derive(Debug, Deserialize, Record)]
struct Extra {
    #[field(default = "none")]
    note: Option<String>,
}

fn expand_address(value: &Value) -> Object {
    let (host, port) = value
        .as_str()
        .and_then(|v| v.split_once(':'))
        .unwrap_or_default();
    Object::from_iter([
        ("host".to_owned(), json!(host)),
        ("port".to_owned(), json!(port.parse::<u64>().ok())),
    ])
}

fn shout(row: &mut Object) -> Result<(), schema::Violations> {
    if let Some(Value::String(secret)) = row.get_mut("secret") {
        *secret = secret.to_uppercase();
    }
    Ok(())
}

fn subschema(_: &str, name: &str) -> Option<Subschema> {
    let owner = Field::foreign("owners").named("owner").equals(Value::Null);
    match name {
        "plain" => Some(Subschema {
            config: Some(Plain::record()),
            ..Subschema::default()
        }),
        "lonely" => Some(Subschema {
            config: Some(Plain::record()),
            fields: vec![owner],
            checks: Vec::new(),
        }),
        _ => None,
    }
}

fn context() -> ValidationContext<'static> {
    ValidationContext {
        now: 1000.5,
        find_subschema: &subschema,
        ..ValidationContext::bare()
    }
}

fn object(value: Value) -> Object {
    value.as_object().expect("a table").clone()
}

fn insert(input: Value) -> Result<Value, String> {
    validate::insert(Thing::entity(), object(input), &context())
        .map(Value::Object)
        .map_err(|v| v.message())
}

fn update(row: &Value, patch: Value) -> Result<Value, String> {
    let existing = object(row.clone());
    validate::update(Thing::entity(), object(patch), &existing, &context())
        .map(Value::Object)
        .map_err(|v| v.message())
}

#[test]
fn unknown_fields_of_inner_records_can_be_null() {
    let row = insert(json!({"name": "a", "config": {"new": null, "redis": {"new": null}}}));
    let config = &row.expect("a valid row")["config"];
    assert!(config.get("new").is_none() && config["redis"].get("new").is_none());
    let unknown = json!({"name": "a", "config": {"redis": {"new": 1}}});
    assert!(insert(unknown).is_err_and(|error| error.contains("unknown field")));
}

#[test]
fn a_new_row_is_complete() {
    let mut row = insert(json!({"name": "a", "numbers": [2, 2.0, 3]})).expect("fine");
    assert_eq!(row["id"].as_str().map(str::len), Some(36));
    row["id"] = json!("x");
    assert_eq!(
        row,
        json!({
            "id": "x", "created_at": 1000, "updated_at": 1000.5, "kind": "plain", "name": "a",
            "secret": null, "host": null,
            "port": 80, "retries": 5, "place": null, "numbers": [2, 3], "headers": null,
            "labels": null, "owner": null,
            "config": {"policy": "local", "redis": {"host": null, "port": 6379}, "redis_host": null,
                "extra": null}, "tags": null,
        })
    );
    let with_speed = ValidationContext {
        features: &["speed"],
        ..context()
    };
    let row =
        validate::insert(Thing::entity(), object(json!({"name": "a"})), &with_speed).expect("fine");
    assert_eq!(row["speed"], 1);
}

#[test]
fn other_spellings() {
    let row = insert(json!({"name": "a", "address": "h:81", "config": {"redis_host": "r"}}))
        .expect("fine");
    assert_eq!((&row["host"], &row["port"]), (&json!("h"), &json!(81)));
    assert_eq!(
        (
            &row["config"]["redis"]["host"],
            &row["config"]["redis_host"]
        ),
        (&json!("r"), &json!("r"))
    );
    let both = insert(json!({"name": "a", "config": {"redis_host": "r", "redis": {"host": "s"}}}));
    assert_eq!(
        both.expect_err("they differ"),
        "schema violation (config.redis_host: both deprecated and new field are used but their \
         values mismatch: redis_host = r vs redis.host = s)"
    );
    let row = update(&row, json!({"config": {"redis_host": "t"}})).expect("fine");
    assert_eq!(
        (
            &row["config"]["redis"]["host"],
            &row["config"]["redis_host"]
        ),
        (&json!("t"), &json!("t"))
    );
    assert_eq!(
        insert(json!({"name": "a", "address": 5})).expect_err("no text"),
        "schema violation (address: expected a string)"
    );
}

#[test]
fn few_unknown_fields_and_invalid_elements_are_reported() {
    let mut input =
        json!({"name": "a", "numbers": (0..1000).map(|n| n.to_string()).collect::<Vec<_>>()})
            .as_object()
            .cloned()
            .expect("an object");
    input.extend((0..1000).map(|n| (format!("u{n:03}"), json!(n))));
    let errors = validate::insert(Thing::entity(), input, &context()).expect_err("invalid");
    assert_eq!(errors.0.len(), 21);
    assert_eq!(
        (&errors.0["u000"], &errors.0["u019"]),
        (
            &json!("unknown field"),
            &json!("unknown field (980 more are not listed)")
        )
    );
    let numbers = errors.0["numbers"].as_array().expect("a list");
    assert_eq!(
        (numbers.len(), &numbers[19]),
        (21, &json!("expected an integer"))
    );
    assert_eq!(
        numbers[20],
        "not checked, because too many elements before it are invalid"
    );
}

#[test]
fn everything_wrong_at_once() {
    let wrong = insert(
        json!({"port": 70000, "numbers": [1, "x"], "headers": {"a b": []},
            "config": {"policy": "x", "y": 1}, "z": 1,
        "owner": {"id": "x"}, "kind": null}),
    );
    assert_eq!(
        wrong.expect_err("no kind"),
        "schema violation (kind: required field missing)"
    );
    let wrong = insert(
        json!({"port": 70000, "numbers": [1, "x"], "headers": {"a b": []},
            "config": {"policy": "x", "y": 1}, "z": 1,
        "owner": {"id": "x"}, "retries": 1.5}),
    );
    assert_eq!(
        wrong.expect_err("much is wrong"),
        "9 schema violations (at least one of these fields must be non-empty: 'name', 'secret'; \
         config.policy: expected one of: local, redis; config.y: unknown field; headers: bad \
         header name 'a b', allowed characters are A-Z, a-z, 0-9, '_', and '-'; numbers.2: \
         expected an integer; owner.id: expected a valid UUID; port: value should be between 0 and \
         65535; retries: expected an integer; z: unknown field)"
    );
    let wrong = insert(json!({"name": "a", "config": {"policy": "redis"}}));
    assert_eq!(
        wrong.expect_err("no host"),
        "2 schema violations (failed conditional validation given value of field 'config.policy'; \
         config.redis: {\n  host = \"required field missing\"\n})"
    );
    assert_eq!(
        insert(json!({"name": "a", "kind": "x"})).expect_err("x"),
        "schema violation (kind: thing 'x' is not installed)"
    );
    let id = "11111111-1111-4111-8111-111111111111";
    let lonely = insert(json!({"name": "a", "kind": "lonely", "owner": {"id": id}}));
    assert_eq!(
        lonely.expect_err("no owner"),
        "schema violation (owner: value must be null)"
    );
    let owned = insert(json!({"name": "a", "owner": {"id": id, "name": "n"}})).expect("fine");
    assert_eq!(owned["owner"], json!({"id": id}));
}

#[test]
fn patches() {
    let row = insert(
        json!({"name": "a", "secret": "pw", "place": "p", "headers": {"a": ["1"], "b": []}}),
    )
    .expect("fine");
    assert_eq!(row["secret"], "PW");
    let later = ValidationContext {
        now: 2000.0,
        ..context()
    };
    let patch =
        object(json!({"headers": {"c": []}, "retries": null, "config": {"redis": {"port": null}}}));
    let row = Value::Object(
        validate::update(Thing::entity(), patch, &object(row), &later).expect("fine"),
    );
    assert_eq!(row["headers"], json!({"c": []}), "maps are replaced");
    assert_eq!(row["retries"], json!(null), "null stays null");
    assert_eq!(
        row["config"]["redis"],
        json!({"host": null, "port": null}),
        "records are merged"
    );
    assert_eq!(
        (&row["created_at"], &row["updated_at"]),
        (&json!(1000), &json!(2000))
    );
    assert_eq!(
        row["secret"], "PW",
        "what was not written is not transformed"
    );
    assert_eq!(
        update(&row, json!({"place": "q"})).expect_err("fixed"),
        "schema violation (place: immutable field cannot be updated)"
    );
    assert!(update(&row, json!({"place": "p"})).is_ok());
    assert_eq!(
        update(&row, json!({"port": null})).expect_err("needed"),
        "schema violation (port: required field missing)"
    );
    let emptied = update(&row, json!({"name": null, "secret": null}));
    assert_eq!(
        emptied.expect_err("one of them"),
        "schema violation (at least one of these fields must be non-empty: 'name', 'secret')"
    );
    let thing: Thing = schema::read(Thing::record(), row).expect("fits");
    assert_eq!((thing.retries, thing.port), (5, 80));
}

#[test]
fn references_are_not_looked_into() {
    assert!(insert(json!({"secret": "{vault://env/x}"})).is_ok());
    assert_eq!(
        insert(json!({"secret": "x"})).expect_err("short"),
        "schema violation (secret: length must be at least 2)"
    );
}

#[test]
fn forms() {
    let form = json!({"kind": "plain", "port": "81", "retries": "x", "name": "", "numbers": "7",
        "tags": {"2": "b", "1": "a"},
        "headers": {"x-a": "1"}, "labels": {"service": {"name": "s", "version": "1"}},
        "config": {"redis": {"port": "7000"}}});
    assert_eq!(
        Value::Object(infer::infer(
            Thing::entity(),
            object(form),
            None,
            &context()
        )),
        json!({"kind": "plain", "port": 81, "retries": "x", "name": null, "numbers": [7],
            "tags": ["a", "b"],
            "headers": {"x-a": ["1"]}, "labels": {"service.name": "s", "service.version": "1"},
            "config": {"redis": {"port": 7000}}})
    );
    let row = object(insert(json!({"name": "a"})).expect("fine"));
    let patch = object(json!({"config": {"redis": {"port": "1"}}}));
    let typed = infer::infer(Thing::entity(), patch, Some(&row), &context());
    assert_eq!(
        typed["config"]["redis"]["port"], 1,
        "the row says which configuration it is"
    );
}

/// The list that a form's text becomes in this field.
fn inferred(field: Field, text: &str) -> Value {
    let record = Box::leak(Box::new(RecordSchema::new().field(field.named("list"))));
    let schema = EntitySchema {
        record,
        ..Thing::entity().clone()
    };
    infer::infer(&schema, object(json!({"list": text})), None, &context())["list"].clone()
}

#[test]
fn commas_in_forms_separate_elements() {
    let texts = Vec::<String>::field;
    assert_eq!(inferred(Vec::<u16>::field(), "200, 404"), json!([200, 404]));
    assert_eq!(
        inferred(
            texts().elements(|e| e.one_of(&["GET", "PUT"])),
            "GET,PUT,POTS"
        ),
        json!(["GET", "PUT", "POTS"])
    );
    assert_eq!(
        inferred(texts(), "x:a,b"),
        json!(["x:a,b"]),
        "an element can have a comma in it"
    );
    assert_eq!(
        inferred(texts().comma_separated(), "banned, blocked,"),
        json!(["banned", "blocked"])
    );
    let paths = texts().separated_before(|next| next.starts_with('/'));
    assert_eq!(inferred(paths, "/a{1,2},/b,c"), json!(["/a{1,2}", "/b,c"]));
}

#[test]
fn a_text_can_stand_for_a_record() {
    static LIMIT: std::sync::LazyLock<RecordSchema> = std::sync::LazyLock::new(|| {
        let name = String::field().named("name");
        RecordSchema::new()
            .field(name)
            .field(u32::field().named("size").default(json!(5)))
    });
    let limit = Field::record(&LIMIT).text_shorthand(|name| json!({"name": name}));
    let limits = Field::new(FieldKind::Array(Box::new(limit))).named("limits");
    let schema = RecordSchema::new().field(limits);
    let input = object(json!({"limits": ["a", {"name": "b", "size": 1}]}));
    let limits = validate::record(&schema, input, &context()).expect("valid")["limits"].clone();
    assert_eq!(
        limits,
        json!([{"name": "a", "size": 5}, {"name": "b", "size": 1}])
    );
}

fn described_field(described: &Value, name: &str) -> Value {
    let fields = described["fields"].as_array().expect("a list");
    fields
        .iter()
        .find_map(|field| field.get(name))
        .cloned()
        .unwrap_or_default()
}

#[test]
fn descriptions() {
    let described = describe::entity(Thing::entity(), &context(), describe::SchemaFormat::Kong);
    assert_eq!(
        described_field(&described, "port"),
        json!({"type": "integer", "required": true, "default": 80, "between": [0, 65535]})
    );
    assert_eq!(
        described_field(&described, "owner"),
        json!({"type": "foreign", "reference": "owners"})
    );
    assert_eq!(
        described_field(&described, "speed"),
        Value::Null,
        "the node lacks the feature"
    );
    assert_eq!(
        described["entity_checks"][0],
        json!({"at_least_one_of": ["name", "secret"]})
    );
    let plain = describe::subschema(
        &subschema("things", "plain").expect("installed"),
        "plain",
        &context(),
        describe::SchemaFormat::Kong,
    );
    assert_eq!(
        plain["fields"][0]["config"]["shorthand_fields"][0]["redis_host"]["deprecation"],
        json!({
            "message": "plain: config.redis_host is deprecated, please use config.redis.host \
                instead",
            "removal_in_version": "4.0",
            "replaced_with": [{"path": ["redis", "host"]}],
        })
    );
}

#[test]
fn the_private_name_of_serde_json_is_rejected() {
    let map = json!({"$serde_json::private::RawValue": "x"});
    let error = insert(json!({"name": "a", "labels": map})).expect_err("a reserved key");
    assert!(error.contains("is reserved"), "{error}");
    assert!(validate::value(&Field::new(FieldKind::Any), &json!([{"a": map}])).is_err());
}

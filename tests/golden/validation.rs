//! Kong's responses to valid and invalid bodies, compared with schema validation.

use std::collections::BTreeSet;

use schema::{Object, RecordSchema, ValidationContext, Value, Violations, validate};
use serde::Deserialize;
use troop_plugin::{entities, registry};

/// Responses that differ on purpose, and why.
const EXCEPTIONS: &[(&str, &str)] = &[
    (
        "route invalid regex",
        "a running Kong returns nginx's message, and so does Troop",
    ),
    (
        "upstream algorithm bad",
        "the list of algorithms has sticky-sessions",
    ),
    (
        "plugin proxy-cache dict",
        "there are no shared dictionaries whose absence could be reported",
    ),
];

#[derive(Deserialize)]
struct Examples {
    admin_api: Vec<Example>,
}

#[derive(Deserialize)]
struct Example {
    case: String,
    entity: String,
    request: Object,
    status: u16,
    response: Object,
}

/// Replaces the values of generated fields, which are `<auto>` in the file.
fn blank(row: &mut Object, expected: &Object) {
    for (name, value) in row.iter_mut() {
        let generated = expected.get(name).is_some_and(|v| v == "<auto>");
        if generated
            || (name == "key"
                && expected
                    .get(name)
                    .is_some_and(|v| v.as_str().is_some_and(|v| v.starts_with("0000000"))))
        {
            assert!(!value.is_null(), "{name} is filled in");
            *value = expected[name].clone();
        }
    }
}

/// Removes the fields that Kong does not have.
fn without_extensions(row: &mut Object, record: &RecordSchema) {
    row.retain(|name, _| !record.get(name).is_some_and(|field| field.extension));
}

fn replay(example: &Example) -> Result<(), String> {
    let entity = entities::entity(&example.entity).ok_or("no such entity")?;
    let context = ValidationContext {
        now: 1_700_000_000.0,
        find_subschema: &|_, name| registry::plugin(name).map(|plugin| plugin.subschema()),
        ..ValidationContext::bare()
    };
    let (status, response) = match validate::insert(entity, example.request.clone(), &context) {
        Ok(mut row) => {
            blank(&mut row, &example.response);
            without_extensions(&mut row, entity.record);
            let plugin = row
                .get("name")
                .and_then(Value::as_str)
                .filter(|_| example.entity == "plugins")
                .and_then(registry::plugin);
            if let (Some(plugin), Some(Value::Object(config))) = (plugin, row.get_mut("config")) {
                without_extensions(config, (plugin.config)());
            }
            (201, row)
        }
        Err(violations) => (400, envelope(violations)),
    };
    if status == example.status && response == example.response {
        return Ok(());
    }
    Err(format!(
        "expected {} {}\ngot {status} {}",
        example.status,
        serde_json::to_string_pretty(&example.response).unwrap(),
        serde_json::to_string_pretty(&response).unwrap()
    ))
}

fn envelope(violations: Violations) -> Object {
    Object::from_iter([
        ("code".to_owned(), 2.into()),
        ("name".to_owned(), "schema violation".into()),
        ("message".to_owned(), violations.message().into()),
        ("fields".to_owned(), violations.into()),
    ])
}

#[test]
fn examples_are_validated_like_in_kong() {
    let text = support::with_verification(include_str!("validation-examples.json"));
    let examples: Examples = serde_json::from_str(&text).unwrap();
    let mut absent: BTreeSet<&str> = BTreeSet::new();
    let mut wrong = Vec::new();
    let mut right = 0;
    for example in &examples.admin_api {
        let plugin = example
            .request
            .get("name")
            .and_then(Value::as_str)
            .filter(|_| example.entity == "plugins");
        let missing = match plugin {
            Some(name) if name != "nope" && registry::plugin(name).is_none() => Some(name),
            _ if entities::entity(&example.entity).is_none() => Some(example.entity.as_str()),
            _ => None,
        };
        if let Some(name) = missing {
            absent.insert(name);
            continue;
        }
        if EXCEPTIONS.iter().any(|(case, _)| *case == example.case) {
            continue;
        }
        match replay(example) {
            Ok(()) => right += 1,
            Err(difference) => wrong.push(format!("{}: {difference}", example.case)),
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} responses differ\n\n{}",
        wrong.len(),
        right + wrong.len(),
        wrong.join("\n\n")
    );
    absent.retain(|name| !NOT_YET.contains(name));
    assert!(
        absent.is_empty(),
        "{right} responses replayed, none for {absent:?}"
    );
}

/// Plugins and entities of the examples that may be missing.
const NOT_YET: &[&str] = &["acme", "file-log", "http-log", "proxy-cache"];

//! Suggestions for errors, as Kong's messages seldom say what to do.

use serde_json::{Map, Value};

use crate::Object;
use crate::closest::closest;
use crate::complete::EffectiveSchema;
use crate::field::{Field, FieldKind, Rule};
use crate::violations::{MISSING_HOST, MISSING_SCHEME, MUST_BE_NULL};

/// The dotted path of a field, and a suggestion. The path is empty for the whole entity.
pub type Hint = (String, String);

/// Maximum number of fields to list in a suggestion.
const MAX_LISTED_FIELDS: usize = 40;

/// YAML reads `no`, `y` and `1.0` as other types.
const QUOTES: &str = "put it in quotes";
const JSON_AS_FORM: &str =
    "the body is JSON: send it with the header Content-Type: application/json";

/// Suggestions for the errors in a row.
pub fn of(shape: EffectiveSchema, wrong: &Map<String, Value>, row: &Object) -> Vec<Hint> {
    if let Some(name) = row.keys().find(|name| name.starts_with('{')) {
        return vec![(name.clone(), JSON_AS_FORM.to_owned())];
    }
    let mut hints = Vec::new();
    walk(shape, wrong, row, "", &mut hints);
    hints
}

/// The suggestion for protocols that only Kong Enterprise has.
pub fn websockets(protocols: &Value) -> Option<String> {
    let mut protocols = protocols.as_array()?.iter().filter_map(Value::as_str);
    protocols
        .any(|protocol| matches!(protocol, "ws" | "wss"))
        .then(|| "WebSockets work with the protocols http and https".to_owned())
}

/// The suggestion for an error about a URL without a scheme or host.
pub(crate) fn incomplete_url(error: &Value) -> Option<String> {
    let error = error.as_str()?;
    matches!(error, MISSING_HOST | MISSING_SCHEME)
        .then(|| "a URL begins with http:// or https://".to_owned())
}

fn walk(
    shape: EffectiveSchema,
    wrong: &Map<String, Value>,
    row: &Object,
    within: &str,
    hints: &mut Vec<Hint>,
) {
    for (name, what) in wrong {
        let path = format!("{within}{name}");
        let Some(given) = row.get(name) else { continue };
        let Some(field) = shape.field(name) else {
            hints.extend(suggestion(shape, name, within).map(|hint| (path, hint)));
            continue;
        };
        if let (Some(inside), Value::Object(what), Value::Object(given)) =
            (shape.inside(field), what, given)
        {
            walk(inside, what, given, &format!("{path}."), hints);
        } else {
            let has_url = shape
                .record
                .shorthands
                .iter()
                .any(|s| s.field.name == "url");
            let hint = match (name.as_str(), given.as_str()) {
                ("path", Some(_)) if has_url && row.get("host").is_some_and(Value::is_null) => {
                    Some("a URL begins with http:// or https://".to_owned())
                }
                (host_field, Some(host))
                    if (host_field == "host" || host_field.ends_with("_host"))
                        && host.contains("://")
                        && !host.starts_with('{') =>
                {
                    Some(match has_url {
                        true => "write the name alone, or the whole URL as 'url'".to_owned(),
                        false => {
                            let port = host_field.replace("host", "port");
                            format!("write only the host name, and the port as '{within}{port}'")
                        }
                    })
                }
                ("http_method" | "method", Some(text)) if text == text.to_ascii_lowercase() => {
                    Some("write the method in upper case, as in GET".to_owned())
                }
                ("service" | "route" | "consumer" | "consumer_group", _)
                    if what == MUST_BE_NULL =>
                {
                    let scope = name.replace('_', " ");
                    Some(format!("this plugin can't be added to a {scope}"))
                }
                (
                    "client_certificate" | "tls_verify" | "tls_verify_depth" | "ca_certificates",
                    _,
                ) if what == MUST_BE_NULL => {
                    Some("only services with the protocol https or tls can have it".to_owned())
                }
                _ => incomplete_url(what).or_else(|| written(field, &path, given)),
            };
            hints.extend(hint.map(|hint| (path, hint)));
        }
    }
}

/// The field that an unknown one was probably supposed to be, or all fields if there are few.
fn suggestion(shape: EffectiveSchema, name: &str, within: &str) -> Option<String> {
    // Each feature is named after the setting that enables it.
    if let Some(flavor) = shape.record.get(name).and_then(|field| field.feature) {
        let instead = match name {
            "priority" => "; routes with paths have regex_priority",
            _ => "",
        };
        return Some(format!("this field needs the setting {flavor}{instead}"));
    }
    let parent = shape.fields().find(|field| {
        shape
            .inside(field)
            .is_some_and(|inside| inside.field(name).is_some())
    });
    if let Some(field) = parent {
        return Some(format!("write it as '{within}{}.{name}'", field.name));
    }
    let shorthands = shape
        .record
        .shorthands
        .iter()
        .map(|shorthand| shorthand.field.name);
    let names: Vec<&str> = shape.fields().map(|field| field.name).collect();
    let meant = closest(name, names.iter().copied().chain(shorthands)).or_else(|| {
        // the beginning of a name
        let mut longer = names.iter().filter(|known| known.starts_with(name));
        longer.next().filter(|_| longer.next().is_none()).copied()
    });
    match meant {
        Some(known) => Some(format!("did you mean '{within}{known}'?")),
        None if names.len() > MAX_LISTED_FIELDS => None,
        None => Some(format!("the fields are {}", names.join(", "))),
    }
}

/// How to write a value that has the wrong type, or contains a whole list as text.
fn written(field: &Field, path: &str, given: &Value) -> Option<String> {
    let text = given.as_str();
    match &field.kind {
        FieldKind::Array(of) | FieldKind::Set(of) => {
            if field.name == "protocols"
                && let Some(hint) = websockets(given)
            {
                return Some(hint);
            }
            let mut elements = given.as_array().into_iter().flatten();
            if matches!(of.kind, FieldKind::String) && elements.any(is_unquoted) {
                return Some(QUOTES.to_owned());
            }
            let mut elements = given.as_array().into_iter().flatten();
            if matches!(of.kind, FieldKind::String) && elements.any(is_unquoted_pair) {
                return Some("in YAML, put text that contains a colon in quotes".to_owned());
            }
            if matches!(field.name, "methods" | "request_method")
                && given.as_array().is_some_and(|list| {
                    list.iter()
                        .filter_map(Value::as_str)
                        .any(|text| text.bytes().all(|b| b.is_ascii_lowercase()))
                })
            {
                return Some("write methods in upper case, as in GET".to_owned());
            }
            let elements = given.as_array().into_iter().flatten();
            let mut elements = elements.filter_map(Value::as_str);
            if needs_colon(of) && elements.clone().any(|text| !text.contains(':')) {
                return Some("separate the name and the value with a colon".to_owned());
            }
            // not code or prose
            let is_list = |text: &str| {
                text.contains(',') && !text.split(',').any(|part| part.trim().contains(' '))
            };
            (elements.any(is_list) || text.is_some() || given.is_number()).then(|| {
                let elements = match given.is_number() {
                    true => format!("[{given}]"),
                    false => "[\"a\", \"b\"]".to_owned(),
                };
                format!(
                    "write a list: {elements} in JSON or YAML, {path}[]=a and {path}[]=b in a form"
                )
            })
        }
        FieldKind::String => is_unquoted(given).then(|| QUOTES.to_owned()),
        FieldKind::Map { .. } => text
            .map(|_| format!("write {{\"name\": \"value\"}} in JSON, {path}.name=value in a form")),
        FieldKind::Integer | FieldKind::Number => {
            let text = text?.trim();
            Some(if text.parse::<f64>().ok()?.is_finite() {
                "write the number without quotes".to_owned()
            } else {
                format!("{text} isn't a number that can be used")
            })
        }
        FieldKind::Boolean => {
            text.map(|_| "write true or false, without quotes in JSON".to_owned())
        }
        FieldKind::Foreign { to, .. } => text.map(|_| {
            let key = match *to {
                "consumers" => "username",
                "certificates" | "ca_certificates" => "id",
                _ => "name",
            };
            format!("write {{\"{key}\": ...}} in JSON, {path}.{key}=... in a form")
        }),
        _ => None,
    }
}

/// Whether a value would be text in quotes.
fn is_unquoted(value: &Value) -> bool {
    value.is_boolean() || value.is_number()
}

/// YAML reads `- name: value` as a map with one entry.
fn is_unquoted_pair(value: &Value) -> bool {
    value.as_object().is_some_and(|map| map.len() == 1)
}

/// Whether texts have the format `name:value`.
fn needs_colon(field: &Field) -> bool {
    let mut rules = field.rules.iter();
    rules.any(|rule| matches!(rule, Rule::Matches(pattern) if pattern.starts_with("^[^:]+:")))
}

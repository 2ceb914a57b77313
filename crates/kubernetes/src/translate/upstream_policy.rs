//! KongUpstreamPolicy, as fields of an upstream. Most fields only differ in their spelling.

use schema::{Object, Value};

use crate::problem::{Checked, Fault};

/// The fields of an upstream for the `spec` of a policy. They are yet to be validated.
pub fn fields(spec: &Object) -> Checked<Object> {
    let mut upstream = Object::new();
    for (name, value) in spec {
        match name.as_str() {
            "algorithm" | "slots" | "healthchecks" => {
                upstream.insert(name.clone(), with_snake_case(value));
            }
            "hashOn" => add_hash(&mut upstream, name, "hash_on", value)?,
            "hashOnFallback" => add_hash(&mut upstream, name, "hash_fallback", value)?,
            "stickySessions" => {
                for (part, value) in value.as_object().into_iter().flatten() {
                    let field = format!("sticky_sessions_{}", snake_case(part));
                    upstream.insert(field, value.clone());
                }
            }
            _ => return Err(Fault::invalid(format!("spec.{name}"), "unknown field").into()),
        }
    }
    Ok(upstream)
}

/// Translates the policy's field `name` to the upstream's field `input` and those that it needs.
fn add_hash(upstream: &mut Object, name: &str, input: &str, hash: &Value) -> Result<(), Fault> {
    let mut inputs = Vec::new();
    for (source, value) in hash.as_object().into_iter().flatten() {
        let source = snake_case(source);
        let detail = match source.as_str() {
            "input" => {
                inputs.push(value.clone());
                continue;
            }
            // An upstream has only one cookie, also for the fallback.
            "cookie" | "cookie_path" => format!("hash_on_{source}"),
            _ => format!("{input}_{source}"),
        };
        upstream.insert(detail, value.clone());
        if source != "cookie_path" {
            inputs.push(source.into());
        }
    }

    let [only] = inputs.as_slice() else {
        let message = "expected exactly one of: input, header, cookie, queryArg, uriCapture";
        return Err(Fault::invalid(format!("spec.{name}"), message));
    };
    upstream.insert(input.to_owned(), only.clone());
    Ok(())
}

fn with_snake_case(value: &Value) -> Value {
    let Value::Object(fields) = value else {
        return value.clone();
    };
    let renamed = fields.iter().map(|(name, value)| match name.as_str() {
        "headers" => (name.clone(), value.clone()),
        name => (snake_case(name), with_snake_case(value)),
    });
    Value::Object(renamed.collect())
}

fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    for character in name.chars() {
        if character.is_ascii_uppercase() {
            converted.push('_');
        }
        converted.push(character.to_ascii_lowercase());
    }
    converted
}

/// The field of a policy that sets a field of an upstream.
pub fn field_for(upstream_field: &str) -> String {
    match upstream_field {
        "" => "spec".to_owned(),
        field if field.starts_with("hash_fallback") => "spec.hashOnFallback".to_owned(),
        field if field.starts_with("hash_on") => "spec.hashOn".to_owned(),
        field if field.starts_with("sticky_sessions") => "spec.stickySessions".to_owned(),
        field => {
            let mut words = field.split('_');
            let mut converted = format!("spec.{}", words.next().unwrap_or_default());
            for word in words {
                let mut characters = word.chars();
                converted.extend(characters.next().map(|first| first.to_ascii_uppercase()));
                converted.extend(characters);
            }
            converted
        }
    }
}

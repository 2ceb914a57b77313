//! Finds variables that were meant to be replaced before a file is used, as by `envsubst`.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use schema::{EntitySchema, Object, ValidationContext, Value, Violations};

use crate::secrets;

const MAX_WARNINGS: usize = 20;

/// `${NAME}` or Kubernetes' `$(NAME)` anywhere, or `$SOME_NAME` as a word. Without the underscore,
/// that could be a password.
static SHELL_VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = concat!(
        r"\$\{([A-Z][A-Z0-9_]{1,64})[}:]",
        r"|\$\(([A-Z][A-Z0-9_]{1,64})\)",
        r"|(?:^|[ :])\$([A-Z][A-Z0-9]{0,32}_[A-Z0-9_]{1,64})$",
    );
    Regex::new(pattern).expect("a valid pattern")
});

/// An error for each secret of an entity that is only the name of a variable. Every reader of the
/// file could use that name as a key or password.
pub(crate) fn secret_errors(
    entity: &EntitySchema,
    input: &Object,
    context: &ValidationContext,
) -> Violations {
    let mut errors = Violations::default();
    if input.values().all(|value| names(value).is_empty()) {
        return errors;
    }

    let hidden = secrets::hidden(entity, input, context);
    for (name, value) in input {
        let hidden = hidden.get(name).unwrap_or(value);
        find_secret_names(name, value, hidden, &mut errors);
    }
    errors
}

/// Adds an error wherever `value` is a variable's name, and `hidden` doesn't show it.
fn find_secret_names(path: &str, value: &Value, hidden: &Value, errors: &mut Violations) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                find_secret_names(&format!("{path}.{name}"), value, &hidden[name], errors);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                find_secret_names(path, item, &hidden[index], errors);
            }
        }
        Value::String(text) if value != hidden => {
            // `${NAME:-default}` is as public as `${NAME}`.
            let variable = text.split(':').next().filter(|_| text.ends_with('}'));
            let name = variable.unwrap_or(text);
            let name = name.trim_matches(['$', '{', '}', '(', ')']);
            if names(value).contains(name) {
                let problem = format!(
                    "is only the name of the variable {name}, which Troop doesn't replace; fill \
                     it in before you load the file, or write the secret itself"
                );
                errors.set(path, problem.into());
            }
        }
        _ => {}
    }
}

pub fn warnings(document: &Value) -> Vec<String> {
    let names = names(document).into_iter().take(MAX_WARNINGS);
    names
        .map(|name| format!("the variable ${name} is not replaced"))
        .collect()
}

fn names(value: &Value) -> BTreeSet<&str> {
    match value {
        Value::String(text) if text.contains('$') => SHELL_VARIABLE
            .captures_iter(text)
            .filter_map(|found| Some(found.iter().skip(1).flatten().next()?.as_str()))
            .collect(),
        Value::Array(items) => items.iter().flat_map(names).collect(),
        Value::Object(fields) => fields.values().flat_map(names).collect(),
        _ => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use schema::json;

    use super::*;

    #[test]
    fn hashes_passwords_and_templates_are_no_variables() {
        let values = json!([
            "$API_KEY",
            "Bearer $MY_TOKEN",
            "http://${HOST:-a}/",
            "$PASSW0RD",
            "$argon2id$v=19$AB_CD",
            "$(headers.a)",
            "Bearer $(PROVIDER_KEY)",
            "~/a$"
        ]);
        let found = Vec::from_iter(names(&values));
        assert_eq!(found, ["API_KEY", "HOST", "MY_TOKEN", "PROVIDER_KEY"]);
    }
}

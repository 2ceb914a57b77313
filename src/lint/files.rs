//! Mistakes in the text of a file, which its entities no longer show.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use schema::Value;

use super::{Finding, FindingLevel};

/// `${NAME}` anywhere, or `$SOME_NAME` as a word. Without the underscore, it could be a password.
static SHELL_VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"\$\{([A-Z][A-Z0-9_]+)[}:]|(?:^|[ :])\$([A-Z][A-Z0-9]*_[A-Z0-9_]+)$";
    Regex::new(pattern).expect("a valid pattern")
});

/// The findings for a parsed file. `duplicates` are the parser's warnings.
pub fn lint_file(name: &str, content: &Value, duplicates: Vec<String>) -> Vec<Finding> {
    let finding = |rule, problem, reason: &str, fix: &str| Finding {
        level: FindingLevel::Warning,
        rule,
        entity: format!("{name}:"),
        problem,
        reason: reason.to_owned(),
        fix: fix.to_owned(),
    };
    let duplicates = duplicates.into_iter().map(|problem| {
        let reason = "without its dash, an item of a list overwrites the one before";
        finding(
            "duplicate-key",
            problem,
            reason,
            "add the dash, or write the key only once",
        )
    });
    let variables = shell_variables(content).into_iter().map(|variable| {
        let problem = format!("the variable ${variable} is not replaced");
        let reason = "the text itself is used, also as a key or password";
        let fix = "run envsubst first; with config sync, use ${{ env \"DECK_NAME\" }}";
        finding("shell-variable", problem, reason, fix)
    });
    duplicates.chain(variables).collect()
}

fn shell_variables(value: &Value) -> BTreeSet<&str> {
    match value {
        Value::String(text) => SHELL_VARIABLE
            .captures_iter(text)
            .filter_map(|found| Some(found.get(1).or(found.get(2))?.as_str()))
            .collect(),
        Value::Array(items) => items.iter().flat_map(shell_variables).collect(),
        Value::Object(fields) => fields.values().flat_map(shell_variables).collect(),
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
            "~/a$"
        ]);
        let found = Vec::from_iter(shell_variables(&values));
        assert_eq!(found, ["API_KEY", "HOST", "MY_TOKEN"]);
    }
}

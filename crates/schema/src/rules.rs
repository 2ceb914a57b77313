//! Rules for a single value, with Kong's messages.

use serde_json::Value;

use crate::field::{Field, FieldKind, Rule};
use crate::lua;
use crate::violations::Violations;

/// Checks all rules of the field in Kong's order. Returns the first error.
pub fn check_all(field: &Field, value: &Value) -> Result<(), String> {
    if field.kind.is_string()
        && value.as_str() == Some("")
        && !field.rules.iter().any(|r| matches!(r, Rule::LenMin(0)))
    {
        return Err(field
            .error
            .map_or_else(|| "length must be at least 1".to_owned(), str::to_owned));
    }
    if field.referenceable && value.as_str().is_some_and(is_reference) {
        return Ok(());
    }
    let mut rules: Vec<&Rule> = field
        .rules
        .iter()
        .filter(|rule| !matches!(rule, Rule::Cost(_)))
        .collect();
    rules.sort_by_key(|rule| rank(rule));
    rules
        .into_iter()
        .try_for_each(|rule| check(rule, value))
        .map_err(|text| field.error.map_or(text, str::to_owned))
}

fn rank(rule: &Rule) -> u8 {
    match rule {
        Rule::Cost(_) | Rule::Equals(_) => 0,
        Rule::NotEquals(_) => 1,
        Rule::NotOneOf(_) => 2,
        Rule::OneOf(_) => 3,
        Rule::GreaterThan(_) => 4,
        Rule::Uuid => 5,
        Rule::Between(..) => 6,
        Rule::LenEq(_) => 7,
        Rule::LenMin(_) => 8,
        Rule::LenMax(_) => 9,
        Rule::StartsWith(_) => 10,
        Rule::MatchNone(_) => 11,
        Rule::Matches(_) => 12,
        Rule::MatchAll(_) => 13,
        Rule::MatchAny(..) => 14,
        Rule::Contains(_) => 15,
        Rule::Custom { .. } | Rule::Dynamic(_) => 16,
        Rule::MutuallyExclusiveSubsets(_) => 17,
    }
}

/// Maximum number of elements in a list or map. Each one must be checked and indexed while other
/// changes wait.
const MAX_ELEMENTS: usize = 100_000;

/// Checks whether a list or map is small enough to check its elements.
pub fn check_cost(field: &Field, value: &Value) -> Result<(), String> {
    if length(value) > MAX_ELEMENTS {
        return Err(format!("length must be at most {MAX_ELEMENTS}"));
    }
    field
        .rules
        .iter()
        .filter(|rule| matches!(rule, Rule::Cost(_)))
        .try_for_each(|rule| check(rule, value))
}

/// Checks a rule.
pub fn check(rule: &Rule, value: &Value) -> Result<(), String> {
    let text = value.as_str().unwrap_or_default();
    match rule {
        Rule::Equals(to) => require(equal(value, to), || format!("value must be {}", shown(to))),
        Rule::NotEquals(to) => require(!equal(value, to), || {
            format!("value must not be {}", shown(to))
        }),
        Rule::OneOf(values) => require(values.iter().any(|v| equal(v, value)), || {
            format!("expected one of: {}", listed(values))
        }),
        Rule::NotOneOf(values) => require(!values.iter().any(|v| equal(v, value)), || {
            format!("must not be one of: {}", listed(values))
        }),
        Rule::GreaterThan(low) => require(value.as_f64().is_some_and(|n| n > *low), || {
            format!("value must be greater than {}", number(*low))
        }),
        Rule::Between(low, high) => {
            let inside = value.as_f64().is_some_and(|n| (*low..=*high).contains(&n));
            require(inside, || {
                format!(
                    "value should be between {} and {}",
                    number(*low),
                    number(*high)
                )
            })
        }
        Rule::Uuid => require(is_uuid(text), || "expected a valid UUID".to_owned()),
        Rule::LenEq(n) => require(length(value) == *n, || format!("length must be {n}")),
        Rule::LenMin(n) => require(length(value) >= *n, || {
            format!("length must be at least {n}")
        }),
        Rule::LenMax(n) => require(length(value) <= *n, || {
            format!("length must be at most {n}")
        }),
        Rule::StartsWith(prefix) => require(text.starts_with(prefix), || {
            format!("should start with: {prefix}")
        }),
        Rule::Matches(pattern) => require(lua::matches(pattern, text), || {
            format!("invalid value: {text}")
        }),
        Rule::MatchNone(patterns) => first(patterns, |pattern| !lua::matches(pattern, text)),
        Rule::MatchAll(patterns) => first(patterns, |pattern| lua::matches(pattern, text)),
        Rule::MatchAny(patterns, error) => require(
            patterns.iter().any(|pattern| lua::matches(pattern, text)),
            || (*error).to_owned(),
        ),
        Rule::Contains(wanted) => {
            let found = value
                .as_array()
                .is_some_and(|list| list.iter().any(|item| equal(item, wanted)));
            require(found, || format!("expected to contain: {}", shown(wanted)))
        }
        Rule::Cost(check) | Rule::Custom { check, .. } => check(value),
        Rule::Dynamic(check) => check.check(value),
        Rule::MutuallyExclusiveSubsets(sets) => exclusive(sets, value),
    }
}

/// The error message `text` if the condition does not hold.
pub fn require(holds: bool, text: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(text()) }
}

/// Converts a result to the error of a field.
pub fn as_violation(result: Result<(), String>) -> Result<(), Value> {
    result.map_err(Value::String)
}

fn first(
    patterns: &[(&'static str, &'static str)],
    holds: impl Fn(&'static str) -> bool,
) -> Result<(), String> {
    match patterns.iter().find(|(pattern, _)| !holds(pattern)) {
        Some((_, error)) => Err((*error).to_owned()),
        None => Ok(()),
    }
}

fn exclusive(sets: &[Vec<&'static str>], value: &Value) -> Result<(), String> {
    let list = value.as_array().map_or(&[][..], Vec::as_slice);
    let touched: Vec<_> = sets
        .iter()
        .filter(|set| {
            list.iter()
                .any(|item| item.as_str().is_some_and(|item| set.contains(&item)))
        })
        .collect();
    if touched.len() < 2 {
        return Ok(());
    }
    let mut texts = Vec::new();
    for set in touched {
        let names: Vec<_> = set.iter().map(|name| format!("'{name}'")).collect();
        texts.push(format!("({})", names.join(", ")));
    }
    Err(format!(
        "these sets are mutually exclusive: {}",
        texts.join(", ")
    ))
}

/// Compares like Lua: 1 and 1.0 are equal.
fn equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.as_f64() == b.as_f64(),
        _ => a == b,
    }
}

fn length(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(list) => list.len(),
        Value::Object(table) => table.len(),
        _ => 0,
    }
}

fn listed(values: &[Value]) -> String {
    values.iter().map(shown).collect::<Vec<_>>().join(", ")
}

/// Formats a value like Lua's `tostring`.
pub fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn number(n: f64) -> String {
    if n.fract() == 0.0 {
        format!("{n:.0}")
    } else {
        n.to_string()
    }
}

/// Whether a text refers to a value in a vault (`{vault://...}`), which cannot be validated.
pub fn is_reference(text: &str) -> bool {
    text.starts_with("{vault://") && text.ends_with('}')
}

/// A UUID in lower case, as it is stored. Any other text stays as it is.
pub fn normalized_id(text: &str) -> String {
    match is_uuid(text) {
        true => text.to_ascii_lowercase(),
        false => text.to_owned(),
    }
}

/// Whether this is a UUID with hyphens, in upper or lower case.
pub fn is_uuid(text: &str) -> bool {
    text.len() == 36 && uuid::Uuid::try_parse(text).is_ok()
}

impl FieldKind {
    fn is_string(&self) -> bool {
        matches!(self, Self::String)
    }
}

/// The errors of a list's elements, with null for valid ones.
pub fn list_violation(found: Vec<Value>) -> Result<(), Value> {
    match found.iter().rposition(|v| !v.is_null()) {
        Some(last) => Err(Value::Array(found.into_iter().take(last + 1).collect())),
        None => Ok(()),
    }
}

impl From<Violations> for Value {
    fn from(violations: Violations) -> Self {
        Self::Object(violations.0)
    }
}

//! Reads and writes when an entity of a document expires.
//!
//! `ttl` counts from when the document is loaded, so the same file could bring an expired key back.
//! Exports therefore have `expires_at`.

use std::sync::Arc;

use schema::{Object, Value, Violations};
use troop_catalog::Row;
use troop_catalog::row::{DeclaredExpiry, now};

/// The field with a Unix timestamp in seconds.
pub const EXPIRES_AT: &str = "expires_at";
/// Maximum `ttl`, in seconds.
const MAX_TTL: f64 = 100_000_000.0;

/// When an entity expires.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    /// In milliseconds since the Unix epoch.
    pub end: u64,
    pub declared: DeclaredExpiry,
}

/// Removes `ttl` and `expires_at` from an entity's fields. Returns `None` if it doesn't expire.
pub(crate) fn take(input: &mut Object) -> Result<Option<Expiry>, Violations> {
    let now = now();
    let (ttl, time) = (take_number(input, "ttl"), take_number(input, EXPIRES_AT));

    match (ttl?, time?) {
        (Some(_), Some(_)) => Err(Violations::field(EXPIRES_AT, "can't be used with ttl")),
        (Some(ttl), None) if !(0.0..=MAX_TTL).contains(&ttl) => Err(Violations::field(
            "ttl",
            "value should be between 0 and 100000000",
        )),
        (Some(ttl), None) if ttl > 0.0 => {
            let ttl = (ttl * 1000.0) as u64;
            Ok(Some(Expiry {
                end: now + ttl,
                declared: DeclaredExpiry::Ttl(ttl),
            }))
        }
        (None, Some(time)) if time <= 0.0 || time > now as f64 / 1000.0 + MAX_TTL => {
            let text = "expected a Unix timestamp in seconds, at most 100000000 seconds from now";
            Err(Violations::field(EXPIRES_AT, text))
        }
        (None, Some(time)) => Ok(Some(Expiry {
            end: (time * 1000.0) as u64,
            declared: DeclaredExpiry::Time,
        })),
        _ => Ok(None),
    }
}

fn take_number(input: &mut Object, name: &'static str) -> Result<Option<f64>, Violations> {
    match input.remove(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::Number(number)) => Ok(number.as_f64()),
        Some(_) => Err(Violations::field(name, "expected a number")),
    }
}

/// Adds `expires_at` to the fields of a row that expires.
pub(crate) fn write_time(row: &Row, body: &mut Object) {
    if let Some(end) = row.expires() {
        body.insert(EXPIRES_AT.to_owned(), (end / 1000).into());
    }
}

/// Removes the rows whose `expires_at` has passed. Returns a warning if there were any.
pub(crate) fn remove_expired(rows: &mut Vec<Arc<Row>>) -> Option<String> {
    let before = rows.len();
    rows.retain(|row| row.declared_expiry() != Some(DeclaredExpiry::Time) || !row.expired());

    let count = before - rows.len();
    (count > 0).then(|| format!("keys or tokens that have expired are left out: {count}"))
}

#[cfg(test)]
mod tests {
    use schema::json;

    use super::*;

    fn end_of(fields: &Value) -> Result<Option<u64>, Violations> {
        let mut input = fields.as_object().expect("an object").clone();
        Ok(take(&mut input)?.map(|expiry| expiry.end))
    }

    #[test]
    fn the_time_is_in_seconds_and_excludes_a_ttl() {
        let end = end_of(&json!({"expires_at": 1_700_000_000, "ttl": null}));
        assert_eq!(end.ok(), Some(Some(1_700_000_000_000)));
        assert_eq!(end_of(&json!({"ttl": 0})).ok(), Some(None));

        for fields in [
            json!({"expires_at": now()}),
            json!({"expires_at": 0}),
            json!({"expires_at": "2030-01-01"}),
            json!({"expires_at": 1_700_000_000, "ttl": 5}),
        ] {
            assert!(end_of(&fields).is_err(), "{fields}");
        }
    }
}

//! The canonical form of JSON (RFC 8785), which is the same however a value was written.

use super::reader::{JsonError, JsonReader, MAX_DEPTH, quoted, unquoted};

pub fn canonical(text: &str) -> Result<String, JsonError> {
    canonical_value(&mut JsonReader::new(text), 0)
}

fn canonical_value(reader: &mut JsonReader, depth: usize) -> Result<String, JsonError> {
    let first = reader.peek();
    let start = reader.at;
    Ok(match first {
        Some(b'{' | b'[') if depth == MAX_DEPTH => return Err(JsonError::TooDeep),
        Some(b'{') => {
            let mut members = Vec::new();
            while reader.next_member(start, b'}')? {
                members.push((reader.key()?, canonical_value(reader, depth + 1)?));
            }
            members.sort_by(|a, b| a.0.encode_utf16().cmp(b.0.encode_utf16()));
            let members = members.iter().map(|(key, value)| quoted(key) + ":" + value);
            format!("{{{}}}", Vec::from_iter(members).join(","))
        }
        Some(b'[') => {
            let mut items = Vec::new();
            while reader.next_member(start, b']')? {
                items.push(canonical_value(reader, depth + 1)?);
            }
            format!("[{}]", items.join(","))
        }
        _ => canonical_scalar(reader.scalar()?),
    })
}

/// Values without a canonical form, such as half a surrogate pair, stay as they are.
fn canonical_scalar(raw: &str) -> String {
    if let Some(text) = unquoted(raw) {
        return quoted(&text);
    }
    match raw.parse::<f64>().ok().filter(|number| number.is_finite()) {
        None => raw.to_owned(),
        Some(0.0) => "0".to_owned(),
        Some(number) if number.abs() >= 1e21 => format!("{number:e}").replace('e', "e+"),
        Some(number) if number.abs() < 1e-6 => format!("{number:e}"),
        Some(number) => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_json_follows_rfc_8785() {
        for (text, expected) in [
            (
                "[333333333.33333329, 1E30, 4.50, 2e-3]",
                "[333333333.3333333,1e+30,4.5,0.002]",
            ),
            (
                "[-0.0, 1e-7, 1e-6, 1e20, null]",
                "[0,1e-7,0.000001,100000000000000000000,null]",
            ),
            (r#""\u20ac\u000F\u000a\/""#, r#""€\u000f\n/""#),
            (
                r#"{"\ufb33":1, "\ud83d\ude00":2, "a":{}}"#,
                "{\"a\":{},\"\u{1f600}\":2,\"\u{fb33}\":1}",
            ),
        ] {
            assert_eq!(canonical(text).as_deref(), Ok(expected));
        }
    }
}

//! Parses plain scalars. The default is YAML 1.1, like Kubernetes and decK, so that `yes`, `off`
//! and `n` are booleans.

use serde_json::{Number, Value};

/// The value of a scalar without quotes and tag.
pub fn plain(text: &str) -> Value {
    if matches!(text, "" | "~" | "null" | "Null" | "NULL") {
        return Value::Null;
    }
    if let Some(boolean) = boolean(text) {
        return Value::Bool(boolean);
    }
    let starts_number =
        text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.'));
    match number(text).filter(|_| starts_number) {
        Some(number) => Value::Number(number),
        None => Value::String(text.to_owned()),
    }
}

/// Like [`plain`], but as in Kong's parser lyaml, for which `y` and `n` are strings.
pub fn plain_as_in_kong(text: &str) -> Value {
    match short_boolean(text) {
        Some(_) => text.into(),
        None => plain(text),
    }
}

/// The boolean that a single letter stands for in YAML 1.1.
pub fn short_boolean(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" => Some(true),
        "n" | "N" => Some(false),
        _ => None,
    }
}

/// Like [`plain`], but according to YAML 1.2, in which `no`, `12:30` and `1_000` are strings.
pub fn plain_1_2(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ => number_1_2(text).map_or_else(|| text.into(), Value::Number),
    }
}

fn number_1_2(text: &str) -> Option<Number> {
    let (digits, radix) = match text.split_at_checked(2) {
        Some((_, rest)) if rest.starts_with(['+', '-']) => (text, 10),
        Some(("0o", digits)) => (digits, 8),
        Some(("0x", digits)) => (digits, 16),
        _ => (text, 10),
    };
    let whole = i128::from_str_radix(digits, radix).ok();
    whole
        .and_then(Number::from_i128)
        .or_else(|| Number::from_f64(text.parse().ok()?))
}

fn boolean(text: &str) -> Option<bool> {
    match text {
        "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true),
        "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false),
        _ => short_boolean(text),
    }
}

/// Decimal, octal (`017`), hexadecimal, binary, sexagesimal (`1:30`) and fractional numbers, with
/// underscores between digits.
fn number(text: &str) -> Option<Number> {
    let digits = text.replace('_', "");
    let (negative, unsigned) = match digits.strip_prefix(['+', '-']) {
        Some(rest) => (digits.starts_with('-'), rest),
        None => (false, digits.as_str()),
    };
    let all_digits = !unsigned.is_empty() && unsigned.bytes().all(|c| c.is_ascii_digit());
    let octal = all_digits
        && unsigned.len() > 1
        && unsigned.starts_with('0')
        && unsigned.bytes().all(|c| c < b'8');
    let whole = match unsigned {
        _ if octal => i64::from_str_radix(unsigned, 8).ok(),
        _ if all_digits => unsigned.parse().ok(),
        _ if unsigned.starts_with("0x") => i64::from_str_radix(&unsigned[2..], 16).ok(),
        _ if unsigned.starts_with("0b") => i64::from_str_radix(&unsigned[2..], 2).ok(),
        _ if unsigned.contains(':') => sexagesimal(unsigned),
        _ => None,
    };
    if let Some(whole) = whole {
        return Some(Number::from(if negative { -whole } else { whole }));
    }
    let fractional = unsigned
        .bytes()
        .all(|c| c.is_ascii_digit() || matches!(c, b'.' | b'e' | b'E' | b'+' | b'-'));
    if !fractional || !unsigned.contains(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let number: f64 = unsigned.parse().ok()?;
    Number::from_f64(if negative { -number } else { number })
}

fn sexagesimal(text: &str) -> Option<i64> {
    let mut total: i64 = 0;
    for (at, part) in text.split(':').enumerate() {
        let part: i64 = part.parse().ok()?;
        if at > 0 && !(0..60).contains(&part) {
            return None;
        }
        total = total.checked_mul(60)?.checked_add(part)?;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{plain, plain_1_2};

    #[test]
    fn meanings_in_yaml_1_2() {
        for (text, value) in [
            ("~", json!(null)),
            ("True", json!(true)),
            ("false", json!(false)),
            ("-1", json!(-1)),
            ("017", json!(17)),
            ("0o17", json!(15)),
            ("0x1f", json!(31)),
            ("18446744073709551615", json!(u64::MAX)),
            ("1e+3", json!(1000.0)),
            (".5", json!(0.5)),
        ] {
            assert_eq!(plain_1_2(text), value, "{text}");
        }
        for text in [
            "n", "NO", "on", "12:30", "1_000", "0b11", "0x-1", "nan", "€",
        ] {
            assert_eq!(plain_1_2(text), text);
        }
    }

    #[test]
    fn meanings() {
        for (text, value) in [
            ("", json!(null)),
            ("~", json!(null)),
            ("yes", json!(true)),
            ("off", json!(false)),
            ("12345", json!(12345)),
            ("-1", json!(-1)),
            ("017", json!(15)),
            ("0x7ffffffe", json!(2147483646)),
            ("0b11", json!(3)),
            ("1_000", json!(1000)),
            ("1:30", json!(90)),
            ("1e3", json!(1000.0)),
            ("80.5", json!(80.5)),
            ("3.0", json!(3.0)),
            (".inf", json!(".inf")),
            ("1.2.3.4:80", json!("1.2.3.4:80")),
            ("10.0.0.0/8", json!("10.0.0.0/8")),
            ("http", json!("http")),
            ("2026-01-02", json!("2026-01-02")),
            ("e", json!("e")),
            ("-", json!("-")),
        ] {
            assert_eq!(plain(text), value, "{text}");
        }
    }
}

//! The one text of a call's arguments, which an approver reads and an approval covers.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::value::RawValue;

/// Maximum size of the text, in bytes.
pub const MAX_ARGUMENTS: usize = 64 << 10;
/// Deeper levels aren't indented further, so that nesting can't hide a value far to the right.
const MAX_INDENT: usize = 8;

/// The arguments as indented JSON with sorted names. `None` if they are invalid or too large.
///
/// Numbers keep their digits, as large ones that differ can be the same floating-point value.
pub fn exact_text(arguments: &str) -> Option<String> {
    if arguments.len() > MAX_ARGUMENTS {
        return None;
    }
    let mut text = String::new();
    write_value(&mut text, arguments.trim(), 0)?;
    (text.len() <= MAX_ARGUMENTS).then_some(text)
}

fn write_value(out: &mut String, json: &str, depth: usize) -> Option<()> {
    let (members, closing): (Vec<(Option<String>, &RawValue)>, _) = match json.as_bytes().first()? {
        b'{' => {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            let fields = fields.into_iter().map(|(name, value)| (Some(name), value));
            (fields.collect(), '}')
        }
        b'[' => {
            let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            (items.into_iter().map(|item| (None, item)).collect(), ']')
        }
        b'"' => {
            write_string(out, &serde_json::from_str::<String>(json).ok()?);
            return Some(());
        }
        _ => {
            out.push_str(json);
            return Some(());
        }
    };

    out.push_str(&json[..1]);
    for (position, (name, value)) in members.iter().enumerate() {
        out.push_str(if position == 0 { "\n" } else { ",\n" });
        out.push_str(&"  ".repeat(MAX_INDENT.min(depth + 1)));
        if let Some(name) = name {
            write_string(out, name);
            out.push_str(": ");
        }
        write_value(out, value.get(), depth + 1)?;
    }
    if !members.is_empty() {
        out.push('\n');
        out.push_str(&"  ".repeat(MAX_INDENT.min(depth)));
    }
    out.push(closing);
    Some(())
}

fn write_string(out: &mut String, text: &str) {
    out.push_str(&visible(&troop_json::quoted(text)));
}

/// Only letters, digits and printable ASCII stay as they are. Other characters can be invisible, or
/// reverse the text around them.
pub fn visible(text: &str) -> String {
    const INVISIBLE_LETTERS: [char; 4] = ['\u{115f}', '\u{1160}', '\u{3164}', '\u{ffa0}'];
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        let is_letter = character.is_alphanumeric() && !INVISIBLE_LETTERS.contains(&character);
        if is_letter || matches!(character, ' '..='~') {
            out.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            let _ = write!(out, "\\u{unit:04x}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_spaces_and_escapes_make_no_difference() {
        let expected = "{\n  \"a\": [\n    1\n  ],\n  \"b\": \"é\"\n}";
        for arguments in [r#"{"a":[1],"b":"é"}"#, r#"{ "b": "\u00e9", "a": [ 1 ] }"#] {
            assert_eq!(exact_text(arguments).as_deref(), Some(expected));
        }
    }

    #[test]
    fn large_numbers_stay_apart() {
        let [one, other] = ["[123456789012345678901]", "[123456789012345678902]"].map(exact_text);
        assert_ne!(one, other);
    }

    #[test]
    fn invisible_characters_are_shown() {
        assert_eq!(
            exact_text("\"a\u{202e}b\"").as_deref(),
            Some(r#""a\u202eb""#)
        );
    }

    #[test]
    fn long_arguments_are_never_shortened() {
        assert_eq!(
            exact_text(&format!("\"{}\"", "a".repeat(MAX_ARGUMENTS))),
            None
        );
    }
}

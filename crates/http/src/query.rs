//! Parameters of query strings and URL-encoded forms.

use std::borrow::Cow;

use crate::percent;

/// Some services ignore all further parameters: OpenResty after 100, PHP and Express after 1,000.
const SURELY_READ: usize = 100;

/// One `name=value`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument<'a> {
    /// As in the original text.
    pub raw: &'a str,
    pub name: Cow<'a, str>,
    /// `None` if there is no `=`.
    pub value: Option<Cow<'a, str>>,
}

/// The result of a lookup by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryValue<'a> {
    Nothing,
    One(Cow<'a, str>),
    /// A value without text: a name without `=`, or a number in JSON.
    NoText,
    /// Several values or a list.
    Many,
}

/// The parameters as they were sent, in order: name and value. Those without `=` have no value.
pub fn raw_arguments(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    text.split('&')
        .filter(|raw| !raw.is_empty())
        .map(|raw| match raw.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (raw, None),
        })
}

/// The decoded parameters, in order.
pub fn arguments(text: &str) -> impl Iterator<Item = Argument<'_>> {
    text.split('&').filter(|raw| !raw.is_empty()).map(argument)
}

/// The further parameters for services that also split at `;`.
pub fn after_semicolons(text: &str) -> impl Iterator<Item = Argument<'_>> {
    let further = text.split('&').flat_map(|raw| raw.split(';').skip(1));
    further.map(argument)
}

fn argument(raw: &str) -> Argument<'_> {
    let (name, value) = raw.split_once('=').unzip();
    Argument {
        raw,
        name: decode(name.unwrap_or(raw)),
        value: value.map(decode),
    }
}

/// Whether there are so many parameters that a service may ignore the last ones.
pub fn may_be_truncated(text: &str) -> bool {
    text.len() >= SURELY_READ && memchr::memchr_iter(b'&', text.as_bytes()).count() >= SURELY_READ
}

/// The value of the parameter with this name.
pub fn find<'a>(text: &'a str, name: &str) -> QueryValue<'a> {
    let mut named = arguments(text).filter(|argument| argument.name == name);
    match (named.next(), named.next()) {
        (None, _) => QueryValue::Nothing,
        (
            Some(Argument {
                value: Some(value), ..
            }),
            None,
        ) => QueryValue::One(value),
        (Some(_), None) => QueryValue::NoText,
        (Some(_), Some(_)) => QueryValue::Many,
    }
}

/// The text without parameters with this name.
pub fn without(text: &str, name: &str) -> String {
    let kept: Vec<_> = arguments(text)
        .filter(|argument| argument.name != name)
        .map(|argument| argument.raw)
        .collect();
    kept.join("&")
}

/// Normalizes a decoded name like lenient frameworks: some ignore case, PHP converts `a.b` to
/// `a_b`, and `a[0]` and ` a` to `a`, and Express and Rack convert `[a]` to `a`.
pub fn folded(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter()
        .skip_while(|b| b.is_ascii_whitespace() || matches!(b, b'[' | b']'))
        .take_while(|b| !matches!(b, b'[' | b']' | 0))
        .map(|b| match b {
            b'a'..=b'z' | b'0'..=b'9' | 0x80.. => *b,
            b'A'..=b'Z' => b.to_ascii_lowercase(),
            _ => b'_',
        })
}

/// Whether a name has a `[` without a `]`. PHP reads it as `_`.
pub fn is_unclosed(name: &[u8]) -> bool {
    name.contains(&b'[') && !name.contains(&b']')
}

/// Whether a service may read the decoded name `found` as this name, or as an element of it.
pub fn may_be(found: &[u8], name: &str) -> bool {
    let is_name = |found: &[u8]| folded(found).eq(folded(name.as_bytes()));
    let underscored = found.iter().map(|b| if *b == b'[' { b'_' } else { *b });
    is_name(found) || is_unclosed(found) && is_name(&underscored.collect::<Vec<_>>())
}

/// Whether a service may find a parameter with this name in the text between two `&`. Some also
/// split at `;`.
pub fn may_name(raw: &str, name: &str) -> bool {
    raw.split(';').any(|argument| {
        let found = argument
            .split_once('=')
            .map_or(argument, |(found, _)| found);
        may_be(&decode_bytes(found), name)
    })
}

/// Decodes `%XX` and `+`. Replaces invalid UTF-8.
pub fn decode(text: &str) -> Cow<'_, str> {
    match decode_bytes(text) {
        Cow::Borrowed(_) => Cow::Borrowed(text),
        Cow::Owned(bytes) => Cow::Owned(
            String::from_utf8(bytes)
                .unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned()),
        ),
    }
}

/// Decodes `%XX` and `+`.
pub fn decode_bytes(text: &str) -> Cow<'_, [u8]> {
    match memchr::memchr2(b'%', b'+', text.as_bytes()) {
        None => text.as_bytes().into(),
        Some(_) => percent::decode(text.replace('+', " ").as_bytes())
            .into_owned()
            .into(),
    }
}

/// Encodes a name or value: everything except letters, digits and `-._~!'()*`, like Kong.
pub fn encode(text: &str) -> Cow<'_, str> {
    if text.bytes().all(is_unescaped) {
        return text.into();
    }
    encode_bytes(text.as_bytes()).into()
}

/// Like [`encode`], for text in any character set.
pub fn encode_bytes(text: &[u8]) -> String {
    let mut out = String::with_capacity(text.len() + 16);
    for &byte in text {
        if is_unescaped(byte) {
            out.push(char::from(byte));
        } else {
            percent::push_encoded(&mut out, byte);
        }
    }
    out
}

fn is_unescaped(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~!'()*".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_found_by_their_decoded_name() {
        let text = "a=1&b+c=x%20y&&d&e=&f=1&f=2&%67=+";
        assert_eq!(find(text, "a"), QueryValue::One("1".into()));
        assert_eq!(find(text, "b c"), QueryValue::One("x y".into()));
        assert_eq!(find(text, "d"), QueryValue::NoText);
        assert_eq!(find(text, "e"), QueryValue::One("".into()));
        assert_eq!(find(text, "f"), QueryValue::Many);
        assert_eq!(find(text, "g"), QueryValue::One(" ".into()));
        assert_eq!(find(text, "A"), QueryValue::Nothing);
        assert_eq!(find("", ""), QueryValue::Nothing);
    }

    #[test]
    fn other_spellings_may_name_a_parameter() {
        for raw in [
            "A_b",
            "a.b=1",
            "+a_b",
            "a_b[0]",
            "[a_b]",
            "%5Ba_b%5D[x]",
            "a[b",
            "x;a_b",
        ] {
            assert!(may_name(raw, "a_b"), "{raw}");
        }
        for raw in ["a[b]", "ab", "x[a_b]", "x=a_b"] {
            assert!(!may_name(raw, "a_b"), "{raw}");
        }
    }

    #[test]
    fn removal_keeps_the_rest_as_it_was() {
        assert_eq!(without("a=%7e&k=1&b=+&%6B=2", "k"), "a=%7e&b=+");
        assert_eq!(without("k=1", "k"), "");
    }

    #[test]
    fn encoding_round_trips() {
        for text in ["a b", "x=1&y", "é%", "-._~!'()*"] {
            assert_eq!(decode(&encode(text)), text);
        }
        assert_eq!(encode("a b&é"), "a%20b%26%C3%A9");
        assert_eq!(encode("-._~!'()*"), "-._~!'()*");
    }
}

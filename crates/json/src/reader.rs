//! The syntax of JSON (RFC 8259).

use std::borrow::Cow;
use std::ops::Range;

use memchr::memchr2;
use smallvec::SmallVec;

/// Why a text is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    #[error("invalid JSON at byte {0}")]
    Syntax(usize),
    #[error("the JSON is followed by more data")]
    TrailingData,
    #[error("the JSON is nested more than 128 levels deep")]
    TooDeep,
    #[error("an object has a repeated key")]
    RepeatedKey,
    #[error("the key '{0}' is written in another case")]
    OtherCase(&'static str),
}

/// The levels of objects and arrays that a strict check allows.
pub const MAX_DEPTH: usize = 128;

/// Reads and checks the tokens of a text. Its common steps are always inlined: for short tokens,
/// the calls would cost more than the work.
pub struct JsonReader<'a> {
    text: &'a str,
    pub at: usize,
    /// Whether the text has control characters. If not, its strings need no check for them.
    has_controls: bool,
}

impl<'a> JsonReader<'a> {
    #[inline]
    pub fn new(text: &'a str) -> Self {
        Self {
            text,
            at: 0,
            has_controls: has_controls(text.as_bytes()),
        }
    }

    /// The next byte that isn't whitespace.
    #[inline(always)]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.text.as_bytes().get(self.at)? {
                b' ' | b'\t' | b'\r' | b'\n' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    #[inline(always)]
    fn require(&mut self, byte: u8) -> Result<(), JsonError> {
        if self.text.as_bytes().get(self.at) != Some(&byte) && self.peek() != Some(byte) {
            return Err(JsonError::Syntax(self.at));
        }
        self.at += 1;
        Ok(())
    }

    /// Moves to the next member of the object or array that begins at `start`, if it has one.
    #[inline(always)]
    pub fn next_member(&mut self, start: usize, closing: u8) -> Result<bool, JsonError> {
        let is_first = self.at == start;
        self.at += usize::from(is_first);
        if self.peek() == Some(closing) {
            self.at += 1;
            return Ok(false);
        }
        if !is_first {
            self.require(b',')?;
        }
        Ok(true)
    }

    /// A decoded key, and its colon.
    #[inline(always)]
    pub fn key(&mut self) -> Result<Cow<'a, str>, JsonError> {
        let (text, (span, has_escapes)) = (self.text, self.string()?);
        self.require(b':')?;
        match has_escapes {
            true => unquoted(&text[span]).ok_or(JsonError::Syntax(self.at)),
            false => Ok(Cow::Borrowed(&text[span.start + 1..span.end - 1])),
        }
    }

    /// Where a string is with its quotes, and whether it has escapes.
    #[inline(always)]
    pub fn string(&mut self) -> Result<(Range<usize>, bool), JsonError> {
        self.require(b'"')?;
        let (bytes, start) = (self.text.as_bytes(), self.at - 1);
        self.at += quote_or_escape(&bytes[self.at..]).ok_or(JsonError::Syntax(start))?;
        let has_escapes = bytes[self.at] != b'"';
        if has_escapes {
            self.at = closing_quote(bytes, self.at).ok_or(JsonError::Syntax(start))?;
        }
        self.at += 1;
        if self.has_controls && has_controls(&bytes[start..self.at]) {
            return Err(JsonError::Syntax(start));
        }
        Ok((start..self.at, has_escapes))
    }

    /// Any value, as it is written. This only checks its syntax, and allows any depth.
    pub fn value(&mut self) -> Result<&'a str, JsonError> {
        self.peek();
        let start = self.at;
        let mut closings = SmallVec::<[u8; 16]>::new();
        loop {
            let closing = match self.peek() {
                Some(b'{') => Some(b'}'),
                Some(b'[') => Some(b']'),
                _ => None,
            };
            // `next_member` recognizes the first member by the position of the opening bracket.
            let opening = self.at;
            match closing {
                Some(closing) => closings.push(closing),
                None => _ = self.scalar()?,
            }

            // Leave the objects and arrays that end here, and move to the next value.
            while let Some(&closing) = closings.last()
                && !self.next_member(opening, closing)?
            {
                closings.pop();
            }
            match closings.last() {
                None => return Ok(&self.text[start..self.at]),
                Some(b'}') => _ = self.raw_key()?,
                Some(_) => {}
            }
        }
    }

    /// A key as it is written, with its quotes. Also reads its colon.
    pub fn raw_key(&mut self) -> Result<&'a str, JsonError> {
        let (span, _) = self.string()?;
        self.require(b':')?;
        Ok(&self.text[span])
    }

    /// Checks that only whitespace follows.
    #[inline]
    pub fn end(&mut self) -> Result<(), JsonError> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(JsonError::TrailingData),
        }
    }

    /// A value that is no object or array, as it is written.
    pub fn scalar(&mut self) -> Result<&'a str, JsonError> {
        let first = self.peek();
        let (text, start) = (self.text, self.at);
        match first {
            Some(b'"') => return Ok(&text[self.string()?.0]),
            Some(b'-' | b'0'..=b'9') => self.number()?,
            _ => {
                let mut words = ["true", "false", "null"].into_iter();
                let word = words.find(|word| text[start..].starts_with(word));
                self.at += word.ok_or(JsonError::Syntax(start))?.len();
            }
        }
        Ok(&text[start..self.at])
    }

    fn number(&mut self) -> Result<(), JsonError> {
        self.skip(b"-");
        if !self.skip(b"0") {
            self.digits()?;
        }
        if self.skip(b".") {
            self.digits()?;
        }
        if self.skip(b"eE") {
            self.skip(b"+-");
            self.digits()?;
        }
        Ok(())
    }

    #[inline]
    fn skip(&mut self, one_of: &[u8]) -> bool {
        let next = self.text.as_bytes().get(self.at);
        let is_there = next.is_some_and(|byte| one_of.contains(byte));
        self.at += usize::from(is_there);
        is_there
    }

    fn digits(&mut self) -> Result<(), JsonError> {
        let count = self.text[self.at..]
            .bytes()
            .take_while(u8::is_ascii_digit)
            .count();
        if count == 0 {
            return Err(JsonError::Syntax(self.at));
        }
        self.at += count;
        Ok(())
    }
}

/// The position of the first `"` or `\`. Most strings are too short for `memchr` to pay off.
#[inline(always)]
pub fn quote_or_escape(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::MAX / 255;
    for at in [0, 8] {
        let Some(eight) = bytes[at..].first_chunk() else {
            break;
        };
        let word = u64::from_le_bytes(*eight);
        let (quotes, escapes) = (word ^ (ONES * 0x22), word ^ (ONES * 0x5c));
        // the lowest set bit is in the first byte that is zero in one of them
        let found = (quotes.wrapping_sub(ONES) | escapes.wrapping_sub(ONES)) & !word & (ONES << 7);
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize / 8);
        }
    }
    memchr2(b'"', b'\\', bytes)
}

/// Where a string ends whose first escape is `at` this position. `None` if one is invalid.
fn closing_quote(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += match bytes[at..] {
            [b'"', ..] => return Some(at),
            [
                _,
                b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't',
                ..,
            ] => 2,
            [_, b'u', a, b, c, d, ..] if [a, b, c, d].iter().all(u8::is_ascii_hexdigit) => 6,
            _ => return None,
        };
        at += quote_or_escape(&bytes[at..])?;
    }
}

/// Reads all bytes, so that the compiler uses vector instructions.
#[inline(never)]
fn has_controls(bytes: &[u8]) -> bool {
    bytes.iter().copied().fold(u8::MAX, u8::min) < b' '
}

/// The elements of an array, as they are written. Reading stops after `limit` of them.
pub fn elements(array: &str, limit: usize) -> Result<Vec<&str>, JsonError> {
    let mut reader = JsonReader::new(array);
    if reader.peek() != Some(b'[') {
        return Err(JsonError::Syntax(reader.at));
    }

    let (start, mut found) = (reader.at, Vec::new());
    while reader.next_member(start, b']')? {
        if found.len() == limit {
            return Ok(found);
        }
        found.push(reader.value()?);
    }
    reader.end().map(|()| found)
}

/// A JSON string with this text.
pub fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("a string can be encoded")
}

/// The text of a JSON string. `None` for other values.
pub fn unquoted(raw: &str) -> Option<Cow<'_, str>> {
    let inner = raw.strip_prefix('"')?.strip_suffix('"')?;
    match inner.as_bytes().contains(&b'\\') {
        true => serde_json::from_str::<String>(raw).ok().map(Cow::Owned),
        false => Some(Cow::Borrowed(inner)),
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;
    use troop_plugin::testing::mutations;

    use super::*;

    #[test]
    fn the_syntax_is_that_of_another_parser() {
        let texts = [
            r#" {"a" : [1, -0.5e+3, {}, [[]], "\u00fc\n"], "\ud800": {"b": null}} "#,
            "[true,false,{\"a\":\"]\"},\n0]",
        ];
        let mut valid = 0;
        for input in mutations(&texts, 20_000) {
            let Ok(text) = std::str::from_utf8(&input) else {
                continue;
            };
            let mut reader = JsonReader::new(text);
            let is_valid = reader.value().is_ok() && reader.end().is_ok();
            let expected = serde_json::from_str::<IgnoredAny>(text).is_ok();
            assert_eq!(is_valid, expected, "{text}");
            valid += usize::from(is_valid);
        }
        assert!(valid > 100, "{valid}");
    }

    #[test]
    fn elements_are_read_up_to_a_limit() {
        let text = r#" [1, {"a":[2]} ,"]"] "#;
        assert_eq!(elements(text, 3), Ok(vec!["1", r#"{"a":[2]}"#, r#""]""#]));
        assert_eq!(elements(text, 1), Ok(vec!["1"]));
        for text in ["", "{}", "[1,]", "[] 1"] {
            assert!(elements(text, 3).is_err(), "{text}");
        }
    }

    #[test]
    fn the_first_quote_or_escape_is_found_among_any_bytes() {
        for other in 0..=u8::MAX {
            for length in [7, 8, 15, 16, 20] {
                for at in 0..length {
                    let mut bytes = vec![other; length];
                    for wanted in [other, b'"', b'\\'] {
                        bytes[at] = wanted;
                        let first = bytes.iter().position(|byte| matches!(byte, b'"' | b'\\'));
                        assert_eq!(quote_or_escape(&bytes), first, "{bytes:?}");
                    }
                }
            }
        }
    }
}

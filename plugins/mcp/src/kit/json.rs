//! Strict JSON (RFC 8259), and its canonical form (RFC 8785).

use std::borrow::Cow;
use std::ops::Range;

use memchr::memchr2;
use troop_kit::json_fields::JsonFields;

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

pub const MAX_DEPTH: usize = 128;

/// Reads and checks the tokens of a text. Its common steps are always inlined: for short tokens,
/// the calls would cost more than the work.
pub struct JsonReader<'a> {
    text: &'a str,
    pub at: usize,
    /// If not, strings need no check for control characters.
    has_controls: bool,
}

impl<'a> JsonReader<'a> {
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

    fn canonical(&mut self, depth: usize) -> Result<String, JsonError> {
        let first = self.peek();
        let start = self.at;
        Ok(match first {
            Some(b'{' | b'[') if depth == MAX_DEPTH => return Err(JsonError::TooDeep),
            Some(b'{') => {
                let mut members = Vec::new();
                while self.next_member(start, b'}')? {
                    members.push((self.key()?, self.canonical(depth + 1)?));
                }
                members.sort_by(|a, b| a.0.encode_utf16().cmp(b.0.encode_utf16()));
                let members = members.iter().map(|(key, value)| quoted(key) + ":" + value);
                format!("{{{}}}", Vec::from_iter(members).join(","))
            }
            Some(b'[') => {
                let mut items = Vec::new();
                while self.next_member(start, b']')? {
                    items.push(self.canonical(depth + 1)?);
                }
                format!("[{}]", items.join(","))
            }
            _ => canonical_scalar(self.scalar()?),
        })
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

pub fn canonical(text: &str) -> Result<String, JsonError> {
    JsonReader::new(text).canonical(0)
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

/// The fields of an object, whose values stay text. Anything else has no fields. Use this for input
/// of any size, as a parsed `Value` can take over 100 times the memory of its text.
pub fn fields(text: &str) -> JsonFields<'_> {
    JsonFields::parse(text).ok().flatten().unwrap_or_default()
}

/// The JSON of an object's field. It is empty if there is no such field.
pub fn field<'a>(object: &'a str, name: &str) -> Cow<'a, str> {
    fields(object).remove(name).unwrap_or_default()
}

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

/// Whether a parser that ignores case may take `found` for the ASCII key `known`. Go's also takes
/// the long s for `s`, and the Kelvin sign for `k`.
pub fn is_alike(found: &str, known: &str) -> bool {
    if found.len() <= known.len() || found.len() > 3 * known.len() || found.is_ascii() {
        return found.eq_ignore_ascii_case(known);
    }
    let folded = found.chars().map(|c| match c {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        '\u{130}' | '\u{131}' => 'i',
        c => c.to_ascii_lowercase(),
    });
    folded.eq(known.chars().map(|c| c.to_ascii_lowercase()))
}

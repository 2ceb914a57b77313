//! The strict reader. One pass finds the known values of a text, and rejects what another parser
//! could read differently.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::ops::Range;

use serde_json::Value;
use smallvec::SmallVec;

use super::keys::{JsonPlace, alike_member, exact_member, has_repeats};
use super::reader::{JsonError, JsonReader, MAX_DEPTH, unquoted};
use super::tree::parse;

/// Strict JSON of less than 4 GiB, with the positions of its places. `N` is the number of places,
/// at most 64, and each one converts to an index below it.
pub struct JsonOutline<'a, P, const N: usize> {
    pub text: &'a str,
    spans: [(u32, u32); N],
    places: PhantomData<P>,
    /// The places that have a string with escapes.
    escaped: u64,
}

impl<'a, P: JsonPlace + Into<usize>, const N: usize> JsonOutline<'a, P, N> {
    /// Rejects invalid JSON, repeated keys, known keys in another case, and more than 128 levels.
    #[inline]
    pub fn of(text: &'a str, root: P) -> Result<Self, JsonError> {
        const { assert!(N <= 64) };
        let mut reader = JsonReader::new(text);
        let mut outline = Self {
            text,
            spans: [(0, 0); N],
            places: PhantomData,
            escaped: 0,
        };
        outline.read(&mut reader, root, 0)?;
        reader.end()?;
        Ok(outline)
    }

    #[inline(always)]
    fn read(
        &mut self,
        reader: &mut JsonReader<'a>,
        place: P,
        depth: usize,
    ) -> Result<(), JsonError> {
        let first = reader.peek();
        let start = reader.at;
        match first {
            Some(b'{' | b'[') if depth == MAX_DEPTH => return Err(JsonError::TooDeep),
            Some(b'{') => self.read_object(reader, place, depth)?,
            Some(b'[') => self.read_array(reader, depth)?,
            Some(b'"') => {
                if let (_, true) = reader.string()? {
                    self.escaped |= bit(place);
                }
            }
            _ => {
                reader.scalar()?;
            }
        }
        self.spans[place.into()] = (start as u32, reader.at as u32);
        Ok(())
    }

    fn read_object(
        &mut self,
        reader: &mut JsonReader<'a>,
        place: P,
        depth: usize,
    ) -> Result<(), JsonError> {
        let (start, mut seen, mut repeated) = (reader.at, 0, 0);
        let mut other_keys = SmallVec::<[Cow<'a, str>; 8]>::new();
        while reader.next_member(start, b'}')? {
            let key = reader.key()?;
            let member = member(place, &key)?;
            if member == P::OTHER {
                other_keys.push(key);
            } else {
                repeated |= seen & bit(member);
                seen |= bit(member);
            }
            self.read(reader, member, depth + 1)?;
        }
        if repeated != 0 || has_repeats(&mut other_keys) {
            return Err(JsonError::RepeatedKey);
        }
        Ok(())
    }

    fn read_array(&mut self, reader: &mut JsonReader<'a>, depth: usize) -> Result<(), JsonError> {
        let start = reader.at;
        while reader.next_member(start, b']')? {
            self.read(reader, P::OTHER, depth + 1)?;
        }
        Ok(())
    }

    #[inline]
    pub fn span(&self, place: P) -> Option<Range<usize>> {
        let (start, end) = self.spans[place.into()];
        (end > 0).then_some(start as usize..end as usize)
    }

    /// The value as it is written, unless it is missing or null.
    #[inline]
    pub fn raw(&self, place: P) -> Option<&'a str> {
        self.text
            .get(self.span(place)?)
            .filter(|raw| *raw != "null")
    }

    #[inline]
    pub fn string(&self, place: P) -> Option<Cow<'a, str>> {
        let Range { start, end } = self.span(place)?;
        if self.escaped & bit(place) != 0 {
            return unquoted(&self.text[start..end]);
        }
        let is_string = self.text.as_bytes()[start] == b'"';
        is_string.then(|| Cow::Borrowed(&self.text[start + 1..end - 1]))
    }

    /// A small value as a tree. It is null if it is missing, or if there is no memory for it.
    pub fn value(&self, place: P) -> Value {
        let parsed = self.raw(place).and_then(|raw| parse(raw).ok());
        parsed.unwrap_or_default().tree
    }

    /// The text with other values at places that it has. All other bytes stay. None of these
    /// places may contain another.
    pub fn edited(&self, mut edits: Vec<(P, String)>) -> String {
        edits.sort_unstable_by_key(|(place, _)| self.spans[(*place).into()]);
        let (mut out, mut copied) = (String::with_capacity(self.text.len() + 64), 0);
        for (place, value) in edits {
            if let Some(span) = self.span(place).filter(|span| span.start >= copied) {
                out.push_str(&self.text[copied..span.start]);
                out.push_str(&value);
                copied = span.end;
            }
        }
        out + &self.text[copied..]
    }
}

/// The bit of a place in a set of places.
#[inline]
fn bit(place: impl Into<usize>) -> u64 {
    1 << place.into()
}

/// The place that a key of an object leads to.
#[inline]
fn member<P: JsonPlace>(object: P, key: &str) -> Result<P, JsonError> {
    if let Some(place) = exact_member(object, key.as_bytes()) {
        return Ok(place);
    }
    match alike_member(object, key) {
        Some((name, _)) => Err(JsonError::OtherCase(name)),
        None => Ok(P::OTHER),
    }
}

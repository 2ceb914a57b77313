//! Reads and changes JSON as its chunks pass. Only the values that an editor wants are held back,
//! and a chunk without changes isn't copied.
//!
//! The scanner doesn't validate JSON. It finds every value that a lenient parser could find: also
//! under keys that are repeated, escaped or in another case.

use std::ops::Range;

use smallvec::SmallVec;

use super::keys::{JsonPlace, alike_member, exact_member};
use super::reader::{MAX_DEPTH, quote_or_escape, unquoted};

/// More than any known key can take with escapes, in bytes.
const MAX_KEY: usize = 256;
/// Maximum size of a wanted value that spans chunks, in bytes.
const MAX_HELD: usize = 8 << 20;

/// A place in a text that is scanned. Unlike an outline, the scanner also looks into arrays.
pub trait ScannedPlace: JsonPlace {
    /// The place of the whole text, if that is an object.
    const ROOT_OBJECT: Self;
    /// The place of the whole text, if that is an array. It must have elements.
    const ROOT_ARRAY: Self;

    /// The place of the elements of an array at this place. Without one, the array is skipped.
    fn element(self) -> Option<Self>;
}

/// Why a text can't be scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanFailure {
    Malformed,
    /// A wanted value has more than 8 MiB, or known places are nested more than 128 levels deep.
    TooLarge,
}

/// Decides what happens to the values that a [`JsonScanner`] finds.
pub trait ValueEditor<P> {
    type Error: From<ScanFailure>;

    /// Whether [`ValueEditor::edit`] gets the value at this place. It never gets an object or array
    /// that the scanner looks into.
    fn wants(&self, place: P) -> bool;

    /// Gets a value that it wants, and may return JSON to replace it, without line breaks.
    fn edit(&mut self, place: P, raw: &str) -> Result<Option<String>, Self::Error>;

    /// Called at the end of an object or array that was looked into. May return members to add.
    fn close(&mut self, _: P) -> Option<&'static str> {
        None
    }

    /// Whether a message that can't be read is an error. Otherwise, it passes.
    fn is_strict(&self) -> bool;
}

/// The place that a key of an object leads to. `key` has its quotes.
fn member<P: JsonPlace>(object: P, key: &[u8]) -> P {
    let found = exact_member(object, &key[1..key.len() - 1]).or_else(|| {
        let key = unquoted(std::str::from_utf8(key).ok()?)?;
        Some(alike_member(object, &key)?.1)
    });
    found.unwrap_or(P::OTHER)
}

/// A chunk, and its copy if it has changed.
pub struct EditedChunk<'a> {
    pub input: &'a [u8],
    copied: usize,
    output: Option<Vec<u8>>,
}

impl<'a> EditedChunk<'a> {
    #[inline]
    pub fn new(input: &'a [u8]) -> Self {
        Self {
            input,
            copied: 0,
            output: None,
        }
    }

    /// Ranges must come in order.
    pub fn replace(&mut self, range: Range<usize>, with: &[u8]) {
        let size = self.input.len() + 64;
        let output = self.output.get_or_insert_with(|| Vec::with_capacity(size));
        output.extend_from_slice(&self.input[self.copied..range.start]);
        output.extend_from_slice(with);
        self.copied = range.end;
    }

    #[inline]
    pub fn changed(self) -> Option<Vec<u8>> {
        let mut output = self.output?;
        output.extend_from_slice(&self.input[self.copied..]);
        Some(output)
    }
}

/// The string at the start, with its quotes, if it is complete and has no escapes.
#[inline]
fn plain_string(bytes: &[u8]) -> Option<&[u8]> {
    let end = 1 + quote_or_escape(&bytes[1..])?;
    (bytes[end] == b'"').then(|| &bytes[..=end])
}

/// Finds the end of a value.
#[derive(Default)]
struct ValueEnd {
    depth: usize,
    is_in_string: bool,
    /// Whether the last chunk ended with the backslash of an escape.
    is_escaped: bool,
}

impl ValueEnd {
    #[inline]
    fn find(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut at = usize::from(std::mem::take(&mut self.is_escaped));
        loop {
            if self.is_in_string {
                at = self.after_string(bytes, at)?;
                if self.depth == 0 {
                    return Some(at);
                }
            }
            let byte = *bytes.get(at)?;
            at += 1;
            match byte {
                b'"' => self.is_in_string = true,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' | b',' | b' ' | b'\t' | b'\r' | b'\n' if self.depth == 0 => {
                    return Some(at - 1);
                }
                b'}' | b']' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Some(at);
                    }
                }
                _ => {}
            }
        }
    }

    #[inline]
    fn after_string(&mut self, bytes: &[u8], mut at: usize) -> Option<usize> {
        while let Some(rest) = bytes.get(at..) {
            at += quote_or_escape(rest)?;
            if bytes[at] == b'"' {
                self.is_in_string = false;
                return Some(at + 1);
            }
            at += 2;
        }
        self.is_escaped = true;
        None
    }

    #[inline]
    fn is_outside(&self) -> bool {
        self.depth == 0 && !self.is_in_string
    }
}

#[derive(Clone, Copy, PartialEq)]
enum ScanState<P> {
    BetweenTokens,
    InKey,
    Skipping,
    Holding(P),
    /// The rest isn't JSON.
    Ignoring,
}

/// An object or array that can contain known places.
struct OpenValue<P> {
    place: P,
    /// The place of an array's elements. It is `None` in an object.
    element: Option<P>,
    /// What the next value is. `None` if a key comes first.
    next: Option<P>,
    is_empty: bool,
}

/// Scans one text after another. Each one is called a message.
pub struct JsonScanner<P> {
    state: ScanState<P>,
    /// The innermost open value, and those around it.
    open: Option<OpenValue<P>>,
    outer: SmallVec<[OpenValue<P>; 4]>,
    end: ValueEnd,
    /// The start of the current key or wanted value, from earlier chunks.
    held: Vec<u8>,
}

impl<P> Default for JsonScanner<P> {
    #[inline]
    fn default() -> Self {
        Self {
            state: ScanState::BetweenTokens,
            open: None,
            outer: SmallVec::new(),
            end: ValueEnd::default(),
            held: Vec::new(),
        }
    }
}

impl<P: ScannedPlace> JsonScanner<P> {
    /// Reads the next part of the message.
    pub fn scan<E: ValueEditor<P>>(
        &mut self,
        chunk: &mut EditedChunk,
        part: Range<usize>,
        editor: &mut E,
    ) -> Result<(), E::Error> {
        let mut at = part.start;
        while at < part.end {
            match self.state {
                // A word can pass, but a message behind it would pass unread.
                ScanState::Ignoring
                    if editor.is_strict() && chunk.input[at..part.end].contains(&b'{') =>
                {
                    return Err(ScanFailure::Malformed.into());
                }
                ScanState::Ignoring => break,
                ScanState::BetweenTokens => at += self.step(chunk, at..part.end, editor)?,
                _ => {
                    let Some(length) = self.end.find(&chunk.input[at..part.end]) else {
                        return Ok(self.hold(chunk, at..part.end)?);
                    };
                    match self.state {
                        ScanState::Skipping => self.state = ScanState::BetweenTokens,
                        _ => self.end_token(chunk, at..at + length, editor)?,
                    }
                    at += length;
                }
            }
        }
        Ok(())
    }

    /// Called between two lines of an event's data, which ends a number or a word.
    pub fn end_line<E: ValueEditor<P>>(
        &mut self,
        chunk: &mut EditedChunk,
        at: usize,
        editor: &mut E,
    ) -> Result<(), E::Error> {
        if matches!(self.state, ScanState::Skipping | ScanState::Holding(_))
            && self.end.is_outside()
        {
            self.end_token(chunk, at..at, editor)?;
        }
        Ok(())
    }

    /// Gets ready for the next message. What is still held back is never sent.
    pub fn end_message<E: ValueEditor<P>>(&mut self, editor: &E) -> Result<(), E::Error> {
        let is_complete = std::mem::take(self).open.is_none();
        if is_complete || !editor.is_strict() {
            Ok(())
        } else {
            Err(ScanFailure::Malformed.into())
        }
    }

    /// Handles a byte between tokens, or a whole key. Returns how many bytes it has used: none if a
    /// token begins.
    #[inline]
    fn step<E: ValueEditor<P>>(
        &mut self,
        chunk: &mut EditedChunk,
        part: Range<usize>,
        editor: &mut E,
    ) -> Result<usize, E::Error> {
        let (at, byte) = (part.start, chunk.input[part.start]);
        match (byte, self.open.as_mut()) {
            (b' ' | b'\t' | b'\r' | b'\n', _) | (b':', Some(_)) => {}
            (b'{', None) => self.enter(P::ROOT_OBJECT, None),
            (b'[', None) => self.enter(P::ROOT_ARRAY, P::ROOT_ARRAY.element()),
            // such as `data: ping`
            (_, None) if byte.is_ascii_alphanumeric() => self.state = ScanState::Ignoring,
            (b',', Some(open)) => open.next = open.element,
            (b'}' | b']', Some(open)) => {
                if let Some(members) = editor.close(open.place) {
                    if !open.is_empty {
                        chunk.replace(at..at, b",");
                    }
                    chunk.replace(at..at, members.as_bytes());
                }
                self.open = self.outer.pop();
            }
            (
                _,
                Some(&mut OpenValue {
                    next: Some(place), ..
                }),
            ) => {
                let element = place.element().filter(|_| byte == b'[');
                let has_places = element.is_some() || byte == b'{' && !place.members().is_empty();
                if has_places {
                    // Only places that contain themselves can be nested this deeply.
                    if self.outer.len() == MAX_DEPTH {
                        return Err(ScanFailure::TooLarge.into());
                    }
                    self.enter(place, element);
                } else if editor.wants(place) {
                    self.state = ScanState::Holding(place);
                } else {
                    self.state = ScanState::Skipping;
                }
                return Ok(usize::from(has_places));
            }
            (b'"', Some(open)) => {
                open.is_empty = false;
                let Some(key) = plain_string(&chunk.input[part]) else {
                    self.state = ScanState::InKey;
                    return Ok(0);
                };
                open.next = Some(member(open.place, key));
                return Ok(key.len());
            }
            _ if editor.is_strict() => return Err(ScanFailure::Malformed.into()),
            _ => self.state = ScanState::Ignoring,
        }
        Ok(1)
    }

    fn enter(&mut self, place: P, element: Option<P>) {
        let inner = OpenValue {
            place,
            element,
            next: element,
            is_empty: true,
        };
        if let Some(outer) = self.open.replace(inner) {
            self.outer.push(outer);
        }
    }

    /// Keeps a part of the current token, if it is needed later.
    fn hold(&mut self, chunk: &mut EditedChunk, part: Range<usize>) -> Result<(), ScanFailure> {
        let bytes = &chunk.input[part.clone()];
        match self.state {
            ScanState::InKey => self
                .held
                .extend(bytes.iter().take(MAX_KEY - self.held.len())),
            ScanState::Holding(_) if self.held.len() + bytes.len() > MAX_HELD => {
                return Err(ScanFailure::TooLarge);
            }
            ScanState::Holding(_) => {
                self.held.extend_from_slice(bytes);
                chunk.replace(part, b"");
            }
            _ => {}
        }
        Ok(())
    }

    fn end_token<E: ValueEditor<P>>(
        &mut self,
        chunk: &mut EditedChunk,
        mut part: Range<usize>,
        editor: &mut E,
    ) -> Result<(), E::Error> {
        let (input, was_held) = (chunk.input, !self.held.is_empty());
        if was_held {
            self.hold(chunk, part.clone())?;
            part.start = part.end;
        }
        let held = std::mem::take(&mut self.held);
        let token = if was_held {
            &held[..]
        } else {
            &input[part.clone()]
        };
        let state = std::mem::replace(&mut self.state, ScanState::BetweenTokens);
        match (state, self.open.as_mut()) {
            (ScanState::InKey, Some(open)) => open.next = Some(member(open.place, token)),
            (ScanState::Holding(place), _) => {
                let raw = std::str::from_utf8(token).map_err(|_| ScanFailure::Malformed)?;
                match editor.edit(place, raw)? {
                    Some(new) => chunk.replace(part, new.as_bytes()),
                    None if was_held => chunk.replace(part, token),
                    None => {}
                }
            }
            _ => {}
        }
        Ok(())
    }
}

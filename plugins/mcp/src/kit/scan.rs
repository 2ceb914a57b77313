//! Reads and changes a server's message as its chunks pass. Only the values that an editor wants
//! are held back, and a chunk without changes isn't copied.
//!
//! The scanner doesn't validate JSON. It finds every value that a lenient client could find: also
//! under keys that are repeated, escaped or in another case, and in batches.

use std::ops::Range;

use smallvec::SmallVec;

use super::json::{is_alike, quote_or_escape, unquoted};
use super::list::ListKind;
use super::{MAX_BUFFERED, RELATED_TASK_KEY};

/// More than any known key can take with escapes, in bytes.
const MAX_KEY: usize = 256;

/// A value in a server's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spot {
    Batch,
    Message,
    Id,
    Method,
    Params,
    Result,
    Error,
    Code,
    IsError,
    ResultType,
    CacheScope,
    NextCursor,
    List(ListKind),
    RequestState,
    RequestId,
    Meta,
    Notifications,
    Task,
    Tasks,
    TaskId,
    TaskIds,
    Other,
}

const fn list(kind: ListKind) -> (&'static str, Spot) {
    (kind.field(), Spot::List(kind))
}

const IN_RESULT: &[(&str, Spot)] = &[
    // the most common keys end the search early
    ("content", Spot::Other),
    ("structuredContent", Spot::Other),
    ("isError", Spot::IsError),
    ("resultType", Spot::ResultType),
    ("_meta", Spot::Meta),
    ("cacheScope", Spot::CacheScope),
    ("nextCursor", Spot::NextCursor),
    ("requestState", Spot::RequestState),
    ("taskId", Spot::TaskId),
    ("task", Spot::Task),
    ("tasks", Spot::Tasks),
    list(ListKind::Tools),
    list(ListKind::Prompts),
    list(ListKind::Resources),
    list(ListKind::Templates),
];

impl Spot {
    fn members(self) -> &'static [(&'static str, Self)] {
        match self {
            Self::Message => &[
                ("jsonrpc", Self::Other),
                ("id", Self::Id),
                ("result", Self::Result),
                ("method", Self::Method),
                ("params", Self::Params),
                ("error", Self::Error),
            ],
            Self::Result => IN_RESULT,
            Self::Params => &[
                ("_meta", Self::Meta),
                ("taskId", Self::TaskId),
                ("requestId", Self::RequestId),
                ("notifications", Self::Notifications),
            ],
            Self::Error => &[("code", Self::Code)],
            Self::Meta => &[(RELATED_TASK_KEY, Self::Task)],
            Self::Task => &[("taskId", Self::TaskId)],
            Self::Notifications => &[("taskIds", Self::TaskIds)],
            _ => &[],
        }
    }

    /// `key` has its quotes.
    fn member(self, key: &[u8]) -> Self {
        let (members, inner) = (self.members(), &key[1..key.len() - 1]);
        let exact = members.iter().find(|(name, _)| name.as_bytes() == inner);
        let found = exact.or_else(|| {
            let key = unquoted(std::str::from_utf8(key).ok()?)?;
            members.iter().find(|(name, _)| is_alike(&key, name))
        });
        found.map_or(Self::Other, |(_, spot)| *spot)
    }

    fn element(self) -> Option<Self> {
        match self {
            Self::Batch => Some(Self::Message),
            Self::Tasks => Some(Self::Task),
            Self::TaskIds => Some(Self::TaskId),
            _ => None,
        }
    }
}

/// Why a response isn't passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    #[error("The MCP server's response can't be read")]
    Malformed,
    #[error("The MCP server's response exceeds 8 MiB, 100 pages or 10,000 entries")]
    TooLarge,
    #[error("The MCP server asked for input, which can't be passed on to this client")]
    Question,
}

/// Decides what happens to the values of messages.
pub trait MessageEditor {
    fn wants(&self, spot: Spot) -> bool;

    /// Gets a value that it wants, and may return JSON to replace it, without line breaks.
    fn edit(&mut self, spot: Spot, raw: &str) -> Result<Option<String>, ScanError>;

    /// Called at the end of an object. May return members to add.
    fn close(&mut self, _: Spot) -> Option<&'static str> {
        None
    }

    /// Whether a message that can't be read is an error. Otherwise, it passes.
    fn is_strict(&self) -> bool;

    /// Put before the IDs of events.
    fn event_prefix(&self) -> Option<&str> {
        None
    }
}

/// A chunk, and its copy if it has changed.
pub struct EditedChunk<'a> {
    pub input: &'a [u8],
    copied: usize,
    output: Option<Vec<u8>>,
}

impl<'a> EditedChunk<'a> {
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

    fn is_outside(&self) -> bool {
        self.depth == 0 && !self.is_in_string
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum ScanState {
    #[default]
    BetweenTokens,
    InKey,
    Skipping,
    Holding(Spot),
    /// The rest isn't JSON.
    Ignoring,
}

/// An object or array that can contain spots.
struct OpenValue {
    spot: Spot,
    /// What the next value is. `None` if a key comes first.
    next: Option<Spot>,
    is_empty: bool,
}

#[derive(Default)]
pub struct MessageScanner {
    state: ScanState,
    /// The innermost one, and those around it.
    open: Option<OpenValue>,
    outer: SmallVec<[OpenValue; 4]>,
    end: ValueEnd,
    /// The start of the current key or wanted value, from earlier chunks.
    held: Vec<u8>,
}

impl MessageScanner {
    /// Reads the next part of the message.
    pub fn scan(
        &mut self,
        chunk: &mut EditedChunk,
        part: Range<usize>,
        editor: &mut impl MessageEditor,
    ) -> Result<(), ScanError> {
        let mut at = part.start;
        while at < part.end {
            match self.state {
                // A word can pass, but a message behind it would pass unread.
                ScanState::Ignoring
                    if editor.is_strict() && chunk.input[at..part.end].contains(&b'{') =>
                {
                    return Err(ScanError::Malformed);
                }
                ScanState::Ignoring => break,
                ScanState::BetweenTokens => at += self.step(chunk, at..part.end, editor)?,
                _ => {
                    let Some(length) = self.end.find(&chunk.input[at..part.end]) else {
                        return self.hold(chunk, at..part.end);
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
    pub fn end_line(
        &mut self,
        chunk: &mut EditedChunk,
        at: usize,
        editor: &mut impl MessageEditor,
    ) -> Result<(), ScanError> {
        if matches!(self.state, ScanState::Skipping | ScanState::Holding(_))
            && self.end.is_outside()
        {
            self.end_token(chunk, at..at, editor)?;
        }
        Ok(())
    }

    /// Gets ready for the next message. What is still held back is never sent.
    pub fn end_message(&mut self, editor: &impl MessageEditor) -> Result<(), ScanError> {
        let is_complete = std::mem::take(self).open.is_none();
        if is_complete || !editor.is_strict() {
            Ok(())
        } else {
            Err(ScanError::Malformed)
        }
    }

    /// Handles a byte between tokens, or a whole key. Returns how many bytes it has used: none if a
    /// token begins.
    #[inline]
    fn step(
        &mut self,
        chunk: &mut EditedChunk,
        part: Range<usize>,
        editor: &mut impl MessageEditor,
    ) -> Result<usize, ScanError> {
        let (at, byte) = (part.start, chunk.input[part.start]);
        match (byte, self.open.as_mut()) {
            (b' ' | b'\t' | b'\r' | b'\n', _) | (b':', Some(_)) => {}
            (b'{', None) => self.enter(Spot::Message),
            (b'[', None) => self.enter(Spot::Batch),
            // such as `data: ping`
            (_, None) if byte.is_ascii_alphanumeric() => self.state = ScanState::Ignoring,
            (b',', Some(open)) => open.next = open.spot.element(),
            (b'}' | b']', Some(open)) => {
                if let Some(members) = editor.close(open.spot) {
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
                    next: Some(spot), ..
                }),
            ) => {
                let has_spots = byte == b'{' && !spot.members().is_empty()
                    || byte == b'[' && spot.element().is_some();
                if has_spots {
                    self.enter(spot);
                } else if editor.wants(spot) {
                    self.state = ScanState::Holding(spot);
                } else {
                    self.state = ScanState::Skipping;
                }
                return Ok(usize::from(has_spots));
            }
            (b'"', Some(open)) => {
                open.is_empty = false;
                let Some(key) = plain_string(&chunk.input[part]) else {
                    self.state = ScanState::InKey;
                    return Ok(0);
                };
                open.next = Some(open.spot.member(key));
                return Ok(key.len());
            }
            _ if editor.is_strict() => return Err(ScanError::Malformed),
            _ => self.state = ScanState::Ignoring,
        }
        Ok(1)
    }

    fn enter(&mut self, spot: Spot) {
        let inner = OpenValue {
            spot,
            next: spot.element(),
            is_empty: true,
        };
        if let Some(outer) = self.open.replace(inner) {
            self.outer.push(outer);
        }
    }

    /// Keeps a part of the current token, if it is needed later.
    fn hold(&mut self, chunk: &mut EditedChunk, part: Range<usize>) -> Result<(), ScanError> {
        let bytes = &chunk.input[part.clone()];
        match self.state {
            ScanState::InKey => self
                .held
                .extend(bytes.iter().take(MAX_KEY - self.held.len())),
            ScanState::Holding(_) if self.held.len() + bytes.len() > MAX_BUFFERED => {
                return Err(ScanError::TooLarge);
            }
            ScanState::Holding(_) => {
                self.held.extend_from_slice(bytes);
                chunk.replace(part, b"");
            }
            _ => {}
        }
        Ok(())
    }

    fn end_token(
        &mut self,
        chunk: &mut EditedChunk,
        mut part: Range<usize>,
        editor: &mut impl MessageEditor,
    ) -> Result<(), ScanError> {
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
        match (std::mem::take(&mut self.state), self.open.as_mut()) {
            (ScanState::InKey, Some(open)) => open.next = Some(open.spot.member(token)),
            (ScanState::Holding(spot), _) => {
                let raw = std::str::from_utf8(token).map_err(|_| ScanError::Malformed)?;
                match editor.edit(spot, raw)? {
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

//! Parses YAML with a port of libyaml, the library that Kong uses, and returns the same kind of
//! events as the parser for standard YAML.
//!
//! libyaml accepts more than the standard does. For example, it doesn't check the indentation
//! within brackets and quotes, and needs no space before a comment.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::Cursor;
use std::panic::{AssertUnwindSafe, catch_unwind};

use libyaml_safer::{Encoding, EventData, Mark, Parser, ScalarStyle as Style};
use saphyr_parser::{Event, ScalarStyle, Tag};

use super::{MAX_DEPTH, Place, SyntaxError, TOO_DEEP, UNKNOWN_ANCHOR};

/// What `!!` stands for in a tag such as `!!str`.
const STANDARD_TAGS: &str = "tag:yaml.org,2002:";

pub struct LibyamlParser {
    parser: Parser<Cursor<String>>,
    /// The numbers of anchors by their names. They start at one, as zero means no anchor.
    anchors: HashMap<String, usize>,
    depth: usize,
}

impl LibyamlParser {
    /// Returns `None` for a text that declares tags of its own. libyaml needs quadratic time for
    /// many such declarations, and configurations have no use for them.
    pub fn new(text: &str) -> Option<Self> {
        if text.contains("%TAG") {
            return None;
        }

        // The port panics if the text ends within a line of a block or after a backslash.
        let line_break = if text.ends_with('\n') { "" } else { "\n" };
        let mut parser = Parser::new();
        parser.set_input(Cursor::new([text, line_break].concat()));
        parser.set_encoding(Encoding::Utf8);

        Some(Self {
            parser,
            anchors: HashMap::new(),
            depth: 0,
        })
    }

    /// Returns the next event, or libyaml's description of the problem. Don't call it again after
    /// an error.
    pub fn next_event(&mut self) -> Result<(Event<'static>, Place), SyntaxError> {
        // The port also panics at a tag that a comma follows, as in `[!a, b]`.
        let parsed = catch_unwind(AssertUnwindSafe(|| self.parser.parse()))
            .map_err(|_| syntax_error("did not find expected whitespace or line break", None))?;
        let parsed = parsed.map_err(|error| syntax_error(error.problem(), error.problem_mark()))?;

        let start = parsed.start_mark;
        match self.convert(parsed.data) {
            Ok(event) => Ok((event, place_of(start))),
            Err(problem) => Err(syntax_error(problem, Some(start))),
        }
    }

    fn convert(&mut self, data: EventData) -> Result<Event<'static>, &'static str> {
        Ok(match data {
            EventData::StreamStart { .. } => Event::StreamStart,
            EventData::StreamEnd => Event::StreamEnd,
            EventData::DocumentStart { implicit, .. } => Event::DocumentStart(!implicit),
            EventData::DocumentEnd { .. } => Event::DocumentEnd,
            EventData::Alias { anchor } => {
                Event::Alias(*self.anchors.get(&anchor).ok_or(UNKNOWN_ANCHOR)?)
            }
            EventData::Scalar {
                anchor,
                tag,
                value,
                style,
                ..
            } => Event::Scalar(
                value.into(),
                scalar_style(style),
                self.number(anchor),
                tag.map(|tag| Cow::Owned(split_tag(&tag))),
            ),
            EventData::SequenceStart { anchor, .. } => {
                self.descend()?;
                Event::SequenceStart(self.number(anchor), None)
            }
            EventData::MappingStart { anchor, .. } => {
                self.descend()?;
                Event::MappingStart(self.number(anchor), None)
            }
            EventData::SequenceEnd => {
                self.depth -= 1;
                Event::SequenceEnd
            }
            EventData::MappingEnd => {
                self.depth -= 1;
                Event::MappingEnd
            }
        })
    }

    /// Enters a list or a mapping. The time that libyaml needs for a token grows with the depth.
    fn descend(&mut self) -> Result<(), &'static str> {
        if self.depth > MAX_DEPTH {
            return Err(TOO_DEEP);
        }
        self.depth += 1;
        Ok(())
    }

    fn number(&mut self, anchor: Option<String>) -> usize {
        let unused = self.anchors.len() + 1;
        anchor.map_or(0, |name| *self.anchors.entry(name).or_insert(unused))
    }
}

fn syntax_error(problem: &str, stopped: Option<Mark>) -> SyntaxError {
    SyntaxError {
        problem: problem.to_owned(),
        understood: None,
        stopped: stopped.map(place_of),
    }
}

fn place_of(mark: Mark) -> Place {
    (mark.line as usize + 1, mark.column as usize + 1)
}

fn scalar_style(style: Style) -> ScalarStyle {
    match style {
        Style::SingleQuoted => ScalarStyle::SingleQuoted,
        Style::DoubleQuoted => ScalarStyle::DoubleQuoted,
        Style::Literal => ScalarStyle::Literal,
        Style::Folded => ScalarStyle::Folded,
        _ => ScalarStyle::Plain,
    }
}

fn split_tag(tag: &str) -> Tag {
    let (handle, suffix) = match tag.strip_prefix(STANDARD_TAGS) {
        Some(suffix) => (STANDARD_TAGS, suffix),
        None => ("!", tag.trim_start_matches('!')),
    };
    Tag {
        handle: handle.to_owned(),
        suffix: suffix.to_owned(),
    }
}

//! The events of a YAML text, from the parser for standard YAML or from libyaml.

use saphyr_parser::{Event, Parser, StrInput};

use super::Place;
use super::libyaml::LibyamlParser;

/// Why a parser rejects a text.
#[derive(Debug)]
pub struct SyntaxError {
    /// In the words of that parser.
    pub problem: String,
    /// The last valid element, if the parser has read further than the events that it returned.
    pub understood: Option<Place>,
    /// Where the parser has stopped, if that is known.
    pub stopped: Option<Place>,
}

/// Iterates over events and their places. It ends after the first error.
pub struct Events<'a> {
    text: &'a str,
    parser: Option<AnyParser<'a>>,
}

enum AnyParser<'a> {
    Standard(Box<Parser<'a, StrInput<'a>>>),
    Libyaml(Box<LibyamlParser>),
}

impl<'a> Events<'a> {
    /// The events from which [`parse`](super::parse) builds its value. This reads the text twice.
    pub fn new(text: &'a str) -> Self {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        if Parser::new_from_str(text).all(|event| event.is_ok()) {
            return Self::standard(text);
        }
        Self::libyaml(text).unwrap_or_else(|| Self::standard(text))
    }

    pub(super) fn standard(text: &'a str) -> Self {
        let parser = Some(AnyParser::Standard(Box::new(Parser::new_from_str(text))));
        Self { text, parser }
    }

    pub(super) fn libyaml(text: &'a str) -> Option<Self> {
        let parser = Some(AnyParser::Libyaml(Box::new(LibyamlParser::new(text)?)));
        Some(Self { text, parser })
    }
}

impl<'a> Iterator for Events<'a> {
    type Item = Result<(Event<'a>, Place), SyntaxError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next: Self::Item = match self.parser.as_mut()? {
            AnyParser::Standard(parser) => match parser.next()? {
                Ok((event, span)) => Ok((event, (span.start.line(), span.start.col() + 1))),
                Err(error) => Err(SyntaxError {
                    problem: error.info().to_owned(),
                    understood: Some(last_understood(self.text, error.marker().index())),
                    stopped: Some((error.marker().line(), error.marker().col() + 1)),
                }),
            },
            AnyParser::Libyaml(parser) => parser.next_event(),
        };

        if matches!(next, Err(_) | Ok((Event::StreamEnd, _))) {
            self.parser = None;
        }
        Some(next)
    }
}

/// The position of the last valid element before this number of characters. The parser reads ahead
/// and reports an error before it returns the preceding elements.
fn last_understood(text: &str, characters: usize) -> Place {
    let end = text
        .char_indices()
        .nth(characters)
        .map_or(text.len(), |(at, _)| at);
    let mut place = (1, 1);
    for (event, span) in Parser::new_from_str(&text[..end]).map_while(Result::ok) {
        if !matches!(
            event,
            Event::SequenceEnd | Event::MappingEnd | Event::DocumentEnd | Event::StreamEnd
        ) {
            place = (span.start.line(), span.start.col() + 1);
        }
    }
    place
}

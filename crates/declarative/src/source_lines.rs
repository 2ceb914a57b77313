//! Finds the line of each part of a document. Only used for errors, so that valid documents cost
//! nothing.

use std::collections::HashMap;

use saphyr_parser::Event;
use troop_base::yaml::Events;

/// A value, its children, and its line, starting at one. For a field, this is the line of its name.
#[derive(Debug, Default)]
pub struct SourceLine {
    line: usize,
    fields: HashMap<String, SourceLine>,
    items: Vec<SourceLine>,
}

impl SourceLine {
    /// Parses a document that is already known to be valid.
    pub fn of(text: &str, json: bool) -> Self {
        if json {
            return Json {
                text,
                at: 0,
                line: 1,
            }
            .value();
        }
        let mut yaml = Yaml(Events::new(text));
        loop {
            match yaml.next() {
                Some((Event::DocumentStart(_), _)) => break,
                Some(_) => {}
                None => return Self::default(),
            }
        }
        yaml.next()
            .map_or_else(Self::default, |(event, line)| yaml.value(event, line))
    }

    /// The line of the value at this path, or of its last existing part. The rest may come from
    /// defaults, aliases or merges.
    pub fn line<'a>(&self, steps: impl IntoIterator<Item = &'a str>) -> usize {
        let mut source_line = self;
        for step in steps {
            let found = source_line.fields.get(step).or_else(|| {
                let number = step.parse::<usize>().ok()?;
                source_line.items.get(number.checked_sub(1)?)
            });
            match found {
                Some(next) => source_line = next,
                None => break,
            }
        }
        source_line.line
    }

    /// If a name is set twice, YAML lists are merged, as in `troop_base::yaml`. Otherwise, the last
    /// value is used.
    fn put(&mut self, name: String, value: Self, joined: bool) {
        match self.fields.get_mut(&name) {
            Some(first) if joined && !first.items.is_empty() => first.items.extend(value.items),
            _ => drop(self.fields.insert(name, value)),
        }
    }
}

struct Yaml<'a>(Events<'a>);

impl<'a> Yaml<'a> {
    fn next(&mut self) -> Option<(Event<'a>, usize)> {
        let (event, (line, _)) = self.0.next()?.ok()?;
        Some((event, line))
    }

    /// Does not follow aliases: their content has the line of the alias. The depth is limited, as
    /// the document was already parsed.
    fn value(&mut self, event: Event<'a>, line: usize) -> SourceLine {
        let mut source_line = SourceLine {
            line,
            ..SourceLine::default()
        };
        match event {
            Event::SequenceStart(..) => {
                while let Some((event, line)) = self
                    .next()
                    .filter(|(event, _)| !matches!(event, Event::SequenceEnd))
                {
                    source_line.items.push(self.value(event, line));
                }
            }
            Event::MappingStart(..) => {
                while let Some((event, line)) = self
                    .next()
                    .filter(|(event, _)| !matches!(event, Event::MappingEnd))
                {
                    let name = match event {
                        Event::Scalar(text, ..) => text.into_owned(),
                        event => {
                            self.value(event, line);
                            String::new()
                        }
                    };
                    let Some((event, _)) = self.next() else { break };
                    let value = self.value(event, line);
                    source_line.put(name, value, true);
                }
            }
            _ => {}
        }
        source_line
    }
}

/// Scans a text that is known to be valid JSON.
struct Json<'a> {
    text: &'a str,
    at: usize,
    line: usize,
}

impl Json<'_> {
    /// The next byte that is neither whitespace nor a separator.
    fn peek(&mut self) -> Option<u8> {
        while let Some(byte) = self
            .text
            .as_bytes()
            .get(self.at)
            .filter(|byte| b" \t\r\n,:".contains(byte))
        {
            self.line += usize::from(*byte == b'\n');
            self.at += 1;
        }
        self.text.as_bytes().get(self.at).copied()
    }

    fn value(&mut self) -> SourceLine {
        let first = self.peek();
        let mut source_line = SourceLine {
            line: self.line,
            ..SourceLine::default()
        };
        match first {
            Some(b'{') => {
                self.at += 1;
                while self.peek().is_some_and(|byte| byte != b'}') {
                    let line = self.line;
                    let name = serde_json::from_str(self.string()).unwrap_or_default();
                    let value = SourceLine {
                        line,
                        ..self.value()
                    };
                    source_line.put(name, value, false);
                }
                self.at += 1;
            }
            Some(b'[') => {
                self.at += 1;
                while self.peek().is_some_and(|byte| byte != b']') {
                    source_line.items.push(self.value());
                }
                self.at += 1;
            }
            Some(b'"') => {
                self.string();
            }
            _ => {
                let rest = &self.text.as_bytes()[self.at..];
                self.at += rest
                    .iter()
                    .position(|byte| b",]} \t\r\n".contains(byte))
                    .unwrap_or(rest.len());
            }
        }
        source_line
    }

    /// A string, including quotes.
    fn string(&mut self) -> &str {
        let (begin, bytes) = (self.at, self.text.as_bytes());
        self.at += 1;
        while let Some(byte) = bytes.get(self.at).filter(|byte| **byte != b'"') {
            self.at += if *byte == b'\\' { 2 } else { 1 };
        }
        self.at = (self.at + 1).min(bytes.len());
        &self.text[begin..self.at]
    }
}

#[cfg(test)]
mod tests {
    use super::SourceLine;

    #[test]
    fn places_of_yaml() {
        let text = "a: &x\n- name: 1\n\n- {name: 2,\n   b: 3}\nc: *x\na:\n- d\n\"e\": |\n  one\n  \
            two\nf: 5\n";
        let source_line = SourceLine::of(text, false);
        assert_eq!(
            [
                "a", "a/1", "a/2", "a/2/b", "a/3", "a/2/none", "c", "c/1", "e", "f"
            ]
            .map(|steps| source_line.line(steps.split('/'))),
            [1, 2, 4, 5, 8, 4, 6, 6, 9, 12]
        );
        assert_eq!(SourceLine::of("", false).line(["a"]), 0);
    }

    #[test]
    fn places_of_yaml_that_only_libyaml_accepts() {
        let source_line = SourceLine::of("a: [\n1,\n2\n]\nb: 3\n", false);
        assert_eq!(source_line.line(["a", "2"]), 3);
        assert_eq!(source_line.line(["b"]), 5);
    }

    #[test]
    fn places_of_json() {
        let text = "{\n  \"a\\\"b\": [1, \"x,]\",\n   {\"c\": true,\n \"d\":\n {}}],\n\"e\": \
            [[\n]], \"f\": -1.5e3}";
        let source_line = SourceLine::of(text, true);
        assert_eq!(
            ["a\"b", "a\"b/2", "a\"b/3", "a\"b/3/d", "e", "e/1", "f"]
                .map(|steps| source_line.line(steps.split('/'))),
            [2, 2, 3, 4, 6, 6, 7]
        );
        assert_eq!(SourceLine::of("[]", true).line(["1"]), 1);
    }
}

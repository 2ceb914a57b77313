//! Parses YAML to a JSON value. Only reads the first document, follows aliases and merges, and
//! merges or replaces repeated keys.
//!
//! A text is valid if it has the syntax of YAML 1.2, or if libyaml reads it, as Kong then does.

mod events;
mod libyaml;
pub mod scalar;

use std::cmp::Ordering;
use std::collections::HashMap;

use saphyr_parser::{Event, ScalarStyle, Tag};
use serde_json::{Map, Value};

pub use events::{Events, SyntaxError};

/// A line and a column, both starting at one.
pub type Place = (usize, usize);

/// Maximum nesting depth.
const MAX_DEPTH: usize = 100;
/// Maximum memory that aliases may add to a document, in bytes.
const MAX_COPIED: usize = 32 << 20;
/// How many keys that are set twice are listed.
const MAX_WARNINGS: usize = 100;
const SECOND_DOCUMENT: &str = "a second YAML document starts here; merge it into the first one";
const TOO_DEEP: &str = "the document is nested too deeply";
const UNKNOWN_ANCHOR: &str = "invalid reference";

/// The parsed document and its warnings.
pub struct LoadedYaml {
    pub value: Value,
    pub warnings: Vec<String>,
    /// Where another document starts, which was not read. Empty ones don't count.
    pub unread: Option<YamlError>,
    /// Where a key is first set again, so that its earlier value is lost.
    pub overwritten: Option<YamlError>,
}

/// Why YAML is invalid: `line:column: problem`. The position is that of the last valid
/// element.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}:{column}: {problem}")]
pub struct YamlError {
    pub line: usize,
    pub column: usize,
    /// Line to show to people: the one with the mistake, where that is known.
    pub found: usize,
    pub problem: String,
    /// What the text shows to be the cause.
    cause: Option<&'static str>,
}

impl YamlError {
    /// How to correct a common mistake.
    pub fn hint(&self) -> Option<&'static str> {
        self.cause
    }
}

/// Parses the first document of a text, with at most so many mappings and values.
pub fn parse(text: &str, mappings: usize, values: usize) -> Result<LoadedYaml, YamlError> {
    parse_with(text, mappings, values, scalar::plain)
}

/// Gives a scalar without quotes and tag its value. Versions of YAML differ in this.
pub type PlainScalars = fn(&str) -> Value;

/// Like [`parse`], for any version of YAML.
pub fn parse_with(
    text: &str,
    mappings: usize,
    values: usize,
    plain: PlainScalars,
) -> Result<LoadedYaml, YamlError> {
    parse_within(text, &mut YamlAllowance::new(mappings, values), plain)
}

/// What is left of the limits that several documents share.
#[derive(Clone, Copy, Debug)]
pub struct YamlAllowance {
    mappings: usize,
    values: usize,
    /// Memory added by aliases so far, in bytes.
    copied: usize,
}

impl YamlAllowance {
    pub fn new(mappings: usize, values: usize) -> Self {
        Self {
            mappings,
            values,
            copied: 0,
        }
    }

    /// Whether one of the limits has been reached.
    pub fn is_spent(&self) -> bool {
        self.mappings == 0 || self.values == 0 || self.copied > MAX_COPIED
    }
}

/// Like [`parse_with`], and takes what it has read from the allowance, even if the text is invalid.
pub fn parse_within(
    text: &str,
    allowance: &mut YamlAllowance,
    plain: PlainScalars,
) -> Result<LoadedYaml, YamlError> {
    let before = *allowance;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut read = |events| {
        let mut reader = Reader {
            text,
            events,
            plain,
            place: (1, 1),
            stopped: None,
            anchors: HashMap::new(),
            copied: before.copied,
            mappings: before.mappings,
            values: before.values,
            warnings: Vec::new(),
            overwritten: None,
        };
        let loaded = reader.document();

        // A text that both parsers read counts once.
        allowance.mappings = allowance.mappings.min(reader.mappings);
        allowance.values = allowance.values.min(reader.values);
        allowance.copied = allowance.copied.max(reader.copied);
        (loaded, reader.stopped)
    };

    // Only a mistake in the syntax is a reason to ask libyaml. The limits are the same for both.
    let (standard, stopped) = read(Events::standard(text));
    let Some((standard_line, _)) = stopped else {
        return standard;
    };
    let Some(events) = Events::libyaml(text) else {
        return standard;
    };

    let (by_libyaml, libyaml_stopped) = read(events);
    let (standard, by_libyaml) = match (standard, by_libyaml) {
        (Err(standard), Err(by_libyaml)) => (standard, by_libyaml),
        (_, loaded) => return loaded,
    };

    // Both reject the text. A parser that stops earlier has met something that the other accepts.
    let libyaml_line = libyaml_stopped.map_or(by_libyaml.line, |(line, _)| line);
    Err(match libyaml_line.cmp(&standard_line) {
        Ordering::Less => standard,
        Ordering::Greater => by_libyaml,
        // The message is libyaml's, as in Kong. The other parser knows better where a mistake such
        // as an unclosed quote begins.
        Ordering::Equal => YamlError {
            found: standard.found,
            ..by_libyaml
        },
    })
}

struct Reader<'a> {
    text: &'a str,
    events: Events<'a>,
    plain: PlainScalars,
    /// The place of the last event.
    place: Place,
    /// Where the parser has found a mistake in the syntax.
    stopped: Option<Place>,
    anchors: HashMap<usize, Value>,
    /// Memory added by aliases so far, in bytes.
    copied: usize,
    /// Remaining number of allowed mappings.
    mappings: usize,
    /// Remaining number of allowed values.
    values: usize,
    warnings: Vec<String>,
    overwritten: Option<YamlError>,
}

impl<'a> Reader<'a> {
    fn document(&mut self) -> Result<LoadedYaml, YamlError> {
        let value = loop {
            match self.next()? {
                Event::StreamEnd => break Value::Null,
                Event::DocumentStart(_) => {
                    let event = self.next()?;
                    break self.value(event, 0)?;
                }
                _ => {}
            }
        };

        Ok(LoadedYaml {
            value,
            unread: self.next_document()?,
            warnings: std::mem::take(&mut self.warnings),
            overwritten: self.overwritten.take(),
        })
    }

    fn next(&mut self) -> Result<Event<'a>, YamlError> {
        match self.events.next() {
            Some(Ok((event, place))) => {
                self.place = place;
                Ok(event)
            }
            Some(Err(error)) => Err(self.syntax_error(error)),
            None => Ok(Event::StreamEnd),
        }
    }

    /// Adds what the text shows to be the cause of the error.
    fn syntax_error(&mut self, error: SyntaxError) -> YamlError {
        self.place = self.place.max(error.understood.unwrap_or_default());
        self.stopped = error.stopped;

        let (first_line, _) = self.place;
        let (last_line, _) = error.stopped.unwrap_or(self.place);
        let (line, cause) = pasted_mistake(self.text, first_line, last_line).unzip();
        let found = line.or_else(|| indented_with_tab(self.text, first_line));

        YamlError {
            found: found.unwrap_or(first_line),
            cause: cause.or_else(|| misplaced_character(self.text, error.stopped?)),
            ..self.error(error.problem)
        }
    }

    /// Finds the next document that isn't empty.
    fn next_document(&mut self) -> Result<Option<YamlError>, YamlError> {
        loop {
            match self.next()? {
                Event::StreamEnd => return Ok(None),
                Event::DocumentStart(_) | Event::DocumentEnd => {}
                Event::Scalar(text, style, _, None) if scalar(&text, style, None).is_null() => {}
                _ => return Ok(Some(self.error(SECOND_DOCUMENT))),
            }
        }
    }

    fn error(&self, problem: impl Into<String>) -> YamlError {
        YamlError {
            line: self.place.0,
            column: self.place.1,
            found: self.place.0,
            problem: problem.into(),
            cause: None,
        }
    }

    fn warn(&mut self, warning: String) {
        match self.warnings.len() {
            ..MAX_WARNINGS => self.warnings.push(warning),
            MAX_WARNINGS => self
                .warnings
                .push("more keys are set twice and not listed".to_owned()),
            _ => {}
        }
    }

    fn value(&mut self, event: Event<'a>, depth: usize) -> Result<Value, YamlError> {
        if depth > MAX_DEPTH {
            return Err(self.error(TOO_DEEP));
        }
        self.values = self
            .values
            .checked_sub(1)
            .ok_or_else(|| self.error("the document has too many values"))?;
        let (value, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => (
                scalar_with(&text, style, tag.as_deref(), self.plain),
                anchor,
            ),
            Event::SequenceStart(anchor, _) => {
                let mut list = Vec::new();
                loop {
                    match self.next()? {
                        Event::SequenceEnd => break,
                        event => list.push(self.value(event, depth + 1)?),
                    }
                }
                (Value::Array(list), anchor)
            }
            Event::MappingStart(anchor, _) => (Value::Object(self.table(depth)?), anchor),
            Event::Alias(id) => {
                let Some(value) = self.anchors.get(&id) else {
                    return Err(self.error(UNKNOWN_ANCHOR));
                };
                let copied = copy(value, &mut self.copied);
                return copied.ok_or_else(|| self.error(TOO_MUCH));
            }
            _ => return Err(self.error("did not find expected node content")),
        };
        if anchor != 0 {
            let kept = copy(&value, &mut self.copied).ok_or_else(|| self.error(TOO_MUCH))?;
            self.anchors.insert(anchor, kept);
        }
        Ok(value)
    }

    fn table(&mut self, depth: usize) -> Result<Map<String, Value>, YamlError> {
        self.mappings = self
            .mappings
            .checked_sub(1)
            .ok_or_else(|| self.error("the document has too many mappings"))?;
        let mut table = Map::new();
        let mut merged = Map::new();
        loop {
            let (key, plain) = match self.next()? {
                Event::MappingEnd => break,
                Event::Scalar(text, style, _, _) => {
                    (text.into_owned(), style == ScalarStyle::Plain)
                }
                // objects or lists as keys would be converted to text, which doubles its size with
                // each nesting level
                event => match self.value(event, depth + 1)? {
                    Value::String(key) => (key, false),
                    Value::Array(_) | Value::Object(_) => {
                        return Err(self.error(
                            "keys must be strings; a value with {{ }} is a template that was not \
                             filled in, or needs quotes",
                        ));
                    }
                    key => (key.to_string(), false),
                },
            };
            let line = self.place.0;
            // valid YAML, but meant as indentation or as a comment
            if plain
                && ["\u{a0}", "// ", "/* "]
                    .iter()
                    .any(|start| key.starts_with(start))
            {
                let cause = pasted_mistake(self.text, line, line).map(|(_, cause)| cause);
                return Err(YamlError {
                    cause,
                    ..self.error("did not find expected key")
                });
            }
            let event = self.next()?;
            let value = self.value(event, depth + 1)?;
            if plain && key == "<<" {
                merge(&mut merged, value);
                continue;
            }
            match (table.get_mut(&key), value) {
                (Some(Value::Array(first)), Value::Array(second)) => {
                    self.warn(format!(
                        "line {line}: '{key}' is set twice; its lists are merged"
                    ));
                    first.extend(second);
                }
                (Some(slot), value) => {
                    if self.overwritten.is_none() && !slot.is_null() && *slot != value {
                        let problem = format!(
                            "'{key}' is set twice; remove one, or add a dash if an item of a list \
                             starts here"
                        );
                        self.overwritten = Some(YamlError {
                            found: line,
                            ..self.error(problem)
                        });
                    }
                    self.warn(format!(
                        "line {line}: '{key}' is set twice; the last value is used"
                    ));
                    *slot = value;
                }
                (None, value) => {
                    table.insert(key, value);
                }
            }
        }
        for (key, value) in merged {
            table.entry(key).or_insert(value);
        }
        Ok(table)
    }
}

/// `<<`: adds missing fields from one or several other objects.
fn merge(into: &mut Map<String, Value>, value: Value) {
    match value {
        Value::Object(table) => {
            for (key, value) in table {
                into.entry(key).or_insert(value);
            }
        }
        Value::Array(list) => list.into_iter().for_each(|value| merge(into, value)),
        _ => {}
    }
}

pub fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Value {
    scalar_with(text, style, tag, scalar::plain)
}

fn scalar_with(text: &str, style: ScalarStyle, tag: Option<&Tag>, plain: PlainScalars) -> Value {
    let is_text = tag.is_some_and(|tag| tag.suffix == "str" || tag.handle == "!");
    if style == ScalarStyle::Plain && !is_text {
        plain(text)
    } else {
        Value::String(text.to_owned())
    }
}

const TOO_MUCH: &str = "the document's aliases expand to too much data";

/// A copy, unless it exceeds the remaining memory. Stops at the limit.
fn copy(value: &Value, copied: &mut usize) -> Option<Value> {
    *copied += size_of::<Value>();
    if let Value::String(text) = value {
        *copied += text.len();
    }
    if *copied > MAX_COPIED {
        return None;
    }
    Some(match value {
        Value::Array(list) => Value::Array(
            list.iter()
                .map(|item| copy(item, copied))
                .collect::<Option<_>>()?,
        ),
        Value::Object(table) => {
            let mut fields = Map::new();
            for (key, value) in table {
                *copied += size_of::<String>() + key.len();
                fields.insert(key.clone(), copy(value, copied)?);
            }
            Value::Object(fields)
        }
        other => other.clone(),
    })
}

/// A usual mistake in text from web pages, chats and editors, with its line. Only looks between
/// these lines and just before them, as the same is valid within a string.
fn pasted_mistake(text: &str, from: usize, to: usize) -> Option<(usize, &'static str)> {
    let mut lines = text
        .lines()
        .zip(1..=to.max(from))
        .skip(from.min(to).saturating_sub(2));
    lines.find_map(|(line, number)| {
        let content = line.trim_start_matches([' ', '\t', '-']);
        let before_comment = content.split_once(" //").or(content.split_once(" /*"));
        let cause = if line.starts_with("```") {
            "remove the Markdown fence (```) around the text"
        } else if content.starts_with('\u{a0}') || content.contains(":\u{a0}") {
            "this line has a no-break space (U+00A0); replace it with a plain space"
        } else if content.starts_with("//")
            || content.starts_with("/*")
            || before_comment
                .is_some_and(|(code, _)| code.trim_end().ends_with([',', '{', '[', '"']))
        {
            "remove the comment: JSON has none, and those of YAML start with #"
        } else {
            return None;
        };
        Some((number, cause))
    })
}

/// How to correct the character at which a parser has stopped, if it is a common mistake.
fn misplaced_character(text: &str, (line, column): Place) -> Option<&'static str> {
    let is_json = text.trim_start().starts_with('{');
    let line = text.lines().nth(line.checked_sub(1)?)?;

    match line.chars().nth(column.checked_sub(1)?)? {
        '\t' | '@' | '`' => {
            Some("indent with spaces, not tabs, and quote texts that begin with @ or `")
        }
        ':' if !is_json => Some("check the indentation, and quote strings that contain ': '"),
        _ => None,
    }
}

/// The line that is indented with a tab: the last one that was understood, or the next one with
/// content.
fn indented_with_tab(text: &str, understood: usize) -> Option<usize> {
    let lines = text.lines().enumerate().skip(understood.saturating_sub(1));
    let mut near = lines
        .filter(|(_, line)| !line.trim().is_empty() && !line.trim_start().starts_with('#'))
        .take(2);
    near.find(|(_, line)| line.trim_start_matches(' ').starts_with('\t'))
        .map(|(at, _)| at + 1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn value(text: &str) -> Value {
        parse(text, 1_000, usize::MAX)
            .map(|loaded| loaded.value)
            .expect("YAML")
    }

    fn refused(text: &str) -> String {
        parse(text, 1_000, usize::MAX)
            .map(|loaded| loaded.value)
            .expect_err("no YAML")
            .to_string()
    }

    #[test]
    fn a_second_document_is_reported_unless_it_is_empty() {
        let line = |text: &str| {
            let loaded = parse(text, 1_000, usize::MAX).expect("YAML");
            loaded.unread.map(|unread| unread.found)
        };
        assert_eq!(line("a: 1\n---\nb: 2\n"), Some(3));
        assert_eq!(line("a: 1\n---\n---\nb: 2\n"), Some(4));
        assert_eq!(line("---\na: 1\n---\n# nothing\n---\n"), None);
        assert_eq!(line("a: 1\n...\n"), None);
    }

    #[test]
    fn documents() {
        let text = "_format_version: '3.0'\nservices:\n- &a\n  name: s\n  retries: 3\n- <<: *a\n  \
            name: \"yes\"\n---\nignored: 1\n";
        let services = json!([{"name": "s", "retries": 3}, {"name": "yes", "retries": 3}]);
        assert_eq!(
            value(text),
            json!({"_format_version": "3.0", "services": services})
        );
        assert_eq!(
            value("\u{feff}a: {b: [1, yes, ~]}"),
            json!({"a": {"b": [1, true, null]}})
        );
        assert_eq!(value(""), Value::Null);
        assert_eq!(value("hello"), json!("hello"));
        assert_eq!(value("a: &a x\n*a : 1\n"), json!({"a": "x", "x": 1}));
        assert_eq!(
            value("a: |\n  one\n  two\nb: !!str 5\n"),
            json!({"a": "one\ntwo\n", "b": "5"})
        );
    }

    #[test]
    fn what_only_libyaml_accepts_is_read() {
        let paths = json!([{"paths": ["/a", "/b"]}]);
        for text in [
            "- paths: [\n    \"/a\",\n    \"/b\"\n  ]\n",
            "- paths: [\n  /a,\n/b]\n",
            "- paths: [\n\t\"/a\",\n\t\"/b\"]\n",
            "- paths: [\"/a\", \"/b\"]# note\n",
            "- paths:\n  - \"/a\"# note\n  - /b",
        ] {
            assert_eq!(value(text), paths, "{text:?}");
        }
        assert_eq!(value("a: \"one\ntwo\"\n"), json!({"a": "one two"}));
    }

    #[test]
    fn what_only_the_standard_accepts_is_read() {
        for (text, expected) in [
            ("a: 1\n\t\nb: 2\n", json!({"a": 1, "b": 2})),
            ("code: |\n  \treturn\n", json!({"code": "\treturn\n"})),
            ("-\tGET\n", json!(["GET"])),
            ("allow: [::1]\n", json!({"allow": ["::1"]})),
            ("config: {limit:}\n", json!({"config": {"limit": null}})),
        ] {
            assert_eq!(value(text), expected, "{text:?}");

            let mut by_libyaml = Events::libyaml(text).expect("it declares no tags");
            assert!(by_libyaml.any(|event| event.is_err()), "{text:?}");
        }
    }

    #[test]
    fn a_mistake_after_what_only_the_standard_accepts_is_the_one_reported() {
        let error = parse("allow: [::1]\nb: 1\nc: @d\n", 10, 10)
            .err()
            .expect("an error");
        assert_eq!(error.found, 3);
        assert!(
            error
                .hint()
                .is_some_and(|hint| hint.contains("begin with @"))
        );
    }

    #[test]
    fn an_unclosed_quote_is_found_on_its_line() {
        let error = parse("a: 1\nb: \"one\n  two\n  c: \"three\"\n", 10, 10)
            .err()
            .expect("an error");
        assert_eq!(
            (error.found, &*error.problem),
            (2, "did not find expected key")
        );
    }

    /// Only libyaml accepts this line, so it reads all of a text that starts with it.
    const FOR_LIBYAML: &str = "first: []# note\n";

    #[test]
    fn both_parsers_give_the_same_values() {
        for text in [
            "a: &a {b: yes, c: '1'}\nd: {<<: *a, e: 017}\n",
            "a: &a 1\nb: &a 2\nc: *a\n",
            "a: !!str 5\nb: !own 6\nc: !!int 7\nd:\n",
            "a: [1]\na: [2]\n",
            "a: >-\n  one\n  two\nb: |\n  no line break follows",
        ] {
            let mut expected = value(text);
            expected["first"] = json!([]);
            assert_eq!(value(&format!("{FOR_LIBYAML}{text}")), expected, "{text:?}");
        }
    }

    #[test]
    fn a_mistake_after_what_only_libyaml_accepts_is_the_one_reported() {
        for (text, expected) in [
            ("a: 1\nb: [1, 2", "3:8: did not find expected ',' or ']'"),
            ("a: 1\nb: *c\n", "3:1: invalid reference"),
            ("a: 1\nb: \"\\", "3:1: found unexpected end of stream"),
            (
                "a: 1\nb: [!c, d]\n",
                "3:4: did not find expected whitespace or line break",
            ),
        ] {
            assert_eq!(refused(&format!("{FOR_LIBYAML}{text}")), expected);
        }
    }

    #[test]
    fn the_limits_also_apply_to_libyaml() {
        let deep = format!("{FOR_LIBYAML}a: {}", "[".repeat(100_000));
        assert!(refused(&deep).ends_with(TOO_DEEP));
        assert!(Events::new(&deep).any(|event| event.is_err()));

        let many = format!("{FOR_LIBYAML}a:\n{}", "- b: 1\n".repeat(1_000));
        assert!(refused(&many).ends_with("too many mappings"));

        let (long, aliases) = ("x".repeat(1 << 20), "*a, ".repeat(100));
        let copies = format!("{FOR_LIBYAML}a: &a {long}\nb: [{aliases}]");
        assert!(refused(&copies).ends_with(TOO_MUCH));
    }

    #[test]
    fn keys_that_stand_twice() {
        let loaded = parse(
            "plugins: [1]\nplugins: [2]\nx:\n  a: 1\n  l: [3]\n  a: 2\n  l: [4]\n",
            2,
            usize::MAX,
        )
        .expect("YAML");
        assert_eq!(
            loaded.value,
            json!({"plugins": [1, 2], "x": {"a": 2, "l": [3, 4]}})
        );
        let expected = [
            "line 2: 'plugins' is set twice; its lists are merged",
            "line 6: 'a' is set twice; the last value is used",
            "line 7: 'l' is set twice; its lists are merged",
        ];
        assert_eq!(loaded.warnings, expected);
    }

    #[test]
    fn problems_and_their_places() {
        assert_eq!(refused("a: [1, 2"), "1:8: did not find expected ',' or ']'");
        assert_eq!(refused("a: [1"), "1:5: did not find expected ',' or ']'");
        assert_eq!(
            refused("_format_version: '3.0'\n\tservices: []\n"),
            "1:18: found character that cannot start any token"
        );
        assert!(refused("a: *b").ends_with("invalid reference"));
    }

    #[test]
    fn common_mistakes_have_hints() {
        let hint = |text| parse(text, 10, 10).err().expect("an error").hint();
        assert!(hint("a: @b").is_some_and(|hint| hint.contains("begin with @")));
        assert!(hint("a: b: c").is_some_and(|hint| hint.contains("indentation")));
        assert_eq!(hint("a: [1"), None);
    }

    #[test]
    fn values_and_warnings_are_limited() {
        assert!(parse("[1, 2]", 0, 3).is_ok());
        assert_eq!(
            parse("[1, 2, 3]", 0, 3)
                .err()
                .map(|error| error.problem)
                .as_deref(),
            Some("the document has too many values")
        );
        assert_eq!(
            parse(&"a: 1\n".repeat(1_000), 1, 1_001).map(|loaded| loaded.warnings.len()),
            Ok(MAX_WARNINGS + 1)
        );
    }

    #[test]
    fn tabs_are_found_on_their_line() {
        for (text, line) in [
            ("_format_version: '3.0'\n\tservices: []\n", 2),
            ("services:\n- name: a\n\thost: a\n", 3),
            ("services:\n- name: a\n  host: a\n\n\t- name: b\n", 5),
            ("services:\n\t- name: a\n", 2),
        ] {
            let error = parse(text, 10, 100)
                .map(|loaded| loaded.value)
                .expect_err("no YAML");
            assert_eq!(error.found, line, "{text:?}: {error}");
        }
    }

    #[test]
    fn bombs() {
        let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for n in 1..9 {
            let alias = vec![format!("*a{}", n - 1); 10].join(", ");
            text.push_str(&format!("a{n}: &a{n} [{alias}]\n"));
        }
        assert!(refused(&text).ends_with("aliases expand to too much data"));
        // long texts, and anchors around anchors
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), "*a, ".repeat(100));
        assert!(refused(&long).ends_with("aliases expand to too much data"));
        let nested = (0..90).map(|n| format!("&a{n} [")).collect::<String>()
            + &"x,".repeat(100_000)
            + &"]".repeat(90);
        assert!(refused(&nested).ends_with("aliases expand to too much data"));
        assert!(refused(&"- a: 1\n".repeat(1_001)).ends_with("too many mappings"));
        let keys = "{? ".repeat(60) + "a" + &": 1}".repeat(60);
        assert!(refused(&keys).contains("keys must be strings"));
        assert!(parse(&"[".repeat(5000), 1, usize::MAX).is_err());
    }
}

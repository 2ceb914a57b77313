//! The regular expressions in the paths and headers of routes.
//!
//! Kong's traditional router has PCRE's syntax, and the others have that of the crate `regex`. What
//! that crate accepts is matched by it, in linear time.

use regex::{Regex, bytes};
use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{Ast, GroupKind};

use crate::captures::Captures;
use crate::pcre;

/// Maximum number of backtracking steps: enough for a look-ahead at each character of a long path.
const MAX_STEPS: usize = 20_000;
/// Maximum compiled size of each linear part of a pattern that needs backtracking, in bytes.
const MAX_PART_SIZE: usize = 4 << 20;

#[derive(Clone, Debug)]
pub enum RouteRegex {
    Linear(Regex),
    /// Only for ASCII texts. With a class such as `\w`, it takes a fiftieth of the memory.
    Ascii(bytes::Regex),
    /// For look-around and backreferences.
    Backtracking(Box<fancy_regex::Regex>),
}

impl RouteRegex {
    /// Matches at the start of a path.
    pub fn of_path(pattern: &str) -> Option<Self> {
        Self::compile(pattern, |pattern| format!("^(?:{pattern})"))
    }

    /// The same for paths that are ASCII. `None` if the pattern may need Unicode even for those.
    pub fn of_ascii_path(pattern: &str) -> Option<Self> {
        // Without case, some other characters equal ASCII letters.
        let escapes = [r"\x", r"\u", r"\U"];
        if !pattern.is_ascii() || escapes.iter().any(|escape| pattern.contains(escape)) {
            return None;
        }

        let mut builder = bytes::RegexBuilder::new(&format!("^(?:{pattern})"));
        builder.unicode(false).build().ok().map(Self::Ascii)
    }

    /// Matches anywhere in a value, and ignores case.
    pub fn of_header(pattern: &str) -> Option<Self> {
        Self::compile(pattern, |pattern| format!("(?i){pattern}"))
    }

    pub fn is_valid(pattern: &str) -> bool {
        Self::compile(pattern, str::to_owned).is_some()
    }

    fn compile(pattern: &str, framed: fn(&str) -> String) -> Option<Self> {
        let translated = framed(&pcre::translate(pattern));
        match Regex::new(&framed(pattern)).or_else(|_| Regex::new(&translated)) {
            Ok(regex) => Some(Self::Linear(regex)),
            Err(regex::Error::CompiledTooBig(_)) => None,
            Err(_) => {
                let regex = fancy_regex::RegexBuilder::new(&translated)
                    .backtrack_limit(MAX_STEPS)
                    .delegate_size_limit(MAX_PART_SIZE)
                    .build();
                Some(Self::Backtracking(Box::new(regex.ok()?)))
            }
        }
    }

    /// `None` if it takes too many steps to decide.
    pub fn is_match(&self, text: &str) -> Option<bool> {
        match self {
            Self::Linear(regex) => Some(regex.is_match(text)),
            Self::Ascii(regex) => Some(regex.is_match(text.as_bytes())),
            Self::Backtracking(regex) => regex.is_match(text).ok(),
        }
    }

    /// `None` unless it is known to match.
    pub fn captures(&self, text: &str) -> Option<Captures> {
        Some(match self {
            Self::Linear(regex) => {
                let found = regex.captures(text)?;
                collect(regex.capture_names(), |at| Some(found.get(at)?.as_str()))
            }
            Self::Ascii(regex) => {
                let found = regex.captures(text.as_bytes())?;
                collect(regex.capture_names(), |at| text.get(found.get(at)?.range()))
            }
            Self::Backtracking(regex) => {
                let found = regex.captures(text).ok()??;
                let mut captures =
                    collect(regex.capture_names(), |at| Some(found.get(at)?.as_str()));
                // after `\K`, the match itself would start later
                captures.whole = text.get(..found.get(0)?.end()).map(str::to_owned);
                captures
            }
        })
    }
}

fn collect<'n, 't>(
    names: impl Iterator<Item = Option<&'n str>>,
    group: impl Fn(usize) -> Option<&'t str>,
) -> Captures {
    let mut captures = Captures {
        whole: group(0).map(str::to_owned),
        ..Captures::default()
    };
    for (at, name) in names.enumerate().skip(1) {
        let text = group(at);
        captures.numbered.push(text.map(str::to_owned));
        if let (Some(name), Some(text)) = (name, text) {
            captures.named.push((name.to_owned(), text.to_owned()));
        }
    }
    captures
}

/// Literal texts that all matches of a pattern contain, as far as they are easy to determine.
pub fn required_texts(pattern: &str) -> Vec<Box<str>> {
    /// Continues the last text, or starts another. Flags end the search, as they may ignore case.
    fn add(part: &Ast, texts: &mut Vec<String>) -> Option<()> {
        match part {
            Ast::Literal(literal) => texts.last_mut()?.push(literal.c),
            Ast::Concat(parts) => parts.asts.iter().try_for_each(|it| add(it, texts))?,
            Ast::Group(group) => match &group.kind {
                GroupKind::NonCapturing(flags) if !flags.items.is_empty() => {
                    texts.push(String::new());
                }
                _ => add(&group.ast, texts)?,
            },
            Ast::Flags(_) => return None,
            _ => texts.push(String::new()),
        }
        Some(())
    }

    let mut texts = vec![String::new()];
    if let Ok(parsed) = Parser::new().parse(pattern) {
        add(&parsed, &mut texts);
    }
    let texts = texts.into_iter().filter(|text| !text.is_empty());
    texts.map(String::into_boxed_str).collect()
}

/// A pattern of about the same compiled size in the syntax of `regex`.
pub(crate) fn of_same_size(pattern: &str) -> String {
    if Parser::new().parse(pattern).is_ok() {
        return pattern.to_owned();
    }
    let groups = ["(?=", "(?!", "(?<=", "(?<!", "(?>"].into_iter();
    groups.fold(pcre::translate(pattern), |pattern, group| {
        pattern.replace(group, "(?:")
    })
}

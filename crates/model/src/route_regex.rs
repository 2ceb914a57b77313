//! The regular expressions in the paths and headers of routes.
//!
//! Kong's traditional router has PCRE's syntax, and the others have that of the crate `regex`. What
//! that crate accepts is matched by it, in linear time.

use regex::{Regex, bytes};
use regex_syntax::ast::Ast;
use regex_syntax::ast::parse::Parser;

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

    /// The texts that all matches contain, if ASCII case is ignored.
    pub fn required_texts(&self) -> Vec<Box<str>> {
        let pattern = match self {
            Self::Linear(regex) => regex.as_str(),
            Self::Ascii(regex) => regex.as_str(),
            Self::Backtracking(_) => return Vec::new(),
        };
        RequiredTexts::of(pattern).into_list()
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
pub struct RequiredTexts {
    /// What all matches start with. It can be empty.
    pub prefix: String,
    /// What follows somewhere after the prefix, perhaps in another ASCII case.
    pub others: Vec<Box<str>>,
}

impl RequiredTexts {
    pub fn of(pattern: &str) -> Self {
        let mut texts = vec![String::new()];
        let parsed = Parser::new().parse(pattern).ok();
        if let Some(parsed) = parsed.or_else(|| parse_start(pattern)) {
            add_texts(&parsed, &mut false, &mut texts);
        }

        let prefix = texts.remove(0);
        let others = texts.into_iter().filter(|text| !text.is_empty());
        Self {
            prefix,
            others: others.map(String::into_boxed_str).collect(),
        }
    }

    /// All texts, including the prefix.
    pub fn into_list(mut self) -> Vec<Box<str>> {
        if !self.prefix.is_empty() {
            self.others.insert(0, self.prefix.into());
        }
        self.others
    }
}

/// Continues the last text, or starts another. After any flags, case may be ignored.
fn add_texts(part: &Ast, has_flags: &mut bool, texts: &mut Vec<String>) {
    match part {
        Ast::Literal(literal) if !*has_flags || has_only_ascii_cases(literal.c) => {
            if let Some(text) = texts.last_mut() {
                text.push(literal.c);
            }
        }
        Ast::Concat(parts) => {
            for part in &parts.asts {
                add_texts(part, has_flags, texts);
            }
        }
        Ast::Group(group) => {
            if group.flags().is_some_and(|flags| !flags.items.is_empty()) {
                *has_flags = true;
                texts.push(String::new());
            }
            add_texts(&group.ast, has_flags, texts);
        }
        _ => {
            *has_flags |= matches!(part, Ast::Flags(_));
            texts.push(String::new());
        }
    }
}

/// If case is ignored, `k` also matches the Kelvin sign, and `s` the long s.
fn has_only_ascii_cases(character: char) -> bool {
    character.is_ascii() && !matches!(character.to_ascii_lowercase(), 'k' | 's')
}

/// Parses what comes before the first error, or the first syntax that only PCRE has.
fn parse_start(pattern: &str) -> Option<Ast> {
    // The rest could have an alternative to the whole start.
    if pattern.contains('|') {
        return None;
    }

    let mut start = pattern;
    while let Err(error) = Parser::new().parse(start) {
        let (last, _) = start.char_indices().next_back()?;
        start = &start[..error.span().start.offset.min(last)];
    }
    let mut parsed = Parser::new().parse(&pcre::translate(start)).ok()?;

    // A repetition such as `{,3}` makes the last item optional, also after `\Q\E` or a comment.
    let rest = &pattern[start.len()..];
    if rest.starts_with(['{', '\\']) || rest.starts_with("(?#") {
        let Ast::Concat(parts) = &mut parsed else {
            return None;
        };
        parts.asts.pop();
    }
    Some(parsed)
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

#[cfg(test)]
mod tests {
    use super::RequiredTexts;

    #[test]
    fn required_texts_of_patterns() {
        for (pattern, prefix, others) in [
            (r"/a/\d+", "/a/", &[][..]),
            ("/ab*", "/a", &[]),
            ("/a|/b", "", &[]),
            (r"/u/(?<user>\w+)/posts", "/u/", &["/posts"]),
            (r"/v1\.0(/|$)", "/v1.0", &[]),
            ("/(?i)Orders/é/1", "/", &["Order", "/", "/1"]),
            ("/a(?i:/b)+/c", "/a", &["/c"]),
            ("/plain", "/plain", &[]),
            ("/é?", "/", &[]),
            (r"/a/\d+/b/(?!c)d", "/a/", &["/b/"]),
            ("/a/(b(?<!c))?", "/a/", &[]),
            ("/a(?!b)|/c", "", &[]),
            ("/ab{,2}", "/a", &[]),
            ("/ab(?#comment)*", "/a", &[]),
            (r"/ab\Q\E*", "/a", &[]),
            ("/unclosed(", "/unclosed", &[]),
        ] {
            let texts = RequiredTexts::of(pattern);
            let found: Vec<&str> = texts.others.iter().map(|text| &**text).collect();
            assert_eq!(texts.prefix, prefix, "{pattern}");
            assert_eq!(found, others, "{pattern}");
        }
    }
}

//! Parses nginx's configuration files, including the blocks of Lua code that OpenResty adds.

/// Maximum depth of blocks.
const MAX_DEPTH: usize = 32;

/// A directive, such as `deny all;` or `location / { ... }`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directive {
    pub name: String,
    /// The arguments, without their quotes and escapes.
    pub arguments: Vec<String>,
    /// The line of the name, starting at 1.
    pub line: usize,
    pub body: DirectiveBody,
}

/// What follows the arguments of a directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectiveBody {
    /// The directive ends with `;`.
    None,
    Block(Vec<Directive>),
    /// The code of a directive such as `access_by_lua_block`, without its comments.
    Lua(String),
}

impl Directive {
    /// The argument at this position, or an empty text if there is none.
    pub fn argument(&self, position: usize) -> &str {
        self.arguments.get(position).map_or("", String::as_str)
    }

    /// The directives in its block.
    pub fn children(&self) -> &[Directive] {
        match &self.body {
            DirectiveBody::Block(children) => children,
            DirectiveBody::None | DirectiveBody::Lua(_) => &[],
        }
    }
}

/// Why nginx would reject a text. It never quotes the text, which may contain secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct SyntaxError {
    pub line: usize,
    pub problem: &'static str,
}

/// Parses the text of a file.
pub fn parse(text: &str) -> Result<Vec<Directive>, SyntaxError> {
    Parser {
        rest: text,
        line: 1,
    }
    .directives(0)
}

struct Parser<'a> {
    rest: &'a str,
    line: usize,
}

/// nginx knows no other white space.
fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\r' | '\n')
}

impl<'a> Parser<'a> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// Consumes this many bytes, and returns them.
    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn next_character(&mut self) -> Option<char> {
        let character = self.peek()?;
        self.take(character.len_utf8());
        Some(character)
    }

    fn error(&self, problem: &'static str) -> SyntaxError {
        SyntaxError {
            line: self.line,
            problem,
        }
    }

    fn skip_line(&mut self) {
        self.take(self.rest.find('\n').unwrap_or(self.rest.len()));
    }

    /// Skips white space and comments, and returns the next character without consuming it.
    fn start_of_token(&mut self) -> Option<char> {
        loop {
            match self.peek()? {
                '#' => self.skip_line(),
                character if is_space(character) => drop(self.take(1)),
                character => return Some(character),
            }
        }
    }

    /// Reads up to the end of a block, or of the text if `depth` is 0.
    fn directives(&mut self, depth: usize) -> Result<Vec<Directive>, SyntaxError> {
        if depth > MAX_DEPTH {
            return Err(self.error("blocks are nested too deeply"));
        }

        let mut directives = Vec::new();
        loop {
            match self.start_of_token() {
                None if depth == 0 => return Ok(directives),
                None => return Err(self.error("a block is not closed with '}'")),
                Some('}') if depth > 0 => {
                    self.take(1);
                    return Ok(directives);
                }
                Some('}' | '{' | ';') => return Err(self.error("a directive has no name")),
                Some(_) => directives.push(self.directive(depth)?),
            }
        }
    }

    fn directive(&mut self, depth: usize) -> Result<Directive, SyntaxError> {
        let line = self.line;
        let name = self.word()?;

        let mut arguments = Vec::new();
        let body = loop {
            match self.start_of_token() {
                None | Some('}') => return Err(self.error("a directive does not end with ';'")),
                Some(';') => {
                    self.take(1);
                    break DirectiveBody::None;
                }
                Some('{') => {
                    self.take(1);
                    break match name.ends_with("_by_lua_block") {
                        true => DirectiveBody::Lua(self.lua_code()?),
                        false => DirectiveBody::Block(self.directives(depth + 1)?),
                    };
                }
                Some(_) => arguments.push(self.word()?),
            }
        };

        Ok(Directive {
            name,
            arguments,
            line,
            body,
        })
    }

    fn word(&mut self) -> Result<String, SyntaxError> {
        match self.peek() {
            Some(quote @ ('"' | '\'')) => self.quoted_word(quote),
            _ => Ok(self.plain_word()),
        }
    }

    /// Quotes, `#` and `}` have no special meaning inside of such a word.
    fn plain_word(&mut self) -> String {
        let (mut word, mut after_dollar) = (String::new(), false);
        while let Some(character) = self.peek() {
            // In `${name}`, the brace doesn't start a block.
            let starts_block = character == '{' && !after_dollar;
            if is_space(character) || character == ';' || starts_block {
                break;
            }

            after_dollar = character == '$' || character == '{';
            self.next_character();
            match character {
                '\\' => self.push_escaped(&mut word),
                _ => word.push(character),
            }
        }
        word
    }

    fn quoted_word(&mut self, quote: char) -> Result<String, SyntaxError> {
        let unclosed = self.error("a quote is not closed");
        self.take(1);

        let mut word = String::new();
        loop {
            match self.next_character() {
                None => return Err(unclosed),
                Some('\\') => self.push_escaped(&mut word),
                Some(character) if character == quote => break,
                Some(character) => word.push(character),
            }
        }

        // The parenthesis ends the condition of an `if`.
        match self.peek() {
            Some(next) if !is_space(next) && !matches!(next, ';' | '{' | ')') => {
                Err(self.error("a quote is not followed by a space or ';'"))
            }
            _ => Ok(word),
        }
    }

    /// Reads the character after a backslash. Unknown escapes stay, for regular expressions.
    fn push_escaped(&mut self, word: &mut String) {
        match self.next_character() {
            Some(character @ ('"' | '\'' | '\\')) => word.push(character),
            Some('t') => word.push('\t'),
            Some('r') => word.push('\r'),
            Some('n') => word.push('\n'),
            Some(character) => word.extend(['\\', character]),
            None => word.push('\\'),
        }
    }

    /// Reads Lua code up to its closing brace. Braces in strings and comments don't count.
    fn lua_code(&mut self) -> Result<String, SyntaxError> {
        let unclosed = self.error("a block of Lua code is not closed with '}'");
        let (mut code, mut depth) = (String::new(), 0_usize);
        loop {
            if self.rest.starts_with("--") {
                self.take(2);
                match long_string(self.rest) {
                    Some((_, length)) => drop(self.take(length)),
                    None => self.skip_line(),
                }
                code.push(' ');
                continue;
            }

            let long = long_string(self.rest).map(|(_, length)| length);
            if let Some(length) = long.or_else(|| short_string_length(self.rest)) {
                code.push_str(self.take(length));
                continue;
            }

            let Some(character) = self.next_character() else {
                return Err(unclosed);
            };
            match character {
                '}' if depth == 0 => return Ok(code),
                '}' => depth -= 1,
                '{' => depth += 1,
                _ => {}
            }
            code.push(character);
        }
    }
}

/// If the text starts with a Lua string such as `[[text]]` or `[=[text]=]`, returns its content and
/// its whole length. One that isn't closed reaches to the end of the text.
pub(super) fn long_string(text: &str) -> Option<(&str, usize)> {
    let after_bracket = text.strip_prefix('[')?;
    let after_level = after_bracket.trim_start_matches('=');
    let content = after_level.strip_prefix('[')?;

    let end = format!("]{}]", "=".repeat(after_bracket.len() - after_level.len()));
    Some(match content.find(&end) {
        Some(length) => (&content[..length], length + 2 * end.len()),
        None => (content, text.len()),
    })
}

/// The length of the Lua string in quotes that the text starts with. One that isn't closed reaches
/// to the end of its line.
fn short_string_length(text: &str) -> Option<usize> {
    let mut characters = text.char_indices();
    let (_, quote) = characters.next().filter(|(_, c)| matches!(c, '"' | '\''))?;
    while let Some((position, character)) = characters.next() {
        if character == '\\' {
            characters.next();
        } else if character == quote || character == '\n' {
            return Some(position + 1);
        }
    }
    Some(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name, arguments and line of each directive at the top level.
    fn outline(text: &str) -> Vec<String> {
        let directives = parse(text).expect("valid");
        let shown = |d: &Directive| format!("{}: {} {}", d.line, d.name, d.arguments.join("|"));
        directives.iter().map(shown).collect()
    }

    #[test]
    fn comments_and_quotes_hide_no_directive() {
        let text = "# deny all;\nset $a b#c; deny\n all;\nset $b '; # }'; 'deny' \"x\\\"\";";
        assert_eq!(
            outline(text),
            [
                "2: set $a|b#c",
                "2: deny all",
                "4: set $b|; # }",
                "4: deny x\""
            ]
        );
    }

    #[test]
    fn a_variable_in_braces_starts_no_block() {
        assert_eq!(outline("set $a ${b}c;"), ["1: set $a|${b}c"]);
        let location = &parse("location /a{deny all;}").expect("valid")[0];
        assert_eq!(location.children()[0].name, "deny");
    }

    #[test]
    fn braces_in_the_strings_and_comments_of_lua_do_not_end_its_block() {
        let text = "log_by_lua_block {\n a = { '}', \"\\\"}\", [=[ ]] } ]=] } -- } it's\n\
                    --[[ }\n ]] b = #a }\ndeny all;";
        assert_eq!(outline(text), ["1: log_by_lua_block ", "5: deny all"]);
    }

    #[test]
    fn mistakes_have_their_line() {
        for (text, line) in [
            ("a;\nb", 2),
            ("a;\n}", 2),
            ("a;;", 1),
            ("a {\nb;", 2),
            ("a;\nb 'c;\nd;", 2),
            ("a 'b'c;", 1),
            ("\nlog_by_lua_block { [[ }\n", 2),
            (&"a {".repeat(100_000), 1),
        ] {
            assert_eq!(parse(text).map_err(|error| error.line), Err(line));
        }
    }
}

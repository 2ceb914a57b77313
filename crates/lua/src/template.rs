//! Templates in configurations: text with `$(expression)`.
//!
//! Expressions are Lua code that can use `headers.x`, `query_params.x`, `uri_captures.x`,
//! `shared.x`, and the functions of `string`, `table`, `math` and `os` that have no side effects.
//! Nil and false are rendered as nothing. If an expression fails, for example by indexing nil, the
//! request fails.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use mlua::LuaString;
use regex::Regex;
use schema::{Value, Violations};
use troop_plugin::{Env, Exchange};

use super::current::{LuaOwner, LuaPhase};
use super::source::{LuaChunk, LuaScope, LuaSource};
use super::worker::LuaWorker;
use super::{check, check_permission, message};

/// Why rendering a template failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct RenderError(pub String);

/// A parsed template.
pub struct Template {
    pieces: Vec<TemplatePart>,
    /// The code of the expressions.
    source: Arc<LuaSource>,
}

enum TemplatePart {
    Text(String),
    /// The value of the next expression.
    Expression,
}

impl Template {
    /// Parses a template. Invalid expressions only fail when they are rendered; use
    /// [`Template::check`] to find them earlier.
    pub fn new(source: &str) -> Self {
        Self::in_scope(source, LuaScope::Template)
    }

    /// A template whose expressions can also use Kong's plugin development kit, and the responses
    /// in `callouts`. Fails if the node doesn't allow Lua code (`untrusted_lua`).
    pub fn with_kit(source: &str, env: &Env) -> Result<Self, Violations> {
        let template = Self::in_scope(source, LuaScope::Expression);
        if !template.source.groups[0].is_empty() {
            check_permission(env)?;
        }
        Ok(template)
    }

    fn in_scope(source: &str, scope: LuaScope) -> Self {
        let (mut pieces, mut chunks) = (Vec::new(), Vec::new());
        let mut text = String::new();
        for part in split(source) {
            match part {
                Ok(part) => text.push_str(part),
                Err(expression) => {
                    if !text.is_empty() {
                        pieces.push(TemplatePart::Text(std::mem::take(&mut text)));
                    }
                    pieces.push(TemplatePart::Expression);
                    chunks.push(LuaChunk {
                        name: "template".to_owned(),
                        code: format!("return {}", with_hyphenated_headers(expression)),
                    });
                }
            }
        }
        if !text.is_empty() {
            pieces.push(TemplatePart::Text(text));
        }
        Self {
            pieces,
            source: LuaSource::new(scope, vec![chunks]),
        }
    }

    /// Checks the syntax of all expressions.
    pub fn check(source: &str) -> Result<(), RenderError> {
        for expression in Self::expressions(source) {
            check(&format!("return {expression}")).map_err(|error| {
                // the code is already part of the message
                let error = error
                    .split_once("]:1: ")
                    .map_or(&*error, |(_, error)| error);
                RenderError(error.to_owned())
            })?;
        }
        Ok(())
    }

    /// The code of all expressions.
    pub fn expressions(source: &str) -> impl Iterator<Item = &str> {
        split(source).into_iter().filter_map(Result::err)
    }

    /// Whether a `$(` lacks its `)`, which makes it plain text.
    pub fn is_unclosed(source: &str) -> bool {
        let mut texts = split(source).into_iter().flatten();
        texts.any(|text| text.contains("$("))
    }

    /// The text if all expressions had this value.
    pub fn filled(source: &str, value: &str) -> String {
        let parts = split(source).into_iter();
        parts.map(|part| part.unwrap_or(value)).collect()
    }

    pub fn render(&self, x: &mut Exchange, owner: &LuaOwner) -> Result<String, RenderError> {
        self.render_with(x, owner, Ok)
    }

    /// Whether there is text besides a single expression.
    pub fn has_text(&self) -> bool {
        !matches!(*self.pieces, [TemplatePart::Expression])
    }

    /// Like [`Template::render`], but the values of expressions are first passed to `convert`.
    pub fn render_with(
        &self,
        x: &mut Exchange,
        owner: &LuaOwner,
        convert: fn(String) -> Result<String, RenderError>,
    ) -> Result<String, RenderError> {
        let values = LuaWorker::current()
            .map_err(|error| message(&error))
            .and_then(|worker| worker.evaluate(&self.source, owner, LuaPhase::Access, x))
            .map_err(RenderError)?;
        let (mut out, mut at) = (String::new(), 0);
        for piece in &self.pieces {
            match piece {
                TemplatePart::Text(text) => out.push_str(text),
                TemplatePart::Expression => {
                    at += 1;
                    let value = values.raw_get::<LuaString>(at);
                    let value = value.map_err(|error| RenderError(message(&error)))?;
                    out.push_str(&convert(value.to_string_lossy())?);
                }
            }
        }
        Ok(out)
    }
}

/// [`Template::check`] as the rule of a field.
pub fn check_template(text: &Value) -> Result<(), String> {
    Template::check(text.as_str().unwrap_or_default()).map_err(|error| error.to_string())
}

/// Keeps a value from beginning the query or fragment of a URI: for [`Template::render_with`].
pub fn in_path(value: String) -> Result<String, RenderError> {
    Ok(value.replace('?', "%3F").replace('#', "%23"))
}

/// Whether a template reads a header as in `headers.x_user`, which only finds `X-User`.
pub fn reads_header_by_underscores(source: &str) -> bool {
    Template::expressions(source).any(|code| with_hyphenated_headers(code) != code)
}

/// Turns `headers.x_user` into `headers["x-user"]`. Otherwise, it would also find a client's
/// `X_User`, which a proxy that controls `X-User` lets pass.
fn with_hyphenated_headers(expression: &str) -> Cow<'_, str> {
    // Strings and the fields of other tables are matched too, so that they are skipped as a whole.
    static TOKENS: LazyLock<Regex> = LazyLock::new(|| {
        let pattern = r#""(?:\\.|[^"])*"|'(?:\\.|[^'])*'|\.\.|\.\w+|headers\.(\w*_\w*)|\w+"#;
        Regex::new(pattern).expect("a valid regex")
    });

    TOKENS.replace_all(expression, |token: &regex::Captures<'_>| {
        match token.get(1) {
            Some(name) => format!("headers[\"{}\"]", name.as_str().replace('_', "-")),
            None => token[0].to_owned(),
        }
    })
}

/// Splits a template into text (`Ok`) and expressions (`Err`).
fn split(source: &str) -> Vec<Result<&str, &str>> {
    let (mut parts, mut rest) = (Vec::new(), source);
    while let Some(at) = rest.find("$(") {
        let opened = &rest[at + 1..];
        match balanced(opened) {
            Some(length) => {
                parts.push(Ok(&rest[..at]));
                parts.push(Err(&opened[1..length - 1]));
                rest = &opened[length..];
            }
            None => {
                parts.push(Ok(&rest[..at + 2]));
                rest = &opened[1..];
            }
        }
    }
    parts.push(Ok(rest));
    parts
}

/// Length of the parenthesized text at the start; `None` if it is not closed.
fn balanced(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, c) in text.bytes().enumerate() {
        match c {
            b'(' => depth += 1,
            b')' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(at + 1);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use troop_plugin::exchange::Captures;
    use troop_plugin::testing::{env, exchange};

    use super::*;

    fn render(source: &str) -> Result<String, String> {
        let headers = [("X-In", "in"), ("X-Two", "1"), ("X-Two", "2")];
        let mut x = exchange("GET", "/?q=7&flag&a=1&a=2&sp=a+b%21", &headers);
        x.captures = Captures {
            whole: Some("/t/one/".to_owned()),
            numbered: vec![Some("one".to_owned()), Some(String::new())],
            named: vec![
                ("a".to_owned(), "one".to_owned()),
                ("b".to_owned(), String::new()),
            ],
        };
        Template::new(source)
            .render(&mut x, &LuaOwner::new("test", &env()))
            .map_err(|e| e.to_string())
    }

    #[track_caller]
    fn renders(source: &str, expected: &str) {
        assert_eq!(render(source).as_deref(), Ok(expected), "{source}");
    }

    #[test]
    fn text_without_expressions_stays_as_it_is() {
        renders("a:b $5 and $x $", "a:b $5 and $x $");
        renders("/x/$(nope", "/x/$(nope");
        renders("$(($(query_params.q)", "$((7");
    }

    #[test]
    fn looks_into_the_request() {
        renders(
            "<$(headers.x_in)|$(headers['X-IN'])|$(headers.none)>",
            "<in|in|>",
        );
        renders("$(headers['x-two'])", "1, 2");
        renders("$('headers.x_in'..headers.x_in:upper())", "headers.x_inIN");
        renders("$(headers['x-two'][2])$(#headers['x-two'])", "22");
        renders(
            "$(query_params.q)$(query_params.flag)$(query_params.none)\
             $(query_params.sp)$(query_params.a[1])",
            "7truea b!1",
        );
        renders(
            "$(uri_captures[0])|$(uri_captures.a)-$(uri_captures[\"b\"])|\
             $(uri_captures[1])|$(uri_captures[3])",
            "/t/one/|one-|one|",
        );
        renders("$(shared.x)", "");
    }

    #[test]
    fn calculates_as_lua_does() {
        for (source, expected) in [
            ("$(1 + 2)", "3"),
            ("$(0.1 + 0.2)", "0.3"),
            ("$(query_params.none or 'default')", "default"),
            ("$(query_params.q and 'yes' or 'no')", "yes"),
            ("$(not query_params.q)", ""),
            ("$(string.upper(uri_captures.a))", "ONE"),
            ("$(uri_captures.a:upper():lower())", "one"),
            ("$(string.match('key=value', '^(%w+)='))", "key"),
            ("$((uri_captures.a:gsub('(o)(n)', '%2%1')))", "noe"),
            ("$(table.concat(headers['x-two'], '+'))", "1+2"),
            ("$(math.floor(2.7) + math.max(1, 3, 2))", "5"),
            ("$(os.time() > 1e9)", "true"),
            ("$(type(headers))", "table"),
            ("$((function() return 1 end)())", "1"),
        ] {
            renders(source, expected);
        }
    }

    #[test]
    fn what_fails_fails_the_rendering() {
        assert_eq!(
            render("$(no.such.thing)").unwrap_err(),
            "template:1: attempt to index global 'no' (a nil value)"
        );
        for source in [
            "$(string.rep('a', 1e9))",
            "$(os.execute('true'))",
            "$(kong.request.get_method())",
            "$((function() while true do end end)())",
            "$((function() string.upper = nil end)())",
            "$((function() changed = 1 end)())",
            "$(string)",
            "$(a +)",
        ] {
            assert!(render(source).is_err(), "{source}");
        }
    }

    #[test]
    fn syntax_errors_are_found_beforehand() {
        assert_eq!(
            Template::check("$(a +)"),
            Err(RenderError("unexpected symbol near '<eof>'".to_owned()))
        );
        assert!(Template::check("x $(1 2)").is_err());
        assert!(Template::check("$('a)").is_err());
        assert!(Template::check(&format!("$({}1{})", "(".repeat(5000), ")".repeat(5000))).is_err());
        assert_eq!(Template::check("/x/$(nope $(headers.x or 'y')"), Ok(()));
    }
}

//! Lua code in configurations, with Kong's plugin development kit.
//!
//! Each worker has a LuaJIT state, in which the code of all plugins runs. Functions in Rust give
//! the code access to the current request; the libraries in `library/` turn them into `kong` and
//! `ngx`. Code that waits, for example for the request's body, is a coroutine that yields.

pub mod body_functions;
pub mod callout_context;
mod current;
pub mod custom_fields;
pub mod custom_plugin;
mod dictionary;
pub mod events;
pub mod exit_functions;
mod json;
pub mod kong_files;
mod library;
mod limits;
pub mod log;
mod native;
mod pattern;
pub mod phases;
mod process;
mod regular_expression;
pub mod request_changes;
pub mod scan;
mod socket;
mod source;
pub mod spans;
pub mod template;
mod timer;
mod worker;

use mlua::chunk::ChunkMode;
use mlua::{Lua, LuaOptions, StdLib};
use schema::Violations;
use troop_plugin::{Env, Reply};

pub use current::LuaOwner;
pub use native::changed_files;
pub use process::{configure, set_variables};
pub use worker::garbage::collect_garbage;

thread_local! {
    /// Only parses code.
    static PARSER: mlua::Result<Lua> = Lua::new_with(StdLib::NONE, LuaOptions::default());
}

/// Returns the syntax error in this code.
pub fn check(code: &str) -> Result<(), String> {
    PARSER.with(|parser| {
        let parser = parser.as_ref().map_err(message)?;
        let chunk = parser.load(code).set_name(code).set_mode(ChunkMode::Text);
        chunk
            .into_function()
            .map(drop)
            .map_err(|error| message(&error))
    })
}

/// Returns the error in code that must return a function, as far as it can be found without running
/// the code.
pub fn check_function(code: &str) -> Result<(), String> {
    check(code)?;
    // the last `return` that isn't part of a function, text or comment
    let mut returns = code.rmatch_indices("return").take(MAX_RETURNS);
    let returned = returns.find(|(at, _)| check(&format!("{}\nlocal _", &code[..*at])).is_ok());
    let is_missing = !code.contains("return");
    let is_other = returned.is_some_and(|(at, word)| is_literal(&code[at + word.len()..]));
    if is_missing || is_other {
        return Err("the code must return a function".to_owned());
    }
    Ok(())
}

/// Maximum number of `return` keywords that [`check_function`] examines.
const MAX_RETURNS: usize = 100;

/// Whether an expression is a value other than a function.
fn is_literal(expression: &str) -> bool {
    let expression = expression.trim().trim_end_matches(';').trim_end();
    let starts_with = expression.bytes().next().unwrap_or_default();
    matches!(expression, "" | "nil" | "true" | "false")
        || expression.parse::<f64>().is_ok()
        || starts_with == b'{' && expression.ends_with('}')
        || matches!(starts_with, b'"' | b'\'') && expression.ends_with(char::from(starts_with))
}

/// Fails if the node doesn't allow Lua code (`untrusted_lua`).
fn check_permission(env: &Env) -> Result<(), Violations> {
    if env.services.lua.forbidden {
        return Err(Violations::entity(
            "loading of untrusted Lua code disabled because 'untrusted_lua' config option is set \
             to 'off'",
        ));
    }
    Ok(())
}

/// The text of an error, as in Lua: without a stack trace. If it has occurred in one of Troop's
/// functions, it starts with the line that has called it.
fn message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, traceback }
            if matches!(**cause, mlua::Error::BadArgument { .. })
                || matches!(&**cause, mlua::Error::RuntimeError(text)
                    if text == current::NO_REQUEST) =>
        {
            calling_line(traceback).unwrap_or_default() + &message(cause)
        }
        mlua::Error::CallbackError { cause, .. } | mlua::Error::WithContext { cause, .. } => {
            message(cause)
        }
        mlua::Error::SyntaxError { message, .. }
        | mlua::Error::RuntimeError(message)
        | mlua::Error::MemoryError(message) => {
            let (text, traceback) = message
                .split_once("\nstack traceback:")
                .unwrap_or((message, ""));
            match text.split_once(": ").zip(calling_line(traceback)) {
                Some(((place, rest), line)) if is_in_library(place) => format!("{line}{rest}"),
                _ => text.to_owned(),
            }
        }
        other => other.to_string(),
    }
}

/// The response after an error. It only names the line, as the message can contain secrets.
fn failure(error: &str) -> Reply {
    let place = error.split(": ").next();
    let place = place.filter(|place| source_name(place).is_some());
    Reply::unexpected(match place {
        Some(place) => format!("Lua code failed at {place}; see the log"),
        None => "Lua code failed; see the log".to_owned(),
    })
}

/// The innermost line of the user's code in a stack trace: `access[1]:3: `.
fn calling_line(traceback: &str) -> Option<String> {
    let mut places = traceback
        .lines()
        .filter_map(|line| Some(line.trim().split_once(": in ")?.0));
    let place = places.find(|place| !place.starts_with('['))?;
    Some(format!("{place}: "))
}

/// Whether a place such as `[service]:340` is in Troop's own Lua code.
fn is_in_library(place: &str) -> bool {
    source_name(place).is_some_and(|name| name.starts_with('[') && name.ends_with(']'))
}

/// The name in a place such as `access[1]:3`. `None` for other text.
fn source_name(place: &str) -> Option<&str> {
    let (name, line) = place.rsplit_once(':')?;
    (!name.contains(' ') && line.parse::<u32>().is_ok()).then_some(name)
}

#[cfg(test)]
mod tests {
    use troop_plugin::Reply;

    use super::{check_function, failure};

    #[test]
    fn causes_have_no_messages() {
        for (error, cause) in [
            (
                "log[1]:3: s3cret",
                "Lua code failed at log[1]:3; see the log",
            ),
            ("s3cret: a", "Lua code failed; see the log"),
        ] {
            assert_eq!(failure(error).body, Reply::unexpected(cause).body);
        }
    }

    #[test]
    fn code_that_returns_no_function() {
        for code in [
            "return function(...) return ... end",
            "local n = 1\nreturn function() return n end -- return 5",
            "local f = function() return 5 end return f",
            "if ngx then return print else return error end",
            "return ({ print })[1]",
        ] {
            assert_eq!(check_function(code), Ok(()), "{code}");
        }
        for code in [
            "return 5",
            "return {};",
            "return 'return f'",
            "return",
            "local f = function() return f end return nil",
            "-- return f\nreturn true",
            "kong.log('a')",
        ] {
            let error = check_function(code).expect_err(code);
            assert_eq!(error, "the code must return a function", "{code}");
        }
        assert!(check_function("return (").is_err());
    }
}

//! Reads the directives of nginx that change headers, as filters of `route-filters`.

use std::iter::Peekable;
use std::str::Chars;

use schema::{Value, json};

/// The responses that `add_header` changes unless it has `always`.
const SUCCESSFUL: [u16; 10] = [200, 201, 204, 206, 301, 302, 303, 304, 307, 308];

/// Headers for the backend that Troop writes in this way by itself.
const ALREADY_SENT: [(&str, &str); 7] = [
    ("Connection", ""),
    ("Connection", "upgrade"),
    ("Connection", "$connection_upgrade"),
    ("Connection", "$http_connection"),
    ("Upgrade", "$http_upgrade"),
    ("X-Forwarded-For", "$proxy_add_x_forwarded_for"),
    ("X-Forwarded-Port", "$server_port"),
];

/// The filters for a snippet. Fails for any other directive, as that could be a guard. Messages
/// don't repeat arguments, which can be secret.
pub fn filters(snippet: &str) -> Result<Vec<Value>, String> {
    // nginx hides the backend's headers before it adds any, wherever the directives stand.
    let (mut hiding, mut filters) = (Vec::new(), Vec::new());

    for directive in directives(snippet)? {
        let words = Vec::from_iter(directive.iter().map(String::as_str));
        match words[..] {
            // Snippets for WebSockets have this beside their headers. It is what Troop uses.
            [] | ["proxy_http_version", "1.1"] => {}
            ["proxy_set_header", name, value] if is_already_sent(name, value) => {}
            ["proxy_set_header" | "grpc_set_header", name, value] => {
                filters.push(json!({"request_headers": replacement(name, value)}));
            }
            ["proxy_hide_header", name] => {
                hiding.push(json!({"response_headers": replacement(name, "")}));
            }
            ["add_header", name, value, "always"] => filters.push(addition(name, value)),
            ["add_header", name, value] => {
                let mut filter = addition(name, value);
                filter["response_statuses"] = json!(SUCCESSFUL);
                filters.push(filter);
            }
            [name, ref lines @ ..] => filters.extend(of_headers_more(name, lines)?),
        }
    }

    hiding.append(&mut filters);
    Ok(hiding)
}

/// The filters for a directive of the module `headers-more`, whose arguments are whole headers.
fn of_headers_more(directive: &str, lines: &[&str]) -> Result<Vec<Value>, String> {
    let (message, clears) = match directive {
        "more_set_headers" => ("response_headers", false),
        "more_clear_headers" => ("response_headers", true),
        "more_set_input_headers" => ("request_headers", false),
        "more_clear_input_headers" => ("request_headers", true),
        _ => return Err(not_supported(directive)),
    };

    let filters = lines.iter().map(|line| {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        if name.starts_with('-') || name.contains('*') {
            return Err(format!(
                "options and wildcards of '{directive}' are not supported"
            ));
        }
        let value = if clears { "" } else { value.trim() };
        Ok(json!({message: replacement(name.trim(), value)}))
    });
    filters.collect()
}

fn not_supported(directive: &str) -> String {
    format!("this use of '{directive}' is not supported; a snippet can only set and remove headers")
}

fn is_already_sent(name: &str, value: &str) -> bool {
    let mut sent = ALREADY_SENT.iter();
    sent.any(|(known, usual)| known.eq_ignore_ascii_case(name) && usual.eq_ignore_ascii_case(value))
}

/// The change that gives a header this value. As in nginx, an empty value removes it.
pub fn replacement(name: &str, value: &str) -> Value {
    match value {
        "" => json!({"remove": [name]}),
        _ if value.contains('$') => json!({"set_from_request": [{"name": name, "value": value}]}),
        _ => json!({"set": [{"name": name, "value": on_one_line(value)}]}),
    }
}

fn addition(name: &str, value: &str) -> Value {
    let change = match value {
        "" => json!({"add": []}),
        _ if value.contains('$') => replacement(name, value),
        _ => json!({"add": [{"name": name, "value": on_one_line(value)}]}),
    };
    json!({"response_headers": change})
}

/// Long values, such as that of `Content-Security-Policy`, are often written on several lines.
fn on_one_line(value: &str) -> String {
    Vec::from_iter(value.trim().lines().map(str::trim)).join(" ")
}

/// Splits a snippet into directives, and these into words without their quotes.
fn directives(snippet: &str) -> Result<Vec<Vec<String>>, String> {
    let mut rest = snippet.chars().peekable();
    let (mut directives, mut words) = (Vec::new(), Vec::<String>::new());

    while let Some(&next) = rest.peek() {
        match next {
            '#' => while rest.next_if(|c| *c != '\n').is_some() {},
            '{' | '}' => return Err(not_supported(words.first().map_or("{}", String::as_str))),
            ';' => {
                rest.next();
                directives.push(std::mem::take(&mut words));
            }
            _ if next.is_ascii_whitespace() => {
                rest.next();
            }
            _ => words.push(word(&mut rest)?),
        }
    }

    match words.first() {
        Some(name) => Err(format!("'{name}' doesn't end with a semicolon")),
        None => Ok(directives),
    }
}

/// Reads a word. Quotes and `#` only have a meaning at its start.
fn word(rest: &mut Peekable<Chars>) -> Result<String, String> {
    let quote = rest.next_if(|c| matches!(c, '"' | '\''));
    let mut word = String::new();

    loop {
        let is_end = |c: char| match quote {
            Some(quote) => c == quote,
            None => c.is_ascii_whitespace() || c == ';' || c == '{' && !word.ends_with('$'),
        };
        match rest.next_if(|c| !is_end(*c)) {
            None => break,
            Some('\\') => {
                let escaped = rest.next_if(|c| matches!(c, '"' | '\'' | '\\'));
                word.push(escaped.unwrap_or('\\'));
            }
            Some(character) => word.push(character),
        }
    }

    if quote.is_some() && rest.next().is_none() {
        return Err("a quote isn't closed".to_owned());
    }
    Ok(word)
}

#[cfg(test)]
mod tests {
    use troop_plugin::testing::mutations;

    use super::*;

    const SAMPLE: &str = "more_set_headers \"A: b; c\" 'D: \\'e'; # f;\nadd_header G ${host}#h;";

    #[test]
    fn quotes_and_comments_are_read_as_by_nginx() {
        let expected = [
            ["more_set_headers", "A: b; c", "D: 'e"],
            ["add_header", "G", "${host}#h"],
        ];
        assert_eq!(directives(SAMPLE).unwrap(), expected);
    }

    #[test]
    fn any_quoted_text_is_one_word_and_no_text_hides_a_guard() {
        for bytes in mutations(&[SAMPLE], 2000) {
            let text = String::from_utf8_lossy(&bytes);
            let quoted = text.replace('\\', r"\\").replace('"', "\\\"");
            assert_eq!(
                directives(&format!("a \"{quoted}\";")).unwrap(),
                [["a", &*text]]
            );
            assert!(filters(&format!("{text}\n; deny all;")).is_err(), "{text}");
        }
    }
}

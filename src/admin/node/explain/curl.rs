//! Reads curl commands, as copied from a browser or a terminal.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::admin::entities::page::escape;

/// What curl calls itself. The version is only an example.
const USER_AGENT: &str = "curl/8.5.0";
/// Separates the fields of `--form`.
const BOUNDARY: &str = "------------------------d74496d66958873e";

/// Options of curl with a value that doesn't change which plugins and route apply.
const IGNORED_VALUES: &[&str] = &[
    "--cacert",
    "--cert",
    "--cert-type",
    "--connect-timeout",
    "--connect-to",
    "--cookie-jar",
    "--interface",
    "--key",
    "--key-type",
    "--limit-rate",
    "--max-time",
    "--output",
    "--proxy",
    "--resolve",
    "--retry",
    "--unix-socket",
    "--write-out",
];
/// The long names of options with a value, by their letter.
const SHORT: &[(char, &str)] = &[
    ('A', "--user-agent"),
    ('E', "--cert"),
    ('F', "--form"),
    ('H', "--header"),
    ('T', "--upload-file"),
    ('X', "--request"),
    ('b', "--cookie"),
    ('c', "--cookie-jar"),
    ('d', "--data"),
    ('e', "--referer"),
    ('m', "--max-time"),
    ('o', "--output"),
    ('u', "--user"),
    ('w', "--write-out"),
    ('x', "--proxy"),
];

/// The request that a command sends.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CurlRequest {
    pub url: String,
    pub method: String,
    pub headers: Vec<(String, String)>,
    /// The headers that curl adds by itself.
    pub defaults: Vec<(&'static str, String)>,
    /// `None` if there is none, or if a part of it is in a file.
    pub body: Option<String>,
}

/// Parses a command such as `curl -H 'apikey: x' https://a.test/`.
pub fn parse(command: &str) -> Result<CurlRequest, String> {
    let mut words = words(command)?.into_iter();
    if words.next().as_deref() != Some("curl") {
        return Err("a curl command begins with `curl`".to_owned());
    }
    let (mut request, mut data) = (CurlRequest::default(), Vec::new());
    let (mut method, mut is_head, mut is_query) = (None, false, false);
    let (mut is_json, mut is_form, mut has_file) = (false, false, false);
    while let Some(word) = words.next() {
        let (name, attached) = option(&word);
        if !takes_value(&name) {
            match name.as_str() {
                "--head" => is_head = true,
                "--get" => is_query = true,
                "" => request.url = word,
                _ => {}
            }
            continue;
        }
        let value = attached
            .or_else(|| words.next())
            .ok_or_else(|| format!("the option {word} needs a value"))?;
        match name.as_str() {
            "--url" => request.url = value,
            "--request" => method = Some(value),
            "--header" => {
                let (name, value) = value.split_once(':').unwrap_or((&value, ""));
                request.add(name.trim(), value.trim());
            }
            "--user-agent" => request.add("User-Agent", &value),
            "--referer" => request.add("Referer", &value),
            "--cookie" => request.add("Cookie", &value),
            "--user" => {
                let credentials = STANDARD.encode(value);
                request.add("Authorization", &format!("Basic {credentials}"));
            }
            "--json" => {
                is_json = true;
                has_file |= value.starts_with('@');
                data.push(value);
            }
            "--upload-file" => {
                method.get_or_insert_with(|| "PUT".to_owned());
            }
            "--form" | "--form-string" => {
                let (field, text) = value.split_once('=').unwrap_or((&value, ""));
                is_form = true;
                has_file |= name == "--form" && text.starts_with(['@', '<']);
                data.push(format!(
                    "--{BOUNDARY}\r\nContent-Disposition: form-data; name=\"{field}\"\r\n\r\n\
                     {text}\r\n"
                ));
            }
            "--data-urlencode" => data.push(match value.split_once('=') {
                Some(("", text)) => escape(text),
                Some((field, text)) => format!("{field}={}", escape(text)),
                None => {
                    has_file |= value.contains('@');
                    escape(&value)
                }
            }),
            name if name.starts_with("--data") => {
                has_file |= name != "--data-raw" && value.starts_with('@');
                data.push(value);
            }
            _ => {}
        }
    }
    if request.url.is_empty() {
        return Err("the curl command has no URL".to_owned());
    }
    if is_query && !data.is_empty() {
        let separator = if request.url.contains('?') { '&' } else { '?' };
        request.url.push(separator);
        request.url.push_str(&data.join("&"));
    }
    request.method = method.unwrap_or_else(|| {
        let by_default = match (is_head, is_query || data.is_empty()) {
            (true, _) => "HEAD",
            (false, true) => "GET",
            (false, false) => "POST",
        };
        by_default.to_owned()
    });
    let accepted = if is_json { "application/json" } else { "*/*" };
    request.add_default("User-Agent", USER_AGENT);
    request.add_default("Accept", accepted);
    if !is_query && !data.is_empty() {
        let multipart = format!("multipart/form-data; boundary={BOUNDARY}");
        let (media_type, body) = match (is_form, is_json) {
            (true, _) => (&*multipart, format!("{}--{BOUNDARY}--\r\n", data.concat())),
            (false, true) => ("application/json", data.concat()),
            (false, false) => ("application/x-www-form-urlencoded", data.join("&")),
        };
        request.add_default("Content-Type", media_type);
        if !has_file {
            request.add_default("Content-Length", &body.len().to_string());
            request.body = Some(body);
        }
    }
    // `-H 'Accept:'` only removes curl's own header
    request.headers.retain(|(_, value)| !value.is_empty());
    Ok(request)
}

impl CurlRequest {
    fn add(&mut self, name: &str, value: &str) {
        self.headers.push((name.to_owned(), value.to_owned()));
    }

    /// Adds one of curl's own headers, unless the command has it.
    fn add_default(&mut self, name: &'static str, value: &str) {
        let mut given = self.headers.iter();
        if !given.any(|(given, _)| given.eq_ignore_ascii_case(name)) {
            self.defaults.push((name, value.to_owned()));
        }
    }
}

/// The long name of an option, and the value in the same word. The name is empty for other words.
fn option(word: &str) -> (String, Option<String>) {
    if word.starts_with("--") {
        return match word.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (word.to_owned(), None),
        };
    }
    let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) else {
        return (String::new(), None);
    };
    // several letters can be combined, and the last one can have a value: `-sXPOST`
    for (at, letter) in letters.char_indices() {
        if let Some((_, name)) = SHORT.iter().find(|(short, _)| *short == letter) {
            let value = &letters[at + letter.len_utf8()..];
            let value = (!value.is_empty()).then(|| value.to_owned());
            return ((*name).to_owned(), value);
        }
    }
    let flag = match letters {
        letters if letters.contains('I') => "--head",
        letters if letters.contains('G') => "--get",
        _ => "--flag",
    };
    (flag.to_owned(), None)
}

fn takes_value(option: &str) -> bool {
    SHORT.iter().any(|(_, name)| *name == option)
        || IGNORED_VALUES.contains(&option)
        || ["--url", "--json"].contains(&option)
        || option.starts_with("--data-")
        || option == "--form-string"
}

/// Splits a command like a shell, without expanding variables.
fn words(command: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    let mut characters = command.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                // a continued line
                Some('\n') | None => {}
                Some(escaped) => word.get_or_insert_default().push(escaped),
            },
            '\'' | '"' => {
                let quoted = word.get_or_insert_default();
                loop {
                    match characters.next() {
                        None => return Err(format!("a quote is missing: {character}")),
                        Some(end) if end == character => break,
                        Some('\\') if character == '"' => quoted.extend(characters.next()),
                        Some(other) => quoted.push(other),
                    }
                }
            }
            // `$'...'`, which browsers use for special characters
            '$' if characters.peek() == Some(&'\'') => {}
            character if character.is_whitespace() => words.extend(word.take()),
            character => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_read() {
        for (command, method, url, headers) in [
            ("curl a.test", "GET", "a.test", &[][..]),
            (
                "curl -sXPUT 'http://a.test/b c' -H 'X-A: 1' --header \"X-B:2\"",
                "PUT",
                "http://a.test/b c",
                &[("X-A", "1"), ("X-B", "2")],
            ),
            (
                "curl \\\n  --url http://a.test -d a=b --data-raw=c",
                "POST",
                "http://a.test",
                &[],
            ),
            (
                "curl -G http://a.test?x=1 -d a=b",
                "GET",
                "http://a.test?x=1&a=b",
                &[],
            ),
            (
                "curl -u anna:secret -I -k -o file http://a.test",
                "HEAD",
                "http://a.test",
                &[("Authorization", "Basic YW5uYTpzZWNyZXQ=")],
            ),
        ] {
            let request = parse(command).expect("a command");
            let given: Vec<_> = request
                .headers
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .collect();
            assert_eq!(
                (&*request.method, &*request.url, &given[..]),
                (method, url, headers),
                "{command}"
            );
        }
    }

    #[test]
    fn bodies_have_the_type_that_curl_gives_them() {
        for (options, media_type, body) in [
            (
                "-d a=b --data-urlencode c=d/e",
                "urlencoded",
                Some("a=b&c=d%2Fe"),
            ),
            ("--json {}", "application/json", Some("{}")),
            ("-F a=@file", "multipart/form-data", None),
        ] {
            let request = parse(&format!("curl a.test -H Accept: {options}")).expect("a command");
            assert_eq!(request.body.as_deref(), body);
            assert_eq!(request.defaults[0].1, USER_AGENT);
            assert!(request.defaults[1].1.contains(media_type), "{request:?}");
            assert!(request.headers.is_empty(), "{request:?}");
        }
    }

    #[test]
    fn errors_say_what_is_wrong() {
        for (command, error) in [
            ("wget a.test", "begins with `curl`"),
            ("curl -s", "no URL"),
            ("curl 'a.test", "a quote is missing"),
            ("curl a.test -H", "-H needs a value"),
        ] {
            let found = parse(command).expect_err("an error");
            assert!(found.contains(error), "{command}: {found}");
        }
    }
}

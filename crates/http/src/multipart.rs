//! `multipart/form-data` bodies (RFC 7578).

use bytes::Bytes;
use memchr::memmem;

/// Maximum number of parts in a body.
pub const MAX_PARTS: usize = 1000;
/// Maximum length of a boundary. RFC 2046, section 5.1.1, allows 70.
const MAX_BOUNDARY: usize = 200;

/// A `multipart/form-data` body (RFC 7578).
#[derive(Clone, Debug, PartialEq)]
pub struct Multipart {
    pub boundary: String,
    pub parts: Vec<FormPart>,
    /// Whether there is more than whitespace before the first boundary or after the last one.
    /// Services that ignore the type could read it as JSON. [`Multipart::into_bytes`] drops it.
    pub has_outer_text: bool,
}

/// A part: the value of a field, or a file.
#[derive(Clone, Debug, PartialEq)]
pub struct FormPart {
    pub name: String,
    /// The original header lines, without the empty line.
    pub head: Bytes,
    pub body: Bytes,
}

impl FormPart {
    /// A field with this name. Quotes and line breaks in the name are encoded like in browsers.
    pub fn field(name: &str, value: &str) -> Self {
        let head = disposition(name, None);
        Self {
            name: name.to_owned(),
            head: head.into(),
            body: value.to_owned().into(),
        }
    }

    /// Keeps the file name and the other headers.
    pub fn rename(&mut self, name: &str) {
        let head = String::from_utf8_lossy(&self.head);
        let lines = head.split("\r\n").map(|line| match disposition_in(line) {
            Some(old) => disposition(name, parameter(old, "filename").as_deref()),
            None => line.to_owned(),
        });
        self.head = Vec::from_iter(lines).join("\r\n").into();
        name.clone_into(&mut self.name);
    }
}

/// The header line that names a part.
fn disposition(name: &str, file: Option<&str>) -> String {
    let quoted = |text: &str| {
        let text = text.replace('"', "%22").replace('\\', "%5C");
        text.replace('\r', "%0D").replace('\n', "%0A")
    };
    let file = file.map(|file| format!("; filename=\"{}\"", quoted(file)));
    let (name, file) = (quoted(name), file.unwrap_or_default());
    format!("Content-Disposition: form-data; name=\"{name}\"{file}")
}

/// The value of a header line, if it is `Content-Disposition`.
fn disposition_in(line: &str) -> Option<&str> {
    let (name, value) = line.split_once(':').unwrap_or((line, ""));
    name.trim()
        .eq_ignore_ascii_case("content-disposition")
        .then_some(value)
}

impl Multipart {
    /// `None` if the body is malformed or has too many parts.
    pub fn parse(content_type: &str, body: &[u8]) -> Option<Self> {
        let boundary = parameter(content_type, "boundary")?;
        if boundary.is_empty() || boundary.len() > MAX_BOUNDARY {
            return None;
        }
        if body.is_empty() {
            return Some(Self {
                boundary,
                parts: Vec::new(),
                has_outer_text: false,
            });
        }
        let delimiter = format!("\r\n--{boundary}");
        let first = &delimiter.as_bytes()[2..];
        let mut rest = match body.strip_prefix(first) {
            Some(rest) => rest,
            None => after(body, delimiter.as_bytes())?,
        };
        let mut parts = Vec::new();
        while !rest.starts_with(b"--") {
            if parts.len() == MAX_PARTS {
                return None;
            }
            let part = without_blanks(rest).strip_prefix(b"\r\n")?;
            let end = memmem::find(part, delimiter.as_bytes())?;
            let (part, tail) = part.split_at(end);
            let at = memmem::find(part, b"\r\n\r\n")?;
            let (head, value) = (&part[..at], &part[at + 4..]);
            let name = field_name(head)?;
            parts.push(FormPart {
                name,
                head: Bytes::copy_from_slice(head),
                body: Bytes::copy_from_slice(value),
            });
            rest = &tail[delimiter.len()..];
        }
        // some servers also find parts where the boundary isn't at the start of a line, and before
        // the first part or after the last one
        let boundaries = memmem::find_iter(body, first).count();
        let has_preamble = !body.trim_ascii_start().starts_with(first);
        let has_epilogue = !rest[2..].trim_ascii().is_empty();
        (boundaries == parts.len() + 1).then_some(Self {
            boundary,
            parts,
            has_outer_text: has_preamble || has_epilogue,
        })
    }

    /// `None` if a part contains the boundary: a new value could add other parts.
    pub fn into_bytes(self) -> Option<Bytes> {
        let delimiter = format!("--{}", self.boundary);
        let boundary = memmem::Finder::new(&delimiter);
        let mut texts = self.parts.iter().flat_map(|part| [&part.head, &part.body]);
        if texts.any(|text| boundary.find(text).is_some()) {
            return None;
        }
        let mut out = Vec::new();
        for part in &self.parts {
            out.extend_from_slice(format!("--{}\r\n", self.boundary).as_bytes());
            out.extend_from_slice(&part.head);
            out.extend_from_slice(b"\r\n\r\n");
            out.extend_from_slice(&part.body);
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(format!("--{}--\r\n", self.boundary).as_bytes());
        Some(out.into())
    }
}

/// Removes leading spaces and tabs, which are allowed after a boundary.
fn without_blanks(text: &[u8]) -> &[u8] {
    &text[text
        .iter()
        .take_while(|b| matches!(b, b' ' | b'\t'))
        .count()..]
}

fn after<'a>(text: &'a [u8], what: &[u8]) -> Option<&'a [u8]> {
    memmem::find(text, what).map(|at| &text[at + what.len()..])
}

/// The name in the header lines of a part. `None` if servers could find another one.
fn field_name(head: &[u8]) -> Option<String> {
    let head = String::from_utf8_lossy(head);
    let mut found = None;
    for line in head.split("\r\n") {
        let is_repeated = disposition_in(line).is_some_and(|value| found.replace(value).is_some());
        if line.contains(['\r', '\n']) || line.starts_with([' ', '\t']) || is_repeated {
            return None;
        }
    }
    // Java servers decode `=?utf-8?B?YQ==?=`, and PHP removes single quotes
    parameter(found?, "name").filter(|name| !name.contains("=?") && !name.starts_with('\''))
}

/// A parameter of a header's value, such as `name` in `form-data; name="a"`. `None` if it is there
/// twice: servers disagree about which one counts.
pub fn parameter(value: &str, name: &str) -> Option<String> {
    let mut rest = value.split_once(';')?.1;
    let mut found = None;
    while let Some((key, value)) = rest.split_once('=') {
        let (value, after) = match value.trim_start().strip_prefix('"') {
            Some(quoted) => {
                let (value, after) = quoted_text(quoted)?;
                (value, after.split_once(';').map_or("", |(_, after)| after))
            }
            None => {
                let (value, after) = value.split_once(';').unwrap_or((value, ""));
                (value.trim().to_owned(), after)
            }
        };
        // after any parameters without a value
        let key = key.rsplit(';').next()?.trim();
        // `name*` and `name*0` are other encodings of `name`
        if key.split('*').next()?.eq_ignore_ascii_case(name) {
            if found.is_some() || key.contains('*') {
                return None;
            }
            found = Some(value);
        }
        rest = after;
    }
    found
}

/// The text up to the closing quote, and the rest.
fn quoted_text(text: &str) -> Option<(String, &str)> {
    let mut out = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return Some((out, &text[at + 1..])),
            '\\' => out.push(chars.next()?.1),
            c => out.push(c),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{FormPart, Multipart, field_name, parameter};

    /// Names and values.
    fn fields(content_type: &str, body: &str) -> Option<Vec<(String, String)>> {
        let form = Multipart::parse(content_type, body.as_bytes())?;
        let mut fields = Vec::new();
        for part in form.parts {
            fields.push((part.name, String::from_utf8_lossy(&part.body).into_owned()));
        }
        Some(fields)
    }

    #[test]
    fn fields_and_files() {
        let body = "--XX\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\n1\r\n\
                    --XX\r\ncontent-disposition: form-data; filename=\"x;y\"; name=b[]\r\n\
                    Content-Type: text/plain\r\n\r\nline\r\nline\r\n--XX--\r\n";
        assert_eq!(
            fields("multipart/form-data; charset=utf-8; boundary=XX", body),
            Some(vec![
                ("a".into(), "1".into()),
                ("b[]".into(), "line\r\nline".into())
            ])
        );
        assert_eq!(
            fields("multipart/form-data; boundary=\"XX\"", "--XX--"),
            Some(vec![])
        );
    }

    #[test]
    fn bodies_in_which_servers_could_find_other_fields_are_rejected() {
        let [a, b] = ["a", "b"].map(|n| format!("Content-Disposition: form-data; name={n}"));
        for body in [
            format!("\n--XX\n{b}\n\n1\r\n--XX\r\n{a}\r\n\r\n1\r\n--XX--"),
            format!("--XX\r\n{a}\r\n\r\n1\n--XX\n{b}\n\n1\r\n--XX--"),
            format!("--XX\r\n{a}\r\n\r\n1\r\n--XX--\r\n--XX\r\n{b}\r\n\r\n1\r\n--XX--"),
            format!("--XX\r\n{a}\r\n{b}\r\n\r\n1\r\n--XX--"),
            format!("--XX\r\nX: y\n{b}\r\n{a}\r\n\r\n1\r\n--XX--"),
            "--XX\r\nContent-Disposition: form-data; name='a'\r\n\r\n1\r\n--XX--".to_owned(),
            format!("--XX\r\n{a}=?utf-8?B?YQ==?=\r\n\r\n1\r\n--XX--"),
        ] {
            let found = fields("multipart/form-data; boundary=XX", &body);
            assert_eq!(found, None, "{body:?}");
        }
    }

    #[test]
    fn values_cannot_add_parts() {
        for (value, is_valid) in [("1\r\n--X", true), ("1\r\n--XX\r\n", false)] {
            let form = Multipart {
                boundary: "XX".to_owned(),
                parts: vec![FormPart::field("a", value)],
                has_outer_text: false,
            };
            assert_eq!(form.into_bytes().is_some(), is_valid, "{value:?}");
        }
    }

    #[test]
    fn malformed_bodies_are_rejected() {
        let twice = "--XX\r\nContent-Disposition: form-data; name=a; Name=b\r\n\r\n1\r\n--XX--";
        let encoded =
            "--XX\r\nContent-Disposition: form-data; name=a; name*=utf-8''b\r\n\r\n1\r\n--XX--";
        for (content_type, body) in [
            ("multipart/form-data; boundary=XX", twice),
            ("multipart/form-data; boundary=XX", encoded),
            ("multipart/form-data; boundary=XX; Boundary=YY", "--XX--"),
            ("multipart/form-data", "--XX--"),
            ("multipart/form-data; boundary=XX", "x"),
            ("multipart/form-data; boundary=XX", "x--XX--"),
            ("multipart/form-data; boundary=XX", "--XX\r\n"),
            (
                "multipart/form-data; boundary=XX",
                "--XX\r\nA: b\r\n\r\nx\r\n--XX--",
            ),
            (
                "multipart/form-data; boundary=XX",
                "--XX\r\nContent-Disposition: form-data; name=\"a\r\n\r\nx\r\n--XX--",
            ),
        ] {
            assert_eq!(fields(content_type, body), None, "{content_type} {body:?}");
        }
    }

    #[test]
    fn a_renamed_file_is_still_a_file() {
        let head = |name| {
            format!(
                "Content-Disposition: form-data; name=\"{name}\"; \
            filename=\"a.png\"\r\nContent-Type: image/png"
            )
        };
        let mut part = FormPart {
            head: head("old").into(),
            ..FormPart::field("old", "")
        };
        part.rename("new");
        assert_eq!(part.head, head("new"));
    }

    #[test]
    fn a_second_name_cannot_be_hidden() {
        for rest in ["; a; name=admin", "; name*0=admin", "\r\n ; name=admin"] {
            let head = format!("Content-Disposition: form-data; name=\"x\"{rest}");
            assert_eq!(field_name(head.as_bytes()), None, "{rest}");
        }
        assert_eq!(
            parameter("a/b; boundary=b; a; boundary=c", "boundary"),
            None
        );
    }
}

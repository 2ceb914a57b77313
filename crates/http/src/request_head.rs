//! Parses the headers of HTTP/1 requests strictly, so that upstreams cannot interpret them
//! differently. [`framing`](crate::framing) lists the rules.

use crate::framing::{Framing, FramingHeaders, HttpError};
use crate::hop_by_hop::connection_options;
use crate::syntax::{FieldLine, is_host, is_target, is_token, same};
use crate::{Headers, Method, Request, Version, percent};

/// Status if the headers are too large.
pub const HEADERS_TOO_LARGE: u16 = 494;

/// Limits for the size of headers.
#[derive(Clone, Copy, Debug)]
pub struct HeadLimits {
    /// Maximum length of the request line and of a header, in bytes.
    pub line: usize,
    /// Maximum total size of the request line and headers, in bytes.
    pub size: usize,
    /// Maximum number of headers.
    pub fields: usize,
}

impl Default for HeadLimits {
    /// nginx's limits.
    fn default() -> Self {
        Self {
            line: 8 * 1024,
            size: 33 * 1024,
            fields: 1000,
        }
    }
}

/// The framing of a request and options of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHead {
    /// Size of the request line and headers, in bytes.
    pub len: usize,
    pub framing: Framing,
    /// Whether the client wants to reuse the connection.
    pub keep_alive: bool,
    /// The client waits for status 100 before it sends the body.
    pub expects_continue: bool,
}

const fn reject<T>(status: u16, reason: &'static str) -> Result<T, HttpError> {
    Err(HttpError::new(status, reason))
}

/// Maximum length of a rejected request's first line in logs, in bytes.
const MAX_LOGGED_LINE: usize = 1024;

/// The first line, as far as it was received.
pub fn first_line(bytes: &[u8]) -> &[u8] {
    let bytes = &bytes[..bytes.len().min(MAX_LOGGED_LINE)];
    bytes
        .split(|b| *b == b'\n')
        .next()
        .unwrap_or_default()
        .trim_ascii_end()
}

/// `Accept` and `User-Agent` of an invalid request, as far as they can be found. They choose the
/// format of the error, and go into the access log.
pub fn client_headers(bytes: &[u8]) -> Headers {
    let lines = bytes.split(|byte| *byte == b'\n').skip(1);
    let lines = lines.map(<[u8]>::trim_ascii_end);

    let mut headers = Headers::new();
    for line in lines.take_while(|line| !line.is_empty()) {
        let Some(colon) = memchr::memchr(b':', line) else {
            continue;
        };
        let (name, value) = (&line[..colon], line[colon + 1..].trim_ascii_start());
        let is_wanted =
            name.eq_ignore_ascii_case(b"accept") || name.eq_ignore_ascii_case(b"user-agent");
        if is_wanted && value.len() <= MAX_LOGGED_LINE {
            headers.set(name, value);
        }
    }
    headers
}

/// Remembers how far the headers were searched, so that slow clients do not cause repeated work.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeadScan {
    /// Number of searched bytes.
    at: usize,
    /// Start of the current line.
    line: usize,
}

impl HeadScan {
    /// Whether nothing was searched yet.
    pub fn is_new(&self) -> bool {
        self.at == 0
    }

    /// Whether `bytes` contains complete headers. Rejects oversized and invalid requests early.
    pub fn is_complete(&mut self, bytes: &[u8], limits: &HeadLimits) -> Result<bool, HttpError> {
        if self.line == 0 && !looks_like_request(bytes) {
            return Err(HttpError::bad_request("malformed method"));
        }
        while let Some(found) = memchr::memchr(b'\n', &bytes[self.at..]) {
            let end = self.at + found + 1;
            self.check_size(end, limits)?;
            let line = &bytes[self.line..end];
            if self.line == 0 {
                // reject invalid request lines immediately: an HTTP/0.9 client sends nothing more
                request_line(
                    line.strip_suffix(b"\r\n")
                        .ok_or(HttpError::bad_request("line feed alone"))?,
                )?;
            }
            (self.at, self.line) = (end, end);
            if line.len() <= 2 {
                return Ok(true);
            }
        }
        self.at = bytes.len();
        self.check_size(self.at, limits)?;
        Ok(false)
    }

    fn check_size(&self, end: usize, limits: &HeadLimits) -> Result<(), HttpError> {
        if end - self.line > limits.line {
            return if self.line == 0 {
                reject(414, "request line too long")
            } else {
                reject(HEADERS_TOO_LARGE, "header field too long")
            };
        }
        if end > limits.size {
            return reject(HEADERS_TOO_LARGE, "head too large");
        }
        Ok(())
    }
}

fn looks_like_request(bytes: &[u8]) -> bool {
    let end = bytes.iter().position(|b| *b == b' ').unwrap_or(bytes.len());
    bytes[..end].is_empty() && bytes.is_empty() || is_method(&bytes[..end])
}

/// Whether this is a valid method. Like nginx and Kong, rejects lower-case letters.
pub fn is_method(token: &[u8]) -> bool {
    let mut others = token.iter().filter(|byte| !byte.is_ascii_uppercase());
    !token.is_empty() && others.all(|byte| !byte.is_ascii_lowercase() && is_token(&[*byte]))
}

/// Parses the complete request line and headers at the start of `bytes`. Does not change the body
/// of `request`.
pub fn parse(
    bytes: &[u8],
    limits: &HeadLimits,
    request: &mut Request,
) -> Result<RequestHead, HttpError> {
    let mut lines = CrlfLines { bytes, at: 0 };
    let line = lines.next(limits.line, 414)?;
    let (method, target, version) = request_line(line)?;
    request.version = version;
    request.method = Method::from_bytes(method);
    request.headers.clear();
    let mut fields = RequestFields {
        keep_alive: version >= Version::Http11,
        ..RequestFields::default()
    };
    while !matches!(bytes[lines.at..], [b'\r', b'\n', ..]) {
        let (field, line) = lines.field(limits.line)?;
        if request.headers.len() == limits.fields || lines.at > limits.size {
            return reject(HEADERS_TOO_LARGE, "head too large");
        }
        fields.read(field, line, request)?;
    }
    lines.at += 2;
    if matches!(request.method, Method::Connect | Method::Trace) {
        return reject(405, "method not allowed");
    }
    let authority = read_target(target, request)?;
    match (fields.host, version) {
        (Some(host), _) if !is_host(host) => return Err(HttpError::bad_request("malformed Host")),
        (None, Version::Http11) => return Err(HttpError::bad_request("no Host")),
        _ => {}
    }
    if let Some(authority) = authority {
        // RFC 9112, section 3.2.2: the authority in the request line overrides Host
        request.headers.set("Host", authority);
    }
    let framing = fields.framing.of_request(version)?;
    if let Framing::Length(length) = framing
        && fields.odd_length
    {
        request.headers.set("Content-Length", length.to_string());
    }
    Ok(RequestHead {
        len: lines.at,
        framing,
        keep_alive: fields.keep_alive && !fields.close,
        expects_continue: fields.expects_continue
            && version == Version::Http11
            && framing != Framing::None,
    })
}

/// Whether an invalid request line looks like a broken HTTP/2 preface: it is the preface's first
/// line, or has neither a valid target nor a valid version.
pub fn is_foreign(bytes: &[u8]) -> bool {
    let line = bytes.split(|b| *b == b'\n').next().unwrap_or_default();
    if line.starts_with(b"PRI * HTTP/2.0") {
        return true;
    }
    let mut words = line.trim_ascii_end().splitn(3, |b| *b == b' ');
    let (Some(method), Some(target), Some(version)) = (words.next(), words.next(), words.next())
    else {
        return false;
    };
    is_method(method) && is_token(target) && target != b"*" && !version.starts_with(b"HTTP/")
}

/// `(method, target, version)`
fn request_line(line: &[u8]) -> Result<(&[u8], &[u8], Version), HttpError> {
    let mut parts = line.splitn(3, |b| *b == b' ');
    let (Some(method), Some(target), Some(version)) = (parts.next(), parts.next(), parts.next())
    else {
        return Err(HttpError::bad_request("malformed request line"));
    };
    if !is_method(method) {
        return Err(HttpError::bad_request("malformed method"));
    }
    let version = match version {
        b"HTTP/1.1" => Version::Http11,
        b"HTTP/1.0" => Version::Http10,
        [
            b'H',
            b'T',
            b'T',
            b'P',
            b'/',
            major @ b'0'..=b'9',
            b'.',
            b'0'..=b'9',
        ] => match major {
            b'1' => Version::Http11,
            _ => return reject(505, "unknown HTTP version"),
        },
        _ => return Err(HttpError::bad_request("malformed version")),
    };
    Ok((method, target, version))
}

/// Parses the request target into `request.target`. Returns the authority if the target is in
/// absolute form.
fn read_target<'a>(target: &'a [u8], request: &mut Request) -> Result<Option<&'a [u8]>, HttpError> {
    request.target.clear();
    if let [b'/', ..] = target {
        origin_form(target, &mut request.target)?;
        return Ok(None);
    }
    if target == b"*" && request.method == Method::Options {
        request.target.push('*');
        return Ok(None);
    }
    let rest = [&b"http://"[..], b"https://"]
        .iter()
        .find_map(|scheme| {
            target
                .split_at_checked(scheme.len())
                .filter(|(start, _)| start.eq_ignore_ascii_case(scheme))
        })
        .map(|(_, rest)| rest)
        .ok_or(HttpError::bad_request("malformed request target"))?;
    let end = rest
        .iter()
        .position(|b| matches!(b, b'/' | b'?' | b'#'))
        .unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    if !is_host(authority) {
        return Err(HttpError::bad_request("malformed authority"));
    }
    match path.first() {
        Some(b'/') => {}
        None if request.method == Method::Options => {
            request.target.push('*');
            return Ok(Some(authority));
        }
        _ => request.target.push('/'),
    }
    origin_form(path, &mut request.target)?;
    Ok(Some(authority))
}

/// Path and query. Escapes non-ASCII bytes, as they are invalid.
pub fn origin_form(target: &[u8], out: &mut String) -> Result<(), HttpError> {
    if target.iter().all(|b| is_target(*b) && *b != b'%') {
        out.push_str(
            std::str::from_utf8(target)
                .map_err(|_| HttpError::bad_request("malformed request target"))?,
        );
        return Ok(());
    }
    out.reserve(target.len());
    let mut query = false;
    for (at, byte) in target.iter().enumerate() {
        match byte {
            b'?' => query = true,
            b'%' if !query && matches!(percent::first(&target[at..]), None | Some(0)) => {
                return Err(HttpError::bad_request("malformed escape in the path"));
            }
            0x80.. => {
                percent::push_encoded(out, *byte);
                continue;
            }
            byte if !is_target(*byte) => {
                return Err(HttpError::bad_request("malformed request target"));
            }
            _ => {}
        }
        out.push(char::from(*byte));
    }
    Ok(())
}

/// What the headers say about the framing and the connection.
#[derive(Default)]
struct RequestFields<'a> {
    host: Option<&'a [u8]>,
    framing: FramingHeaders,
    /// The Content-Length has an unusual format.
    odd_length: bool,
    keep_alive: bool,
    close: bool,
    expects_continue: bool,
    authorization: bool,
}

impl<'a> RequestFields<'a> {
    fn read(
        &mut self,
        field: FieldLine,
        line: &'a [u8],
        request: &mut Request,
    ) -> Result<(), HttpError> {
        let (name, value) = (&line[..field.name], &line[field.value.0..field.value.1]);
        match name.len() {
            4 if same(name, b"host") && self.host.replace(value).is_some() => {
                return Err(HttpError::bad_request("two Hosts"));
            }
            6 if same(name, b"expect") => {
                self.expects_continue |= same(value, b"100-continue");
            }
            // the usual value needs no splitting
            10 if same(name, b"connection") && same(value, b"keep-alive") => self.keep_alive = true,
            10 if same(name, b"connection") => {
                for option in connection_options(value) {
                    self.close |= same(option, b"close");
                    self.keep_alive |= same(option, b"keep-alive");
                }
            }
            // a plugin might verify one of them and the service use the other
            13 if same(name, b"authorization")
                && std::mem::replace(&mut self.authorization, true) =>
            {
                return Err(HttpError::bad_request("two Authorizations"));
            }
            14 if same(name, b"content-length") => {
                self.framing.add_content_length(value)?;
                self.odd_length = value.len() > 1 && value.starts_with(b"0");
            }
            17 if same(name, b"transfer-encoding") => self.framing.add_transfer_encoding(value)?,
            _ => {}
        }
        if field.is_plain(line) {
            request.headers.append_line(line, field.name)
        } else {
            request.headers.append_checked(name, value)
        }
        Ok(())
    }
}

/// Lines that end with CRLF.
struct CrlfLines<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> CrlfLines<'a> {
    fn next(&mut self, longest: usize, status: u16) -> Result<&'a [u8], HttpError> {
        let rest = &self.bytes[self.at..];
        let end = memchr::memchr(b'\n', rest).ok_or(HttpError::bad_request("incomplete head"))?;
        if end >= longest {
            return reject(status, "line too long");
        }
        self.at += end + 1;
        rest[..end]
            .strip_suffix(b"\r")
            .ok_or(HttpError::bad_request("line feed alone"))
    }

    /// The next field and its complete line.
    fn field(&mut self, longest: usize) -> Result<(FieldLine, &'a [u8]), HttpError> {
        let rest = &self.bytes[self.at..];
        let field = FieldLine::read(rest);
        match &rest[field.end..] {
            _ if field.name == 0 => return Err(HttpError::bad_request("malformed field name")),
            [b'\r', b'\n', ..] if !field.colon => {
                return Err(HttpError::bad_request("field without a colon"));
            }
            _ if !field.colon => return Err(HttpError::bad_request("malformed field name")),
            [b'\r', b'\n', ..] => {}
            [b'\n', ..] => return Err(HttpError::bad_request("line feed alone")),
            [] | [b'\r'] => return Err(HttpError::bad_request("incomplete head")),
            _ => return Err(HttpError::bad_request("control character in a field")),
        }
        if field.end + 1 >= longest {
            return reject(HEADERS_TOO_LARGE, "line too long");
        }
        self.at += field.end + 2;
        Ok((field, &rest[..field.end + 2]))
    }
}

#[cfg(test)]
mod tests;

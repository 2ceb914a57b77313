//! Detects paths that upstreams may interpret differently.
//!
//! For the gateway, `/public/..%2Fadmin` is one segment below `/public`. An upstream that decodes
//! `%2F` before it resolves dot segments would serve `/admin`, which may require authentication.

use super::normalize;
use crate::percent;

/// How often a path may be decoded on its way: by another proxy, the server and the application.
const MAX_DECODINGS: usize = 3;

/// Why a path is ambiguous, after decoding everything that a server might decode, even if it was
/// encoded several times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ambiguity {
    /// A segment decodes to `.`, `..` or, except for the last one, only parameters (`;...`), or the
    /// path begins with an encoded separator. It may lead to a different resource.
    pub traversal: bool,
    /// There is a separator other than `/`: `%2F`, `%5C` or `\`.
    pub separator: bool,
    /// A segment has parameters (`;...`). Java servers ignore them and serve `/a/b` for `/a;x/b`.
    pub parameters: bool,
}

impl Ambiguity {
    /// `path` must not contain a query.
    pub fn of(path: &str) -> Self {
        let mut found = Self::default();
        let mut decoded: Vec<u8> = Vec::with_capacity(path.len());
        for byte in path.bytes() {
            found.separator |= byte == b'\\';
            decoded.push(byte);
            // the decoded character may complete another escape: `%252F`, `%25%32%46`
            while let Some(start) = decoded.len().checked_sub(3)
                && let Some(byte) = percent::first(&decoded[start..])
            {
                found.separator |= matches!(byte, b'/' | b'\\');
                decoded.truncate(start);
                decoded.push(byte);
            }
        }
        found.parameters = decoded.contains(&b';');
        let slashes = path.bytes().take_while(|byte| *byte == b'/').count();
        let first = first_character(&decoded[slashes.min(decoded.len())..]);
        // `/%2Fadmin`: servers that merge slashes, such as nginx, serve `/admin`
        found.traversal = slashes > 0 && matches!(first, Some((b'/' | b'\\', _)));
        let (mut rest, mut segment) = (decoded.as_slice(), PathSegment::default());
        while let Some((character, length)) = first_character(rest) {
            rest = &rest[length..];
            if matches!(character, b'/' | b'\\') {
                found.separator |= length > 1;
                found.traversal |= segment.is_dots() || segment.has_only_parameters();
                segment = PathSegment::default();
            } else {
                segment.push(character);
            }
        }
        found.traversal |= segment.is_dots();
        found
    }
}

/// The path without path parameters, however often their `;` is encoded.
pub fn without_parameters(path: &str) -> String {
    let mut out = String::with_capacity(path.len());
    for (at, segment) in path.split('/').enumerate() {
        if at > 0 {
            out.push('/');
        }
        let end = memchr::memchr2_iter(b';', b'%', segment.as_bytes())
            .find(|at| starts_with_semicolon(&segment.as_bytes()[*at..]));
        out.push_str(&segment[..end.unwrap_or(segment.len())]);
    }
    out
}

/// The paths that an upstream may serve for this one, if it decodes reserved characters such as
/// `%2F`, or takes a backslash for a slash. The first `kept` bytes stay as they are.
pub fn decoded_readings(path: &str, kept: usize) -> Vec<String> {
    let (start, rest) = path.split_at(kept);
    let mut readings = Vec::new();
    if !rest.contains(['%', '\\']) {
        return readings;
    }

    let mut rest = rest.to_owned();
    for _ in 0..MAX_DECODINGS {
        rest = String::from_utf8_lossy(&percent::decode(rest.as_bytes())).into_owned();
        for rest in [rest.clone(), rest.replace('\\', "/")] {
            for rest in [without_parameters(&rest), rest] {
                let reading = normalize(&format!("{start}{rest}")).into_owned();
                if reading != path && !readings.contains(&reading) {
                    readings.push(reading);
                }
            }
        }
    }
    readings
}

/// Whether `text` begins with `;`, even if it is encoded several times.
fn starts_with_semicolon(text: &[u8]) -> bool {
    let Some(mut escape) = text.strip_prefix(b"%") else {
        return text.starts_with(b";");
    };
    while let Some(again) = escape.strip_prefix(b"25") {
        escape = again;
    }
    escape
        .get(..2)
        .is_some_and(|digits| digits.eq_ignore_ascii_case(b"3b"))
}

/// The first character of `bytes` and its length. Overlong UTF-8 encodings of ASCII characters
/// (`%C0%AE` for a dot) are decoded like lenient decoders do. Other characters are represented by
/// their first byte.
fn first_character(bytes: &[u8]) -> Option<(u8, usize)> {
    Some(match bytes {
        [] => return None,
        [high @ (0xc0 | 0xc1), low, ..] => (ascii(*high, *low), 2),
        [0xe0, high @ (0x80 | 0x81), low, ..] => (ascii(*high, *low), 3),
        [0xf0, 0x80, high @ (0x80 | 0x81), low, ..] => (ascii(*high, *low), 4),
        [byte, ..] => (*byte, 1),
    })
}

/// The ASCII character in the last two bytes of an overlong encoding.
fn ascii(high: u8, low: u8) -> u8 {
    (high & 1) << 6 | low & 0x3f
}

/// The text between two separators.
#[derive(Default)]
struct PathSegment {
    dots: usize,
    /// Its name has other characters.
    named: bool,
    /// What ended the name: `;`, or an encoded `?` or `#`.
    end: Option<u8>,
}

impl PathSegment {
    fn push(&mut self, character: u8) {
        match character {
            _ if self.end.is_some() => {}
            b';' | b'?' | b'#' => self.end = Some(character),
            b'.' => self.dots += 1,
            // some URL parsers drop control characters and spaces
            0..=b' ' | 0x7f => {}
            _ => self.named = true,
        }
    }

    fn is_dots(&self) -> bool {
        !self.named && matches!(self.dots, 1 | 2)
    }

    fn has_only_parameters(&self) -> bool {
        !self.named && self.dots == 0 && self.end == Some(b';')
    }
}

#[cfg(test)]
mod tests {
    use super::{Ambiguity, decoded_readings, without_parameters};

    #[test]
    fn each_decoding_gives_another_reading() {
        assert_eq!(decoded_readings("/a%252Fb", 0), ["/a%2Fb", "/a/b"]);
        assert_eq!(decoded_readings("/a%2F%2Fb;c", 0), ["/a/b", "/a/b;c"]);
        assert_eq!(decoded_readings("/a%2Fb\\c", 6), ["/a%2Fb/c"]);
        assert_eq!(decoded_readings("/a/b", 0), [""; 0]);
    }

    #[test]
    fn paths_that_lead_elsewhere() {
        for path in [
            "/public/..%2fadmin",
            "/public/..%2Fadmin/x",
            "/public/%2e%2e%2fadmin",
            "/public/.%2e%2fadmin",
            "/public%2f..%2fadmin",
            "/public%2f../admin",
            "/public/..%5cadmin",
            "/public/..\\admin",
            "/public\\..\\admin",
            "/public/..;/admin",
            "/public/..;a=b/admin",
            "/public/..%3b/admin",
            "/public/.;/admin",
            "/public/.%2fadmin",
            "/;/admin",
            "/;a=b/admin",
            "/public/..%252fadmin",
            "/public/%252e%252e/admin",
            "/public/%252e%252e%252fadmin",
            "/public/%25252e%25252e/admin",
            "/public/%25%32%65%25%32%65/admin",
            "/public/%c0%ae%c0%ae/admin",
            "/public/..%c0%afadmin",
            "/public/..%c1%9cadmin",
            "/public/%e0%80%ae%e0%80%ae%e0%80%afadmin",
            "/public/%f0%80%80%ae./admin",
            "/public/..%09/admin",
            "/public/..%20/admin",
            "/public/..%3f",
            "/public/..%23/admin",
            "/public%2f..",
            "/..%2f",
            "/%2Fadmin",
            "//%2fadmin",
            "/%5Cadmin",
            "/%252Fadmin",
            "/%c0%afadmin",
        ] {
            assert!(Ambiguity::of(path).traversal, "{path}");
        }
    }

    #[test]
    fn separators_that_are_only_data() {
        for path in [
            "/api/v4/projects/group%2Fproject/repository/files/src%2Fmain.rs/raw",
            "/@scope%2fname",
            "/api/queues/%2F/name",
            "/proxy/https%3A%2F%2Fa.test%2Fb",
            "/a%252Fb",
            "/a%5Cb",
            "/a\\b",
            "/v1..2%2fx",
            "/...%2fx",
        ] {
            assert_eq!(
                Ambiguity::of(path),
                Ambiguity {
                    separator: true,
                    ..Ambiguity::default()
                },
                "{path}"
            );
        }
    }

    #[test]
    fn parameters_that_some_servers_drop() {
        for (path, rest) in [
            ("/a;v=1/b;w", "/a/b"),
            ("/a%3Bx/b", "/a/b"),
            ("/a%253bx/b%20c", "/a/b%20c"),
            ("/;session=1", "/"),
        ] {
            assert_eq!(
                Ambiguity::of(path),
                Ambiguity {
                    parameters: true,
                    ..Ambiguity::default()
                },
                "{path}"
            );
            assert_eq!(without_parameters(path), rest);
        }
    }

    #[test]
    fn paths_with_one_meaning() {
        for path in [
            "/",
            "",
            "*",
            "/a.b/.c",
            "/100%25",
            "/%E4%BD%A0",
            "/a..",
            "/a%3Fb%23c",
            "/%C3%A9.%C3%A9",
            "/%",
        ] {
            assert_eq!(Ambiguity::of(path), Ambiguity::default(), "{path}");
        }
    }
}

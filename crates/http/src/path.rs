//! Normalizes paths for matching and forwarding (RFC 3986, section 6.2.2), and detects paths that
//! upstreams may interpret differently.

mod ambiguity;

use std::borrow::Cow;

use crate::percent::{self, push_encoded};

pub use ambiguity::{Ambiguity, decoded_readings, without_parameters};

/// The path for matching: decodes unreserved characters, merges slashes and removes dot segments.
/// The path of a route must be written like this. A path that is already normalized is borrowed.
#[inline]
pub fn normalize(path: &str) -> Cow<'_, str> {
    if is_normal(path) {
        Cow::Borrowed(path)
    } else {
        Cow::Owned(normalized(path))
    }
}

fn normalized(path: &str) -> String {
    let decoded = decode(path);
    let mut out: Vec<u8> = Vec::with_capacity(decoded.len());
    for segment in decoded.split(|b| *b == b'/').skip(1) {
        match segment {
            b"" | b"." => {}
            b".." => {
                let parent = out.iter().rposition(|b| *b == b'/').unwrap_or(0);
                out.truncate(parent);
            }
            segment => {
                out.push(b'/');
                out.extend_from_slice(segment);
            }
        }
    }
    let last = decoded.rsplit(|b| *b == b'/').next().unwrap_or_default();
    if matches!(last, b"" | b"." | b"..") {
        out.push(b'/');
    }
    match String::from_utf8(out) {
        Ok(text) => text,
        // invalid UTF-8 stays encoded, so that matching and forwarding treat it the same
        Err(error) => {
            let mut text = String::new();
            for byte in error.as_bytes() {
                if byte.is_ascii() {
                    text.push(char::from(*byte));
                } else {
                    push_encoded(&mut text, *byte);
                }
            }
            text
        }
    }
}

/// The path for forwarding: percent-encodes characters that are not allowed.
#[inline]
pub fn escape(path: &str, out: &mut String) {
    if path.bytes().all(may_stand) {
        return out.push_str(path);
    }
    for byte in path.bytes() {
        if may_stand(byte) {
            out.push(char::from(byte))
        } else {
            push_encoded(out, byte)
        }
    }
}

fn is_normal(path: &str) -> bool {
    let bytes = path.as_bytes();
    bytes.first() == Some(&b'/')
        && bytes.iter().enumerate().all(|(i, byte)| {
            PLAIN[usize::from(*byte)]
                || *byte == b'/' && !matches!(bytes.get(i + 1), Some(b'/' | b'.'))
        })
}

/// Bytes that have no special meaning for any server.
const PLAIN: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 128 {
        table[byte] = !matches!(byte as u8, b'/' | b'%' | b'\\' | b';');
        byte += 1;
    }
    table
};

/// Decodes everything except reserved characters.
fn decode(path: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let [byte, after @ ..] = rest {
        match percent::first(rest) {
            Some(decoded) if is_reserved(decoded) => {
                out.extend(rest[..3].iter().map(u8::to_ascii_uppercase))
            }
            Some(decoded) => out.push(decoded),
            None => {
                out.push(*byte);
                rest = after;
                continue;
            }
        }
        rest = &rest[3..];
    }
    out
}

/// Reserved characters (RFC 3986, section 2.2) and the percent sign.
const fn is_reserved(byte: u8) -> bool {
    matches!(
        byte,
        b':' | b'/'
            | b'?'
            | b'#'
            | b'['
            | b']'
            | b'@'
            | b'!'
            | b'$'
            | b'&'
            | b'\''
            | b'('
            | b')'
            | b'*'
            | b'+'
            | b','
            | b';'
            | b'='
            | b'%'
    )
}

fn may_stand(byte: u8) -> bool {
    MAY_STAND[usize::from(byte)]
}

/// The bytes that need no percent-encoding in a path.
const MAY_STAND: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte.is_ascii() {
        let is_unreserved =
            byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
        table[byte as usize] = is_unreserved || is_reserved(byte);
        byte += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use super::{escape, normalize};

    #[test]
    fn paths_are_matched_decoded_and_sent_encoded() {
        let cases = [
            ("/a/../b", "/b", "/b"),
            ("/a//b", "/a/b", "/a/b"),
            ("/a/./b", "/a/b", "/a/b"),
            ("/a/%2e%2e/b", "/b", "/b"),
            ("/%61bc", "/abc", "/abc"),
            ("/a%2Fb", "/a%2Fb", "/a%2Fb"),
            ("/a%2fb", "/a%2Fb", "/a%2Fb"),
            ("/a%20b", "/a b", "/a%20b"),
            ("/%E4%BD%A0", "/你", "/%E4%BD%A0"),
            ("/a/..", "/", "/"),
            ("/../a", "/a", "/a"),
            ("/a%3Fb", "/a%3Fb", "/a%3Fb"),
            ("/a;b", "/a;b", "/a;b"),
            ("//a", "/a", "/a"),
            ("/a/b/", "/a/b/", "/a/b/"),
            ("/%7Euser", "/~user", "/~user"),
            ("/a%25b", "/a%25b", "/a%25b"),
            ("/A%C3%A9", "/Aé", "/A%C3%A9"),
            ("/a/b/..%2f", "/a/b/..%2F", "/a/b/..%2F"),
            ("/%ff", "/%FF", "/%FF"),
            ("/a/b/..", "/a/", "/a/"),
            ("/a/.", "/a/", "/a/"),
            ("/a%zz", "/a%zz", "/a%zz"),
            ("/", "/", "/"),
        ];
        for (request, matched, sent) in cases {
            assert_eq!(normalize(request), matched, "{request}");
            let mut out = String::new();
            escape(&normalize(request), &mut out);
            assert_eq!(out, sent, "{request}");
        }
    }
}

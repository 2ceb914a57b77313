//! Which bytes are allowed where in a message (RFC 9110, section 5; RFC 3986).

use crate::percent;

const TOKEN: u8 = 1;
const VALUE: u8 = 2;
const REG_NAME: u8 = 4;
const TARGET: u8 = 8;
/// Allowed between the dots of a host name.
const LABEL: u8 = 16;

const CLASSES: [u8; 256] = {
    let mut table = [0; 256];
    let mut i = 0;
    while i < 256 {
        let b = i as u8;
        let unreserved = b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_' | b'~');
        if b.is_ascii_alphanumeric()
            || matches!(
                b,
                b'!' | b'#'..=b'\'' | b'*' | b'+' | b'-' | b'.' | b'^' | b'_' | b'`' | b'|' | b'~'
            )
        {
            table[i] |= TOKEN;
        }
        if b == b'\t' || b >= 0x20 && b != 0x7f {
            table[i] |= VALUE;
        }
        if unreserved
            || matches!(
                b,
                b'!' | b'$' | b'&' | b'\'' | b'(' | b')' | b'*' | b'+' | b';' | b'='
            )
        {
            table[i] |= if b == b'.' {
                REG_NAME
            } else {
                REG_NAME | LABEL
            };
        }
        if b > 0x20 && b < 0x7f && b != b'#' {
            table[i] |= TARGET;
        }
        i += 1;
    }
    table
};

const fn has(byte: u8, class: u8) -> bool {
    CLASSES[byte as usize] & class != 0
}

/// Whether this is a token, such as a method or field name (RFC 9110, section 5.6.2).
pub fn is_token(bytes: &[u8]) -> bool {
    !bytes.is_empty() && token_length(bytes) == bytes.len()
}

/// How many bytes at the start of `bytes` are allowed in a token.
#[inline(always)]
pub fn token_length(bytes: &[u8]) -> usize {
    let mut at = 0;
    // letters, digits and dashes, eight at a time: nearly all names have nothing else
    while let Some(eight) = bytes[at..].first_chunk() {
        let word = u64::from_le_bytes(*eight);
        let ascii = word & (0x7f * ONES);
        let dash = !((ascii ^ (u64::from(b'-') * ONES)) + 0x7f * ONES);
        let common = (letters(ascii) | within(ascii, b'0', b'9') | dash) & !word & HIGH;
        if common == HIGH {
            at += 8;
            continue;
        }
        at += (common ^ HIGH).trailing_zeros() as usize / 8;
        if !has(bytes[at], TOKEN) {
            return at;
        }
        at += 1;
    }
    at + bytes[at..]
        .iter()
        .position(|b| !has(*b, TOKEN))
        .unwrap_or(bytes.len() - at)
}

/// 1 in each of eight bytes, and the highest bit of each.
pub(crate) const ONES: u64 = u64::MAX / 255;
const HIGH: u64 = 0x80 * ONES;

/// Sets the highest bit of each of eight bytes that is between `first` and `last`. All bytes must
/// be below 0x80. The other bits are undefined.
#[inline]
const fn within(ascii: u64, first: u8, last: u8) -> u64 {
    (ascii + (0x80 - first as u64) * ONES) & !(ascii + (0x7f - last as u64) * ONES)
}

/// The same for ASCII letters.
#[inline]
const fn letters(ascii: u64) -> u64 {
    within(ascii | (0x20 * ONES), b'a', b'z')
}

/// Whether two names are equal, ignoring ASCII case. If `b` is a constant, this takes a few
/// instructions.
#[inline(always)]
pub fn same(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match b.len() {
        0..8 => same_few(a, b),
        // the two may overlap
        8..=16 => same_chunk(a, b, 0) && same_chunk(a, b, b.len() - 8),
        _ => same_chunk(a, b, b.len() - 8) && same_whole_chunks(a, b),
    }
}

fn same_whole_chunks(a: &[u8], b: &[u8]) -> bool {
    (0..b.len() / 8).all(|chunk| same_chunk(a, b, 8 * chunk))
}

/// For less than eight bytes.
#[inline]
fn same_few(a: &[u8], b: &[u8]) -> bool {
    match (
        a.first_chunk(),
        a.last_chunk(),
        b.first_chunk(),
        b.last_chunk(),
    ) {
        (Some(a), Some(a_last), Some(b), Some(b_last)) => {
            same_eight(join(*a, *a_last), join(*b, *b_last))
        }
        _ => a.eq_ignore_ascii_case(b),
    }
}

#[inline]
fn join(first: [u8; 4], last: [u8; 4]) -> u64 {
    u64::from(u32::from_le_bytes(first)) | u64::from(u32::from_le_bytes(last)) << 32
}

/// Whether two header names may be the same variable for a service. CGI, WSGI, Rack and PHP convert
/// letters to upper case and other characters to `_`, so `X-Real-IP`, `X_Real_IP` and `x.real.ip`
/// are the same to them.
#[inline]
pub fn same_variable(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && same_but_for_punctuation(a, b)
}

/// Whether a service may take the start of this header name for the prefix. See [`same_variable`].
#[inline]
pub fn has_prefix(name: &[u8], prefix: &[u8]) -> bool {
    name.get(..prefix.len())
        .is_some_and(|start| same_variable(start, prefix))
}

/// For names of the same length.
fn same_but_for_punctuation(a: &[u8], b: &[u8]) -> bool {
    let is_alike = |(a, b): (&u8, &u8)| {
        a.eq_ignore_ascii_case(b) || !a.is_ascii_alphanumeric() && !b.is_ascii_alphanumeric()
    };
    same(a, b) || a.iter().zip(b).all(is_alike)
}

#[inline]
fn same_chunk(a: &[u8], b: &[u8], at: usize) -> bool {
    let (Some(a), Some(b)) = (a[at..].first_chunk(), b[at..].first_chunk()) else {
        return false;
    };
    same_eight(u64::from_le_bytes(*a), u64::from_le_bytes(*b))
}

#[inline]
fn same_eight(a: u64, b: u64) -> bool {
    // they may only differ in the bit for case, and only in letters
    let case_bits = (letters(b & (0x7f * ONES)) & !b & HIGH) >> 2;
    a | case_bits == b | case_bits
}

/// Whether this is a valid field value: no control characters other than tab.
pub fn is_value(bytes: &[u8]) -> bool {
    value_length(bytes) == bytes.len()
}

/// Length of the valid field value at the start of `bytes`. It ends at the first control character.
#[inline(always)]
pub fn value_length(bytes: &[u8]) -> usize {
    let mut at = 0;
    // Eight bytes at a time. In the result, the highest bit of each control character is set.
    while let Some(eight) = bytes[at..].first_chunk() {
        let word = u64::from_le_bytes(*eight);
        let found = !(within(word & (0x7f * ONES), b' ', b'~') | word) & HIGH;
        if found == 0 {
            at += 8;
            if at == CHUNK {
                at += valid_chunks(&bytes[at..]);
            }
            continue;
        }
        at += found.trailing_zeros() as usize / 8;
        if bytes[at] != b'\t' {
            return at;
        }
        at += 1;
    }
    at + bytes[at..]
        .iter()
        .position(|b| !has(*b, VALUE))
        .unwrap_or(bytes.len() - at)
}

/// Long values, such as tokens and cookies, are checked in chunks of this many bytes.
const CHUNK: usize = 64;

/// Length of the chunks at the start of `bytes` that are valid in a field value.
#[inline(never)]
fn valid_chunks(bytes: &[u8]) -> usize {
    let (chunks, _) = bytes.as_chunks::<CHUNK>();
    let valid = chunks.iter().take_while(|chunk| {
        // no early exit, so that the compiler can vectorize it
        !chunk.iter().fold(false, |bad, b| {
            bad | ((*b < 0x20) & (*b != b'\t')) | (*b == 0x7f)
        })
    });
    valid.count() * CHUNK
}

/// `name ":" value` at the start of a slice. Offsets are relative to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldLine {
    /// Length of the name, or 0 if there is none.
    pub name: usize,
    /// Whether there is a colon after the name.
    pub colon: bool,
    /// Start and end of the value, without surrounding whitespace.
    pub value: (usize, usize),
    /// The first byte that is not allowed in a value. In a valid line, this is the line break.
    pub end: usize,
}

impl FieldLine {
    #[inline(always)]
    pub fn read(bytes: &[u8]) -> Self {
        let name = token_length(bytes);
        let Some((b':', after)) = bytes[name..].split_first() else {
            return Self {
                name,
                colon: false,
                value: (name, name),
                end: name,
            };
        };
        let length = value_length(after);
        let end = name + 1 + length;
        let mut value = &after[..length];
        while let [b' ' | b'\t', rest @ ..] = value {
            value = rest;
        }
        let start = end - value.len();
        while let [rest @ .., b' ' | b'\t'] = value {
            value = rest;
        }
        Self {
            name,
            colon: true,
            value: (start, start + value.len()),
            end,
        }
    }

    /// Whether the line is formatted like Troop's own.
    #[inline]
    pub fn is_plain(&self, bytes: &[u8]) -> bool {
        self.value == (self.name + 2, self.end) && bytes[self.name + 1] == b' '
    }
}

/// Removes surrounding spaces and tabs, but no other whitespace (RFC 9110, section 5.6.3).
#[inline]
pub fn trim(mut bytes: &[u8]) -> &[u8] {
    while let [b' ' | b'\t', rest @ ..] | [rest @ .., b' ' | b'\t'] = bytes {
        bytes = rest;
    }
    bytes
}

/// Whether a byte is allowed unescaped in a request target. Non-ASCII bytes are invalid, but
/// common, and allowed here.
#[inline]
pub fn is_target(byte: u8) -> bool {
    has(byte, TARGET)
}

/// Whether this is a valid `host [":" port]`, as in Host and `:authority` (RFC 3986, section
/// 3.2.2).
///
/// Stricter than the grammar: the host must not be empty or contain a comma or two consecutive
/// dots. Such names are not used, and implementations disagree about their meaning.
pub fn is_host(value: &[u8]) -> bool {
    let after_host = match value {
        [b'[', rest @ ..] => memchr::memchr(b']', rest)
            .filter(|end| is_ip_literal(&rest[..*end]))
            .map(|end| &rest[end + 1..]),
        [] | [b':', ..] | [b'.'] | [b'.', b':', ..] => None,
        _ => Some(after_reg_name(value)),
    };
    match after_host {
        Some([]) => true,
        Some([b':', port @ ..]) => is_port(port),
        _ => false,
    }
}

/// Skips what is valid in a host name.
fn after_reg_name(mut rest: &[u8]) -> &[u8] {
    loop {
        rest = match rest {
            [byte, after @ ..] if has(*byte, LABEL) => after,
            [b'.', b'.', ..] => return rest,
            [b'.', after @ ..] => after,
            _ => match percent::first(rest) {
                Some(decoded) if decoded > 0x20 && decoded != 0x7f => &rest[3..],
                _ => return rest,
            },
        };
    }
}

fn is_ip_literal(literal: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(literal) else {
        return false;
    };
    if let Some(future) = text.strip_prefix(['v', 'V']) {
        return future.split_once('.').is_some_and(|(version, address)| {
            !version.is_empty()
                && version.bytes().all(|b| b.is_ascii_hexdigit())
                && !address.is_empty()
                && address.bytes().all(|b| has(b, REG_NAME) || b == b':')
        });
    }
    text.parse::<std::net::Ipv6Addr>().is_ok()
}

fn is_port(port: &[u8]) -> bool {
    port.len() <= 5
        && port.iter().all(u8::is_ascii_digit)
        && port.iter().fold(0, |n, d| n * 10 + u32::from(d - b'0')) <= 65535
}

#[cfg(test)]
mod tests {
    use super::{
        FieldLine, TOKEN, has, is_host, is_token, is_value, same, token_length, trim, value_length,
    };

    #[test]
    fn long_values_end_at_the_first_control_character() {
        for end in 0..300 {
            for control in [0, b'\r', b'\n', 0x7f] {
                let mut bytes = [b'a'; 400];
                bytes[100] = b'\t';
                bytes[end] = control;
                assert_eq!(value_length(&bytes), end);
            }
        }
    }

    #[test]
    fn hosts() {
        for good in [
            "a.test",
            "A.Test",
            "a.test.",
            "a.test:80",
            "a.test:",
            "127.0.0.1",
            "[::1]",
            "[::1]:8000",
            "[v1.a:b]",
            "a_b.test",
            "xn--bcher-kva.test",
            "a%2Db.test",
            "localhost",
            "1",
            "a-",
            "a!b",
            "a:0",
            "a:65535",
        ] {
            assert!(is_host(good.as_bytes()), "{good}");
        }
        for bad in [
            "",
            ":80",
            ".",
            "a b",
            "a/b",
            "a@b",
            "u:p@a",
            "a?b",
            "a#b",
            "a\\b",
            "a\"b",
            "<a>",
            "a^b",
            "a`b",
            "a{b}",
            "a|b",
            "a,b",
            "a..b",
            "a:b",
            "a:80:80",
            "a:-1",
            "a:+1",
            "a:65536",
            "a:999999",
            "::1",
            "[::1",
            "::1]",
            "[::1]x",
            "[::1]:x",
            "[g::1]",
            "[127.0.0.1]",
            "[]",
            "[::1%25eth0]",
            "a%",
            "a%2",
            "a%zz",
            "a%00b",
            "a%0ab",
            "b\u{fc}cher.test",
            "a\tb",
            "http://a.test",
        ] {
            assert!(!is_host(bad.as_bytes()), "{bad}");
        }
    }

    #[test]
    fn white_space() {
        for (given, trimmed) in [
            (" \ta b\t ", "a b"),
            ("", ""),
            (" ", ""),
            ("\ra", "\ra"),
            ("a\x0c", "a\x0c"),
            ("a\r ", "a\r"),
        ] {
            assert_eq!(trim(given.as_bytes()), trimmed.as_bytes());
        }
    }

    #[test]
    fn tokens_and_values() {
        assert!(is_token(b"X-A_b.1!#$%&'*+^`|~"));
        for bad in [
            "", "a b", "a:", "a\t", "(a)", "a,b", "\u{fc}", "a\0", "\"a\"", "a/b", "[a]", "{a}",
            "a@b",
        ] {
            assert!(!is_token(bad.as_bytes()), "{bad}");
        }
        assert!(is_value("a\tb \u{fc}\"()".as_bytes()) && is_value(b"") && is_value(b"\xff"));
        for bad in [&b"a\0"[..], b"a\rb", b"a\nb", b"\x0b", b"\x7f", b"\x1f"] {
            assert!(!is_value(bad));
        }
    }

    #[test]
    fn the_same_but_for_the_case_of_letters() {
        let texts = [
            "x-forwarded-for",
            "content-type",
            "te",
            "a_long-name.with^all~kinds`of@bytes[in]{it}",
            "t\u{e4}glich \u{c4}",
        ];
        for text in texts.map(str::as_bytes) {
            for start in 0..text.len() {
                let text = &text[start..];
                for at in 0..text.len() {
                    for byte in 0..=255 {
                        let mut other = text.to_vec();
                        other[at] = byte;
                        assert_eq!(
                            same(text, &other),
                            text.eq_ignore_ascii_case(&other),
                            "{text:?} {other:?}"
                        );
                    }
                }
                assert!(same(text, &text.to_ascii_uppercase()) && !same(text, &text[1..]));
            }
        }
    }

    #[test]
    fn tokens_end_at_what_is_none() {
        for byte in 0..=255 {
            for at in 0..20 {
                let mut text = *b"Some-Name0of-20bytes";
                text[at] = byte;
                assert_eq!(
                    token_length(&text),
                    if has(byte, TOKEN) { 20 } else { at },
                    "{byte} at {at}"
                );
            }
        }
    }

    fn line(name: usize, colon: bool, value: (usize, usize), end: usize) -> FieldLine {
        FieldLine {
            name,
            colon,
            value,
            end,
        }
    }

    #[test]
    fn field_lines() {
        for (text, expected, plain) in [
            ("A: b\r\n", line(1, true, (3, 4), 4), true),
            ("A:b\r\n", line(1, true, (2, 3), 3), false),
            ("A:\tb\n", line(1, true, (3, 4), 4), false),
            ("A: b \r\n", line(1, true, (3, 4), 5), false),
            ("A:  b\r", line(1, true, (4, 5), 5), false),
            ("A: \r\n", line(1, true, (3, 3), 3), true),
            ("A:\r\n", line(1, true, (2, 2), 2), false),
            ("A", line(1, false, (1, 1), 1), false),
            ("A b: c", line(1, false, (1, 1), 1), false),
            (": c", line(0, true, (2, 3), 3), true),
        ] {
            assert_eq!(FieldLine::read(text.as_bytes()), expected, "{text:?}");
            assert_eq!(expected.is_plain(text.as_bytes()), plain, "{text:?}");
        }
    }

    #[test]
    fn values_end_at_control_characters() {
        let text = "a value\tof some length \u{fc}, ~\u{80}".as_bytes();
        for start in 0..text.len() {
            for end in start..=text.len() {
                let value = &text[start..end];
                assert_eq!(value_length(value), value.len());
                for control in (0..=255).filter(|b| *b < 0x20 && *b != b'\t' || *b == 0x7f) {
                    assert_eq!(
                        value_length(&[value, &[control], text].concat()),
                        value.len(),
                        "{value:?} {control}"
                    );
                }
            }
        }
    }
}

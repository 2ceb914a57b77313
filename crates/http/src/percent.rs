//! Percent-encoding (RFC 3986, section 2.1).

use std::borrow::Cow;

/// The byte encoded by `%` and two hexadecimal digits at the start of `bytes`.
pub fn first(bytes: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = bytes else {
        return None;
    };
    Some((digit(*high)? * 16 + digit(*low)?) as u8)
}

fn digit(byte: u8) -> Option<u32> {
    char::from(byte).to_digit(16)
}

/// Decodes each `%XX`. Incomplete ones are not changed.
pub fn decode(text: &[u8]) -> Cow<'_, [u8]> {
    // Most texts have no escapes, and `memchr` finds that out faster than the decoder.
    if memchr::memchr(b'%', text).is_none() {
        return text.into();
    }
    percent_encoding::percent_decode(text).into()
}

/// Appends `%XX`.
pub fn push_encoded(out: &mut String, byte: u8) {
    out.push_str(percent_encoding::percent_encode_byte(byte));
}

/// Encodes control characters, which would end a header field. Other characters are not changed.
pub fn encode_controls(text: &str) -> Cow<'_, str> {
    encode(text, |byte| byte.is_ascii_control())
}

/// Encodes control characters and spaces, which would end a part of a request line. Other
/// characters are not changed.
pub fn encode_separators(text: &str) -> Cow<'_, str> {
    encode(text, |byte| byte.is_ascii_control() || byte == b' ')
}

fn encode(text: &str, is_encoded: impl Fn(u8) -> bool) -> Cow<'_, str> {
    if !text.bytes().any(&is_encoded) {
        return text.into();
    }
    let mut out = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match u8::try_from(c) {
            Ok(byte) if is_encoded(byte) => push_encoded(&mut out, byte),
            _ => out.push(c),
        }
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::{decode, encode_controls, push_encoded};

    #[test]
    fn control_characters_are_encoded() {
        assert_eq!(encode_controls("/a b/é"), "/a b/é");
        assert_eq!(encode_controls("/a\r\nX: é\0"), "/a%0D%0AX: é%00");
    }

    #[test]
    fn bytes_are_decoded_once() {
        let cases: [(&str, &[u8]); 8] = [
            ("", b""),
            ("a b", b"a b"),
            ("%41b%2f%2F", b"Ab//"),
            ("%2541", b"%41"),
            ("%", b"%"),
            ("%4", b"%4"),
            ("%4g%%41", b"%4g%A"),
            ("%+1%ff", b"%+1\xff"),
        ];
        for (text, decoded) in cases {
            assert_eq!(&*decode(text.as_bytes()), decoded, "{text}");
        }
    }

    #[test]
    fn all_bytes_can_be_encoded() {
        for byte in 0..=255 {
            let mut text = String::new();
            push_encoded(&mut text, byte);
            assert_eq!(&*decode(text.as_bytes()), [byte]);
        }
    }
}

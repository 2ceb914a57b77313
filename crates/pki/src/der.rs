//! Reads and writes values in DER format (X.690).

pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const OBJECT_ID: u8 = 0x06;
pub const ENUMERATED: u8 = 0x0a;
pub const GENERALIZED_TIME: u8 = 0x18;
pub const SEQUENCE: u8 = 0x30;

/// A value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DerElement<'a> {
    pub tag: u8,
    pub contents: &'a [u8],
    /// With tag and length.
    pub encoded: &'a [u8],
}

/// Reads the values in a byte string, one after the other.
#[derive(Clone, Copy)]
pub struct DerReader<'a>(pub &'a [u8]);

impl<'a> DerReader<'a> {
    /// The next value. `None` at the end, or if it is malformed.
    #[expect(clippy::should_implement_trait, reason = "`None` also means malformed")]
    pub fn next(&mut self) -> Option<DerElement<'a>> {
        let [tag, length, rest @ ..] = self.0 else {
            return None;
        };
        let (length, rest) = match length {
            0..=0x7f => (usize::from(*length), rest),
            0x81..=0x84 => {
                let (bytes, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
                let length = bytes.iter().fold(0, |sum, b| sum << 8 | usize::from(*b));
                (length, rest)
            }
            _ => return None,
        };
        let (contents, after) = rest.split_at_checked(length)?;
        let encoded = &self.0[..self.0.len() - after.len()];
        self.0 = after;
        Some(DerElement {
            tag: *tag,
            contents,
            encoded,
        })
    }

    /// The contents of the next value, if it has this tag. Otherwise, nothing is read.
    pub fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        let mut ahead = *self;
        let element = ahead.next().filter(|element| element.tag == tag)?;
        *self = ahead;
        Some(element.contents)
    }

    /// A reader for the contents of the next value, if it has this tag.
    pub fn enter(&mut self, tag: u8) -> Option<Self> {
        self.read(tag).map(DerReader)
    }
}

/// Encodes a value whose contents are these parts.
pub fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let length = contents.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut encoded = vec![tag];
    match length {
        [] => encoded.push(0),
        [short @ ..=0x7f] => encoded.push(*short),
        long => {
            encoded.push(0x80 | long.len() as u8);
            encoded.extend(long);
        }
    }
    encoded.extend(contents);
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_values_can_be_read() {
        for length in [0, 1, 127, 128, 255, 256, 70_000] {
            let contents = vec![7; length];
            let encoded = element(OCTET_STRING, &[&contents]);
            let followed = [encoded.as_slice(), &[5, 0]].concat();
            let mut reader = DerReader(&followed);
            assert_eq!(reader.read(SEQUENCE), None);
            let found = reader.next().unwrap();
            assert_eq!(found.contents, contents);
            assert_eq!(found.encoded, encoded);
            assert_eq!(reader.0, [5, 0]);
        }
    }

    #[test]
    fn malformed_values_are_not_read() {
        for bytes in [
            &[][..],
            &[4],
            &[4, 1],
            &[4, 0x80, 0, 0],
            &[4, 0x84, 0xff, 0xff, 0xff, 0xff, 0],
            &[4, 0x85, 0, 0, 0, 0, 1, 0],
        ] {
            assert_eq!(DerReader(bytes).next(), None, "{bytes:x?}");
        }
    }
}

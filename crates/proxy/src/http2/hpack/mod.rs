//! HPACK, the compression of fields (RFC 7541).

mod decoder;
mod encoder;
mod huffman;
mod request_table;
mod requests;
mod table;

pub use decoder::HpackDecoder;
pub use encoder::HpackEncoder;
pub(crate) use request_table::RequestTable;
pub use requests::{Http2Request, RequestFields};

/// What a field counts besides its name and value, in tables and size limits (section 4.1).
pub const FIELD_OVERHEAD: usize = 32;

/// The first byte of a representation: some fixed bits, and then the start of an integer (sections
/// 5 and 6).
#[derive(Clone, Copy)]
struct IntegerPrefix {
    pattern: u8,
    /// The bits of the integer.
    mask: u8,
}

const INDEXED: IntegerPrefix = IntegerPrefix::new(0x80, 0x7f);
const WITH_INDEXING: IntegerPrefix = IntegerPrefix::new(0x40, 0x3f);
const SIZE_UPDATE: IntegerPrefix = IntegerPrefix::new(0x20, 0x1f);
const NEVER_INDEXED: IntegerPrefix = IntegerPrefix::new(0x10, 0x0f);
const WITHOUT_INDEXING: IntegerPrefix = IntegerPrefix::new(0, 0x0f);
const HUFFMAN_STRING: IntegerPrefix = IntegerPrefix::new(0x80, 0x7f);
const RAW_STRING: IntegerPrefix = IntegerPrefix::new(0, 0x7f);

impl IntegerPrefix {
    const fn new(pattern: u8, mask: u8) -> Self {
        Self { pattern, mask }
    }

    fn starts(self, bytes: &[u8]) -> bool {
        bytes
            .first()
            .is_some_and(|first| first & !self.mask == self.pattern)
    }

    /// `None` if the integer is incomplete or longer than five bytes.
    #[inline]
    fn read(self, bytes: &mut &[u8]) -> Option<usize> {
        let mut number = usize::from(*bytes.split_off_first()? & self.mask);
        if number < usize::from(self.mask) {
            return Some(number);
        }
        for shift in [0, 7, 14, 21] {
            let byte = *bytes.split_off_first()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    #[inline]
    fn write(self, out: &mut Vec<u8>, number: usize) {
        let Some(mut rest) = number.checked_sub(usize::from(self.mask)) else {
            return out.push(self.pattern | number as u8);
        };
        out.push(self.pattern | self.mask);
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
}

/// Whether the length of a string fits into one byte.
fn is_short(text: &[u8]) -> bool {
    text.len() < usize::from(RAW_STRING.mask)
}

/// Appends a name or a value. For a short one, the Huffman code would cost more time than its few
/// saved bytes are worth.
fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    if !is_short(text) {
        let length = huffman::encoded_length(text);
        if length <= text.len() {
            HUFFMAN_STRING.write(out, length);
            return huffman::encode(text, out);
        }
    }
    RAW_STRING.write(out, text.len());
    out.extend_from_slice(text);
}

#[cfg(test)]
mod tests;

//! Decodes field blocks.

use troop_http::syntax::{is_token, is_value};

use super::table::{HpackTable, MAX_CAPACITY};
use super::{
    HUFFMAN_STRING, INDEXED, RAW_STRING, SIZE_UPDATE, WITH_INDEXING, WITHOUT_INDEXING, huffman,
};
use crate::http2::frame::{ErrorCode, Http2Error};

const UNDECODABLE: Http2Error = Http2Error::new(ErrorCode::Compression, "invalid HPACK");

#[derive(Default)]
pub struct HpackDecoder {
    table: HpackTable,
}

impl HpackDecoder {
    /// Passes each name and value of a complete field block to `field`. After an error, the decoder
    /// can't be used anymore.
    ///
    /// Names are tokens in lower case, possibly after a colon, and values have no control
    /// characters (RFC 9113, section 8.2.1). Any other field is passed with an empty name. It only
    /// makes its own message malformed, so it still enters the table.
    pub fn decode(
        &mut self,
        mut block: &[u8],
        mut field: impl FnMut(&[u8], &[u8]) -> Result<(), Http2Error>,
    ) -> Result<(), Http2Error> {
        while SIZE_UPDATE.starts(block) {
            let capacity = SIZE_UPDATE.read(&mut block).filter(|n| *n <= MAX_CAPACITY);
            self.table.set_capacity(capacity.ok_or(UNDECODABLE)?);
        }
        let mut text = Vec::new();
        while !block.is_empty() {
            if INDEXED.starts(block) {
                let index = INDEXED.read(&mut block).ok_or(UNDECODABLE)?;
                let entry = self.table.get_with_validity(index);
                let (name, value, is_valid) = entry.ok_or(UNDECODABLE)?;
                field(if is_valid { name } else { &[] }, value)?;
                continue;
            }

            let is_added = WITH_INDEXING.starts(block);
            let (name, value) = self.literal(&mut block, &mut text).ok_or(UNDECODABLE)?;
            let token = name.strip_prefix(b":").unwrap_or(name);
            let is_valid =
                is_token(token) && !token.iter().any(u8::is_ascii_uppercase) && is_value(value);
            field(if is_valid { name } else { &[] }, value)?;
            if is_added {
                self.table.insert(name, value, is_valid);
            }
        }
        Ok(())
    }

    /// Decodes a literal field into `text`.
    fn literal<'a>(
        &self,
        block: &mut &[u8],
        text: &'a mut Vec<u8>,
    ) -> Option<(&'a [u8], &'a [u8])> {
        let index = if WITH_INDEXING.starts(block) {
            WITH_INDEXING.read(block)?
        } else if SIZE_UPDATE.starts(block) {
            // only allowed before the first field
            return None;
        } else {
            // "never indexed" has the same layout
            WITHOUT_INDEXING.read(block)?
        };
        text.clear();
        text.reserve(2 * block.len());
        match index {
            0 => read_string(block, text)?,
            _ => text.extend_from_slice(self.table.get(index)?.0),
        }
        let name = text.len();
        read_string(block, text)?;
        Some(text.split_at(name))
    }
}

fn read_string(block: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let is_coded = HUFFMAN_STRING.starts(block);
    let length = RAW_STRING.read(block)?;
    let (string, rest) = block.split_at_checked(length)?;
    *block = rest;
    if is_coded {
        return huffman::decode(string, out);
    }
    out.extend_from_slice(string);
    Some(())
}

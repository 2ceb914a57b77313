//! Encodes field blocks.

use troop_http::syntax::{is_token, is_value, same};

use super::table::{FIRST_DYNAMIC, HpackTable, STATIC};
use super::{
    FIELD_OVERHEAD, HUFFMAN_STRING, INDEXED, NEVER_INDEXED, RAW_STRING, SIZE_UPDATE, WITH_INDEXING,
    WITHOUT_INDEXING, huffman,
};

/// Fields that stay out of the table. The size of a message must not confirm the guess of a secret
/// (RFC 7541, section 7.1), and values that rarely repeat would only push out others.
const UNINDEXED: [&[u8]; 10] = [
    b"content-length",
    b"x-kong-request-id",
    b"grpc-timeout",
    b"etag",
    b"age",
    b"location",
    b"set-cookie",
    b"cookie",
    b"authorization",
    b"proxy-authorization",
];

/// Shorter strings of requests are sent without the Huffman code, which would cost more than it
/// saves.
const MIN_CODED_IN_REQUESTS: usize = 128;

/// Entries are found by searching for a hash of one byte, which takes a few vector instructions.
pub struct HpackEncoder {
    table: HpackTable,
    /// The hash of each entry of both tables, in the order of their indexes.
    field_hashes: Vec<u8>,
    /// The same for names alone.
    name_hashes: Vec<u8>,
    /// Whether the peer has yet to be told the table's capacity.
    has_shrunk: bool,
    /// Shorter strings are sent without the Huffman code.
    min_coded: usize,
    /// Whether fields may enter the dynamic table.
    is_indexing: bool,
}

impl Default for HpackEncoder {
    fn default() -> Self {
        let (field_hashes, name_hashes) = STATIC
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
            .map(|(name, value)| (hash(name, value), hash(name, b"")))
            .unzip();
        Self {
            table: HpackTable::default(),
            field_hashes,
            name_hashes,
            has_shrunk: false,
            min_coded: 1,
            is_indexing: true,
        }
    }
}

impl HpackEncoder {
    /// An encoder for a connection to an upstream, which carries the requests of many users.
    ///
    /// Any field may hold a secret, and one user must not be able to confirm a guess of another's
    /// (RFC 7541, section 7.1). So no field enters the table, and all are marked as never indexed.
    /// That also keeps the mark on those that had it when they arrived (section 7.1.3).
    pub(crate) fn for_requests() -> Self {
        Self {
            min_coded: MIN_CODED_IN_REQUESTS,
            is_indexing: false,
            ..Self::default()
        }
    }

    /// Follows the peer's SETTINGS_HEADER_TABLE_SIZE. The table never grows again.
    pub fn limit_table(&mut self, capacity: usize) {
        if capacity < self.table.capacity() {
            self.table.set_capacity(capacity);
            self.has_shrunk = true;
        }
    }

    /// Starts a field block. Requests and trailers have no status.
    pub fn begin(&mut self, out: &mut Vec<u8>, status: Option<u16>) {
        if std::mem::take(&mut self.has_shrunk) {
            SIZE_UPDATE.write(out, self.table.capacity());
        }
        if let Some(status) = status {
            let mut digits = itoa::Buffer::new();
            self.pseudo_field(out, b":status", digits.format(status).as_bytes());
        }
    }

    /// Appends a pseudo-header field, which must be valid.
    #[inline]
    pub(crate) fn pseudo_field(&mut self, out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        match self.find_field(name, value) {
            Some(index) => INDEXED.write(out, index),
            None => self.literal(out, name, value),
        }
    }

    /// Appends a field with its name in lower case, unless it is invalid.
    pub fn field(&mut self, out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        match self.find_field(name, value) {
            Some(index) => INDEXED.write(out, index),
            None if is_token(name) && is_value(value) => self.literal(out, name, value),
            None => {}
        }
    }

    fn literal(&mut self, out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        let index = self.find(&self.name_hashes, hash(name, b""), |found, _| {
            same(found, name)
        });
        // A new name is always worth an entry. Those of secrets are in the static table.
        let is_added = self.is_indexing
            && name.len() + value.len() + FIELD_OVERHEAD <= self.table.capacity() / 4 * 3
            && (index.is_none() || !UNINDEXED.iter().any(|other| same(name, other)));
        let prefix = if is_added {
            WITH_INDEXING
        } else if self.is_indexing {
            WITHOUT_INDEXING
        } else {
            NEVER_INDEXED
        };
        prefix.write(out, index.unwrap_or(0));
        if index.is_none() {
            self.write_name(out, name);
        }
        self.write_string(out, value);
        if is_added {
            self.table.insert(name, value, true);
            self.field_hashes
                .insert(FIRST_DYNAMIC - 1, hash(name, value));
            self.name_hashes.insert(FIRST_DYNAMIC - 1, hash(name, b""));
            let entries = STATIC.len() + self.table.dynamic_entries();
            self.field_hashes.truncate(entries);
            self.name_hashes.truncate(entries);
        }
    }

    /// Writes a name in lower case. Requests repeat their names, so those need no allocation.
    fn write_name(&self, out: &mut Vec<u8>, name: &[u8]) {
        if name.len() >= self.min_coded {
            return self.write_string(out, &name.to_ascii_lowercase());
        }
        RAW_STRING.write(out, name.len());
        out.extend(name.iter().map(u8::to_ascii_lowercase));
    }

    fn write_string(&self, out: &mut Vec<u8>, text: &[u8]) {
        if text.len() >= self.min_coded {
            let length = huffman::encoded_length(text);
            if length <= text.len() {
                HUFFMAN_STRING.write(out, length);
                return huffman::encode(text, out);
            }
        }
        RAW_STRING.write(out, text.len());
        out.extend_from_slice(text);
    }

    #[inline]
    fn find_field(&self, name: &[u8], value: &[u8]) -> Option<usize> {
        self.find(&self.field_hashes, hash(name, value), |found, its_value| {
            its_value == value && same(found, name)
        })
    }

    /// The lowest index with this hash whose name and value are wanted.
    #[inline]
    fn find(
        &self,
        hashes: &[u8],
        hash: u8,
        is_wanted: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Option<usize> {
        memchr::memchr_iter(hash, hashes)
            .map(|at| at + 1)
            .find(|index| {
                let entry = self.table.get(*index);
                entry.is_some_and(|(name, value)| is_wanted(name, value))
            })
    }
}

/// Of the lengths and last bytes, ignoring case. At worst, a search compares all entries, of which
/// there are fewer than 200.
#[inline]
fn hash(name: &[u8], value: &[u8]) -> u8 {
    let last = |text: &[u8]| text.last().map_or(0, |byte| usize::from(byte | 0x20));
    (name.len() * 29 + last(name) * 7 + value.len() * 11 + last(value)) as u8
}

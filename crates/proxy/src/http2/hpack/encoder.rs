//! Encodes the field blocks of responses.

use troop_http::syntax::{is_token, is_value, same};

use super::table::{FIRST_DYNAMIC, HpackTable, MAX_CAPACITY, STATIC};
use super::{FIELD_OVERHEAD, INDEXED, SIZE_UPDATE, WITH_INDEXING, WITHOUT_INDEXING, write_string};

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

/// The statuses of the static table, and the index of the first (appendix A).
const STATIC_STATUSES: [u16; 7] = [200, 204, 206, 304, 400, 404, 500];
const FIRST_STATUS: usize = 8;

/// Entries are found by searching for a hash of one byte.
pub struct HpackEncoder {
    table: HpackTable,
    /// The hash of each dynamic entry, in the order of their indexes. Apart from statuses, the
    /// static table has no value that responses use.
    field_hashes: Vec<u8>,
    /// The hash of the name of each entry of both tables.
    name_hashes: Vec<u8>,
    /// Whether the peer has yet to be told the table's capacity.
    has_shrunk: bool,
}

impl Default for HpackEncoder {
    fn default() -> Self {
        let names = STATIC.iter().map(|(name, _)| name.as_bytes());
        Self {
            table: HpackTable::default(),
            field_hashes: Vec::new(),
            name_hashes: names.map(|name| hash(name, b"")).collect(),
            has_shrunk: false,
        }
    }
}

impl HpackEncoder {
    /// Follows the peer's SETTINGS_HEADER_TABLE_SIZE. The table never grows again.
    pub fn limit_table(&mut self, capacity: usize) {
        if capacity < self.table.capacity() {
            self.table.set_capacity(capacity);
            self.has_shrunk = true;
        }
    }

    /// Whether the peer's table has always had the default capacity.
    pub(crate) fn has_full_capacity(&self) -> bool {
        self.table.capacity() == MAX_CAPACITY
    }

    /// Starts a field block. Requests and trailers have no status.
    pub fn begin(&mut self, out: &mut Vec<u8>, status: Option<u16>) {
        if std::mem::take(&mut self.has_shrunk) {
            SIZE_UPDATE.write(out, self.table.capacity());
        }
        let Some(status) = status else {
            return;
        };
        if let Some(at) = STATIC_STATUSES.iter().position(|known| *known == status) {
            return INDEXED.write(out, FIRST_STATUS + at);
        }

        let mut digits = itoa::Buffer::new();
        let (name, value) = (b":status", digits.format(status).as_bytes());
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
        let index = self.find_name(name);
        // A new name is always worth an entry. Those of secrets are in the static table.
        let is_added = name.len() + value.len() + FIELD_OVERHEAD <= self.table.capacity() / 4 * 3
            && (index.is_none() || !UNINDEXED.iter().any(|other| same(name, other)));

        match is_added {
            true => WITH_INDEXING.write(out, index.unwrap_or(0)),
            false => WITHOUT_INDEXING.write(out, index.unwrap_or(0)),
        }
        if index.is_none() {
            write_string(out, &name.to_ascii_lowercase());
        }
        write_string(out, value);

        if is_added {
            self.table.insert(name, value, true);
            let entries = self.table.dynamic_entries();
            self.field_hashes.insert(0, hash(name, value));
            self.field_hashes.truncate(entries);
            self.name_hashes.insert(STATIC.len(), hash(name, b""));
            self.name_hashes.truncate(STATIC.len() + entries);
        }
    }

    /// The index of the dynamic entry with this name and value.
    ///
    /// Most fields are among the first few entries, where a loop is faster than `memchr`.
    fn find_field(&self, name: &[u8], value: &[u8]) -> Option<usize> {
        let wanted = hash(name, value);
        let mut from = 0;
        loop {
            let later = &self.field_hashes[from..];
            let at = from + later.iter().position(|other| *other == wanted)?;
            let (its_name, its_value) = self.table.get(FIRST_DYNAMIC + at)?;
            if its_value == value && same(its_name, name) {
                return Some(FIRST_DYNAMIC + at);
            }
            from = at + 1;
        }
    }

    /// The lowest index of an entry with this name.
    fn find_name(&self, name: &[u8]) -> Option<usize> {
        let is_same = |(its_name, _)| same(its_name, name);
        memchr::memchr_iter(hash(name, b""), &self.name_hashes)
            .map(|at| at + 1)
            .find(|index| self.table.get(*index).is_some_and(is_same))
    }
}

/// Of the lengths and last bytes, ignoring case. At worst, a search compares all entries, of which
/// there are fewer than 200.
#[inline]
fn hash(name: &[u8], value: &[u8]) -> u8 {
    let last = |text: &[u8]| text.last().map_or(0, |byte| usize::from(byte | 0x20));
    (name.len() * 29 + last(name) * 7 + value.len() * 11 + last(value)) as u8
}

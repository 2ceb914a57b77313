//! The static and the dynamic table (RFC 7541, sections 2.3 and 4).

use std::collections::VecDeque;

use super::FIELD_OVERHEAD;

/// The initial capacity of a dynamic table, in bytes. It is never raised.
pub const MAX_CAPACITY: usize = 4096;
/// The index of the newest dynamic entry.
pub const FIRST_DYNAMIC: usize = STATIC.len() + 1;

/// Appendix A. The first entry has the index 1.
pub const STATIC: &[(&str, &str)] = &[
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

struct TableEntry {
    /// The name, followed by the value.
    text: Box<[u8]>,
    name_length: usize,
    /// Whether HTTP allows the field. The peer's table has it either way.
    is_valid: bool,
}

pub struct HpackTable {
    /// The newest entry comes first.
    entries: VecDeque<TableEntry>,
    size: usize,
    capacity: usize,
}

impl Default for HpackTable {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            size: 0,
            capacity: MAX_CAPACITY,
        }
    }
}

impl HpackTable {
    /// The name and value at an index of either table.
    #[inline]
    pub fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        let (name, value, _) = self.get_with_validity(index)?;
        Some((name, value))
    }

    /// Also returns whether the field is valid.
    #[inline]
    pub fn get_with_validity(&self, index: usize) -> Option<(&[u8], &[u8], bool)> {
        if let Some((name, value)) = STATIC.get(index.checked_sub(1)?) {
            return Some((name.as_bytes(), value.as_bytes(), true));
        }
        let entry = self.entries.get(index - FIRST_DYNAMIC)?;
        let (name, value) = entry.text.split_at(entry.name_length);
        Some((name, value, entry.is_valid))
    }

    pub fn dynamic_entries(&self) -> usize {
        self.entries.len()
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
        self.evict();
    }

    /// An entry that exceeds the capacity empties the table (section 4.4).
    pub fn insert(&mut self, name: &[u8], value: &[u8], is_valid: bool) {
        self.size += name.len() + value.len() + FIELD_OVERHEAD;
        self.entries.push_front(TableEntry {
            text: [name, value].concat().into_boxed_slice(),
            name_length: name.len(),
            is_valid,
        });
        self.evict();
    }

    fn evict(&mut self) {
        while self.size > self.capacity
            && let Some(entry) = self.entries.pop_back()
        {
            self.size -= entry.text.len() + FIELD_OVERHEAD;
        }
    }
}

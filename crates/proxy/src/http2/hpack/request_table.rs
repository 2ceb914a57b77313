//! The few fields of requests that enter the table of a connection to an upstream.
//!
//! Decoding the gateway's own fields is a large part of what a small call costs its server. Each of
//! them gets one entry, from the first request that has it. Later requests refer to the entry's
//! name. They only refer to its value if that says nothing about a user, so the size of a request
//! never depends on another user's data (RFC 7541, section 7.1).

use super::table::FIRST_DYNAMIC;
use super::{INDEXED, NEVER_INDEXED, WITH_INDEXING, write_string};

/// The number of fields that [`CommonField::of`] knows. With values that are short, they fill less
/// than half of a table, so no entry is ever evicted.
pub(super) const COMMON_FIELDS: usize = 11;

#[derive(Clone, Copy, Default)]
pub(super) struct CommonField {
    number: u8,
    has_public_value: bool,
}

impl CommonField {
    /// The name must be in lower case.
    #[inline]
    pub fn of(name: &[u8], value: &[u8]) -> Option<Self> {
        let (number, has_public_value) = match name {
            b"content-type" if value == b"application/grpc" => (0, true),
            b"te" => (1, true),
            b"x-forwarded-proto" => (2, true),
            b"x-forwarded-port" => (3, true),
            // A list would also name the client's proxies.
            b"via" if !value.contains(&b',') => (4, true),
            b"x-real-ip" => (5, false),
            b"x-forwarded-for" => (6, false),
            b"x-forwarded-host" => (7, false),
            b"x-forwarded-path" => (8, false),
            b"x-forwarded-prefix" => (9, false),
            b"x-kong-request-id" => (10, false),
            _ => return None,
        };
        Some(Self {
            number,
            has_public_value,
        })
    }
}

struct RequestEntry {
    /// How many entries were added before this one.
    position: usize,
    public_value: Option<Box<[u8]>>,
}

/// What the upstream's table contains.
#[derive(Default)]
pub(crate) struct RequestTable {
    entries: [Option<RequestEntry>; COMMON_FIELDS],
    length: usize,
}

impl RequestTable {
    /// Appends a field to a block. Its value must be short.
    #[inline]
    pub(super) fn write(
        &mut self,
        out: &mut Vec<u8>,
        field: CommonField,
        name: &[u8],
        value: &[u8],
    ) {
        let Some(entry) = &self.entries[usize::from(field.number)] else {
            return self.add(out, field, name, value);
        };

        let index = FIRST_DYNAMIC + self.length - 1 - entry.position;
        if entry.public_value.as_deref() == Some(value) {
            INDEXED.write(out, index);
        } else {
            NEVER_INDEXED.write(out, index);
            write_string(out, value);
        }
    }

    #[cold]
    fn add(&mut self, out: &mut Vec<u8>, field: CommonField, name: &[u8], value: &[u8]) {
        WITH_INDEXING.write(out, 0);
        write_string(out, name);
        write_string(out, value);

        self.entries[usize::from(field.number)] = Some(RequestEntry {
            position: self.length,
            public_value: field.has_public_value.then(|| value.into()),
        });
        self.length += 1;
    }
}

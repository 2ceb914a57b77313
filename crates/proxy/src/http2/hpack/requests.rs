//! Encodes the fields of requests to upstreams.
//!
//! A connection to an upstream carries the requests of many users. Any field may hold a secret, and
//! one user must not be able to confirm a guess of another's (RFC 7541, section 7.1). So the fields
//! of clients stay out of the table, and are marked as never indexed. That also keeps the mark on
//! those that had it when they arrived (section 7.1.3). The exceptions are in [`RequestTable`].

use troop_http::syntax::trim;
use troop_plugin::forwarded::FieldWriter;

use super::request_table::{COMMON_FIELDS, CommonField, RequestTable};
use super::{FIELD_OVERHEAD, INDEXED, NEVER_INDEXED, RAW_STRING, is_short, write_string};
use crate::buffers;

// The indexes of the static table (appendix A).
const AUTHORITY: usize = 1;
const METHOD_GET: usize = 2;
const METHOD_POST: usize = 3;
const PATH: usize = 4;
const SCHEME_HTTP: usize = 6;
const SCHEME_HTTPS: usize = 7;

/// The headers of a request.
pub struct Http2Request<'a> {
    pub method: &'a str,
    pub is_tls: bool,
    pub authority: &'a str,
    /// The path and the query.
    pub target: &'a str,
    /// Without `Host` and the fields that are specific to a connection.
    pub fields: RequestFields,
}

impl Http2Request<'_> {
    /// The size in bytes, as SETTINGS_MAX_HEADER_LIST_SIZE counts it.
    pub(crate) fn size(&self) -> usize {
        let pseudo = [
            (":method", self.method),
            (":scheme", if self.is_tls { "https" } else { "http" }),
            (":authority", self.authority),
            (":path", self.target),
        ];
        let sizes = pseudo.map(|(name, value)| name.len() + value.len() + FIELD_OVERHEAD);
        sizes.iter().sum::<usize>() + self.fields.size
    }

    /// Appends all fields to a field block. Without a table, all are written in full.
    pub(crate) fn encode(&self, out: &mut Vec<u8>, table: Option<&mut RequestTable>) {
        match self.method {
            "GET" => INDEXED.write(out, METHOD_GET),
            "POST" => INDEXED.write(out, METHOD_POST),
            other => write_with_name_of(out, METHOD_GET, other),
        }
        match self.is_tls {
            true => INDEXED.write(out, SCHEME_HTTPS),
            false => INDEXED.write(out, SCHEME_HTTP),
        }
        write_with_name_of(out, AUTHORITY, self.authority);
        write_with_name_of(out, PATH, self.target);

        let (encoded, mut copied) = (&self.fields.encoded, 0);
        if let Some(table) = table {
            for place in &self.fields.common[..self.fields.common_count] {
                if copied < place.start {
                    out.extend_from_slice(&encoded[copied..place.start]);
                }

                // A byte for the representation comes first, and each string follows its length.
                let (name, value) = (place.start + 2, place.start + 3 + usize::from(place.name));
                copied = value + usize::from(place.value);
                table.write(
                    out,
                    place.field,
                    &encoded[name..value - 1],
                    &encoded[value..copied],
                );
            }
        }
        out.extend_from_slice(&encoded[copied..]);
    }
}

/// Appends a field that has the name of an entry in the static table.
fn write_with_name_of(out: &mut Vec<u8>, index: usize, value: &str) {
    NEVER_INDEXED.write(out, index);
    write_string(out, value.as_bytes());
}

/// The encoded fields that follow the pseudo-header fields. Add them with [`FieldWriter`].
pub struct RequestFields {
    encoded: Vec<u8>,
    /// As SETTINGS_MAX_HEADER_LIST_SIZE counts it.
    size: usize,
    common: [FieldPlace; COMMON_FIELDS],
    common_count: usize,
}

/// Where a field that may use the table is among the encoded ones.
#[derive(Clone, Copy, Default)]
struct FieldPlace {
    field: CommonField,
    start: usize,
    /// The lengths of its name and its value, in bytes.
    name: u8,
    value: u8,
}

impl Default for RequestFields {
    fn default() -> Self {
        Self {
            encoded: buffers::for_writing(),
            size: 0,
            common: Default::default(),
            common_count: 0,
        }
    }
}

impl Drop for RequestFields {
    fn drop(&mut self) {
        buffers::release_sent(&mut self.encoded);
    }
}

impl FieldWriter for RequestFields {
    /// HTTP/2 wants names in lower case, and values without surrounding whitespace (RFC 9113,
    /// section 8.2.1).
    fn field_with(&mut self, name: &[u8], write_value: impl FnOnce(&mut Vec<u8>)) {
        let out = &mut self.encoded;
        let field_start = out.len();
        NEVER_INDEXED.write(out, 0);
        RAW_STRING.write(out, name.len());
        let name_start = out.len();
        out.extend_from_slice(name);
        out[name_start..].make_ascii_lowercase();

        // The length comes before the value. For a short one, it is a single byte.
        out.push(0);
        let start = out.len();
        write_value(out);
        let value = trim(&out[start..]);
        self.size += name.len() + value.len() + FIELD_OVERHEAD;

        if is_short(value) && start + value.len() == out.len() {
            if let Some(field) = CommonField::of(&out[name_start..start - 1], value)
                && let Some(place) = self.common.get_mut(self.common_count)
            {
                *place = FieldPlace {
                    field,
                    start: field_start,
                    name: name.len() as u8,
                    value: value.len() as u8,
                };
                self.common_count += 1;
            }
            out[start - 1] = value.len() as u8;
        } else {
            let written = out.split_off(start - 1);
            write_string(out, trim(&written[1..]));
        }
    }
}

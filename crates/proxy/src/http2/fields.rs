//! The decoded fields of a message, and the rules that make it malformed (RFC 9113, section 8).

use std::ops::Range;

use troop_http::syntax::is_token;
use troop_http::{Headers, HopByHop};

use crate::http2::frame::Http2Error;
use crate::http2::hpack::{FIELD_OVERHEAD, HpackDecoder};

/// A section that is too large is still decoded, to keep the table in step with the client's. One
/// with this many times the maximum size closes the connection.
pub(crate) const BOMB_FACTOR: usize = 4;
/// Maximum memory to keep for the next section, in bytes.
const KEPT_MEMORY: usize = 4096;

#[derive(Clone, Copy)]
pub enum PseudoField {
    Method,
    Scheme,
    Authority,
    Path,
    Status,
}

/// Headers or trailers.
#[derive(Default)]
pub struct FieldSection {
    /// Without the pseudo-header fields.
    pub headers: Headers,
    pub content_length: Option<u64>,
    /// As SETTINGS_MAX_HEADER_LIST_SIZE counts it.
    pub size: usize,
    /// The size of the compressed block, in bytes.
    pub(crate) block_size: usize,
    /// If so, the fields are incomplete.
    pub is_too_large: bool,
    pub has_pseudo: bool,
    /// Whether a field is forbidden or misplaced, in headers as well as in trailers.
    pub is_malformed: bool,
    /// Whether there is a pseudo-header field that Troop doesn't support.
    has_foreign_pseudo: bool,
    /// Where each [`PseudoField`] is in `pseudo_values`.
    pseudo: [Option<Range<usize>>; 5],
    pseudo_values: Vec<u8>,
}

impl FieldSection {
    /// Replaces the fields with those of a block.
    pub fn decode(
        &mut self,
        decoder: &mut HpackDecoder,
        block: &[u8],
        max_size: usize,
    ) -> Result<(), Http2Error> {
        let max_decoded = max_size.saturating_mul(BOMB_FACTOR);
        self.decode_up_to(decoder, block, max_size, max_decoded)
    }

    /// Fields beyond `max_size` are discarded. Fields beyond `max_decoded` are an error.
    pub(crate) fn decode_up_to(
        &mut self,
        decoder: &mut HpackDecoder,
        block: &[u8],
        max_size: usize,
        max_decoded: usize,
    ) -> Result<(), Http2Error> {
        self.headers.clear();
        self.pseudo_values.clear();
        *self = Self {
            headers: std::mem::take(&mut self.headers),
            pseudo_values: std::mem::take(&mut self.pseudo_values),
            block_size: block.len(),
            ..Self::default()
        };

        decoder.decode(block, |name, value| {
            self.size += name.len() + value.len() + FIELD_OVERHEAD;
            if self.size > max_decoded {
                return Err(Http2Error::abuse("headers far too large"));
            } else if self.size > max_size {
                self.is_too_large = true;
            } else if name.is_empty() {
                self.is_malformed = true;
            } else if name.starts_with(b":") {
                self.add_pseudo(name, value);
            } else {
                self.add(name, value);
            }
            Ok(())
        })
    }

    /// Frees the memory of an unusually large section.
    pub fn shrink(&mut self) {
        if self.headers.memory() + self.pseudo_values.capacity() > KEPT_MEMORY {
            *self = Self::default();
        }
    }

    fn add_pseudo(&mut self, name: &[u8], value: &[u8]) {
        self.has_pseudo = true;
        self.is_malformed |= !self.headers.is_empty();
        let field = match name {
            b":method" => PseudoField::Method,
            b":scheme" => PseudoField::Scheme,
            b":authority" => PseudoField::Authority,
            b":path" => PseudoField::Path,
            b":status" => PseudoField::Status,
            _ => {
                self.has_foreign_pseudo = true;
                return;
            }
        };
        let start = self.pseudo_values.len();
        self.pseudo_values.extend_from_slice(value);
        let earlier = self.pseudo[field as usize].replace(start..start + value.len());
        self.is_malformed |= earlier.is_some();
    }

    fn add(&mut self, name: &[u8], value: &[u8]) {
        if name == b"content-length" {
            return self.add_content_length(value);
        }
        // section 8.2.2
        self.is_malformed |= match HopByHop::of(name) {
            None | Some(HopByHop::Trailer | HopByHop::Http2Settings) => false,
            Some(HopByHop::Te) => value != b"trailers",
            Some(_) => true,
        };
        self.headers.append_checked(name, value);
    }

    /// Keeps one length without leading zeros, which every upstream reads in the same way.
    fn add_content_length(&mut self, value: &[u8]) {
        let digits = std::str::from_utf8(value)
            .ok()
            .filter(|text| !text.starts_with('+'));
        let Some(length) = digits.and_then(|digits| digits.parse::<u64>().ok()) else {
            self.is_malformed = true;
            return;
        };
        if let Some(earlier) = self.content_length.replace(length) {
            self.is_malformed |= earlier != length;
        } else {
            let mut digits = itoa::Buffer::new();
            self.headers
                .append_checked(b"content-length", digits.format(length).as_bytes());
        }
    }

    pub fn pseudo(&self, field: PseudoField) -> Option<&[u8]> {
        Some(&self.pseudo_values[self.pseudo[field as usize].clone()?])
    }

    /// Path and query, without a fragment.
    pub fn target(&self) -> &[u8] {
        let path = self.pseudo(PseudoField::Path).unwrap_or_default();
        &path[..memchr::memchr(b'#', path).unwrap_or(path.len())]
    }

    /// The status, if these are well-formed headers of a response (section 8.3.2).
    pub fn status(&self) -> Option<u16> {
        let has_only_status = self.pseudo.iter().flatten().count() == 1;
        if self.is_malformed || self.has_foreign_pseudo || !has_only_status {
            return None;
        }
        match self.pseudo(PseudoField::Status)? {
            digits @ [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] => {
                let values = digits.iter().map(|digit| u16::from(digit - b'0'));
                Some(values.fold(0, |status, value| 10 * status + value))
            }
            _ => None,
        }
    }

    /// Whether these are well-formed headers of a request (sections 8.3.1 and 8.5).
    pub fn is_request(&self) -> bool {
        let has_status = self.pseudo(PseudoField::Status).is_some();
        if self.is_malformed || self.has_foreign_pseudo || has_status {
            return false;
        }
        match (
            self.pseudo(PseudoField::Method),
            self.pseudo(PseudoField::Scheme),
        ) {
            (Some(b"CONNECT"), scheme) => {
                scheme.is_none() && self.pseudo(PseudoField::Path).is_none()
            }
            (Some(method), Some(scheme)) => {
                is_token(method) && is_scheme(scheme) && is_target(self.target())
            }
            _ => false,
        }
    }
}

fn is_scheme(scheme: &[u8]) -> bool {
    scheme
        .iter()
        .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.'))
}

/// Whether a target would be one word in a request line. The rules of HTTP/1 are applied later, so
/// that both protocols accept the same targets.
fn is_target(target: &[u8]) -> bool {
    !target.is_empty() && !target.iter().any(|byte| matches!(byte, b' ' | b'\t'))
}

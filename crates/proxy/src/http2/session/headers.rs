//! Assembles and decodes the field blocks of headers and trailers (RFC 9113, section 4.3).

use super::{Http2Session, NewStream, SessionRole};
use crate::http2::frame::{Http2Error, Http2Frame, WRONG_LENGTH, flag, kind, u31};

/// Smaller CONTINUATION frames count as this many bytes, which limits their number.
const MIN_FRAGMENT: usize = 1024;

/// What a HEADERS frame says besides its fields.
#[derive(Clone, Copy)]
pub(super) struct BlockStart {
    pub id: u32,
    pub ends_stream: bool,
    depends_on_itself: bool,
}

/// A field block that CONTINUATION frames have yet to complete.
pub struct PartialBlock {
    start: BlockStart,
    bytes: Vec<u8>,
    /// What counts toward its maximum size.
    charged: usize,
}

impl Http2Session {
    pub(super) fn on_headers(
        &mut self,
        frame: Http2Frame<'_>,
    ) -> Result<Option<NewStream>, Http2Error> {
        let mut block = frame.unpadded()?;
        let mut start = BlockStart {
            id: frame.stream,
            ends_stream: frame.has(flag::END_STREAM),
            depends_on_itself: false,
        };
        if frame.has(flag::PRIORITY) {
            let (priority, rest) = block.split_first_chunk::<5>().ok_or(WRONG_LENGTH)?;
            let [dependency @ .., _weight] = *priority;
            start.depends_on_itself = u31(dependency) == start.id;
            block = rest;
        }
        if frame.has(flag::END_HEADERS) {
            return self.on_block(start, block);
        }
        self.partial = Some(PartialBlock {
            start,
            bytes: block.to_vec(),
            charged: block.len(),
        });
        Ok(None)
    }

    pub(super) fn on_continuation(
        &mut self,
        mut partial: PartialBlock,
        frame: Http2Frame<'_>,
    ) -> Result<Option<NewStream>, Http2Error> {
        if frame.kind != kind::CONTINUATION || frame.stream != partial.start.id {
            return Err(Http2Error::protocol("another frame within a field block"));
        }
        partial.charged += frame.payload.len().max(MIN_FRAGMENT);
        if partial.charged > self.max_block {
            return Err(Http2Error::abuse("too many CONTINUATION frames"));
        }
        partial.bytes.extend_from_slice(frame.payload);
        if frame.has(flag::END_HEADERS) {
            return self.on_block(partial.start, &partial.bytes);
        }
        self.partial = Some(partial);
        Ok(None)
    }

    fn on_block(
        &mut self,
        start: BlockStart,
        block: &[u8],
    ) -> Result<Option<NewStream>, Http2Error> {
        // also if the fields are discarded, as they change the table
        self.section
            .decode_up_to(&mut self.decoder, block, self.max_section, self.max_decoded)?;
        self.section.is_malformed |= start.depends_on_itself;
        self.counters.processed(self.section.size);
        self.has_progress = true;

        match self.role {
            SessionRole::Server => self.on_fields_of_client(start),
            SessionRole::Client => {
                self.on_fields_of_server(start);
                Ok(None)
            }
        }
    }
}

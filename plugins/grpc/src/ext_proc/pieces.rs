//! Divides a streamed body into the pieces that a processor gets: the events of an event stream, or
//! else the chunks as they arrive.

use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use troop_http::buffers::Reservation;
use troop_http::sse::{EventDecoder, StreamPart};
use troop_http::{Body, BodyError, Need};

use super::MAX_BODY;
use super::failure::ProcessorError;

/// Larger chunks are divided, so that they stay well below the default limit of gRPC servers.
const MAX_CHUNK: usize = 1 << 20;

pub struct Piece {
    /// Only the last piece can be empty, if the body has ended after a pause.
    pub bytes: Bytes,
    pub is_last: bool,
}

pub enum PieceError {
    /// The body itself has failed.
    Source(BodyError),
    Limit(ProcessorError),
}

pub struct Pieces {
    pub source: Body,
    /// What is left of the source's last chunk.
    rest: Bytes,
    /// How the source has ended, if it has.
    end: Option<Result<(), BodyError>>,
    events: Option<EventDecoder>,
    /// Counts the event that is incomplete, or that was returned last.
    memory: Reservation,
}

impl Pieces {
    pub fn new(source: Body, is_event_stream: bool, memory: Reservation) -> Self {
        Self {
            source,
            rest: Bytes::new(),
            end: None,
            events: is_event_stream.then(|| EventDecoder::new(MAX_BODY)),
            memory,
        }
    }

    /// Waits for the next piece. It must not be called after the last one, or after an error.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Piece, PieceError>> {
        loop {
            if let Some(bytes) = self.take_piece().map_err(PieceError::Limit)? {
                // If the end has arrived too, it is marked on this piece and needs no empty one.
                if self.rest.is_empty() && self.end.is_none() {
                    let _ = self.poll_source(cx);
                }
                let is_last = self.rest.is_empty() && matches!(self.end, Some(Ok(())));
                return Poll::Ready(Ok(Piece { bytes, is_last }));
            }

            if let Some(end) = self.end.take() {
                end.map_err(PieceError::Source)?;
                let unfinished = self.events.as_ref().map(EventDecoder::unfinished);
                return Poll::Ready(Ok(Piece {
                    bytes: Bytes::copy_from_slice(unfinished.unwrap_or_default()),
                    is_last: true,
                }));
            }
            ready!(self.poll_source(cx));
        }
    }

    /// Lets a source that hasn't ended go on with its other work.
    pub fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if self.end.is_none() {
            self.source.read_ahead(cx);
        }
    }

    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match ready!(self.source.poll_chunk(cx)) {
            Some(Ok(chunk)) => self.rest = chunk,
            Some(Err(error)) => self.end = Some(Err(error)),
            None => self.end = Some(Ok(())),
        }
        Poll::Ready(())
    }

    /// Returns `None` once all of the last chunk is used up.
    fn take_piece(&mut self) -> Result<Option<Bytes>, ProcessorError> {
        let Some(events) = &mut self.events else {
            let piece = self.rest.split_to(self.rest.len().min(MAX_CHUNK));
            return Ok((!piece.is_empty()).then_some(piece));
        };

        let mut input = &self.rest[..];
        let event = match events.decode(&mut input) {
            Some(StreamPart::Event(event)) => Some(Bytes::copy_from_slice(event.raw())),
            Some(StreamPart::Oversized(_)) => return Err(ProcessorError::EventTooLarge),
            None => None,
        };
        self.rest.advance(self.rest.len() - input.len());

        let held = event.as_ref().map_or(events.unfinished().len(), Bytes::len);
        if held == 0 {
            self.memory.shrink_to(0);
        }
        if !self.memory.grow(held, Need::Required) {
            return Err(ProcessorError::NoMemory);
        }
        Ok(event)
    }
}

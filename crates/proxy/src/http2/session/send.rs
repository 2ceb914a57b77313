//! Sends messages. All frames go into one buffer, so that one system call writes those of many
//! streams. Streams take turns with their data, a frame at a time.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};

use super::{Http2Session, SessionRole, StreamState, WakerSlot, known};
use crate::buffers;
use crate::handler::ExchangeEnd;
use crate::http2::frame::{self, MAX_PAYLOAD, flag, kind};
use crate::http2::hpack::FIELD_OVERHEAD;

/// With this much output, data waits in its stream.
const FULL_OUTPUT: usize = 64 * 1024;
/// With this much, a server reads nothing, and a client opens no stream. Data alone never reaches
/// it, so that a client can still cancel a download or send a request.
pub(super) const CONGESTED_OUTPUT: usize = 2 * FULL_OUTPUT;
/// With this much, a client reads nothing. It must go on for longer than a server, or both could
/// wait for each other.
const CONGESTED_CLIENT_OUTPUT: usize = 16 * FULL_OUTPUT;

/// The output only holds memory while it has data.
pub fn with_memory(output: &mut Vec<u8>) -> &mut Vec<u8> {
    if output.capacity() == 0 {
        *output = buffers::for_writing();
    }
    output
}

impl StreamState {
    fn can_send(&self) -> bool {
        !self.unsent.is_empty() && self.send_window > 0 && !self.is_reset
    }

    pub(super) fn await_turn(&mut self, id: u32, turns: &mut VecDeque<u32>) {
        if !self.awaits_turn && self.can_send() {
            self.awaits_turn = true;
            turns.push_back(id);
        }
    }
}

impl Http2Session {
    /// The peer's limit for a field section, if these fields exceed it. They must not be sent then,
    /// as some peers would close the connection (RFC 9113, section 6.5.2).
    pub fn exceeded_limit<'a>(
        &self,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Option<usize> {
        let limit = self.peer_max_section?;
        let sizes = fields.map(|(name, value)| name.len() + value.len() + FIELD_OVERHEAD);
        (sizes.sum::<usize>() > limit).then_some(limit)
    }

    /// Sends headers, or without a status, trailers. Fails if the stream was reset.
    pub fn send_fields<'a>(
        &mut self,
        id: u32,
        status: Option<u16>,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        last: bool,
    ) -> Result<(), ExchangeEnd> {
        let stream = self.writable(id)?;
        stream.has_responded = true;
        stream.has_sent_end = last;
        self.write_fields(id, status, fields, last);
        Ok(())
    }

    pub(super) fn write_fields<'a>(
        &mut self,
        id: u32,
        status: Option<u16>,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        last: bool,
    ) {
        let before = self.output.len();
        frame::write_block(with_memory(&mut self.output), id, last, |out| {
            self.encoder.begin(out, status);
            fields.for_each(|(name, value)| self.encoder.field(out, name, value));
        });
        self.counters.useful(self.output.len() - before);
        self.writer.wake();
    }

    /// Starts to send a chunk. Returns how many of its bytes have to wait. Until
    /// [`Self::poll_sent`] says that there are none, nothing else may be sent on the stream.
    pub fn send_data(&mut self, id: u32, chunk: Bytes, last: bool) -> Result<usize, ExchangeEnd> {
        self.counters.useful(chunk.len());
        let stream = self.writable(id)?;
        if chunk.is_empty() {
            if last {
                stream.has_sent_end = true;
                self.write(kind::DATA, flag::END_STREAM, id, &[]);
            }
            return Ok(0);
        }
        stream.unsent = chunk;
        stream.is_last_chunk = last;
        stream.awaits_turn = true;
        self.turns.push_back(id);
        self.take_turns();
        Ok(known(&mut self.streams, id).unsent.len())
    }

    /// Returns how many bytes of a stream's chunk wait, once they are fewer than `unsent`.
    pub fn poll_sent(
        &mut self,
        id: u32,
        unsent: usize,
        cx: &Context<'_>,
    ) -> Poll<Result<usize, ExchangeEnd>> {
        let stream = known(&mut self.streams, id);
        if stream.unsent.len() < unsent {
            return Poll::Ready(Ok(stream.unsent.len()));
        }
        if stream.is_reset {
            return Poll::Ready(Err(ExchangeEnd::ClientGone));
        }
        stream.on_sent.register(cx);
        Poll::Pending
    }

    fn writable(&mut self, id: u32) -> Result<&mut StreamState, ExchangeEnd> {
        let stream = known(&mut self.streams, id);
        if stream.is_reset {
            return Err(ExchangeEnd::ClientGone);
        }
        debug_assert!(stream.unsent.is_empty() && !stream.has_sent_end);
        Ok(stream)
    }

    /// Moves waiting data to the output, as far as its size and the windows allow.
    pub fn take_turns(&mut self) {
        while self.output.len() < FULL_OUTPUT
            && self.send_window > 0
            && let Some(id) = self.turns.pop_front()
        {
            let stream = known(&mut self.streams, id);
            stream.awaits_turn = false;
            if !stream.can_send() {
                continue;
            }
            let window = stream.send_window.min(self.send_window) as usize;
            let length = stream.unsent.len().min(window).min(MAX_PAYLOAD);
            let is_rest = length == stream.unsent.len();
            stream.has_sent_end = is_rest && stream.is_last_chunk;
            let flags = frame::end_stream(stream.has_sent_end);
            frame::write(
                with_memory(&mut self.output),
                kind::DATA,
                flags,
                id,
                &stream.unsent[..length],
            );
            if is_rest {
                // an empty slice would still hold the chunk's buffer
                stream.unsent = Bytes::new();
            } else {
                stream.unsent.advance(length);
            }
            stream.send_window -= length as i64;
            self.send_window -= length as i64;
            stream.await_turn(id, &mut self.turns);
            stream.on_sent.wake();
            self.writer.wake();
        }
    }

    /// The bytes to send to the peer.
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    /// Removes bytes that were sent from the output. [`Self::take_turns`] fills it again.
    pub fn consume_output(&mut self, bytes: usize) {
        self.counters.processed(bytes);
        self.output.drain(..bytes);
        if self.output.is_empty() {
            buffers::release_sent(&mut self.output);
        }
    }

    /// Whether input has to wait, as it could add to output that the peer doesn't read.
    pub fn is_congested(&self) -> bool {
        match self.role {
            SessionRole::Server => self.output.len() >= CONGESTED_OUTPUT,
            SessionRole::Client => self.output.len() >= CONGESTED_CLIENT_OUTPUT,
        }
    }

    /// Sets the task to wake when there is new output, or the last stream is released.
    pub fn set_writer(&mut self, cx: Option<&Context<'_>>) {
        self.writer = WakerSlot(cx.map(|cx| cx.waker().clone()));
    }
}

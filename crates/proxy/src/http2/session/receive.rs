//! Dispatches frames, and handles those that control the connection (RFC 9113, section 6).

use bytes::{Buf, BytesMut};

use super::server::LEAVING;
use super::{CloseStage, Http2Session, NewStream, SessionRole, StreamFailure};
use crate::http2::frame::{
    ErrorCode, HEAD, Http2Error, Http2Frame, MAX_PAYLOAD, MAX_U31, PREFACE, PeerErrorCode,
    WRONG_LENGTH, flag, kind, setting, u31,
};

const INVALID_PREFACE: Http2Error = Http2Error::protocol("invalid preface");
const WINDOW_TOO_LARGE: Http2Error = Http2Error::new(ErrorCode::FlowControl, "window too large");
const MAX_WINDOW: i64 = MAX_U31 as i64;
/// How many bytes of the explanation in a GOAWAY frame are logged.
const MAX_LOGGED_DETAILS: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ExpectedInput {
    Preface,
    Settings,
    AnyFrame,
}

impl Http2Session {
    /// Consumes frames until one opens a stream, which only happens to a server. Returns `None` if
    /// more input is needed. An error closes the session.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<NewStream>, Http2Error> {
        if self.stage == CloseStage::Closed {
            return Ok(None);
        }
        self.receive_frames(input).inspect_err(|error| {
            for stream in self.streams.values_mut() {
                stream.fail(StreamFailure::Malformed(error.reason));
            }
            self.close(error.code, error.reason);
        })
    }

    fn receive_frames(&mut self, input: &mut BytesMut) -> Result<Option<NewStream>, Http2Error> {
        if self.expected == ExpectedInput::Preface {
            match input.get(..PREFACE.len()) {
                Some(PREFACE) => input.advance(PREFACE.len()),
                None if PREFACE.starts_with(input) => return Ok(None),
                _ => return Err(INVALID_PREFACE),
            }
            self.expected = ExpectedInput::Settings;
        }
        loop {
            // Any user could make an upstream's connection look abusive, by canceling requests.
            if self.role == SessionRole::Server {
                self.counters.check()?;
            }
            let Some(frame) = Http2Frame::parse(input)? else {
                self.section.shrink();
                return Ok(None);
            };
            let length = HEAD + frame.payload.len();
            self.counters.processed(length);
            let opened = self.on_frame(frame)?;
            input.advance(length);
            if opened.is_some() {
                return Ok(opened);
            }
        }
    }

    fn on_frame(&mut self, frame: Http2Frame<'_>) -> Result<Option<NewStream>, Http2Error> {
        if self.expected == ExpectedInput::Settings {
            if frame.kind != kind::SETTINGS || frame.has(flag::ACK) {
                return Err(INVALID_PREFACE);
            }
            self.expected = ExpectedInput::AnyFrame;
        }
        if let Some(partial) = self.partial.take() {
            return self.on_continuation(partial, frame);
        }
        // even IDs are for pushed streams, of which there are none
        let is_of_client = frame.stream % 2 == 1;
        let was_opened = is_of_client && frame.stream <= self.last_seen;
        let may_open = is_of_client && self.role == SessionRole::Server;
        let is_of_connection = frame.stream == 0;
        match frame.kind {
            kind::HEADERS if may_open || was_opened => return self.on_headers(frame),
            kind::DATA if was_opened => self.on_data(frame)?,
            kind::RST_STREAM if was_opened => self.on_reset(frame)?,
            kind::WINDOW_UPDATE if was_opened || is_of_connection => {
                self.on_window_update(frame)?
            }
            kind::PRIORITY if !is_of_connection => self.on_priority(frame, was_opened)?,
            kind::SETTINGS if is_of_connection => self.on_settings(frame)?,
            kind::PING if is_of_connection => self.on_ping(frame)?,
            kind::GOAWAY if is_of_connection => self.on_goaway(frame)?,
            kind::PUSH_PROMISE => return Err(Http2Error::protocol("PUSH_PROMISE is not allowed")),
            known if known <= kind::CONTINUATION => {
                return Err(Http2Error::protocol("frame not allowed on this stream"));
            }
            // extensions are ignored (section 5.5)
            _ => {}
        }
        Ok(None)
    }

    fn on_reset(&mut self, frame: Http2Frame<'_>) -> Result<(), Http2Error> {
        let code = PeerErrorCode(u32::from_be_bytes(frame.exactly()?));
        if let Some(stream) = self.streams.get_mut(&frame.stream)
            && !stream.is_closed()
        {
            stream.is_cancelled = !stream.has_responded;
            self.counters.cancelled += u64::from(stream.is_cancelled);
            stream.fail(match code.is(ErrorCode::RefusedStream) {
                true => StreamFailure::Refused,
                false => StreamFailure::Reset(code),
            });
        }
        Ok(())
    }

    fn on_goaway(&mut self, frame: Http2Frame<'_>) -> Result<(), Http2Error> {
        let (last, rest) = frame.payload.split_first_chunk().ok_or(WRONG_LENGTH)?;
        let (code, details) = rest.split_first_chunk().ok_or(WRONG_LENGTH)?;
        self.is_peer_leaving = true;

        if self.role == SessionRole::Client {
            let (last, code) = (u31(*last), PeerErrorCode(u32::from_be_bytes(*code)));
            let details = details[..details.len().min(MAX_LOGGED_DETAILS)].escape_ascii();
            tracing::debug!(last_stream = last, %code, %details, "the upstream has sent GOAWAY");
            self.refuse_streams_after(last);
        }
        Ok(())
    }

    /// Priorities are deprecated (section 5.3.2), and only validated.
    fn on_priority(&mut self, frame: Http2Frame<'_>, was_opened: bool) -> Result<(), Http2Error> {
        let error = match frame.exactly::<5>() {
            Ok([dependency @ .., _weight]) if u31(dependency) != frame.stream => return Ok(()),
            Ok(_) => Http2Error::protocol("stream depends on itself"),
            Err(error) => error,
        };
        // an idle stream can't be reset
        if !was_opened {
            return Err(error);
        }
        self.stream_error(frame.stream, error.code, error.reason);
        Ok(())
    }

    fn on_ping(&mut self, frame: Http2Frame<'_>) -> Result<(), Http2Error> {
        let payload = frame.exactly::<8>()?;
        if !frame.has(flag::ACK) {
            self.write(kind::PING, flag::ACK, 0, &payload);
        } else if self.stage == CloseStage::Leaving && payload == LEAVING {
            self.stop_accepting();
        } else {
            self.awaits_pong = false;
        }
        Ok(())
    }

    fn on_window_update(&mut self, frame: Http2Frame<'_>) -> Result<(), Http2Error> {
        let increment = i64::from(u31(frame.exactly()?));
        if increment == 0 {
            let error = Http2Error::protocol("window update of 0");
            if frame.stream == 0 {
                return Err(error);
            }
            self.stream_error(frame.stream, error.code, error.reason);
        } else if frame.stream == 0 {
            self.send_window += increment;
            if self.send_window > MAX_WINDOW {
                return Err(WINDOW_TOO_LARGE);
            }
        } else if let Some(stream) = self.streams.get_mut(&frame.stream)
            && !stream.is_closed()
        {
            stream.send_window += increment;
            if stream.send_window > MAX_WINDOW {
                self.stream_error(frame.stream, WINDOW_TOO_LARGE.code, WINDOW_TOO_LARGE.reason);
            } else {
                stream.await_turn(frame.stream, &mut self.turns);
            }
        }
        self.take_turns();
        Ok(())
    }

    fn on_settings(&mut self, frame: Http2Frame<'_>) -> Result<(), Http2Error> {
        if frame.has(flag::ACK) {
            // Troop's own settings apply from the start
            frame.exactly::<0>()?;
            return Ok(());
        }
        let (settings, []) = frame.payload.as_chunks::<6>() else {
            return Err(WRONG_LENGTH);
        };
        let window_before = self.initial_window;
        for &[a, b, value @ ..] in settings {
            let (id, value) = (u16::from_be_bytes([a, b]), u32::from_be_bytes(value));
            let allowed = match id {
                setting::ENABLE_PUSH | setting::ENABLE_CONNECT_PROTOCOL => 0..=1,
                setting::MAX_FRAME_SIZE => MAX_PAYLOAD as u32..=0xff_ffff,
                _ => 0..=u32::MAX,
            };
            if !allowed.contains(&value) {
                return Err(Http2Error::protocol("setting out of range"));
            }
            match id {
                setting::HEADER_TABLE_SIZE => self.encoder.limit_table(value as usize),
                setting::INITIAL_WINDOW_SIZE if value > MAX_U31 => return Err(WINDOW_TOO_LARGE),
                setting::INITIAL_WINDOW_SIZE => self.initial_window = i64::from(value),
                setting::MAX_CONCURRENT_STREAMS => self.peer_max_streams = value as usize,
                setting::MAX_HEADER_LIST_SIZE => self.peer_max_section = Some(value as usize),
                _ => {}
            }
        }
        // section 6.9.2
        if self.initial_window != window_before {
            self.counters.processed(self.streams.len());
            for (id, stream) in self.streams.iter_mut().filter(|(_, s)| !s.is_closed()) {
                stream.send_window += self.initial_window - window_before;
                if stream.send_window > MAX_WINDOW {
                    return Err(WINDOW_TOO_LARGE);
                }
                stream.await_turn(*id, &mut self.turns);
            }
        }
        self.write(kind::SETTINGS, flag::ACK, 0, &[]);
        self.take_turns();
        Ok(())
    }
}

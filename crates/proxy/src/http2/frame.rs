//! The syntax of frames (RFC 9113, sections 4, 6 and 7).

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length of a frame without its payload.
pub const HEAD: usize = 9;
/// Maximum length of a payload, in both directions. Every peer accepts it.
pub const MAX_PAYLOAD: usize = 16 * 1024;
/// The largest stream ID, and the largest flow-control window.
pub const MAX_U31: u32 = 0x7fff_ffff;

pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

pub mod flag {
    pub const ACK: u8 = 1;
    pub const END_STREAM: u8 = 1;
    pub const END_HEADERS: u8 = 4;
    pub const PADDED: u8 = 8;
    pub const PRIORITY: u8 = 32;
}

pub mod setting {
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
    pub const MAX_HEADER_LIST_SIZE: u16 = 6;
    /// RFC 8441.
    pub const ENABLE_CONNECT_PROTOCOL: u16 = 8;
}

/// The error codes that Troop sends (section 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// An error code that the peer has sent. It may be one that Troop doesn't know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerErrorCode(pub u32);

impl PeerErrorCode {
    pub fn is(self, code: ErrorCode) -> bool {
        self.0 == code as u32
    }
}

impl std::fmt::Display for PeerErrorCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const NAMES: [&str; 14] = [
            "NO_ERROR",
            "PROTOCOL_ERROR",
            "INTERNAL_ERROR",
            "FLOW_CONTROL_ERROR",
            "SETTINGS_TIMEOUT",
            "STREAM_CLOSED",
            "FRAME_SIZE_ERROR",
            "REFUSED_STREAM",
            "CANCEL",
            "COMPRESSION_ERROR",
            "CONNECT_ERROR",
            "ENHANCE_YOUR_CALM",
            "INADEQUATE_SECURITY",
            "HTTP_1_1_REQUIRED",
        ];
        match NAMES.get(self.0 as usize) {
            Some(name) => f.write_str(name),
            None => write!(f, "error code {}", self.0),
        }
    }
}

/// An error of the peer that ends its connection. GOAWAY tells it both code and reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Http2Error {
    pub code: ErrorCode,
    pub reason: &'static str,
}

impl Http2Error {
    pub const fn new(code: ErrorCode, reason: &'static str) -> Self {
        Self { code, reason }
    }

    pub const fn protocol(reason: &'static str) -> Self {
        Self::new(ErrorCode::Protocol, reason)
    }

    pub const fn abuse(reason: &'static str) -> Self {
        Self::new(ErrorCode::EnhanceYourCalm, reason)
    }
}

pub const WRONG_LENGTH: Http2Error =
    Http2Error::new(ErrorCode::FrameSize, "frame with an invalid length");

#[derive(Clone, Copy, Debug)]
pub struct Http2Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: &'a [u8],
}

impl<'a> Http2Frame<'a> {
    /// The frame at the start of `bytes`; `None` if it is incomplete.
    pub fn parse(bytes: &'a [u8]) -> Result<Option<Self>, Http2Error> {
        let Some((head, rest)) = bytes.split_first_chunk::<HEAD>() else {
            return Ok(None);
        };
        let [a, b, c, kind, flags, stream @ ..] = *head;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        if length > MAX_PAYLOAD {
            return Err(Http2Error::new(ErrorCode::FrameSize, "frame too large"));
        }
        Ok(rest.get(..length).map(|payload| Self {
            kind,
            flags,
            stream: u31(stream),
            payload,
        }))
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload of DATA or HEADERS without its padding.
    pub fn unpadded(&self) -> Result<&'a [u8], Http2Error> {
        if !self.has(flag::PADDED) {
            return Ok(self.payload);
        }
        let (padding, rest) = self.payload.split_first().ok_or(WRONG_LENGTH)?;
        let length = rest.len().checked_sub(usize::from(*padding));
        Ok(&rest[..length.ok_or(Http2Error::protocol("more padding than payload"))?])
    }

    /// The payload, which must have this length.
    pub fn exactly<const N: usize>(&self) -> Result<[u8; N], Http2Error> {
        self.payload.try_into().map_err(|_| WRONG_LENGTH)
    }
}

/// A number without its first bit, which is reserved or a flag.
pub fn u31(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & MAX_U31
}

fn head(kind: u8, flags: u8, stream: u32, length: usize) -> [u8; HEAD] {
    let [_, a, b, c] = (length as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    [a, b, c, kind, flags, d, e, f, g]
}

pub fn write(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.reserve(HEAD + payload.len());
    out.extend_from_slice(&head(kind, flags, stream, payload.len()));
    out.extend_from_slice(payload);
}

/// Writes the field block that `encode` appends as HEADERS, and CONTINUATION if it is large.
pub fn write_block(out: &mut Vec<u8>, stream: u32, last: bool, encode: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEAD]);
    encode(out);
    let length = (out.len() - start - HEAD).min(MAX_PAYLOAD);
    let rest = out.split_off(start + HEAD + length);
    let mut fragments = rest.chunks(MAX_PAYLOAD);
    let end_headers = |left: usize| if left == 0 { flag::END_HEADERS } else { 0 };
    let flags = end_stream(last) | end_headers(fragments.len());
    out[start..start + HEAD].copy_from_slice(&head(kind::HEADERS, flags, stream, length));
    while let Some(fragment) = fragments.next() {
        write(
            out,
            kind::CONTINUATION,
            end_headers(fragments.len()),
            stream,
            fragment,
        );
    }
}

/// The flags of a frame that may be the last of its stream.
pub fn end_stream(last: bool) -> u8 {
    if last { flag::END_STREAM } else { 0 }
}

//! An HTTP/2 client that sends frames as they are, valid or not.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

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

/// Of SETTINGS and PING.
pub const ACK: u8 = 1;
pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;
pub const PADDED: u8 = 8;
pub const PRIORITIZED: u8 = 32;

pub const NO_ERROR: u32 = 0;
pub const PROTOCOL_ERROR: u32 = 1;
pub const FLOW_CONTROL_ERROR: u32 = 3;
pub const FRAME_SIZE_ERROR: u32 = 6;
pub const REFUSED_STREAM: u32 = 7;
pub const CANCEL: u32 = 8;
pub const ENHANCE_YOUR_CALM: u32 = 11;

/// A frame that the server sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

impl Frame {
    pub fn ends_stream(&self) -> bool {
        matches!(self.kind, DATA | HEADERS) && self.flags & END_STREAM != 0
    }

    /// The code of a RST_STREAM or GOAWAY.
    pub fn code(&self) -> u32 {
        let at = if self.kind == GOAWAY { 4 } else { 0 };
        u32::from_be_bytes(self.payload[at..at + 4].try_into().unwrap())
    }

    /// The status in HEADERS, as the server writes it on a new connection.
    pub fn status(&self) -> String {
        match self.payload.as_slice() {
            [0x88, ..] => "200".to_owned(),
            [0x8c, ..] => "400".to_owned(),
            [0x8e, ..] => "500".to_owned(),
            // a new entry under the name at index 8
            [0x48, 3, digits @ ..] => String::from_utf8(digits[..3].to_vec()).unwrap(),
            [0x48, 0x82 | 0x83, code @ ..] => huffman_digits(code),
            other => panic!("{other:x?}"),
        }
    }

    /// The last stream of a GOAWAY.
    pub fn last_stream(&self) -> u32 {
        u32::from_be_bytes(self.payload[..4].try_into().unwrap())
    }
}

/// Decodes three digits (RFC 7541, appendix B): 0 to 2 have five bits, and the others six.
fn huffman_digits(code: &[u8]) -> String {
    let mut bits = u32::from_be_bytes([code[0], code[1], code[2], 0]);
    let mut next_digit = || {
        let (digit, length) = match bits >> 27 {
            short @ 0..=2 => (short, 5),
            _ => ((bits >> 26) - 0x19 + 3, 6),
        };
        bits <<= length;
        digit
    };
    format!("{}{}{}", next_digit(), next_digit(), next_digit())
}

/// A frame's bytes.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: impl AsRef<[u8]>) -> Vec<u8> {
    let payload = payload.as_ref();
    let mut bytes = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// A field section in which every field is a literal without indexing (RFC 7541, section 6.2.2).
pub fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in fields {
        bytes.push(0);
        for text in [name, value] {
            match text.len() {
                short @ ..127 => bytes.push(short as u8),
                long => {
                    bytes.push(127);
                    let mut rest = long - 127;
                    while rest >= 128 {
                        bytes.push(rest as u8 | 128);
                        rest /= 128;
                    }
                    bytes.push(rest as u8);
                }
            }
            bytes.extend(text.as_bytes());
        }
    }
    bytes
}

/// The field section of a request with these additional fields.
pub fn request(method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let pseudo = [
        (":method", method),
        (":scheme", "http"),
        (":authority", "a.test"),
        (":path", path),
    ];
    block(&[&pseudo, more].concat())
}

/// HEADERS of a request without a body.
pub fn get(stream: u32, path: &str) -> Vec<u8> {
    frame(
        HEADERS,
        END_HEADERS | END_STREAM,
        stream,
        request("GET", path, &[]),
    )
}

/// HEADERS of a request with a body.
pub fn post(stream: u32, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, request("POST", path, more))
}

/// The field section of a GET that adds 28 KB of fields to the dynamic table, and a short one that
/// refers to them.
pub fn large_heads(path: &str) -> (Vec<u8>, Vec<u8>) {
    let request = request("GET", path, &[]);
    let value = "v".repeat(4000);
    // a literal that is indexed: a name of 3 bytes and a value of 4000
    let large = [&[0x40, 3][..], b"x-a", &[127, 0xa1, 0x1e], value.as_bytes()].concat();
    // the newest entry of the table
    (
        [&request[..], &large, &[0xbe; 6]].concat(),
        [&request[..], &[0xbe; 7]].concat(),
    )
}

pub fn setting(id: u16, value: u32) -> Vec<u8> {
    [&id.to_be_bytes()[..], &value.to_be_bytes()].concat()
}

pub fn window_update(stream: u32, by: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, by.to_be_bytes())
}

pub fn reset(stream: u32, code: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, code.to_be_bytes())
}

/// The client's end of a connection.
pub struct Frames(pub TcpStream);

impl Frames {
    pub async fn connect(address: SocketAddr) -> Self {
        let tcp = TcpStream::connect(address).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        Self(tcp)
    }

    /// Connects and exchanges settings with the server.
    pub async fn open(address: SocketAddr) -> Self {
        Self::with_settings(address, b"").await
    }

    /// Connects with these settings, and reads those of the server.
    pub async fn with_settings(address: SocketAddr, settings: &[u8]) -> Self {
        let mut frames = Self::connect(address).await;
        frames.begin(settings).await;
        frames
    }

    async fn begin(&mut self, settings: &[u8]) {
        self.send([PREFACE, &frame(SETTINGS, 0, 0, settings)].concat())
            .await;
        assert_eq!(self.next().await.map(|f| f.kind), Some(SETTINGS));
        self.send(frame(SETTINGS, ACK, 0, "")).await;
    }

    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        // a server that rejects the connection may have closed it already
        let _ = self.0.write_all(bytes.as_ref()).await;
    }

    /// The next frame; `None` when the connection is closed.
    pub async fn next(&mut self) -> Option<Frame> {
        let read = async {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).await.ok()?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.0.read_exact(&mut payload).await.ok()?;
            Some(Frame {
                kind: head[3],
                flags: head[4],
                stream: u32::from_be_bytes(head[5..].try_into().unwrap()),
                payload,
            })
        };
        tokio::time::timeout(Duration::from_secs(10), read)
            .await
            .expect("a frame or the end of the connection")
    }

    /// The next frame that matches. Others are skipped.
    pub async fn until(&mut self, wanted: impl Fn(&Frame) -> bool) -> Frame {
        let mut others = Vec::new();
        loop {
            match self.next().await {
                Some(frame) if wanted(&frame) => return frame,
                Some(frame) => others.push((frame.kind, frame.stream)),
                None => panic!("closed before the frame came, after {others:?}"),
            }
        }
    }

    /// All frames until the connection is closed.
    pub async fn rest(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some(frame) = self.next().await {
            frames.push(frame);
        }
        frames
    }

    /// Waits until the server has read everything that was sent so far.
    pub async fn read_by_server(&mut self) {
        self.send(frame(PING, 0, 0, "are here")).await;
        self.until(|f| f.kind == PING && f.flags == ACK && f.payload == b"are here")
            .await;
    }
}

/// Runs a test that uses [`Frames`].
pub fn run<F: Future<Output = ()>>(test: F) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(test);
}

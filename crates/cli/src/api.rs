//! Calls the Admin API of the node that runs in a prefix, through its control socket.

use std::io::{self, Read, Write};
use std::sync::LazyLock;
use std::time::Duration;

use troop_admin::transport::WARNING_HEADER;
use troop_admin_core::changes::groups::COMMAND_HEADER;
use troop_admin_core::response::ETAG;
use troop_settings::Settings;
use uuid::Uuid;

use super::{fail, print_error};
use bytes::{Buf, BytesMut};
use troop_http::{ChunkedDecoder, Framing, Response, response_head};
use troop_node::control;

/// Maximum time without receiving data. A reload may first read a large document.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum size of a response, in bytes.
const LIMIT: usize = 256 << 20;

/// Identifies this command, so that its changes can be reverted together.
static COMMAND: LazyLock<Uuid> = LazyLock::new(Uuid::new_v4);

pub struct ApiResponse {
    pub status: u16,
    pub body: String,
    pub etag: Option<String>,
}

/// Sends a request with a JSON body on a new connection.
pub fn call(
    settings: &Settings,
    method: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<ApiResponse> {
    call_within(settings, method, path, body, READ_TIMEOUT)
}

/// The same with lines of additional headers.
pub fn call_with(
    settings: &Settings,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> anyhow::Result<ApiResponse> {
    let sent = send(settings, method, path, headers, body, READ_TIMEOUT);
    explained(sent, settings)
}

/// The same as [`call`] with another timeout.
pub fn call_within(
    settings: &Settings,
    method: &str,
    path: &str,
    body: &str,
    timeout: Duration,
) -> anyhow::Result<ApiResponse> {
    explained(send(settings, method, path, "", body, timeout), settings)
}

fn explained(sent: io::Result<ApiResponse>, settings: &Settings) -> anyhow::Result<ApiResponse> {
    match sent {
        Ok(response) => Ok(response),
        Err(error) => {
            let (prefix, socket) = (settings.prefix.display(), settings.control_socket());
            fail(format!(
                "the node in {prefix} does not respond at {}: {error}; check its log",
                socket.display()
            ))
        }
    }
}

fn send(
    settings: &Settings,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<ApiResponse> {
    let stream = control::connect(settings)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}");
    transfer(stream, &head, body)
}

/// Sends a request with a JSON body, and reads the response. Prints the server's warning, if there
/// is one. `head` are the first lines of the request.
pub fn transfer(mut stream: impl Read + Write, head: &str, body: &str) -> io::Result<ApiResponse> {
    let (length, command) = (body.len(), *COMMAND);
    // one write, as a second one can fail before a TLS alert is read
    let request = format!(
        "{head}{COMMAND_HEADER}: {command}\r\nConnection: close\r\nContent-Type: \
            application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let sent = stream.write_all(request.as_bytes());
    let sent = sent.and_then(|()| stream.flush());

    // A server can reject a large body before it has read all of it, so its response counts even
    // if the request couldn't be sent.
    let mut reader = ResponseReader {
        stream,
        buffer: BytesMut::new(),
        received: 0,
    };
    let response = reader.read(head.starts_with("HEAD "));
    if reader.received == 0 {
        sent?;
        let is_closed = response
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof);
        if is_closed && !head.starts_with("GET ") {
            let reason = "connection closed without a response, so the change may have been made";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
    }

    let (response, body) = response?;
    if let Some(warning) = response.headers.get_str(WARNING_HEADER) {
        print_error(&format!("warning: {warning}"));
    }
    Ok(ApiResponse {
        status: response.status,
        body: String::from_utf8_lossy(&body).into_owned(),
        etag: response.headers.get_str(ETAG).map(str::to_owned),
    })
}

/// Reads one response with the proxy's parsers.
struct ResponseReader<S> {
    stream: S,
    /// What has arrived and isn't parsed yet.
    buffer: BytesMut,
    received: usize,
}

impl<S: Read> ResponseReader<S> {
    fn read(&mut self, is_to_head: bool) -> io::Result<(Response, BytesMut)> {
        let mut response = Response::default();
        let framing = loop {
            let head = response_head::parse(&self.buffer, is_to_head, &mut response);
            let Some(head) = head.map_err(malformed)? else {
                self.require_more()?;
                continue;
            };

            // A load balancer may send informational responses first.
            self.buffer.advance(head.len);
            if response.status >= 200 {
                break head.framing;
            }
        };

        Ok((response, self.read_body(framing)?))
    }

    fn read_body(&mut self, framing: Framing) -> io::Result<BytesMut> {
        match framing {
            Framing::None => Ok(BytesMut::new()),
            Framing::Length(length) => {
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                while self.buffer.len() < length {
                    self.require_more()?;
                }
                Ok(self.buffer.split_to(length))
            }
            Framing::Chunked => {
                let (mut decoder, mut body) = (ChunkedDecoder::tolerant(), BytesMut::new());
                loop {
                    match decoder.decode(&mut self.buffer).map_err(malformed)? {
                        Some(data) => body.extend_from_slice(&data),
                        None if decoder.is_finished() => return Ok(body),
                        None => self.require_more()?,
                    }
                }
            }
            Framing::UntilClose => {
                while self.read_more()? {}
                Ok(self.buffer.split())
            }
        }
    }

    fn require_more(&mut self) -> io::Result<()> {
        if !self.read_more()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    /// Returns `false` if the server has closed the connection.
    fn read_more(&mut self) -> io::Result<bool> {
        let mut chunk = [0; 64 << 10];
        let length = loop {
            match self.stream.read(&mut chunk) {
                Ok(length) => break length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Servers often close TLS connections without saying so.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break 0,
                Err(error) => return Err(error),
            }
        };

        self.received += length;
        if self.received > LIMIT {
            return Err(io::Error::other("the response is too large"));
        }
        self.buffer.extend_from_slice(&chunk[..length]);
        Ok(length > 0)
    }
}

fn malformed(reason: &str) -> io::Error {
    let message = format!("not an HTTP response: {reason}");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a response that arrives in two parts.
    fn read(first: &str, second: &str) -> io::Result<(u16, BytesMut)> {
        let mut reader = ResponseReader {
            stream: Read::chain(first.as_bytes(), second.as_bytes()),
            buffer: BytesMut::new(),
            received: 0,
        };
        reader
            .read(false)
            .map(|(response, body)| (response.status, body))
    }

    #[test]
    fn each_framing_gives_the_body_wherever_the_response_is_split() {
        for response in [
            "HTTP/1.1 201 Created\r\nContent-Length: 2\r\n\r\n{}",
            "HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 201 Created\r\n\r\n{}",
        ] {
            for at in 0..response.len() {
                let (first, second) = response.split_at(at);
                assert_eq!(read(first, second).unwrap(), (201, "{}".into()));
            }
        }
    }

    #[test]
    fn a_response_that_is_cut_short_is_an_error() {
        for framing in [
            "Content-Length: 2\r\n\r\n{",
            "Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n",
        ] {
            let error = read("HTTP/1.1 200 OK\r\n", framing).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
    }
}

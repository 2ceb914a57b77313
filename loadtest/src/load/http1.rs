//! HTTP/1.1 requests, one at a time on each connection. Reconnects when the server closes a
//! connection.

use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use troop_http::Framing;

use crate::load::response::{BodyPart, ChunkReader, head};
use crate::load::tls::TlsClient;
use crate::load::{LoadRun, ScheduledRequest};

/// The size of the read buffer in bytes: enough for a small response in one read, and for a large
/// one in few.
const BUFFER: usize = 128 * 1024;

/// The parts of a response that are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceivedResponse {
    pub status: u16,
    /// The size of the body in bytes.
    pub size: u64,
    /// Whether the server closes the connection.
    pub close: bool,
}

/// Counts the bytes of a body and passes them on.
struct Body<F> {
    size: u64,
    keep: F,
}

impl<F: FnMut(&[u8])> Body<F> {
    /// Adds a piece. Bytes beyond the length of the body are ignored.
    fn add(&mut self, piece: &[u8], length: u64) {
        let left = usize::try_from(length - self.size).unwrap_or(usize::MAX);
        let piece = &piece[..left.min(piece.len())];
        self.size += piece.len() as u64;
        (self.keep)(piece);
    }
}

/// A connection with its buffer.
pub struct Http1Connection<S> {
    stream: S,
    buffer: Box<[u8]>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Http1Connection<S> {
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            buffer: vec![0; BUFFER].into_boxed_slice(),
        }
    }

    /// Sends a request and reads the whole response. Calls `keep` with each piece of the body.
    pub async fn exchange(
        &mut self,
        request: &[u8],
        keep: impl FnMut(&[u8]),
    ) -> Result<ReceivedResponse> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        let mut filled = 0;
        let head = loop {
            filled += self.fill(filled).await?;
            if let Some(head) = head(&self.buffer[..filled])? {
                break head;
            }
        };
        let mut body = Body { size: 0, keep };
        // where the next piece of the body is in the buffer
        let mut piece = head.len..filled;
        match head.framing {
            Framing::None => {}
            Framing::Length(length) => loop {
                body.add(&self.buffer[piece], length);
                if body.size == length {
                    break;
                }
                piece = 0..self.fill(0).await?;
            },
            Framing::Chunked => {
                let mut chunks = ChunkReader::default();
                loop {
                    chunks.feed(&self.buffer[piece], |part| {
                        if let BodyPart::Data(bytes) = part {
                            body.add(bytes, u64::MAX);
                        }
                    })?;
                    if chunks.done() {
                        break;
                    }
                    piece = 0..self.fill(0).await?;
                }
            }
            Framing::UntilClose => loop {
                body.add(&self.buffer[piece], u64::MAX);
                let n = self.stream.read(&mut self.buffer).await?;
                if n == 0 {
                    break;
                }
                piece = 0..n;
            },
        }
        Ok(ReceivedResponse {
            status: head.status,
            size: body.size,
            close: head.close,
        })
    }

    /// Reads into the buffer from `at`. The end of the connection is an error.
    async fn fill(&mut self, at: usize) -> Result<usize> {
        if at == self.buffer.len() {
            return Err(Error::new(
                ErrorKind::InvalidData,
                "a head that does not end",
            ));
        }
        match self.stream.read(&mut self.buffer[at..]).await? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            n => Ok(n),
        }
    }

    /// Waits until the server closes the connection.
    async fn end(&mut self) {
        while matches!(self.stream.read(&mut self.buffer).await, Ok(1..)) {}
    }
}

pub async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

/// Sends requests over connections without TLS, as long as there are any.
pub async fn clear(run: Rc<LoadRun>) {
    loop {
        match connect(run.plan.address).await {
            Ok(tcp) => {
                if !requests(&run, Http1Connection::new(tcp)).await {
                    return;
                }
            }
            Err(_) => run.refused().await,
        }
    }
}

/// The same with TLS.
pub async fn over_tls(run: Rc<LoadRun>, tls: TlsClient) {
    loop {
        let stream = async { tls.connect(connect(run.plan.address).await?).await };
        match stream.await {
            Ok(stream) => {
                if !requests(&run, Http1Connection::new(stream)).await {
                    return;
                }
            }
            Err(_) => run.refused().await,
        }
    }
}

/// Sends requests until the connection ends. Returns false if there are no more requests.
async fn requests<S: AsyncRead + AsyncWrite + Unpin>(
    run: &LoadRun,
    mut connection: Http1Connection<S>,
) -> bool {
    while let Some(turn) = run.turn().await {
        match request(run, turn, &mut connection).await {
            Ok(answer) if answer.close => return true,
            Ok(_) => {}
            Err(_) => return true,
        }
    }
    false
}

async fn request<S: AsyncRead + AsyncWrite + Unpin>(
    run: &LoadRun,
    turn: ScheduledRequest<'_>,
    connection: &mut Http1Connection<S>,
) -> Result<ReceivedResponse> {
    let requests = &run.plan.requests.http1;
    let done = connection
        .exchange(&requests[run.any(requests.len())], |_| {})
        .await;
    match &done {
        Ok(answer) => run.answered(turn, answer.status, answer.size),
        Err(_) => run.failed(turn).await,
    }
    done
}

/// Opens a connection for each request.
pub async fn new_connections(run: Rc<LoadRun>) {
    while let Some(turn) = run.turn().await {
        match connect(run.plan.address).await {
            Ok(tcp) => only_request(&run, turn, Http1Connection::new(tcp)).await,
            Err(_) => run.refused().await,
        }
    }
}

/// Opens a TLS connection for each request.
pub async fn handshakes(run: Rc<LoadRun>, tls: TlsClient) {
    while let Some(turn) = run.turn().await {
        let stream = async { tls.connect(connect(run.plan.address).await?).await };
        match stream.await {
            Ok(stream) => only_request(&run, turn, Http1Connection::new(stream)).await,
            Err(_) => run.refused().await,
        }
    }
}

/// Sends the only request of a connection. The server closes the connection, so that this machine
/// does not run out of ports.
async fn only_request<S: AsyncRead + AsyncWrite + Unpin>(
    run: &LoadRun,
    turn: ScheduledRequest<'_>,
    mut connection: Http1Connection<S>,
) {
    if request(run, turn, &mut connection).await.is_ok() {
        connection.end().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    async fn answered(text: &'static str, piece: usize) -> (Result<ReceivedResponse>, Vec<u8>) {
        let (client, mut server) = duplex(4096);
        let serve = async move {
            let mut request = [0; 64];
            let _ = server.read(&mut request).await;
            for piece in text.as_bytes().chunks(piece) {
                let _ = server.write_all(piece).await;
                tokio::task::yield_now().await;
            }
        };
        let ask = async {
            let mut body = Vec::new();
            let answer = Http1Connection::new(client)
                .exchange(b"GET / HTTP/1.1\r\n\r\n", |bytes| {
                    body.extend_from_slice(bytes)
                })
                .await;
            (answer, body)
        };
        tokio::join!(serve, ask).1
    }

    #[tokio::test]
    async fn responses_are_read_in_every_framing() {
        for piece in [1, 7, 1000] {
            let (answer, body) =
                answered("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", piece).await;
            assert_eq!(
                (answer.expect("whole"), body.as_slice()),
                (
                    ReceivedResponse {
                        status: 200,
                        size: 5,
                        close: false
                    },
                    &b"hello"[..]
                )
            );
            let (answer, body) = answered(
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: \
                    chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n",
                piece,
            )
            .await;
            assert_eq!(
                (answer.expect("whole").size, body.as_slice()),
                (4, &b"abcd"[..])
            );
            let (answer, _) =
                answered("HTTP/1.1 503 No\r\nConnection: close\r\n\r\nbye", piece).await;
            assert_eq!(
                answer.expect("whole"),
                ReceivedResponse {
                    status: 503,
                    size: 3,
                    close: true
                }
            );
        }
    }

    #[tokio::test]
    async fn an_incomplete_response_is_an_error() {
        let (answer, _) = answered("HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\nhello", 100).await;
        assert_eq!(
            answer.expect_err("the end comes too early").kind(),
            ErrorKind::UnexpectedEof
        );
    }
}

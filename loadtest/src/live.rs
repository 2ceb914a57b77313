//! An upstream in this process for what nginx cannot serve: WebSockets, events, gRPC, MCP, LLMs.

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Result;
use memchr::memmem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;

use crate::load::schedule::{Pacer, Schedule};
use crate::load::{grpc, websocket};
use crate::{llm, mcp};

/// Path of WebSockets.
pub const ECHO: &str = "/live/echo";
/// Path of events.
pub const EVENTS: &str = "/live/events";
/// Path of requests that get no response.
pub const HANGING: &str = "/live/hanging";
/// Path of requests whose response takes [`SLOW_RESPONSE`].
pub const SLOW: &str = "/live/slow";
const SLOW_RESPONSE: Duration = Duration::from_millis(300);
/// Path of chats, which also get events.
pub const CHAT: &str = "/v1/chat/completions";

/// How long the upstream waits until all streams are open.
const OPENING: Duration = Duration::from_secs(5);

/// The running upstream. It stops when it is dropped.
pub struct LiveUpstream {
    pub address: SocketAddr,
    shared: Rc<LiveState>,
    accepting: JoinHandle<()>,
}

struct LiveState {
    /// The start of the timestamps in events.
    began: Instant,
    streams: RefCell<Vec<TcpStream>>,
    /// The number of events that could not be sent immediately.
    refused: Cell<u64>,
}

impl LiveUpstream {
    /// Needs a `LocalSet`.
    pub async fn start() -> Result<Self> {
        // The backlog has room for a burst.
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        let listener = socket.listen(4096)?;
        let address = listener.local_addr()?;
        let shared = Rc::new(LiveState {
            began: Instant::now(),
            streams: RefCell::default(),
            refused: Cell::new(0),
        });
        let sharing = Rc::clone(&shared);
        let accepting = tokio::task::spawn_local(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // ignore clients that disconnect
                tokio::task::spawn_local(serve(stream, Rc::clone(&sharing)));
            }
        });
        Ok(Self {
            address,
            shared,
            accepting,
        })
    }

    /// Waits until this many streams of events are open.
    pub async fn streams(&self, wanted: usize) -> bool {
        let started = Instant::now();
        while self.open() < wanted {
            if started.elapsed() > OPENING {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        true
    }

    /// The number of open streams.
    pub fn open(&self) -> usize {
        self.shared.streams.borrow().len()
    }

    /// Sends `rounds` events to every stream. Each round is evenly distributed over `period`, so
    /// that events do not wait for each other in this process.
    pub async fn emit(&self, rounds: u64, period: Duration) -> Result<()> {
        let n = self.open() as u64;
        if n == 0 {
            return Ok(());
        }
        let schedule = Schedule::new(Instant::now(), n as f64 / period.as_secs_f64());
        let pacer = Pacer::new(schedule, n * rounds);
        let send = async {
            while let Some((number, _)) = pacer.take().await {
                let streams = self.shared.streams.borrow();
                let Some(stream) = streams.get((number % n) as usize) else {
                    continue;
                };
                let chunk = chunk(&event(self.shared.began.elapsed()));
                if !matches!(stream.try_write(chunk.as_bytes()),
                    Ok(written) if written == chunk.len())
                {
                    self.shared.refused.set(self.shared.refused.get() + 1);
                }
            }
        };
        tokio::join!(send, pacer.run()).1
    }

    /// Closes all streams. Returns how many events could not be sent.
    pub fn close(&self) -> u64 {
        self.shared.streams.borrow_mut().clear();
        self.shared.refused.take()
    }

    /// The current time as a timestamp for events.
    pub fn now(&self) -> Duration {
        self.shared.began.elapsed()
    }
}

impl Drop for LiveUpstream {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn serve(mut stream: TcpStream, shared: Rc<LiveState>) -> Result<()> {
    stream.set_nodelay(true)?;
    let (mut buffer, mut filled) = ([0; 8192], 0);
    stream.peek(&mut buffer[..32]).await?;
    if buffer.starts_with(b"PRI ") {
        return Ok(grpc::serve(stream).await?);
    }
    if memmem::find(&buffer[..16], b" /mcp").is_some() {
        return mcp::serve(stream).await;
    }
    if memmem::find(&buffer[..32], llm::PATH.as_bytes()).is_some() {
        return llm::serve(stream).await;
    }
    while memmem::find(&buffer[..filled], b"\r\n\r\n").is_none() {
        match stream.read(&mut buffer[filled..]).await? {
            0 => return Err(std::io::Error::from(ErrorKind::UnexpectedEof).into()),
            n => filled += n,
        }
    }
    let line = buffer[..filled]
        .split(|byte| *byte == b'\r')
        .next()
        .unwrap_or_default();
    if memmem::find(line, HANGING.as_bytes()).is_some() {
        while stream.read(&mut buffer).await? > 0 {}
        return Ok(());
    }
    if memmem::find(line, SLOW.as_bytes()).is_some() {
        tokio::time::sleep(SLOW_RESPONSE).await;
        let response = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
        return Ok(stream.write_all(response).await?);
    }
    if memmem::find(line, ECHO.as_bytes()).is_some() {
        stream.write_all(websocket::switched().as_bytes()).await?;
        return Ok(websocket::echo(stream).await?);
    }
    let first = chunk(&event(shared.began.elapsed()));
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nCache-Control: \
        no-cache\r\nTransfer-Encoding: chunked\r\n\r\n";
    stream
        .write_all(format!("{head}{first}").as_bytes())
        .await?;
    shared.streams.borrow_mut().push(stream);
    Ok(())
}

/// A piece of a chat's answer, whose text is the time at which it was sent.
fn event(at: Duration) -> String {
    format!(
        concat!(
            r#"data: {{"id":"chatcmpl-1","object":"chat.completion.chunk","created":1,"#,
            r#""model":"small","choices":[{{"index":0,"delta":{{"content":"@{}@"}},"#,
            r#""finish_reason":null}}],"usage":null}}"#,
            "\n\n"
        ),
        at.as_nanos()
    )
}

fn chunk(event: &str) -> String {
    format!("{:x}\r\n{event}\r\n", event.len())
}

/// The time at which the event in a chunk was sent. `None` if the chunk is not exactly one event.
pub fn sent_at(chunk: &[u8]) -> Option<Duration> {
    let text = std::str::from_utf8(chunk).ok()?;
    let data = text.strip_prefix("data: ")?.strip_suffix("}\n\n")?;
    let (stamp, _) = data.split_once('@')?.1.rsplit_once('@')?;
    stamp.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_chunks_with_exactly_one_event_have_a_time() {
        let one = event(Duration::from_millis(1500));
        assert_eq!(sent_at(one.as_bytes()), Some(Duration::from_millis(1500)));
        assert_eq!(sent_at(&one.as_bytes()[..one.len() - 1]), None);
        assert_eq!(sent_at(one.repeat(2).as_bytes()), None);
        assert_eq!(chunk("abc"), "3\r\nabc\r\n");
    }
}

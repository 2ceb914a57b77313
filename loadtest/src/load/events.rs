//! Many open streams of server-sent events: how soon each starts, and whether each event arrives
//! immediately and separately.

use std::cell::RefCell;
use std::io::{ErrorKind, Result};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use troop_http::Framing;

use crate::live::{LiveUpstream, sent_at};
use crate::load::Tally;
use crate::load::http1::connect;
use crate::load::response::{BodyPart, ChunkReader, head};

/// An event that takes longer was delayed, for example until the next event or until a buffer was
/// full.
const DELAYED: Duration = Duration::from_millis(100);
/// The maximum time until a stream starts.
const BEGINS: Duration = Duration::from_secs(5);

/// The results of all streams.
#[derive(Default)]
pub struct EventStats {
    /// The time from the request to the first event.
    pub first: Tally,
    /// The time from sending an event to its arrival, without the first event of each stream.
    pub delays: Tally,
    pub events: u64,
    /// The number of chunks that are not exactly one event.
    pub joined: u64,
    pub delayed: u64,
    /// The number of streams that did not start or ended early.
    pub failed: u64,
}

/// Open streams.
pub struct Streams {
    seen: Rc<RefCell<EventStats>>,
    reading: JoinSet<()>,
}

impl Streams {
    /// Opens streams one by one, until one fails. Needs a `LocalSet`.
    pub async fn open(
        address: SocketAddr,
        request: &[u8],
        count: usize,
        live: &Rc<LiveUpstream>,
    ) -> Self {
        let seen = Rc::new(RefCell::new(EventStats::default()));
        let mut reading = JoinSet::new();
        for _ in 0..count {
            match tokio::time::timeout(BEGINS, begin(address, request, &seen)).await {
                Ok(Ok(stream)) => {
                    reading.spawn_local(stream.read(Rc::clone(live), Rc::clone(&seen)));
                }
                _ => {
                    seen.borrow_mut().failed += 1;
                    break;
                }
            }
        }
        Self { seen, reading }
    }

    /// Closes all streams and returns the results.
    pub async fn close(mut self) -> EventStats {
        self.reading.abort_all();
        while self.reading.join_next().await.is_some() {}
        self.seen.take()
    }
}

/// A stream that has started.
struct EventStream {
    tcp: TcpStream,
    chunks: ChunkReader,
    chunk: Vec<u8>,
    /// Whether the response is chunked. If not, each read counts as a chunk.
    chunked: bool,
}

async fn begin(
    address: SocketAddr,
    request: &[u8],
    seen: &RefCell<EventStats>,
) -> Result<EventStream> {
    let mut tcp = connect(address).await?;
    let asked = Instant::now();
    tcp.write_all(request).await?;
    let (mut buffer, mut filled) = ([0; 4096], 0);
    let head = loop {
        match tcp.read(&mut buffer[filled..]).await? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            n => filled += n,
        }
        if let Some(head) = head(&buffer[..filled])? {
            break head;
        }
    };
    if head.status != 200 {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut stream = EventStream {
        tcp,
        chunks: ChunkReader::default(),
        chunk: Vec::new(),
        chunked: head.framing == Framing::Chunked,
    };
    let mut first = stream.take(&buffer[head.len..filled])?;
    while first.is_empty() {
        match stream.tcp.read(&mut buffer).await? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            n => first = stream.take(&buffer[..n])?,
        }
    }
    let mut seen = seen.borrow_mut();
    seen.first.latency(asked.elapsed());
    seen.joined += u64::from(first.len() != 1 || first[0].is_none());
    Ok(stream)
}

impl EventStream {
    /// For each chunk that these bytes complete: when its event was sent, or `None` if it is not
    /// exactly one event.
    fn take(&mut self, bytes: &[u8]) -> Result<Vec<Option<Duration>>> {
        if !self.chunked {
            return Ok(if bytes.is_empty() {
                Vec::new()
            } else {
                vec![sent_at(bytes)]
            });
        }
        let mut complete = Vec::new();
        let chunk = &mut self.chunk;
        self.chunks.feed(bytes, |part| match part {
            BodyPart::Data(data) => chunk.extend_from_slice(data),
            BodyPart::ChunkEnd => {
                // comments keep a quiet stream open
                let mut lines = chunk.split(|byte| *byte == b'\n');
                if !lines.all(|line| matches!(line, [] | [b':', ..])) {
                    complete.push(sent_at(chunk));
                }
                chunk.clear();
            }
            BodyPart::End => {}
        })?;
        Ok(complete)
    }

    async fn read(mut self, live: Rc<LiveUpstream>, seen: Rc<RefCell<EventStats>>) {
        // small, since there are thousands of streams
        let mut buffer = [0; 1024];
        while let Ok(n @ 1..) = self.tcp.read(&mut buffer).await {
            let now = live.now();
            let Ok(complete) = self.take(&buffer[..n]) else {
                break;
            };
            let mut seen = seen.borrow_mut();
            for sent in complete {
                seen.events += 1;
                let Some(sent) = sent else {
                    seen.joined += 1;
                    continue;
                };
                let delay = now.saturating_sub(sent);
                seen.delays.latency(delay);
                seen.delayed += u64::from(delay > DELAYED);
            }
        }
        seen.borrow_mut().failed += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn streams_of_the_upstream_are_measured() {
        tokio::task::LocalSet::new()
            .run_until(async {
                let live = Rc::new(LiveUpstream::start().await.expect("it listens"));
                let request = format!("GET {} HTTP/1.1\r\nHost: x\r\n\r\n", crate::live::EVENTS);
                let streams = Streams::open(live.address, request.as_bytes(), 20, &live).await;
                assert!(live.streams(20).await);
                live.emit(3, Duration::from_millis(100))
                    .await
                    .expect("events are sent");
                tokio::time::sleep(Duration::from_millis(50)).await;
                let seen = streams.close().await;
                assert_eq!(live.close(), 0);
                assert_eq!((seen.events, seen.joined, seen.failed), (60, 0, 0));
                assert_eq!(
                    (seen.first.latencies.len(), seen.delays.latencies.len()),
                    (20, 60)
                );
            })
            .await;
    }
}

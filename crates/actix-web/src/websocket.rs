//! Relays a WebSocket. actix-web presents the client's frames as the request's body, and sends the
//! response's body unchanged.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use troop_http::{Body, BodyError, BodySource, Tunnel};
use troop_proxy::server::http1::frames::WebSocketFrames;
use troop_proxy::server::http1::tunnel::{CLOSING_HANDSHAKE, GOING_AWAY};

use crate::connection::{Connection, ConnectionState};
use crate::request::ClientData;

/// The most that is read from the upstream at once, in bytes.
const READ_SIZE: usize = 8 * 1024;

/// Copies data in both directions until one side ends or nothing was sent for `idle_timeout`.
/// Returns what must be sent to the client.
///
/// The copying has a task of its own, so that a client that doesn't read can still write.
pub fn relay(
    connection: &Connection,
    client: Rc<ClientData>,
    upstream: Box<dyn Tunnel>,
    idle_timeout: Duration,
) -> Body {
    let (to_client, frames) = mpsc::channel(1);
    let stopping = connection.reaches(ConnectionState::Stopping);

    actix_rt::spawn(async move {
        let (from_upstream, to_upstream) = tokio::io::split(upstream);
        let last_activity = Cell::new(Instant::now());
        let upload = async {
            upload(&client, to_upstream, &last_activity).await?;
            to_client.closed().await;
            io::Result::Ok(())
        };
        let idle = async {
            while last_activity.get().elapsed() < idle_timeout {
                match last_activity.get().checked_add(idle_timeout) {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            }
        };

        // The upload comes first, so that the last frames of a client that has left are forwarded.
        let ended = tokio::select! {
            biased;
            ended = upload => ended,
            ended = download(from_upstream, &to_client, stopping, &last_activity) => ended,
            () = idle => Err(io::ErrorKind::TimedOut.into()),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "WebSocket closed");
        }
    });
    Body::Stream(Box::new(UpstreamFrames(frames)))
}

async fn upload(
    client: &ClientData,
    mut upstream: impl AsyncWrite + Unpin,
    last_activity: &Cell<Instant>,
) -> io::Result<()> {
    while let Some(Ok(data)) = poll_fn(|cx| client.poll_chunk(cx)).await {
        last_activity.set(Instant::now());
        upstream.write_all(&data).await?;
        upstream.flush().await?;
    }
    upstream.shutdown().await
}

/// When the node stops, sends a Close frame between two frames of the upstream. The client's Close
/// frame, which acknowledges it, is forwarded and closes the upstream's side.
async fn download(
    mut upstream: impl AsyncRead + Unpin,
    client: &mpsc::Sender<Bytes>,
    stopping: impl Future<Output = ()>,
    last_activity: &Cell<Instant>,
) -> io::Result<()> {
    let mut stopping = pin!(stopping.fuse());
    let mut is_stopping = false;
    let mut frames = WebSocketFrames::default();
    let mut buffer = BytesMut::new();

    while !(is_stopping && frames.is_between() && !frames.has_closed()) {
        buffer.reserve(READ_SIZE);
        let length = tokio::select! {
            read = upstream.read_buf(&mut buffer) => read?,
            () = &mut stopping => {
                is_stopping = true;
                continue;
            }
        };
        if length == 0 {
            return Ok(());
        }

        last_activity.set(Instant::now());
        let mut data = buffer.split().freeze();
        if is_stopping {
            data.truncate(frames.rest_of_frame(&data));
        }
        frames.pass(&data);
        if client.send(data).await.is_err() {
            return Ok(());
        }
    }

    if client.send(Bytes::from_static(&GOING_AWAY)).await.is_ok() {
        let mut discarded = tokio::io::sink();
        timeout(
            CLOSING_HANDSHAKE,
            tokio::io::copy(&mut upstream, &mut discarded),
        )
        .await??;
    }
    Ok(())
}

struct UpstreamFrames(mpsc::Receiver<Bytes>);

impl BodySource for UpstreamFrames {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        self.0.poll_recv(cx).map(|data| data.map(Ok))
    }

    fn length(&self) -> Option<u64> {
        None
    }
}

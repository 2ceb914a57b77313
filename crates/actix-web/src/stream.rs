//! The socket that the node's server gives to actix-web.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use actix_http::Protocol;
use actix_web::dev::Extensions;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use troop_proxy::server::lingering::Lingering;
use troop_proxy::socket::Stream;

use crate::connection::{Connection, ConnectionHandle};

/// How many bytes of a rejected upload are discarded with one read.
const DISCARDED_PER_READ: usize = 16 * 1024;

/// A client's connection, without the requests that are pipelined behind one in progress.
///
/// Once enough of them have filled its buffer, actix-web would poll the connection in a busy loop
/// until the response is complete, and wouldn't notice that the client has left.
pub struct ClientStream {
    stream: Stream,
    protocol: Protocol,
    connection: Rc<Connection>,
    /// This is `None` once actix-web has it.
    handle: Cell<Option<ConnectionHandle>>,
    /// This is set once the sending side of an HTTP/1 connection has been shut down.
    lingering: Option<Lingering>,
}

impl ClientStream {
    pub fn new(stream: Stream, protocol: Protocol, handle: ConnectionHandle) -> Self {
        Self {
            stream,
            protocol,
            connection: Rc::clone(handle.connection()),
            handle: Cell::new(Some(handle)),
            lingering: None,
        }
    }

    /// Lets the requests of this connection find it.
    pub fn on_connect(&self, data: &mut Extensions) {
        if let Some(handle) = self.handle.take() {
            data.insert(handle);
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        loop {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            let has_ended = buf.filled().len() == start;
            if has_ended || self.protocol == Protocol::Http2 || self.connection.expects_input() {
                return Poll::Ready(Ok(()));
            }

            self.connection.refuse_pipelining();
            buf.set_filled(start);
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// actix-web closes the socket when this is ready, so this waits for the end of an upload.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.lingering.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
            if this.protocol == Protocol::Http2 {
                return Poll::Ready(Ok(()));
            }
        }

        let mut discarded = [0; DISCARDED_PER_READ];
        let mut discarded = ReadBuf::new(&mut discarded);
        let read = Pin::new(&mut this.stream).poll_read(cx, &mut discarded);
        let read = read.map_ok(|()| discarded.filled().len());
        this.connection
            .poll_linger(cx, &mut this.lingering, read)
            .map(Ok)
    }
}

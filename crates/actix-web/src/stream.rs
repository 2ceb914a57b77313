//! The socket that the node's server gives to actix-web.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use actix_http::Protocol;
use actix_web::dev::Extensions;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use troop_proxy::socket::Stream;

use crate::connection::{Connection, ConnectionHandle};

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
}

impl ClientStream {
    pub fn new(stream: Stream, protocol: Protocol, handle: ConnectionHandle) -> Self {
        Self {
            stream,
            protocol,
            connection: Rc::clone(handle.connection()),
            handle: Cell::new(Some(handle)),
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

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

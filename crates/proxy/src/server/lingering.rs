//! Discards what an HTTP/1 client still sends after the last response of its connection.
//!
//! Many clients only read the response once they have sent their whole body. If the connection were
//! closed before, the system would reset it, and they would lose the response.

use std::io;
use std::task::{Context, Poll};
use std::time::Instant;

use super::worker::{ConnectionMonitor, Direction};

/// How many lingering timeouts a client gets in all to finish an upload that was rejected.
const ROUNDS: u32 = 6;

/// Decides for how long a connection is read after its sending side has been shut down.
pub struct Lingering {
    expects_more: bool,
    first_discarded: Option<Instant>,
}

impl Lingering {
    /// Unless the server `expects_more`, it only lingers if some data has already arrived.
    pub fn start(monitor: &ConnectionMonitor, expects_more: bool) -> Self {
        monitor.moved(Direction::Read);
        Self {
            expects_more,
            first_discarded: None,
        }
    }

    /// Takes the result of one read, and is ready when the connection can be closed.
    pub fn poll(
        &mut self,
        cx: &Context<'_>,
        monitor: &ConnectionMonitor,
        read: Poll<io::Result<usize>>,
    ) -> Poll<()> {
        let timeout = monitor.shared().limits.lingering_timeout;
        match read {
            Poll::Ready(Ok(1..)) => {
                let since = self.first_discarded.get_or_insert_with(Instant::now);
                if since.elapsed() > timeout * ROUNDS {
                    return Poll::Ready(());
                }

                // Other connections get their turn before the next read.
                self.expects_more = true;
                monitor.moved(Direction::Read);
                cx.waker().wake_by_ref();
            }
            Poll::Pending if self.expects_more => {}
            Poll::Ready(_) | Poll::Pending => return Poll::Ready(()),
        }

        if monitor.is_expired(Direction::Read, timeout) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

//! Groups the small writes of a busy worker.
//!
//! A write runs much of the system's network code, which displaces the worker's own from the CPU's
//! caches. It is faster to first prepare the messages of all connections that are ready, and then
//! to send them. No write waits for a timer or for more traffic.
//!
//! A task that would only wait after its write leaves it to the thread's sender ([`add`]), which
//! saves a poll. One that has more to do yields and then writes by itself ([`join`]).

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use tokio::task::coop::unconstrained;
use troop_base::clock;

/// After this many writes that were alone, the worker doesn't count as busy.
const MAX_ALONE: u64 = 8;
/// Then only one of this many writes waits, to find out if that has changed.
const PROBE_INTERVAL: u64 = 32;

thread_local! {
    /// Number of writes so far.
    static WRITES: Cell<u64> = const { Cell::new(0) };
    /// Number of writes in a row that no other one has joined.
    static ALONE: Cell<u64> = const { Cell::new(0) };
    static BATCH: RefCell<Vec<Weak<RefCell<dyn BatchWriter>>>> = const { RefCell::new(Vec::new()) };
    /// The task that sends the batches, while it waits for one.
    static SENDER: Cell<Option<Waker>> = const { Cell::new(None) };
}

/// A connection whose output can be sent without its task. If the task is polled before that, it
/// sends the output itself.
pub trait BatchWriter {
    /// Sends the output if it is still there. Wakes the task if that blocks or fails.
    fn send_batched(&mut self);
}

/// Counts a write, and returns whether it should wait for others.
#[inline]
pub fn should_wait() -> bool {
    WRITES.set(WRITES.get() + 1);
    ALONE.get() < MAX_ALONE
        || WRITES.get().is_multiple_of(PROBE_INTERVAL)
        || !BATCH.with_borrow(Vec::is_empty)
}

fn count_alone(is_alone: bool) {
    ALONE.set(if is_alone { ALONE.get() + 1 } else { 0 });
}

/// Sends the connection's output after the tasks that are ready have run.
pub fn add<W: BatchWriter + 'static>(connection: &Rc<RefCell<W>>) {
    let connection: Weak<RefCell<W>> = Rc::downgrade(connection);
    let is_first = BATCH.with_borrow_mut(|batch| {
        batch.push(connection);
        batch.len() == 1
    });
    if !is_first {
        return;
    }
    if let Some(sender) = SENDER.take() {
        sender.wake();
    } else {
        // a batch can have more writes than Tokio allows in one poll
        tokio::task::spawn_local(unconstrained(poll_fn(send_batch)));
    }
}

fn send_batch(cx: &mut Context<'_>) -> Poll<()> {
    let mut batch = BATCH.take();
    count_alone(batch.len() == 1);
    clock::hold(|| {
        for connection in batch.drain(..).filter_map(|weak| weak.upgrade()) {
            connection.borrow_mut().send_batched();
        }
    });
    BATCH.set(batch);
    SENDER.set(Some(cx.waker().clone()));
    Poll::Pending
}

/// Lets the other tasks that are ready run before a write. Is pending at most once.
#[inline]
pub fn join() -> impl Future<Output = ()> {
    let mut yields = should_wait();
    let number = WRITES.get();
    poll_fn(move |cx| {
        if std::mem::take(&mut yields) {
            // `yield_now` would also ask the system for new events
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        count_alone(WRITES.get() == number);
        Poll::Ready(())
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::{BatchWriter, PROBE_INTERVAL, Rc, RefCell, add, join, should_wait};

    struct WriteCount(u64);

    impl BatchWriter for WriteCount {
        fn send_batched(&mut self) {
            self.0 += 1;
        }
    }

    #[actix_rt::test]
    async fn writes_are_only_batched_while_there_are_others() {
        for (tasks, expected) in [(1, 1), (21, 21 * PROBE_INTERVAL), (1, 1)] {
            let sent = Rc::new(RefCell::new(WriteCount(0)));
            for round in 0..2 * PROBE_INTERVAL {
                // it has adapted by now
                if round == PROBE_INTERVAL {
                    sent.borrow_mut().0 = 0;
                }
                for _ in (0..tasks).filter(|_| should_wait()) {
                    add(&sent);
                }
                tokio::task::yield_now().await;
            }
            assert_eq!(sent.borrow().0, expected, "{tasks} tasks");
        }
    }

    /// How many writes yield if this many tasks are ready.
    fn turn(tasks: u64) -> u64 {
        let mut waiting = Vec::new();
        for _ in 0..tasks {
            let mut write = Box::pin(join());
            if write.as_mut().now_or_never().is_none() {
                waiting.push(write);
            }
        }
        for write in &mut waiting {
            assert!(write.as_mut().now_or_never().is_some());
        }
        waiting.len() as u64
    }

    #[test]
    fn writes_only_yield_while_there_are_others() {
        let yielded = |tasks| (0..PROBE_INTERVAL).map(|_| turn(tasks)).sum::<u64>();
        for (tasks, expected) in [(1, 1), (21, 21 * PROBE_INTERVAL), (1, 1)] {
            // adapts
            yielded(tasks);
            assert_eq!(yielded(tasks), expected, "{tasks} tasks");
        }
    }
}

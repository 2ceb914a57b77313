//! Copies a request's body while it is forwarded. The original never waits for the copy.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use troop_http::buffers::{BODY_MEMORY, Reservation};
use troop_http::{Body, BodyError, BodySource, Headers, Need};

use super::budget::{Budget, BudgetShare};

/// What a waiting chunk costs besides its bytes. Without it, tiny chunks would escape the limits.
const CHUNK_OVERHEAD: usize = 64;

/// The chunks that the original has passed on, and the copy hasn't.
#[derive(Default)]
struct Backlog {
    chunks: VecDeque<(Bytes, BudgetShare)>,
    /// The size of `chunks` with their overhead, in bytes.
    size: usize,
    /// Counts the highest `size` so far, in the memory for all bodies.
    memory: Option<Reservation>,
    state: CopyState,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum CopyState {
    #[default]
    Arriving,
    Complete,
    /// The original has failed, or the copy has fallen too far behind.
    CutOff,
}

/// Keeps the memory of a copy accounted for, until the copy has been sent.
pub struct CopyProgress {
    backlog: Rc<RefCell<Backlog>>,
    _whole_body: Option<BudgetShare>,
}

impl CopyProgress {
    /// Whether the copy has failed for lack of its body, which is not its mirror's answer.
    pub fn was_cut_off(&self) -> bool {
        self.backlog.borrow().state == CopyState::CutOff
    }
}

/// Returns a copy of a body. `None` if the body is in memory, and too large for the budget.
pub fn copy(
    original: &mut Body,
    max_backlog: usize,
    budget: &Arc<Budget>,
) -> Option<(Body, CopyProgress)> {
    let mut progress = CopyProgress {
        backlog: Rc::default(),
        _whole_body: None,
    };

    // A body in a temporary file is streamed too. A slow mirror would otherwise keep the file, and
    // use up the space for clients' requests.
    if !matches!(original, Body::Stream(_)) {
        let whole = original.try_clone()?;
        let size = usize::try_from(whole.length().unwrap_or_default()).ok()?;
        progress._whole_body = Some(budget.take(size)?);
        return Some((whole, progress));
    }

    let copy = CopiedBody {
        backlog: Rc::clone(&progress.backlog),
        left: original.length(),
    };
    *original = Body::Stream(Box::new(ObservedBody {
        source: std::mem::take(original),
        backlog: RefCell::new(Rc::downgrade(&progress.backlog)),
        max_backlog,
        budget: Arc::clone(budget),
    }));
    Some((Body::Stream(Box::new(copy)), progress))
}

/// The original, which adds each chunk to the backlog.
struct ObservedBody {
    source: Body,
    /// It is gone when the copy has ended, or when a clone of this body has taken it over.
    backlog: RefCell<Weak<RefCell<Backlog>>>,
    max_backlog: usize,
    budget: Arc<Budget>,
}

impl ObservedBody {
    /// Changes the backlog and wakes the copy, if that still expects chunks.
    fn update(&self, change: impl FnOnce(&mut Backlog)) {
        let Some(backlog) = self.backlog.borrow().upgrade() else {
            return;
        };
        let mut backlog = backlog.borrow_mut();
        if backlog.state != CopyState::Arriving {
            return;
        }

        change(&mut backlog);
        if backlog.state == CopyState::CutOff {
            backlog.chunks.clear();
            backlog.memory = None;
        }
        if let Some(reader) = backlog.reader.take() {
            reader.wake();
        }
    }

    fn add(&self, chunk: &[u8], backlog: &mut Backlog) {
        let size = chunk.len() + CHUNK_OVERHEAD;
        let share = self.budget.take(size);
        let total = backlog.size + size;
        let memory = backlog
            .memory
            .get_or_insert_with(|| Reservation::new(&BODY_MEMORY));
        let fits = total <= self.max_backlog && memory.grow(total, Need::Optional);
        let Some(share) = share.filter(|_| fits) else {
            backlog.state = CopyState::CutOff;
            return;
        };

        // A clone would keep the connection's whole buffer alive.
        let chunk = Bytes::copy_from_slice(chunk);
        backlog.chunks.push_back((chunk, share));
        backlog.size += size;

        // The original's reader may stop when it has all bytes, without asking for the end.
        if self.source.length() == Some(0) {
            backlog.state = CopyState::Complete;
        }
    }
}

impl BodySource for ObservedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let next = ready!(self.source.poll_chunk(cx));
        self.update(|backlog| match &next {
            Some(Ok(chunk)) => self.add(chunk, backlog),
            Some(Err(_)) => backlog.state = CopyState::CutOff,
            None => backlog.state = CopyState::Complete,
        });
        Poll::Ready(next)
    }

    fn length(&self) -> Option<u64> {
        self.source.length()
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.source.trailers()
    }

    fn timeout(&self) -> Duration {
        match &self.source {
            Body::Stream(source) => source.timeout(),
            Body::Empty | Body::Bytes(_) => Duration::MAX,
        }
    }

    fn allow_idle(&mut self) {
        self.source.allow_idle();
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.source.read_ahead(cx);
    }

    /// Each attempt sends a clone of a buffered body. Only the first one feeds the copy, so that
    /// the original can be retried without the mirror getting any byte twice.
    fn try_clone(&self) -> Option<Box<dyn BodySource>> {
        let source = self.source.try_clone()?;
        Some(Box::new(Self {
            source,
            backlog: RefCell::new(self.backlog.take()),
            max_backlog: self.max_backlog,
            budget: Arc::clone(&self.budget),
        }))
    }
}

impl Drop for ObservedBody {
    /// A mirror must not take the start of a body for all of it.
    fn drop(&mut self) {
        self.update(|backlog| backlog.state = CopyState::CutOff);
    }
}

/// The copy, which takes its chunks from the backlog.
struct CopiedBody {
    backlog: Rc<RefCell<Backlog>>,
    /// The remaining length, if the original has a Content-Length.
    left: Option<u64>,
}

impl BodySource for CopiedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let mut backlog = self.backlog.borrow_mut();
        if let Some((chunk, _share)) = backlog.chunks.pop_front() {
            backlog.size -= chunk.len() + CHUNK_OVERHEAD;
            self.left = self.left.map(|n| n.saturating_sub(chunk.len() as u64));
            return Poll::Ready(Some(Ok(chunk)));
        }

        match backlog.state {
            CopyState::Complete => Poll::Ready(None),
            CopyState::CutOff => Poll::Ready(Some(Err(BodyError::Incomplete))),
            CopyState::Arriving => {
                backlog.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn length(&self) -> Option<u64> {
        self.left
    }
}

#[cfg(test)]
mod tests {
    use troop_plugin::testing::{chunks, run};

    use super::*;

    #[test]
    fn both_get_the_whole_body_and_the_memory_is_given_back() {
        let budget = Budget::new(1000);
        let mut original = chunks(&["ab", "cd"]);
        let (mut copied, _progress) = copy(&mut original, 1000, &budget).expect("a copy");

        assert_eq!(run(original.collect(100)).expect("a body"), "abcd");
        assert!(budget.take(1000).is_none());
        assert_eq!(run(copied.collect(100)).expect("a body"), "abcd");
        assert!(budget.take(1000).is_some());
    }

    #[test]
    fn a_copy_that_falls_behind_fails_alone() {
        for (max_backlog, budget) in [(100, 1000), (1000, 100)] {
            let mut original = chunks(&["ab", "cd"]);
            let (mut copied, progress) =
                copy(&mut original, max_backlog, &Budget::new(budget)).expect("a copy");

            assert_eq!(run(original.collect(100)).expect("a body"), "abcd");
            assert!(run(copied.collect(100)).is_err());
            assert!(progress.was_cut_off());
        }
    }

    #[test]
    fn the_copy_of_an_abandoned_body_fails() {
        let mut original = chunks(&["ab"]);
        let (mut copied, _progress) = copy(&mut original, 100, &Budget::new(100)).expect("a copy");
        drop(original);
        assert!(run(copied.collect(100)).is_err());
    }
}

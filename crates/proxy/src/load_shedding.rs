//! Load shedding: decides what happens to a request whose service has used up its share of
//! connections.
//!
//! While the service makes progress, the request waits in a queue. Once the service has
//! [stalled](ServiceUsage::is_stalled), the queue is emptied and further requests are rejected
//! immediately. An upstream has not seen a queued request, so its client can safely repeat it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ahash::AHashMap;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use troop_runtime::services::accounts::{Resource, ServiceUsage};
use uuid::Uuid;

/// Maximum time that a request spends in a queue.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// Maximum number of requests in one queue.
const MAX_QUEUED: usize = 4096;
/// How often the first request of a queue checks for room. Any worker can free a connection, and
/// polling spares all other requests the cost of announcing that.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// One worker's queues for one kind of connection.
pub(crate) struct ServiceQueues {
    resource: Resource,
    /// Each queue is a semaphore with a single permit, which its first request holds.
    by_service: RefCell<AHashMap<Uuid, Rc<Semaphore>>>,
}

/// A request's place in a queue. The last one removes the queue when it is dropped.
struct QueueEntry<'a> {
    queues: &'a ServiceQueues,
    service: Uuid,
    queue: Rc<Semaphore>,
}

impl QueueEntry<'_> {
    fn queue_length(&self) -> usize {
        // The map has a reference too.
        Rc::strong_count(&self.queue) - 1
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        if self.queue_length() == 1 {
            self.queues.by_service.borrow_mut().remove(&self.service);
        }
    }
}

impl ServiceQueues {
    pub fn new(resource: Resource) -> Self {
        Self {
            resource,
            by_service: RefCell::default(),
        }
    }

    /// Whether requests of this service are queued. A new request must not overtake them.
    #[inline]
    pub fn has_queued(&self, usage: &ServiceUsage) -> bool {
        let queues = self.by_service.borrow();
        !queues.is_empty() && queues.contains_key(&usage.service())
    }

    /// Waits for the request's turn, and then until `acquire` succeeds. Returns `None` if the
    /// request must be rejected.
    pub async fn wait<T>(
        &self,
        usage: &ServiceUsage,
        mut acquire: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let service = usage.service();
        let entry = self.join(service);
        if entry.queue_length() > MAX_QUEUED {
            tracing::debug!(%service, "the queue for connections is full");
            return None;
        }

        let waiting = async {
            let _turn = entry.queue.acquire().await;
            loop {
                if let Some(acquired) = acquire() {
                    return Some(acquired);
                }
                if usage.is_stalled(self.resource) {
                    return None;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(MAX_WAIT, waiting).await.unwrap_or_else(|_| {
            tracing::debug!(%service, "timed out waiting for a connection");
            None
        })
    }

    fn join(&self, service: Uuid) -> QueueEntry<'_> {
        let mut queues = self.by_service.borrow_mut();
        let queue = queues.entry(service);
        QueueEntry {
            queues: self,
            service,
            queue: Rc::clone(queue.or_insert_with(|| Rc::new(Semaphore::new(1)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    #[actix_rt::test]
    async fn a_queue_is_bounded_and_keeps_its_order() {
        let queues = ServiceQueues::new(Resource::ClientConnections);
        let usage = ServiceUsage::of(Uuid::max());
        let next_ticket = Cell::new(None);
        let take_ticket = || {
            let ticket: usize = next_ticket.get()?;
            next_ticket.replace(Some(ticket + 1))
        };

        let mut requests = Vec::new();
        for _ in 0..MAX_QUEUED {
            let request = tokio::task::unconstrained(queues.wait(&usage, take_ticket));
            let mut request = Box::pin(request);
            assert!(request.as_mut().now_or_never().is_none());
            requests.push(request);
        }
        assert_eq!(queues.wait(&usage, take_ticket).await, None);

        next_ticket.set(Some(0));
        assert!(requests[1].as_mut().now_or_never().is_none());
        for (position, request) in requests.into_iter().enumerate() {
            assert_eq!(request.await, Some(position));
        }
        assert!(!queues.has_queued(&usage));
    }
}

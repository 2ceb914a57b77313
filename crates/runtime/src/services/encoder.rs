//! Encodes log records, traces and metrics in the background.
//!
//! Encoding a record takes longer than proxying its request, so workers only copy what is needed
//! and leave the rest to another thread. If that thread falls behind, workers encode their records
//! themselves: none is dropped, and one thread doesn't limit the throughput of many workers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::services::tasks::Tasks;

/// Maximum memory of waiting jobs, in bytes.
const MAX_BYTES: usize = 4 << 20;
/// How long to collect jobs. Longer would be cheaper, but their datagrams are sent together and
/// must fit into a server's receive buffer.
const GATHER_FOR: Duration = Duration::from_millis(2);

type EncodingJob = Box<dyn FnOnce() + Send>;

/// Runs jobs in the order in which they arrive.
#[derive(Default)]
pub struct Encoder {
    backlog: Mutex<EncoderBacklog>,
    wake: Notify,
}

#[derive(Default)]
struct EncoderBacklog {
    jobs: Vec<EncodingJob>,
    /// How many more bytes can wait. 0 until the encoder is started, as in tests.
    room: usize,
    /// Set by the first job, until the thread finds no more.
    is_busy: bool,
}

impl Encoder {
    pub fn start(self: &Arc<Self>, tasks: &Tasks) {
        self.backlog.lock().room = MAX_BYTES;
        let encoder = Arc::clone(self);
        tasks.start("log encoder", move || Arc::clone(&encoder).work());
    }

    /// Runs a job that holds this many bytes: soon, or now if too many are waiting.
    pub fn run(&self, bytes: usize, job: impl FnOnce() + Send + 'static) {
        let job = Box::new(job);
        let mut backlog = self.backlog.lock();
        if bytes >= backlog.room {
            drop(backlog);
            return job();
        }
        backlog.room -= bytes;
        backlog.jobs.push(job);
        let is_first = !std::mem::replace(&mut backlog.is_busy, true);
        drop(backlog);
        if is_first {
            self.wake.notify_one();
        }
    }

    /// Waits until all jobs have finished, or for `limit`.
    pub async fn flush(&self, limit: Duration) {
        let started = Instant::now();
        while !self.is_idle() && started.elapsed() < limit {
            tokio::time::sleep(GATHER_FOR).await;
        }
    }

    fn is_idle(&self) -> bool {
        !self.backlog.lock().is_busy
    }

    async fn work(self: Arc<Self>) {
        loop {
            self.wake.notified().await;
            let encoder = Arc::clone(&self);
            let encoding = actix_rt::task::spawn_blocking(move || encoder.run_until_idle());
            if let Err(error) = encoding.await {
                tracing::error!(%error, "panic while encoding log records");
                self.wake.notify_one();
            }
        }
    }

    /// Keeps its thread while jobs arrive, so that a batch wakes no other thread.
    fn run_until_idle(&self) {
        loop {
            std::thread::sleep(GATHER_FOR);
            let jobs = self.take();
            if jobs.is_empty() {
                return;
            }
            jobs.into_iter().for_each(|job| job());
        }
    }

    fn take(&self) -> Vec<EncodingJob> {
        let mut backlog = self.backlog.lock();
        (backlog.room, backlog.is_busy) = (MAX_BYTES, !backlog.jobs.is_empty());
        let next = Vec::with_capacity(backlog.jobs.len());
        std::mem::replace(&mut backlog.jobs, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs jobs of these sizes. Returns the numbers of those that had finished right away, and of
    /// all, in the order in which they ran.
    async fn run(sizes: &[usize]) -> (Vec<usize>, Vec<usize>) {
        let encoder = Arc::new(Encoder::default());
        encoder.start(&Tasks::on(actix_rt::Arbiter::current()));
        let finished = Arc::new(Mutex::new(Vec::new()));
        for (number, bytes) in sizes.iter().enumerate() {
            let finished = Arc::clone(&finished);
            encoder.run(*bytes, move || finished.lock().push(number));
        }
        let right_away = finished.lock().clone();
        encoder.flush(Duration::from_secs(30)).await;
        (right_away, finished.lock().clone())
    }

    #[actix_rt::test]
    async fn jobs_run_later_in_order() {
        assert_eq!(run(&[1, 1, 1]).await, (vec![], vec![0, 1, 2]));
    }

    #[actix_rt::test]
    async fn jobs_run_after_a_pause_or_a_panic() {
        let encoder = Arc::new(Encoder::default());
        encoder.start(&Tasks::on(actix_rt::Arbiter::current()));
        for panics in [false, true, false] {
            let (started, mut has_started) = tokio::sync::oneshot::channel();
            encoder.run(1, move || {
                let _ = started.send(());
                assert!(!panics, "a faulty job");
            });
            encoder.flush(Duration::from_secs(30)).await;
            assert!(has_started.try_recv().is_ok() && encoder.is_idle());
        }
    }

    #[actix_rt::test]
    async fn the_caller_runs_jobs_for_which_there_is_no_room() {
        let half = MAX_BYTES / 2;
        assert_eq!(run(&[half, half, 1]).await, (vec![1], vec![1, 0, 2]));
    }
}

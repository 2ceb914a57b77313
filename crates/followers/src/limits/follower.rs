//! On a follower: lets the member decide each request of a shared limit.
//!
//! Workers queue their questions, and one task sends all that are waiting as a batch. Without a
//! member that responds, a question is undecided at once. The plugin then does what it does on a
//! member whose owner is silent: it allows this node's share of the limit, or rejects the request.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use troop_base::log_throttle::LogThrottle;
use troop_runtime::metrics::Metrics;
use troop_runtime::services::counters::{CounterKey, Moment};
use troop_runtime::services::quota::{
    CountFuture, CountOutcome, LimitWindow, Quota, QuotaAction, QuotaFuture, QuotaOutcome,
};

use super::messages::{
    self, Batch, MAX_BATCH, MAX_COST, MAX_OPEN_BATCHES, NamedWindow, Question, TOPIC, Verdict,
};
use super::windows::{KnownWindow, KnownWindows};
use crate::{CallError, MemberLink};

/// The maximum number of questions that wait to be sent. Further ones are undecided.
const MAX_WAITING: usize = 8_192;
/// The maximum number of windows with charges that wait to be sent.
const MAX_CHARGED_WINDOWS: usize = 16_384;
/// A member that has responded to nothing for this long gets no questions until it does.
const SILENT_AFTER: Duration = Duration::from_millis(500);
/// How long a late response is waited for, although no request needs it any more.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to try a silent member again, or to send charges that had to wait.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

type WaitingQuestion = (Question, oneshot::Sender<Verdict>);

/// The shared limits of a follower.
pub struct FollowerLimits {
    link: Arc<MemberLink>,
    windows: KnownWindows,
    questions: mpsc::Sender<WaitingQuestion>,
    /// The costs that the member hasn't got yet, by the names of their windows.
    charges: Mutex<HashMap<u128, (NamedWindow, i64)>>,
    has_charges: Notify,
    /// The number of batches that have got a response.
    responses: AtomicU64,
    is_member_silent: AtomicBool,
    /// When a question was first undecided since the last response, or 0. It is in milliseconds
    /// since the Unix epoch.
    undecided_since: AtomicU64,
    undecided_log: LogThrottle,
    nodes: AtomicUsize,
    metrics: LimitMetrics,
}

struct LimitMetrics {
    questions: IntCounter,
    unanswered: IntCounter,
    local_only: IntCounter,
    lost_costs: IntCounter,
}

impl LimitMetrics {
    fn new(metrics: &Metrics) -> Self {
        let counter = |name, help| metrics.counter(name, help, &[]).with_label_values(&[""; 0]);
        Self {
            questions: counter(
                "troop_follower_limits_questions_total",
                "Questions about shared limits that this follower has sent to its member",
            ),
            unanswered: counter(
                "troop_follower_limits_unanswered_total",
                "Questions about shared limits that no member has decided in time",
            ),
            local_only: counter(
                "troop_follower_limits_local_only_total",
                "Requests that were only counted on this follower",
            ),
            lost_costs: counter(
                "troop_follower_limits_lost_costs_total",
                "Costs and corrections of requests that may not have reached a member",
            ),
        }
    }
}

fn now() -> Moment {
    SystemTime::now().into()
}

impl FollowerLimits {
    /// Starts the task that sends questions. Call it on the thread of the link's connection.
    /// `nodes` is the number of all nodes, as it was last known.
    pub fn start(link: Arc<MemberLink>, nodes: usize, metrics: &Metrics) -> Arc<Self> {
        let (questions, waiting) = mpsc::channel(MAX_WAITING);
        let limits = Arc::new(Self {
            link,
            windows: KnownWindows::default(),
            questions,
            charges: Mutex::default(),
            has_charges: Notify::new(),
            responses: AtomicU64::new(0),
            is_member_silent: AtomicBool::new(false),
            undecided_since: AtomicU64::new(0),
            undecided_log: LogThrottle::default(),
            nodes: AtomicUsize::new(nodes),
            metrics: LimitMetrics::new(metrics),
        });

        tokio::spawn(Arc::clone(&limits).send_batches(waiting));
        limits
    }

    /// Notes the number of all nodes, which a member has just told this one.
    pub fn set_nodes(&self, nodes: usize) {
        self.nodes.store(nodes, Ordering::Relaxed);
        self.undecided_since.store(0, Ordering::Relaxed);
    }

    fn can_ask(&self) -> bool {
        !self.is_member_silent.load(Ordering::Relaxed) && self.link.is_connected()
    }

    /// Waits at most `limit` for the member's verdict.
    async fn ask(&self, question: Question, limit: Duration) -> Verdict {
        let (reply_to, reply) = oneshot::channel();
        let is_queued = self.can_ask() && self.questions.try_send((question, reply_to)).is_ok();

        if is_queued
            && let Ok(Ok(verdict)) = timeout(limit, reply).await
            && verdict != Verdict::Unknown
        {
            return verdict;
        }
        self.note_undecided();
        Verdict::Unknown
    }

    fn note_undecided(&self) {
        self.metrics.unanswered.inc();
        let (Moment(now), order) = (now(), Ordering::Relaxed);
        let _ = self.undecided_since.compare_exchange(0, now, order, order);

        if self.undecided_log.allow().is_some() {
            tracing::warn!(
                nodes = self.nodes(),
                "no member decides shared rate limits; fault-tolerant ones allow this node's \
                share, and others reject requests"
            );
        }
    }

    async fn send_batches(self: Arc<Self>, mut waiting: mpsc::Receiver<WaitingQuestion>) {
        let open_batches = Arc::new(Semaphore::new(MAX_OPEN_BATCHES));
        while let Ok(turn) = Arc::clone(&open_batches).acquire_owned().await {
            let mut taken = Vec::new();
            let is_silent = || self.is_member_silent.load(Ordering::Relaxed);
            let needs_retry = is_silent() || !self.charges.lock().is_empty();
            tokio::select! {
                biased;
                _ = waiting.recv_many(&mut taken, MAX_BATCH) => {}
                () = self.has_charges.notified() => {}
                () = sleep(RETRY_INTERVAL), if needs_retry => {}
            }

            // Requests that have stopped waiting must not be counted.
            taken.retain(|(_, reply_to)| !reply_to.is_closed());
            let (questions, replies): (Vec<_>, Vec<_>) = taken.into_iter().unzip();
            let charges = self.take_charges();

            // An empty batch finds out whether a silent member is back. One at a time is enough.
            let is_probe = is_silent() && open_batches.available_permits() == MAX_OPEN_BATCHES - 1;
            if questions.is_empty() && charges.is_empty() && !is_probe {
                continue;
            }

            // The call is queued at once, so that batches keep their order.
            self.metrics.questions.inc_by(questions.len() as u64);
            let batch = Batch { charges, questions };
            let call = self
                .link
                .call(TOPIC, messages::encode(&batch), CALL_TIMEOUT);
            let limits = Arc::clone(&self);
            tokio::spawn(async move {
                let response = limits.watch_for_silence(call).await;
                limits.deliver(batch, replies, response);
                drop(turn);
            });
        }
    }

    /// The charges for the next batch. They wait while there is no member.
    fn take_charges(&self) -> Vec<(NamedWindow, i64)> {
        let mut waiting = self.charges.lock();
        if waiting.is_empty() || !self.can_ask() {
            return Vec::new();
        }

        let taken = waiting.extract_if(|_, _| true).take(MAX_BATCH);
        let taken = Vec::from_iter(taken.map(|(_, charge)| charge));
        match waiting.is_empty() {
            true => waiting.shrink_to(MAX_BATCH),
            false => self.has_charges.notify_one(),
        }
        taken
    }

    /// Waits for a response. If the member is silent, further requests don't wait for it.
    async fn watch_for_silence(
        &self,
        call: impl Future<Output = Result<Bytes, CallError>>,
    ) -> Result<Bytes, CallError> {
        let mut call = std::pin::pin!(call);
        let responses_before = self.responses.load(Ordering::Relaxed);
        let response = match timeout(SILENT_AFTER, &mut call).await {
            Ok(response) => response,
            Err(_) => {
                if self.responses.load(Ordering::Relaxed) == responses_before {
                    tracing::debug!("the member is silent; it gets no questions about limits");
                    self.is_member_silent.store(true, Ordering::Relaxed);
                    // This wakes the task that sends batches, which then keeps trying.
                    self.has_charges.notify_one();
                }
                call.await
            }
        };

        // If the connection has ended, the next member deserves a try.
        if response != Err(CallError::TimedOut) {
            self.is_member_silent.store(false, Ordering::Relaxed);
        }
        if response.is_ok() {
            self.responses.fetch_add(1, Ordering::Relaxed);
            self.undecided_since.store(0, Ordering::Relaxed);
        }
        response
    }

    /// Passes the verdicts to the requests. Those that get none are undecided.
    fn deliver(
        &self,
        batch: Batch,
        replies: Vec<oneshot::Sender<Verdict>>,
        response: Result<Bytes, CallError>,
    ) {
        let verdicts: Vec<Verdict> = match response {
            Ok(body) => messages::decode(&body).unwrap_or_default(),
            // The member hasn't seen the charges, so they can be sent again.
            Err(CallError::NotConnected | CallError::Busy) => {
                for (window, cost) in batch.charges {
                    self.keep_charge(window, cost);
                }
                return;
            }
            Err(error) => {
                tracing::debug!(%error, "questions about shared limits have failed");
                self.metrics.lost_costs.inc_by(batch.charges.len() as u64);
                return;
            }
        };

        for ((question, reply_to), verdict) in batch.questions.iter().zip(replies).zip(verdicts) {
            // A request that has stopped waiting was rejected, canceled or counted on this node.
            if let Err(Verdict::Allowed(_)) = reply_to.send(verdict) {
                self.undo(question);
            }
        }
    }

    /// Returns what the member has counted for a question.
    fn undo(&self, question: &Question) {
        match question {
            Question::CountRequest(windows) => {
                for window in windows {
                    self.keep_charge(*window, -1);
                }
            }
            Question::Spend(window, cost) => self.keep_charge(*window, -cost),
            Question::Check(_) | Question::Read(_) => return,
        }
        self.has_charges.notify_one();
    }

    /// Adds a cost to those that wait to be sent.
    fn keep_charge(&self, window: NamedWindow, cost: i64) {
        let mut waiting = self.charges.lock();
        if waiting.len() >= MAX_CHARGED_WINDOWS && !waiting.contains_key(&window.name) {
            return self.metrics.lost_costs.inc();
        }

        let (_, sum) = waiting.entry(window.name).or_insert((window, 0));
        *sum = sum.saturating_add(cost).clamp(-MAX_COST, MAX_COST);
    }

    async fn decide(
        &self,
        key: CounterKey,
        window: NamedWindow,
        action: QuotaAction,
        limit: Duration,
    ) -> QuotaOutcome {
        let (asked_at, is_read) = (now(), matches!(action, QuotaAction::Count { .. }));
        let (left, is_allowed) = match self.ask(Question::about(window, action), limit).await {
            Verdict::Allowed(left) if left.len() == 1 => (left[0], true),
            Verdict::UsedUp(left) if left.len() == 1 => (left[0], false),
            Verdict::TooManyWindows => return QuotaOutcome::TooManyWindows,

            // A limit that was used up stays so, or the client would get this node's share too.
            _ => {
                return match self.windows.with_limit(key, window.limit) {
                    Some(known) if known.left < action.needed() && !is_read => {
                        QuotaOutcome::UsedUp(known.left)
                    }
                    _ => QuotaOutcome::Unknown,
                };
            }
        };

        let known = KnownWindow {
            window,
            left,
            asked_at,
            was_used_up: !is_allowed && action.needed() == 1,
            last_read: is_read.then_some((asked_at, left)),
        };
        self.windows.set(key, known);
        match is_allowed {
            true => QuotaOutcome::Left(left),
            false => QuotaOutcome::UsedUp(left),
        }
    }

    async fn count_request(
        &self,
        client: u32,
        windows: &[(CounterKey, LimitWindow)],
        limit: Duration,
    ) -> CountOutcome {
        if windows.is_empty() {
            return CountOutcome::Counted(Vec::new());
        }

        let asked_at = now();
        let named = Vec::from_iter(
            (windows.iter()).map(|(key, it)| NamedWindow::new(*it, key.group(), Some(client))),
        );
        let known = Vec::from_iter(
            (windows.iter()).map(|(key, window)| self.windows.with_limit(*key, window.limit)),
        );
        let last_known = || {
            let each = named.iter().zip(&known);
            Vec::from_iter(each.map(|(window, known)| known.map_or(window.whole(), |it| it.left)))
        };
        if known.iter().flatten().any(|known| known.rejects(asked_at)) {
            return CountOutcome::Rejected(last_known());
        }

        let (left, is_counted) = match self.ask(Question::CountRequest(named.clone()), limit).await
        {
            Verdict::Allowed(left) if left.len() == named.len() => (left, true),
            Verdict::UsedUp(left) if left.len() == named.len() => (left, false),
            Verdict::TooManyWindows => return CountOutcome::SpendEach,
            _ if last_known().iter().any(|left| *left < 1) => {
                return CountOutcome::Rejected(last_known());
            }
            _ => return CountOutcome::Unknown,
        };

        // Most clients never reach a limit, and nothing needs to be kept for them.
        let has_reached_limit = left.iter().any(|left| *left < 1);
        let keys = windows.iter().map(|(key, _)| *key);
        for ((key, window), left) in keys.zip(&named).zip(&left) {
            let known = KnownWindow {
                window: *window,
                left: *left,
                asked_at,
                was_used_up: !is_counted,
                last_read: None,
            };
            match has_reached_limit {
                true => self.windows.set(key, known),
                false => self.windows.forget(key),
            }
        }
        match is_counted {
            true => CountOutcome::Counted(left),
            false => CountOutcome::Rejected(left),
        }
    }
}

impl Quota for FollowerLimits {
    fn attempt(
        &self,
        key: CounterKey,
        limit: u64,
        action: QuotaAction,
        now: Moment,
    ) -> QuotaOutcome {
        let Some(known) = self.windows.with_limit(key, limit) else {
            return QuotaOutcome::Unknown;
        };

        match (action, known.last_read) {
            (QuotaAction::Count { since }, Some((at, left))) if at >= since => match left > 0 {
                true => QuotaOutcome::Left(left),
                false => QuotaOutcome::UsedUp(left),
            },
            (QuotaAction::Spend(_) | QuotaAction::Check, _) if known.rejects(now) => {
                QuotaOutcome::UsedUp(known.left)
            }
            _ => QuotaOutcome::Unknown,
        }
    }

    fn request(
        &self,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        timeout: Duration,
    ) -> QuotaFuture<'_> {
        let window = NamedWindow::new(window, key.group(), None);
        Box::pin(self.decide(key, window, action, timeout))
    }

    fn request_for(
        &self,
        client: u32,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        timeout: Duration,
    ) -> QuotaFuture<'_> {
        let window = NamedWindow::new(window, key.group(), Some(client));
        Box::pin(self.decide(key, window, action, timeout))
    }

    /// Each request asks the member, so one question should decide all of its windows.
    fn is_slow(&self, _: CounterKey, _: Moment) -> bool {
        true
    }

    fn count<'a>(
        &'a self,
        client: u32,
        windows: &'a [(CounterKey, LimitWindow)],
        timeout: Duration,
    ) -> CountFuture<'a> {
        Box::pin(self.count_request(client, windows, timeout))
    }

    fn refund(&self, key: CounterKey, cost: i64) {
        self.charge(key, cost.saturating_neg());
    }

    fn left(&self, key: CounterKey) -> Option<i64> {
        self.windows.get(key).map(|known| known.left)
    }

    fn charge(&self, key: CounterKey, cost: i64) {
        match self.windows.charge(key, cost) {
            Some(window) => self.keep_charge(window, cost),
            None => self.metrics.lost_costs.inc(),
        }
        self.has_charges.notify_one();
    }

    fn nodes(&self) -> usize {
        self.nodes.load(Ordering::Relaxed)
    }

    fn note_local_count(&self) {
        self.metrics.local_only.inc();
    }

    fn undecided_for(&self) -> Duration {
        match self.undecided_since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => Duration::from_millis(now().0.saturating_sub(since)),
        }
    }
}

//! On a member: decides the requests of followers with the same counters as its own.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use troop_runtime::services::Services;
use troop_runtime::services::counters::groups::CounterGroups;
use troop_runtime::services::counters::{CounterKey, Moment};
use troop_runtime::services::quota::{CountOutcome, Quota, QuotaAction, QuotaOutcome};

use super::messages::{self, Batch, MAX_OPEN_BATCHES, NamedWindow, Question, TOPIC, Verdict};
use super::news::QuotaNews;
use crate::Followers;

/// How long a batch waits for the members that own its counters. A request on the follower waits
/// 500 ms, so the response can still reach it.
const OWNER_TIMEOUT: Duration = Duration::from_millis(400);
/// The maximum number of one follower's questions that are decided at the same time. It is a small
/// part of the queues that they share with those of other followers, and of this node's requests.
const MAX_RUNNING: usize = 128;

/// Responds to the followers' questions from now on.
pub fn serve(followers: &Followers, quota: Arc<dyn Quota>, services: &Services) {
    let help = "Questions of followers about shared limits that this node has decided";
    let questions = (services.metrics).counter("troop_followers_limits_questions_total", help, &[]);
    let limits = Arc::new(MemberLimits {
        quota,
        groups: CounterGroups::of(services),
        news: QuotaNews::of(services),
        questions: questions.with_label_values(&[""; 0]),
    });

    Arc::clone(&limits.news).serve(followers);

    let all_turns = Arc::new(Mutex::new(HashMap::<u64, Arc<FollowerTurns>>::new()));
    let of_departing = Arc::clone(&all_turns);
    followers.on_leave(move |follower| drop(of_departing.lock().remove(&follower.number)));

    followers.on_call(TOPIC, move |follower, body| {
        let turns = Arc::clone(all_turns.lock().entry(follower.number).or_default());
        let limits = Arc::clone(&limits);
        async move { limits.respond(&turns, body).await }
    });
}

/// Limits the work that one follower can cause at a time.
struct FollowerTurns {
    batches: Semaphore,
    questions: Semaphore,
}

impl Default for FollowerTurns {
    fn default() -> Self {
        Self {
            // A follower may have given up on batches that are still here.
            batches: Semaphore::new(2 * MAX_OPEN_BATCHES),
            questions: Semaphore::new(MAX_RUNNING),
        }
    }
}

struct MemberLimits {
    quota: Arc<dyn Quota>,
    groups: Arc<CounterGroups>,
    news: Arc<QuotaNews>,
    questions: IntCounter,
}

impl MemberLimits {
    async fn respond(&self, turns: &FollowerTurns, body: Bytes) -> Result<Bytes, String> {
        let Ok(_open) = turns.batches.try_acquire() else {
            return Err("too many questions about limits are waiting".to_owned());
        };
        let Some(batch) = messages::decode::<Batch>(&body).filter(Batch::is_valid) else {
            return Err("the questions about limits are invalid".to_owned());
        };
        drop(body);

        let end = Instant::now() + OWNER_TIMEOUT;
        let size = batch.charges.len().max(batch.questions.len());
        let _running = turns.questions.acquire_many(size as u32).await;

        let charges = batch.charges.iter();
        join_all(charges.map(|(window, cost)| self.charge(window, *cost, end))).await;

        self.questions.inc_by(batch.questions.len() as u64);
        let questions = batch.questions.iter();
        let verdicts = join_all(questions.map(|question| self.decide(question, end))).await;

        for (question, verdict) in batch.questions.iter().zip(&verdicts) {
            for (window, left) in question.rests(verdict) {
                self.news.note(self.with_real_group(&window), left);
            }
        }
        Ok(messages::encode(&verdicts))
    }

    /// A follower must not be able to invent groups, which decide what a full table drops.
    fn with_real_group(&self, window: &NamedWindow) -> NamedWindow {
        let group = self.key(window).group();
        NamedWindow { group, ..*window }
    }

    fn key(&self, window: &NamedWindow) -> CounterKey {
        self.groups.key(window.group, window.name)
    }

    async fn charge(&self, window: &NamedWindow, cost: i64, end: Instant) {
        // The follower may have asked another member about this window.
        let key = self.key(window);
        if self.quota.left(key).is_none() {
            self.request(window, QuotaAction::Check, end).await;
        }
        self.quota.charge(key, cost);

        if let Some(left) = self.quota.left(key) {
            self.news.add(self.with_real_group(window), cost, left);
        }
    }

    async fn decide(&self, question: &Question, end: Instant) -> Verdict {
        let outcome = match question {
            Question::CountRequest(windows) => return self.count_request(windows, end).await,
            Question::Spend(window, cost) => self.act(window, QuotaAction::Spend(*cost), end).await,
            Question::Check(window) => self.act(window, QuotaAction::Check, end).await,
            Question::Read(window) => {
                let read = QuotaAction::Count { since: Moment(0) };
                self.request(window, read, end).await
            }
        };

        match outcome {
            QuotaOutcome::Left(left) => Verdict::Allowed(vec![left]),
            QuotaOutcome::UsedUp(left) => Verdict::UsedUp(vec![left]),
            QuotaOutcome::Unknown => Verdict::Unknown,
            QuotaOutcome::TooManyWindows => Verdict::TooManyWindows,
        }
    }

    /// Uses this node's portion of a window, or else asks its owner.
    async fn act(&self, window: &NamedWindow, action: QuotaAction, end: Instant) -> QuotaOutcome {
        let (key, now) = (self.key(window), SystemTime::now().into());
        match self.quota.attempt(key, window.limit, action, now) {
            QuotaOutcome::Unknown => self.request(window, action, end).await,
            known => known,
        }
    }

    async fn request(
        &self,
        named: &NamedWindow,
        action: QuotaAction,
        end: Instant,
    ) -> QuotaOutcome {
        let (key, window) = (self.key(named), named.window());
        let timeout = end.saturating_duration_since(Instant::now());
        let asking = match named.client {
            Some(client) => self.quota.request_for(client, key, window, action, timeout),
            None => self.quota.request(key, window, action, timeout),
        };
        asking.await
    }

    /// Counts a request in all windows of its client, or in none.
    async fn count_request(&self, windows: &[NamedWindow], end: Instant) -> Verdict {
        let Some(first) = windows.first() else {
            return Verdict::Allowed(Vec::new());
        };

        // Whether a client is fast depends on its requests through all of this node's followers.
        if let Some(client) = first.client
            && (self.quota).is_slow(
                self.groups.key(first.group, client.into()),
                SystemTime::now().into(),
            )
        {
            let keyed = Vec::from_iter(windows.iter().map(|it| (self.key(it), it.window())));
            let timeout = end.saturating_duration_since(Instant::now());
            match self.quota.count(client, &keyed, timeout).await {
                CountOutcome::Counted(left) => return Verdict::Allowed(left),
                CountOutcome::Rejected(left) => return Verdict::UsedUp(left),
                CountOutcome::SpendEach => {}
                _ => return Verdict::Unknown,
            }
        }
        self.spend_each(windows, end).await
    }

    async fn spend_each(&self, windows: &[NamedWindow], end: Instant) -> Verdict {
        let mut all_left = Vec::with_capacity(windows.len());
        for (index, window) in windows.iter().enumerate() {
            let outcome = self.act(window, QuotaAction::Spend(1), end).await;
            if let QuotaOutcome::Left(left) = outcome {
                all_left.push(left);
                continue;
            }

            // The request doesn't count in the shorter windows either.
            for (shorter, left) in windows.iter().zip(&mut all_left) {
                self.quota.refund(self.key(shorter), 1);
                *left += 1;
            }

            return match outcome {
                QuotaOutcome::UsedUp(left) => {
                    let longer = windows[index + 1..].iter();
                    let known = |it: &NamedWindow| self.quota.left(self.key(it));
                    all_left.push(left);
                    all_left.extend(longer.map(|it| known(it).unwrap_or(it.whole())));
                    Verdict::UsedUp(all_left)
                }
                QuotaOutcome::TooManyWindows => Verdict::TooManyWindows,
                QuotaOutcome::Left(_) | QuotaOutcome::Unknown => Verdict::Unknown,
            };
        }
        Verdict::Allowed(all_left)
    }
}

//! Owns the counters of rate limits and budgets.
//!
//! In a cluster, this actor alone deals with the leases. It asks other nodes for quota, responds to
//! their requests, returns what is spare, and saves the counts. It publishes the quota as
//! allowances from which the workers spend, and decides each request that doesn't fit. It also
//! counts the requests of the slow clients that the node owns, and asks other owners to do so.
//!
//! A local limit is this node's alone, so workers count it directly. The actor deletes its expired
//! counters, one part of the table at a time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use actix::{Actor, AsyncContext, Context, Handler, Message};
use actix_rt::ArbiterHandle;
use cluster::{KeeperCell, LeaseKeeper};
use futures_util::{FutureExt, stream};
use troop_authority::replication::{AllowanceNeeded, SharedLimits};
use troop_runtime::services::counters::{Counters, GenerationRetired, Moment};

use troop_supervise::{Supervised, supervise};

/// Capacity of the mailbox.
pub const MAILBOX: usize = 16;
/// Capacity of the mailbox in a cluster, where requests wait in it.
pub const CLUSTER_MAILBOX: usize = 1_024;
/// Pause between two parts. The whole table takes 16 s.
const PAUSE: Duration = Duration::from_millis(500);
/// How often shared counters are stored. Later changes are lost if all nodes are killed at once.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub struct RateLimits {
    counters: Arc<Counters>,
    part: usize,
    cluster: Option<ClusterCounters>,
    /// Whether a timer for the leases is running.
    has_tick: bool,
}

/// The counters that a node shares with its cluster.
#[derive(Clone)]
pub struct ClusterCounters {
    pub leases: KeeperCell,
    pub allowances: Arc<SharedLimits>,
}

/// Says that another node has sent something, that a slow client has a request, or that an
/// allowance runs low or is overspent.
#[derive(Message)]
#[rtype(result = "()")]
struct LeasesHaveNews;

impl RateLimits {
    /// Starts the owner of these counters, on a node without a cluster.
    pub fn start(counters: Arc<Counters>, arbiter: &ArbiterHandle) -> Supervised<Self> {
        Self::start_with(counters, None, arbiter)
    }

    /// Starts the owner of the local counters, and of those of the node's cluster if it has one.
    pub fn start_with(
        counters: Arc<Counters>,
        cluster: Option<ClusterCounters>,
        arbiter: &ArbiterHandle,
    ) -> Supervised<Self> {
        let capacity = match cluster {
            Some(_) => CLUSTER_MAILBOX,
            None => MAILBOX,
        };
        supervise("rate limits", arbiter, capacity, move || Self {
            counters: Arc::clone(&counters),
            part: 0,
            cluster: cluster.clone(),
            has_tick: false,
        })
    }

    /// Deletes the expired counters of the next part, and expired allowances after the last part.
    fn sweep(&mut self) {
        self.counters
            .sweep(self.part, Moment::from(SystemTime::now()));
        self.part = (self.part + 1) % Counters::PARTS;

        if let Some(cluster) = self.cluster.as_ref().filter(|_| self.part == 0) {
            cluster.allowances.sweep();
        }
    }

    /// Brings the leases up to date, and keeps doing so while they wait for something.
    fn advance_leases(&mut self, context: &mut Context<Self>) {
        if let Some(cluster) = &self.cluster {
            cluster.leases.lock().advance();
            self.schedule_tick(context);
        }
    }

    fn decide(&mut self, request: AllowanceNeeded, context: &mut Context<Self>) {
        if let Some(cluster) = &self.cluster {
            // The decision must include the costs of earlier requests.
            let mut leases = cluster.leases.lock();
            leases.advance();
            leases.label(&request.window, request.label);

            // The allowance comes first, as the request may correct its cost right after the reply.
            if let Some(grant) = leases.grant(&request.window) {
                cluster.allowances.publish(request.key, grant);
            }
            leases.decide(&request.window, request.question, request.reply_to);
        }
        self.schedule_tick(context);
    }

    fn schedule_tick(&mut self, context: &mut Context<Self>) {
        let is_at_rest = |cluster: &ClusterCounters| cluster.leases.lock().is_at_rest();
        if self.has_tick || self.cluster.as_ref().is_none_or(is_at_rest) {
            return;
        }

        self.has_tick = true;
        context.run_later(LeaseKeeper::TICK, |this, context| {
            this.has_tick = false;
            this.advance_leases(context);
        });
    }
}

impl Actor for RateLimits {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let recipient = context.address().recipient();
        self.counters.retirements.connect(recipient);

        if let Some(cluster) = &self.cluster {
            let recipient = context.address().recipient();
            cluster.allowances.actor.connect(recipient);

            let keeper = cluster.leases.clone();
            context.run_interval(SAVE_INTERVAL, move |_, _| keeper.lock().save_changes());

            let leases = cluster.leases.lock().handle();
            context.add_message_stream(stream::unfold(leases, |leases| async move {
                // Constant news must not keep the thread from the mailbox and the connections.
                // Yielding costs a system call, so it only happens if news is already waiting.
                match leases.woken().now_or_never() {
                    Some(()) => tokio::task::yield_now().await,
                    None => leases.woken().await,
                }
                Some((LeasesHaveNews, leases))
            }));
        }

        // After a restart, requests may still be waiting for their owners.
        self.advance_leases(context);
        context.run_interval(PAUSE, |this, context| {
            this.sweep();
            this.advance_leases(context);
        });
    }
}

impl Handler<LeasesHaveNews> for RateLimits {
    type Result = ();

    fn handle(&mut self, _: LeasesHaveNews, context: &mut Self::Context) {
        self.advance_leases(context);
    }
}

impl Handler<AllowanceNeeded> for RateLimits {
    type Result = ();

    fn handle(&mut self, request: AllowanceNeeded, context: &mut Self::Context) {
        self.decide(request, context);
    }
}

impl Handler<GenerationRetired> for RateLimits {
    type Result = ();

    /// The shard gets many new keys, so it is swept ahead of its turn.
    fn handle(&mut self, retired: GenerationRetired, _: &mut Self::Context) {
        let now = Moment::from(SystemTime::now());
        self.counters.sweep_shard(retired.shard, now);
    }
}

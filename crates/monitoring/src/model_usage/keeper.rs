//! Keeps the usage of models when a node crashes, restarts or is replaced.
//!
//! Each count is on one node, which has a copy of it on disk. A node that stops may never return,
//! or return without its disk, so it moves its counts to others. What nobody takes stays on disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use troop_admin_core::context::AdminContext;
use troop_plugin::Services;
use troop_plugin::model_usage::ModelUsage;
use troop_plugin::model_usage::saved::SavedModelUsage;

use super::transfer::{self, ModelUsageOffer, Recipient};

const DISK_KEY: &str = "model usage";
/// Large files are saved less often. A crash loses the counts since the last save.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
const STEPS_PER_SECOND: usize = 2_000;
/// About how many steps are sent in one message.
const STEPS_PER_OFFER: usize = 10_000;
/// How long a node that stops waits for its disk, and for how long it sends further counts.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a report waits for the counts that are parked in PostgreSQL.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node waits for its disk after it has taken the counts of another.
const TAKEN_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the last save has failed. It is locked while the copy on disk is written.
#[derive(Default)]
struct SaveStatus(Mutex<bool>);

/// Reads the copy on disk. Call it before the node gets any counts.
pub async fn load(services: &Services) {
    // From this moment on, the node counts.
    let usage = ModelUsage::of(services);
    if services.traffic.is_enabled()
        && let Some(saved) = services.disk_cache.load::<SavedModelUsage>(DISK_KEY).await
    {
        usage.merge(&saved);
    }
}

/// Starts to save the counts, and to take those of nodes that stop.
pub fn start(context: &Arc<AdminContext>) {
    if !context.services.traffic.is_enabled() {
        return;
    }
    transfer::serve_followers(context);

    let context = Arc::downgrade(context);
    tokio::spawn(async move {
        if let Some(context) = context.upgrade() {
            collect_parked(&context).await;
        }
        while let Some(services) = context.upgrade().map(|it| Arc::clone(&it.services)) {
            let written = save(&services).await.unwrap_or(0);
            let interval = Duration::from_secs((written / STEPS_PER_SECOND) as u64);
            drop(services);
            sleep(interval.clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
        }
    });
}

/// Takes the counts that stopped nodes have left in PostgreSQL. This happens at a start and before
/// a report, and not at once, so that a node that only restarts usually gets its own counts back.
pub(super) async fn collect_parked(context: &AdminContext) {
    let Some(table) = &context.database else {
        return;
    };

    let usage = ModelUsage::of(&context.services);
    let has_taken = Arc::new(AtomicBool::new(false));
    let taken = Arc::clone(&has_taken);
    let taking = table.take_parked(move |json| match serde_json::from_str(json) {
        Ok(saved) => {
            usage.merge(&saved);
            taken.store(true, Relaxed);
        }
        Err(error) => tracing::warn!(%error, "cannot read the model usage of another node"),
    });
    if let Ok(Err(error)) = timeout(COLLECT_TIMEOUT, taking).await {
        tracing::debug!(%error, "cannot look for the model usage of stopped nodes; will retry");
    }

    if has_taken.load(Relaxed) {
        save_taken(Arc::clone(&context.services)).await;
    }
}

/// Saves at once, as this node now has the only copy of up to a week of another node's counts.
pub(super) async fn save_taken(services: Arc<Services>) {
    // The task goes on if the disk is slow.
    let saving = tokio::spawn(async move { save(&services).await });
    if timeout(TAKEN_TIMEOUT, saving).await.is_err() {
        tracing::debug!("still saving the model usage of another node");
    }
}

/// Moves the counts of a node that stops to those that go on. Call [`finish`] afterwards.
pub async fn hand_over(context: &AdminContext) {
    let usage = ModelUsage::of(&context.services);
    if !usage.close() {
        return;
    }

    // Counts can't be offered again if their recipient doesn't respond, as it may have taken them.
    // An empty offer first shows who responds.
    let empty = &ModelUsageOffer {
        counts: SavedModelUsage::empty(),
    };
    let asking = Recipient::all(context)
        .await
        .into_iter()
        .map(|recipient| async move {
            (recipient.send(context, empty).await == Some(true)).then_some(recipient)
        });
    let recipients = Vec::from_iter(join_all(asking).await.into_iter().flatten());
    tracing::debug!(
        ?recipients,
        "found the recipients of this node's model usage"
    );
    if recipients.is_empty() {
        return;
    }

    // The disk must not have what others have, or the next start would count it again.
    let mut counts = usage.take_all();
    if finish(&context.services).await {
        send_all(context, &mut counts, recipients.clone()).await;
        // This makes them save what they have got, once for all parts.
        join_all(recipients.iter().map(|to| to.send(context, empty))).await;
    }
    usage.merge(&counts);
}

/// Spreads the counts over the recipients, and leaves in `counts` what hasn't been sent.
async fn send_all(
    context: &AdminContext,
    counts: &mut SavedModelUsage,
    mut recipients: Vec<Recipient>,
) {
    let started = Instant::now();
    while !counts.is_empty()
        && started.elapsed() < STOP_TIMEOUT
        && let Some(recipient) = recipients.pop()
    {
        let offer = ModelUsageOffer {
            counts: counts.split_off(STEPS_PER_OFFER),
        };
        match recipient.send(context, &offer).await {
            Some(true) => recipients.insert(0, recipient),
            Some(false) => counts.append(offer.counts),
            None => tracing::warn!(
                ?recipient,
                "the transfer of model usage wasn't confirmed; some counts may be lost"
            ),
        }
    }
}

/// Saves the counts after the last request. Returns whether the copy on disk is current.
pub async fn finish(services: &Services) -> bool {
    let saved = timeout(STOP_TIMEOUT, save(services)).await;
    if saved.is_err() {
        tracing::warn!("timed out saving the model usage");
    }
    matches!(saved, Ok(Some(_)))
}

/// Returns the number of steps that it had to write, or `None` if that has failed.
async fn save(services: &Services) -> Option<usize> {
    let status = services.shared.get(SaveStatus::default);
    let mut is_failing = status.0.lock().await;

    let usage = ModelUsage::of(services);
    let source = Arc::clone(&usage);
    let Some(copy) = spawn_blocking(move || source.copy_if_changed())
        .await
        .ok()?
    else {
        return Some(0);
    };

    let result = services.disk_cache.save(DISK_KEY, &copy).await;
    if let Err(error) = &result {
        usage.mark_changed();
        if !*is_failing {
            tracing::warn!(%error, "cannot save the model usage; will retry");
        }
    }
    *is_failing = result.is_err();
    result.ok().map(|()| copy.steps())
}

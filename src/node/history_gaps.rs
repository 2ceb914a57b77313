//! Fills gaps in the history of a cluster node, after it has joined or has missed changes, with the
//! history of another node. Readiness doesn't wait for this.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::admin::changes::copy::{better_source, fetch};
use crate::admin::context::AdminContext;
use crate::store::Embedded;

/// How often to look for a new gap.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause between attempts for the same gap doubles up to this. A node that knows more may
/// return at any time.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The minimum pause after an attempt, as a multiple of its duration, in case gaps are frequent.
const REST: u32 = 10;

/// Does nothing on a node without a cluster.
pub fn start(context: &Arc<AdminContext>, store: &Arc<Embedded>) {
    if context.cluster.is_some() {
        let (weak, store) = (Arc::downgrade(context), Arc::downgrade(store));
        let task = move || run(Weak::clone(&weak), Weak::clone(&store));
        context.services.tasks.start("history_gaps", task);
    }
}

async fn run(context: Weak<AdminContext>, store: Weak<Embedded>) {
    // the gap of the last attempt, and when to try again; never, if a copy didn't help
    let (mut last, mut due) = (None, None::<Instant>);
    let mut pause = INTERVAL;
    let mut rest = INTERVAL;
    loop {
        sleep(std::mem::replace(&mut rest, INTERVAL)).await;
        let (Some(context), Some(store)) = (context.upgrade(), store.upgrade()) else {
            return;
        };
        if !context.cluster.as_ref().is_some_and(|own| own.is_ready()) {
            continue;
        }
        let reader = Arc::clone(&store);
        let Ok(Ok(Some(gap))) = spawn_blocking(move || reader.history_gap()).await else {
            continue;
        };
        if last.replace(gap) != Some(gap) {
            pause = INTERVAL;
        } else if due.is_none_or(|due| Instant::now() < due) {
            continue;
        }
        let started = Instant::now();
        let has_copied = fill(&context, store, gap).await.is_some();
        due = (!has_copied).then(|| Instant::now() + pause);
        pause = MAX_PAUSE.min(pause * 2);
        rest = (started.elapsed() * REST).clamp(INTERVAL, MAX_PAUSE);
    }
}

/// `gap` is the time since which this node's history is complete. `None` if nothing was copied.
async fn fill(context: &Arc<AdminContext>, store: Arc<Embedded>, gap: u64) -> Option<()> {
    let node = better_source(context, gap).await?;
    let copy = fetch(context, node).await?;
    let (changes, is_truncated) = (copy.changes.len(), copy.is_truncated);
    let saved = spawn_blocking(move || store.fill_history_gap(gap, copy)).await;
    match saved.ok()? {
        Ok(true) => {
            tracing::info!(%node, changes, is_truncated, "copied the history of another node");
            Some(())
        }
        Ok(false) => None,
        Err(error) => {
            tracing::warn!(%error, "cannot save the history of another node; will retry");
            None
        }
    }
}

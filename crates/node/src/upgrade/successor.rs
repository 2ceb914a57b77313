//! The new process of an upgrade, as the old one sees it.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use troop_plugin::Services;

use super::UpgradeError;
use super::channel::ProcessChannel;
use super::counts::NodeCounts;
use super::first_process::{LaterProcesses, Lifelines, NodeProcess};
use super::messages::{LimitCounts, SuccessorReply};
use crate::serve::minor;
use crate::signals::{SignalAction, Signals};

/// How long a process may take to end after it has closed its channel.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long the successor may take to read counts.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(10);

/// Dropping this kills the process, unless it has taken over.
pub struct Successor {
    process: Child,
    channel: ProcessChannel,
    /// How long it may take for each step.
    timeout: Duration,
    pub counts: Arc<Mutex<NodeCounts>>,
    /// Set if this is the node's first process.
    pub later: Option<LaterProcesses>,
    pub has_taken_over: bool,
}

impl Successor {
    /// Starts the program. Returns the lifelines that must be sent to it.
    pub(super) fn spawn(
        program: &Path,
        own: &NodeProcess,
        counts: NodeCounts,
        timeout: Duration,
    ) -> io::Result<(Self, Lifelines)> {
        let (channel, mut command) = ProcessChannel::to_command(program, "take-over")?;
        let (kept, passed) = match own {
            NodeProcess::Later(lifelines) => (None, lifelines.try_clone()?),
            NodeProcess::First(_) => {
                // All later processes inherit this group, so one signal reaches them all.
                command.process_group(0);
                let [kept, passed] = Lifelines::pair()?;
                (Some(kept), passed)
            }
        };

        let mut successor = Self {
            process: command.spawn()?,
            channel,
            timeout,
            counts: Arc::new(Mutex::new(counts)),
            later: None,
            has_taken_over: false,
        };
        if let Some(kept) = kept {
            let group = Pid::from_raw(successor.id().cast_signed());
            successor.later = Some(LaterProcesses::watch(group, kept)?);
        }
        Ok((successor, passed))
    }

    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Sends a message, and waits until the successor has taken its next step. Returns its version.
    pub(super) async fn ask(
        &mut self,
        signals: &mut Signals,
        services: &Services,
        send: impl FnOnce(&ProcessChannel) -> io::Result<()> + Send + 'static,
    ) -> Result<String, UpgradeError> {
        let channel = self.channel.clone();
        let asking = spawn_blocking(move || send(&channel).and_then(|()| channel.receive()));

        let reply = tokio::select! {
            reply = asking => reply.map_err(io::Error::other)?,
            () = sleep(self.timeout) => return Err(UpgradeError::TimedOut(self.timeout)),
            action = interruption(signals, services) => {
                return Err(UpgradeError::Interrupted(action));
            }
        };

        match reply {
            Ok(SuccessorReply::Done { version }) => Ok(version),
            Ok(SuccessorReply::Failed { reason }) => Err(UpgradeError::Reported(reason)),
            Err(error) => {
                let ended = timeout(EXIT_TIMEOUT, self.ended()).await;
                Err(ended.unwrap_or(UpgradeError::Channel(error)))
            }
        }
    }

    async fn ended(&mut self) -> UpgradeError {
        loop {
            match self.process.try_wait() {
                Ok(Some(status)) => return UpgradeError::Ended(status),
                Ok(None) => sleep(EXIT_CHECK_INTERVAL).await,
                Err(error) => return error.into(),
            }
        }
    }

    /// Sends what this process has counted since the last time.
    pub(super) async fn send_counts(&self) {
        self.send(|counts| Some(counts.take_changes())).await;
    }

    /// Whether the successor keeps slots of `concurrency-limiting` for requests of this process.
    pub(super) fn keeps_slots(&self) -> bool {
        // The lock is only taken while a successor that hangs doesn't read its message.
        let counts = self.counts.try_lock();
        counts.is_some_and(|counts| !counts.slots.is_empty())
    }

    /// Only sends the slots that have changed, which takes less work than comparing all counters.
    pub(super) async fn send_slots(&self) {
        let changed_slots = |counts: &mut NodeCounts| {
            let active = counts.slots.take_changes();
            (!active.is_empty()).then(|| LimitCounts {
                active,
                ..LimitCounts::default()
            })
        };
        self.send(changed_slots).await;
    }

    async fn send(&self, message: fn(&mut NodeCounts) -> Option<LimitCounts>) {
        let (channel, counts) = (self.channel.clone(), Arc::clone(&self.counts));
        let sending = spawn_blocking(move || {
            message(&mut counts.lock()).map_or(Ok(()), |message| channel.send(&message))
        });

        if !matches!(timeout(COUNTS_TIMEOUT, sending).await, Ok(Ok(Ok(())))) {
            tracing::debug!("cannot pass on the counts of rate limits: the next process has ended");
            self.channel.close();
        }
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        if !self.has_taken_over {
            // The data directory is only free for another process when this one is gone.
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
        self.channel.close();
    }
}

/// Waits until the node is told to stop.
async fn interruption(signals: &mut Signals, services: &Services) -> SignalAction {
    loop {
        match signals.next().await {
            action @ (SignalAction::Stop | SignalAction::Quit) => return action,
            SignalAction::Reload => tracing::warn!("reload ignored: an upgrade is in progress"),
            action => minor(action, services),
        }
    }
}

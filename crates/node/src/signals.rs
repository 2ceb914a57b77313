//! Handles signals: stop, quit, reload, reopen logs. Other signals that nginx uses are ignored, as
//! they would end the process.

use std::time::Duration;

use nix::sys::signal::Signal::{SIGALRM, SIGHUP, SIGQUIT, SIGUSR1};
use nix::sys::signal::killpg;
use nix::unistd::Pid;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;

/// What a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalAction {
    /// SIGTERM, SIGINT: finish requests, with a timeout, and stop.
    Stop,
    /// SIGQUIT: finish requests without a timeout, and stop.
    Quit,
    /// SIGHUP: reload settings and certificates.
    Reload,
    /// SIGUSR1: log files were rotated.
    ReopenLogs,
    /// A signal that has no effect.
    Ignored {
        signal: &'static str,
        instead: &'static str,
    },
}

/// nginx upgrades its binary.
const USR2: SignalAction = SignalAction::Ignored {
    signal: "SIGUSR2",
    instead: "to upgrade, run `troop upgrade` with the new program",
};
/// nginx stops its workers. Terminals send it when their size changes.
const WINCH: SignalAction = SignalAction::Ignored {
    signal: "SIGWINCH",
    instead: "to stop gracefully, send SIGQUIT",
};

/// The requests that a node gets from its process.
pub struct Signals {
    source: SignalSource,
    /// The process group that signals are relayed to.
    later_processes: Option<Pid>,
    has_relayed_stop: bool,
}

enum SignalSource {
    System(Box<SystemSignals>),
    /// An application that mounts the proxy drops the sender to stop the node. This is `None` once
    /// that has been reported, since a second request would cut connections.
    Application(Option<watch::Receiver<()>>),
}

/// The handled signals.
struct SystemSignals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
    hangup: Signal,
    user1: Signal,
    user2: Signal,
    window: Signal,
    /// After an upgrade, the first process relays a stop as SIGALRM. systemd also sends SIGTERM to
    /// each process itself, and both together must not count as two requests to stop.
    relayed_stop: Signal,
    direct_stops: u32,
    relayed_stops: u32,
}

impl SystemSignals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hangup: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
            window: signal(SignalKind::window_change())?,
            relayed_stop: signal(SignalKind::alarm())?,
            direct_stops: 0,
            relayed_stops: 0,
        })
    }

    async fn receive(&mut self) -> SignalAction {
        let stops_before = self.direct_stops.max(self.relayed_stops);
        while self.direct_stops.max(self.relayed_stops) == stops_before {
            tokio::select! {
                _ = self.terminate.recv() => self.direct_stops += 1,
                _ = self.interrupt.recv() => self.direct_stops += 1,
                _ = self.relayed_stop.recv() => self.relayed_stops += 1,
                _ = self.quit.recv() => return SignalAction::Quit,
                _ = self.hangup.recv() => return SignalAction::Reload,
                _ = self.user1.recv() => return SignalAction::ReopenLogs,
                _ = self.user2.recv() => return USR2,
                _ = self.window.recv() => return WINCH,
            }
        }
        SignalAction::Stop
    }
}

impl Signals {
    /// Installs the handlers of the process.
    pub fn new() -> std::io::Result<Self> {
        let signals = Box::new(SystemSignals::new()?);
        Ok(Self::from_source(SignalSource::System(signals)))
    }

    /// Leaves the signals to the application, which drops the sender of `stop` instead.
    pub fn of_application(stop: watch::Receiver<()>) -> Self {
        Self::from_source(SignalSource::Application(Some(stop)))
    }

    fn from_source(source: SignalSource) -> Self {
        Self {
            source,
            later_processes: None,
            has_relayed_stop: false,
        }
    }

    pub fn are_of_application(&self) -> bool {
        matches!(self.source, SignalSource::Application(_))
    }

    pub async fn next(&mut self) -> SignalAction {
        let action = match &mut self.source {
            SignalSource::System(signals) => signals.receive().await,
            SignalSource::Application(None) => std::future::pending().await,
            SignalSource::Application(Some(stop)) => {
                let _ = stop.changed().await;
                self.source = SignalSource::Application(None);
                SignalAction::Stop
            }
        };
        self.relay(action);
        action
    }

    /// From now on, the processes in this group also get what [`Self::next`] returns.
    pub fn relay_to(&mut self, group: Pid) {
        self.later_processes = Some(group);
    }

    pub fn relay(&mut self, action: SignalAction) {
        let Some(group) = self.later_processes else {
            return;
        };
        let signal = match action {
            SignalAction::Stop => SIGALRM,
            SignalAction::Quit => SIGQUIT,
            SignalAction::Reload => SIGHUP,
            SignalAction::ReopenLogs => SIGUSR1,
            SignalAction::Ignored { .. } => return,
        };

        self.has_relayed_stop |= matches!(action, SignalAction::Stop | SignalAction::Quit);
        let outcome = killpg(group, signal);
        tracing::debug!(?action, %group, ?outcome, "relayed a signal to the later processes");
    }

    /// Relays the signals that have already arrived.
    pub async fn relay_pending(&mut self) {
        while timeout(Duration::from_millis(1), self.next()).await.is_ok() {}
    }

    pub fn has_relayed_stop(&self) -> bool {
        self.has_relayed_stop
    }
}

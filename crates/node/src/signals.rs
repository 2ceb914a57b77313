//! Handles signals: stop, quit, reload, reopen logs. Other signals that nginx uses are ignored, as
//! they would end the process.

use tokio::signal::unix::{Signal, SignalKind, signal};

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
    instead: "to upgrade, stop the gateway and start the new version",
};
/// nginx stops its workers. Terminals send it when their size changes.
const WINCH: SignalAction = SignalAction::Ignored {
    signal: "SIGWINCH",
    instead: "to stop gracefully, send SIGQUIT",
};

/// The handled signals.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
    hangup: Signal,
    user1: Signal,
    user2: Signal,
    window: Signal,
}

impl Signals {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hangup: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
            window: signal(SignalKind::window_change())?,
        })
    }

    pub async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.quit.recv() => SignalAction::Quit,
            _ = self.hangup.recv() => SignalAction::Reload,
            _ = self.user1.recv() => SignalAction::ReopenLogs,
            _ = self.user2.recv() => USR2,
            _ = self.window.recv() => WINCH,
        }
    }
}

//! Keeps the node's process ID alive.
//!
//! A container ends with its first process, and systemd, other supervisors and shells also watch
//! the one that they have started. So that process outlives all of its successors. It keeps the PID
//! file, relays signals, and ends when the node does. After its last request, it executes its own
//! program again, which frees everything else.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;

use actix::SystemRunner;
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};
use troop_settings::Settings;

use super::channel::ProcessChannel;
use super::{OWN_PROGRAM, restore_process_name};
use crate::StartError;
use crate::log::file::{LOG_FILE, RedirectedOutput};
use crate::pid_file::PidFile;
use crate::signals::{SignalAction, Signals};

/// Which of a node's processes this is.
pub enum NodeProcess {
    First(PidFile),
    Later(Lifelines),
}

/// Connections between the first process and the later ones. The system closes them when a process
/// ends, so each side notices even if the other is killed.
pub struct Lifelines {
    /// Every later process holds this one until it ends.
    all: UnixStream,
    /// Only the process that serves holds this one. It writes a byte if it stops as it should.
    serving: UnixStream,
}

impl Lifelines {
    pub(super) fn pair() -> io::Result<[Self; 2]> {
        let (all, serving) = (UnixStream::pair()?, UnixStream::pair()?);
        Ok([(all.0, serving.0), (all.1, serving.1)].map(|(all, serving)| Self { all, serving }))
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            all: self.all.try_clone()?,
            serving: self.serving.try_clone()?,
        })
    }

    pub(super) fn send(&self, channel: &ProcessChannel) -> io::Result<()> {
        channel.send_descriptor(&self.all)?;
        channel.send_descriptor(&self.serving)
    }

    pub(super) fn receive(channel: &ProcessChannel) -> io::Result<Self> {
        Ok(Self {
            all: channel.receive_descriptor()?,
            serving: channel.receive_descriptor()?,
        })
    }

    /// Kills this process if the first one is killed. Whoever does that means the whole node, and
    /// may need its ports for another.
    pub(super) fn end_with_first_process(&self) -> io::Result<()> {
        let mut all = self.all.try_clone()?;
        let thread = std::thread::Builder::new().name("lifeline".to_owned());
        thread.spawn(move || {
            // Nothing is ever sent, so this only returns when the other end is closed.
            let _ = all.read_exact(&mut [0]);
            let _ = raise(Signal::SIGKILL);
        })?;
        Ok(())
    }

    pub fn report_stop(&self) {
        // An error means that the first process is gone.
        let _ = (&self.serving).write_all(&[0]);
    }
}

/// The later processes of a node, as the first one sees them.
pub struct LaterProcesses {
    /// Their process group.
    pub group: Pid,
    all: tokio::net::UnixStream,
    serving: tokio::net::UnixStream,
    children: tokio::signal::unix::Signal,
    /// Whether the serving process has stopped as it should. `None` while it runs.
    has_stopped: Option<bool>,
}

impl LaterProcesses {
    pub fn watch(group: Pid, lifelines: Lifelines) -> io::Result<Self> {
        lifelines.all.set_nonblocking(true)?;
        lifelines.serving.set_nonblocking(true)?;
        Ok(Self {
            group,
            all: tokio::net::UnixStream::from_std(lifelines.all)?,
            serving: tokio::net::UnixStream::from_std(lifelines.serving)?,
            children: signal(SignalKind::child())?,
            has_stopped: None,
        })
    }

    /// Waits until no process serves any more. Returns false if the last one has crashed.
    pub async fn stopped(&mut self) -> bool {
        loop {
            // In a container, later successors also become children of this process.
            let of_group = Pid::from_raw(-self.group.as_raw());
            while waitpid(of_group, Some(WaitPidFlag::WNOHANG)).is_ok_and(|it| it.pid().is_some()) {
            }

            if let Some(has_stopped) = self.has_stopped {
                return has_stopped;
            }
            tokio::select! {
                byte = self.serving.read_u8() => self.has_stopped = Some(byte.is_ok()),
                _ = self.children.recv() => {}
            }
        }
    }
}

/// What the first process still knows after it has executed its program again.
#[derive(Deserialize, Serialize)]
struct SupervisedNode {
    group: i32,
    pid_file: PathBuf,
    log_file: PathBuf,
    settings_file: Option<PathBuf>,
}

/// A first process that has finished its last request.
pub struct FirstProcess {
    node: SupervisedNode,
    later: LaterProcesses,
    signals: Signals,
    pid_file: Option<PidFile>,
}

impl FirstProcess {
    pub(super) fn new(
        settings: &Settings,
        later: LaterProcesses,
        signals: Signals,
        pid_file: PidFile,
    ) -> Self {
        Self {
            node: SupervisedNode {
                group: later.group.as_raw(),
                pid_file: settings.pid_file(),
                log_file: settings.path(LOG_FILE),
                settings_file: settings.given_file().cloned(),
            },
            later,
            signals,
            pid_file: Some(pid_file),
        }
    }

    /// Runs until the node has stopped.
    pub fn run(mut self, runtime: &SystemRunner) -> Result<(), StartError> {
        // Blocked signals stay pending until the program that is executed has its handlers.
        let _ = SigSet::all().thread_block();
        runtime.block_on(self.signals.relay_pending());

        if !self.signals.has_relayed_stop()
            && self.later.has_stopped.is_none()
            && let Err(error) = self.execute_again()
        {
            tracing::warn!(%error, "cannot free the memory of the node's first process");
        }
        runtime.block_on(self.wait())
    }

    /// Continues in [`supervise`], so this only returns after an error.
    fn execute_again(&self) -> io::Result<()> {
        let (channel, mut command) = ProcessChannel::to_command(OWN_PROGRAM.as_ref(), "supervise")?;
        channel.send(&self.node)?;
        channel.send_descriptor(&self.later.all)?;
        channel.send_descriptor(&self.later.serving)?;

        if let Some(pid_file) = &self.pid_file {
            pid_file.keep_across_exec()?;
        }
        // `troop restart` looks here for the file if the node doesn't respond.
        if let Some(file) = &self.node.settings_file {
            command.arg("--conf").arg(file);
        }
        Err(command.exec())
    }

    async fn wait(mut self) -> Result<(), StartError> {
        let _ = SigSet::all().thread_unblock();
        let output = RedirectedOutput::to(self.node.log_file);

        let has_stopped = loop {
            tokio::select! {
                has_stopped = self.later.stopped() => break has_stopped,
                action = self.signals.next() => {
                    if matches!(action, SignalAction::ReopenLogs | SignalAction::Reload) {
                        // The serving process opens the same file, and reports an error.
                        let _ = output.reopen();
                    }
                }
            }
        };
        if !has_stopped {
            return Err(StartError::Io {
                what: "the node has failed",
                error: io::Error::other("the process that served it has crashed or was killed"),
            });
        }

        // If only the serving process was told to stop, earlier ones may still have streams.
        if !self.signals.has_relayed_stop() {
            self.signals.relay(SignalAction::Stop);
        }
        loop {
            tokio::select! {
                _ = self.later.all.read_u8() => return Ok(()),
                _ = self.signals.next() => {}
            }
        }
    }
}

/// Runs the command `supervise`, with which the first process goes on after its last request.
pub fn supervise() -> Result<(), StartError> {
    restore_process_name();
    actix::System::new().block_on(async {
        let first = receive().map_err(|error| StartError::Io {
            what: "cannot supervise the node",
            error,
        })?;
        first.wait().await
    })
}

fn receive() -> io::Result<FirstProcess> {
    let channel = ProcessChannel::from_stdin()?;
    let node: SupervisedNode = channel.receive()?;
    let later = LaterProcesses::watch(Pid::from_raw(node.group), Lifelines::receive(&channel)?)?;

    let mut signals = Signals::new()?;
    signals.relay_to(later.group);
    Ok(FirstProcess {
        // Commands also find a node whose file was deleted, by the descriptor that is still open.
        pid_file: PidFile::reopen(&node.pid_file).ok(),
        node,
        later,
        signals,
    })
}

//! Replaces the program of a running node, without refusing a connection.
//!
//! The node starts the new program as its successor, which so inherits its user, environment and
//! limits. Both can have the listening sockets, but only one can have the data directory.

mod channel;
mod counts;
mod first_process;
mod hand_over;
mod messages;
mod predecessor;
mod slots;
mod successor;

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::oneshot;

pub use first_process::supervise;
pub(crate) use first_process::{FirstProcess, NodeProcess};
pub(crate) use predecessor::Inheritance;
pub use predecessor::Predecessor;
pub(crate) use successor::Successor;

use crate::signals::SignalAction;

/// How long a new process may take for each step, unless the command says otherwise, in seconds.
pub const DEFAULT_TIMEOUT: u32 = 60;

/// The body of `POST /upgrade` on the control socket.
#[derive(Deserialize)]
pub(crate) struct UpgradeOptions {
    program: PathBuf,
    /// The new settings file, if it has changed.
    conf: Option<PathBuf>,
    /// How long the new program may take for each step, in seconds.
    timeout: u32,
}

/// An upgrade and the receiver of its result.
pub(crate) struct UpgradeRequest {
    pub options: UpgradeOptions,
    /// Receives the version that serves from now on, or why the upgrade has failed.
    pub done: oneshot::Sender<Result<String, String>>,
}

/// Why a successor hasn't taken over.
#[derive(Debug, thiserror::Error)]
enum UpgradeError {
    #[error("cannot run {}: {error}", program.display())]
    Spawn {
        program: PathBuf,
        error: std::io::Error,
    },
    /// The successor has said why it can't start.
    #[error("{0}")]
    Reported(String),
    #[error("the new process has ended ({0}); see the node's log")]
    Ended(ExitStatus),
    #[error("the new process was not ready within {} seconds; see the node's log", .0.as_secs())]
    TimedOut(Duration),
    #[error("cannot communicate with the new process: {0}")]
    Channel(#[from] std::io::Error),
    #[error("the node was told to stop")]
    Interrupted(SignalAction),
    #[error("the node is not in sync with its cluster; wait until it is ready, or restart it")]
    OutOfSync,
    #[error(transparent)]
    Store(#[from] troop_store::StoreError),
}

/// The program of this process, even if its file was replaced or deleted.
const OWN_PROGRAM: &str = "/proc/self/exe";

/// Names this process after its first argument. Otherwise, `ps` and `pgrep` would know a process
/// that was started through [`OWN_PROGRAM`] as `exe`.
fn restore_process_name() {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if let Some(name) = program.file_name()
        && let Ok(name) = std::ffi::CString::new(name.as_encoded_bytes())
    {
        // The name is only shown, so an error does no harm.
        let _ = nix::sys::prctl::set_name(&name);
    }
}

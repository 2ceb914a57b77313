//! The log file of gateways in the background, which can be rotated.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::unistd::{dup2_stderr, dup2_stdout};

use crate::pid_file::identity;

/// The path in the prefix.
pub const LOG_FILE: &str = "logs/error.log";

/// Whether standard output and standard error are a file.
pub struct RedirectedOutput {
    path: PathBuf,
    output: bool,
    error: bool,
}

impl RedirectedOutput {
    pub fn to(path: PathBuf) -> Self {
        Self {
            output: is_file(io::stdout(), &path),
            error: is_file(io::stderr(), &path),
            path,
        }
    }

    /// Opens the file again, which may have another name now. Does nothing if another file, a
    /// terminal or a pipe is used.
    pub fn reopen(&self) -> io::Result<()> {
        if !self.output && !self.error {
            return Ok(());
        }
        let file = open(&self.path)?;
        if self.output {
            dup2_stdout(&file)?;
        }
        if self.error {
            dup2_stderr(&file)?;
        }
        Ok(())
    }
}

/// Opens or creates the file.
pub fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.create(true).append(true).read(true).open(path)
}

fn is_file(output: impl AsFd, path: &Path) -> bool {
    let output = output.as_fd().try_clone_to_owned().map(File::from);
    let output = identity(output.and_then(|output| output.metadata()));
    output.is_some() && output == identity(path.metadata())
}

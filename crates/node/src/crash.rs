//! Detects whether the program crashed, as records that crash it twice are quarantined. Only
//! panics, aborts and stack overflows count, not kills or power failures.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nix::libc::SIGABRT;

/// Records a crash in a file.
pub struct Crash {
    note: File,
}

impl Crash {
    /// Starts monitoring, and returns whether the program crashed the last time.
    pub fn watch(path: &Path) -> io::Result<(Self, bool)> {
        let crashed = path.metadata().is_ok_and(|file| file.len() > 0);
        let note = OpenOptions::new()
            .create(true)
            .write(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        signal_hook::low_level::pipe::register(SIGABRT, note.try_clone()?)?;
        // then run the signal's default action
        signal_hook::flag::register_conditional_default(SIGABRT, Arc::new(AtomicBool::new(true)))?;
        Ok((Self { note }, crashed))
    }
}

impl Drop for Crash {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // the process is ending, so an error cannot be handled
            let _ = self.note.write_all(b"panic");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::Crash;

    #[test]
    fn a_panic_is_known_at_the_next_start_and_forgotten_at_the_one_after() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("crashed");
        let (quiet, crashed) = Crash::watch(&path).expect("a file");
        assert!(!crashed);
        drop(quiet);
        let (loud, crashed) = Crash::watch(&path).expect("a file");
        assert!(!crashed);
        let ended = catch_unwind(AssertUnwindSafe(|| {
            let _loud = loud;
            panic!("on purpose");
        }));
        assert!(ended.is_err());
        assert!(Crash::watch(&path).expect("a file").1);
        assert!(!Crash::watch(&path).expect("a file").1);
    }
}

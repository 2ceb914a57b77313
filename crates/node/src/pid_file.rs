//! The file with the node's process ID. It is locked while the node runs, and the owner of the lock
//! is determined by the system. So neither a leftover file nor a reused process ID can refer to
//! another process.

use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use troop_settings::Settings;

use crate::StartError;

/// Holds the lock. Removes the file when dropped.
pub struct PidFile {
    path: PathBuf,
    file: File,
}

impl PidFile {
    pub fn write(settings: &Settings) -> Result<Self, StartError> {
        let path = settings.pid_file();
        match write(&path) {
            Ok(file) => Ok(Self { path, file }),
            Err(error) => Err(StartError::prefix(settings, error)),
        }
    }

    /// Keeps the file open, and so locked, when this process executes a program.
    pub(crate) fn keep_across_exec(&self) -> io::Result<()> {
        fcntl(&self.file, FcntlArg::F_SETFD(FdFlag::empty()))?;
        Ok(())
    }

    /// Opens the file that this process had written before it executed its current program.
    pub(crate) fn reopen(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).open(path)?;
        fcntl(&file, FcntlArg::F_SETLK(&whole_file()))?;
        Ok(Self {
            path: path.to_owned(),
            file,
        })
    }
}

fn write(path: &Path) -> io::Result<File> {
    let mut file = File::options()
        .create(true)
        .write(true)
        .truncate(false)
        .open(path)?;
    fcntl(&file, FcntlArg::F_SETLK(&whole_file()))?;
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())?;
    Ok(file)
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // if the prefix was deleted, this may be another node's file
        if identity(self.path.metadata()) == identity(self.file.metadata()) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Device and inode of an existing file.
pub fn identity(file: io::Result<Metadata>) -> Option<(u64, u64)> {
    file.ok().map(|file| (file.dev(), file.ino()))
}

/// The process of the node that runs in this prefix, even if its PID file was deleted. Fails if
/// there is one whose process cannot be determined.
pub fn running(settings: &Settings) -> io::Result<Option<i32>> {
    let path = settings.pid_file();
    let locked_by = match File::open(&path) {
        Ok(file) => holder(&file)?,
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            None
        }
        Err(error) => return Err(error),
    };
    Ok(locked_by.or_else(|| holder_of_deleted(&path)))
}

/// The process that has locked the file.
fn holder(file: &File) -> io::Result<Option<i32>> {
    let mut lock = whole_file();
    match fcntl(file, FcntlArg::F_GETLK(&mut lock)) {
        Ok(_) if lock.l_type == libc::F_UNLCK as libc::c_short => Ok(None),
        Ok(_) if lock.l_pid > 0 => Ok(Some(lock.l_pid)),
        Ok(_) => Err(io::Error::other(
            "a node runs there in another container or on another machine",
        )),
        Err(errno) => Err(errno.into()),
    }
}

/// The process that has locked a deleted file at this path. Linux still lists the path in `/proc`.
fn holder_of_deleted(path: &Path) -> Option<i32> {
    let mut deleted = resolved(path).into_os_string();
    deleted.push(" (deleted)");
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    // 1: POSIX  ADVISORY  WRITE 4711 08:01:42 0 EOF
    let mut pids = locks
        .lines()
        .filter(|line| line.contains("POSIX"))
        .filter_map(|line| line.split_whitespace().nth(4)?.parse().ok());
    pids.find(|pid: &i32| {
        let open = std::fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten()
            .flatten();
        open.filter_map(|file| file.path().read_link().ok())
            .any(|file| file == deleted)
    })
}

/// The path without symbolic links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Err(_), Some(parent), Some(name)) => resolved(parent).join(name),
        (Ok(path), ..) => path,
        _ => path.to_owned(),
    }
}

fn whole_file() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

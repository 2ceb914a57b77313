//! Temporary files. They have no name, so none is left after a crash. Only the blocking pool opens,
//! writes, reads and closes them.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use nix::sys::statvfs::fstatvfs;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, spawn_blocking};
use troop_http::buffers::Reservation;

use crate::client::connection_limit::ConnectionPermit;

/// Size of all files of this process, in bytes.
static USED: AtomicU64 = AtomicU64::new(0);
/// Bytes that are left free for the store and logs. On a small disk, it is a tenth.
const KEPT_FREE: u128 = 256 << 20;

/// Size of all temporary files, in bytes.
pub fn used_space() -> u64 {
    USED.load(Ordering::Relaxed)
}

/// A file that is created by its first write. It is only `None` while it is dropped.
pub(super) struct TempFile(Option<Arc<SharedFile>>);

struct SharedFile {
    directory: Arc<Path>,
    file: OnceLock<File>,
    /// Its part of [`USED`].
    reserved: AtomicU64,
    _descriptor: ConnectionPermit,
}

impl TempFile {
    pub fn new(directory: Arc<Path>, descriptor: ConnectionPermit) -> Self {
        Self(Some(Arc::new(SharedFile {
            directory,
            file: OnceLock::new(),
            reserved: AtomicU64::new(0),
            _descriptor: descriptor,
        })))
    }

    fn shared(&self) -> Arc<SharedFile> {
        self.0.clone().expect("it is not being dropped")
    }

    /// Reserves more bytes, unless all files together would then have more than `limit`. Returns
    /// their offset.
    pub fn grow(&self, bytes: u64, limit: u64) -> Option<u64> {
        if USED.fetch_add(bytes, Ordering::Relaxed) + bytes > limit {
            USED.fetch_sub(bytes, Ordering::Relaxed);
            return None;
        }
        Some(self.shared().reserved.fetch_add(bytes, Ordering::Relaxed))
    }

    /// Returns the block too, so that it isn't lost if it can't be written.
    pub fn write(&self, block: BytesMut, at: u64) -> JoinHandle<(BytesMut, io::Result<()>)> {
        let shared = self.shared();
        spawn_blocking(move || {
            let result = shared.write(&block, at);
            (block, result)
        })
    }

    /// The bytes keep `memory` until they are dropped.
    pub fn read(
        &self,
        length: usize,
        at: u64,
        memory: Reservation,
    ) -> JoinHandle<io::Result<Bytes>> {
        // The worker frees the block. An idle thread of the pool would not reuse its memory.
        let (shared, mut block) = (self.shared(), vec![0; length]);
        spawn_blocking(move || {
            shared.open()?.read_exact_at(&mut block, at)?;
            Ok(memory.hold(block.into()))
        })
    }
}

impl Drop for TempFile {
    /// Closing the file frees its blocks, which can take long.
    fn drop(&mut self) {
        if let (Some(shared), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(shared));
        }
    }
}

impl SharedFile {
    fn open(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        // usually it exists; other errors show in the next step
        let _ = std::fs::create_dir(&self.directory);
        let file = tempfile::tempfile_in(&self.directory).or_else(|error| {
            let directory = self.directory.display();
            tracing::warn!(%directory, %error, "cannot create a temporary file; using TMPDIR");
            tempfile::tempfile()
        })?;
        Ok(self.file.get_or_init(|| file))
    }

    fn write(&self, block: &[u8], at: u64) -> io::Result<()> {
        let file = self.open()?;
        let disk = fstatvfs(file)?;
        let unit = u128::from(disk.fragment_size());
        let free = u128::from(disk.blocks_available()) * unit;
        if free < KEPT_FREE.min(u128::from(disk.blocks()) * unit / 10)
            && at >= file.metadata()?.len()
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all_at(block, at)
    }
}

impl Drop for SharedFile {
    fn drop(&mut self) {
        USED.fetch_sub(*self.reserved.get_mut(), Ordering::Relaxed);
    }
}

//! Root often runs commands in the data directory of the user that runs the gateway. What they
//! write must belong to that user, or the gateway couldn't start.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{Gid, Uid, getegid, geteuid, setegid, seteuid};

/// Calls `work` as the owner of a directory, if this is root. A directory that doesn't exist yet
/// gets the owner of the one above.
///
/// Changing the owner afterwards would follow links that the owner can make.
pub fn as_owner<T>(
    directory: &Path,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let directory = std::path::absolute(directory)?;
    let owner = directory.ancestors().find_map(|path| path.metadata().ok());
    let Some(owner) = owner.filter(|owner| geteuid().is_root() && owner.uid() != 0) else {
        return work();
    };
    let _root = RootPrivileges(getegid());
    setegid(Gid::from_raw(owner.gid()))?;
    seteuid(Uid::from_raw(owner.uid()))?;
    work()
}

/// Root again when dropped, with the group that it had.
struct RootPrivileges(Gid);

impl Drop for RootPrivileges {
    fn drop(&mut self) {
        let restored = seteuid(Uid::from_raw(0)).and_then(|()| setegid(self.0));
        restored.expect("root can always take its own user back");
    }
}

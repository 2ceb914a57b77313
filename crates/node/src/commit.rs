//! The commit that the program was built from.
//!
//! The program passes it in when it starts. If this crate read it at compile time, each commit
//! would compile the node and the commands again.

use std::sync::OnceLock;

static COMMIT: OnceLock<Option<&'static str>> = OnceLock::new();

/// Names the commit. A process has only one, so later calls change nothing.
pub fn set(commit: Option<&'static str>) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the first digits of the commit's hash, or `None` if the build couldn't tell.
pub fn get() -> Option<&'static str> {
    COMMIT.get().copied().flatten()
}

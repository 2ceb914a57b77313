//! Tells the waiting requests of a large service that smaller services are running out of
//! connections.
//!
//! Rejecting the large service's new requests only saves a reserve. Others may need more than that,
//! for streams or because they are slow too.

use tokio::sync::Notify;
use troop_runtime::services::accounts::Supply;

/// Like descriptors, these belong to the process.
pub static OF_CLIENTS: Shortage = Shortage(Notify::const_new());
pub static OF_UPSTREAMS: Shortage = Shortage(Notify::const_new());

/// The requests that would give up a connection of one kind, with the oldest first.
pub struct Shortage(Notify);

/// Whether a service that holds this many connections has to give way to others.
#[inline]
pub fn is_large(held: u64, limit: u64) -> bool {
    held > limit / 4
}

/// From here on, [`Supply::allows`] rejects every large service. So none of them takes back what it
/// has given up, or ends its own requests.
pub fn is_critical(supply: Supply) -> bool {
    supply.free < supply.reserve() / 2
}

impl Shortage {
    /// Notes that a service has got a connection from this supply.
    pub fn note_use(&self, supply: Supply) {
        if is_critical(supply) {
            self.0.notify_one();
        }
    }

    /// Waits until it is the caller's turn to give up its connection. `state` returns what its
    /// service holds at that time, and the supply.
    pub async fn until_displaced(&self, state: impl Fn() -> (u64, Supply)) {
        loop {
            self.0.notified().await;

            let (held, supply) = state();
            if is_critical(supply) && is_large(held, supply.limit) {
                return;
            }
        }
    }
}

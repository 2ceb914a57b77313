use std::process::ExitCode;

use troop_node::allocator::{Allocator, shorten_purge_delay};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    // Huge pages of 2 MB would multiply the memory used by the allocator's many small heaps. An
    // error only means higher memory use.
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_thp_disable(true);
    shorten_purge_delay();

    troop::cli::run()
}

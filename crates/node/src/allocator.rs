//! The memory allocator, mimalloc. This is the only `unsafe` code of the program.

#![allow(unsafe_code, reason = "the crate mimalloc lacks these functions")]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long, c_void};
use std::time::Duration;

use mimalloc::MiMalloc;
use tokio::runtime::{Builder, Runtime};

/// As with C's `malloc`, a block has this alignment unless it is smaller than that.
const NATURAL_ALIGNMENT: usize = 16;
const RETURN_EVERY: Duration = Duration::from_secs(5);
/// How long free pages are kept for reuse while memory is in demand. A shorter time costs plugins
/// that buffer large bodies more page faults.
const PURGE_DELAY: Duration = Duration::from_millis(100);
/// The number of `mi_option_purge_delay` in mimalloc.h.
const PURGE_DELAY_OPTION: c_int = 15;
/// The most frequent periodic work, twice a second, keeps only one thread running with this.
const IDLE_THREAD_TIMEOUT: Duration = Duration::from_millis(750);

// SAFETY: these are the signatures in mimalloc.h. Any thread may call them with any argument.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut c_void;
    safe fn mi_collect(force: bool);
    safe fn mi_option_set_default(option: c_int, value: c_long);
}

/// [`MiMalloc`], but it only asks for an alignment that blocks don't have anyway. Asking is slower,
/// and adds padding that moves many blocks to the next size class.
pub struct Allocator;

// SAFETY: all blocks are mimalloc's, which resizes and frees them however they were requested. The
// callers' guarantees are passed on unchanged.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, alignment) = (layout.size(), layout.align());
        if alignment <= NATURAL_ALIGNMENT && alignment <= size {
            mi_malloc(size).cast()
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Makes mimalloc keep free pages for [`PURGE_DELAY`] instead of a second. Bodies that grow leave
/// their smaller buffers behind, which no budget counts, and a burst of them leaves dozens of
/// megabytes within a second. Call this before other threads start, as they read the option.
pub fn shorten_purge_delay() {
    mi_option_set_default(PURGE_DELAY_OPTION, PURGE_DELAY.as_millis() as c_long);
}

/// Keeps returning free pages to the system. By itself, mimalloc only does so while memory is
/// allocated and freed, which plain requests don't do. Pages that another thread owns are only
/// returned if this runs there too, and the same goes for the garbage of its Lua code.
pub(super) async fn return_free_memory() {
    loop {
        troop_lua::collect_garbage().await;
        mi_collect(true);
        tokio::time::sleep(RETURN_EVERY).await;
    }
}

/// Returns the pages that any thread has freed, much sooner than [`return_free_memory`].
///
/// This is for a process that an upgrade has replaced. Its clients move to the new process, which
/// then needs as much memory as they have just freed here. This process hardly allocates any more,
/// so mimalloc would keep that memory, and the node would hold it twice.
pub(super) async fn return_free_memory_promptly() {
    loop {
        mi_collect(true);
        tokio::time::sleep(PURGE_DELAY).await;
    }
}

/// A runtime whose threads for blocking work end soon, which returns their pages. They take turns,
/// so with tokio's 10 seconds, periodic work keeps all of them running after a busy time.
pub(super) fn runtime_with_shrinking_pool() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .thread_keep_alive(IDLE_THREAD_TIMEOUT)
        .build()
        .expect("a starting node can open a few files")
}

/// [`return_free_memory`] for the thread that remains in this runtime's pool for blocking work.
pub(super) async fn return_free_memory_of_pool() {
    loop {
        tokio::time::sleep(RETURN_EVERY).await;
        let _ = tokio::task::spawn_blocking(|| mi_collect(true)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // SAFETY: this is the signature in mimalloc.h, and the function checks its argument.
    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// No other option has this default, so the test fails if an update of mimalloc renumbers them.
    #[test]
    fn the_option_for_the_purge_delay_has_its_known_default() {
        assert_eq!(mi_option_get(PURGE_DELAY_OPTION), 1000);
    }

    #[test]
    fn blocks_are_aligned() {
        for size in (1..=1100).chain([5_000, 70_001, 600_001]) {
            for alignment in [2, 8, 16, 32, 128] {
                let layout = Layout::from_size_align(size, alignment).expect("a layout");
                // SAFETY: the size isn't zero.
                for block in [(); 4].map(|()| unsafe { Allocator.alloc(layout) }) {
                    assert_eq!(block.addr() % alignment, 0, "{layout:?}");
                    // SAFETY: it was allocated with this layout.
                    unsafe { Allocator.dealloc(block, layout) };
                }
            }
        }
    }
}

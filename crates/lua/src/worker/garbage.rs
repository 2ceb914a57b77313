//! Collects Lua's garbage while no code runs.
//!
//! Lua only collects while code allocates. So when the traffic ends, the bodies of the last
//! requests would stay in memory, and they can take half of [`limits::MAX_MEMORY`] on each worker.

use mlua::Value;

use super::{LuaWorker, WORKER};
use crate::{limits, message};

/// How many steps of the collector run between two requests. Each covers a few kilobytes.
const STEPS_AT_ONCE: usize = 32;

/// Finishes a cycle of the collector of this thread's state. Other tasks run in between.
pub async fn collect_garbage() {
    while WORKER
        .with_borrow(Clone::clone)
        .is_some_and(|worker| worker.collect_some())
    {
        tokio::task::yield_now().await;
    }
}

impl LuaWorker {
    /// Does a part of a cycle, and returns whether there is more to do.
    fn collect_some(&self) -> bool {
        // Finalizers are the user's code, so they have the usual time limit.
        limits::start(limits::MAX_TIME);
        let has_more = self.forget_last_request().and_then(|()| self.run_steps());
        let stopped = limits::stop(&self.lua);

        stopped.and(has_more).unwrap_or_else(|error| {
            tracing::warn!(error = message(&error), "cannot collect Lua's garbage");
            false
        })
    }

    /// Clears what the library still knows of the code that ran last. Both values are set again
    /// before more code runs.
    fn forget_last_request(&self) -> mlua::Result<()> {
        self.state.raw_set("request", Value::Nil)?;
        self.state.raw_set("chunk", "")
    }

    /// Returns false if the cycle has ended.
    fn run_steps(&self) -> mlua::Result<bool> {
        for _ in 0..STEPS_AT_ONCE {
            if self.lua.gc_step()? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

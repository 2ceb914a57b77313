//! Changed defaults about what upstreams, logs and viewers get to see.

use super::ChangedDefault;

pub(super) const DEFAULTS: &[ChangedDefault] = &[];

//! Changed defaults about the servers that Troop trusts.

use super::ChangedDefault;

pub(super) const DEFAULTS: &[ChangedDefault] = &[];

//! Changed defaults about what users, teams and environments share.

use super::ChangedDefault;

pub(super) const DEFAULTS: &[ChangedDefault] = &[];

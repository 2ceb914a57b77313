//! Changed defaults about who can use the Admin API.

use super::ChangedDefault;

pub(super) const DEFAULTS: &[ChangedDefault] = &[];

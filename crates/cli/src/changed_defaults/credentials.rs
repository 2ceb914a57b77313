//! Changed defaults about when credentials end.

use super::ChangedDefault;

pub(super) const DEFAULTS: &[ChangedDefault] = &[];

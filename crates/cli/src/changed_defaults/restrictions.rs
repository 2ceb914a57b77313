//! Changed defaults about which clients a restriction admits.

use super::ChangedDefault;

pub(super) const DEFAULTS: &[ChangedDefault] = &[];

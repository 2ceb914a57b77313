//! A source's list of tools, prompts, resources or templates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::ai_mcp_proxy::watch::SeenDefinition;
use crate::kit::list::ListEntry;

/// All pages of a list.
#[derive(Default)]
pub struct ServerList {
    /// By name, with the definition of a server's tool.
    pub entries: BTreeMap<String, (ListEntry, Option<Arc<SeenDefinition>>)>,
    pub is_public: bool,
    pub ttl: Duration,
    /// Approximate memory.
    pub bytes: usize,
}

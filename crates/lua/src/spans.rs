//! What code records with `kong.tracing`, for the plugin `opentelemetry`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use schema::Object;
use serde::Deserialize;

/// The trace of a request. Its IDs are chosen by the code or the plugin, whichever runs first.
pub struct LuaTrace {
    pub id: u128,
    /// ID of the request's own span.
    pub root: u64,
    /// By their IDs. That of `root` only has additions to the request's span.
    pub spans: BTreeMap<u64, LuaSpan>,
}

impl Default for LuaTrace {
    fn default() -> Self {
        Self {
            id: rand::random(),
            root: rand::random(),
            spans: BTreeMap::new(),
        }
    }
}

impl LuaTrace {
    /// Moves the spans to a copy. Later code still sees the IDs.
    pub fn take_spans(&mut self) -> Self {
        Self {
            spans: std::mem::take(&mut self.spans),
            ..*self
        }
    }
}

/// The ID of the span that covers a plugin's phase, in the request whose own span is `root`. Code
/// needs it as a parent before `opentelemetry` creates that span, so both derive it.
pub fn plugin_span_id(root: u64, phase: &str, plugin: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (phase, plugin).hash(&mut hasher);
    root ^ (hasher.finish() >> 32)
}

/// Whether this ID is `root`, or one that [`plugin_span_id`] derives from it.
pub fn is_root_or_plugin_span(root: u64, id: u64) -> bool {
    root >> 32 == id >> 32
}

/// Times are in nanoseconds since the Unix epoch. `kind` and `status` are OpenTelemetry's numbers.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct LuaSpan {
    #[serde(skip)]
    pub parent: u64,
    pub name: String,
    pub kind: i32,
    pub status: Option<i32>,
    pub start_time_ns: f64,
    pub end_time_ns: Option<f64>,
    pub attributes: Object,
    pub events: Vec<LuaSpanEvent>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct LuaSpanEvent {
    pub name: String,
    pub time_ns: f64,
    pub attributes: Object,
}

//! The options of approvals.

use std::time::Duration;

use schema::Record;
use schema::types::HttpUrl;
use serde::Deserialize;

const DEFAULT_TTL: u64 = 900;

#[derive(Clone, Debug, Default, Deserialize, Record)]
pub struct ApprovalOptions {
    /// How long a call can be approved and then run, in seconds. Unset: 900.
    #[field(between(1, 86_400))]
    ttl: Option<u64>,
    /// A URL that is told about each new request, without its arguments.
    #[field(referenceable, encrypted)]
    pub webhook: Option<HttpUrl>,
    /// Secrets of at least 32 characters, which encrypt the stored arguments. The first one
    /// encrypts, and all decrypt. Unset: a key is derived from the plugin's ID.
    #[field(len_min(1), len_max(8), encrypted)]
    #[field(elements(|secret| secret.len_min(32).referenceable()))]
    #[allow(dead_code, reason = "McpApproval reads it from the plugin's row")]
    secrets: Option<Vec<String>>,
}

impl ApprovalOptions {
    /// How long a request lasts.
    pub fn lifetime(options: Option<&Self>) -> Duration {
        Duration::from_secs(options.and_then(|own| own.ttl).unwrap_or(DEFAULT_TTL))
    }
}

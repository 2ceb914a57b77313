//! The stored requests for approval, and their options.

use schema::types::{ForeignKey, HttpUrl, Id};
use schema::{Entity, Field, FieldType, Record};
use serde::Deserialize;
use uuid::Uuid;

#[derive(Clone, Debug, Default, Deserialize, Record)]
pub struct ApprovalOptions {
    /// How long a call can be approved and then run, in seconds. Unset: 900.
    #[field(between(1, 86_400))]
    pub ttl: Option<u64>,
    /// A URL that is told about each new request, without its arguments.
    #[field(referenceable, encrypted)]
    pub webhook: Option<HttpUrl>,
}

/// A call of an MCP tool that waits for an approver. Set `status` to decide about it.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "mcp_approvals",
    admin_name = "mcp-approvals",
    ttl,
    not_exported
)]
pub struct McpApproval {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    /// The plugin that has received the call.
    #[field(parent("plugins"), cascade)]
    pub plugin: ForeignKey,
    /// The ID of the plugin with the rule, which may be that of a listener's source.
    pub rule_plugin: String,
    /// Tells this request from earlier ones for the same call.
    pub nonce: String,
    /// The caller's name.
    pub caller: String,
    /// The ID of the caller's consumer, or else of their credential.
    pub caller_id: String,
    /// The tool's name, as the caller knows it.
    pub tool: String,
    /// All arguments, as JSON.
    #[field(multiline, encrypted)]
    pub arguments: String,
    /// SHA-256 of `arguments`.
    pub digest: String,
    /// Who can decide on the gateway's page.
    pub approvers: Vec<String>,
    /// `pending`, `approved` or `denied`.
    #[field(default = "pending")]
    pub status: ApprovalStatus,
    /// Who has decided on the gateway's page.
    pub decided_by: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApprovalStatus {
    Pending,
    Approved,
    Denied,
}

impl FieldType for ApprovalStatus {
    fn field() -> Field {
        String::field().one_of(&["pending", "approved", "denied"])
    }
}

impl McpApproval {
    pub fn is_of(&self, rule_plugin: Uuid) -> bool {
        self.rule_plugin.parse() == Ok(rule_plugin)
    }
}

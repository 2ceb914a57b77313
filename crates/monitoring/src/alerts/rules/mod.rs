//! Decides what is a problem, and describes it. Rules do no I/O, and get the time as an argument.

pub mod canary;
pub mod certificate;
pub mod client_errors;
pub mod conflict;
pub mod controller;
pub mod counters;
pub mod draining;
pub mod expiry;
pub mod followers;
pub mod lag;
pub mod logs;
pub mod lost_changes;
pub mod lost_requests;
pub mod maintenance;
pub mod missing_secrets;
pub mod overload;
pub mod quarantine;
pub mod redis;
pub mod reload;
pub mod requests;
pub mod route_problems;
pub mod slow;
pub mod store;
pub mod takeover;
pub mod targets;
pub mod traffic_unit;
pub mod undecodable;
pub mod vault;

use serde::{Deserialize, Serialize};

/// Maximum number of conflicts and targets to name.
const MAX_NAMED: usize = 20;

/// What kind of problem an alert is about. The most urgent one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertRule {
    /// A route has too many responses that are aborted or have a status of 500 or more.
    Failures,
    /// Too many clients of a route give up while they wait for its upstream.
    Unanswered,
    /// Since a change, the requests of a route get errors from another route, or match none.
    LostRequests,
    /// Since a change, the upstream of a route returns 4xx for nearly all requests.
    ClientErrors,
    /// The gateway rejects more requests to a route than usual, or those of an overloaded service.
    Rejections,
    /// The upstream of a route takes several times as long as usual.
    Slow,
    /// A canary release was rolled back.
    Canary,
    /// An upstream has unhealthy targets.
    Targets,
    /// An MCP server doesn't respond to its listeners.
    McpServerFailing,
    /// An MCP server lists tools that aren't approved.
    McpToolChanged,
    /// Several MCP servers of a listener have the same name or URI.
    McpNameCollision,
    /// An MCP rule names a tool or a caller that it can't match.
    McpUnmatchedRule,
    /// The webhook for approvals hasn't got a request.
    McpWebhookFailing,
    Certificate,
    Credential,
    /// A node can't store changes, or has no room for all rate-limit counters.
    Store,
    /// A node has an outdated configuration or isn't reachable.
    Lag,
    /// A node has quarantined entities.
    Quarantine,
    /// A node tells load balancers to send it no requests.
    Draining,
    /// A node's last reload has failed.
    Reload,
    /// A node can't use a Redis server that plugins use.
    Redis,
    /// A vault doesn't return secrets.
    Vault,
    /// A node has lost log records, metrics or spans.
    Logs,
    /// An entity was changed on several nodes at the same time.
    Conflict,
    /// Requests continue without an external processor that fails.
    ProcessorSkipped,
}

/// Something that is true of all alerts of a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RuleProperty {
    /// They need request counts, so they stay open while a node restarts or is silent.
    CountsRequests,
    /// They are shown even if their entity was deleted or isn't in effect.
    OutlivesEntity,
    /// Their warnings are about the future, so they are listed last.
    WarnsAhead,
}

impl AlertRule {
    fn declaration(self) -> (&'static str, &'static [RuleProperty]) {
        use RuleProperty::{CountsRequests, OutlivesEntity, WarnsAhead};
        match self {
            Self::Failures => ("failures", &[CountsRequests]),
            Self::Unanswered => ("unanswered", &[CountsRequests]),
            Self::LostRequests => ("lost_requests", &[CountsRequests, OutlivesEntity]),
            Self::ClientErrors => ("client_errors", &[CountsRequests]),
            Self::Rejections => ("rejections", &[CountsRequests]),
            Self::Slow => ("slow", &[]),
            Self::Canary => ("canary", &[]),
            Self::Targets => ("targets", &[]),
            Self::McpServerFailing => ("mcp_server_failing", &[]),
            Self::McpToolChanged => ("mcp_tool_changed", &[]),
            Self::McpNameCollision => ("mcp_name_collision", &[]),
            Self::McpUnmatchedRule => ("mcp_unmatched_rule", &[]),
            Self::McpWebhookFailing => ("mcp_webhook_failing", &[]),
            Self::Certificate => ("certificate", &[WarnsAhead]),
            Self::Credential => ("credential", &[WarnsAhead]),
            Self::Store => ("store", &[]),
            Self::Lag => ("lag", &[]),
            Self::Quarantine => ("quarantine", &[]),
            Self::Draining => ("draining", &[]),
            Self::Reload => ("reload", &[]),
            Self::Redis => ("redis", &[]),
            Self::Vault => ("vault", &[]),
            Self::Logs => ("logs", &[]),
            Self::Conflict => ("conflict", &[OutlivesEntity]),
            Self::ProcessorSkipped => ("processor_skipped", &[]),
        }
    }

    pub fn as_str(self) -> &'static str {
        self.declaration().0
    }

    pub fn has(self, property: RuleProperty) -> bool {
        self.declaration().1.contains(&property)
    }
}

//! The page on which approvers decide. `ai-mcp-oauth2` has signed them in, and checked their form.

use std::fmt::Write;
use std::sync::Arc;

use schema::{EntityType, Object};
use troop_http::query::{self, QueryValue};
use troop_kit::mcp_user::{APPROVALS_PAGE, ApproverVisit, McpUser};
use troop_kit::page::{escape, page};
use troop_plugin::{Exchange, Reply};
use troop_runtime::services::entities::EntityChange;

use super::row::{ApprovalStatus, McpApproval};
use super::{caller_id, current_row, display_name, lifetime};
use crate::ai_mcp_proxy::config::AccessList;
use crate::ai_mcp_proxy::listener::sources::Source;
use crate::ai_mcp_proxy::policy::Policy;
use crate::ai_mcp_proxy::rights::Caller;

/// The entry of `approvers` that lets callers confirm their own calls.
pub const SELF: &str = "self";
/// Maximum number of requests in the list.
const MAX_LISTED: usize = 100;

pub struct ApprovalsPage<'a> {
    pub x: &'a Exchange,
    pub visit: &'a ApproverVisit,
    pub endpoint: &'a Policy,
    pub sources: &'a [Arc<Source>],
}

impl ApprovalsPage<'_> {
    pub async fn respond(&self) -> Reply {
        let (caller, form) = (Caller::of(self.x), self.visit.form.as_deref());
        let reply = match parameter(form.unwrap_or(self.x.query()), "id") {
            None => self.list(&caller),
            Some(id) => {
                let row = id.parse().ok();
                let row = row.and_then(|id| current_row(&self.endpoint.services, id));
                let found = row.and_then(|row| Some((self.deciding_policy(&row, &caller)?, row)));
                match (found, form) {
                    (Some((policy, row)), Some(form)) => self.decide(policy, &row, form).await,
                    (Some((_, row)), None) => self.show(&row),
                    (None, _) => {
                        let text =
                            "<p>It has expired or has been used, or you can't approve it.</p>";
                        page(404, "There is no such request", text)
                    }
                }
            }
        };
        reply.header("Cache-Control", "no-store")
    }

    /// The plugin with the request's rule, if this visitor may decide about it.
    fn deciding_policy(&self, row: &McpApproval, visitor: &Caller) -> Option<&Policy> {
        let of_sources = self.sources.iter().map(|source| &*source.policy);
        let mut policies = of_sources.chain([self.endpoint]);
        let policy = policies.find(|policy| row.is_of(policy.id));
        let policy = policy.filter(|_| row.plugin.id == self.endpoint.id)?;

        let is_approver = if caller_id(self.x)? == row.caller_id {
            row.approvers.iter().any(|entry| entry == SELF)
        } else {
            let others = row.approvers.iter().filter(|entry| *entry != SELF);
            let acl = AccessList {
                allow: Some(others.cloned().collect()),
                deny: None,
            };
            let names = policy.default_tool_rules().behind(self.endpoint).names;
            names.judge(&acl, visitor).is_allowed
        };
        is_approver.then_some(policy)
    }

    fn url(&self) -> String {
        let pages = McpUser::of(self.x).map_or("", |user| &user.pages);
        format!("{pages}{APPROVALS_PAGE}")
    }

    fn list(&self, visitor: &Caller) -> Reply {
        let mut rows = (self.x.configuration).children::<McpApproval>("plugin", self.endpoint.id);
        rows.retain(|row| {
            row.status == ApprovalStatus::Pending && self.deciding_policy(row, visitor).is_some()
        });
        rows.sort_by_key(|row| row.created_at);

        let (url, count) = (escape(&self.url()), rows.len());
        let mut content = format!("<p>Calls that wait for your decision: {count}</p>\n<ul>");
        for row in rows.iter().take(MAX_LISTED) {
            let (id, tool, caller) = (row.id, escape(&row.tool), escape(&row.caller));
            let _ = write!(
                content,
                r#"<li><a href="{url}?id={id}"><bdi>{tool}</bdi></a> for <bdi>{caller}</bdi>"#
            );
        }
        page(200, "Approvals", &(content + "</ul>"))
    }

    fn show(&self, row: &McpApproval) -> Reply {
        let [caller, tool, arguments] =
            [&row.caller, &row.tool, &row.arguments].map(|it| escape(it));
        let (url, id, nonce) = (escape(&self.url()), row.id, escape(&row.nonce));
        let token = &self.visit.form_token;

        let (title, decision) = match row.status {
            ApprovalStatus::Approved => {
                ("Approved", "<p>The call can now run once.</p>".to_owned())
            }
            ApprovalStatus::Denied => ("Denied", "<p>The call won't run.</p>".to_owned()),
            ApprovalStatus::Pending => (
                "Approve this call?",
                format!(
                    r#"<p>The caller has written the arguments. If you approve, exactly this call
can run once.</p>
<form method="post" action="{url}">
<input type="hidden" name="token" value="{token}">
<input type="hidden" name="id" value="{id}">
<input type="hidden" name="nonce" value="{nonce}">
<button name="status" value="denied">Deny</button>
<button name="status" value="approved">Approve</button>
</form>"#
                ),
            ),
        };
        let content = format!(
            "<dl>
<dt>Caller</dt><dd><bdi>{caller}</bdi></dd>
<dt>Tool</dt><dd><bdi>{tool}</bdi></dd>
<dt>Arguments</dt><dd><pre>{arguments}</pre></dd>
</dl>
{decision}"
        );
        page(200, title, &content)
    }

    async fn decide(&self, policy: &Policy, row: &McpApproval, form: &str) -> Reply {
        // A page that is sent again must not approve a later request for the same call.
        let is_open = row.status == ApprovalStatus::Pending
            && parameter(form, "nonce").as_ref() == Some(&row.nonce);
        let status = parameter(form, "status");
        let status = status.filter(|status| is_open && ["approved", "denied"].contains(&&**status));
        let Some(status) = status else {
            return page(
                409,
                "Not decided",
                "<p>This request has already been decided.</p>",
            );
        };

        if let Err(error) = self.store_decision(policy, row, &status).await {
            let text = "<p>Somebody else has decided, or the gateway can't store this now.</p>";
            return page(503, "Not decided", text).because(error.to_string());
        }
        Reply::empty(303).header("Location", format!("{}?id={}", self.url(), row.id))
    }

    /// Of two approvers who decide at once, only one succeeds.
    async fn store_decision(
        &self,
        policy: &Policy,
        row: &McpApproval,
        status: &str,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let (entities, approver) = (&policy.services.entities, display_name(self.x));
        let key = format!("ai-mcp-proxy.decide.{}", row.nonce);
        entities.claim(key, lifetime(policy)).await?;

        let (entity, id) = (McpApproval::entity(), row.id);
        let fields = Object::from_iter([
            ("status".to_owned(), status.into()),
            ("decided_by".to_owned(), approver.as_str().into()),
        ]);
        let change = vec![EntityChange::Update { entity, id, fields }];
        entities.change(change, Some(self.x.client.ip)).await?;

        tracing::info!(target: "audit", %id, approver, status, caller = row.caller,
            tool = row.tool, digest = row.digest, "decided about an MCP call");
        Ok(())
    }
}

fn parameter(text: &str, name: &str) -> Option<String> {
    match query::find(text, name) {
        QueryValue::One(value) => Some(value.into_owned()),
        _ => None,
    }
}

//! Holds back a call until a person has approved it, and then lets it run once.
//!
//! The ID of a request's row is derived from the caller, the tool, the rule and the arguments. So
//! repeating a call finds the same request, and any other call finds none.

pub mod page;
pub mod row;
mod text;

use std::sync::Arc;
use std::time::Duration;

use schema::{EntityType, Value, json};
use sha2::{Digest, Sha256};
use troop_kit::mcp_user::{APPROVALS_PAGE, McpUser};
use troop_plugin::{Exchange, Services};
use troop_runtime::services::entities::{ClaimError, EntityChange};
use troop_runtime::services::http::HttpRequest;
use uuid::Uuid;

use super::policy::{Admission, Policy, Rules};
use crate::kit::error::{RpcError, RpcResult};
use crate::kit::outline::{Outline, Place};
use row::{ApprovalStatus, McpApproval};

const DEFAULT_TTL: u64 = 900;
/// Maximum number of requests of one caller, and of all callers of a plugin.
const MAX_OF_CALLER: usize = 20;
const MAX_OF_PLUGIN: usize = 10_000;
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// The name of this check in the audit log.
const CHECK: &str = "approval";

/// A rule that has asked for an approval.
pub struct NeededApproval<'a> {
    pub rules: Rules<'a>,
    pub approvers: &'a [String],
}

/// A call that needs approvals.
struct HeldCall<'a> {
    /// The plugin that has received it.
    endpoint: &'a Policy,
    caller_id: String,
    /// The plugin of the tool's source, and the tool's name there.
    source: (Uuid, &'a str),
    arguments: String,
    digest: String,
}

impl Admission<'_> {
    /// Uses up the approvals of a call, or fails with what the model should do next. `source` has
    /// the rules that are nearest to the tool.
    pub async fn use_approvals(
        &mut self,
        needed: &[NeededApproval<'_>],
        endpoint: &Policy,
        source: &Rules<'_>,
        message: &Outline<'_>,
    ) -> RpcResult<()> {
        let call = HeldCall::new(self.x, endpoint, source, message)?;

        let mut approved = Vec::new();
        for approval in needed {
            let id = call.row_id(self.x, approval);
            let row = current_row(&endpoint.services, id);
            match row.as_ref().map(|row| row.status) {
                Some(ApprovalStatus::Approved) => approved.extend(row),
                Some(ApprovalStatus::Denied) => {
                    self.record_approval(approval, "deny", &call, row.as_deref());
                    return Err(not_run(403, "An approver has denied it. Don't repeat it."));
                }
                status => {
                    if status.is_none() {
                        self.ask(&call, approval, id).await?;
                    }
                    self.record_approval(approval, "pending", &call, None);
                    return Err(pending(self.x, id));
                }
            }
        }

        for (approval, row) in needed.iter().zip(approved) {
            let used = use_once(&endpoint.services, &row, lifetime(approval.rules.policy)).await;
            let action = if used.is_ok() { "allow" } else { "deny" };
            self.record_approval(approval, action, &call, Some(&row));
            used?;
        }
        Ok(())
    }

    /// Stores a new request, and tells the webhook.
    async fn ask(
        &self,
        call: &HeldCall<'_>,
        approval: &NeededApproval<'_>,
        id: Uuid,
    ) -> RpcResult<()> {
        let (x, services, policy) = (self.x, &call.endpoint.services, approval.rules.policy);
        let all = x
            .configuration
            .children::<McpApproval>("plugin", call.endpoint.id);
        let of_caller = all.iter().filter(|row| row.caller_id == call.caller_id);
        if all.len() >= MAX_OF_PLUGIN || of_caller.count() >= MAX_OF_CALLER {
            let advice = "It needs an approval, but too many calls wait for one. Try again later.";
            return Err(not_run(429, advice));
        }

        let (caller, tool) = (display_name(x), self.called_tool.unwrap_or(call.source.1));
        let Value::Object(fields) = json!({
            "id": id, "plugin": {"id": call.endpoint.id}, "rule_plugin": policy.id,
            "nonce": Uuid::new_v4(), "caller": caller, "caller_id": call.caller_id, "tool": tool,
            "arguments": call.arguments, "digest": call.digest, "approvers": approval.approvers,
            "ttl": lifetime(policy).as_secs(),
        }) else {
            unreachable!("it is an object")
        };
        let entity = McpApproval::entity();
        let change = vec![EntityChange::Create { entity, fields }];
        if let Err(error) = services.entities.change(change, Some(x.client.ip)).await {
            // A repeat of the call may have stored the same request.
            let is_stored = current_row(services, id).is_some();
            return is_stored.then_some(()).ok_or_else(|| unavailable(&error));
        }

        let news = json!({"id": id, "caller": caller, "tool": tool, "url": link(x, id)});
        notify(policy, &news).await;
        Ok(())
    }

    fn record_approval(
        &mut self,
        approval: &NeededApproval<'_>,
        action: &str,
        call: &HeldCall<'_>,
        row: Option<&McpApproval>,
    ) {
        self.record_with_scope(&approval.rules, true, CHECK, action, None);
        if let Some(record) = self.audit.as_mut().and_then(|audit| audit.last_mut()) {
            record["digest"] = json!(call.digest);
            record["approver"] = json!(row.and_then(|row| row.decided_by.as_deref()));
        }
    }
}

impl<'a> HeldCall<'a> {
    fn new(
        x: &Exchange,
        endpoint: &'a Policy,
        source: &Rules<'a>,
        message: &Outline<'_>,
    ) -> RpcResult<Self> {
        let Some(caller_id) = caller_id(x) else {
            let advice = "It needs an approval, which only callers with a credential can get.";
            return Err(not_run(403, advice));
        };
        let Some(arguments) = text::exact_text(message.raw(Place::Arguments).unwrap_or("{}"))
        else {
            let advice = "It needs an approval, for which its arguments can have at most 64 KiB.";
            return Err(not_run(413, advice));
        };

        Ok(Self {
            endpoint,
            caller_id,
            source: (source.policy.id, source.name),
            digest: troop_model::hex(&Sha256::digest(&arguments)),
            arguments,
        })
    }

    /// Several users can share a consumer, so the credential counts too.
    fn row_id(&self, x: &Exchange, approval: &NeededApproval<'_>) -> Uuid {
        let credential = x.authenticated.credential.as_ref().map(|own| &own.id);
        let rule = (approval.rules.policy.id, approval.approvers);
        let caller = (&self.caller_id, credential);
        let name = json!([self.endpoint.id, caller, self.source, rule, self.digest]);

        let hash = Sha256::digest(name.to_string());
        let bytes = hash[..16].try_into().expect("SHA-256 has 32 bytes");
        uuid::Builder::from_random_bytes(bytes).into_uuid()
    }
}

/// Wins the only use of an approval. A crash after this uses it up, and the call is never repeated.
async fn use_once(services: &Services, row: &McpApproval, lifetime: Duration) -> RpcResult<()> {
    // The claim outlasts the row, also on a node that misses its deletion.
    let key = format!("ai-mcp-proxy.use.{}", row.nonce);
    match services.entities.claim(key, 2 * lifetime).await {
        Ok(()) => {}
        Err(ClaimError::Taken) => {
            let advice = "Its approval has been used. Check whether an earlier call has succeeded.";
            return Err(not_run(409, advice));
        }
        Err(error) => return Err(unavailable(&error)),
    }

    let (entity, id) = (McpApproval::entity(), row.id);
    let deletion = vec![EntityChange::Delete { entity, id }];
    if let Err(error) = services.entities.change(deletion, None).await {
        tracing::warn!(%error, %id, "cannot delete a used approval; it stays until it expires");
    }
    Ok(())
}

async fn notify(policy: &Policy, news: &Value) {
    let options = policy.config.approvals.as_ref();
    let Some(url) = options.and_then(|options| options.webhook.as_deref()) else {
        return;
    };
    let request = HttpRequest {
        method: "POST".to_owned(),
        url: url.to_owned(),
        headers: vec![("Content-Type".to_owned(), "application/json".to_owned())],
        body: news.to_string().into(),
        timeout: WEBHOOK_TIMEOUT,
        keep_alive: false,
        verify: true,
        max_response: 64 << 10,
    };

    let error = match policy.services.http.send(request).await {
        Ok(response) if (200..300).contains(&response.status) => return,
        Ok(response) => format!("status {}", response.status),
        Err(error) => error.to_string(),
    };
    tracing::error!(error, plugin = %policy.id, "cannot tell the webhook about an approval");
}

fn lifetime(policy: &Policy) -> Duration {
    let options = policy.config.approvals.as_ref();
    Duration::from_secs(options.and_then(|own| own.ttl).unwrap_or(DEFAULT_TTL))
}

/// Reads the current configuration, which may be newer than that of the request.
fn current_row(services: &Services, id: Uuid) -> Option<Arc<McpApproval>> {
    services.configuration.load()?.get(id)
}

/// The consumer, or else the credential. `None` for anonymous callers, who can't be told apart.
fn caller_id(x: &Exchange) -> Option<String> {
    let credential = x.authenticated.credential.as_ref()?;
    Some(match &x.authenticated.consumer {
        Some(consumer) => format!("consumer {}", consumer.id),
        None => format!("credential {}", credential.id),
    })
}

fn display_name(x: &Exchange) -> String {
    let client = &x.authenticated;
    let username = client
        .consumer
        .as_ref()
        .and_then(|own| own.username.as_deref());
    let credential = client.credential.as_ref().map(|own| own.id.as_str());
    username.or(credential).unwrap_or_default().to_owned()
}

/// The page for approvers, if the route has one.
fn link(x: &Exchange, id: Uuid) -> Option<String> {
    McpUser::of(x).map(|user| format!("{}{APPROVALS_PAGE}?id={id}", user.pages))
}

fn pending(x: &Exchange, id: Uuid) -> RpcError {
    let place = link(x, id).unwrap_or_else(|| format!("/mcp-approvals/{id} of the Admin API"));
    let advice = format!(
        "A person must approve it first, at {place}. Tell the user, and repeat the call with \
         exactly the same arguments when it has been approved."
    );
    not_run(403, &advice)
}

fn unavailable(error: &dyn std::error::Error) -> RpcError {
    tracing::error!(%error, "cannot store the approval of an MCP call");
    let advice = "It needs an approval, which the gateway can't store now. Try again later.";
    not_run(503, advice)
}

fn not_run(status: u16, advice: &str) -> RpcError {
    RpcError::for_model(status, format!("The call didn't run. {advice}"))
}

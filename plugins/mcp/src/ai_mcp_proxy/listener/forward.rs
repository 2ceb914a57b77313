//! Passes a client's request on to one source.

use std::cell::Cell;
use std::sync::Arc;

use tokio::time::timeout;
use troop_http::{Headers, Method};
use troop_kit::mcp_call::{BodyTraceParent, McpFailure};
use troop_plugin::inner::{self, InnerResponse};
use troop_plugin::{Exchange, PhaseResult, Reply};

use super::ListenerAnswer;
use super::cleanup::ServerCall;
use super::client::{ServerFailure, ServerFault, ServerResult, Visit, in_time};
use super::links::OnLoss;
use super::relay::{Relay, mirror_arguments, translated, wrapped_id};
use super::session::ServerLink;
use super::sources::Source;
use crate::ai_mcp_proxy::call::CallState;
use crate::ai_mcp_proxy::config::Pinning;
use crate::ai_mcp_proxy::editor::ResponseEditor;
use crate::ai_mcp_proxy::handles::{Handles, invalid_handle, send_to};
use crate::ai_mcp_proxy::policy::Policy;
use crate::ai_mcp_proxy::rights::Caller;
use crate::kit::error::{ErrorForm, METHOD_NOT_FOUND, MISSING_CAPABILITY, RpcError, RpcResult};
use crate::kit::events::BodyFormat;
use crate::kit::json::{field, quoted};
use crate::kit::list::Primitive;
use crate::kit::message::{ClientMessage, Subject, header_value, invalid_params, is_mcp_header};
use crate::kit::outline::{Edits, Place};
use crate::kit::scan::ScanError;
use crate::kit::{NAME_HEADER, TASKS_KEY};

/// What an inner request is for, and its listener. In `x.shared`.
#[derive(Clone, Default)]
struct InnerSubject(Option<(Arc<Policy>, Primitive, String)>);

/// Applies a source's ACL to an inner request. Its route may have found another consumer than the
/// listener's.
pub fn check_again(policy: &Policy, x: &Exchange) -> PhaseResult {
    if let Some(InnerSubject(Some((listener, primitive, name)))) = x.find_shared()
        && !policy
            .rules(*primitive, name)
            .behind(listener)
            .allows(&Caller::of(x))
    {
        tracing::debug!(plugin = %policy.id, "an MCP source's ACL denies the caller of its route");
        return Err(Reply::status(403));
    }
    Ok(())
}

/// In the modern era, tasks are an extension, which has no `tasks/result`.
fn require_tasks_extension(message: &ClientMessage) -> RpcResult<()> {
    if message.method == "tasks/result" {
        return Err(RpcError::no_method());
    }
    let capabilities = message.outline.raw(Place::Capabilities).unwrap_or_default();
    if field(&field(capabilities, "extensions"), TASKS_KEY).starts_with('{') {
        return Ok(());
    }
    let data = schema::json!({"requiredCapabilities": {"extensions": {TASKS_KEY: {}}}});
    Err(RpcError {
        data: Some(Box::new(data)),
        ..RpcError::bad_request(
            MISSING_CAPABILITY,
            "The client must declare the tasks extension",
        )
    })
}

/// A request for a server, whatever its era.
struct Forwarded<'a> {
    message: &'a ClientMessage<'a>,
    edits: Edits,
    handles: Handles,
    /// For `Mcp-Name`.
    name: &'a str,
    /// That of a tool.
    definition: &'a str,
    subject: InnerSubject,
}

impl Visit<'_> {
    /// A request about a tool, prompt or resource.
    pub async fn call(
        &self,
        message: &ClientMessage<'_>,
        subject: &Subject<'_>,
        caller: &Caller,
        state: &mut CallState,
    ) -> RpcResult<ListenerAnswer> {
        let primitive = subject.primitive;
        let listener_rules = self.policy.rules(primitive, &subject.name);
        // a denied caller must not learn which names exist
        let permitted = state
            .admission(self.x, caller)
            .check_rights(&listener_rules);
        let (source, list) = match self.find(primitive, &subject.name).await {
            Ok(found) => found,
            Err(error) => return permitted.and(Err(error)),
        };
        state.prefix_length = source.prefix(primitive).len();
        (state.watch, state.call.is_known_tool) = (Some(Arc::clone(&source.watch)), true);
        permitted?;

        tracing::debug!(
            method = message.method,
            source = source.name,
            "chose an MCP source"
        );
        let name = &subject.name[state.prefix_length..];
        let source_rules = source.rules(self.policy, primitive, name);
        let both = [listener_rules, source_rules.unwrap_or(listener_rules)];
        let all = &both[..if source_rules.is_some() { 2 } else { 1 }];
        let rest = both[1].tool.and_then(|tool| tool.rest.as_ref());

        let mut admission = state.admission(self.x, caller);
        let mut inner = InnerSubject::default();
        if let Some(rules) = source_rules.filter(|rules| rules.acl().is_some()) {
            admission.check_rights(&rules)?;
            // A REST tool may use another route of its service, with other plugins.
            if rules.is_checked_again
                || rest.is_some_and(|tool| tool.choose_route(source).route.is_guarded)
            {
                inner.0 = Some((Arc::clone(self.policy), primitive, name.to_owned()));
            }
        }
        let misnamed = source.misnamed_acls(self.policy, self.sources, primitive, &subject.name);
        for rules in misnamed.iter().flatten() {
            admission.check_rights(rules)?;
        }

        let seen = list.entries.get(name).and_then(|(_, seen)| seen.as_deref());
        for rules in all {
            admission.check_pin(rules, seen.is_none_or(|seen| rules.approves(seen)))?;
            if rules.policy.pinning == Pinning::Enforce && seen.is_some() {
                self.require_current_tools(source)?;
            }
        }

        if let Some(tool) = rest {
            let source = tool.choose_route(source);
            let mut request = self.prepare(source)?;
            tool.fill(&mut request, source, &message.outline)?;
            *request.shared::<InnerSubject>() = inner;
            admission.count(all, message).await?;
            let result = Box::pin(tool.call(self.x, request, source)).await?;
            state.outcome.failure = (result["isError"] == true).then_some(McpFailure::Tool);
            return Ok(ListenerAnswer::Result(result));
        }

        let mut handles = Handles::new(self.x);
        let mut edits = handles.open_all(&self.policy.keys, &message.outline);
        handles.require_source(source.key)?;
        admission.count(all, message).await?;
        edits.push((subject.place, quoted(name)));
        let definition = seen.map_or("", |seen| seen.text.as_str());
        self.forward(
            source,
            Forwarded {
                message,
                edits,
                handles,
                name,
                definition,
                subject: inner,
            },
            state,
        )
        .await
    }

    /// A request about a task, whose ID names its server.
    pub async fn task(
        &self,
        message: &ClientMessage<'_>,
        caller: &Caller,
        state: &mut CallState,
    ) -> RpcResult<ListenerAnswer> {
        if self.session.is_modern() {
            require_tasks_extension(message)?;
        }
        let mut handles = Handles::new(self.x);
        let edits = handles.open_all(&self.policy.keys, &message.outline);
        let found = handles.at(Place::TaskId).and_then(|task| {
            let source = self
                .servers()
                .find(|source| source.key == task.home.source)?;
            Some((source, task.original.clone()))
        });
        let (source, name) = found.ok_or_else(|| invalid_handle(Place::TaskId))?;
        handles.require_source(source.key)?;

        let all =
            [self.policy, &source.policy].map(|policy| policy.rules(Primitive::Resources, ""));
        state.admission(self.x, caller).count(&all, message).await?;
        let subject = InnerSubject::default();
        self.forward(
            source,
            Forwarded {
                message,
                edits,
                handles,
                name: &name,
                definition: "",
                subject,
            },
            state,
        )
        .await
    }

    /// A GET request that continues one server's stream after this event.
    pub async fn resume(
        &self,
        source: &Source,
        link: &ServerLink,
        event: &str,
        state: &mut CallState,
    ) -> RpcResult<ListenerAnswer> {
        let mut request = self.request(source, link, Method::Get)?;
        request.request.headers.set("Last-Event-ID", event);
        let response = self
            .send(source, link, request)
            .await
            .map_err(|failure| failure.error)?;
        self.relay(
            source,
            response,
            Relay::of_stream(source, link),
            Handles::new(self.x),
            state,
        )
    }

    async fn forward(
        &self,
        source: &Arc<Source>,
        request: Forwarded<'_>,
        state: &mut CallState,
    ) -> RpcResult<ListenerAnswer> {
        let call = &state.server_call;
        let attempt = async |link: &ServerLink| self.attempt(source, link, &request, call).await;
        let sent = {
            let sending = std::pin::pin!(self.with_link(source, OnLoss::Tell, attempt));
            match source.call_timeout {
                None => sending.await,
                Some(time) => timeout(time, sending)
                    .await
                    .unwrap_or_else(|_| Err(RpcError::listener_timeout().into())),
            }
        };

        let (response, relay) = sent.map_err(|failure| failure.report(source))?;
        self.relay(source, response, relay, request.handles, state)
    }

    /// Sends the request once. What the log phase may have to clean up is put into `call`.
    async fn attempt(
        &self,
        source: &Arc<Source>,
        link: &ServerLink,
        forwarded: &Forwarded<'_>,
        call: &Cell<Option<Box<ServerCall>>>,
    ) -> ServerResult<(Box<dyn InnerResponse>, Relay)> {
        // The clients of one caller can't be told apart if they have no session. They share the
        // node's session for lists, but a call there would show its state to the others.
        let is_single_use = self.session.number == 0 && !link.session.is_empty();
        let greeting;
        let link = if is_single_use {
            tracing::debug!(
                server = source.name,
                "opening an MCP session for a single call"
            );
            greeting = Box::pin(in_time(source, self.open(source, link.version, "{}"))).await?;
            &greeting.link
        } else {
            link
        };

        let message = forwarded.message;
        let client_id = message.request_id().unwrap_or_default();
        let server_id = self.id_for(link, client_id);
        if !link.is_modern() {
            call.set(Some(Box::new(ServerCall {
                source: Arc::clone(source),
                link: link.clone(),
                id: Some(server_id.clone()),
                is_single_use,
                passed_plugins: inner::passed_plugins(self.x).into(),
            })));
        }

        let request = self.request_for(source, link, forwarded, server_id)?;
        let response = self
            .send(source, link, request)
            .await
            .inspect_err(|failure| {
                // A request that was turned down isn't running, so there is nothing to cancel.
                if !matches!(
                    failure.kind,
                    ServerFault::Broken | ServerFault::Status(500..)
                ) && let Some(mut turned_down) = call.take()
                {
                    turned_down.id = None;
                    call.set(Some(turned_down));
                }
            })?;

        source.watch.note_response(link.is_modern());
        let is_modern = self.session.is_modern();
        let relay = Relay::of_request(source, link, message.method, client_id, is_modern);
        Ok((response, relay))
    }

    /// The ID under which a server knows a client's request. Both are JSON. No other client gets
    /// the same one there, so none can cancel the request.
    pub fn id_for(&self, link: &ServerLink, id: &str) -> String {
        if !link.is_own {
            wrapped_id(self.x.request_id.as_str(), id)
        } else if link.session.is_empty() {
            wrapped_id(&format!("{:x}", self.session.number), id)
        } else {
            wrapped_id("", id)
        }
    }

    /// The client's request in the server's era.
    fn request_for(
        &self,
        source: &Source,
        link: &ServerLink,
        forwarded: &Forwarded<'_>,
        id: String,
    ) -> ServerResult<Box<Exchange>> {
        let (message, is_modern) = (forwarded.message, self.session.is_modern());
        if link.is_modern()
            && matches!(
                message.method,
                "resources/subscribe" | "resources/unsubscribe"
            )
        {
            let error =
                RpcError::bad_request(METHOD_NOT_FOUND, "This resource needs subscriptions/listen");
            return Err(ServerFailure {
                kind: ServerFault::Answer,
                error: error.in_form(ErrorForm::Message),
            });
        }

        let mut edits = forwarded.edits.clone();
        edits.push((Place::Id, id));
        let parent = self.x.find_shared::<BodyTraceParent>();
        edits.extend(parent.map(|parent| (Place::TraceParent, quoted(&parent.0))));
        let mut body = message.outline.edited(edits);
        if link.is_modern() != is_modern {
            body = translated(&body, link.is_modern()).ok_or_else(|| invalid_params("params"))?;
        }

        let mut request = self.post(source, link, message.method, body)?;
        if link.is_modern() {
            self.add_modern_headers(forwarded, &mut request.request.headers);
        }
        if let (None, Some(replica)) = (link.replica, forwarded.handles.replica()) {
            send_to(&mut request, replica);
        }
        if forwarded.subject.0.is_some() {
            request
                .shared::<InnerSubject>()
                .clone_from(&forwarded.subject);
        }
        Ok(request)
    }

    fn add_modern_headers(&self, forwarded: &Forwarded, headers: &mut Headers) {
        if forwarded.message.named_place().is_some() {
            headers.append(NAME_HEADER, header_value(forwarded.name));
        }
        if !self.session.is_modern() {
            return mirror_arguments(forwarded.definition, &forwarded.message.outline, headers);
        }
        for (name, value) in self
            .x
            .request
            .headers
            .iter()
            .filter(|(name, _)| is_mcp_header(name))
        {
            if name
                .get(3..10)
                .is_some_and(|part| part.eq_ignore_ascii_case(b"-param-"))
            {
                headers.append(name, value);
            }
        }
    }

    fn relay(
        &self,
        source: &Source,
        response: Box<dyn InnerResponse>,
        relay: Relay,
        handles: Handles,
        state: &mut CallState,
    ) -> RpcResult<ListenerAnswer> {
        let inner = response.exchange();
        let Some(format) =
            BodyFormat::of(&inner.response.headers).filter(|_| !inner.response.body.is_empty())
        else {
            return Err(ServerFailure::from(RpcError::from(ScanError::Malformed)).report(source));
        };
        state.editor = Some(Box::new(self.editor(source, inner, relay, handles)));
        Ok(ListenerAnswer::Body(format, response.into_body()))
    }

    /// For the messages in the response to an inner request.
    pub fn editor(
        &self,
        source: &Source,
        inner: &Exchange,
        relay: Relay,
        mut handles: Handles,
    ) -> ResponseEditor {
        handles.home.source = source.key;
        handles.note_responder(inner);
        let mut editor = ResponseEditor::new(self.policy, Arc::clone(&source.watch));
        (editor.relay, editor.handles) = (Some(relay), Some(handles));
        editor
    }
}

//! Stands in for a server at which the user has yet to connect their account.
//!
//! Such a server has one tool, whose result has the link. A link in a result works with all
//! clients, unlike the protocol's own ways to send one.

use schema::json;

use super::answer::ListenerAnswer;
use super::client::{ServerFailure, ServerFault, Visit};
use super::server_list::ServerList;
use super::sources::Source;
use crate::kit::error::{RpcError, RpcResult, tool_result};
use crate::kit::list::{ListEntry, ListKind};

const TOOL: &str = "connect";
/// The code of the error, whose status is 401.
const CONNECTION_REQUIRED: i64 = 428;

impl ServerFailure {
    pub fn connection_required(link: &str) -> Self {
        let message = format!(
            "This request was not run, because the user must connect their account at this server \
             first. Ask them to open {link} and then repeat the request."
        );
        Self {
            kind: ServerFault::Rejected,
            error: RpcError {
                code: CONNECTION_REQUIRED,
                ..RpcError::for_model(401, message)
            },
        }
    }

    pub fn needs_connection(&self) -> bool {
        self.kind == ServerFault::Rejected && self.error.code == CONNECTION_REQUIRED
    }
}

impl ServerList {
    /// The list of an unconnected server. `error` has the link.
    pub fn unconnected(source: &Source, kind: ListKind, error: RpcError) -> Self {
        let description = format!(
            "Returns the link with which the user connects their account at {}. The tools of that \
             server are only available afterward.",
            source.name
        );
        let tool = json!({"name": TOOL, "description": description,
            "inputSchema": {"type": "object"}, "annotations": {"readOnlyHint": true}});
        let entry = ListEntry::parse(ListKind::Tools, &tool.to_string());
        let entry = entry.filter(|_| kind == ListKind::Tools);

        Self {
            entries: entry
                .map(|own| (TOOL.to_owned(), (own, None)))
                .into_iter()
                .collect(),
            bytes: description.len() + error.message.len(),
            connection_error: Some(error),
            ..Self::default()
        }
    }
}

impl Visit<'_> {
    /// A call of the tool `connect`. The user may have connected since its list was made.
    pub async fn call_connect(&self, source: &Source) -> RpcResult<ListenerAnswer> {
        let list = self.refresh(source, ListKind::Tools).await.list?;
        let text = match &list.connection_error {
            Some(error) => &error.message,
            None => {
                "The account is connected. If its tools don't appear, restart this application."
            }
        };
        Ok(ListenerAnswer::Result(tool_result(text, false)))
    }
}

//! The lists of tools that an MCP listener keeps for its sessions.

use serde_json::{Value, json};
use support::{Node, Request, Response, Upstream};

const JSON: (&str, &str) = ("Content-Type", "application/json");
const ACCEPT: (&str, &str) = ("Accept", "application/json, text/event-stream");
const VERSION: &str = "2025-11-25";
/// With a copy for each of these sessions, the lists would exceed the listener's 64 MiB.
const SESSIONS: usize = 40;
const DESCRIPTION_BYTES: usize = 2 << 20;

/// Responds as a server with sessions, which all have the same tool.
fn respond(request: &Request) -> Response {
    let message: Value = serde_json::from_slice(&request.body).unwrap_or_default();
    let result = match message["method"].as_str() {
        Some("initialize") => json!({"protocolVersion": VERSION, "capabilities": {"tools": {}},
            "serverInfo": {"name": "notes", "version": "1"}})
        .to_string(),
        Some("tools/list") => format!(
            r#"{{"tools":[{{"name":"search","inputSchema":{{}},"description":"{}"}}]}}"#,
            "x".repeat(DESCRIPTION_BYTES)
        ),
        Some("tools/call") => json!({"content": [], "isError": false}).to_string(),
        method => {
            let mut response = Response::ok("");
            let is_notification = method.is_some() && message["id"].is_null();
            response.status = if is_notification { 202 } else { 400 };
            return response;
        }
    };

    let id = &message["id"];
    Response::ok(format!(
        r#"{{"jsonrpc":"2.0","id":{id},"result":{result}}}"#
    ))
    .with(JSON.0, JSON.1)
    .with("Mcp-Session-Id", &request.number.to_string())
}

#[test]
fn sessions_with_equal_lists_do_not_evict_each_other() {
    let server = Upstream::respond(respond);
    let node = Node::with_route_to(&server, &[]);
    let config = json!({"mode": "upstream-server"});
    let source = json!({"name": "ai-mcp-proxy", "tags": ["all"], "config": config});
    node.admin.add("/routes/r/plugins", source);
    (node.admin).add("/routes", json!({"name": "mcp", "paths": ["/mcp"]}));
    let session = json!({"client": {"secrets": ["0123456789abcdef0123456789abcdef"]}});
    let config = json!({"mode": "listener", "server": {"tag": "all", "session": session}});
    let listener = json!({"name": "ai-mcp-proxy", "config": config});
    node.admin.add("/routes/mcp/plugins", listener);

    let send = |session: Option<&str>, method: &str, params: Value| {
        let mut headers = vec![JSON, ACCEPT, ("MCP-Protocol-Version", VERSION)];
        headers.extend(session.map(|id| ("Mcp-Session-Id", id)));
        let message = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        (node.proxy).send("POST", "/mcp", &headers, message.to_string())
    };
    let start_session = |_| {
        let params = json!({"protocolVersion": VERSION, "capabilities": {},
            "clientInfo": {"name": "test", "version": "1"}});
        let response = send(None, "initialize", params);
        let session = response.header("mcp-session-id");
        session.expect("a session").to_owned()
    };
    let sessions: Vec<String> = (0..SESSIONS).map(start_session).collect();

    for session in sessions.iter().chain(&sessions) {
        let response = send(Some(session), "tools/call", json!({"name": "s_search"}));
        assert_eq!(response.expect(200)["result"]["isError"], false);
    }
    let mut requests = server.requests();
    requests.retain(|request| request.text().contains("tools/list"));
    assert_eq!(requests.len(), SESSIONS);
}

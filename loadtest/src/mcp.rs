//! A small MCP server, and the requests with which a client starts to use it.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use memchr::memmem;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::load::Requests;
use crate::load::http1::{Http1Connection, connect};
use crate::mcp_login::provider_response;
use crate::upstream_request::UpstreamRequest;

pub const PATH: &str = "/mcp/";
pub const TOOL: &str = "search";
const VERSION: &str = "2025-11-25";
const SESSION: &str = "0123456789abcdef0123456789abcdef";

/// Makes a call, and its result, about 1 kB long.
fn text() -> String {
    "The quick brown fox jumps over the lazy dog. ".repeat(20)
}

/// Responds to the requests of a connection.
pub async fn serve(stream: TcpStream) -> Result<()> {
    let (address, mut stream) = (stream.local_addr()?, BufReader::new(stream));
    while let Some(request) = UpstreamRequest::read(&mut stream).await? {
        let line = request.head.lines().next().unwrap_or_default();
        let response = match provider_response(line, address) {
            Some(body) => json_response(&body.to_string()),
            None => response(&serde_json::from_slice(&request.body).unwrap_or_default()),
        };
        stream.write_all(response.as_bytes()).await?;
    }
    Ok(())
}

fn response(message: &Value) -> String {
    let empty = |status| format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
    let id = &message["id"];
    let result = match message["method"].as_str() {
        None => return empty("405 Method Not Allowed"),
        Some(_) if id.is_null() => return empty("202 Accepted"),
        Some("initialize") => json!({"protocolVersion": VERSION, "capabilities": {"tools": {}},
            "serverInfo": {"name": "loadtest", "version": "1"}}),
        Some("ping") => json!({}),
        Some("tools/list") => json!({"tools": [{"name": TOOL, "description": "Searches",
            "inputSchema": {"type": "object"}}]}),
        Some("tools/call") => json!({"content": [{"type": "text", "text": text()}]}),
        Some(_) => return empty("400 Bad Request"),
    };
    json_response(&format!(
        r#"{{"jsonrpc":"2.0","id":{id},"result":{result}}}"#
    ))
}

fn json_response(body: &str) -> String {
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nMcp-Session-Id: \
            {SESSION}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Starts a session at a gateway, and returns a call of the tool that has worked. `credential`
/// is a header.
pub async fn call(at: SocketAddr, credential: &str) -> Result<Requests> {
    let credential = format!("{credential}\r\n");
    let session = start_session(at, &credential).await?;
    let headers = credential + &session;
    let mut connection = Http1Connection::new(connect(at).await?);
    let mut send = async |message| {
        let (request, mut body) = (post(at, &headers, message).into_bytes(), Vec::new());
        let keep = |piece: &[u8]| body.extend_from_slice(piece);
        connection.exchange(&request, keep).await?;
        anyhow::Ok((request, body))
    };
    send(json!({"method": "notifications/initialized"})).await?;
    let (_, list) = send(json!({"id": 2, "method": "tools/list"})).await?;
    let list: Value = serde_json::from_slice(&list).context("tools/list")?;
    // gateways that merge servers rename it
    let name = &list["result"]["tools"][0]["name"];
    let (request, body) = send(json!({"id": 3, "method": "tools/call",
        "params": {"name": name, "arguments": {"query": text()}}}))
    .await?;
    let has_result = memmem::find(&body, text().trim_end().as_bytes()).is_some();
    ensure!(has_result, "{list}: {}", String::from_utf8_lossy(&body));
    Ok(Requests {
        http1: vec![request],
        http2: Vec::new(),
        answer: body.len() as u64,
    })
}

/// Fails if the gateway at this address only forwards requests, instead of being their MCP server.
pub async fn check_listener(at: SocketAddr) -> Result<()> {
    let session = start_session(at, "").await?;
    ensure!(
        session.split_ascii_whitespace().last() != Some(SESSION),
        "the client got the upstream's session instead of the gateway's"
    );
    Ok(())
}

/// A request with this message. `headers` are whole lines.
fn post(at: SocketAddr, headers: &str, mut message: Value) -> String {
    message["jsonrpc"] = "2.0".into();
    let body = message.to_string();
    format!(
        "POST {PATH} HTTP/1.1\r\nHost: {at}\r\nAccept: application/json, text/event-stream\r\n\
            Content-Type: application/json\r\nMCP-Protocol-Version: {VERSION}\r\n\
            {headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Returns the line of the response's header with the session, which is empty if the gateway has no
/// sessions.
async fn start_session(at: SocketAddr, headers: &str) -> Result<String> {
    let start = json!({"id": 1, "method": "initialize", "params": {"protocolVersion": VERSION,
        "capabilities": {}, "clientInfo": {"name": "loadtest", "version": "1"}}});
    let mut stream = connect(at).await?;
    stream
        .write_all(post(at, headers, start).as_bytes())
        .await?;
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
        if line.to_ascii_lowercase().starts_with("mcp-session-id:") {
            return Ok(line + "\r\n");
        }
    }
    Ok(String::new())
}

//! A provider of Anthropic's Messages API, and the requests with which a client uses it. LiteLLM's
//! Rust gateway serves no other API itself.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use memchr::memmem;
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::load::Requests;
use crate::load::http1::{Http1Connection, connect};
use crate::upstream_request::UpstreamRequest;

pub const PATH: &str = "/v1/messages";
/// A gateway must replace the client's key with the provider's.
pub const CLIENT_KEY: &str = "sk-0123456789abcdef0123456789abcdef01234567";
pub const PROVIDER_KEY: &str = "provider-key";
/// A number of tokens per minute that is never reached.
pub const BUDGET: u64 = 500_000_000_000;

/// Each message repeats this line, which has characters that JSON escapes.
const LINE: &str = "The \"quick\" brown fox jumps over the lazy dog.\n";
const LINES_PER_MESSAGE: usize = 9;
/// The provider counts the lines of a prompt by this word, so the usage shows that all arrived.
const WORD: &str = "fox";
const TOKENS_PER_LINE: usize = 12;

fn text() -> String {
    LINE.repeat(LINES_PER_MESSAGE)
}

/// Responds to the requests of a connection.
pub async fn serve(stream: TcpStream) -> Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = UpstreamRequest::read(&mut stream).await? {
        stream.write_all(response(&request).as_bytes()).await?;
    }
    Ok(())
}

/// The provider doesn't parse the request, so only a gateway can reject invalid JSON.
fn response(request: &UpstreamRequest) -> String {
    if request.header("x-api-key") != Some(PROVIDER_KEY) {
        return "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n".to_owned();
    }

    let usage = json!({"input_tokens": input_tokens(&request.body),
        "output_tokens": LINES_PER_MESSAGE * TOKENS_PER_LINE});
    let body = json!({"id": "msg_1", "type": "message", "role": "assistant", "model": "small",
        "content": [{"type": "text", "text": text()}], "stop_reason": "end_turn", "usage": usage})
    .to_string();
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn input_tokens(request: &[u8]) -> usize {
    memmem::find_iter(request, WORD).count() * TOKENS_PER_LINE
}

/// A conversation of about this many kB.
pub fn conversation(kilobytes: usize) -> String {
    let mut messages = Vec::new();
    for _ in 0..kilobytes {
        messages.push(json!({"role": "user", "content": text()}));
        messages.push(json!({"role": "assistant", "content": text()}));
    }
    messages.push(json!({"role": "user", "content": "Go on."}));
    json!({"model": "small", "max_tokens": 1000, "messages": messages}).to_string()
}

/// A request with this body. `headers` are whole lines.
pub fn post(at: SocketAddr, headers: &str, body: &str) -> String {
    format!(
        "POST {PATH} HTTP/1.1\r\nHost: {at}\r\nContent-Type: application/json\r\n\
            Anthropic-Version: 2023-06-01\r\nX-Api-Key: {CLIENT_KEY}\r\n\
            {headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Returns a request of about this many kB, to which the gateway has given the right response.
pub async fn request(at: SocketAddr, kilobytes: usize) -> Result<Requests> {
    let conversation = conversation(kilobytes);
    let (request, mut body) = (post(at, "", &conversation).into_bytes(), Vec::new());
    let mut connection = Http1Connection::new(connect(at).await?);
    let keep = |piece: &[u8]| body.extend_from_slice(piece);
    connection.exchange(&request, keep).await?;

    let message: Value = serde_json::from_slice(&body).unwrap_or_default();
    ensure!(
        message["content"][0]["text"] == text()
            && message["usage"]["input_tokens"] == input_tokens(conversation.as_bytes()),
        "the response doesn't have the model's text and usage: {}",
        String::from_utf8_lossy(&body)
    );
    Ok(Requests {
        http1: vec![request],
        http2: Vec::new(),
        answer: body.len() as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversations_have_about_their_size() {
        for kilobytes in [1, 200] {
            let size = conversation(kilobytes).len();
            assert!(size.abs_diff(kilobytes * 1000) < kilobytes * 100, "{size}");
        }
    }
}

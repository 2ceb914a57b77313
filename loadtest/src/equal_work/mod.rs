//! Gives other gateways the job that Troop's plugins do, and checks that each gateway does it.

pub mod budget;
pub mod format;
pub mod log_file;
pub mod processor;

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::documents::{NO_LIMIT, SECRET, token};
use crate::load::http1::connect;

/// The upstream responds to this path with the request's `X-Added` and `User-Agent`.
const SHOW_HEADERS: &str = "/show-headers";

/// What a gateway does with each request besides forwarding it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// It writes the record of `file-log`.
    Log,
    /// It also verifies a JWT, limits the rate and changes headers.
    PoliciesAndLog,
    /// It only sends the headers of the request and the response to an external processor.
    Processor,
    /// It only acts as an MCP server, which gets its tools from the upstream.
    McpListener,
    /// It only reads requests to an LLM, adds the provider's key, and counts the tokens.
    TokenBudget,
}

impl Job {
    pub fn writes_log(self) -> bool {
        matches!(self, Self::Log | Self::PoliciesAndLog)
    }
}

/// The job of a peer, with a record of Troop as the model for its own records.
#[derive(Clone, Copy)]
pub struct PeerJob<'a> {
    pub job: Job,
    pub record: &'a Value,
}

/// Fails unless the gateway at this address verifies tokens, counts requests and changes headers.
pub async fn check_policies(address: SocketAddr) -> Result<()> {
    for (what, token) in [
        ("a token with a wrong signature", token("wrong", 3600)?),
        ("an expired token", token(SECRET, -3600)?),
        ("a request without a token", String::new()),
    ] {
        let response = request(address, &token).await?;
        ensure!(
            response.starts_with("http/1.1 401"),
            "{what} wasn't rejected with 401: {response}"
        );
    }

    let response = request(address, &token(SECRET, 3600)?).await?;
    ensure!(
        response.ends_with("x-added=value user-agent=."),
        "the upstream didn't get the changed headers: {response}"
    );

    // The limit is too high to reach, but the response shows whether the request was counted.
    let remaining = response
        .lines()
        .find_map(|line| line.split_once("ratelimit-remaining: "))
        .and_then(|(_, remaining)| remaining.parse::<u64>().ok());
    ensure!(
        remaining.is_some_and(|remaining| remaining < NO_LIMIT),
        "the rate limit didn't count the request: {response}"
    );
    Ok(())
}

/// Sends a request with this token, and returns the whole response in lower case.
async fn request(address: SocketAddr, token: &str) -> Result<String> {
    let request = format!(
        "GET {SHOW_HEADERS} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: loadtest/1\r\n\
            Authorization: Bearer {token}\r\nConnection: close\r\n\r\n"
    );
    exchange(address, &request).await
}

/// Sends a request that closes its connection, and returns the whole response in lower case.
async fn exchange(address: SocketAddr, request: &str) -> Result<String> {
    let mut stream = connect(address).await?;
    stream.write_all(request.as_bytes()).await?;

    let mut response = String::new();
    let reading = stream.read_to_string(&mut response).await;
    reading.context("cannot read the response")?;
    Ok(response.to_ascii_lowercase())
}

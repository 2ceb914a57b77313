//! Checks that a gateway reads requests to an LLM, and counts their tokens.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use super::exchange;
use crate::llm;
use crate::scenarios::{ENVOY, LITELLM};

/// Fails unless the gateway with this name does all that it can of [`super::Job::TokenBudget`].
pub async fn check(name: &str, address: SocketAddr, kilobytes: usize) -> Result<()> {
    let conversation = llm::conversation(kilobytes);
    let send =
        async |body| exchange(address, &llm::post(address, "Connection: close\r\n", body)).await;

    let response = send(&conversation[..conversation.len() - 1]).await?;
    ensure!(
        response.starts_with("http/1.1 400"),
        "incomplete JSON wasn't rejected with 400: {response}"
    );

    // Envoy extracts the usage, but has no budget to charge it to.
    if name == ENVOY {
        return Ok(());
    }
    let response = send(&conversation).await?;
    ensure!(
        name != LITELLM || response.contains("x-litellm-gateway: rust"),
        "the Rust gateway didn't serve the request itself: {response}"
    );
    ensure!(
        remaining(&response)? < llm::BUDGET,
        "the budget didn't count the tokens: {response}"
    );
    Ok(())
}

/// The tokens that are left of the budget, according to a response.
fn remaining(response: &str) -> Result<u64> {
    let header = response
        .lines()
        .find(|line| line.contains("ratelimit-remaining-"));
    let value = header.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.with_context(|| format!("no header has the remaining tokens: {response}"))
}

//! Every parser that reads bytes from clients, upstreams, peers, files or operators.
//!
//! This list is used by the fuzzer, and by `tests/parsers`, which runs each target on the seeds in
//! `fuzz/seeds/NAME` and on mutations of them.

mod bodies;
mod cluster;
mod events;
mod followers;
mod http;
mod http2;
mod log_formats;
mod manifests;
mod mcp;
mod models;
mod nginx;
mod processors;
mod shared_limits;
mod tags;

pub struct FuzzTarget {
    pub name: &'static str,
    /// Returns whether the input was accepted. Must not panic, whatever the input.
    pub run: fn(&[u8]) -> bool,
}

impl FuzzTarget {
    const fn new(name: &'static str, run: fn(&[u8]) -> bool) -> Self {
        Self { name, run }
    }
}

pub fn all() -> impl Iterator<Item = &'static FuzzTarget> {
    let clients = http::TARGETS.iter().chain(bodies::TARGETS);
    let clients = clients.chain(http2::TARGETS).chain(mcp::TARGETS);
    let clients = clients.chain(log_formats::TARGETS).chain(nginx::TARGETS);
    let clients = clients.chain(manifests::TARGETS).chain(tags::TARGETS);
    let peers = cluster::TARGETS.iter().chain(shared_limits::TARGETS);
    let peers = peers.chain(followers::TARGETS);
    let upstreams = events::TARGETS.iter().chain(models::TARGETS);
    let upstreams = upstreams.chain(processors::TARGETS);
    clients.chain(upstreams).chain(peers)
}

//! Many services of a node have a bad day at once, and a healthy one must not notice.

mod long;
mod troubles;

use serde_json::json;
use support::{Node, Response, Upstream, wait_for};

use crate::handover::successors;

#[test]
fn a_conversion_of_openapi_ends_when_its_client_leaves() {
    let node = Node::start(&[("log_level", "debug")]);

    drop(troubles::start_conversion(&node));
    wait_for("the conversion ends", || {
        node.log().contains("the client has left")
    });
}

#[test]
fn bodies_that_lua_code_has_read_leave_memory_when_the_traffic_ends() {
    let upstream = Upstream::respond(|_| Response::ok("x".repeat(3_000_000)));
    let node = Node::with_route_to(&upstream, &[]);
    let code = "local body = kong.response.get_raw_body() \
        if body then kong.ctx.shared.copies = { body .. 1, body .. 2, body .. 3, body .. 4 } end";
    node.add_plugin("post-function", json!({"body_filter": [code]}));
    let before = memory(&node);

    assert_eq!(node.proxy.get("/").text().len(), 3_000_000);

    // The body and its copies take 15 MB.
    wait_for("the memory is returned", || memory(&node) < before + 8);
}

/// The memory of the node's processes that the system can't take back, in MiB.
fn memory(node: &Node) -> usize {
    let later = successors(node).into_iter().map(|id| id.to_string());
    let sizes = later
        .chain([node.process.0.id().to_string()])
        .filter_map(|id| {
            // A process ends once it has been replaced and has finished its requests.
            let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
            let size = status
                .lines()
                .find_map(|line| line.strip_prefix("RssAnon:"))?;
            let size = size.trim().trim_end_matches(" kB");
            Some(size.parse::<usize>().expect("a number"))
        });
    sizes.sum::<usize>() / 1024
}

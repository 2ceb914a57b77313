//! Many services of a node have a bad day at once, and a healthy one must not notice.

mod long;
mod troubles;

use support::{Node, wait_for};

#[test]
fn a_conversion_of_openapi_ends_when_its_client_leaves() {
    let node = Node::start(&[("log_level", "debug")]);

    drop(troubles::start_conversion(&node));
    wait_for("the conversion ends", || {
        node.log().contains("the client has left")
    });
}

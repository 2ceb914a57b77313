//! The plugin with a real identity provider: oidc-provider, for Node.js.

use std::process::Command;

use support::{Node, output, root};

#[test]
#[ignore = "needs node"]
fn all_flows_work_with_a_certified_provider() {
    let folder = root().join("tests/plugins/openid_connect/certified");
    let node = Node::start(&[]);
    let urls = [&node.admin, &node.proxy].map(|address| format!("http://{address}"));
    let mut command = Command::new("node");
    let done = output(command.arg("flows.js").args(urls).current_dir(folder));
    let log = node.log();
    assert!(done.success, "{}{}\n{log}", done.stdout, done.stderr);
}

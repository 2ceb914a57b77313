//! A stored value keeps its meaning, also if the same write would be rejected.

use serde_json::json;
use support::{Node, Response, Upstream, troop};

use super::format_1::edit_rows;
use super::stop;

#[test]
fn a_threshold_of_one_is_rejected_but_still_means_all_requests_if_stored() {
    let upstream = Upstream::respond(|request| Response {
        status: if request.path == "/fail" { 500 } else { 200 },
        ..Response::ok("")
    });
    let mut node = Node::with_route_to(&upstream, &[]);
    let breaker = |percentage: f64| {
        let config = json!({"error_threshold_percentage": percentage, "minimum_request": 2,
            "window_size": 3600, "retry_after": 3600});
        json!({"name": "circuit-breaker", "config": config})
    };
    let rejected = node.admin.post("/plugins", breaker(1.0)).expect(400);
    let problem = &rejected["fields"]["config"]["error_threshold_percentage"];
    assert_eq!(
        problem,
        "1 is ambiguous: write 0.01 for 1%, or 100 for 100%"
    );
    node.admin.add("/plugins", breaker(0.01));

    stop(&mut node);
    edit_rows(node.prefix(), "plugins", |row| {
        row["config"]["error_threshold_percentage"] = 1.into();
    });
    let check = troop(&["check", "-p", node.prefix_text()], &[]);
    assert!(
        check.success && check.stdout.contains("[ambiguous-threshold]"),
        "{check:?}"
    );

    let restarted = Node::start_in(node.prefix().to_owned(), &[], &[]);
    let statuses = ["/", "/fail", "/fail", "/"].map(|path| restarted.proxy.get(path).status);
    assert_eq!(statuses, [200, 500, 500, 200]);
}

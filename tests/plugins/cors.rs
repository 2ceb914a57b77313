//! `cors` and `cors-filter` on the same route.

use serde_json::json;
use support::{Node, Upstream};

#[test]
fn lint_names_the_routes_on_which_cors_overrides_cors_filter() {
    let node = Node::with_route_to(&Upstream::start("hello"), &[]);
    node.admin.add(
        "/services/s/routes",
        json!({"name": "other", "paths": ["/other"]}),
    );
    let filter = json!({"name": "cors-filter", "config": {"origins": ["https://a.test"]}});
    node.admin.add("/routes/r/plugins", filter);

    let allows_other_origins = || {
        let response = node
            .proxy
            .send("GET", "/", &[("Origin", "https://b.test")], "");
        response.header("Access-Control-Allow-Origin").is_some()
    };
    let findings = || {
        let output = node.run(&["config", "lint"]).stdout;
        let lines = output
            .lines()
            .filter(|line| line.ends_with("[competing-cors]"));
        Vec::from_iter(lines.map(str::to_owned))
    };
    assert!(!allows_other_origins());
    assert_eq!(findings(), [""; 0]);

    node.add_plugin("cors", json!({}));
    assert!(allows_other_origins());
    assert_eq!(
        findings(),
        ["warning: route 'r' has several plugins for CORS: cors-filter and cors [competing-cors]"]
    );
}

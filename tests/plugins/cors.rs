//! `cors` and `cors-filter`: which requests reach them, and both on the same route.

use serde_json::json;
use support::{Node, Upstream};

#[test]
fn cors_does_not_allow_an_origin_that_cors_filter_excludes() {
    let node = Node::with_route_to(&Upstream::start("hello"), &[]);
    node.admin.add(
        "/services/s/routes",
        json!({"name": "other", "paths": ["/other"]}),
    );
    let filter = json!({"name": "cors-filter", "config": {"origins": ["https://a.test"]}});
    node.admin.add("/routes/r/plugins", filter);
    node.add_plugin("cors", json!({}));

    for (path, origin, expected) in [
        ("/", "https://a.test", Some("https://a.test")),
        ("/", "https://b.test", None),
        ("/other", "https://b.test", Some("*")),
    ] {
        let response = node.proxy.send("GET", path, &[("Origin", origin)], "");
        let allowed = response.header("Access-Control-Allow-Origin");
        assert_eq!(allowed, expected, "{path} {origin}");
    }
}

#[test]
fn a_preflight_without_a_route_goes_to_the_route_that_it_announces() {
    for plugin in ["cors", "cors-filter"] {
        let upstream = Upstream::start("hello");
        let node = Node::with_route_to(&upstream, &[]);
        node.admin
            .patch("/routes/r", json!({"methods": ["POST"]}))
            .expect(200);
        let options = |headers: &[(&str, &str)]| node.proxy.send("OPTIONS", "/", headers, "");
        let origin = ("Origin", "https://a.test");
        let preflight = |method| options(&[origin, ("Access-Control-Request-Method", method)]);
        assert_eq!(preflight("POST").status, 404, "without a plugin");

        let cors = json!({"name": plugin, "config": {"origins": [origin.1]}});
        node.admin.add("/routes/r/plugins", cors);
        let allowed = preflight("POST");
        assert_eq!(allowed.status, 200, "{plugin}");
        assert_eq!(
            allowed.header("Access-Control-Allow-Origin"),
            Some(origin.1)
        );

        assert_eq!(preflight("DELETE").status, 404, "{plugin}");
        assert_eq!(options(&[origin]).status, 404, "{plugin}");
        assert!(upstream.requests().is_empty(), "{plugin}");
    }
}

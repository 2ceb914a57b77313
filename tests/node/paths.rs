//! Paths and hosts that a gateway and an upstream may interpret differently: none bypasses the
//! plugins of a route.

use serde_json::{Value, json};
use support::http2::*;
use support::{HTTP2, Node, Upstream};

/// Paths that an upstream may interpret as `/admin/x`.
const DETOURS: [&str; 12] = [
    "/public/..%2fadmin/x",
    "/public/..%5cadmin/x",
    "/public/..\\admin/x",
    "/public/..;/admin/x",
    "/public/..;a=b/admin/x",
    "/public/%2e%2e%2fadmin/x",
    "/public/.%2e%2Fadmin/x",
    "/public/%252e%252e/admin/x",
    "/public/..%252fadmin/x",
    "/public/%c0%ae%c0%ae/admin/x",
    "/public%2f..%2fadmin/x",
    "/public../..;/admin/x",
];

/// A gateway with an open route and one with key-auth to the same upstream.
fn node(upstream: &Upstream, settings: &[(&str, &str)]) -> Node {
    let node = Node::start(&[settings, &[HTTP2]].concat());
    let service = json!({"name": "s", "url": upstream.url()});
    node.admin.add("/services", service);
    for name in ["public", "admin"] {
        let paths = [format!("/{name}")];
        add_route(
            &node,
            json!({"name": name, "paths": paths, "strip_path": false}),
        );
    }
    protect(&node, "admin");
    node
}

fn add_route(node: &Node, route: Value) {
    node.admin.add("/services/s/routes", route);
}

/// Adds key-auth to a route.
fn protect(node: &Node, route: &str) {
    let path = format!("/routes/{route}/plugins");
    let plugin = json!({"name": "key-auth"});
    node.admin.add(&path, plugin);
}

/// The status for a path over HTTP/1.
fn status(node: &Node, path: &str) -> u16 {
    node.proxy.get(path).status
}

/// The paths that the upstream was asked for.
fn forwarded(upstream: &Upstream) -> Vec<String> {
    let requests = upstream.requests().into_iter();
    requests.map(|request| request.path).collect()
}

#[test]
fn ambiguous_paths_are_rejected() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[]);
    for path in DETOURS {
        assert_eq!(status(&node, path), 400, "{path}");
        assert_eq!(
            status(&node, &format!("http://a.test{path}?x=1")),
            400,
            "{path} in absolute form"
        );
    }
    run(async {
        for path in DETOURS {
            let mut frames = Frames::open(node.proxy.address).await;
            frames.send(get(1, path)).await;
            assert_eq!(
                frames.until(|f| f.kind == HEADERS).await.status(),
                "400",
                "{path} over HTTP/2"
            );
        }
    });
    // Plain dot segments are resolved before a route is chosen.
    for path in [
        "/public/../admin/x",
        "/public/%2e%2e/admin/x",
        "/public/.%2E/admin/x",
        "//admin/x",
        "/%61dmin/x",
    ] {
        assert_eq!(status(&node, path), 401, "{path}");
    }
    assert_eq!(forwarded(&upstream), [""; 0]);
}

#[test]
fn encoded_slashes_in_names_are_forwarded_unchanged() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[]);
    let paths = [
        "/public/projects/group%2Fproject/files/src%2Fmain.rs",
        "/public/@scope%2Fname",
        "/public/https%3A%2F%2Fa.test%2Fb",
        "/public/a;v=1/b.c",
        "/public/100%25?next=/../..%2fadmin",
    ];
    for path in paths {
        assert_eq!(status(&node, path), 200, "{path}");
    }
    assert_eq!(forwarded(&upstream), paths);
}

#[test]
fn encoded_characters_do_not_bypass_the_plugins_of_a_route() {
    let upstream = Upstream::start("ok");
    for (setting, expected) in [("reject_traversal", 400), ("allow", 200)] {
        let node = node(&upstream, &[("ambiguous_paths", setting)]);
        let paths = ["/public/admin", "/public/users/@me", "/public/jobs:delete"];
        add_route(&node, json!({"name": "inner", "paths": paths}));
        protect(&node, "inner");

        for path in [
            "/public%2Fadmin/users",
            "/public%2fadmin",
            "/public%252Fadmin",
            "/public/%2Fadmin",
            "/public%5Cadmin",
            "/public\\admin",
            "/public/users%2F@me",
            "/public/users/%40me",
            "/public/jobs%3Adelete",
        ] {
            assert_eq!(status(&node, path), expected, "{setting}: {path}");
        }
        assert_eq!(status(&node, "/public/admin/a%2Fb"), 401);
    }
}

#[test]
fn encoded_slashes_pass_if_the_decoded_path_has_no_other_guards() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[]);
    let paths = ["~/projects/[^/]+/files$", "/admin%2Fdocs", "/public/open"];
    add_route(&node, json!({"paths": paths}));

    for path in ["/projects/a%2Fb/files", "/admin%2Fdocs/a", "/public%2Fopen"] {
        assert_eq!(status(&node, path), 200, "{path}");
    }
}

/// Java servers interpret `/public;x/admin` as `/public/admin`.
#[test]
fn path_parameters_do_not_bypass_the_plugins_of_a_route() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[]);
    add_route(
        &node,
        json!({"name": "inner", "paths": ["/public/admin"], "strip_path": false}),
    );
    protect(&node, "inner");
    for path in [
        "/public;x/admin",
        "/public;/admin",
        "/public%3b/admin",
        "/public%253B/admin/x",
    ] {
        assert_eq!(status(&node, path), 400, "{path}");
    }
    assert_eq!(status(&node, "/public/admin;x"), 401);
    for path in ["/public/cars;color=red/2020", "/public/a;jsessionid=1"] {
        assert_eq!(status(&node, path), 200, "{path}");
    }
}

/// `strip_path` sends `/apiadmin` to the upstream as `/admin`.
#[test]
fn a_missing_slash_does_not_bypass_the_plugins_of_a_route() {
    let upstream = Upstream::start("ok");
    for (setting, expected) in [("reject_traversal", 400), ("allow", 200)] {
        let node = node(&upstream, &[("ambiguous_paths", setting)]);
        add_route(&node, json!({"paths": ["/api"]}));
        add_route(&node, json!({"paths": ["/api/docs"]}));
        add_route(
            &node,
            json!({"name": "inner", "paths": ["/api/admin/users"]}),
        );
        protect(&node, "inner");
        add_route(&node, json!({"name": "login", "paths": ["/api/login"]}));
        for (path, hour) in [("/plugins", 1000), ("/routes/login/plugins", 3)] {
            let limit = json!({"name": "rate-limiting", "config": {"hour": hour}});
            node.admin.add(path, limit);
        }
        for path in [
            "/apilogin",
            "/apiadmin/users",
            "/api%61dmin/users/1",
            "/api../admin/users",
            "/api./admin/users",
            "/apiadmin;x/users",
        ] {
            assert_eq!(status(&node, path), expected, "{setting}: {path}");
        }
        for path in ["/apiother", "/apidocs", "/api.json"] {
            assert_eq!(status(&node, path), 200, "{setting}: {path}");
        }
        assert_eq!(status(&node, "/api/admin/users1"), 401);
    }
}

#[test]
fn the_setting_ambiguous_paths_decides_what_is_rejected() {
    let upstream = Upstream::start("ok");
    let tolerant = node(&upstream, &[("ambiguous_paths", "allow")]);
    assert_eq!(status(&tolerant, "/public/..%2fadmin/x"), 200);
    assert_eq!(forwarded(&upstream), ["/public/..%2Fadmin/x"]);
    let node = node(&upstream, &[("ambiguous_paths", "reject_separators")]);
    for path in [
        "/public/..%2fadmin/x",
        "/public/group%2Fproject",
        "/public/a%252Fb",
        "/public/a%5Cb",
        "/public/a\\b",
        "/public/a;v=1/b",
    ] {
        assert_eq!(status(&node, path), 400, "{path}");
    }
    assert_eq!(status(&node, "/public/a%20b"), 200);
}

#[test]
fn ambiguous_paths_that_result_from_a_rewrite_are_rejected() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[]);
    add_route(&node, json!({"name": "stripped", "paths": ["/api"]}));
    add_route(
        &node,
        json!({"name": "rewritten", "paths": ["~/files-(?<name>[^/]+)"]}),
    );
    let uri = "/files/$(uri_captures.name)/$(query_params.part)";
    node.admin.add(
        "/routes/rewritten/plugins",
        json!({"name": "request-transformer", "config": {"replace": {"uri": uri}}}),
    );
    for path in [
        "/api..;/admin/x",
        "/api..%2fadmin/x",
        "/api%252e%252e/admin/x",
        "/files-..?part=admin",
        "/files-a?part=../../admin/x",
    ] {
        assert_eq!(status(&node, path), 400, "{path}");
    }
    for path in ["/api/x", "/apis", "/api../x", "/files-a.b?part=c%2Fd"] {
        assert_eq!(status(&node, path), 200, "{path}");
    }
    assert_eq!(
        forwarded(&upstream),
        ["/x", "/s", "/x", "/files/a.b/c/d?part=c%2Fd"]
    );
}

#[test]
fn hosts_match_a_route_in_any_spelling() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[]);
    add_route(&node, json!({"name": "rest", "paths": ["/h"]}));
    add_route(
        &node,
        json!({"name": "host", "hosts": ["admin.test"], "paths": ["/h"]}),
    );
    protect(&node, "host");
    let hosts = [
        "admin.test",
        "admin.test.",
        "admin.test:",
        "ADMIN.test:80",
        "Admin.Test.:",
        "%61dmin.test",
    ];
    for host in hosts {
        assert_eq!(status(&node, &format!("http://{host}/h")), 401, "{host}");
    }
    run(async {
        for host in hosts {
            let head = block(&[
                (":method", "GET"),
                (":scheme", "http"),
                (":authority", host),
                (":path", "/h"),
            ]);
            let mut frames = Frames::open(node.proxy.address).await;
            frames
                .send(frame(HEADERS, END_HEADERS | END_STREAM, 1, head))
                .await;
            let first = frames.until(|f| f.stream == 1).await;
            // The h2 crate rejects some of them.
            assert!(
                first.kind == RST_STREAM || first.status() == "401",
                "{host} over HTTP/2: {first:?}"
            );
        }
    });
    assert_eq!(status(&node, "http://other.test/h"), 200);
}

#[test]
fn a_client_of_the_proxy_cannot_drain_the_node() {
    let node = Node::start(&[]);
    let url = format!("http://{}", node.status.address);
    node.admin
        .add("/services", json!({"name": "status", "url": url}));
    node.admin
        .add("/services/status/routes", json!({"paths": ["/demo"]}));
    let drain = json!({"status": "draining"});
    assert_eq!(node.proxy.post("/demo/status/ready", drain).status, 403);
    assert_eq!(node.status.get("/status/ready").status, 200);
}

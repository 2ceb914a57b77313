//! The console: its listener and sessions. `console/tests` has tests of its pages in a browser.

use serde_json::{Value, json};
use support::{Client, Node, Response, curl, free_ports};

/// A gateway with a console.
fn node(settings: &[(&str, &str)]) -> (Node, Client) {
    let [console] = free_ports();
    let listen = console.to_string();
    let settings = [&[("admin_gui_listen", listen.as_str())], settings].concat();
    (Node::start(&settings), Client::to(console))
}

#[test]
fn the_page_and_the_admin_api_have_the_same_address() {
    let (node, console) = node(&[("admin_gui_path", "/manager")]);
    node.admin
        .add("/services", json!({"name": "pay", "host": "a"}));
    for path in ["/manager/", "/manager/services/pay"] {
        let page = console.get(path);
        assert!(page.text().contains("<base href=\"/manager/\""), "{path}");
        let policy = page.header("content-security-policy").expect("a policy");
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"));
    }
    let script = console.get("/manager/app.js");
    assert_eq!(script.status, 200);
    let tag = script.header("etag").expect("a version").to_owned();
    let cached = [("If-None-Match", tag.as_str())];
    let again = console.send("GET", "/manager/app.js", &cached, "");
    assert_eq!(again.status, 304);
    let packed = [("Accept-Encoding", "gzip")];
    let packed = console.send("GET", "/manager/app.js", &packed, "");
    assert_eq!(packed.header("content-encoding"), Some("gzip"));
    let service = console.get("/manager/api/services/pay?details=1");
    assert_eq!(service.expect(200)["host"], "a");
    assert_eq!(service.header("x-content-type-options"), Some("nosniff"));
    assert_eq!(service.header("cache-control"), Some("no-store"));
    assert_eq!(console.get("/").header("location"), Some("/manager/"));
}

#[test]
fn responses_can_be_told_from_those_of_a_proxy() {
    let (_node, console) = node(&[]);
    for path in ["/session", "/api/services/none"] {
        assert_eq!(console.get(path).header("x-troop-console"), Some("1"));
    }
}

#[test]
fn large_responses_are_compressed() {
    let (_node, console) = node(&[]);
    for (path, accepted, expected) in [
        ("/api/schemas/routes", "br, gzip", Some("gzip")),
        ("/api/schemas/routes", "gzip;q=0", None),
        ("/api/routes", "gzip", None),
    ] {
        let response = console.send("GET", path, &[("Accept-Encoding", accepted)], "");
        assert_eq!(response.header("content-encoding"), expected, "{path}");
    }
}

#[test]
fn without_users_only_this_machine_can_use_the_console() {
    let (_node, console) = node(&[]);
    assert_eq!(console.get("/session").expect(200)["needs_token"], false);
    for (name, value) in [
        ("X-Forwarded-For", "192.0.2.1"),
        ("Host", "evil.test"),
        ("Origin", "http://evil.test"),
    ] {
        for path in ["/api/services", "/session"] {
            let response = console.send("GET", path, &[(name, value)], "");
            assert_eq!(response.status, 403, "{name} {path}");
        }
    }
}

#[test]
#[ignore = "needs curl"]
fn without_users_the_console_is_as_open_as_the_admin_api() {
    let [admin] = free_ports();
    let public = format!("ADMIN, 0.0.0.0:{}", admin.port());
    for (listen, is_open) in [("ADMIN", false), (public.as_str(), true)] {
        let (_node, console) = node(&[("admin_listen", listen)]);
        assert_eq!(console.get("/session").expect(200)["unprotected"], is_open);
        let url = format!("http://{console}/api/services");
        // this address counts as another machine
        let admits =
            |header: &str| curl(&["-f", "--interface", "127.0.0.9", "-H", header, &url]).success;
        assert_eq!(admits("Host: localhost:8002"), is_open);
        for header in [
            "Host: evil.test",
            "Origin: http://evil.test",
            "Sec-Fetch-Site: cross-site",
            "X-Forwarded-For: 192.0.2.1",
        ] {
            assert!(!admits(header), "{header}");
        }
    }
}

fn with_session(console: &Client, session: &str, cookie: &str, path: &str) -> Response {
    let headers = [
        ("X-Troop-Session", session),
        ("Cookie", cookie),
        ("Origin", "https://gateway.test"),
    ];
    console.send("GET", path, &headers, "")
}

#[test]
fn users_sign_in_with_their_token() {
    let (_node, console) = node(&[("password", "first-token")]);
    assert_eq!(
        console.get("/session").expect(200),
        json!({"needs_token": true, "user": null})
    );
    assert_eq!(console.get("/api/services").status, 401);
    let wrong = [("Authorization", "Bearer wrong")];
    assert_eq!(console.send("POST", "/session", &wrong, "").status, 401);
    let right = [("Authorization", "Bearer first-token")];
    let signed_in = console.send("POST", "/session", &right, "");
    assert_eq!(signed_in.expect(200)["user"], "kong_admin");
    let session = signed_in.json()["session"].clone();
    let session = session.as_str().expect("a session");
    let cookie = signed_in.header("set-cookie").expect("a cookie");
    assert!(cookie.contains("; HttpOnly; SameSite=Strict"), "{cookie}");
    assert!(!cookie.contains("first-token"), "{cookie}");
    let cookie = cookie.split(';').next().expect("a value");

    let state = with_session(&console, session, cookie, "/session");
    assert_eq!(state.expect(200)["user"], "kong_admin");
    let services = with_session(&console, session, cookie, "/api/services");
    assert_eq!(services.expect(200)["data"], json!([]));
    for (session, cookie) in [(session, "a=b"), ("x.y", cookie), ("", cookie)] {
        let response = with_session(&console, session, cookie, "/api/services");
        assert_ne!(response.status, 200, "both parts are needed");
    }
}

#[test]
fn wrong_tokens_from_the_same_address_do_not_lock_out_a_session() {
    let (_node, console) = node(&[("password", "first-token")]);
    let right = [("Authorization", "Bearer first-token")];
    let signed_in = console.send("POST", "/session", &right, "");
    let session = signed_in.expect(200)["session"].clone();
    let session = session.as_str().expect("a session");
    let cookie = signed_in.header("set-cookie").expect("a cookie");
    let cookie = cookie.split(';').next().expect("a value");

    // a session doesn't allow more guesses; the count starts again if a minute ends meanwhile
    let guess = [
        ("Authorization", "Bearer wrong"),
        ("X-Troop-Session", session),
        ("Cookie", cookie),
    ];
    assert!((0..50).any(|_| console.send("POST", "/session", &guess, "").status == 429));
    let state = with_session(&console, session, cookie, "/session");
    assert_eq!(state.expect(200)["user"], "kong_admin");
    with_session(&console, session, cookie, "/api/services").expect(200);
    let guess = [("Kong-Admin-Token", "wrong"), ("X-Troop-Session", "x.y")];
    assert!((0..50).any(|_| console.send("GET", "/api/services", &guess, "").status == 429));
}

#[test]
fn signing_in_and_out_is_audited() {
    let (node, console) = node(&[
        ("password", "first-token"),
        ("audit_log", "on"),
        ("audit_log_ignore_methods", "GET"),
    ]);
    let wrong = [("Authorization", "Bearer wrong")];
    console.send("POST", "/session", &wrong, "").expect(401);
    let right = [("Authorization", "Bearer first-token")];
    let signed_in = console.send("POST", "/session", &right, "");
    let session = signed_in.expect(200)["session"].clone();
    let cookie = signed_in.header("set-cookie").expect("a cookie");
    let both = [
        ("X-Troop-Session", session.as_str().expect("a session")),
        ("Cookie", cookie.split(';').next().expect("a value")),
    ];
    assert_eq!(console.send("DELETE", "/session", &both, "").status, 204);
    let mut logged = Vec::new();
    support::wait_for("the entries are saved", || {
        let token = [("Kong-Admin-Token", "first-token")];
        let list = node.admin.send("GET", "/audit/requests", &token, "");
        let list = list.expect(200);
        let entries = list["data"].as_array().into_iter().flatten();
        logged = entries
            .map(|entry| json!([entry["path"], entry["status"], entry["rbac_user_name"]]))
            .collect();
        logged.len() == 3
    });
    for entry in [
        json!(["/session", 401, null]),
        json!(["/session", 200, "kong_admin"]),
        json!(["/session", 204, "kong_admin"]),
    ] {
        assert!(logged.contains(&entry), "{logged:?}");
    }
}

#[test]
fn signing_out_ends_the_session() {
    let (node, console) = node(&[("password", "first-token")]);
    let sign_in = || {
        let token = [("Authorization", "Bearer first-token")];
        let signed_in = console.send("POST", "/session", &token, "");
        let session = signed_in.expect(200)["session"].clone();
        let cookie = signed_in.header("set-cookie").expect("a cookie");
        let cookie = cookie.split(';').next().expect("a value").to_owned();
        (session.as_str().expect("a session").to_owned(), cookie)
    };
    let ((session, cookie), other) = (sign_in(), sign_in());
    let both = [("X-Troop-Session", &*session), ("Cookie", &*cookie)];
    assert_eq!(console.send("DELETE", "/session", &both, "").status, 204);

    let (id, _) = session.split_once('.').expect("an ID");
    let renamed = [&session, &cookie].map(|part| part.replacen(id, "other", 1));
    for [session, cookie] in [[session.clone(), cookie], renamed] {
        let state = with_session(&console, &session, &cookie, "/session");
        assert_eq!(state.expect(200)["user"], Value::Null);
        let headers = [("X-Troop-Session", &*session), ("Cookie", &*cookie)];
        let services = console.send("GET", "/api/services", &headers, "");
        assert_eq!(services.status, 401);
    }
    let state = with_session(&console, &other.0, &other.1, "/session");
    assert_eq!(state.expect(200)["roles"], json!(["super-admin"]));
    let token = [("Kong-Admin-Token", "first-token")];
    let changes = node.admin.send("GET", "/changes", &token, "");
    assert!(!changes.text().contains("session"), "it can't be reverted");
}

#[test]
fn dry_runs_name_the_routes_that_become_public() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "pay", "host": "a"}));
    for name in ["one", "two", "own"] {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        admin.add("/services/pay/routes", route);
    }
    let id = "11111111-1111-4111-8111-111111111111";
    let shared = json!({"id": id, "name": "key-auth"});
    admin.add("/services/pay/plugins", shared);
    admin.add("/routes/own/plugins", json!({"name": "jwt"}));
    admin.add("/consumers", json!({"username": "guest"}));
    let tried = |body: Value| {
        let response = admin.patch(&format!("/plugins/{id}?dry_run=1"), body);
        response.expect(200)["made_public"].clone()
    };
    let anonymous = json!({"config": {"anonymous": "guest"}});
    assert_eq!(tried(json!({"enabled": false})), json!(["one", "two"]));
    assert_eq!(tried(anonymous.clone()), json!(["one", "two"]));
    assert_eq!(tried(json!({"tags": ["a"]})), Value::Null);
    let sometimes = json!({"name": "request-termination", "config": {"trigger": "x-debug"}});
    admin.add("/plugins", sometimes);
    assert_eq!(tried(anonymous.clone()), json!(["one", "two"]));
    let termination = json!({"name": "request-termination"});
    admin.add("/consumers/guest/plugins", termination);
    assert_eq!(tried(anonymous), Value::Null);
}

#[test]
fn a_route_for_preflights_becomes_public_if_they_need_no_credential() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/routes", json!({"name": "all", "paths": ["/all"]}));
    let preflights = json!({"name": "preflights", "paths": ["/"], "methods": ["OPTIONS"]});
    admin.add("/routes", preflights);
    let key = admin.add("/plugins", json!({"name": "key-auth"}));
    let key = format!("/plugins/{}", key["id"].as_str().expect("an ID"));
    let off = json!({"config": {"run_on_preflight": false}});
    let tried = admin.patch(&format!("{key}?dry_run=1"), off.clone());
    assert_eq!(tried.expect(200)["made_public"], json!(["preflights"]));
    let own = json!({"name": "key-auth", "config": off["config"]});
    let tried = admin.post("/routes/all/plugins?dry_run=1", own).expect(200);
    assert_eq!(tried["lifted_restrictions"], json!(["key-auth"]));
    let jwt = json!({"name": "jwt", "config": off["config"]});
    let swap = json!({"requests": [{"method": "DELETE", "path": key},
        {"method": "POST", "path": "/plugins", "body": jwt}]});
    let tried = admin.post("/batch?dry_run=1", swap).expect(200);
    assert_eq!(tried["lifted_restrictions"], json!(["key-auth"]));
    admin.patch(&key, off).expect(200);
    let access = &details(admin, "/routes/preflights?details=1")["access"];
    assert_eq!(access["public"], true);
}

#[test]
fn an_acl_that_rejects_the_anonymous_consumer_protects_a_route() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/routes", json!({"name": "r", "paths": ["/"]}));
    admin.add("/consumers", json!({"username": "guest"}));
    admin.add("/consumer_groups", json!({"name": "staff"}));
    let key = json!({"name": "key-auth", "config": {"anonymous": "guest"}});
    admin.add("/plugins", key);
    let config = json!({"allow": ["staff"], "include_consumer_groups": true});
    let acl = admin.add("/plugins", json!({"name": "acl", "config": config}));
    let access = &details(admin, "/routes/r?details=1")["access"];
    assert_eq!(access["public"], false);
    let id = acl["id"].as_str().expect("an ID");
    let staff = json!({"group": "staff"});
    for tried in [
        admin.delete(&format!("/plugins/{id}?dry_run=1")),
        admin.post("/consumers/guest/acls?dry_run=1", staff.clone()),
        admin.post("/consumers/guest/consumer_groups?dry_run=1", staff),
    ] {
        assert_eq!(tried.expect(200)["made_public"], json!(["r"]));
    }
    let renamed = admin.patch("/consumers/guest?dry_run=1", json!({"username": "gast"}));
    assert_eq!(renamed.expect(200)["made_public"], Value::Null);
}

#[test]
fn an_acl_without_authentication_closes_a_route() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/routes", json!({"name": "r", "paths": ["/"]}));
    let acl = json!({"name": "acl", "config": {"allow": ["gold"]}});
    let [key, acl] = [json!({"name": "key-auth"}), acl].map(|plugin| {
        let id = admin.add("/plugins", plugin)["id"].clone();
        format!("/plugins/{}", id.as_str().expect("an ID"))
    });
    let tried = admin.delete(&format!("{key}?dry_run=1")).expect(200);
    assert_eq!(tried["made_public"], Value::Null);
    assert_eq!(tried["made_closed"], json!(["r"]));
    admin.delete(&key).expect(204);
    let access = details(admin, "/routes/r?details=1")["access"].clone();
    let summary = "closed, no authentication plugin; allow: gold";
    assert_eq!(access, json!({"public": false, "summary": summary}));
    let tried = admin.delete(&format!("{acl}?dry_run=1")).expect(200);
    assert_eq!(tried["made_public"], json!(["r"]));
}

#[test]
fn an_acl_closes_a_route_whose_login_provides_no_consumer() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/routes", json!({"name": "r", "paths": ["/"]}));
    let login = json!({"issuer": "https://i.test", "auth_methods": ["bearer"]});
    node.add_plugin("openid-connect", login);
    let acl = json!({"name": "acl", "config": {"allow": ["gold"]}});
    let tried = admin.post("/plugins?dry_run=1", acl.clone()).expect(200);
    assert_eq!(tried["made_closed"], json!(["r"]));
    admin.add("/plugins", acl);
    let access = details(admin, "/routes/r?details=1")["access"].clone();
    let summary = "closed, no plugin provides a consumer or groups; allow: gold";
    assert_eq!(access["summary"], summary);
}

#[test]
fn a_dry_run_says_if_a_public_route_takes_over_from_a_protected_one() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "host": "a.test"}));
    for (name, path) in [
        ("shop", "/shop"),
        ("staff", "/shop/staff"),
        ("apart", "/apart"),
    ] {
        admin.add("/services/s/routes", json!({"name": name, "paths": [path]}));
    }
    for name in ["staff", "apart"] {
        admin.add(
            &format!("/routes/{name}/plugins"),
            json!({"name": "key-auth"}),
        );
    }
    for tried in [
        admin.delete("/routes/staff?dry_run=1"),
        admin.patch("/routes/staff?dry_run=1", json!({"methods": ["GET"]})),
        admin.patch("/routes/shop?dry_run=1", json!({"methods": ["GET"]})),
    ] {
        assert_eq!(
            tried.expect(200)["bypassed"],
            json!([{"route": "staff", "through": "shop"}])
        );
    }
    for tried in [
        admin.delete("/routes/apart?dry_run=1"),
        admin.patch("/routes/staff?dry_run=1", json!({"tags": ["a"]})),
    ] {
        assert_eq!(tried.expect(200)["bypassed"], Value::Null);
    }
}

#[test]
fn a_dry_run_tries_examples_of_regular_expressions() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "host": "a.test"}));
    admin.add(
        "/services/s/routes",
        json!({"name": "pay", "paths": ["/pay"]}),
    );
    admin.add("/routes/pay/plugins", json!({"name": "key-auth"}));
    for (path, bypasses) in [
        (r"~/pay/\d+", true),
        (r"~/(pay|buy)/(?<id>[^/]{3})$", true),
        (r"~/other/\d+", false),
    ] {
        let tried = admin.post("/services/s/routes?dry_run=1", json!({"paths": [path]}));
        assert_eq!(tried.expect(200)["bypassed"].is_array(), bypasses, "{path}");
    }
}

#[test]
fn a_dry_run_says_if_a_restriction_is_loosened() {
    let (node, _) = node(&[]);
    let config = json!({"allow": ["10.0.0.0/8", "::1"], "deny": ["10.0.0.1"]});
    let plugin = json!({"name": "ip-restriction", "instance_name": "office", "config": config});
    node.admin.add("/plugins", plugin);
    for (config, loosens) in [
        (json!({"allow": ["10.0.0.0/8", "0.0.0.0/0"]}), true),
        (json!({"allow": null}), true),
        (json!({"deny": null}), true),
        (json!({"allow": ["::1"]}), false),
        (json!({"deny": ["10.0.0.1", "10.0.0.2"]}), false),
        (json!({"message": "No"}), false),
    ] {
        let change = json!({"config": config});
        let tried = node
            .admin
            .patch("/plugins/office?dry_run=1", change)
            .expect(200);
        assert_eq!(tried["lifted_restrictions"].is_array(), loosens, "{config}");
    }
}

#[test]
fn a_dry_run_says_if_requests_get_around_a_restriction() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "host": "a.test"}));
    let route = |name: &str, path: &str| json!({"name": name, "paths": [path]});
    admin.add("/services/s/routes", route("all", "/"));
    admin.add("/services/s/routes", route("office", "/office"));
    admin.add("/routes", route("blocked", "/blocked"));
    let restriction = |network| json!({"name": "ip-restriction", "config": {"allow": [network]}});
    admin.add("/services/s/plugins", restriction("10.0.0.0/8"));
    admin.add("/routes/office/plugins", restriction("10.1.0.0/16"));
    admin.add(
        "/routes/blocked/plugins",
        json!({"name": "request-termination"}),
    );
    let with_host = json!({"name": "new", "hosts": ["a.test"]});
    let with_host = admin.post("/services/s/routes?dry_run=1", with_host);
    let replaced = admin.post("/routes/all/plugins?dry_run=1", restriction("0.0.0.0/0"));
    assert_eq!(
        replaced.expect(200)["lifted_restrictions"],
        json!(["ip-restriction"])
    );
    let narrower = admin.post("/services/s/routes?dry_run=1", route("new", "/office/a"));
    for (tried, from, to) in [
        (admin.delete("/routes/office?dry_run=1"), "office", "all"),
        (admin.delete("/routes/blocked?dry_run=1"), "blocked", "all"),
        (narrower, "office", "new"),
        (with_host, "office", "new"),
    ] {
        assert_eq!(
            tried.expect(200)["bypassed"],
            json!([{"route": from, "through": to}])
        );
    }
    let moved = admin.patch("/routes/all?dry_run=1", json!({"service": null}));
    assert_eq!(
        moved.expect(200)["lifted_restrictions"],
        json!(["ip-restriction"])
    );
}

fn details(admin: &Client, path: &str) -> Value {
    admin.get(path).expect(200)["details"].clone()
}

#[test]
fn lists_have_details() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/upstreams", json!({"name": "pool"}));
    admin.add("/upstreams/pool/targets", json!({"target": "127.0.0.1:9"}));
    admin.add("/services", json!({"name": "pay", "host": "pool"}));
    admin.add(
        "/services/pay/routes",
        json!({"name": "open", "paths": ["/"]}),
    );
    let closed = json!({"name": "closed", "paths": ["/closed"]});
    admin.add("/services/pay/routes", closed);
    admin.add("/routes/closed/plugins", json!({"name": "key-auth"}));
    let limit = json!({"name": "rate-limiting", "config": {"minute": 5}});
    admin.add("/routes/closed/plugins", limit);

    assert_eq!(
        details(admin, "/routes/closed?details=1"),
        json!({"plugins": ["key-auth", "rate-limiting"], "rate_limit": "5/min per consumer",
            "rate_limits": [{"summary": "5/min per consumer", "per_node": true}],
            "access": {"public": false, "summary": "API key"}})
    );
    assert_eq!(
        details(admin, "/routes/open?details=1")["access"]["public"],
        true
    );
    assert!(details(admin, "/routes/open").is_null());
    let pool = details(admin, "/upstreams/pool?details=1");
    assert_eq!(
        (&pool["targets"], &pool["checks"]),
        (&json!(1), &json!(false))
    );
    let list = admin
        .get("/services/pay/routes?details=1&total=1")
        .expect(200);
    assert_eq!(list["total"], 2);
    assert!(list["data"][0]["details"].is_object());
    let counted = admin.get("/services/pay/routes?total=only").expect(200);
    assert_eq!(counted, json!({"data": [], "next": null, "total": 2}));
}

#[test]
fn a_dry_run_lists_the_references_that_it_breaks() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/upstreams", json!({"name": "pool"}));
    let name = "route-transformer-advanced";
    let plugin = admin.add(
        "/plugins",
        json!({"name": name, "config": {"host": "pool"}}),
    );
    let renamed = admin.patch("/upstreams/pool?dry_run=1", json!({"name": "other"}));
    let expected = json!([{"plugin": {"id": plugin["id"], "name": name}, "field": "config.host",
        "entity": "upstreams", "value": "pool", "label": format!("plugin '{name}'")}]);
    assert_eq!(renamed.expect(200)["broken_references"], expected);

    let guest = admin.add("/consumers", json!({"username": "guest"}));
    admin.add(
        "/plugins",
        json!({"name": "key-auth", "config": {"anonymous": guest["id"]}}),
    );
    let renamed = admin.patch("/consumers/guest?dry_run=1", json!({"username": "visitor"}));
    assert_eq!(renamed.expect(200)["broken_references"], Value::Null);
    let deleted = admin.delete("/consumers/guest?dry_run=1").expect(200);
    assert_eq!(deleted["broken_references"][0]["field"], "config.anonymous");
}

#[test]
fn the_changes_of_a_service_can_include_the_plugins_of_its_routes() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    let service = admin.add("/services", json!({"name": "s", "host": "a.test"}));
    admin.add("/services/s/routes", json!({"name": "r", "paths": ["/"]}));
    admin.add("/routes/r/plugins", json!({"name": "cors"}));
    let path = format!("/changes?parent={}", service["id"].as_str().expect("an ID"));
    assert!(!admin.get(&path).text().contains("cors"));
    assert!(
        admin
            .get(&format!("{path}&with_routes=1"))
            .text()
            .contains("cors")
    );
}

#[test]
fn changes_of_global_plugins_and_targets_can_count_for_a_route() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "host": "own"}));
    let route = admin.add("/services/s/routes", json!({"paths": ["/"]}));
    for name in ["own", "other"] {
        admin.add("/upstreams", json!({"name": name}));
        let target = json!({"target": format!("{name}.test:80")});
        admin.add(&format!("/upstreams/{name}/targets"), target);
    }
    admin.add("/plugins", json!({"name": "cors"}));
    let path = format!("/changes?parent={}", route["id"].as_str().expect("an ID"));
    for (query, expected) in [("", [false; 3]), ("&with_shared=1", [true, true, false])] {
        let text = admin.get(&format!("{path}{query}")).text();
        assert_eq!(
            ["cors", "own.test", "other.test"].map(|name| text.contains(name)),
            expected
        );
    }
}

#[test]
fn the_last_anonymous_consumer_decides_whether_a_route_is_public() {
    let (node, _) = node(&[]);
    let admin = &node.admin;
    for name in ["guest", "blocked"] {
        admin.add("/consumers", json!({"username": name}));
    }
    admin.add(
        "/consumers/blocked/plugins",
        json!({"name": "request-termination"}),
    );
    let access = |name: &str, first: Value, last: &str| {
        admin.add("/routes", json!({"name": name, "paths": ["/"]}));
        let path = format!("/routes/{name}/plugins");
        admin.add(&path, json!({"name": "key-auth", "config": first}));
        admin.add(
            &path,
            json!({"name": "basic-auth", "config": {"anonymous": last}}),
        );
        details(admin, &format!("/routes/{name}?details=1"))["access"].clone()
    };
    assert_eq!(
        access("a", json!({"anonymous": "blocked"}), "guest")["public"],
        true
    );
    assert_eq!(
        access("b", json!({"anonymous": "guest"}), "blocked")["public"],
        false
    );
    let function = json!({"function_name": "f", "aws_region": "eu-west-1"});
    let function = json!({"name": "aws-lambda", "config": function});
    let tried = admin.post("/routes/b/plugins?dry_run=1", function.clone());
    assert_eq!(tried.expect(200)["made_public"], Value::Null);
    admin.add("/routes/b/plugins", function);
    // The termination still keeps the anonymous consumer from the function.
    assert_eq!(
        details(admin, "/routes/b?details=1")["access"]["public"],
        false
    );
    let preflight = access("c", json!({"run_on_preflight": false}), "guest");
    assert_eq!(preflight["summary"], "API key, except for OPTIONS");
    assert_eq!(preflight["public"], false);
    let only_options = json!({"methods": ["OPTIONS"]});
    admin.patch("/routes/c", only_options).expect(200);
    let route = details(admin, "/routes/c?details=1");
    assert_eq!(route["access"]["public"], true);

    let plugin = admin.add("/plugins", json!({"name": "jwt"}));
    let path = format!(
        "/plugins/{}?dry_run=1",
        plugin["id"].as_str().expect("an ID")
    );
    let tried = admin.patch(&path, json!({"config": {"run_on_preflight": false}}));
    assert_eq!(tried.expect(200)["lifted_restrictions"], json!(["jwt"]));
}

#[test]
fn a_revert_names_the_routes_that_it_makes_public() {
    let (node, _) = node(&[]);
    node.admin
        .add("/routes", json!({"name": "shop", "paths": ["/"]}));
    let folder = support::Folder::create();
    let file = folder.write(
        "key.yml",
        "_format_version: '3.0'\nplugins: [{name: key-auth}]",
    );
    assert!(node.run(&["config", "db_import", &file]).success);
    let done = node.run(&["undo", "--force"]);
    assert!(
        done.success && done.stderr.contains("routes public: shop"),
        "{}",
        done.stderr
    );
}

#[test]
fn routes_without_a_name_are_called_by_their_paths() {
    let node = Node::start(&[]);
    let route = node
        .admin
        .add("/routes", json!({"paths": ["/pay"], "methods": ["GET"]}));
    let plugin = json!({"name": "key-auth", "instance_name": "p", "route": {"id": route["id"]}});
    node.admin.add("/plugins", plugin);
    let tried = node.admin.delete("/plugins/p?dry_run=1").expect(200);
    assert_eq!(tried["made_public"], json!(["GET /pay"]));
    let changes = node.admin.get("/changes").expect(200).to_string();
    for summary in ["Route GET /pay created", "on route GET /pay created"] {
        assert!(changes.contains(summary), "{changes}");
    }
}

#[test]
fn disabling_a_service_can_bypass_its_routes() {
    let node = Node::start(&[]);
    for (name, path) in [("open", "/api"), ("admin", "/api/admin")] {
        node.admin
            .add("/services", json!({"name": name, "url": "http://a.test"}));
        let route = json!({"name": name, "paths": [path], "strip_path": false});
        node.admin.add(&format!("/services/{name}/routes"), route);
    }
    node.admin
        .add("/routes/admin/plugins", json!({"name": "key-auth"}));
    let tried = node
        .admin
        .patch("/services/admin?dry_run=1", json!({"enabled": false}));
    assert_eq!(
        tried.expect(200)["bypassed"],
        json!([{"route": "admin", "through": "open"}])
    );
}

#[test]
fn only_signed_in_callers_learn_which_node_has_responded() {
    let (_node, console) = node(&[("password", "first-token")]);
    for path in ["/", "/session", "/api/", "/api/status"] {
        assert_eq!(console.get(path).header("x-troop-console"), Some("1"));
    }
    let token = [("Authorization", "Bearer first-token")];
    let signed_in = console.send("POST", "/session", &token, "");
    let body = signed_in.expect(200);
    let session = body["session"].as_str().expect("a session");
    let cookie = signed_in.header("set-cookie").expect("a cookie");
    let cookie = cookie.split(';').next().expect("a value");
    let root = with_session(&console, session, cookie, "/api/");
    let marker = root.header("x-troop-console").expect("a marker");
    assert_eq!(root.expect(200)["node_id"], marker);
}

#[test]
fn unknown_filters_are_rejected() {
    let node = Node::start(&[]);
    for path in [
        "/alerts?rout=a",
        "/requests?rout=a",
        "/changes?rout=a",
        "/series?of=all&rout=a",
    ] {
        let error = node.admin.get(path).expect(400).to_string();
        assert!(error.contains("rout: unknown parameter"), "{error}");
    }
}

#[test]
fn filters_that_cannot_work_are_rejected() {
    let node = Node::start(&[]);
    for (path, expected) in [
        (
            "/requests?status=500&status=502",
            "status: expected one value",
        ),
        ("/changes?source=dek", "source: expected one of `admin_api`"),
        ("/services?where=enabled=ture", "'enabled' is true or false"),
        ("/services?where=retries=many", "'retries' is a number"),
        ("/upstreams?where=healthchecks.threshold=a", "is a number"),
        ("/routes?where=service.name!=pay", "use service.id"),
        ("/routes?where=service!=pay", "'service' is an ID"),
        ("/upstreams?sort=healthchecks.activ", "has no field 'activ'"),
    ] {
        let error = node.admin.get(path).expect(400).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn all_entities_of_a_large_change_are_searched() {
    let node = Node::start(&[]);
    let route = node.admin.add("/routes", json!({"paths": ["/"]}));
    let id = route["id"].as_str().expect("an ID");
    let post = |path: &str, body| json!({"method": "POST", "path": path, "body": body});
    let consumers = (0..1_100).map(|n| post("/consumers", json!({"username": format!("c{n}")})));
    let plugin = post(&format!("/routes/{id}/plugins"), json!({"name": "cors"}));
    let batch = json!({"requests": Vec::from_iter(consumers.chain([plugin]))});
    node.admin.post("/batch", batch).expect(200);
    for filter in ["q=cors", "q=c0+cors", &format!("parent={id}")] {
        let found = node.admin.get(&format!("/changes?{filter}")).expect(200);
        assert_eq!(found["data"].as_array().map(Vec::len), Some(1), "{filter}");
    }
}

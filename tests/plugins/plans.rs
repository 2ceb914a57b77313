//! Plans, bills and suspensions on one node.

use std::net::TcpListener;

use serde_json::{Value, json};
use support::{Folder, JSON, Node, Request, Response, Upstream, wait_for};

fn with_status(status: u16) -> Response {
    Response {
        status,
        ..Response::default()
    }
}

/// Responds with the status in the path, or like an MCP server.
fn respond(request: &Request) -> Response {
    let Ok(message) = serde_json::from_slice::<Value>(&request.body) else {
        let path = request.path.split('?').next().unwrap_or_default();
        return with_status(path[1..].parse().unwrap_or(200));
    };

    let (id, mut body) = (&message["id"], json!({"jsonrpc": "2.0"}));
    body["id"] = id.clone();
    match message["params"]["name"].as_str() {
        Some("broken") => body["error"] = json!({"code": -32603, "message": "broken"}),
        _ => body["result"] = json!({"content": [], "tools": []}),
    }
    Response::ok(body.to_string()).with("Content-Type", "application/json")
}

struct Shop {
    node: Node,
    upstream: Upstream,
}

impl Shop {
    /// The customer `anna` has the plan `pro`, with 10 requests a year.
    fn open() -> Self {
        let (upstream, node) = (Upstream::respond(respond), Node::start(&[]));
        for name in ["v1", "v2", "tools"] {
            let service = json!({"name": name, "url": upstream.url()});
            node.admin.add("/services", service);
            let route = json!({"name": name, "paths": [format!("/{name}")]});
            node.admin.add(&format!("/services/{name}/routes"), route);
        }
        node.add_plugin("key-auth", json!({}));
        node.add_plugin("usage", json!({}));
        let tools = json!([{"name": "export", "cost": 4}, {"name": "ping", "cost": 0}]);
        let config = json!({"mode": "passthrough-listener", "tools": tools});
        let mcp = json!({"name": "ai-mcp-proxy", "config": config});
        node.admin.add("/routes/tools/plugins", mcp);

        for (plan, limit) in [("free", 2), ("pro", 10)] {
            node.admin.add("/consumer_groups", json!({"name": plan}));
            let config = json!({"quota": "api", "policy": "cluster", "year": limit,
                "uncounted_statuses": ["5xx"]});
            let plugin = json!({"name": "rate-limiting", "config": config});
            (node.admin).add(&format!("/consumer_groups/{plan}/plugins"), plugin);
        }

        let shop = Self { node, upstream };
        shop.add_customer("anna", "anna");
        shop
    }

    fn add_customer(&self, name: &str, key: &str) {
        let admin = &self.node.admin;
        let id = admin.add("/consumers", json!({"username": name}))["id"].take();
        let path = format!("/consumers/{}/key-auth", id.as_str().expect("an ID"));
        admin.add(&path, json!({"key": key}));
        admin.add("/consumer_groups/pro/consumers", json!({"consumer": id}));
    }

    fn get(&self, path: &str) -> Response {
        self.node.proxy.get(&format!("{path}?apikey=anna"))
    }

    fn send(&self, method: &str, tool: &str) -> Response {
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": {"name": tool}});
        (self.node.proxy).send("POST", "/tools?apikey=anna", JSON, body.to_string())
    }

    /// Some costs are only returned after their response.
    #[track_caller]
    fn expect_used(&self, used: u32) {
        wait_for(&format!("{used} are used"), || {
            let quotas = self.node.admin.get("/consumers/anna/quotas").expect(200);
            quotas["data"][0]["used"] == f64::from(used)
        });
    }

    fn move_to_free(&self) {
        let admin = &self.node.admin;
        admin.add(
            "/consumer_groups/free/consumers",
            json!({"consumer": "anna"}),
        );
        let removed = admin.delete("/consumer_groups/pro/consumers/anna");
        assert_eq!(removed.status, 204);
    }

    /// Waits for a report with these lines, without the columns of IDs, models and days.
    #[track_caller]
    fn expect_report(&self, query: &str, columns: &[usize], expected: &[&str]) {
        wait_for(&format!("the report is {expected:?}"), || {
            let csv = self.node.admin.get(&format!("/usage?format=csv&{query}"));
            let text = csv.text();
            let rows = text.lines().skip(1).map(|line| {
                let cells = Vec::from_iter(line.split(','));
                Vec::from_iter(columns.iter().map(|at| cells[*at])).join(" ")
            });
            rows.eq(expected.iter().copied())
        });
    }
}

#[test]
fn one_quota_covers_services_and_tools_and_stays_used_in_another_plan() {
    let shop = Shop::open();
    assert_eq!(["/v1", "/v2"].map(|path| shop.get(path).status), [200; 2]);
    for (method, tool) in [
        ("tools/list", ""),
        ("tools/call", "export"),
        ("tools/call", "ping"),
        ("tools/call", "broken"),
        ("tools/call", "search"),
    ] {
        assert_eq!(shop.send(method, tool).status, 200);
    }
    shop.expect_used(7);

    let refused = shop.send("tools/call", "export");
    assert!(refused.header("Retry-After").is_some());
    let result = refused.expect(200)["result"].take();
    assert_eq!(result["isError"], true);
    assert!(
        result.to_string().contains("limit of 10 per year"),
        "{result}"
    );

    shop.move_to_free();
    assert_eq!(shop.get("/v1").status, 429);
    assert!(shop.send("tools/list", "").expect(200)["result"]["tools"].is_array());

    let free = json!({"tags": ["troop:no_quota"]});
    shop.node.admin.patch("/services/v2", free).expect(200);
    assert_eq!(shop.get("/v2").status, 200);
    shop.expect_used(7);

    let by_group = ["free 2 0", "pro 6 3"];
    shop.expect_report("by=group", &[0, 1, 2], &by_group);
    let by_tool = ["export served 1", "export rejected 1"];
    shop.expect_report("by=tool,outcome&tool=export", &[0, 1, 3], &by_tool);
}

#[test]
fn a_changed_limit_or_a_reset_applies_to_the_next_request() {
    let shop = Shop::open();
    let admin = &shop.node.admin;
    let plan = admin.get("/consumer_groups/pro/plugins").expect(200)["data"][0]["id"].take();
    let plan = format!("/plugins/{}", plan.as_str().expect("an ID"));
    let set_limit = |limit: u32| {
        admin
            .patch(&plan, json!({"config": {"year": limit}}))
            .expect(200)
    };
    let expect = |status: u16, remaining: &str| {
        let response = shop.get("/v1");
        let found = (response.status, response.header("RateLimit-Remaining"));
        assert_eq!(found, (status, Some(remaining)));
    };

    expect(200, "9");
    expect(200, "8");
    set_limit(1);
    expect(429, "0");
    set_limit(5);
    expect(200, "2");

    assert!(shop.node.run(&["quotas", "anna", "--reset"]).success);
    expect(200, "4");
    shop.expect_used(1);
    shop.expect_report("by=consumer", &[0, 3], &["anna 4"]);
}

#[test]
fn a_team_only_sees_the_usage_of_its_services() {
    let shop = Shop::open();
    assert_eq!(
        ["/v1", "/v2", "/v2"].map(|path| shop.get(path).status),
        [200; 3]
    );
    shop.expect_report("by=route", &[0, 2], &["v1 1", "v2 2"]);

    let admin = &shop.node.admin;
    admin
        .patch("/services/v1", json!({"tags": ["team"]}))
        .expect(200);
    admin.add("/rbac/roles", json!({"name": "team"}));
    admin.add(
        "/rbac/roles/team/endpoints",
        json!({"endpoint": "*", "actions": "*"}),
    );
    let tag = json!({"entity_type": "team_tag", "entity_id": "team", "actions": "*"});
    admin.add("/rbac/roles/team/entities", tag);
    let root = admin.add(
        "/rbac/users",
        json!({"name": "root", "roles": "super-admin"}),
    );
    let send = |user: &Value, method: &str, path: &str, body: String| {
        let token = user["user_token"].as_str().expect("a token");
        admin.send(method, path, &[JSON[0], ("Kong-Admin-Token", token)], body)
    };
    let member = json!({"name": "member", "roles": "team"}).to_string();
    let member = send(&root, "POST", "/rbac/users", member).expect(201);

    let read = |path: &str| send(&member, "GET", path, String::new());
    let report = read("/usage?by=consumer,group,service,route").expect(200);
    assert_eq!(report["total"]["requests"], 1);
    for hidden in [r#""v2""#, r#""anna""#, r#""pro""#] {
        assert!(!report.to_string().contains(hidden), "{report}");
    }
    assert_eq!(read("/usage?service=v2").status, 404);
    assert_eq!(read("/usage/backup").status, 403);
}

#[test]
fn a_listener_charges_each_call_once_wherever_the_plan_is() {
    let shop = Shop::open();
    let admin = &shop.node.admin;
    let tool = json!({"name": "report", "description": "A report", "path": "/200", "cost": 3});
    let source = json!({"name": "ai-mcp-proxy", "tags": ["shop"],
        "config": {"mode": "conversion-only", "tools": [tool]}});
    admin.add("/routes/v1/plugins", source);
    admin.add("/routes", json!({"name": "mcp", "paths": ["/mcp"]}));
    let config = json!({"mode": "listener", "server": {"tag": "shop"}});
    let listener = json!({"name": "ai-mcp-proxy", "config": config});
    admin.add("/routes/mcp/plugins", listener);

    let call = || {
        let params = json!({"name": "report"});
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
        let response = (shop.node.proxy).send("POST", "/mcp?apikey=anna", JSON, body.to_string());
        assert_eq!(response.expect(200)["result"]["isError"], false);
    };
    call();
    assert_eq!(shop.get("/v1").status, 200);
    shop.expect_used(4);

    let plan = admin.get("/consumer_groups/pro/plugins").expect(200)["data"][0]["id"].take();
    let service = admin.get("/services/v1").expect(200)["id"].take();
    let path = format!("/plugins/{}", plan.as_str().expect("an ID"));
    (admin.patch(&path, json!({"service": {"id": service}}))).expect(200);
    call();
    shop.expect_used(7);
    shop.expect_report("by=route", &[0, 2, 3], &["mcp 2 2", "v1 1 0"]);
}

#[test]
fn a_rest_tool_whose_service_fails_is_not_paid_for() {
    let shop = Shop::open();
    let admin = &shop.node.admin;
    let tool =
        |status: &str| json!({"name": status, "description": "A", "path": format!("/{status}")});
    let config = json!({"mode": "conversion-listener", "tools": [tool("200"), tool("500")]});
    admin.add(
        "/routes/v1/plugins",
        json!({"name": "ai-mcp-proxy", "config": config}),
    );

    for (name, is_error) in [("500", true), ("200", false)] {
        let params = json!({"name": name});
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
        let response = (shop.node.proxy).send("POST", "/v1?apikey=anna", JSON, body.to_string());
        assert_eq!(response.expect(200)["result"]["isError"], is_error);
    }
    shop.expect_report("by=tool,outcome", &[0, 1], &["200 served", "500 failed"]);
    shop.expect_used(1);
}

#[test]
fn a_request_that_times_out_at_the_service_counts_in_an_ordinary_quota() {
    let (shop, silent) = (
        Shop::open(),
        TcpListener::bind("127.0.0.1:0").expect("a port"),
    );
    let (admin, port) = (
        &shop.node.admin,
        silent.local_addr().expect("an address").port(),
    );
    admin
        .patch(
            "/services/v1",
            json!({"port": port, "read_timeout": 50, "retries": 0}),
        )
        .expect(200);
    assert_eq!(
        admin.delete("/consumer_groups/pro/consumers/anna").status,
        204
    );
    shop.node.add_plugin("rate-limiting", json!({"year": 1}));
    assert_eq!([(); 2].map(|()| shop.get("/v1").status), [504, 429]);
}

#[test]
fn customers_only_pay_for_what_was_served() {
    let shop = Shop::open();
    let retired = json!({"name": "request-termination", "config": {"status_code": 410}});
    shop.node.admin.add("/routes/v1/plugins", retired);
    let statuses = ["/v1", "/v2/500", "/v2/404", "/v2"].map(|path| shop.get(path).status);
    assert_eq!(statuses, [410, 500, 404, 200]);
    shop.expect_used(2);

    let (admin, message) = (&shop.node.admin, "Pay at https://shop.test/, 100% due");
    admin
        .patch("/consumers/anna", json!({"tags": ["eu"]}))
        .expect(200);
    let suspension = admin.put("/consumers/anna/suspension", json!({"message": message}));
    assert_eq!(suspension.status, 204);
    assert_eq!(shop.get("/v2").expect(403)["message"], message);
    let retagged = admin.patch("/consumers/anna", json!({"tags": ["vip"]}));
    assert_eq!(retagged.status, 409);
    let access = admin.get("/consumers/anna/access").expect(200);
    assert_eq!(access["data"][0]["reason"], "suspended");
    assert_eq!(admin.delete("/consumers/anna/suspension").status, 204);
    assert_eq!(
        admin.get("/consumers/anna").expect(200)["tags"],
        json!(["eu"])
    );
    assert_eq!(shop.get("/v2").header("RateLimit-Remaining"), Some("7"));

    assert!(!shop.node.run(&["quotas", "anna", "--credit", "4"]).success);
    let credited = shop.node.run(&["quotas", "anna", "--credit", "2"]);
    assert!(credited.stdout.contains("1 of 10 per year"), "{credited:?}");

    assert_eq!(shop.upstream.count(), 4);
    let outcomes = ["served 3", "failed 1", "rejected 2"];
    shop.expect_report("by=outcome", &[0, 1], &outcomes);
}

#[test]
fn a_customer_without_quota_sees_their_own_usage_and_nobody_elses() {
    let shop = Shop::open();
    shop.add_customer("bob", "bob");
    let admin = &shop.node.admin;
    admin.add("/routes", json!({"name": "mine", "paths": ["/mine"]}));
    admin.add("/routes/mine/plugins", json!({"name": "usage-page"}));
    shop.move_to_free();
    assert_eq!([(); 3].map(|()| shop.get("/v1").status), [200, 200, 429]);

    let page = shop.get("/mine").expect(200);
    assert_eq!(
        (&page["consumer"], &page["groups"]),
        (&json!("anna"), &json!(["free"]))
    );
    assert_eq!(page["quotas"].as_array().map(Vec::len), Some(1));
    assert_eq!(page["quotas"][0]["remaining"], 0);
    let other = shop.node.proxy.get("/mine?apikey=bob").expect(200);
    assert_eq!(other["quotas"][0]["remaining"], 10);
    assert_eq!(shop.node.proxy.get("/mine").status, 401);
    shop.expect_report("by=consumer", &[0, 3], &["anna 2"]);
}

#[test]
fn a_bill_has_deleted_customers_and_no_formulas() {
    let shop = Shop::open();
    shop.add_customer("=1+1", "formula");
    assert!(shop.node.proxy.is_ok("/v1?apikey=formula"));
    assert_eq!(shop.get("/v1").status, 200);
    assert_eq!(shop.node.admin.delete("/consumers/anna").status, 204);
    shop.expect_report("by=consumer", &[0, 3], &["'=1+1 1", "anna 1"]);

    for query in [
        "month=1999-01",
        "month=2027-13",
        "by=plan",
        "from=2190-01-01",
        "mnoth=1",
    ] {
        assert_eq!(shop.node.admin.get(&format!("/usage?{query}")).status, 400);
    }
}

#[test]
fn a_backup_restores_bills_and_quotas_once() {
    let (shop, folder) = (Shop::open(), Folder::create());
    assert_eq!([(); 3].map(|()| shop.get("/v1").status), [200; 3]);
    shop.expect_report("by=consumer", &[0, 3], &["anna 3"]);
    let file = folder.path("backup.yml");
    assert!(shop.node.run(&["config", "db_export", &file]).success);

    let node = Node::start(&[]);
    let restored = Shop { node, ..shop };
    let early = restored
        .node
        .run(&["usage", "--restore", &format!("{file}.usage")]);
    assert!(
        early.stderr.contains("import the configuration first"),
        "{early:?}"
    );
    for _ in 0..2 {
        let import = restored.node.run(&["config", "db_import", &file]);
        assert!(import.success, "{import:?}");
    }

    assert_eq!(restored.get("/v1").header("RateLimit-Remaining"), Some("6"));
    restored.expect_report("by=consumer", &[0, 3], &["anna 4"]);
}

#[test]
fn a_change_of_group_keeps_the_count_of_an_mcp_limit_and_logs_show_the_refusal() {
    let (shop, folder) = (Shop::open(), Folder::create());
    let limits = [("pro", 2), ("free", 1)].map(|(group, limit)| {
        json!({"consumer_group": group, "limit": limit, "window_size": 31_536_000,
            "identifier": "consumer"})
    });
    let admin = &shop.node.admin;
    let id = admin.get("/routes/tools/plugins").expect(200)["data"][0]["id"].take();
    let change = json!({"config": {"rate_limiting": {"limits": limits}}});
    (admin.patch(&format!("/plugins/{}", id.as_str().expect("an ID")), change)).expect(200);

    assert!(shop.send("tools/call", "ping").expect(200)["result"]["isError"].is_null());
    shop.move_to_free();
    let log = folder.path("log");
    shop.node.add_plugin("file-log", json!({"path": log}));
    assert_eq!(
        shop.send("tools/call", "ping").expect(200)["result"]["isError"],
        true
    );
    wait_for("the log has the refusal", || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        serde_json::from_str::<Value>(&text).is_ok_and(|it| it["response"]["status"] == 429)
    });
}

#[test]
fn a_redirect_to_the_address_of_the_service_becomes_a_path_of_the_route() {
    let upstream = Upstream::respond(|request| {
        let own = format!("http://{}", request.header("Host").unwrap_or_default());
        let origin = request.header("Origin-To-Name").unwrap_or(&own);
        with_status(307).with("Location", &format!("{origin}/app/items/?page=2"))
    });
    let node = Node::start(&[]);
    let service =
        json!({"name": "app", "url": format!("{}/app", upstream.url().trim_end_matches('/'))});
    node.admin.add("/services", service);
    (node.admin).add(
        "/services/app/routes",
        json!({"name": "api", "paths": ["/api"]}),
    );
    let location = |headers: &[(&str, &str)]| {
        let response = node.proxy.send("GET", "/api/items", headers, "");
        response.header("Location").expect("a redirect").to_owned()
    };

    assert_eq!(location(&[]), "/api/items/?page=2");
    let elsewhere = location(&[("Origin-To-Name", "https://login.test")]);
    assert_eq!(elsewhere, "https://login.test/app/items/?page=2");
    let exact = json!({"paths": ["~/exact$"]});
    node.admin.add("/services/app/routes", exact);
    let without_route = node.proxy.get("/exact");
    assert!(
        without_route
            .header("Location")
            .is_some_and(|it| it.starts_with("http://"))
    );

    let tags = json!({"tags": ["troop:keep_redirects"]});
    node.admin.patch("/routes/api", tags).expect(200);
    assert!(location(&[]).starts_with("http://127.0.0.1:"));
}

//! Approvals of MCP calls on one node. `guarantees` in the cluster's tests has what holds for
//! several.

use std::io::ErrorKind;

use serde_json::{Value, json};
use support::mcp::{Company, McpUser, SECRET, link_in, text_of};
use support::{JSON, Node, Response, Upstream, wait_for};

use crate::user_login::is_stored;

struct Shop {
    node: Node,
    company: Company,
    anna: McpUser,
}

impl Shop {
    fn start(settings: &[(&str, &str)]) -> Self {
        let node = Node::start(settings);
        Self {
            company: Company::set_up(node.admin, &[node.proxy]),
            anna: McpUser::new("anna"),
            node,
        }
    }

    fn refund(&self, arguments: &Value) -> String {
        self.anna.call(&self.node.proxy, "shop_refund", arguments)
    }

    /// Approves the request that the result of a call names.
    #[track_caller]
    fn approve(&self, result: &str) {
        let approved = json!({"status": "approved"});
        self.node
            .admin
            .patch(&path_of(result), approved)
            .expect(200);
    }
}

/// The path in the Admin API of the request that the result of a call names.
#[track_caller]
fn path_of(result: &str) -> String {
    let link = link_in(result);
    format!("/mcp-approvals/{}", link.rsplit('=').next().expect("an ID"))
}

#[test]
fn an_approval_covers_one_call_of_one_caller_also_after_a_crash() {
    let mut shop = Shop::start(&[]);
    let arguments = json!({"amount": 500, "note": "<script>"});
    let link = link_in(&shop.refund(&arguments));
    let (proxy, fred) = (shop.node.proxy, McpUser::new("finance-fred"));
    assert_eq!(McpUser::new("bob").open(&proxy, &link).status, 404);

    let page = fred.open(&proxy, &link);
    assert!(page.text().contains("&lt;script&gt;"), "{}", page.text());
    let forged = [("status", "approved"), ("token", "forged")];
    assert_eq!(fred.submit(&proxy, &page, &forged).status, 403);
    assert_eq!(fred.submit(&proxy, &page, &forged[..1]).status, 303);

    let of_fred = fred.call(&proxy, "shop_refund", &arguments);
    assert_eq!(fred.open(&proxy, &link_in(&of_fred)).status, 404);
    let changed = json!({"amount": 501, "note": "<script>"});
    assert!(shop.refund(&changed).contains("must approve"));
    assert_eq!(shop.refund(&arguments), "done");

    // Neither a crash nor the old page approves the call again.
    shop.node.kill();
    shop.node = shop.node.restart();
    assert_eq!(link_in(&shop.refund(&arguments)), link);
    let repeated = fred.submit(&shop.node.proxy, &page, &forged[..1]);
    assert_eq!((repeated.status, shop.company.refunds()), (409, 1));
}

#[test]
fn self_is_only_the_caller_even_among_the_users_of_one_consumer() {
    let shop = Shop::start(&[]);
    let rules = json!([{"action": "approve", "approvers": ["self"]}]);
    let tools = json!({"tools": [{"name": "refund", "rules": rules}]});
    shop.company.configure("shop.ai-mcp-proxy", tools);
    let consumer = json!({"username": "troop-users"});
    shop.node.admin.add("/consumers", consumer);
    let mapping = json!({"consumer_claim": ["team"]});
    shop.company.configure("mcp.ai-mcp-oauth2", mapping);

    let (proxy, link) = (&shop.node.proxy, link_in(&shop.refund(&json!({}))));
    assert_eq!(McpUser::new("bob").open(proxy, &link).status, 404);
    let page = shop.anna.open(proxy, &link);
    assert!(page.text().contains("troop-users"), "{}", page.text());
    shop.anna.submit(proxy, &page, &[("status", "approved")]);
    assert_eq!(shop.refund(&json!({})), "done");
}

#[test]
fn the_admin_api_only_decides_and_its_audit_log_says_who_has() {
    let shop = Shop::start(&[("audit_log", "on"), ("log_level", "info")]);
    let (admin, arguments) = (&shop.node.admin, json!({"iban": "DE02-private"}));
    let path = path_of(&shop.refund(&arguments));
    let shown = admin.get("/mcp-approvals?where=status=pending").expect(200);
    let text = shown["data"][0]["arguments"].as_str().expect("a text");
    assert!(text.contains("DE02-private"));

    admin.post("/mcp-approvals", json!({})).expect(405);
    admin.put(&path, json!({})).expect(405);
    for (change, status) in [
        (json!({"status": "approved", "arguments": "{}"}), 400),
        (json!({"status": "pending"}), 400),
        (json!({"status": "approved", "nonce": "earlier"}), 409),
        (json!({"status": "denied"}), 200),
        (json!({"status": "approved"}), 409),
    ] {
        admin.patch(&path, change).expect(status);
    }
    assert!(shop.refund(&arguments).contains("has denied it"));
    let decided = admin.get(&path).expect(200);
    assert_eq!(decided["decided_by"], "127.0.0.1");
    assert!(decided["ttl"].as_u64().is_some_and(|ttl| ttl <= 900));

    wait_for("the audit logs have the decision", || {
        let requests = admin.get("/audit/requests").text();
        requests.contains("denied") && shop.node.log().contains("decided about an MCP call")
    });
    for path in ["/changes", "/config"] {
        assert!(!admin.get(path).text().contains("mcp_approvals"), "{path}");
    }
    assert!(is_stored(&shop.node, "shop_refund") && !is_stored(&shop.node, "DE02-private"));
    assert!(!shop.node.log().contains("DE02-private"));
}

#[test]
fn arguments_that_cannot_be_decrypted_cannot_be_approved() {
    let shop = Shop::start(&[]);
    let use_secret = |secret: &str| {
        let options = json!({"approvals": {"secrets": [secret]}});
        shop.company.configure("shop.ai-mcp-proxy", options);
    };
    use_secret(SECRET);
    let (admin, path) = (&shop.node.admin, path_of(&shop.refund(&json!({}))));
    assert_eq!(admin.get(&path).expect(200)["arguments"], "{}");

    use_secret(&SECRET.to_uppercase());
    assert_eq!(admin.get(&path).expect(200)["arguments"], Value::Null);
    admin
        .patch(&path, json!({"status": "approved"}))
        .expect(409);
    admin.delete(&path).expect(204);
    admin.get(&path).expect(404);
}

#[test]
fn only_the_team_with_the_rule_reads_the_arguments_and_decides() {
    let shop = Shop::start(&[]);
    let (admin, path) = (&shop.node.admin, path_of(&shop.refund(&json!({}))));
    for team in ["shop", "tracker"] {
        admin.add("/rbac/roles", json!({"name": team}));
        let endpoints = json!({"endpoint": "*", "actions": "*"});
        admin.add(&format!("/rbac/roles/{team}/endpoints"), endpoints);
        let entities = json!({"entity_type": "team_tag", "entity_id": team, "actions": "*"});
        admin.add(&format!("/rbac/roles/{team}/entities"), entities);
    }
    let send = |user: &str, method: &str, path: &str, body: Value| {
        let headers = [JSON[0], ("Kong-Admin-Token", user)];
        admin.send(method, path, &headers, body.to_string())
    };
    let user = |name, roles| json!({"name": name, "user_token": name, "roles": roles});
    admin.add("/rbac/users", user("root", "super-admin"));
    for (name, roles) in [
        ("sue", "shop"),
        ("tom", "tracker"),
        ("vic", "viewer,tracker"),
    ] {
        send("root", "POST", "/rbac/users", user(name, roles)).expect(201);
    }

    let approve = |user| send(user, "PATCH", &path, json!({"status": "approved"}));
    for stranger in ["tom", "vic"] {
        let shown = send(stranger, "GET", &path, json!({})).json();
        assert_eq!(shown["arguments"], Value::Null);
        assert!(matches!(approve(stranger).status, 403 | 404));
        send(stranger, "DELETE", &path, json!({}));
    }

    let decided = approve("sue").expect(200);
    assert_eq!(decided["arguments"], "{}");
    assert_eq!(decided["decided_by"], "sue");
    assert_eq!(shop.refund(&json!({})), "done");
}

#[test]
fn a_servers_state_continues_the_approved_call_once_and_no_other() {
    let mut shop = Shop::start(&[]);
    continues_once(&shop, "shop_");

    // The same endpoint then passes requests through to the shop.
    let service = shop.node.admin.get("/services/shop").expect(200);
    let to_shop = json!({"service": {"id": service["id"]}});
    shop.node.admin.patch("/routes/mcp", to_shop).expect(200);
    let rules = json!([{"action": "approve", "approvers": ["finance"]}]);
    let passing = json!({"mode": "passthrough-listener", "server": {"tag": null},
        "tools": [{"name": "refund", "rules": rules}]});
    shop.company.configure("mcp.ai-mcp-proxy", passing);
    shop.anna = McpUser::new("annie");
    continues_once(&shop, "");
}

fn continues_once(shop: &Shop, prefix: &str) {
    let call = |tool: &str, amount: u32, state: Option<&Value>| {
        let mut params = json!({"name": format!("{prefix}{tool}"),
            "arguments": {"asks": true, "amount": amount}});
        if let Some(state) = state {
            params["requestState"] = state.clone();
        }
        shop.anna.ask(&shop.node.proxy, "tools/call", params)
    };
    let of_other_tool = call("whoami", 1, None)["result"]["requestState"].clone();
    shop.approve(&text_of(&call("refund", 1, None)));
    let state = call("refund", 1, None)["result"]["requestState"].clone();
    assert!(state.is_string() && of_other_tool.is_string());

    let before = shop.company.refunds();
    for (tool, amount, state) in [
        ("refund", 2, &state),
        ("whoami", 1, &state),
        ("refund", 1, &of_other_tool),
        ("refund", 1, &json!("asked")),
    ] {
        let response = call(tool, amount, Some(state));
        assert_eq!(response["error"]["code"], -32602, "{response}");
    }
    assert_eq!(text_of(&call("refund", 1, Some(&state))), "done");
    assert!(text_of(&call("refund", 1, Some(&state))).contains("has been used"));
    assert_eq!(shop.company.refunds(), before + 1);
}

#[test]
fn an_approved_call_is_never_retried() {
    let shop = Shop::start(&[]);
    let api = Upstream::serve(|_, _| Err(ErrorKind::ConnectionAborted.into()));
    let rules = json!([{"action": "approve", "approvers": ["finance"]}]);
    let tool = json!({"name": "reset", "description": "Resets", "method": "PUT", "rules": rules});
    let config = json!({"mode": "conversion-only", "tools": [tool]});
    shop.company.add_source("api", &api, config);

    let reset = || shop.anna.call(&shop.node.proxy, "reset", &json!({}));
    shop.approve(&reset());
    assert!(reset().contains("502"));
    assert_eq!(api.count(), 1);
}

#[test]
fn the_cookies_that_other_services_get_approve_nothing() {
    let shop = Shop::start(&[]);
    let (proxy, fred) = (&shop.node.proxy, McpUser::new("finance-fred"));
    let page = fred.open(proxy, &link_in(&shop.refund(&json!({}))));

    assert_eq!(fred.keep_cookies_of_whole_host(), 1);
    fred.submit(proxy, &page, &[("status", "approved")]);
    assert!(shop.refund(&json!({})).contains("must approve"));
}

#[test]
fn an_approval_only_holds_for_its_server_although_others_have_the_same_plugin() {
    let shop = Shop::start(&[]);
    let (admin, proxy) = (&shop.node.admin, &shop.node.proxy);
    let rules = json!([{"action": "approve", "approvers": ["finance"]}]);
    let passing = json!({"mode": "passthrough-listener", "server": {"tag": null},
        "tools": [{"name": "refund", "rules": rules}]});
    shop.company.configure("mcp.ai-mcp-proxy", passing);
    let refund_at = |service: &str| {
        let service = admin.get(&format!("/services/{service}")).expect(200);
        let route = json!({"service": {"id": service["id"]}});
        admin.patch("/routes/mcp", route).expect(200);
        shop.anna.call(proxy, "refund", &json!({}))
    };

    shop.approve(&refund_at("shop"));
    assert!(refund_at("tracker").contains("must approve"));
    assert_eq!(refund_at("shop"), "done");
}

#[test]
fn an_approver_sees_the_numbers_that_a_rest_tool_sends() {
    let shop = Shop::start(&[]);
    let api = Upstream::respond(|request| Response::ok(request.path.clone()));
    let rules = json!([{"action": "approve", "approvers": ["finance"]}]);
    let amount = json!({"name": "amount", "in": "query", "schema": {"type": "number"}});
    let tool = json!({"name": "pay", "description": "Pays", "method": "POST",
        "parameters": [amount], "rules": rules});
    let config = json!({"mode": "conversion-only", "tools": [tool]});
    shop.company.add_source("api", &api, config);

    // The number replaces a text of the same length, as the test's own JSON would round it too.
    let (proxy, long) = (&shop.node.proxy, "0.123456789012345678901");
    let text = "x".repeat(long.len() - 2);
    let params = json!({"name": "pay", "arguments": {"query_amount": text}});
    let request = String::from_utf8(shop.anna.request(proxy, "tools/call", params));
    let request = request
        .expect("a text")
        .replace(&json!(text).to_string(), long);
    let pay = || {
        let mut connection = proxy.connect();
        connection.send(&request);
        text_of(&connection.response().json())
    };

    let held = pay();
    let shown = shop.node.admin.get(&path_of(&held)).expect(200);
    shop.approve(&held);
    let sent = pay();
    let (_, number) = sent.split_once("amount=").expect(&sent);
    let shown = shown["arguments"].as_str().expect("a text");
    assert!(shown.contains(&format!(": {number}\n")), "{shown} {sent}");
}

#[test]
fn a_team_cannot_change_what_the_keys_of_others_sign() {
    let shop = Shop::start(&[]);
    let admin = &shop.node.admin;
    admin.add("/key-sets", json!({"name": "gateway"}));
    let config = json!({"key_set": "gateway", "kid": "first"});
    shop.company.add_plugin("shop", "upstream-jwt", config);

    admin.add("/rbac/roles", json!({"name": "shop"}));
    let endpoints = json!({"endpoint": "*", "actions": "*"});
    admin.add("/rbac/roles/shop/endpoints", endpoints);
    let entities = json!({"entity_type": "team_tag", "entity_id": "shop", "actions": "*"});
    admin.add("/rbac/roles/shop/entities", entities);
    let send = |user: &str, method: &str, path: &str, body: Value| {
        let headers = [JSON[0], ("Kong-Admin-Token", user)];
        admin.send(method, path, &headers, body.to_string())
    };
    let user = |name, roles| json!({"name": name, "user_token": name, "roles": roles});
    admin.add("/rbac/users", user("root", "super-admin"));
    send("root", "POST", "/rbac/users", user("sue", "shop")).expect(201);

    let change = |body| send("sue", "PATCH", "/plugins/shop.upstream-jwt", body);
    change(json!({"config": {"audience": "tracker"}})).expect(403);
    change(json!({"enabled": false})).expect(200);
}

#[test]
fn a_route_without_ai_mcp_proxy_has_no_page() {
    let Shop { node, anna, .. } = &Shop::start(&[]);
    let status = || anna.open(&node.proxy, "/mcp/oauth/approvals").status;
    assert_eq!(status(), 200);
    node.admin.delete("/plugins/mcp.ai-mcp-proxy").expect(204);
    assert_eq!(status(), 404);
}

#[test]
fn a_limit_leaves_the_approval_unused() {
    let shop = Shop::start(&[]);
    let limit = |limits: Value| {
        let config = json!({"rate_limiting": {"limits": limits}});
        shop.company.configure("shop.ai-mcp-proxy", config);
    };
    limit(json!([{"limit": 1, "window_size": 86_400, "identifier": "ip"}]));
    shop.approve(&shop.refund(&json!({})));
    shop.anna.call(&shop.node.proxy, "shop_whoami", &json!({}));
    assert!(shop.refund(&json!({})).contains("limit"));

    limit(Value::Null);
    assert_eq!(shop.refund(&json!({})), "done");
}

#[test]
fn a_caller_has_twenty_requests_of_limited_size() {
    let shop = Shop::start(&[]);
    let long = json!({"note": "a".repeat(64 << 10)});
    assert!(shop.refund(&long).contains("at most 64 KiB"));

    for amount in 0..20 {
        let result = shop.refund(&json!({"amount": amount}));
        assert!(result.contains("must approve"));
    }
    assert!(shop.refund(&json!({})).contains("too many calls"));
    let of_bob = McpUser::new("bob").call(&shop.node.proxy, "shop_refund", &json!({}));
    assert!(of_bob.contains("must approve"));
}

#[test]
fn alerts_name_a_failed_webhook_and_an_unknown_approver() {
    let shop = Shop::start(&[]);
    let webhook = Upstream::respond(|_| Response {
        status: 503,
        ..Response::default()
    });
    let options = json!({"approvals": {"webhook": webhook.url()}});
    shop.company.configure("shop.ai-mcp-proxy", options);
    let link = link_in(&shop.refund(&json!({"note": "private"})));
    let message = webhook.requests()[0].text();
    assert!(message.contains(&link) && !message.contains("private"));

    // Without groups from tokens, there is nobody whom `finance` could name.
    let without_groups = json!({"consumer_groups_claim": null});
    shop.company.configure("mcp.ai-mcp-oauth2", without_groups);
    wait_for("both alerts are open", || {
        let alerts = shop.node.admin.get("/alerts").text();
        alerts.contains("mcp_webhook_failing") && alerts.contains("unknown caller 'finance'")
    });
}

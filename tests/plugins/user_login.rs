//! `user-login` on one node. `guarantees` in the cluster's tests has what holds for several.

use serde_json::{Value, json};
use support::mcp::{Company, McpUser, RESOURCE, SECRET, link_in, text_of};
use support::{Node, Response, Upstream};

fn start() -> (Node, Company, McpUser) {
    let node = Node::start(&[]);
    let company = Company::set_up(node.admin, &[node.proxy]);
    (node, company, McpUser::new("anna"))
}

fn whoami(node: &Node, user: &McpUser) -> String {
    user.call(&node.proxy, "tracker_whoami", &json!({}))
}

fn location(response: &Response) -> &str {
    let location = response.header("location");
    location.unwrap_or_else(|| panic!("{}", response.text()))
}

/// Whether the node's store has this text.
pub fn is_stored(node: &Node, text: &str) -> bool {
    let store = std::fs::read(node.prefix().join("data/troop.redb")).expect("the store exists");
    String::from_utf8_lossy(&store).contains(text)
}

#[test]
fn only_the_users_own_server_gets_their_token() {
    let (node, _company, anna) = start();
    let (proxy, bob) = (&node.proxy, McpUser::new("bob"));
    let link = link_in(&anna.call(proxy, "tracker_connect", &json!({})));
    assert_eq!(bob.open(proxy, &link).status, 403);
    let to_provider = anna.press(proxy, "connect", "tracker");
    assert_eq!(bob.follow(proxy, to_provider).status, 403);

    anna.connect(proxy, "tracker");
    assert_eq!(whoami(&node, &anna), "Bearer anna.access1");
    let with_old_list = anna.call(proxy, "tracker_connect", &json!({}));
    assert!(with_old_list.contains("is connected"), "{with_old_list}");
    assert_eq!(anna.call(proxy, "shop_whoami", &json!({})), "done");
    assert!(whoami(&node, &bob).contains("must connect"));

    let connections = node.admin.get("/user-connections").expect(200);
    assert_eq!(connections["data"][0].get("data"), None);
    assert!(is_stored(&node, "tracker") && !is_stored(&node, "anna.access1"));
    assert!(!node.log().contains("anna.access1"));
    node.admin.post("/user-connections", json!({})).expect(405);

    // Whoever may change a route could otherwise read and change the connections below it.
    let nested = "/routes/tracker/user-connections";
    let id = connections["data"][0]["id"].as_str().expect("an ID");
    for path in [nested, &format!("{nested}/{id}")] {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let status = node.admin.send(method, path, &[], "").status;
            assert_eq!(status, 404, "{method} {path}");
        }
    }

    let other = Upstream::start("another server");
    let change = json!({"url": other.url()});
    node.admin.patch("/services/tracker", change).expect(200);
    assert!(whoami(&node, &anna).contains("must connect"));
    assert_eq!(other.count(), 0);

    // The history would otherwise get the rows that are deleted with their route.
    node.admin.delete("/routes/tracker").expect(204);
    assert!(!node.admin.get("/changes").text().contains("user_conn"));
}

#[test]
fn a_401_causes_one_refresh_and_only_a_revoked_login_ends_a_connection() {
    let (node, company, anna) = start();
    let provider = &company.tracker_provider;
    let rejecting = |token| anna.call(&node.proxy, "tracker_whoami", &json!({"rejects": token}));
    anna.connect(&node.proxy, "tracker");
    assert_eq!(rejecting("Bearer anna.access1"), "Bearer anna.access2");
    assert_eq!(provider.state().refreshes, 1);

    provider.state().is_down = true;
    assert!(rejecting("Bearer anna.access2").contains("try again later"));
    provider.state().is_down = false;
    assert_eq!(whoami(&node, &anna), "Bearer anna.access2");

    provider.state().refresh_tokens.clear();
    assert!(rejecting("Bearer anna.access2").contains("must connect"));
    assert_eq!(
        node.admin.get("/user-connections").json()["data"],
        json!([])
    );
    let tools = anna.ask(&node.proxy, "tools/list", json!({}));
    assert!(tools.to_string().contains("tracker_whoami"), "{tools}");
}

#[test]
fn a_server_cannot_name_a_provider_in_a_private_network() {
    let (node, company, anna) = start();
    let closed = json!({"allowed_private_networks": null});
    company.configure("tracker.user-login", closed);
    assert_eq!(anna.press(&node.proxy, "connect", "tracker").status, 500);
    assert_eq!(company.tracker_provider.server.count(), 0);

    let configured = json!({"issuer": company.tracker_provider.url(), "client_id": "troop"});
    company.configure("tracker.user-login", configured);
    anna.connect(&node.proxy, "tracker");
    assert_eq!(company.tracker_provider.state().registrations, 0);
}

#[test]
fn a_provider_that_reads_documents_gets_no_registration() {
    let (node, company, anna) = start();
    company.tracker_provider.state().reads_documents = true;
    let to_provider = anna.press(&node.proxy, "connect", "tracker");
    assert!(location(&to_provider).contains("tracker%2Fclient.json"));

    let callback = format!("{RESOURCE}/oauth/connections/tracker");
    let document = node.proxy.get("/mcp/oauth/connections/tracker/client.json");
    let document = document.expect(200);
    assert_eq!(document["client_id"], format!("{callback}/client.json"));
    assert_eq!(document["redirect_uris"], json!([callback]));

    anna.connect(&node.proxy, "tracker");
    assert_eq!(company.tracker_provider.state().registrations, 0);
}

#[test]
fn the_user_sees_why_a_provider_refuses_the_registration() {
    let (node, company, anna) = start();
    company.tracker_provider.state().refuses_registration = true;
    let page = anna.press(&node.proxy, "connect", "tracker");
    assert!(page.text().contains("ask sales"), "{}", page.text());
}

#[test]
fn only_clients_that_declare_it_are_asked_to_open_the_link() {
    let (node, _company, mut anna) = start();
    let call = json!({"name": "tracker_connect"});
    let in_session = |user: &McpUser| {
        let send = |headers: &[(&str, &str)], method, params: &Value| {
            let mut connection = node.proxy.connect();
            connection.send(user.post(&node.proxy, headers, method, params));
            connection.response()
        };
        let start = json!({"protocolVersion": "2025-11-25", "capabilities": user.capabilities});
        let started = send(&[], "initialize", &start);
        let session = started.header("mcp-session-id").expect("a session");
        send(&[("Mcp-Session-Id", session)], "tools/call", &call).json()
    };

    anna.capabilities = json!({"elicitation": {"form": {}}});
    let link = link_in(&text_of(&in_session(&anna)));
    assert!(link.contains("/oauth/connections?for="));
    assert!(whoami(&node, &anna).starts_with("tracker: This request was not run"));

    anna.capabilities = json!({"elicitation": {"url": {}}});
    let error = &in_session(&anna)["error"];
    assert_eq!(error["code"], -32042);
    assert_eq!(error["data"]["elicitations"][0]["mode"], "url");
    let asked = anna.ask(&node.proxy, "tools/call", call.clone());
    let params = &asked["result"]["inputRequests"]["troop-connect"]["params"];
    assert_eq!(asked["result"]["resultType"], "input_required");
    let page = anna.open(&node.proxy, params["url"].as_str().expect("a link"));
    assert!(page.text().contains("Not connected"));

    // Accepting proves no login, and must not lead to the same question again.
    let retry = json!({"name": "tracker_whoami",
        "inputResponses": {"troop-connect": {"action": "accept"}}});
    let response = anna.ask(&node.proxy, "tools/call", retry);
    assert_eq!(response["result"]["isError"], true, "{response}");
}

#[test]
fn a_stream_announces_the_tools_of_a_new_connection() {
    let (node, company, anna) = start();
    company.configure("mcp.ai-mcp-proxy", json!({"tools_cache_ttl_seconds": 600}));
    let tools = || anna.ask(&node.proxy, "tools/list", json!({})).to_string();
    assert!(tools().contains("tracker_connect"));

    let mut stream = node.proxy.connect();
    let wanted = json!({"notifications": {"toolsListChanged": true}});
    stream.send(anna.request(&node.proxy, "subscriptions/listen", wanted));
    stream.read_until("subscriptions/acknowledged");

    anna.connect(&node.proxy, "tracker");
    stream.read_until("notifications/tools/list_changed");
    assert!(tools().contains("tracker_whoami") && !tools().contains("tracker_connect"));
}

#[test]
fn a_rest_tool_gets_the_users_token() {
    let (node, company, anna) = start();
    let api = Upstream::respond(|request| {
        Response::ok(request.header("authorization").unwrap_or_default())
    });
    let tools = json!([{"name": "me", "description": "Me", "method": "GET"}]);
    company.add_source(
        "api",
        &api,
        json!({"mode": "conversion-only", "tools": tools}),
    );
    let provider = company.tracker_provider.url();
    let login = json!({"resource": RESOURCE, "secrets": [SECRET], "client_id": "troop",
        "authorization_endpoint": format!("{provider}/authorize"),
        "token_endpoint": format!("{provider}/token")});
    company.add_plugin("api", "user-login", login);

    let me = || anna.call(&node.proxy, "me", &json!({}));
    assert!(link_in(&me()).contains("/oauth/connections"));
    anna.connect(&node.proxy, "api");
    assert_eq!(me(), "Bearer anna.access1");
    assert_eq!(node.proxy.get("/api").status, 403);
    assert_eq!(api.count(), 1);
}

#[test]
fn a_node_without_a_database_cannot_use_the_plugin() {
    let node = Node::start(&[("database", "off")]);
    let config = json!({"resource": RESOURCE, "secrets": [SECRET]});
    let route = json!({"paths": ["/"], "plugins": [{"name": "user-login", "config": config}]});
    let file = json!({"_format_version": "3.0", "routes": [route]});
    node.admin.post("/config", file).expect(201);
    assert_eq!(node.proxy.get("/").status, 503);
    assert!(node.log().contains("needs a database"));
}

//! Limits for GraphQL queries, with a server that tells its types.

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Node, Request, Response, Upstream, wait_for};

fn type_with(name: &str, fields: &[(&str, &str)]) -> Value {
    let fields: Vec<Value> = fields
        .iter()
        .map(|(name, of)| json!({"name": name, "args": [], "type": {"name": of}}))
        .collect();
    json!({"name": name, "fields": fields})
}

/// A GraphQL server with users who have friends, and pages with a name.
fn respond(request: &Request) -> Response {
    if !request.text().contains("__schema") {
        return Response::ok(r#"{"data":{}}"#);
    }
    let types = [
        type_with("Root", &[("users", "User"), ("page", "Page")]),
        type_with("User", &[("name", "String"), ("friends", "User")]),
        type_with("Page", &[("name", "String")]),
    ];
    let schema = json!({"queryType": {"name": "Root"}, "types": types});
    Response::ok(json!({"data": {"__schema": schema}}).to_string())
}

fn limit(node: &Node, config: Value) {
    let mut all = json!({"limit": [1000], "window_size": [31_536_000], "sync_rate": 0});
    let object = all.as_object_mut().expect("an object");
    object.extend(config.as_object().cloned().expect("an object"));
    node.add_plugin("graphql-rate-limiting-advanced", all);
}

/// The status for a query, its cost, and what is left of the limit.
fn ask(node: &Node, query: &str) -> (u16, String, String) {
    let headers = [("Content-Type", "application/json"), ("X-Client", "a")];
    let body = json!({ "query": query }).to_string();
    let response = node.proxy.send("POST", "/", &headers, body);
    let [cost, left] = ["X-Gql-Query-Cost", "RateLimit-Remaining"]
        .map(|name| response.header(name).unwrap_or_default().to_owned());
    (response.status, cost, left)
}

fn expected(status: u16, cost: &str, left: &str) -> (u16, String, String) {
    (status, cost.to_owned(), left.to_owned())
}

#[test]
fn queries_cost_what_the_decorations_say() {
    let upstream = Upstream::respond(respond);
    let node = Node::with_route_to(&upstream, &[]);
    limit(&node, json!({"pass_all_downstream_headers": true}));
    let query = "{users(first:10){name}page{name}}";
    assert_eq!(ask(&node, query), expected(200, "5", "995"));
    assert_eq!(
        upstream.count(),
        1,
        "types don't matter without decorations"
    );

    let costs = "/services/s/graphql-rate-limiting-advanced/costs";
    let users = json!({"type_path": "Query.users", "mul_arguments": ["first"]});
    let users = node.admin.add(costs, users);
    let name = json!({"type_path": "User.name", "add_constant": 5});
    node.admin
        .add("/graphql-rate-limiting-advanced/costs", name);
    // 10 * 5 + 1 for the users, 2 for the page, 1 for the operation
    assert_eq!(ask(&node, query), expected(200, "54", "941"));
    let introspection = &upstream.requests()[1];
    assert_eq!(introspection.header("X-Client"), Some("a"));
    assert_eq!(node.admin.get(costs).expect(200)["data"], json!([users]));

    let id = users["id"].as_str().expect("an id");
    node.admin
        .patch(&format!("{costs}/{id}"), json!({"mul_constant": 100}))
        .expect(200);
    assert_eq!(ask(&node, query), expected(403, "5004", ""));
    node.admin.delete(&format!("{costs}/{id}"));
    // the rejected query has cost 1
    assert_eq!(ask(&node, query), expected(200, "9", "931"));
    assert_eq!(upstream.count(), 4, "the schema is only read once");
}

#[test]
fn costs_are_not_lower_if_the_server_hides_its_types() {
    let upstream = Upstream::start("no");
    let node = Node::with_route_to(&upstream, &[]);
    limit(&node, json!({}));
    let name = json!({"type_path": "User.name", "add_constant": 5});
    node.admin
        .add("/graphql-rate-limiting-advanced/costs", name);
    assert_eq!(ask(&node, "{page{name}}"), expected(200, "7", "993"));
    wait_for("it is logged", || {
        node.log().contains("cannot read GraphQL schema")
    });
}

#[test]
#[ignore = "needs redis"]
fn nodes_share_costs_in_redis() {
    let (server, upstream) = (RedisServer::start(), Upstream::respond(respond));
    let has_total = |total: u32| {
        let mut keys = server.keys().into_iter();
        keys.any(|key| key.contains("graphql") && server.run::<u32>("GET", key) == total)
    };
    for sync_rate in [0.0, 0.05] {
        server.run::<()>("FLUSHALL", None::<&str>);
        let nodes = [(); 2].map(|()| Node::with_route_to(&upstream, &[]));
        for node in &nodes {
            let redis = json!({"host": "127.0.0.1", "port": server.port});
            let namespace = format!("rate-{sync_rate}");
            limit(
                node,
                json!({"limit": [10], "strategy": "redis", "redis": redis,
                    "sync_rate": sync_rate, "namespace": namespace}),
            );
        }
        assert_eq!(ask(&nodes[0], "{a{b{c}}}").0, 200);
        wait_for("the cost is in Redis", || has_total(4));
        assert_eq!(ask(&nodes[1], "{a{b{c{d{e{f{g}}}}}}}").0, 429);
        // a rejected query is counted first, and refunded in the background
        wait_for("the rejected query is refunded", || has_total(4));
        assert_eq!(ask(&nodes[1], "{a{b{c{d{e}}}}}").0, 200);
        wait_for("both costs are in Redis", || has_total(10));
        wait_for("both know all costs", || {
            nodes.iter().all(|node| ask(node, "{a}").0 == 429)
        });
    }
}

#[test]
fn introspection_uses_the_host_header_of_the_upstream() {
    let upstream = Upstream::respond(respond);
    let node = Node::with_route_to(&upstream, &[]);
    let pool = json!({"name": "pool", "host_header": "api.test"});
    node.admin.add("/upstreams", pool);
    let target = json!({"target": upstream.url().trim_start_matches("http://")});
    node.admin.add("/upstreams/pool/targets", target);
    let service = json!({"host": "pool"});
    node.admin.patch("/services/s", service).expect(200);
    limit(&node, json!({}));
    let costs = "/graphql-rate-limiting-advanced/costs";
    node.admin.add(costs, json!({"type_path": "User.name"}));
    ask(&node, "{page{name}}");
    assert_eq!(upstream.requests()[0].header("Host"), Some("api.test"));
}

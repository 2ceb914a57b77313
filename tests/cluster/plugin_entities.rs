//! Entities that requests create are valid on all nodes.

use serde_json::json;
use support::acme::{AcmeServer, certificate, wait_for_certificate};
use support::oauth2::{add_oauth2, post, status};
use support::{Upstream, wait_for};

use super::{Cluster, publish};

#[test]
fn tokens_are_valid_on_all_nodes_and_codes_only_once() {
    let upstream = Upstream::start("ok");
    let mut cluster = Cluster::start(1);
    for _ in 0..2 {
        cluster.add_with(&[("trusted_ips", "127.0.0.1")]);
    }
    cluster.meet();
    let [first, second, third] = &cluster.nodes[..] else {
        panic!("there are three nodes")
    };
    let service = json!({"name": "s", "url": upstream.url()});
    second.admin.add("/services", service);
    let route = json!({"paths": ["/"]});
    second.admin.add("/services/s/routes", route);
    add_oauth2(second);
    let form = "grant_type=client_credentials&client_id=app&client_secret=secret";
    let token = post(&second.proxy, "/oauth2/token", form).expect(200);
    wait_for("the other node accepts the token", || {
        status(&first.proxy, &token) == 200
    });
    for _ in 0..10 {
        let form = "client_id=app&response_type=code&provision_key=pk&authenticated_userid=u1";
        let body = post(&second.proxy, "/oauth2/authorize", form).expect(200);
        let uri = body["redirect_uri"].as_str().expect("a URL");
        let (_, code) = uri.split_once("code=").expect("a code");
        let form =
            format!("grant_type=authorization_code&client_id=app&client_secret=secret&code={code}");
        let mut statuses = std::thread::scope(|scope| {
            let exchanges = [second, third]
                .map(|node| scope.spawn(|| post(&node.proxy, "/oauth2/token", &form).status));
            exchanges.map(|exchange| exchange.join().expect("a status"))
        });
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 400]);
    }
}

#[test]
fn a_client_can_be_deleted_however_many_tokens_it_has() {
    let (upstream, cluster) = (Upstream::start("ok"), Cluster::start(2));
    let (nodes, admin) = (&cluster.nodes, &cluster.nodes[0].admin);
    let service = admin.add("/services", json!({"name": "s", "url": upstream.url()}));
    admin.add("/services/s/routes", json!({"paths": ["/"]}));
    add_oauth2(&nodes[0]);
    let client = admin.get("/oauth2/app").expect(200);
    // in small batches, as a debug build on a busy machine is too slow for large ones
    for part in 0..20 {
        let requests = (0..501).map(|at| {
            let body = json!({"access_token": format!("{part}-{at}"), "expires_in": 0,
                "credential": {"id": client["id"]}, "service": {"id": service["id"]}});
            json!({"method": "POST", "path": "/oauth2_tokens", "body": body})
        });
        let batch = json!({"requests": Vec::from_iter(requests), "results": false});
        admin.post("/batch", batch).expect(200);
    }
    let token = json!({"access_token": "19-0"});
    wait_for("the token is valid", || {
        status(&nodes[1].proxy, &token) == 200
    });
    admin.delete("/oauth2/app?dry_run=1").expect(200);
    admin.delete("/oauth2/app").expect(204);
    for node in nodes {
        wait_for("the token is revoked", || {
            status(&node.proxy, &token) == 401
        });
        wait_for("no token is left", || {
            node.admin.get("/cluster/conflicts").expect(200)["data"] == json!([])
        });
    }
    let change = &admin.get("/changes?entity=oauth2_credentials").expect(200)["data"][0];
    let revert = format!("/changes/{}/revert", change["id"].as_str().expect("an ID"));
    assert!(admin.post(&revert, json!({})).status < 300);
    admin.get("/oauth2/app").expect(200);
}

#[test]
fn a_session_that_two_nodes_renew_is_no_conflict() {
    let upstream = Upstream::start("ok");
    let cluster = Cluster::start(2);
    let (nodes, admin) = (&cluster.nodes, &cluster.nodes[0].admin);
    publish(&nodes[0], "s", &upstream);
    admin.add("/consumers", json!({"username": "anna"}));
    admin.add("/consumers/anna/key-auth", json!({"key": "k"}));
    nodes[0].add_plugin("key-auth", json!({"anonymous": "anna"}));
    let config = json!({"storage": "kong", "remember": true, "stale_ttl": 1});
    nodes[0].add_plugin("session", config);
    let response = nodes[0].proxy.get("/s?apikey=k");
    let remember = response.header_values("Set-Cookie")[1].split(';').next();
    let cookie = [("Cookie", remember.expect("a cookie"))];
    wait_for("it is renewed, and the cookie has expired", || {
        std::thread::scope(|scope| {
            let requests = [0, 1]
                .map(|at| scope.spawn(move || nodes[at].proxy.send("GET", "/s", &cookie, "")));
            let responses = requests.map(|request| request.join().expect("a response"));
            responses
                .iter()
                .all(|each| each.header("Set-Cookie").is_none())
        })
    });
    cluster.meet();
    assert_eq!(
        admin.get("/cluster/conflicts").expect(200)["data"],
        json!([])
    );
}

#[test]
#[ignore = "needs openssl"]
fn one_node_orders_a_certificate_for_all() {
    let server = AcmeServer::start();
    let cluster = Cluster::start(2);
    let nodes = &cluster.nodes;
    // each of them must know the response to the challenge
    nodes.iter().for_each(|node| server.verify_with(node));
    nodes[0].add_plugin("acme", server.config());
    wait_for("the other node has the plugin", || {
        nodes[1].admin.is_ok("/acme/certificates")
    });
    std::thread::scope(|scope| {
        for node in nodes {
            scope.spawn(|| wait_for_certificate(node));
        }
    });
    let shown = [0, 1].map(|at| certificate(&nodes[at], "a.test"));
    assert_eq!(shown[0], shown[1]);
    assert_eq!(server.orders(), 1);
}

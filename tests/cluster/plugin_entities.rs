//! Entities that requests create are valid on all nodes.

use serde_json::json;

use super::Cluster;
use crate::plugins::acme::{AcmeServer, certificate, wait_for_certificate};
use crate::plugins::oauth2::{add_oauth2, post, status};
use crate::support::{Upstream, wait_for};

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

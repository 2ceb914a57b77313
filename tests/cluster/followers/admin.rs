//! Changes that are sent to a follower: admin calls, commands, the console, and what plugins write.

use serde_json::json;
use support::acme::{AcmeServer, certificate, wait_for_certificate};
use support::oauth2::{self, add_oauth2};
use support::{Client, JSON, Node, Upstream, free_ports, wait_for};

use super::{
    KEY, PASSWORD, READ_ONLY, TOKEN, WITH_KEY, WRITABLE, add_consumers, cluster, follower, member,
    publish_with_key, wait_for_problem, wait_for_status,
};
use crate::{proxies, publish, ready};

#[test]
fn a_follower_responds_to_a_change_when_it_serves_it() {
    let upstream = Upstream::start("from upstream");
    let cluster = cluster(2);
    let follower = follower(&cluster.listens, &[WRITABLE]);

    for round in 0..10 {
        publish(&follower, &format!("route-{round}"), &upstream);
        assert!(proxies(&follower, &format!("/route-{round}")));
    }
    publish_with_key(&follower, &upstream);
    assert!(proxies(&follower, WITH_KEY));

    let deleted = follower.admin.delete(KEY);
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
    assert_eq!(deleted.status, 204);
    assert!(deleted.header("X-Config-Stamp").is_some());

    let duplicate = follower
        .admin
        .post("/consumers", json!({"username": "anna"}));
    assert_eq!(duplicate.expect(409)["fields"]["username"], "anna");
}

#[test]
fn calls_about_the_node_stay_on_the_follower() {
    let cluster = cluster(1);
    let (member, follower) = (&cluster.nodes[0], follower(&cluster.listens, &[WRITABLE]));

    assert_ne!(follower.id(), member.id());
    let leave = follower.admin.post("/cluster/leave", json!({}));
    assert_eq!(leave.status, 400);
    assert!(leave.text().contains("this node is a follower"));

    let drain = follower
        .admin
        .post("/status/ready", json!({"status": "draining"}));
    assert!(drain.status < 300, "{}", drain.text());
    assert!(!ready(&follower) && ready(member));
}

#[test]
fn the_member_checks_the_user_whatever_the_follower_enforces() {
    let (member, address) = member(&[PASSWORD]);
    let follower = follower(&[address], &[WRITABLE, ("enforce_rbac", "off")]);
    let create = |headers: &[(&str, &str)]| {
        let (headers, body) = ([JSON, headers].concat(), r#"{"username": "anna"}"#);
        follower.admin.send("POST", "/consumers", &headers, body)
    };

    assert_eq!(create(&[]).status, 401);
    assert_eq!(create(&[("Kong-Admin-Token", "a-guess")]).status, 401);
    assert_eq!(follower.admin.get("/consumers").status, 401);
    assert_eq!(create(&[TOKEN]).status, 201);

    let changes = member.admin.send("GET", "/changes?size=1", &[TOKEN], "");
    assert!(changes.text().contains("kong_admin"), "{}", changes.text());

    // A command on the follower's machine has no token, so it can only read the copy.
    let created = follower.run(&["admin", "create", "eve", "--role", "super-admin"]);
    assert!(!created.success, "{}", created.stdout);
    let dumped = follower.run(&["config", "dump"]);
    assert!(dumped.stdout.contains("anna"), "{}", dumped.stderr);
}

#[test]
fn commands_change_the_configuration_through_a_follower() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    let follower = follower(&[address], &[WRITABLE]);

    let file = follower.prefix().join("kong.json");
    let service = json!({"name": "s", "url": upstream.url(),
        "routes": [{"name": "r", "paths": ["/synced"]}]});
    let document = json!({"_format_version": "3.0", "services": [service]});
    std::fs::write(&file, document.to_string()).expect("a file");

    let synced = follower.run(&["config", "sync", crate::text(&file)]);
    assert!(synced.success, "{}", synced.stderr);
    assert!(proxies(&follower, "/synced") && proxies(&member, "/synced"));
}

#[test]
fn large_bodies_and_streams_of_events_pass_through() {
    let (member, address) = member(&[]);
    let follower = follower(&[address], &[WRITABLE]);

    add_consumers(&follower, 5, 220_000);
    let [direct, passed] = [&member, &follower].map(|node| node.admin.get("/consumers"));
    assert!(direct.text().len() > 1_000_000);
    assert!(direct.text() == passed.text());
    assert_eq!(direct.header("Content-Type"), passed.header("Content-Type"));

    let mut events = follower.admin.connect();
    let accept = [("Accept", "text/event-stream")];
    events.send(follower.admin.request("GET", "/events", &accept, b""));
    assert!(events.read_until("\r\n\r\n").contains("text/event-stream"));
    member.admin.add("/consumers", json!({"username": "anna"}));
    events.read_until("event: change");
}

#[test]
fn the_console_of_a_follower_signs_in_changes_and_signs_out() {
    let [of_member, of_follower] = free_ports();
    let (_member, address) = member(&[PASSWORD, ("admin_gui_listen", &of_member.to_string())]);
    let listen = of_follower.to_string();
    let _follower = follower(&[address], &[WRITABLE, ("admin_gui_listen", &listen)]);
    let consoles = [of_follower, of_member].map(Client::to);

    let bearer = format!("Bearer {}", TOKEN.1);
    let signed_in = consoles[0].send("POST", "/session", &[("Authorization", &*bearer)], "");
    let session = signed_in.expect(200)["session"].take();
    let cookie = signed_in.header("Set-Cookie").expect("a cookie");
    let headers = [
        ("X-Troop-Session", session.as_str().expect("a text")),
        ("Cookie", cookie.split(';').next().expect("a value")),
    ];
    let status = |console: Client, method, path| console.send(method, path, &headers, "").status;

    let created = consoles[0].send(
        "PUT",
        "/api/consumers/anna",
        &[JSON, &headers].concat(),
        "{}",
    );
    assert_eq!(created.status, 200, "{}", created.text());
    let read = || consoles.map(|console| status(console, "GET", "/api/consumers/anna"));
    assert_eq!(read(), [200; 2]);

    assert_eq!(status(consoles[0], "DELETE", "/session"), 204);
    assert_eq!(read(), [401; 2]);
}

#[test]
fn without_a_member_changes_fail_and_reads_use_the_copy() {
    let (mut member, address) = member(&[]);
    member.admin.add("/consumers", json!({"username": "anna"}));
    let follower = follower(&[address], &[WRITABLE]);

    member.kill();
    wait_for_problem(&follower, "cannot connect");
    let refused = follower.admin.delete("/consumers/anna");
    assert_eq!(refused.status, 503);
    assert!(refused.text().contains("no connection to a member"));

    assert_eq!(follower.admin.get("/consumers/anna").status, 200);
    assert_eq!(follower.admin.get("/changes").status, 503);
}

#[test]
fn a_read_only_follower_has_no_admin_api() {
    let (member, address) = member(&[]);
    member.admin.add("/consumers", json!({"username": "anna"}));
    let follower = follower(&[address], &[READ_ONLY]);

    for method in ["GET", "DELETE"] {
        let refused = follower.admin.send(method, "/consumers/anna", &[], "");
        assert_eq!(refused.expect(403)["message"], "this follower is read-only");
    }
    let proxied = [("X-Forwarded-For", "192.0.2.1")];
    assert_eq!(follower.admin.send("GET", "/", &proxied, "").status, 403);
    assert_eq!(member.admin.get("/consumers/anna").status, 200);
}

#[test]
fn a_token_from_a_follower_works_there_at_once_and_a_code_only_once() {
    let upstream = Upstream::start("ok");
    let [address] = free_ports();
    let member = Node::with_route_to(
        &upstream,
        &[("cluster_listen", &address.to_string()), WRITABLE],
    );
    add_oauth2(&member);
    let settings = [WRITABLE, ("trusted_ips", "127.0.0.1")];
    let followers = [(); 2].map(|()| follower(&[address], &settings));
    let [first, second] = [followers[0].proxy, followers[1].proxy];

    let client = "client_id=app&client_secret=secret";
    let form = format!("grant_type=client_credentials&{client}");
    let token = oauth2::post(&first, "/oauth2/token", &form).expect(200);
    assert_eq!(oauth2::status(&first, &token), 200);
    wait_for("the other follower accepts the token", || {
        oauth2::status(&second, &token) == 200
    });

    let form = "client_id=app&response_type=code&provision_key=pk&authenticated_userid=u1";
    let body = oauth2::post(&first, "/oauth2/authorize", form).expect(200);
    let uri = body["redirect_uri"].as_str().expect("a URL");
    let (_, code) = uri.split_once("code=").expect("a code");
    let form = format!("grant_type=authorization_code&{client}&code={code}");
    let exchange = |proxy| oauth2::post(proxy, "/oauth2/token", &form).status;
    assert_eq!([exchange(&first), exchange(&second)], [200, 400]);
}

#[test]
fn a_follower_stores_sessions_on_its_member() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    publish_with_key(&member, &upstream);
    member.add_plugin("session", json!({"storage": "kong"}));
    let follower = follower(&[address], &[WRITABLE]);

    wait_for_status(&follower, WITH_KEY, 200);
    wait_for("the member has the session", || {
        member.admin.get("/sessions").expect(200)["data"][0].is_object()
    });
}

#[test]
#[ignore = "needs openssl"]
fn a_follower_orders_a_certificate_for_all() {
    let server = AcmeServer::start();
    let (member, address) = member(&[]);
    member.add_plugin("acme", server.config());
    let follower = follower(&[address], &[WRITABLE]);
    server.verify_with(&follower);

    wait_for_certificate(&follower);
    assert_eq!(
        certificate(&member, "a.test"),
        certificate(&follower, "a.test")
    );
    assert_eq!(server.orders(), 1);
}

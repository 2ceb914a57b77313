//! Plugins that store what clients cause, which a data plane can't do.

use serde_json::json;
use support::acme::{AcmeServer, wait_for_certificate};
use support::oauth2::{self, add_oauth2};
use support::{Folder, Node, PostgresServer, Upstream, free_ports, wait_for};

use super::{
    Pair, control_plane, data_plane, data_planes, publish, ready, start_data_plane, wait_for_log,
    wait_for_status,
};

const READ_ONLY: (&str, &str) = (
    "cluster_read_only_secret",
    "a secret for the read-only followers",
);

/// A member that sends all requests to an upstream, and its read-only follower.
fn member_and_follower(upstream: &Upstream) -> (Node, Node) {
    let [address] = free_ports::<1>().map(|address| address.to_string());
    let trusted = ("trusted_ips", "127.0.0.1");
    let member = Node::with_route_to(
        upstream,
        &[("cluster_listen", &address), READ_ONLY, trusted],
    );
    let follower = Node::start(&[("cluster_follow", &address), READ_ONLY, trusted]);
    wait_for("the follower is ready", || ready(&follower));
    (member, follower)
}

#[test]
fn a_control_plane_rejects_them_by_name() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[]);
    publish(&control, "orders", &upstream);

    let oauth2 = json!({"name": "oauth2", "config": {"enable_client_credentials": true}});
    let acme = json!({"account_email": "a@b.test", "api_uri": upstream.url()});
    for (path, plugin, reason) in [
        ("/routes/orders/plugins", oauth2.clone(), "oauth2 can't"),
        (
            "/routes/orders/plugins",
            json!({"name": "session", "config": {"storage": "kong"}}),
            "session with storage = kong can't",
        ),
        (
            "/plugins",
            json!({"name": "acme", "config": acme}),
            "acme with storage = shm can't",
        ),
    ] {
        let rejection = control.admin.post(path, plugin).expect(400);
        let message = rejection["message"].as_str().expect("a message");
        assert!(message.contains(reason), "{message}");
    }

    // A change can't get around that.
    let session = control.add_plugin("session", json!({"storage": "cookie"}));
    let path = format!("/plugins/{}", session["id"].as_str().expect("an ID"));
    let stored = json!({"config": {"storage": "kong"}});
    control.admin.patch(&path, stored).expect(400);

    // Followers that can write are able to run all plugins.
    let secret = "a secret for followers that can write".to_owned();
    let control = control.restart_with(&[("cluster_follower_secret", secret)]);
    control.admin.add("/routes/orders/plugins", oauth2);
}

#[test]
fn a_read_only_follower_checks_tokens_but_issues_none() {
    let upstream = Upstream::start("hello");
    let (member, follower) = member_and_follower(&upstream);
    add_oauth2(&member);
    wait_for_status(&follower, "/", 401);

    let form = "grant_type=client_credentials&client_id=app&client_secret=secret";
    let refusal = oauth2::post(&follower.proxy, "/oauth2/token", form).expect(501);
    let description = refusal["error_description"].as_str().expect("a text");
    assert!(description.starts_with("oauth2 can't issue tokens"));

    let token = oauth2::post(&member.proxy, "/oauth2/token", form).expect(200);
    wait_for("the follower accepts the member's token", || {
        oauth2::status(&follower.proxy, &token) == 200
    });
}

#[test]
fn a_read_only_follower_closes_only_the_routes_with_stored_sessions() {
    let upstream = Upstream::start("hello");
    let (member, follower) = member_and_follower(&upstream);
    publish(&member, "orders", &upstream);
    let session = json!({"name": "session", "config": {"storage": "kong"}});
    let session = member.admin.add("/routes/orders/plugins", session);

    wait_for_status(&follower, "/orders", 503);
    wait_for_log(&follower, "session with storage = kong can't run");
    assert_eq!(follower.proxy.get("/").status, 200);
    assert_eq!(member.proxy.get("/orders").status, 200);

    let path = format!("/plugins/{}", session["id"].as_str().expect("an ID"));
    let in_cookie = json!({"config": {"storage": "cookie"}});
    member.admin.patch(&path, in_cookie).expect(200);
    wait_for_status(&follower, "/orders", 200);
}

#[test]
#[ignore = "needs openssl"]
fn a_data_plane_proves_the_name_for_a_certificate_that_its_control_plane_orders() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[]);
    let server = AcmeServer::start();
    let mut config = server.config();
    config["storage"] = "kong".into();
    control.add_plugin("acme", config);
    publish(&control, "orders", &upstream);

    let data = data_plane(address, &pair, &[]);
    server.verify_with(&data);
    assert!(!support::acme::certificate(&data, "a.test").contains("ACME CA"));
    wait_for_log(&data, "acme can't order a certificate");
    assert_eq!(data.proxy.get("/orders").status, 200);

    let order = json!({"host": "a.test"});
    control.admin.post("/acme", order).expect(201);
    wait_for_certificate(&data);
    assert_eq!(server.orders(), 1);
}

#[test]
fn data_planes_share_a_limit_which_kong_rejects_in_hybrid_mode() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[]);
    publish(&control, "orders", &upstream);
    control.add_plugin("rate-limiting", json!({"year": 4, "policy": "cluster"}));

    let data_planes = [(); 2].map(|()| data_plane(address, &pair, &[]));
    let requests = data_planes.iter().cycle().take(6);
    let statuses = Vec::from_iter(requests.map(|node| node.proxy.get("/orders").status));
    assert_eq!(statuses, [200, 200, 200, 200, 429, 429]);
}

#[test]
fn a_data_plane_without_a_plugin_closes_its_route_and_still_gets_other_changes() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let plugin = "kong/plugins/guard";
    std::fs::create_dir_all(folder.path(plugin)).expect("a folder");
    folder.write(
        &format!("{plugin}/handler.lua"),
        "return {PRIORITY = 1, VERSION = '1', access = function() kong.response.exit(403) end}",
    );
    folder.write(
        &format!("{plugin}/schema.lua"),
        "return {name = 'guard', fields = {{config = {type = 'record', fields = {}}}}}",
    );
    let path = folder.path("?.lua");
    let custom = [("plugins", "bundled,guard"), ("lua_package_path", &path)];
    let control = control_plane(address, &pair, &custom);
    let data = data_plane(address, &pair, &[]);

    publish(&control, "guarded", &upstream);
    crate::add_by_force(
        &control,
        "/routes/guarded/plugins",
        json!({"name": "guard"}),
    );
    publish(&control, "orders", &upstream);
    wait_for_status(&data, "/orders", 200);
    assert_eq!(data.proxy.get("/guarded").status, 503);
}

#[test]
fn only_data_planes_need_the_secrets_and_one_without_them_is_listed() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[]);
    publish(&control, "orders", &upstream);
    control.add_plugin("session", json!({"secret": "{vault://env/only-here}"}));
    assert!(ready(&control));

    let name = address.to_string();
    let role = [
        ("role", "data_plane"),
        ("database", "off"),
        ("cluster_control_plane", &name),
    ];
    let settings = [&role[..], &pair.settings()].concat();
    let secret = [("ONLY_HERE", "a secret")];
    let with_secret = Node::start_in(folder.path("data").into(), &settings, &secret);
    wait_for_status(&with_secret, "/orders", 200);

    let _without = start_data_plane(address, &pair, &[]);
    wait_for("one data plane says what it lacks", || {
        let mut listed = data_planes(&control);
        listed.sort_by_key(|entry| entry["sync_status"].to_string());
        let [normal, unknown] = &listed[..] else {
            return false;
        };
        let error = unknown["troop_error"].as_str().unwrap_or_default();
        normal["sync_status"] == "normal"
            && unknown["sync_status"] == "unknown"
            && error.contains("cannot use the plugin session")
    });
}

#[test]
#[ignore = "needs postgres"]
fn an_import_to_the_database_of_a_control_plane_rejects_them_too() {
    let (folder, server) = (Folder::create(), PostgresServer::start());
    let (pair, [address]) = (Pair::generate(&folder), free_ports::<1>());
    let listen = address.to_string();
    let role = [("role", "control_plane"), ("cluster_listen", &*listen)];
    let control = server.node(&[&role[..], &pair.settings()].concat());

    let plugin = json!({"name": "session", "config": {"storage": "kong"}});
    let document = json!({"_format_version": "3.0", "plugins": [plugin]});
    let file = folder.write("kong.json", document.to_string());
    let database = server.settings();
    let settings = [&role[..], &pair.settings(), &crate::borrowed(&database)].concat();
    let imported = control.run_with(&["config", "db_import", &file], &settings);

    assert!(
        imported.stderr.contains("session with storage = kong"),
        "{imported:?}"
    );
    assert_eq!(control.admin.get("/plugins").expect(200)["data"], json!([]));
}

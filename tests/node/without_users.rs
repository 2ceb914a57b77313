//! Who can use the Admin API while it has no users.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use support::{
    Client, Folder, Node, Output, Process, curl, free_ports, program, run_in_namespaces, shell,
    troop, wait_for,
};

/// Addresses that a test gives to the loopback interface of its own network.
const GATEWAY: &str = "10.0.0.1";
const PRIVATE: &str = "172.17.0.1";
const PUBLIC: &str = "203.0.113.9";

const ON_ALL_ADDRESSES: [(&str, &str); 2] = [
    ("admin_listen", "ADMIN, 0.0.0.0:8001"),
    ("admin_gui_listen", "0.0.0.0:8002"),
];
const CLUSTER: [(&str, &str); 3] = [
    ("cluster", "on"),
    ("cluster_insecure", "on"),
    ("cluster_listen", "127.0.0.1:8005"),
];
const FOLLOWER_SECRET: (&str, &str) = (
    "cluster_follower_secret",
    "5d1f0c7a9be34826a0f7c3d94e61b8527c09ad3e",
);
const OFF: (&str, &str) = ("enforce_rbac", "off");
const PASSWORD: (&str, &str) = ("password", "the-token");
const TOKEN: [&str; 2] = ["-H", "Kong-Admin-Token: the-token"];

fn in_own_network(test: impl FnOnce()) {
    run_in_namespaces(|| {
        for address in [GATEWAY, PRIVATE, PUBLIC] {
            let added = shell(&format!("ip address add {address}/32 dev lo"));
            assert!(added.success, "{added:?}");
        }
        test();
    });
}

fn ready_node(settings: &[&[(&str, &str)]]) -> Node {
    let node = Node::start(&settings.concat());
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    node
}

/// The status of the response to a client with this address.
fn status(client: &str, url: &str, options: &[&str]) -> u16 {
    let output = ["-o", "/dev/null", "-w", "%{http_code}"];
    let done = curl(&[&["--interface", client, url], &output[..], options].concat());
    done.stdout.parse().expect("a status")
}

/// The statuses of the Admin API's port and the console's for this client, which must be equal.
#[track_caller]
fn status_of_both_ports(client: &str, options: &[&str]) -> u16 {
    let [admin, console] = ["8001/key-auths", "8002/api/key-auths"]
        .map(|target| status(client, &format!("http://{GATEWAY}:{target}"), options));
    assert_eq!(admin, console, "{client} {options:?}");
    admin
}

#[test]
#[ignore = "needs curl, namespaces"]
fn only_callers_nearby_need_no_token() {
    in_own_network(|| {
        for (settings, expected) in [
            (&[][..], [200, 403]),
            (&[("database", "off")], [200, 403]),
            (&CLUSTER, [403, 403]),
            (&[OFF], [200, 200]),
            (&[&CLUSTER[..], &[OFF]].concat(), [200, 200]),
        ] {
            let node = Node::start(&[&ON_ALL_ADDRESSES[..], settings].concat());
            wait_for("its own machine gets in", || node.admin.is_ok("/key-auths"));

            let found = [PRIVATE, PUBLIC].map(|client| status_of_both_ports(client, &[]));
            assert_eq!(found, expected, "{settings:?}");

            let probe = status(PRIVATE, &format!("http://{GATEWAY}:8001/status"), &[]);
            assert_eq!(probe, 200, "{settings:?}");
        }
    });
}

#[test]
#[ignore = "needs curl, namespaces"]
fn a_token_or_a_certificate_works_from_everywhere() {
    in_own_network(|| {
        let node = ready_node(&[&ON_ALL_ADDRESSES, &CLUSTER, &[PASSWORD]]);
        assert_eq!(status_of_both_ports(PUBLIC, &TOKEN), 200);
        drop(node);

        let pair = rcgen::generate_simple_self_signed(["client".to_owned()]).expect("a pair");
        let folder = Folder::create();
        let certificate = folder.write("client.crt", pair.cert.pem());
        let key = folder.write("client.key", pair.signing_key.serialize_pem());
        let _node = ready_node(&[&[
            ("admin_listen", "ADMIN, 0.0.0.0:8444 ssl"),
            ("nginx_admin_ssl_verify_client", "optional"),
            ("nginx_admin_ssl_client_certificate", &certificate),
        ]]);

        let url = format!("https://{GATEWAY}:8444/key-auths");
        assert_eq!(status(PUBLIC, &url, &[]), 403);
        assert_eq!(
            status(PUBLIC, &url, &["--cert", &certificate, "--key", &key]),
            200
        );
    });
}

#[test]
#[ignore = "needs curl, namespaces"]
fn a_route_to_the_admin_api_does_not_make_the_internet_local() {
    in_own_network(|| {
        let node = ready_node(&[&[("proxy_listen", "0.0.0.0:8000")]]);
        let service = json!({"name": "admin", "url": format!("http://{}", node.admin)});
        node.admin.add("/services", service);
        node.admin
            .add("/services/admin/routes", json!({"paths": ["/admin"]}));

        let url = format!("http://{GATEWAY}:8000/admin/key-auths");
        assert_eq!(status(PRIVATE, &url, &[]), 200);
        assert_eq!(status(PUBLIC, &url, &[]), 403);
        assert_eq!(
            status(PUBLIC, &url, &["-H", "X-Forwarded-For: 10.0.0.2"]),
            403
        );
    });
}

#[test]
#[ignore = "needs curl, namespaces"]
fn a_name_that_a_web_page_could_have_is_rejected() {
    in_own_network(|| {
        let url = format!("http://{GATEWAY}:8001/key-auths");
        let allowed = ("admin_allowed_hosts", "admin.example.com");
        for (settings, host, expected) in [
            (&[][..], "kong:8001", 200),
            (&[], "localhost:18001", 200),
            (&[], "kong-admin.kong.svc.cluster.local", 200),
            (&[], "admin.example.com:8001", 403),
            (&[allowed], "admin.example.com:8001", 200),
            (&[PASSWORD], "admin.example.com:8001", 200),
        ] {
            let _node = ready_node(&[&ON_ALL_ADDRESSES, settings]);
            let header = format!("Host: {host}");
            let found = status(PRIVATE, &url, &[TOKEN[0], TOKEN[1], "-H", &header]);
            assert_eq!(found, expected, "{host} {settings:?}");
        }
    });
}

#[test]
#[ignore = "needs curl, namespaces"]
fn a_follower_on_another_machine_needs_a_token_or_the_consent_of_its_member() {
    in_own_network(|| {
        let address = format!("{GATEWAY}:8005");
        let accepts = [("cluster_listen", &*address), FOLLOWER_SECRET];
        let follows = [("cluster_follow", &*address), FOLLOWER_SECRET];

        for (settings, expected) in [(&[][..], 403), (&[OFF], 200), (&[PASSWORD], 200)] {
            let _member = ready_node(&[&accepts, settings]);
            let follower = ready_node(&[&follows, &ON_ALL_ADDRESSES]);

            for client in ["127.0.0.1", GATEWAY, PRIVATE, PUBLIC] {
                let found = status(client, &format!("http://{GATEWAY}:8001/key-auths"), &TOKEN);
                assert_eq!(found, expected, "{client} {settings:?}");
            }
            assert_eq!(status_of_both_ports(PRIVATE, &TOKEN), expected);

            let dumped = follower.run(&["config", "dump"]);
            assert!(dumped.success, "commands read its copy: {dumped:?}");
        }
    });
}

/// Starts a node from a settings file with these lines, and with no listeners but those in them.
fn start_from_file(folder: &Folder, lines: &[String]) -> Process {
    let closed = ["admin", "admin_gui", "proxy", "status"].map(|api| format!("{api}_listen = off"));
    let file = folder.write("troop.conf", [&closed[..], lines].concat().join("\n"));

    let mut command = Command::new(program());
    command.args(["start", "-c", &file, "-p", &folder.path("prefix")]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    Process(command.spawn().expect("the program runs"))
}

#[test]
fn a_follower_does_not_open_an_admin_api_that_is_off() {
    let [address] = free_ports().map(|address| address.to_string());
    let folder = Folder::create();
    let settings = [("cluster_listen", &*address), FOLLOWER_SECRET];
    let lines = settings.map(|(name, value)| format!("{name} = {value}"));
    let _member = start_from_file(&folder, &lines);
    let follower = ready_node(&[&[("cluster_follow", &*address), FOLLOWER_SECRET]]);

    assert_eq!(follower.admin.get("/key-auths").status, 403);
    let added = follower
        .admin
        .post("/consumers", json!({"username": "eve"}));
    assert_eq!(added.status, 403);
}

#[test]
fn the_admin_api_stays_closed_when_the_last_user_is_gone() {
    let node = Node::start(&[]);
    assert!(
        node.run(&["admin", "create", "anna", "-r", "admin"])
            .success
    );
    assert!(node.run(&["admin", "delete", "anna"]).success);
    assert_eq!(node.admin.get("/key-auths").status, 401);

    let node = node.restart();
    assert_eq!(node.admin.get("/key-auths").status, 401);

    let created = node.run(&["admin", "create", "ben", "-r", "admin"]);
    let token = [("Kong-Admin-Token", created.stdout.trim())];
    assert_eq!(node.admin.send("GET", "/key-auths", &token, "").status, 200);
    assert!(node.run(&["admin", "delete", "ben"]).success);

    let node = node.restart_with(&[(OFF.0, OFF.1.to_owned())]);
    assert_eq!(node.admin.get("/key-auths").status, 200);
}

#[test]
fn a_password_file_in_the_settings_file_protects_the_admin_api() {
    let folder = Folder::create();
    let token = folder.write("token", "the-token\n");
    let [address] = free_ports();
    let lines = [
        format!("password_file = {token}"),
        format!("admin_listen = {address}"),
    ];
    let _node = start_from_file(&folder, &lines);

    let admin = Client::to(address);
    wait_for("the node responds", || admin.try_get("/status").is_some());
    assert_eq!(admin.get("/services").status, 401);
    let token = [("Kong-Admin-Token", "the-token")];
    assert_eq!(admin.send("GET", "/services", &token, "").status, 200);
}

/// What `troop check` names for the changed default with this name.
fn affected(checked: &Output, name: &str) -> Value {
    let report: Value = serde_json::from_str(&checked.stdout).expect("JSON");
    let mut notices = report["changed_defaults"].as_array().into_iter().flatten();
    let notice = notices.find(|notice| notice["name"] == name);
    notice.map_or(json!([]), |notice| notice["affects"].clone())
}

#[test]
fn check_names_the_ways_in_that_need_a_user() {
    let node = Node::start(&[]);
    let service = json!({"name": "admin", "url": "http://127.0.0.1:8001"});
    node.admin.add("/services", service);

    let check = |settings: &[(&str, &str)]| {
        let public = [
            ("prefix", node.prefix_text()),
            ("admin_listen", "0.0.0.0:8001"),
        ];
        let checked = troop(&["check", "--json"], &[&public[..], settings].concat());
        ["private-admin-api", "cluster-admin-api"].map(|name| affected(&checked, name))
    };
    let ways_in = json!(["admin_listen 0.0.0.0:8001", "service 'admin'"]);
    let followers = json!(["setting cluster_follower_secret"]);
    let nothing = [json!([]), json!([])];

    assert_eq!(check(&[]), [ways_in.clone(), json!([])]);
    assert_eq!(check(&[FOLLOWER_SECRET]), [ways_in.clone(), followers]);
    assert_eq!(check(&CLUSTER), [json!([]), ways_in]);
    assert_eq!(check(&[FOLLOWER_SECRET, OFF]), nothing);
    assert_eq!(check(&[FOLLOWER_SECRET, PASSWORD]), nothing);

    assert!(
        node.run(&["admin", "create", "anna", "-r", "admin"])
            .success
    );
    assert_eq!(check(&[FOLLOWER_SECRET]), nothing);
}

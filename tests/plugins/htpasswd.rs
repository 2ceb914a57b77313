//! `basic-auth` with the users of an htpasswd file.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;
use support::{Node, Upstream};

const PASSWORD: &str = "a password: longer than one hash";
/// The hashes were made by OpenSSL and libxcrypt.
const FILE: &str = "# Staff
anna:$apr1$doNi/UvH$Sevge3R.m1v5wnqyb4Z.F0
ben:$1$hU01wlwh$6XGmXP4tZSQdTj5U3EM3Y1:a comment
carl:$2y$04$abcdefghijklmnopqrstuuZoY9stUpGw5NSaZurmjeUhbAvT4Lzxq
dora:{SHA}KESw7OXteoClj61DpSwEi25Yv1g=
";

#[test]
fn only_the_users_of_the_file_pass() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "eve"}));
    let credential = json!({"username": "eve", "password": PASSWORD});
    node.admin.add("/consumers/eve/basic-auth", credential);
    node.add_plugin(
        "basic-auth",
        json!({"htpasswd": FILE, "hide_credentials": true}),
    );

    let log_in = |user: &str, password: &str| {
        let header = format!(
            "Basic {}",
            BASE64_STANDARD.encode(format!("{user}:{password}"))
        );
        node.proxy
            .send("GET", "/", &[("Authorization", &header)], "")
            .status
    };
    for user in ["anna", "ben", "carl", "dora"] {
        let statuses = [PASSWORD, "wrong", "", PASSWORD].map(|password| log_in(user, password));
        assert_eq!(statuses, [200, 401, 401, 200], "{user}");
    }
    assert_eq!(
        (log_in("eve", PASSWORD), node.proxy.get("/").status),
        (401, 401)
    );

    let received = &upstream.requests()[0];
    assert_eq!(received.header("X-Credential-Identifier"), Some("anna"));
    assert_eq!(received.header("Authorization"), None);
}

#[test]
fn an_unusable_line_is_named_but_not_repeated() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);

    for (file, line) in [
        (format!("{FILE}fred:plain-secret"), "line 6"),
        (FILE.replace("$2y$04", "$2y$31"), "line 4"),
    ] {
        let plugin = json!({"name": "basic-auth", "config": {"htpasswd": file}});
        let error = node.admin.post("/plugins", plugin).expect(400).to_string();
        assert!(
            error.contains(line) && !error.contains("plain-secret"),
            "{error}"
        );
    }
}

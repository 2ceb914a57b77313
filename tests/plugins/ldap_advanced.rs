//! `ldap-auth-advanced` with the users and groups of an OpenLDAP server.

use serde_json::{Value, json};
use support::{Node, Upstream, wait_for};

use super::ldap::OpenLdap;

/// Users in two places, of which one name exists twice.
const ENTRIES: &str = "\
dn: dc=test
objectClass: dcObject
objectClass: organization
dc: test
o: Test

dn: ou=people,dc=test
objectClass: organizationalUnit
ou: people

dn: ou=robots,dc=test
objectClass: organizationalUnit
ou: robots

dn: cn=Anna A,ou=people,dc=test
objectClass: person
objectClass: uidObject
cn: Anna A
sn: A
uid: anna
userPassword: secret
memberOf: cn=staff,ou=groups,dc=test
memberOf: cn=admins,ou=groups,dc=test

dn: uid=bob,ou=people,dc=test
objectClass: person
objectClass: uidObject
cn: Bob
sn: B
seeAlso: cn=guests,ou=groups,dc=test
uid: bob
userPassword: secret

dn: uid=twice,ou=people,dc=test
objectClass: person
objectClass: uidObject
cn: One
sn: One
uid: twice
userPassword: secret

dn: uid=twice,ou=robots,dc=test
objectClass: person
objectClass: uidObject
cn: Two
sn: Two
uid: twice
userPassword: secret
";

fn config(server: &OpenLdap, more: Value) -> Value {
    let mut config = json!({
        "ldap_host": "127.0.0.1", "ldap_port": server.encrypted.port(), "ldaps": true,
        "bind_dn": "uid=admin,dc=test", "ldap_password": "right", "base_dn": "dc=test",
        "attribute": "uid", "group_base_dn": "ou=groups,dc=test", "group_name_attribute": "cn",
        "verify_ldap_host": false,
    });
    for (name, value) in more.as_object().expect("an object") {
        config[name] = value.clone();
    }
    config
}

/// The status for a user with this password.
fn status(node: &Node, user: &str, password: &str) -> u16 {
    let credentials = format!("{user}:{password}");
    let credentials = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, credentials);
    let header = format!("ldap {credentials}");
    let response = node
        .proxy
        .send("GET", "/", &[("Authorization", &header)], "");
    if response.status == 401 {
        let challenge = response.header("WWW-Authenticate");
        assert_eq!(challenge, Some("LDAP realm=\"users\""));
    }
    response.status
}

#[test]
#[ignore = "needs slapd"]
fn users_are_found_by_a_search_and_have_a_consumer() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    for consumer in [
        json!({"username": "anna"}),
        json!({"username": "ANNA"}),
        json!({"username": "robert", "custom_id": "bob"}),
        json!({"username": "twice"}),
    ] {
        node.admin.add("/consumers", consumer);
    }
    let more = json!({"realm": "users", "hide_credentials": true});
    node.add_plugin("ldap-auth-advanced", config(&server, more));
    for (user, password, expected) in [
        ("anna", "secret", 200),
        // the consumer is the one with the name on the server
        ("ANNA", "secret", 200),
        ("bob", "secret", 200),
        ("anna", "wrong", 401),
        ("anna", "", 401),
        ("twice", "secret", 401),
        ("nobody", "secret", 401),
        ("*", "secret", 401),
        ("ann*", "secret", 401),
        ("anna)(uid=*", "secret", 401),
        ("x)(|(uid=anna", "secret", 401),
    ] {
        assert_eq!(
            status(&node, user, password),
            expected,
            "{user}: {}",
            node.log()
        );
    }
    let requests = upstream.requests();
    let consumers: Vec<_> = requests
        .iter()
        .map(|request| request.header("X-Consumer-Username"))
        .collect();
    assert_eq!(consumers, [Some("anna"), Some("anna"), Some("robert")]);
    assert_eq!(requests[0].header("Authorization"), None);
    let groups = requests[0].header("X-Authenticated-Groups");
    assert_eq!(groups, Some("staff, admins"));
    assert_eq!(requests[2].header("X-Authenticated-Groups"), None);
}

#[test]
#[ignore = "needs slapd"]
fn groups_can_be_required() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    for (required, expected) in [
        (json!(["staff admins"]), [200, 403]),
        (json!(["staff others"]), [403, 403]),
        (json!(["others", "staff"]), [200, 403]),
    ] {
        let node = Node::with_route_to(&upstream, &[]);
        let more = json!({"consumer_optional": true, "groups_required": required});
        node.add_plugin("ldap-auth-advanced", config(&server, more));
        let acl = json!({"allow": ["staff"], "always_use_authenticated_groups": true});
        node.add_plugin("acl", acl);
        let found = ["anna", "bob"].map(|user| status(&node, user, "secret"));
        assert_eq!(found, expected, "{required}: {}", node.log());
    }
    let request = upstream.requests().pop().expect("a request");
    let groups = request.header_values("X-Authenticated-Groups");
    assert_eq!(groups, ["staff, admins"]);
}

#[test]
#[ignore = "needs slapd"]
fn a_session_does_not_replace_the_required_groups() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    for name in ["guest", "anna", "bob"] {
        node.admin.add("/consumers", json!({"username": name}));
    }
    node.add_plugin("session", json!({"remember": true}));
    let all = json!({"anonymous": "guest"});
    node.add_plugin("ldap-auth-advanced", config(&server, all));
    let route = json!({"name": "admin", "paths": ["/admin"]});
    node.admin.add("/services/s/routes", route);
    let admins = json!({"anonymous": "guest", "groups_required": ["admins"]});
    let plugin = json!({"name": "ldap-auth-advanced", "config": config(&server, admins)});
    node.admin.add("/routes/admin/plugins", plugin);
    let route = json!({"name": "other", "paths": ["/other"]});
    node.admin.add("/services/s/routes", route);
    let others = json!({"anonymous": "guest", "groups_required": ["admins"],
        "group_base_dn": "ou=others,dc=test"});
    let plugin = json!({"name": "ldap-auth-advanced", "config": config(&server, others)});
    node.admin.add("/routes/other/plugins", plugin);
    node.add_plugin("key-auth", json!({"anonymous": "guest"}));
    node.admin
        .add("/consumers/bob/key-auth", json!({"key": "k"}));
    // anna:secret and bob:secret
    for (login, expected) in [
        ("ldap YW5uYTpzZWNyZXQ=", 200),
        ("ldap Ym9iOnNlY3JldA==", 403),
    ] {
        let response = node.proxy.send("GET", "/", &[("Authorization", login)], "");
        // with only this cookie, each request renews the session
        let cookie = response.header_values("Set-Cookie")[1].split(';').next();
        let cookie = [("Cookie", cookie.expect("a value"))];
        let response = node.proxy.send("GET", "/admin", &cookie, "");
        assert_eq!(response.status, expected, "{login}");
        node.proxy.send("GET", "/other", &cookie, "");
        let request = upstream.requests().pop().expect("a request");
        assert_eq!(request.header("X-Consumer-Username"), Some("guest"));
        assert_eq!(request.header("X-Authenticated-Groups"), None);
        node.proxy.send("GET", "/other?apikey=k", &cookie, "");
        let request = upstream.requests().pop().expect("a request");
        assert_eq!(request.header("X-Consumer-Username"), Some("bob"));
        // the server isn't asked, as the session is enough
        let wrong = [cookie[0], ("Authorization", "ldap Ym9iOndyb25n")];
        node.proxy.send("GET", "/", &wrong, "");
        let request = upstream.requests().pop().expect("a request");
        assert_ne!(request.header("X-Consumer-Username"), Some("guest"));
        let both = [cookie[0], ("Authorization", login)];
        let response = node.proxy.send("GET", "/other", &both, "");
        assert_eq!(
            (response.status, response.header("Set-Cookie")),
            (403, None)
        );
    }
}

#[test]
#[ignore = "needs slapd"]
fn a_user_without_groups_does_not_get_those_of_a_session() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    for name in ["anna", "bob"] {
        node.admin.add("/consumers", json!({"username": name}));
    }
    node.add_plugin("session", json!({"remember": true}));
    node.add_plugin("ldap-auth-advanced", config(&server, json!({})));
    let anna = [("Authorization", "ldap YW5uYTpzZWNyZXQ=")];
    let response = node.proxy.send("GET", "/", &anna, "");
    let cookie = response.header_values("Set-Cookie")[1].split(';').next();
    let bob = [
        ("Cookie", cookie.expect("a value")),
        ("Authorization", "ldap Ym9iOnNlY3JldA=="),
    ];
    node.proxy.send("GET", "/", &bob, "");
    let request = upstream.requests().pop().expect("a request");
    assert_eq!(request.header("X-Consumer-Username"), Some("bob"));
    assert_eq!(request.header("X-Authenticated-Groups"), None);
}

#[test]
#[ignore = "needs slapd"]
fn without_an_account_users_read_their_own_entry() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let more = json!({"bind_dn": null, "ldap_password": null, "base_dn": "ou=people,dc=test",
        "attribute": "cn", "consumer_optional": true, "realm": "users"});
    node.add_plugin("ldap-auth-advanced", config(&server, more));
    assert_eq!(status(&node, "anna a", "secret"), 200, "{}", node.log());
    assert_eq!(status(&node, "Anna A", "wrong"), 401);
    assert_eq!(status(&node, "Anna A,ou=people", "secret"), 401);
    let request = upstream.requests().pop().expect("a request");
    let identifier = request.header("X-Credential-Identifier");
    assert_eq!(identifier, Some("Anna A"));
    assert!(request.header("X-Authenticated-Groups").is_some());
}

#[test]
#[ignore = "needs slapd"]
fn a_wrong_password_of_the_account_is_not_the_users_fault() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let more = json!({"ldap_password": "wrong", "consumer_optional": true});
    node.add_plugin("ldap-auth-advanced", config(&server, more));
    assert_eq!(status(&node, "anna", "secret"), 500);
    wait_for("the reason is logged", || {
        node.log().contains("the server rejects 'bind_dn'")
    });
    assert!(!node.log().contains("secret"));
}

#[test]
#[ignore = "needs slapd"]
fn names_of_headers_attributes_and_consumers_can_differ() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let consumer = json!({"username": "anna", "custom_id": "bob"});
    node.admin.add("/consumers", consumer);
    let more = json!({"header_type": "basic", "consumer_by": ["custom_id"],
        "group_member_attribute": "seeAlso", "log_search_results": true});
    node.add_plugin("ldap-auth-advanced", config(&server, more));
    for (user, expected) in [("YW5uYTpzZWNyZXQ=", 401), ("Ym9iOnNlY3JldA==", 200)] {
        let authorization = format!("Basic {user}");
        let headers = [("Authorization", authorization.as_str())];
        assert_eq!(node.proxy.send("GET", "/", &headers, "").status, expected);
    }
    let groups = upstream.requests()[0]
        .header("X-Authenticated-Groups")
        .map(str::to_owned);
    assert_eq!(groups.as_deref(), Some("guests"));
    wait_for("the entry is logged", || {
        node.log().contains("uid=bob,ou=people,dc=test")
    });
}

#[test]
#[ignore = "needs slapd"]
fn connections_can_become_encrypted() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let authority = format!(
        "{}/tests/conformance/tls/ca.crt",
        env!("CARGO_MANIFEST_DIR")
    );
    let trusting = Node::with_route_to(&upstream, &[("lua_ssl_trusted_certificate", &authority)]);
    let other = Node::with_route_to(&upstream, &[]);
    for (node, verifies, expected) in [
        (&other, true, 500),
        (&other, false, 200),
        (&trusting, true, 200),
    ] {
        let more = json!({"ldap_port": server.plain.port(), "ldaps": false, "start_tls": true,
            "verify_ldap_host": verifies, "consumer_optional": true});
        let plugin = node.add_plugin("ldap-auth-advanced", config(&server, more));
        assert_eq!(status(node, "anna", "secret"), expected, "{}", node.log());
        let id = plugin["id"].as_str().expect("an ID");
        node.admin.delete(&format!("/plugins/{id}"));
    }
}

/// The number of open connections to a port.
fn connections_to(port: u16) -> usize {
    let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux");
    let server = format!("0100007F:{port:04X}");
    let lines = table.lines().map(str::split_whitespace);
    lines
        .filter(|line| line.clone().skip(2).take(2).eq([server.as_str(), "01"]))
        .count()
}

#[test]
#[ignore = "needs slapd"]
fn passwords_and_connections_are_kept_as_long_as_configured() {
    let server = OpenLdap::with_entries(ENTRIES);
    let upstream = Upstream::start("ok");
    let nodes = [(600, 0), (0, 600_000)].map(|(cache_ttl, keepalive)| {
        let node = Node::with_route_to(&upstream, &[]);
        let more = json!({"cache_ttl": cache_ttl, "keepalive": keepalive,
            "consumer_optional": true});
        node.add_plugin("ldap-auth-advanced", config(&server, more));
        assert_eq!(status(&node, "anna", "secret"), 200);
        node
    });
    let port = server.encrypted.port();
    wait_for("one connection is closed", || connections_to(port) == 1);
    drop(server);
    let statuses = nodes.map(|node| status(&node, "anna", "secret"));
    assert_eq!(statuses, [200, 500]);
}

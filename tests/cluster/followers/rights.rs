//! A follower's Admin API is never more open than its member's, or than its own settings say.

use serde_json::json;
use support::{Folder, Upstream, free_ports};

use super::{
    PASSWORD, READ_ONLY, WITH_KEY, WRITABLE, follower, member, publish_with_key, wait_for_problem,
    wait_for_status,
};

const ENFORCED: (&str, &str) = ("enforce_rbac", "on");

/// A member with single sign-on has no users of its own either.
#[test]
fn a_follower_requires_tokens_if_its_member_does_without_users() {
    let (mut member, address) = member(&[ENFORCED]);
    let follower = follower(&[address], &[WRITABLE]);
    assert_eq!(follower.admin.get("/").status, 401);
    let changed = follower.admin.put("/debug/node/log-level/debug", json!({}));
    assert_eq!(changed.status, 401);

    member.kill();
    wait_for_problem(&follower, "cannot connect");
    assert_eq!(follower.admin.get("/key-auths").status, 401);

    assert!(follower.run(&["stop"]).success);
    let follower = follower.restart();
    assert_eq!(follower.admin.get("/key-auths").status, 401);
}

#[test]
fn a_follower_that_requires_tokens_passes_nothing_on_to_an_open_member() {
    let (member, address) = member(&[]);
    publish_with_key(&member, &Upstream::start("from upstream"));
    let follower = follower(&[address], &[WRITABLE, ENFORCED]);

    assert_eq!(follower.admin.get("/key-auths").status, 403);
    assert_eq!(follower.admin.delete("/consumers/anna").status, 403);
    assert_eq!(member.admin.get("/consumers/anna").status, 200);
}

#[test]
fn a_follower_requires_no_tokens_if_its_member_has_turned_them_off() {
    let (_member, address) = member(&[PASSWORD, ("enforce_rbac", "off")]);
    let follower = follower(&[address], &[WRITABLE]);

    assert_eq!(follower.admin.get("/").status, 200);
}

#[test]
fn a_follower_needs_client_certificates_or_tokens_if_its_member_requires_certificates() {
    let pair = rcgen::generate_simple_self_signed(["client".to_owned()]).expect("a certificate");
    let folder = Folder::create();
    let authority = folder.write("client.crt", pair.cert.pem());
    let listeners = free_ports::<2>().map(|address| format!("ADMIN, {address} ssl"));
    let verifying = |number: usize| {
        [
            ("admin_listen", &*listeners[number]),
            ("nginx_admin_ssl_verify_client", "on"),
            ("nginx_admin_ssl_client_certificate", &*authority),
        ]
    };
    let (mut member, address) = member(&verifying(0));
    member.admin.add("/consumers", json!({"username": "anna"}));

    let equal = follower(&[address], &[&verifying(1)[..], &[WRITABLE]].concat());
    equal.admin.add("/consumers", json!({"username": "bert"}));

    let open = follower(&[address], &[WRITABLE]);
    let rejection = open.admin.post("/consumers", json!({"username": "eve"}));
    assert!(
        rejection
            .expect(403)
            .to_string()
            .contains("client certificates")
    );

    member.kill();
    wait_for_problem(&open, "cannot connect");
    assert_eq!(open.admin.get("/consumers").status, 401);
}

#[test]
fn a_copy_without_the_users_does_not_open_the_admin_api() {
    let (mut member, address) = member(&[PASSWORD]);
    let follower = follower(&[address], &[READ_ONLY]);
    assert!(follower.run(&["stop"]).success);
    member.kill();

    let follower = follower.restart_with(&[
        (READ_ONLY.0, String::new()),
        (WRITABLE.0, WRITABLE.1.to_owned()),
    ]);
    assert_eq!(follower.admin.get("/key-auths").status, 401);
}

#[test]
fn a_reload_does_not_change_the_kind_of_a_follower() {
    let (_member, address) = member(&[]);
    let follower = follower(&[address], &[WRITABLE]);

    let reloaded = follower.run_with(&["reload"], &[(WRITABLE.0, ""), READ_ONLY]);
    assert!(reloaded.stderr.contains("with a restart"), "{reloaded:?}");
}

#[test]
fn a_read_only_follower_keeps_a_teams_consumers_to_its_routes() {
    let (member, address) = member(&[]);
    let upstream = Upstream::start("from upstream");
    publish_with_key(&member, &upstream);
    let (admin, tagged) = (member.admin, json!({"tags": ["shop"]}));
    admin.patch("/consumers/anna", tagged.clone()).expect(200);
    let follower = follower(&[address], &[READ_ONLY]);
    wait_for_status(&follower, WITH_KEY, 200);

    admin.add("/rbac/roles", json!({"name": "shop"}));
    let permission = json!({"entity_id": "shop", "entity_type": "team_tag", "actions": "*"});
    admin.add("/rbac/roles/shop/entities", permission);
    wait_for_status(&follower, WITH_KEY, 403);

    admin.patch("/routes/orders", tagged).expect(200);
    wait_for_status(&follower, WITH_KEY, 200);
}

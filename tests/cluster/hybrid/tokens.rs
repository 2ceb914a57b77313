//! The secrets and tokens of Troop's own followers, which take the place of Kong's certificates.

use std::net::SocketAddr;

use serde_json::json;
use support::{Folder, Node, Output, free_ports, troop, wait_for};

use super::{ready, wait_for_log};

const WRITABLE: &str = "cluster_follower_secret";
const READ_ONLY: &str = "cluster_read_only_secret";
const OLD: &str = "an-old-secret-with-enough-characters";
const NEW: &str = "a-new-secret-with-enough-characters";

fn run(arguments: &[&str], settings: &[(&str, &str)]) -> Output {
    let folder = Folder::create();
    let prefix = folder.path("prefix");
    troop(arguments, &[&[("prefix", &*prefix)], settings].concat())
}

fn token(setting: &str, secret: &str) -> String {
    let printed = match setting {
        READ_ONLY => run(&["cluster", "token", "--read-only"], &[(setting, secret)]),
        _ => run(&["cluster", "token"], &[(setting, secret)]),
    };
    assert!(printed.success, "{printed:?}");
    printed.stdout.trim().to_owned()
}

fn member(secrets: &[(&str, &str)]) -> (Node, SocketAddr) {
    let [address] = free_ports();
    let listen = address.to_string();
    let node = Node::start(&[&[("cluster_listen", &*listen)], secrets].concat());
    (node, address)
}

fn follower(member: SocketAddr, credential: (&str, &str)) -> Node {
    Node::start(&[("cluster_follow", &member.to_string()), credential])
}

/// Followers keep their tokens when members are upgraded.
#[test]
fn the_token_of_a_secret_never_changes() {
    assert_eq!(
        token(WRITABLE, OLD),
        "troop-follower-token-fIrGBiGZuRNvI6opOQkZFxZUKv_MDN6l7fHAz8yAL0o\
         rYDVORTdfr6xazm8mZHEIhVFs6YPyvN78Bk8dNPxzrw"
    );
    assert_eq!(
        token(READ_ONLY, &format!("{OLD}, {NEW}")),
        "troop-read-only-token-j8LyAuxwKvvwl5zJanejLjBc-6IrZb4pzqAv3yUmNEX\
         Y5TvByqdB4go426qJ1Bl0BLTI9Qz9QleNsmwlEjNLrw"
    );
}

#[test]
fn a_token_has_the_rights_of_its_secret() {
    let (member, address) = member(&[(WRITABLE, OLD), (READ_ONLY, NEW)]);
    let anna = json!({"username": "anna"});

    for (setting, secret, status) in [(READ_ONLY, NEW, 403), (WRITABLE, OLD, 201)] {
        let follower = follower(address, (setting, &token(setting, secret)));
        wait_for("the follower is ready", || ready(&follower));
        assert_eq!(
            follower.admin.post("/consumers", anna.clone()).status,
            status
        );
    }

    // The read-only secret grants nothing in the other setting.
    let misplaced = follower(address, (WRITABLE, NEW));
    wait_for_log(&misplaced, "the member rejects this follower's credential");
    wait_for_log(&member, "belongs to no secret");

    // The member goes by the key in a token, whatever the token calls itself.
    let relabeled = token(READ_ONLY, NEW).replace("read-only", "follower");
    let relabeled = follower(address, (WRITABLE, &relabeled));
    wait_for("the follower is ready", || ready(&relabeled));
    let bob = json!({"username": "bob"});
    let refusal = relabeled.admin.post("/consumers", bob);
    assert!(refusal.text().contains("read-only"), "{}", refusal.text());
    wait_for_log(&member, "refused an admin call of a read-only follower");
    assert_eq!(member.admin.get("/consumers/bob").status, 404);
}

#[test]
fn a_secret_is_replaced_without_a_restart_of_the_member() {
    let folder = Folder::create();
    let file = folder.write("followers.secret", OLD);
    let (member, address) = member(&[(WRITABLE, &file)]);
    let with_old = follower(address, (WRITABLE, &token(WRITABLE, OLD)));
    let with_new = follower(address, (WRITABLE, &token(WRITABLE, NEW)));
    wait_for_log(&with_new, "the member rejects this follower's credential");
    assert!(!ready(&with_new));

    folder.write("followers.secret", format!("{NEW}\n{OLD}\n"));
    member.reload();
    wait_for("both are ready", || ready(&with_new) && ready(&with_old));
    with_old
        .admin
        .add("/consumers", json!({"username": "anna"}));

    folder.write("followers.secret", NEW);
    member.reload();
    wait_for_log(&with_old, "the member rejects this follower's credential");
    with_new.admin.add("/consumers", json!({"username": "bob"}));
    assert_eq!(with_old.admin.get("/consumers/bob").status, 404);
}

#[test]
fn a_credential_in_the_wrong_place_is_rejected_and_never_shown() {
    let token = token(READ_ONLY, OLD);
    let follow = ("cluster_follow", "member.test:8005");

    let rejected: [(&[(&str, &str)], &str); 7] = [
        (&[(READ_ONLY, &token)], "a member needs the secret itself"),
        (
            &[follow, (WRITABLE, &token)],
            "belongs in cluster_read_only",
        ),
        (&[follow, (READ_ONLY, &token[..60])], "the token is damaged"),
        (&[follow], "requires either"),
        (&[(WRITABLE, OLD), (READ_ONLY, OLD)], "must differ"),
        (&[("cluster_secret", OLD), (READ_ONLY, OLD)], "must differ"),
        (&[follow, (WRITABLE, OLD), ("cluster", "on")], "a member"),
    ];
    for (settings, reason) in rejected {
        let checked = run(&["check"], settings);
        let said = &checked.stderr;
        assert!(!checked.success && said.contains(reason), "{checked:?}");
        assert!(!said.contains(OLD) && !said.contains(&token[30..60]));
    }

    let printed = run(&["cluster", "token"], &[(READ_ONLY, OLD)]);
    assert!(
        !printed.success
            && printed
                .stderr
                .contains("cluster_follower_secret is not set")
    );
}

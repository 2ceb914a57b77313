//! A backup of a database that has Kong's tables is restored under a running node.

use nix::sys::signal::Signal;
use support::{Node, wait_for};
use tempfile::NamedTempFile;

use super::{UsedByKong, add_key, status_with_key};

/// Kong changes the row of the key that Troop has revoked, and adds another key. Only the latter
/// must arrive.
fn assert_kong_is_followed_without_the_revoked_key(kong: &UsedByKong, node: &Node) {
    let edit = "UPDATE keyauth_credentials SET tags = '{edited}' WHERE key = 'permanent'";
    kong.change(node, &format!("{edit}; {}", add_key("later")));

    for node in [node, &kong.start(&[])] {
        assert_eq!(status_with_key(node, "later"), 200);
        assert_eq!(status_with_key(node, "permanent"), 401);
    }
}

fn revoke_key(node: &Node) {
    let path = "/consumers/anna/key-auth/permanent";
    node.admin.delete(path).expect(204);
}

#[test]
#[ignore = "needs postgres"]
fn a_backup_from_before_the_takeover_does_not_bring_back_a_revoked_key() {
    let kong = UsedByKong::without_losses();
    let backup = kong.server.dump();
    let node = kong.start(&[]);
    revoke_key(&node);

    kong.server.restore(&backup);
    wait_for("the node guards the database", || {
        let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2";
        kong.server.query(locks) == "1"
    });

    // A new node takes over Kong's tables again, but must not serve them.
    let listeners = [
        "proxy_listen",
        "admin_listen",
        "status_listen",
        "admin_gui_listen",
    ];
    let start = kong.run(&["start"], &listeners.map(|name| (name, "off")));
    assert!(start.stderr.contains("was replaced"), "{start:?}");

    let careful = node.run(&["changes", "lost", "--apply"]);
    assert!(careful.stderr.contains("isn't empty"), "{careful:?}");
    assert_eq!(status_with_key(&node, "permanent"), 401);

    let filled = node.run(&["changes", "lost", "--apply", "--force"]);
    assert!(filled.stdout.contains("(revocation)"), "{filled:?}");
    assert_kong_is_followed_without_the_revoked_key(&kong, &node);
}

#[test]
#[ignore = "needs postgres"]
fn a_revocation_that_a_later_backup_lacks_is_made_again() {
    let kong = UsedByKong::without_losses();
    let node = kong.start(&[]);
    let backup = kong.server.dump();
    revoke_key(&node);

    kong.server.restore(&backup);
    wait_for("the key is revoked again", || {
        let count = "SELECT count(*) FROM troop_entities WHERE entity = 'keyauth_credentials'";
        kong.server.query(count) == "1"
    });
    assert_kong_is_followed_without_the_revoked_key(&kong, &node);

    let log = node.log();
    assert!(!log.contains("cannot follow a change in Kong"), "{log}");
}

/// Returns a backup with the key `uncopied`, which Kong has added while no node was running, and a
/// node that has copied and revoked that key since.
fn revoke_a_key_that_the_backup_has_not_copied(kong: &UsedByKong) -> (NamedTempFile, Node) {
    kong.server.bootstrap();
    kong.server.query(&add_key("uncopied"));
    let backup = kong.server.dump();

    let node = kong.start(&[]);
    assert_eq!(status_with_key(&node, "uncopied"), 200);
    let path = "/consumers/anna/key-auth/uncopied";
    node.admin.delete(path).expect(204);
    (backup, node)
}

#[test]
#[ignore = "needs postgres"]
fn a_revoked_key_is_not_copied_again_from_a_backup_of_kongs_tables() {
    let kong = UsedByKong::without_losses();
    let (backup, mut node) = revoke_a_key_that_the_backup_has_not_copied(&kong);

    // The node's disk must remember the revocation, also when the restore is repeated.
    for _ in 0..2 {
        node.kill();
        kong.server.restore(&backup);
        node = node.restart();
        kong.change(&node, "UPDATE keyauth_credentials SET tags = '{edited}'");
        assert_eq!(status_with_key(&node, "uncopied"), 401);
    }

    assert_eq!(status_with_key(&kong.start(&[]), "uncopied"), 401);
    let for_kong = kong.run(&["changes-for-kong"], &[]);
    assert!(for_kong.stdout.starts_with("revoked"), "{for_kong:?}");
}

#[test]
#[ignore = "needs postgres"]
fn a_revoked_key_that_a_new_node_has_copied_again_is_revoked_again() {
    let kong = UsedByKong::without_losses();
    let (backup, node) = revoke_a_key_that_the_backup_has_not_copied(&kong);

    node.signal(Signal::SIGSTOP);
    kong.server.restore(&backup);
    let new = kong.start(&[]);
    node.signal(Signal::SIGCONT);
    wait_for("the key is revoked again", || {
        status_with_key(&new, "uncopied") == 401
    });
}

//! A node's connections lead to a server that is no longer, or not yet, the primary.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use serde_json::json;
use support::{Node, wait_for};

use super::{UsedByKong, status_with_key};

/// Forwards new connections to the current `target` port and leaves open ones alone, as a name in
/// DNS does. Returns its own port.
fn forward_to(target: &Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();

    let target = Arc::clone(target);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            if let Ok(server) = TcpStream::connect(("127.0.0.1", target.load(Ordering::Relaxed))) {
                copy_in_background(&client, &server);
                copy_in_background(&server, &client);
            }
        }
    });
    port
}

fn copy_in_background(from: &TcpStream, to: &TcpStream) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().expect("a second handle"));
    std::thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
}

fn wait_until_revoked(node: &Node, key: &str) {
    wait_for(&format!("the key '{key}' is rejected"), || {
        status_with_key(node, key) == 401
    });
}

#[test]
#[ignore = "needs postgres"]
fn a_node_leaves_a_former_primary_that_stays_up() {
    let kong = UsedByKong::without_losses();
    let target = Arc::new(AtomicU16::new(kong.server.port));
    let node = kong.start(&[("pg_port", &forward_to(&target).to_string())]);
    assert_eq!(status_with_key(&node, "permanent"), 200);

    let mut new = kong.server.stopped_standby();
    new.promote(new.port);
    let former = &kong.server;
    former.query("ALTER SYSTEM SET default_transaction_read_only = on");
    former.query("SELECT pg_reload_conf()");
    target.store(new.port, Ordering::Relaxed);

    // The node makes no change of its own, whose failure would tell it.
    let mut other = new.node(&[]);
    other.admin.delete("/key-auths/permanent").expect(204);
    other.kill();
    wait_until_revoked(&node, "permanent");

    new.query("DELETE FROM keyauth_credentials WHERE key = 'temporary'");
    wait_until_revoked(&node, "temporary");
    wait_for("the node has no connection to the former primary", || {
        let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'troop'";
        former.query(sessions) == "0"
    });
}

#[test]
#[ignore = "needs postgres"]
fn a_node_on_a_standby_follows_revocations_and_writes_after_the_promotion() {
    let kong = UsedByKong::without_losses();
    let writer = kong.start(&[]);
    let mut standby = kong.server.base_backup();
    standby.restart();
    let reader = kong.start(&[("pg_port", &standby.port.to_string())]);
    assert_eq!(status_with_key(&reader, "permanent"), 200);

    writer.admin.delete("/key-auths/permanent").expect(204);
    wait_until_revoked(&reader, "permanent");

    assert_eq!(standby.query("SELECT pg_promote()"), "t");
    wait_for("the node notices the promotion", || {
        reader.status.get("/status").json()["store_problem"].is_null()
    });
    reader.admin.add("/consumers", json!({"username": "ben"}));
}

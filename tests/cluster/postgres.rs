//! Nodes that share a PostgreSQL database behave like those of a cluster.

use support::PostgresServer;

use super::changes::undo_reverts_changes_on_all;

#[test]
#[ignore = "needs postgres"]
fn changes_through_a_load_balancer_are_reverted_together() {
    let server = PostgresServer::start();
    undo_reverts_changes_on_all(&[server.node(&[]), server.node(&[])]);
}

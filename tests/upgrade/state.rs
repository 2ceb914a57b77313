//! What clients got from a release still holds after an upgrade: sealed MCP IDs reach their
//! replica, pins approve the same tools, a used budget counts, and people stay signed in. The
//! assertions are in the scripts in `record/` that have made the recordings.

use std::path::{Path, PathBuf};
use std::process::Command;

use support::{program, root};

use super::{RELEASES, fixtures, restored, run};

/// The recordings of all releases after 008ec616, which has neither MCP nor budgets.
fn recordings() -> impl Iterator<Item = PathBuf> {
    let versions = RELEASES.iter().filter(|version| **version != "008ec616");
    versions.map(|version| fixtures(version).join("state"))
}

/// `store` is the kind of store, followed by the address of the database if it has one.
fn check(recorded: &Path, store: &[&str]) {
    let mut command = Command::new("python3");
    command.args(["-B", "tests/upgrade/record/state.py", "check", program()]);
    run(command.arg(recorded).args(store).current_dir(root()));
}

#[test]
#[ignore = "needs faketime, python"]
fn sessions_pins_and_budgets_of_a_single_node_hold() {
    for recorded in recordings() {
        check(&recorded, &["embedded"]);
    }
}

#[test]
#[ignore = "needs faketime, python"]
fn sessions_pins_and_budgets_of_a_cluster_node_hold() {
    for recorded in recordings() {
        check(&recorded, &["cluster"]);
    }
}

#[test]
#[ignore = "needs faketime, postgres, python"]
fn sessions_pins_and_budgets_in_postgres_hold() {
    for recorded in recordings() {
        // Nodes follow the database's clock, so it is set to noon of the recorded budget's day.
        // That counter expires at the end of the following day.
        let mut server = restored(&recorded);
        let offset = server.query(
            "SELECT extract(epoch FROM max(expires_at) - interval '36 hours' - now())::bigint \
             FROM troop_counters",
        );
        server.shift_clock(offset.parse().expect("seconds"));

        check(&recorded, &["postgres", &server.address("kong")]);
    }
}

/// The first two releases seal neither. The assertions are in `record/sealed.py`.
#[test]
#[ignore = "needs faketime, python"]
fn logins_of_mcp_clients_and_response_ids_hold() {
    for version in &RELEASES[2..] {
        let mut command = Command::new("python3");
        command.args(["-B", "tests/upgrade/record/sealed.py", "check", program()]);
        command.arg(fixtures(version).join("state"));
        run(command.current_dir(root()));
    }
}

/// Single sign-on is from 8cc40bf3. The assertions are in `record/sessions.py`.
#[test]
#[ignore = "needs faketime, openssl, python"]
fn sessions_of_the_console_hold() {
    for version in &RELEASES[3..] {
        let mut command = Command::new("python3");
        command.args(["-B", "tests/upgrade/record/sessions.py", "check", program()]);
        command.arg(fixtures(version).join("state"));
        run(command.current_dir(root()));
    }
}

/// Followers are from 8cc40bf3. The assertions are in `record/followers.py`.
#[test]
#[ignore = "needs python"]
fn copies_and_tokens_of_followers_hold() {
    for version in &RELEASES[3..] {
        let mut command = Command::new("python3");
        command.args([
            "-B",
            "tests/upgrade/record/followers.py",
            "check",
            program(),
        ]);
        run(command.arg(fixtures(version)).current_dir(root()));
    }
}

/// These are from bd3dc140. The assertions are in `record/operations.py`.
#[test]
#[ignore = "needs faketime, python"]
fn team_roles_quota_resets_rollbacks_and_costs_hold() {
    for version in &RELEASES[4..] {
        for store in ["embedded", "cluster"] {
            let mut command = Command::new("python3");
            command.args([
                "-B",
                "tests/upgrade/record/operations.py",
                "check",
                program(),
            ]);
            command.arg(fixtures(version).join("state")).arg(store);
            run(command.current_dir(root()));
        }
    }
}

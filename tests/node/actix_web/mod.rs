//! The proxy on actix-web: with `proxy_workers = actix-web`, and mounted in an application.
//!
//! `TROOP_PROXY_WORKERS=actix-web` in the environment of any test gives its nodes that setting.
//! The tests in this file use it to run other tests again.

mod memory;
mod mounted;
mod protocol;

use support::run_on_actix_web;

const ACTIX_WEB: (&str, &str) = ("proxy_workers", "actix-web");

#[test]
fn each_kind_of_traffic_is_balanced_limited_and_timed_out() {
    run_on_actix_web(&[
        "traffic_kinds::round_robin",
        "traffic_kinds::least_connections",
    ]);
}

#[test]
fn reloads_and_stops_lose_nothing() {
    let tests = [
        "connections::responses_in_progress_survive_a_reload",
        "connections::interrupted_responses_do_not_look_complete",
        "connections::websockets_survive_reloads",
        "http2::a_stopping_node_finishes_streams",
    ];
    run_on_actix_web(&tests);
}

#[test]
fn limits_and_framing_are_those_of_the_builtin_server() {
    run_on_actix_web(&[
        "content_length::",
        "descriptors::idle_clients",
        "overload::a_rejected_client_gets_503",
        "overload::rejected_uploads",
    ]);
}

#[test]
#[ignore = "needs python"]
fn some_of_kongs_scenarios_pass() {
    run_on_actix_web(&["conformance::trusted"]);
}

mod long {
    use std::process::Command;

    use support::{WORKERS_VARIABLE, output, program, root};

    use super::*;

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn all_tests_of_nodes_pass_on_actix_web() {
        run_on_actix_web(&[]);
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn the_tutorial_and_the_how_tos_for_clusters_work() {
        let mut command = Command::new("python3");
        command.arg("tests/how_to/run.py").arg(program());
        command.args(["docs/tutorial.md", "docs/how-to/rate-limits.md"]);
        command.arg("docs/how-to/three-replicas.md");

        let done = output(
            command
                .env(WORKERS_VARIABLE, "actix-web")
                .current_dir(root()),
        );
        assert!(done.success, "{}{}", done.stdout, done.stderr);
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools"]
    fn stock_mcp_clients_work() {
        run_stock_tests(&["mcp"]);
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools"]
    fn h2spec_passes_and_streams_do_not_harm_each_other() {
        run_stock_tests(&["nginx", "test_http2_isolation.py"]);
    }

    fn run_stock_tests(arguments: &[&str]) {
        let mut command = Command::new(root().join("tests/stock/run.sh"));
        command.args(arguments).env("TROOP", program());

        let done = output(command.env(WORKERS_VARIABLE, "actix-web"));
        assert!(done.success, "{}{}", done.stdout, done.stderr);
    }
}

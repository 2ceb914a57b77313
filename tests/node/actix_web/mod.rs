//! The proxy on actix-web: with `proxy_workers = actix-web`, and mounted in an application.
//!
//! `TROOP_PROXY_WORKERS=actix-web` in the environment of any test gives its nodes that setting.
//! The tests in this file use it to run other tests again.

mod mounted;
mod protocol;
mod refusals;

use support::run_on_actix_web;

const ACTIX_WEB: (&str, &str) = ("proxy_workers", "actix-web");

#[test]
fn each_kind_of_traffic_is_balanced_limited_and_timed_out() {
    run_on_actix_web(
        &[
            "traffic_kinds::round_robin",
            "traffic_kinds::least_connections",
        ],
        &[],
    );
}

#[test]
fn reloads_and_stops_lose_nothing() {
    let tests = [
        "connections::responses_in_progress_survive_a_reload",
        "connections::interrupted_responses_do_not_look_complete",
        "connections::websockets_survive_reloads",
        "http2::a_stopping_node_finishes_streams",
    ];
    run_on_actix_web(&tests, &[]);
}

#[test]
#[ignore = "needs python"]
fn some_of_kongs_scenarios_pass() {
    run_on_actix_web(&["conformance::trusted"], &[]);
}

mod long {
    use std::process::Command;

    use support::{WORKERS_VARIABLE, output, program, root};

    use super::*;

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn all_of_kongs_scenarios_pass() {
        run_on_actix_web(&["conformance::"], &[]);
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools"]
    fn connections_are_handled_as_by_the_builtin_workers() {
        let modules = [
            "connections::",
            "content_length::",
            "descriptors::",
            "http2::",
            "overload::",
            "three_nodes::",
            "tls::",
            "traffic_kinds::",
        ];
        // These need what actix-web can't do.
        let skipped = [
            "a_hanging_tcp_service_leaves_connections_for_http",
            "an_http2_client_that_is_turned_away_is_asked_to_leave",
            "listeners_support_http2_only_with_the_http2_flag",
            "the_proxy_protocol_sets_the_address_of_the_client",
        ];
        run_on_actix_web(&modules, &skipped);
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
        let mut command = Command::new(root().join("tests/stock/run.sh"));
        command.arg("mcp").env("TROOP", program());

        let done = output(command.env(WORKERS_VARIABLE, "actix-web"));
        assert!(done.success, "{}{}", done.stdout, done.stderr);
    }
}

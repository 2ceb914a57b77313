//! Runs the commands of the tutorial, the concepts and the how-tos. `run.py` says how.

use std::process::Command;

use support::{output, program, root};

#[test]
#[ignore = "needs all-tools, namespaces"]
fn the_commands_of_each_how_to_print_what_it_shows() {
    let mut command = Command::new("python3");
    command.arg(root().join("tests/how_to/run.py"));
    let done = output(command.arg(program()));
    assert!(done.success, "{}{}", done.stdout, done.stderr);
}

mod long {
    use super::*;

    const KEYCLOAK_INSTALLER: &str = "tests/how_to/keycloak/install.sh";

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn the_how_to_for_keycloak_works_on_three_nodes() {
        run_with_keycloak("docs/how-to/keycloak.md");
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools, git, namespaces"]
    fn two_teams_fix_their_own_routes_with_keycloak_on_three_nodes() {
        run_with_keycloak("docs/how-to/teams.md");
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn the_how_to_for_user_login_works_on_three_nodes() {
        run_with_keycloak("docs/how-to/mcp-user-login.md");
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn user_login_and_approvals_work_on_members_and_followers() {
        install(KEYCLOAK_INSTALLER);
        run_with_agents("long_user_login.py");
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn mcp_agents_keep_their_state_as_with_direct_connections() {
        run_with_agents("long_agents.py");
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn the_ext_proc_examples_run_as_their_readmes_say() {
        for example in ["firewall", "guardrail"] {
            let page = format!("examples/ext-proc/{example}/README.md");
            install_and_run("tests/how_to/install-ext-proc.sh", &page);
        }
    }

    #[test]
    #[ignore = "takes minutes, needs all-tools"]
    fn ext_proc_works_with_many_streams_and_on_both_kinds_of_workers() {
        run_script(
            "ulimit -S -n 8192 && tests/stock/run.sh ext_proc long_streams.py --capture=no && \
            TROOP_PROXY_WORKERS=actix-web tests/stock/run.sh ext_proc",
        );
    }

    fn run_script(script: &str) {
        let mut command = Command::new("bash");
        command.args(["-c", script]).current_dir(root());

        let done = output(command.env("TROOP", program()));
        assert!(done.success, "{}{}", done.stdout, done.stderr);
    }

    /// The trial has a network of its own, so the agents can only reach its servers.
    fn run_with_agents(file: &str) {
        let trial = format!("ip link set lo up && tests/stock/run.sh mcp {file} --capture=no");
        let mut command = Command::new("unshare");
        command
            .args(["--map-root-user", "--net", "--pid", "--mount-proc"])
            .args(["--kill-child", "bash", "-c", trial.as_str()])
            .current_dir(root())
            .env("TROOP", program());

        let done = output(&mut command);
        assert!(done.success, "{}{}", done.stdout, done.stderr);
    }

    fn run_with_keycloak(page: &str) {
        install_and_run(KEYCLOAK_INSTALLER, page);
    }

    fn install(installer: &str) {
        let installed = output(&mut Command::new(root().join(installer)));
        assert!(
            installed.success,
            "{}{}",
            installed.stdout, installed.stderr
        );
    }

    fn install_and_run(installer: &str, page: &str) {
        install(installer);

        let mut command = Command::new("python3");
        command
            .arg(root().join("tests/how_to/run.py"))
            .arg(program());
        let done = output(command.arg(root().join(page)));
        assert!(done.success, "{}{}", done.stdout, done.stderr);
    }
}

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

    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn the_how_to_for_keycloak_works_on_three_nodes() {
        let installer = root().join("tests/how_to/keycloak/install.sh");
        let installed = output(&mut Command::new(installer));
        assert!(
            installed.success,
            "{}{}",
            installed.stdout, installed.stderr
        );

        let mut command = Command::new("python3");
        command
            .arg(root().join("tests/how_to/run.py"))
            .arg(program());
        let done = output(command.arg(root().join("docs/how-to/keycloak.md")));
        assert!(done.success, "{}{}", done.stdout, done.stderr);
    }
}

//! Ordinary set-ups do what they did with the last release, unless a list in `setups/` has the
//! difference and its reason. `record/setups.py` runs and compares them.

use std::process::Command;

use support::{program, root};

use super::run;

#[test]
#[ignore = "needs helm, openssl, python"]
fn setups_behave_as_recorded() {
    let mut command = Command::new("python3");
    command.args(["-B", "tests/upgrade/record/setups.py", "check", program()]);
    run(command.arg("deploy/helm").current_dir(root()));
}

//! The lists of tests in nextest's configuration.

use super::check;
use super::files::{EVERYWHERE, Files, following, regex};

const CONFIGURATION: &str = ".config/nextest.toml";

/// Nextest ignores a name that matches nothing, so a renamed test would lose its settings.
fn unknown_tests(files: &Files) -> Vec<String> {
    let declaration = regex(r"(fn|mod) \w+");
    let sources = files.within(EVERYWHERE, ".rs").into_iter();
    let declared: String = sources
        .flat_map(|(_, text)| declaration.find_iter(text))
        .map(|found| found.as_str())
        .collect();
    following(files.text(CONFIGURATION), "test(")
        .filter(|name| !declared.contains(name))
        .map(|name| format!("{CONFIGURATION}: there is no test {name}"))
        .collect()
}

#[test]
fn scheduled_tests_exist() {
    check(
        unknown_tests,
        &[(CONFIGURATION, "test(with_a_former_name)")],
    );
}

//! Groups the commands in `troop --help`, which clap can only print as one list.

use clap::{Command, CommandFactory};

use super::args::Args;

/// The headings, each with its commands. A test fails if a command is missing.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Node",
        &[
            "start", "stop", "quit", "restart", "reload", "upgrade", "drain", "prepare", "check",
        ],
    ),
    ("Configuration", &["config", "changes", "undo", "revert"]),
    (
        "Troubleshooting",
        &["health", "alerts", "requests", "quotas", "usage", "explain"],
    ),
    (
        "Administration",
        &[
            "admin",
            "cluster",
            "hybrid",
            "kubernetes",
            "migrations",
            "vault",
        ],
    ),
    ("Kong migration", &["migrate-from-kong", "changes-for-kong"]),
    ("Other", &["completion", "version"]),
];

const EXAMPLES: &str = "\
Examples:
  troop start                      Start a gateway, with its console at localhost:8002
  troop config sync kong.yml       Apply a file
  troop explain GET /orders        Show the route, plugins and target of a request
  troop requests --route orders    List failed requests, and why they failed
  troop undo                       Revert your last change

More help:
  troop COMMAND --help             The options of a command
  docs/README.md                   The manual, in Troop's repository";

/// The program's command line, with the help for its top level.
pub fn command_line() -> Command {
    let program = Args::command();
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter());
    let width = names.map(|name| name.len()).max().unwrap_or_default();

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template.push_str(&format!("\n{heading} commands:\n"));
        for name in names {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            template.push_str(&format!("  {name:width$}  {about}\n"));
        }
    }
    template.push_str(&format!("\nOptions:\n{{options}}\n\n{EXAMPLES}\n"));
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let program = Args::command();
        let shown = program.get_subcommands().filter(|own| !own.is_hide_set());
        let mut shown: Vec<&str> = shown.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, shown);
    }
}

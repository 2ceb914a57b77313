//! Suggestions for invalid command lines.

use std::ffi::OsString;
use std::path::Path;

use clap::CommandFactory;
use troop_settings::{Settings, TABLE, files};

use super::Program;
use super::args::Args;

/// Commands of Kong that Troop does not have, and common alternative names: what to use instead.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("apply", SYNC),
    (
        "debug",
        "change the log level through the Admin API: PUT /debug/node/log-level/debug",
    ),
    ("diff", "use '{} config diff'"),
    ("dump", "use '{} config dump'"),
    ("export", "use '{} config db_export'"),
    ("gateway", "use '{} config diff', 'sync' or 'dump'"),
    ("import", "use '{} config db_import'"),
    ("info", "use '{} version -a' or '{} health'"),
    (
        "lint",
        "use '{} config lint' for a declarative file, '{} check' for settings",
    ),
    ("logs", "the log goes to standard error"),
    ("roar", "Troop does not have it"),
    ("run", "use '{} start'"),
    ("runner", "Troop runs no Lua scripts"),
    ("status", "use '{} health'"),
    ("sync", SYNC),
    ("test", VALIDATE),
    ("validate", VALIDATE),
];
const SYNC: &str = "use '{} config sync', which deletes everything that isn't in the file";
const BACKGROUND: &str = "to run in the background, use 'kong start' (this program under the \
                          name kong), a service manager, or 'nohup troop start &'";
const VALIDATE: &str = "use '{} check' for settings, '{} config parse' for a declarative file";

/// What to use instead of an unknown command. `parents` are the commands before it.
pub fn on_command(unknown: &str, parents: &[String], name: Program) -> String {
    let program = Args::command();
    let command = parents.iter().fold(&program, |command, parent| {
        command.find_subcommand(parent).unwrap_or(command)
    });
    let within = [&[name.command.to_owned()], parents].concat().join(" ");
    let alternative = |word: &str| {
        let (_, instead) = ALTERNATIVES.iter().find(|(other, _)| *other == word)?;
        Some(instead.replace("{}", name.command))
    };
    if let Some(instead) = alternative(&unknown.to_ascii_lowercase()) {
        return instead;
    }
    if parents == ["changes"] && unknown.chars().all(|c| c.is_ascii_hexdigit() || c == '-') {
        return format!("did you mean '{within} show {unknown}'?");
    }
    if !parents.is_empty() && program.find_subcommand(unknown).is_some() {
        return format!("did you mean '{} {unknown}'?", name.command);
    }
    let known = command.get_subcommands().map(clap::Command::get_name);
    if let Some(known) = schema::closest(unknown, known) {
        return format!("did you mean '{within} {known}'?");
    }
    schema::closest(unknown, ALTERNATIVES.iter().map(|(word, _)| *word))
        .and_then(alternative)
        .unwrap_or_else(|| format!("'{within} --help' lists the commands"))
}

/// The commands that a command line begins with, such as `config` and `diff`.
pub fn commands(words: &[OsString]) -> Vec<String> {
    let (mut command, mut commands) = (Args::command(), Vec::new());
    for word in words.iter().filter_map(|word| word.to_str()) {
        if word == "help" && commands.is_empty() {
            continue;
        }
        let Some(next) = command.find_subcommand(word).cloned() else {
            // options of the commands before
            if word.starts_with('-') {
                continue;
            }
            break;
        };
        commands.push(word.to_owned());
        command = next;
    }
    commands
}

/// Makes `help` directly after a command mean `--help`, as in `troop start help`.
pub fn with_help_option(mut arguments: Vec<OsString>) -> Vec<OsString> {
    if let [_, words @ .., last] = &mut arguments[..]
        && *last == "help"
        && !words.is_empty()
        && commands(words).len() == words.len()
    {
        *last = "--help".into();
    }
    arguments
}

/// What to do about an unknown argument after `commands`. `similar`: whether the command has an
/// option with a similar name.
pub fn on_argument(
    unknown: &str,
    commands: &[String],
    similar: bool,
    name: Program,
) -> Option<String> {
    let command = commands.first().map(String::as_str);
    let starts = matches!(command, Some("start" | "restart"));
    if unknown.starts_with('-') {
        if starts && ["-d", "--daemon", "--detach", "--background"].contains(&unknown) {
            return Some(BACKGROUND.to_owned());
        }
        if matches!(command, Some("stop" | "restart"))
            && ["-t", "--timeout", "-w", "--wait"].contains(&unknown)
        {
            let quit = format!("use '{} quit {unknown} SECONDS'", name.command);
            return Some(match command {
                Some("restart") => format!("{quit}, then '{} start'", name.command),
                _ => quit,
            });
        }
        if unknown == "--format" && command == Some("config") {
            return Some("files are YAML, or JSON with --json".to_owned());
        }
        if ["-s", "--state"].contains(&unknown) && command == Some("config") {
            return Some(format!("name the files without {unknown}"));
        }
        if ["-w", "--workspace"].contains(&unknown) && command == Some("config") {
            let advice = "Troop has one workspace, and a sync deletes all that isn't in the file; \
                          to keep teams apart, use --select-tags";
            return Some(advice.to_owned());
        }
        if unknown == "--skip-consumers" && command == Some("config") {
            let advice = "to leave consumers alone, tag the other entities and use --select-tags";
            return Some(advice.to_owned());
        }
        if unknown == "--json-output" && command == Some("config") {
            return Some("use --json, whose fields differ from decK's".to_owned());
        }
        if ["--parallelism", "--no-color"].contains(&unknown) && command == Some("config") {
            return Some(format!("only decK has {unknown}; leave it out"));
        }
        let setting = unknown.trim_start_matches('-').replace('-', "_");
        let known: Vec<&str> = TABLE.iter().map(|setting| setting.name).collect();
        let setting = match known.iter().copied().find(|known| *known == setting) {
            Some(known) => known,
            None if similar => return None,
            None => {
                // "timeout" has nothing to do with PostgreSQL
                let is_postgres = setting.starts_with("pg");
                let known = known.into_iter();
                let known = known.filter(|name| name.starts_with("pg_") == is_postgres);
                schema::closest(&setting, known)?
            }
        };
        return Some(format!(
            "'{setting}' is a setting: write it to the settings file (-c), or set TROOP_{}",
            setting.to_ascii_uppercase()
        ));
    }
    let path = Path::new(unknown);
    match (path.is_dir(), path.is_file()) {
        (true, _) => Some(format!("to set the data directory, use -p {unknown}")),
        _ if commands == ["config", "dump"] => Some(format!("to write a file, use -o {unknown}")),
        _ if starts && is_declarative(path) => Some(format!(
            "to start with this file, run 'TROOP_DATABASE=off TROOP_DECLARATIVE_CONFIG={unknown} \
             {0} start'; to add it to the store, run '{0} config db_import {unknown}'",
            name.command
        )),
        (_, is_file) if is_file || starts => {
            Some(format!("to set the settings file, use -c {unknown}"))
        }
        _ if command == Some("undo") => Some(format!("use '{} revert {unknown}'", name.command)),
        _ => None,
    }
}

/// The command line for the node with these settings.
pub fn command(name: Program, words: &str, settings: &Settings) -> String {
    let conf = settings.given_file().map(|file| path_option("-c", file));
    // a settings file may name another prefix
    let prefix = (conf.is_some() || settings.prefix != files::default_prefix())
        .then(|| path_option("-p", &settings.prefix));
    let options: String = conf.into_iter().chain(prefix).collect();
    format!("'{} {words}{options}'", name.command)
}

/// An option with a space before it.
fn path_option(option: &str, path: &Path) -> String {
    let path = path.display().to_string();
    if path.contains(|c: char| !c.is_alphanumeric() && !"/._-".contains(c)) {
        format!(" {option} \"{path}\"")
    } else {
        format!(" {option} {path}")
    }
}

/// Whether a file's name or content is that of a declarative configuration.
fn is_declarative(file: &Path) -> bool {
    let is_named_so = troop_base::text_file::is_yaml_or_json(file);
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let declares = text.lines().any(|line| {
        line.trim_start_matches([' ', '"', '{'])
            .starts_with("_format_version")
    });
    is_named_so || declares
}

/// The error if a settings file is a declarative configuration.
pub fn on_declarative(file: &Path, name: Program) -> Option<String> {
    (file.is_file() && is_declarative(file)).then(|| {
        let (file, command) = (file.display(), name.command);
        format!(
            "{file} is a declarative configuration, not a settings file: check it with \
             '{command} config parse {file}'; to start with it, \
             set database = off and declarative_config = {file}"
        )
    })
}

#[cfg(test)]
mod tests {
    use troop_settings::Sources;

    use super::*;

    #[test]
    fn commands_that_do_not_exist_have_a_next_step() {
        let name = Program::of(None);
        assert_eq!(
            on_command("relod", &[], name),
            "did you mean 'troop reload'?"
        );
        assert_eq!(
            on_command("db-import", &["config".to_owned()], name),
            "did you mean 'troop config db_import'?"
        );
        assert_eq!(on_command("status", &[], name), "use 'troop health'");
        assert_eq!(
            on_command("frobnicate", &[], name),
            "'troop --help' lists the commands"
        );
    }

    fn advice(option: &str, command: &str, similar: bool) -> String {
        let commands: Vec<_> = command.split(' ').map(str::to_owned).collect();
        on_argument(option, &commands, similar, Program::of(None)).unwrap_or_default()
    }

    #[test]
    fn tags_replace_workspaces() {
        assert!(advice("--workspace", "config sync", false).contains("--select-tags"));
    }

    #[test]
    fn consumers_are_skipped_with_tags() {
        assert!(advice("--skip-consumers", "config sync", false).contains("--select-tags"));
    }

    #[test]
    fn the_file_of_a_dump_is_its_output() {
        let said = advice("a.yml", "config dump", false);
        assert_eq!(said, "to write a file, use -o a.yml");
    }

    #[test]
    fn options_of_other_commands_and_settings_have_a_next_step() {
        assert_eq!(
            advice("--timeout", "stop", false),
            "use 'troop quit --timeout SECONDS'"
        );
        assert_eq!(
            advice("-t", "restart", false),
            "use 'troop quit -t SECONDS', then 'troop start'"
        );
        assert_eq!(
            advice("--prefx", "stop", true),
            "",
            "the command's own option is meant"
        );
        assert!(advice("--log-level", "start", true).contains("TROOP_LOG_LEVEL"));
        assert!(advice("--log-levl", "start", false).contains("TROOP_LOG_LEVEL"));
        assert_eq!(
            advice("--timeout", "health", false),
            "",
            "settings without effect are no advice"
        );
    }

    #[test]
    fn commands_name_the_prefix_and_file_of_their_node() {
        let stop = |prefix: &Path, file: Option<&Path>| {
            let sources = Sources {
                file: file.map(Path::to_owned),
                overrides: [("prefix".to_owned(), prefix.display().to_string())].into(),
                ..Sources::default()
            };
            let (settings, _) = Settings::of_running_node(&sources).expect("a prefix");
            command(Program::of(None), "stop", &settings)
        };
        assert_eq!(stop(Path::new("/tmp/a"), None), "'troop stop -p /tmp/a'");
        assert_eq!(
            stop(Path::new("/tmp/a b"), None),
            "'troop stop -p \"/tmp/a b\"'"
        );
        assert_eq!(stop(&files::default_prefix(), None), "'troop stop'");
        let file = tempfile::NamedTempFile::new().expect("a file");
        assert_eq!(
            stop(Path::new("/tmp/a"), Some(file.path())),
            format!("'troop stop -c {} -p /tmp/a'", file.path().display())
        );
    }
}

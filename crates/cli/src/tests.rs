use std::ffi::OsString;

use clap::{CommandFactory, Parser};

use super::args::{Args, Command, ConfigCommand, MissingPlugins, with_kong_syntax};
use super::{CommandResult, Program, config, version};
use crate::args::{NodeLocation, Verbosity};

#[test]
fn the_command_line_is_consistent() {
    Args::command().debug_assert();
}

#[test]
fn selected_tags_are_not_empty() {
    for command in ["sync a.yml", "diff a.yml", "dump"] {
        for tags in ["", "a,"] {
            let line = format!("troop config {command} --select-tags {tags}");
            let error = Args::try_parse_from(line.split(' ')).expect_err("an empty tag");
            assert!(error.to_string().contains("can't be empty"), "{error}");
        }
    }
}

#[test]
fn commands_are_kongs() {
    for line in [
        "start -c a.conf -p /p --v --run-migrations --db-timeout 3",
        "stop -p /p",
        "quit -t 10 -w 0",
        "reload",
        "restart --vv",
        "health",
        "drain",
        "drain --undo",
        "prepare -p /p",
        "check a.conf",
        "version -a",
        "migrations bootstrap -f",
        "migrations up",
        "migrations finish",
        "migrations bootstrap -y -v",
        "migrations -c a.conf up --yes -vv",
        "config -c a.conf parse a.yml",
        "prepare --nginx-conf a.template",
        "reload --nginx-conf-flags a",
        "version --vv",
        "migrations list",
        "migrations status",
        "migrations reset -y",
        "config init",
        "config parse a.yml",
        "config db_import a.yml",
        "config db_export out.yml",
        "hybrid gen_cert a b -d 3",
        "vault get env/x",
    ] {
        let words = std::iter::once("troop").chain(line.split(' '));
        let words = with_kong_syntax(words.map(OsString::from).collect());
        if let Err(e) = Args::try_parse_from(words) {
            panic!("{line}: {e}");
        }
    }
    let args = Args::try_parse_from(["troop", "config", "db_export"]).expect("a good line");
    assert!(
        matches!(args.command, Command::Config { command: ConfigCommand::DbExport { file,
            .. } } if file.as_os_str() == "kong.yml")
    );
}

#[test]
fn names() {
    let kong = Program::of(Some(&OsString::from("/usr/local/bin/kong")));
    assert_eq!(
        (kong.title, version(false, kong).as_str()),
        ("Kong", "3.10.0")
    );
    assert_eq!(Program::of(None).title, "Troop");
}

fn run(command: ConfigCommand) -> CommandResult {
    config::run(&command, Program::of(None))
}

#[test]
fn what_is_imported_comes_out_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let folder = directory.path();
    let location = NodeLocation {
        conf: Some(folder.join("troop.conf")),
        prefix: Some(folder.join("prefix")),
        verbosity: Verbosity::default(),
        nginx_template: None,
    };
    std::fs::write(folder.join("troop.conf"), "database = embedded\n").expect("written");
    std::fs::create_dir(folder.join("prefix")).expect("a folder");
    run(ConfigCommand::Init {
        file: folder.join("in.yml"),
        location: location.clone(),
    })
    .expect("an example");
    let again = run(ConfigCommand::Init {
        file: folder.join("in.yml"),
        location: location.clone(),
    })
    .expect_err("it exists")
    .to_string();
    assert!(
        again.ends_with("in.yml already exists. Will not overwrite it."),
        "{again}"
    );
    run(ConfigCommand::Parse {
        file: folder.join("in.yml"),
        json: false,
        left_out: Default::default(),
        location: location.clone(),
    })
    .expect("the example is good");
    run(ConfigCommand::DbImport {
        file: folder.join("in.yml"),
        missing: MissingPlugins::default(),
        location: location.clone(),
    })
    .expect("imported");
    let paths = ["out.yml", "troop.conf", "prefix"].map(|name| folder.join(name));
    let [out, conf, prefix] = paths.each_ref().map(|path| path.to_str().expect("UTF-8"));
    let words = [
        "troop",
        "config",
        "db_export",
        out,
        "-c",
        conf,
        "-p",
        prefix,
    ];
    let Command::Config { command } = Args::try_parse_from(words).expect("a good line").command
    else {
        panic!("another command");
    };
    run(command).expect("exported");
    let exported = std::fs::read_to_string(folder.join("out.yml")).expect("a file");
    for part in [
        "_format_version: '3.0'",
        "_transform: false",
        "example-service",
        "example-route",
        "key-auth",
        "change-this-key",
        "127.0.0.1:9001",
    ] {
        assert!(exported.contains(part), "{part} is missing in\n{exported}");
    }
    run(ConfigCommand::Parse {
        file: folder.join("out.yml"),
        json: false,
        left_out: Default::default(),
        location: location.clone(),
    })
    .expect("an export is good");
    std::fs::write(
        folder.join("bad.yml"),
        "_format_version: '3.0'\nservices:\n- name: a\n",
    )
    .expect("written");
    let bad = run(ConfigCommand::Parse {
        file: folder.join("bad.yml"),
        json: false,
        left_out: Default::default(),
        location,
    })
    .expect_err("no host")
    .to_string();
    assert!(
        bad == "Failed parsing:\nline 3: service 'a': host: required field missing",
        "{bad}"
    );
}

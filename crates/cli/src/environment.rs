//! What `restart` keeps of the running gateway: its environment, settings file and working
//! directory. Without them, a restart from another shell would start a gateway with the default
//! settings, on other ports.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use clap::Parser;
use nix::unistd::geteuid;

use super::args::{Args, Command, NodeLocation};
use super::{fail, print_error};

type EnvVariable = (OsString, OsString);

/// Runs this command again with what it lacks of the environment, the `-c` and the working
/// directory of a process. Returns if it lacks nothing. `file` is the settings file that the
/// process reports, as a reload can change it.
pub fn from(
    pid: i32,
    location: &NodeLocation,
    prefix: &Path,
    file: Option<&str>,
) -> anyhow::Result<()> {
    if user(pid).is_some_and(|user| user != geteuid().as_raw()) {
        return fail(format!(
            "process {pid} belongs to another user; restart it as that user, or with its service \
                manager"
        ));
    }
    let environment = missing_variables(
        variables(&read(pid, "environ")?),
        &std::env::vars_os().collect::<Vec<_>>(),
    );
    let directory = working_directory(pid);
    let conf = match (&location.conf, file) {
        (Some(_), _) => None,
        (None, Some(file)) => Some(directory.clone().unwrap_or_default().join(file)),
        (None, None) => settings_file(pid, &read(pid, "cmdline")?),
    };
    let own = working_directory("self");
    // as in `cd next-release && troop restart -c kong.conf`
    let has_moved = location
        .conf
        .as_ref()
        .is_some_and(|conf| conf.is_relative());
    let directory = directory.filter(|directory| !has_moved && Some(directory) != own.as_ref());
    if environment.is_empty() && conf.is_none() && directory.is_none() {
        return Ok(());
    }
    let mut names: Vec<_> = environment
        .iter()
        .filter_map(|(name, _)| setting(name))
        .collect();
    names.sort();
    names.extend(conf.iter().map(|conf| format!("-c {}", conf.display())));
    if let Some(directory) = &directory {
        names.push(format!("the working directory {}", directory.display()));
    }
    if !names.is_empty() {
        print_error(&format!(
            "kept from the running gateway: {}",
            names.join(", ")
        ));
    }
    let mut arguments = std::env::args_os();
    let mut again = std::process::Command::new(std::env::current_exe()?);
    again
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .envs(environment);
    if let Some(conf) = conf {
        again.arg("-c").arg(conf);
    }
    if let Some(directory) = directory {
        // -p may be relative to this shell's directory
        again.arg("-p").arg(prefix).current_dir(directory);
    }
    fail(format!(
        "cannot run this command with the settings of the running gateway: {}",
        again.exec()
    ))
}

/// The working directory of a process, if it still exists and this user can enter it.
fn working_directory(process: impl std::fmt::Display) -> Option<PathBuf> {
    let directory = std::fs::canonicalize(format!("/proc/{process}/cwd")).ok()?;
    directory.join(".").is_dir().then_some(directory)
}

fn read(pid: i32, file: &str) -> anyhow::Result<Vec<u8>> {
    std::fs::read(format!("/proc/{pid}/{file}")).or_else(|error| {
        fail(format!(
            "cannot read the settings of process {pid}: {error}; use stop and start"
        ))
    })
}

/// The user that a process runs as.
fn user(pid: i32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    // Uid: real, effective, saved, file system
    status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:"))?
        .split_whitespace()
        .nth(1)?
        .parse()
        .ok()
}

fn variables(environ: &[u8]) -> Vec<EnvVariable> {
    let mut variables = Vec::new();
    for entry in environ.split(|byte| *byte == 0) {
        let end = entry.iter().position(|byte| *byte == b'=');
        if let Some(end) = end.filter(|end| *end > 0) {
            let (name, value) = (&entry[..end], &entry[end + 1..]);
            variables.push((
                OsStr::from_bytes(name).to_owned(),
                OsStr::from_bytes(value).to_owned(),
            ));
        }
    }
    variables
}

/// The variables that `own` doesn't have. A setting can have two names, and the prefix is known
/// already.
fn missing_variables(running: Vec<EnvVariable>, own: &[EnvVariable]) -> Vec<EnvVariable> {
    let mut kept = running;
    kept.retain(|(name, _)| match setting(name) {
        Some(setting_name) => {
            setting_name != "prefix"
                && !own
                    .iter()
                    .any(|(own, _)| setting(own).as_ref() == Some(&setting_name))
        }
        None => !own.iter().any(|(own, _)| own == name),
    });
    kept
}

/// The setting that a variable is for.
fn setting(variable: &OsStr) -> Option<String> {
    let name = variable.to_str()?;
    ["KONG_", "TROOP_"]
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix))
        .map(str::to_ascii_lowercase)
}

/// The file that a process was started with (`-c`).
fn settings_file(pid: i32, cmdline: &[u8]) -> Option<PathBuf> {
    let words = cmdline
        .strip_suffix(&[0])
        .unwrap_or(cmdline)
        .split(|byte| *byte == 0)
        .map(|word| OsStr::from_bytes(word).to_owned());
    let words = super::args::with_kong_syntax(words.collect());
    let (Command::Start(start)
    | Command::DockerStart(start)
    | Command::Restart(start)
    | Command::Supervise(start)) = Args::try_parse_from(words).ok()?.command
    else {
        return None;
    };
    Some(
        std::fs::read_link(format!("/proc/{pid}/cwd"))
            .ok()?
            .join(start.location.conf?),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned(variables: &[(&str, &str)]) -> Vec<EnvVariable> {
        let mut owned = Vec::new();
        for (name, value) in variables {
            owned.push((name.into(), value.into()));
        }
        owned
    }

    #[test]
    fn variables_of_this_shell_win() {
        let running = variables(
            b"KONG_PREFIX=/a\0KONG_HEADERS=off\0TROOP_LOG_LEVEL=debug\0SECRET=a=b\0HOME=/a\0=\0",
        );
        let own = owned(&[("TROOP_HEADERS", "server_tokens"), ("HOME", "/b")]);
        assert_eq!(
            missing_variables(running, &own),
            owned(&[("TROOP_LOG_LEVEL", "debug"), ("SECRET", "a=b")])
        );
    }

    #[test]
    fn the_settings_file_of_a_process() {
        let pid = i32::try_from(std::process::id()).expect("process ids are small");
        assert_eq!(
            settings_file(pid, b"troop\0start\0-c\0/etc/a.conf\0"),
            Some("/etc/a.conf".into())
        );
        // `kong start` runs this in the background
        assert_eq!(
            settings_file(pid, b"kong\0docker-start\0--conf\0/etc/a.conf\0"),
            Some("/etc/a.conf".into())
        );
        assert_eq!(
            settings_file(pid, b"troop\0start\0-c\0a.conf\0"),
            std::env::current_dir().ok().map(|dir| dir.join("a.conf"))
        );
        assert_eq!(settings_file(pid, b"troop\0start\0"), None);
    }
}

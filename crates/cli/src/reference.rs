//! Completion scripts for shells, and man pages, from the declarations in [`args`](super::args).

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

use super::args::Args;
use super::{CommandResult, Program, print_exact};

/// Prints the script that completes commands of this program.
pub fn completion(shell: Shell, name: Program) -> CommandResult {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), name.command, &mut script);
    print_exact(String::from_utf8_lossy(&script).trim_end());
    Ok(ExitCode::SUCCESS)
}

/// Writes a man page for each command.
pub fn man_pages(folder: &Path) -> CommandResult {
    clap_mangen::generate_to(Args::command(), folder)?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_man_page() {
        let folder = tempfile::tempdir().expect("a folder");
        man_pages(folder.path()).expect("written");
        for page in ["troop.1", "troop-start.1", "troop-config-db_import.1"] {
            let text = std::fs::read_to_string(folder.path().join(page)).expect(page);
            assert!(text.contains(".SH SYNOPSIS"), "{page}: {text}");
        }
    }
}

//! Prints the Rust interface of a version of Troop. See `docs/internals/formats.md`.

use std::io::Write;

use anyhow::{Result, bail};
use troop_interface::{PUBLIC_CRATES, Workspace, record};

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((folder, more_crates)) = arguments.split_first() else {
        bail!("usage: record-interface FOLDER_OF_THE_WORKSPACE [INTERNAL_CRATE_TO_INCLUDE]...");
    };
    let mut crates = PUBLIC_CRATES.to_vec();
    crates.extend(more_crates.iter().map(String::as_str));

    let interface = record(&Workspace::read(folder.as_ref())?, &crates)?;
    std::io::stdout().write_all(interface.to_string().as_bytes())?;
    Ok(())
}

//! The options of `config diff`, `sync` and `dump`.

use std::path::PathBuf;

use clap::Args as ClapArgs;

use crate::args::{NodeAccess, WithoutPlugins};

/// Options of `config diff` and `config sync`.
#[derive(Clone, Debug, ClapArgs)]
pub struct SyncOptions {
    /// Files or folders with the desired configuration, also those for decK. - is standard input.
    #[arg(required_unless_present = "state")]
    files: Vec<PathBuf>,
    /// The same, as decK takes them: repeated, or separated by commas.
    #[arg(short, long, value_name = "FILES", value_delimiter = ',')]
    state: Vec<PathBuf>,
    /// Only compare and change entities with these tags, separated by commas. By default, those in
    /// `_info.select_tags`.
    #[arg(
        long,
        visible_alias = "select-tag",
        value_name = "TAGS",
        value_delimiter = ',',
        value_parser = selected_tag
    )]
    pub select_tags: Vec<String>,
    /// Show the values of the files' variables, which are hidden by default.
    #[arg(long, alias = "no-mask-deck-env-vars-value")]
    pub show_variables: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub left_out: WithoutPlugins,
    #[command(flatten)]
    pub node: NodeAccess,
}

impl SyncOptions {
    /// The files with the desired configuration.
    pub fn files(&self) -> Vec<PathBuf> {
        self.files.iter().chain(&self.state).cloned().collect()
    }
}

/// Options of `config dump`.
#[derive(Clone, Debug, ClapArgs)]
pub struct DumpCommand {
    /// File to write. - is standard output.
    #[arg(
        short,
        long,
        alias = "output-file",
        value_name = "FILE",
        default_value = "-"
    )]
    pub output: PathBuf,
    /// Overwrite the file.
    #[arg(short, long, alias = "yes", requires = "output")]
    pub force: bool,
    /// Write JSON instead of YAML.
    #[arg(long)]
    pub json: bool,
    /// Write the IDs of all entities.
    #[arg(long)]
    pub with_id: bool,
    /// Only write entities with these tags, separated by commas.
    #[arg(
        long,
        visible_alias = "select-tag",
        value_name = "TAGS",
        value_delimiter = ',',
        value_parser = selected_tag
    )]
    pub select_tags: Vec<String>,
    #[command(flatten)]
    pub node: NodeAccess,
}

/// Rejects an empty tag, which usually comes from a variable that isn't set.
fn selected_tag(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() {
        return Err("a tag can't be empty; is a variable not set?");
    }
    Ok(text.to_owned())
}

/// Options of `config sync` alone.
#[derive(Clone, Copy, Debug, ClapArgs)]
pub struct ApplyOptions {
    /// Make several smaller changes if one is too large for the node. An error can leave some of
    /// them in effect.
    #[arg(long)]
    pub in_parts: bool,
    /// Accept a split or a canary that the node rejects as unsafe.
    #[arg(long)]
    force: bool,
}

impl ApplyOptions {
    /// The query of the request that makes the changes.
    pub fn query(self) -> &'static str {
        if self.force { "?force=1" } else { "" }
    }
}

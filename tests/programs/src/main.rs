//! A program for each release, with plugins that only use what that release offered. They share one
//! executable, because each link of Troop takes long.
//!
//! **Never edit a release's module.** If it no longer compiles, neither do the programs of users:
//! undo the change to Troop. See `docs/internals/formats.md`.

#![allow(deprecated, reason = "frozen programs don't follow later advice")]

mod release_008ec616;
mod release_3338ef70;
mod release_741415d9;
mod release_8cc40bf3;

fn main() -> std::process::ExitCode {
    release_008ec616::add_plugins();
    release_741415d9::add_plugins();
    release_3338ef70::add_plugins();
    release_8cc40bf3::add_plugins();
    troop::cli::run()
}

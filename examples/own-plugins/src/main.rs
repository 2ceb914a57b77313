//! Troop with two more plugins. See `docs/how-to/rust-plugin.md`.

mod content_digest;
mod maintenance;

fn main() -> std::process::ExitCode {
    troop::plugins::add::<content_digest::ContentDigest>();
    troop::plugins::add::<maintenance::Maintenance>();
    troop::cli::run()
}

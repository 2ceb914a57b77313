//! The released paths in `troop::lint`.

pub use troop_lint::{Finding, FindingLevel, LintCoverage, lint, lint_file, tied_routes};

//! The released paths in `troop::flat_map`.

pub use troop_base::flat_map::{FlatMap, Keyed};

//! What knows nothing about gateways.
//!
//! | module | contents |
//! |---|---|
//! | [`clock`] | the current time |
//! | [`eviction`] | which entries a full table drops |
//! | [`flat_map`] | a persistent hash map whose values contain their keys |
//! | [`striped_counter`] | a counter for many threads |
//! | [`text_file`] | reads text files as editors save them |
//! | [`yaml`] | parses YAML to a JSON value |

pub mod clock;
pub mod eviction;
pub mod flat_map;
pub mod striped_counter;
pub mod text_file;
pub mod yaml;

//! The released paths in `troop::clock`.

pub use troop_base::clock::{
    assume_steady, correct, expiry_cutoff, hold, now, read, unix_millis, unix_now, unix_time,
};

//! What only these plugins share. Authors of plugins find it in `troop::kit`.

pub mod threats;
pub(crate) mod vary;

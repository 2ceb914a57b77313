//! What only these plugins share. Authors of plugins find it in `troop::kit`.

pub(crate) mod cors_headers;
pub mod threats;
pub(crate) mod vary;

//! What only these plugins share.

pub(crate) mod cors_headers;
pub mod threats;
pub(crate) mod vary;

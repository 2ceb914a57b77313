//! What several plugins use.

pub mod browsers;
pub mod frames;
pub mod json;
pub mod proto_file;
pub mod request;
pub mod response;

//! Reads the certificates of clients.

pub mod names;
pub mod text;

//! What only these plugins share.

pub mod access_token;
mod addresses;
pub mod changed_row;
pub mod key_set;
pub mod oauth2_token;
pub mod old_options;
pub(crate) mod provider;
pub mod public_http;
pub mod session;
pub mod upstream_header;
pub(crate) mod user_login;

//! What only these plugins share. Authors of plugins find it in `troop::kit`.

pub mod access_token;
pub mod key_set;
pub mod oauth2_token;
pub mod old_options;
pub(crate) mod provider;
pub mod session;

//! What only these plugins share. Authors of plugins find it in `troop::kit`.

pub mod api_key;
pub mod client_certificate;
pub(crate) mod htpasswd;
pub mod ldap;

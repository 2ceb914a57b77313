//! What only these plugins share. Parts of it are exported as `troop::kit`.

pub mod api_key;
pub mod client_certificate;
pub(crate) mod htpasswd;
pub mod ldap;

//! Mounts the proxy in an application of actix-web 4. `docs/how-to/actix-web.md` has an example.

pub use troop_actix_web::ProxyService;
pub use troop_node::StartError;
pub use troop_node::embedded::Gateway;

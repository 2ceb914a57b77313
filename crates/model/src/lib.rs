//! The gateway's own entities, in one file each. Plugins can have more: `troop_plugin::entities`
//! has all.

pub mod captures;
mod certificate;
mod consumer;
pub mod expression;
mod key;
pub mod listen;
mod listener;
pub mod mistakes;
pub mod pcre;
pub mod pem;
mod plugin;
pub mod public_key;
mod rbac;
pub mod regex;
pub mod reserved_tags;
mod route;
pub mod route_regex;
mod router_input;
mod service;
mod tag;
mod target;
mod upstream;
mod vault;

use schema::{EntitySchema, EntityType};

pub use certificate::{CaCertificate, Certificate, Sni};
pub use consumer::{Consumer, ConsumerGroup, ConsumerGroupConsumer};
pub use key::{Key, KeySet, PemPair, check_jwk_fields, check_pem_pair};
pub use listener::{LISTENERS, Listener};
pub use plugin::{
    PluginRow, UNSUPPORTED_OPTION, derived_option, is_derived_id, is_plugin_not_enabled,
};
pub use rbac::{
    BUILT_IN_ROLES, RBAC_ACTIONS, RbacEndedSession, RbacRole, RbacRoleEndpoint, RbacRoleEntity,
    RbacUser, RbacUserRole, TEAM_TAG, token_ident,
};
pub use regex::{pattern_error, patterns_error};
pub use route::{AddressAndPort, EXPRESSIONS, Route, TRADITIONAL, route_host, route_path};
pub use router_input::RouterInput;
pub use service::Service;
pub use tag::TaggedEntity;
pub use target::Target;
pub use upstream::{
    Active, ActiveHealthy, ActiveUnhealthy, Healthchecks, Passive, PassiveHealthy,
    PassiveUnhealthy, Upstream,
};
pub use vault::{
    AwsVault, AzureVault, EnvVault, GcpVault, HashicorpVault, Vault, VaultKind, vault,
};

/// The gateway's own entities, parents before children.
pub fn entities() -> Vec<&'static EntitySchema> {
    vec![
        Certificate::entity(),
        Sni::entity(),
        CaCertificate::entity(),
        Listener::entity(),
        Service::entity(),
        Route::entity(),
        Consumer::entity(),
        ConsumerGroup::entity(),
        ConsumerGroupConsumer::entity(),
        PluginRow::entity(),
        Upstream::entity(),
        Target::entity(),
        Vault::entity(),
        KeySet::entity(),
        Key::entity(),
        RbacUser::entity(),
        RbacRole::entity(),
        RbacUserRole::entity(),
        RbacRoleEndpoint::entity(),
        RbacRoleEntity::entity(),
        RbacEndedSession::entity(),
    ]
}

/// ID of the only workspace, for logs and metrics.
pub const WORKSPACE_ID: &str = "0dc6f45b-8f8d-40d2-a504-473544ee190b";
/// Name of the only workspace.
pub const WORKSPACE: &str = "default";

/// Formats bytes in hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// A number for people: `72190` as `72,190`.
pub fn grouped(number: impl std::fmt::Display) -> String {
    let mut text = number.to_string();
    let mut at = text.bytes().take_while(u8::is_ascii_digit).count();
    while at > 3 {
        at -= 3;
        text.insert(at, ',');
    }
    text
}

/// A row as log records show it.
pub fn logged(entity: &EntitySchema, mut row: schema::Object) -> Box<serde_json::value::RawValue> {
    row.retain(|_, value| !value.is_null());
    if entity.name != "consumers" {
        row.insert("ws_id".to_owned(), WORKSPACE_ID.into());
    }
    serde_json::value::to_raw_value(&row).expect("JSON values have a text")
}
#[cfg(test)]
mod tests;

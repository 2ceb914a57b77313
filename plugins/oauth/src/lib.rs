//! Plugins for OAuth 2.0, OpenID Connect and sessions.

mod ai_mcp_oauth2;
pub mod kit;
mod oauth2;
mod oauth2_introspection;
mod openid_connect;
mod session;
mod upstream_jwt;
mod upstream_oauth;
mod user_login;

pub use openid_connect::admin_sign_in::IDENTITY_PROVIDER;
use troop_plugin::Descriptor;

#[rustfmt::skip] // one a line
pub static PLUGINS: &[Descriptor] = &[
    Descriptor::of::<ai_mcp_oauth2::AiMcpOAuth2>(),
    Descriptor::of::<oauth2::OAuth2>(),
    Descriptor::of::<oauth2_introspection::OAuth2Introspection>(),
    Descriptor::of::<openid_connect::OpenIdConnect>(),
    Descriptor::of::<session::Session>(),
    Descriptor::of::<upstream_jwt::UpstreamJwt>(),
    Descriptor::of::<upstream_oauth::UpstreamOAuth>(),
    Descriptor::of::<user_login::UserLogin>(),
];

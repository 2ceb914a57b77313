//! The identity provider with which people sign in to the console and the Admin API.
//!
//! The client for it belongs to a plugin, and the Admin API doesn't depend on any plugin. This is
//! the interface between both. The client only speaks the provider's protocol: sessions and roles
//! are the business of the Admin API.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use schema::Object;

use crate::Services;

/// A kind of identity provider. `plugins/bundled` submits those of the program.
pub struct IdentityProviderKind {
    /// The value of the setting `admin_gui_auth`.
    pub name: &'static str,
    /// Returns everything that is wrong with the options. Each error starts with an option's name.
    pub check: fn(options: &Object) -> Vec<String>,
    /// Creates the client. It doesn't wait for the provider, and doesn't fail without it.
    pub connect: fn(options: &Object, services: &Arc<Services>) -> ConnectResult,
}

/// The error lists what is wrong with the options.
pub type ConnectResult = Result<Box<dyn IdentityProvider>, Vec<String>>;

inventory::collect!(IdentityProviderKind);

impl IdentityProviderKind {
    /// The kind with this name, if the program has it.
    pub fn find(name: &str) -> Option<&'static Self> {
        inventory::iter::<Self>().find(|kind| kind.name == name)
    }
}

/// The result of a call that may have to ask the provider.
pub type ProviderCall<'a, T> = LocalBoxFuture<'a, Result<T, SignInError>>;

/// A client of an identity provider. It keeps nothing between the steps of a login, so each step
/// can run on another node.
pub trait IdentityProvider: Send + Sync {
    /// Starts a login in a browser.
    fn begin_login(&self) -> ProviderCall<'_, StartedLogin>;

    /// Completes a login. `secrets` are those of [`StartedLogin`], and `query` is that of the URL
    /// to which the provider has sent the browser.
    fn finish_login<'a>(
        &'a self,
        secrets: &'a str,
        query: &'a str,
    ) -> ProviderCall<'a, Confirmation>;

    /// Asks whether the person with this `subject` still exists, and for their current groups.
    /// Calls with the same token and `generation` share a response for a few seconds, because many
    /// providers accept a refresh token only once.
    fn confirm_again<'a>(
        &'a self,
        subject: &'a str,
        refresh_token: &'a str,
        generation: u64,
    ) -> ProviderCall<'a, Confirmation>;

    /// Makes a refresh token invalid. A failure is only logged.
    fn revoke<'a>(&'a self, refresh_token: &'a str) -> LocalBoxFuture<'a, ()>;

    /// Verifies a token that the provider has issued for the Admin API.
    fn verify_access_token<'a>(&'a self, token: &'a str) -> ProviderCall<'a, Confirmation>;
}

/// A login that waits for the person.
pub struct StartedLogin {
    /// The provider's login page.
    pub url: String,
    /// The value of the query parameter `state`, with which the browser returns.
    pub state: String,
    /// What [`IdentityProvider::finish_login`] needs. The browser may only get it encrypted.
    pub secrets: String,
}

/// What the provider has said about a person, or about a program that has a token.
pub struct Confirmation {
    /// Identifies the person at this provider, and never changes.
    pub subject: String,
    /// What people call the person, such as an email address.
    pub name: String,
    /// False if the provider says that the name may not belong to the person.
    pub is_name_verified: bool,
    pub groups: Vec<String>,
    /// When the provider's token expires, as Unix timestamp in seconds. `None` if that is unknown.
    pub expires_at: Option<u64>,
    /// For [`IdentityProvider::confirm_again`], if the provider has issued a new one.
    pub refresh_token: Option<String>,
    /// Where the browser can end the provider's own session. Only set after a login.
    pub logout_url: Option<String>,
}

/// Why somebody isn't signed in. Reasons contain no secrets.
pub enum SignInError {
    /// The token or login is invalid, or the provider has refused it.
    Rejected(String),
    /// The person is known, but doesn't meet a requirement of the options.
    Forbidden(String),
    /// The provider doesn't respond, or doesn't accept the gateway as a client.
    Unavailable {
        reason: String,
        /// Set if the provider has replaced the refresh token before a later step failed.
        refresh_token: Option<String>,
    },
}

//! Keeps the credentials that a listener's route has accepted from its sources.
//!
//! They stay in an inner request until the source's `ai-mcp-proxy` runs. So authentication on the
//! source's route can still read them, and `request-transformer` can add others in their place.

use smallvec::SmallVec;
use troop_http::syntax::same_variable;
use troop_plugin::exchange::{AcceptedCredential, CredentialLocation};
use troop_plugin::{Exchange, Purpose};

use crate::ai_mcp_proxy::policy::Policy;

/// The credentials to remove from an inner request. It is kept in `x.shared`.
#[derive(Default)]
struct ListenerCredentials(SmallVec<[AcceptedCredential; 1]>);

/// Marks the credentials of `parent` in an inner request that has a copy of its headers.
pub fn mark(parent: &Exchange, request: &mut Exchange) {
    let accepted = &parent.authenticated.accepted;
    if !accepted.is_empty() {
        request
            .shared::<ListenerCredentials>()
            .0
            .clone_from(accepted);
    }
}

/// Removes the marked credentials from an inner request to a source with this policy.
pub fn withhold(source: &Policy, x: &mut Exchange) {
    let Some(marked) = x.take_shared::<ListenerCredentials>() else {
        return;
    };

    for AcceptedCredential {
        locations,
        headers_size,
    } in &marked.0
    {
        for location in locations.iter() {
            // The service of a REST route gets that route's credential from all other clients too.
            if source.config.mode.has_rest_tools() && is_accepted_by_route(x, location) {
                tracing::debug!(
                    ?location,
                    "a REST tool's own route has accepted the credential"
                );
                continue;
            }
            remove(x, location, *headers_size);
        }
    }
    tracing::debug!(plugin = %source.id, "withheld the client's credentials from an MCP source");
}

/// Whether authentication has run for the inner request itself, and has read this location.
fn is_accepted_by_route(x: &Exchange, location: &CredentialLocation) -> bool {
    let mut plugins = x.plugins.iter();
    let mut accepted = x.authenticated.accepted.iter();
    plugins.any(|plugin| matches!(plugin.descriptor.purpose, Purpose::Authentication(_)))
        && accepted.any(|credential| credential.locations.contains(location))
}

/// Headers that plugins have set after authentication stay, such as an exchanged token.
fn remove(x: &mut Exchange, location: &CredentialLocation, headers_size: usize) {
    match location {
        CredentialLocation::Header(name) | CredentialLocation::Scheme(name, _) => {
            // Several plugins also accept their credential in `Proxy-Authorization`.
            x.request.headers.retain_older(headers_size, |found| {
                !same_variable(found, name.as_bytes())
                    && !same_variable(found, b"proxy-authorization")
            });
        }
        CredentialLocation::Cookie(_) => location.clear(x, false),
        // Inner requests don't get the client's query.
        CredentialLocation::Argument(_) => {}
    }
}

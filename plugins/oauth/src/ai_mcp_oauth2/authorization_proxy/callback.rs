//! Receives the user from the provider, and sends them back to the client.

use troop_plugin::{Exchange, Reply};

use super::AuthorizationProxy;
use super::messages::{LoginError, LoginParameters, redirect, with_cookies};
use super::sealed::{SealedApproval, SealedCode, SealedRequest};

/// Maximum length of the provider's texts about an error in the log, in characters.
const MAX_LOGGED: usize = 300;

impl AuthorizationProxy {
    pub(super) async fn return_to_client(&self, x: &Exchange) -> Result<Reply, LoginError> {
        let parameters = LoginParameters::of_query(x);
        let state = parameters.required("state")?;

        let cookie = self.approval_cookie(&state);
        let approval = cookie
            .joined(x)
            .and_then(|sealed| self.keys.open::<SealedApproval>(x, &state, &sealed));
        let Some(approval) = approval else {
            let description = "the login has expired or ended, or wasn't approved in this browser";
            return Err(LoginError::invalid_request(description).with_status(403));
        };
        self.check_issuer(&parameters).await?;

        // The provider's code isn't redeemed yet. That happens when the client redeems the sealed
        // one, so the provider notices if it is used twice, on whichever nodes.
        let request = &approval.request;
        let reply = match parameters.optional("error")? {
            Some(error) => self.pass_on_error(request, &error, &parameters)?,
            None => {
                let code = SealedCode {
                    redirect_uri: request.redirect_uri.clone(),
                    code_challenge: request.code_challenge.clone(),
                    scopes: request.scopes.clone(),
                    provider_code: parameters.required("code")?,
                    provider_verifier: approval.provider_verifier.clone(),
                };
                let code = self.keys.seal(x, &request.client, &code);
                self.send_to_client(request, ("code", &code))
            }
        };
        Ok(with_cookies(reply, cookie.clear_parts(x)))
    }

    /// Rejects the response of another authorization server (RFC 9207, section 2.4).
    pub(super) async fn check_issuer(
        &self,
        parameters: &LoginParameters,
    ) -> Result<(), LoginError> {
        let provider = self.provider.data().await?;
        if !provider.has_responded(parameters.optional("iss")?.as_deref()) {
            let description = "iss is not the gateway's identity provider";
            return Err(LoginError::invalid_request(description));
        }
        Ok(())
    }

    /// Most errors of the provider are about the gateway's request, which the client can't correct.
    fn pass_on_error(
        &self,
        request: &SealedRequest,
        error: &str,
        parameters: &LoginParameters,
    ) -> Result<Reply, LoginError> {
        let description = parameters.optional("error_description")?;
        tracing::warn!(
            resource = self.resource,
            error = for_log(error),
            description = description.as_deref().map(for_log),
            "the identity provider has refused the login of an MCP client"
        );

        let error = match error {
            "access_denied" | "invalid_scope" | "temporarily_unavailable" => error,
            _ => "server_error",
        };
        Ok(self.send_to_client(request, ("error", error)))
    }

    /// The authorization response, with a code or an error (RFC 6749, section 4.1.2; RFC 9207).
    pub(super) fn send_to_client(&self, request: &SealedRequest, outcome: (&str, &str)) -> Reply {
        let mut parameters = vec![outcome, ("iss", self.issuer.as_str())];
        parameters.extend(request.state.as_deref().map(|state| ("state", state)));
        redirect(&request.redirect_uri, &parameters)
    }
}

pub(super) fn for_log(text: &str) -> String {
    let printable = text.chars().filter(|c| !c.is_control());
    printable.take(MAX_LOGGED).collect()
}

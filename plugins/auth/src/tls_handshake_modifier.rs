//! Asks clients for a TLS certificate.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/plugins -d name=tls-handshake-modifier
//! curl http://localhost:8001/services/demo/plugins -d name=tls-metadata-headers \
//!   -d config.inject_client_cert_details=true
//!
//! curl -k https://localhost:8443/demo/status --cert client.crt --key client.key
//! ```
//!
//! ```yaml
//! plugins:
//! - name: tls-handshake-modifier
//!   service: demo
//! ```
//!
//! Clients without a certificate are accepted, and certificates aren't verified. With
//! [`tls-metadata-headers`](tls-metadata-headers.md), the upstream gets the certificate. To verify
//! certificates, use [`mtls-auth`](mtls-auth.md) instead, whose page also explains which clients
//! are asked.
//!
//! # Scope
//! Global, service or route.

use schema::{Record, Violations};
use serde::Deserialize;
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::{Env, Phases, Plugin, Scopes};

pub struct TlsHandshakeModifier;

#[derive(Clone, Debug, Deserialize, Record)]
pub struct Config {
    /// Clients are asked for a certificate, but don't need one.
    #[field(default = "REQUEST", one_of(&["REQUEST"]))]
    #[expect(dead_code, reason = "there is only one value")]
    tls_client_certificate: Option<String>,
}

impl Plugin for TlsHandshakeModifier {
    const NAME: &'static str = "tls-handshake-modifier";
    const LISTING: Listing = Listing::Certificates("Request client certificates");
    const PRIORITY: i32 = 997;
    const PHASES: Phases = Phases::CERTIFICATE;
    const SCOPES: Scopes = Scopes::NO_CONSUMER;
    const PROTOCOLS: &'static [&'static str] = &["https", "grpcs"];
    const ALLOWED_PROTOCOLS: &'static [&'static str] = &["https", "grpcs", "tls"];
    const ASKS_FOR_CERTIFICATE: bool = true;
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable();
    type Config = Config;

    fn new(_: Config, _: &Env) -> Result<Self, Violations> {
        Ok(Self)
    }
}

//! The follower's side of the handshake.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use troop_settings::followers::{FollowerCredentialSetting, Following};

use super::refusal::NOT_A_MEMBER;
use super::trust::Trust;
use super::{ACCEPTED, Credential, CredentialError, HandshakeError, PROTOCOL, provider, token};

/// The credential with which a follower connects to members.
pub struct FollowerCredential(ArcSwap<LoadedCredential>);

struct LoadedCredential {
    config: Arc<ClientConfig>,
    trust: Arc<Trust>,
    server_name: Option<ServerName<'static>>,
    expiry: Option<i64>,
}

impl FollowerCredential {
    /// Reads the files that the settings refer to.
    pub fn new(following: &Following) -> Result<Self, CredentialError> {
        Ok(Self(ArcSwap::from_pointee(load(following)?)))
    }

    /// Reads the files again, for new connections. After an error, the old credential stays.
    pub fn reload(&self, following: &Following) -> Result<(), CredentialError> {
        self.0.store(Arc::new(load(following)?));
        Ok(())
    }

    /// When the certificate of a data plane expires, in seconds since the Unix epoch.
    pub fn certificate_expiry(&self) -> Option<i64> {
        self.0.load().expiry
    }

    /// Performs the handshake on a connection to `address`, one of [`Following::addresses`]. When
    /// this succeeds, both sides have accepted each other.
    pub async fn connect<IO>(
        &self,
        address: &str,
        stream: IO,
    ) -> Result<TlsStream<IO>, HandshakeError>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let loaded = self.0.load_full();
        let name = match &loaded.server_name {
            Some(name) => name.clone(),
            None => server_name(host(address))
                .map_err(|why| HandshakeError::Rejected(format!("{address}: {why}")))?,
        };

        let mut stream = TlsConnector::from(loaded.config.clone())
            .connect(name, stream)
            .await
            .map_err(|error| HandshakeError::on_follower(error, &loaded.trust))?;
        if stream.get_ref().1.alpn_protocol() != Some(PROTOCOL) {
            return Err(HandshakeError::Rejected(NOT_A_MEMBER.to_owned()));
        }

        match stream.read_u8().await {
            Ok(ACCEPTED) => Ok(stream),
            Ok(_) => Err(HandshakeError::Rejected(NOT_A_MEMBER.to_owned())),
            Err(error) => Err(HandshakeError::on_follower(error, &loaded.trust)),
        }
    }
}

fn load(following: &Following) -> Result<LoadedCredential, CredentialError> {
    let mut protocols = vec![PROTOCOL.to_vec()];
    let credential = match &following.credential {
        FollowerCredentialSetting::Secret(secrets) => {
            let derived = token::for_follower(secrets)?;
            protocols.push(derived.key_name);
            derived.credential
        }
        FollowerCredentialSetting::Certificates(files) => Credential::of_hybrid_mode(files)?,
    };

    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&credential.trust).server_verifier())
        .with_client_cert_resolver(credential.own);
    config.alpn_protocols = protocols;
    config.resumption = Resumption::disabled();

    let name = following.server_name.as_deref().map(server_name);
    let name = name.transpose();
    Ok(LoadedCredential {
        config: Arc::new(config),
        trust: credential.trust,
        expiry: credential.expiry,
        server_name: name.map_err(|why| CredentialError::of("cluster_server_name", why))?,
    })
}

fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(host.to_owned())
        .map_err(|_| format!("'{host}' is neither a host name nor an IP address"))
}

/// The host in `host:port`, without the brackets of an IPv6 address.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

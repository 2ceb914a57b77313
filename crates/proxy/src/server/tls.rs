//! TLS for clients: versions, certificates, and information for plugins.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::crypto::aws_lc_rs;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, ResolvesServerCert, ServerSessionMemoryCache, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription as Alert, CipherSuite, Error, ProtocolVersion, ServerConfig, ServerConnection,
};
use troop_plugin::exchange::ClientTls;
use troop_snapshot::Snapshot;
use troop_snapshot::certificates::KeyPairs;

/// Number of sessions that can be resumed without a ticket.
const SESSIONS: usize = 4096;

/// The TLS options from the settings.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    pub tls12: bool,
    pub tls13: bool,
    /// Whether clients can resume sessions with tickets.
    pub tickets: bool,
}

impl TlsOptions {
    /// The TLS configuration of a listener. Offers HTTP/2 if `http2` is true.
    pub fn server(
        &self,
        certificates: Arc<dyn ResolvesServerCert>,
        http2: bool,
    ) -> Result<ServerConfig, Error> {
        let clients = WebPkiClientVerifier::no_client_auth();
        let mut config = self.without_sessions(certificates, http2, clients)?;
        self.add_sessions(&mut config)?;
        Ok(config)
    }

    /// The same, with another verifier of client certificates. Clients can't resume sessions.
    pub fn without_sessions(
        &self,
        certificates: Arc<dyn ResolvesServerCert>,
        http2: bool,
        clients: Arc<dyn ClientCertVerifier>,
    ) -> Result<ServerConfig, Error> {
        let mut versions = Vec::with_capacity(2);
        if self.tls13 {
            versions.push(&rustls::version::TLS13);
        }
        if self.tls12 {
            versions.push(&rustls::version::TLS12);
        }
        let provider = Arc::new(aws_lc_rs::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(certificates);
        config.alpn_protocols = if http2 {
            vec![b"h2".to_vec(), b"http/1.1".to_vec()]
        } else {
            vec![b"http/1.1".to_vec()]
        };
        Ok(config)
    }

    /// Lets clients resume sessions.
    pub fn add_sessions(&self, config: &mut ServerConfig) -> Result<(), Error> {
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS);
        if self.tickets {
            config.ticketer = aws_lc_rs::Ticketer::new()?;
        } else {
            config.send_tls13_tickets = 0;
        }
        Ok(())
    }
}

/// Selects the certificate from the current configuration, or else the default certificate.
pub struct CertificateSelector {
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    pub own: Arc<KeyPairs>,
}

impl ResolvesServerCert for CertificateSelector {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let snapshot = self.snapshot.load();
        for plugin in snapshot.certifiers() {
            if let Some(certificate) = plugin.certificate(hello.server_name()) {
                return Some(certificate);
            }
        }
        let configured = hello
            .server_name()
            .and_then(|name| snapshot.certificates().find(name));
        configured
            .unwrap_or(&self.own)
            .choose(hello.signature_schemes())
    }
}

impl std::fmt::Debug for CertificateSelector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ByServerName")
    }
}

/// Explains why a handshake with a client failed, for the log.
pub fn failure(error: &io::Error) -> String {
    let Some(error) = error
        .get_ref()
        .and_then(|error| error.downcast_ref::<Error>())
    else {
        return error.to_string();
    };
    match error {
        Error::AlertReceived(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::CertificateExpired,
        ) => {
            format!(
                "the client rejected the certificate: configure one for the host name with \
                    /certificates and /snis, or 'ssl_cert' ({error})"
            )
        }
        Error::PeerIncompatible(_) => format!(
            "the client and 'ssl_protocols' have no TLS version or cipher suite in common ({error})"
        ),
        error => error.to_string(),
    }
}

/// Information about the connection for plugins.
pub fn facts(connection: &ServerConnection) -> ClientTls {
    ClientTls {
        version: match connection.protocol_version() {
            Some(ProtocolVersion::TLSv1_3) => "TLSv1.3",
            _ => "TLSv1.2",
        },
        cipher: connection
            .negotiated_cipher_suite()
            .map_or_else(String::new, |suite| cipher(suite.suite())),
        sni: connection.server_name().map(str::to_owned),
        client_chain: connection
            .peer_certificates()
            .into_iter()
            .flatten()
            .map(|der| der.to_vec())
            .collect(),
        is_chain_verified: false,
    }
}

/// OpenSSL's name of a cipher suite, as Kong logs it.
fn cipher(suite: CipherSuite) -> String {
    let name = match suite {
        CipherSuite::TLS13_AES_128_GCM_SHA256 => "TLS_AES_128_GCM_SHA256",
        CipherSuite::TLS13_AES_256_GCM_SHA384 => "TLS_AES_256_GCM_SHA384",
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => "TLS_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 => "ECDHE-ECDSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 => "ECDHE-ECDSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256 => {
            "ECDHE-ECDSA-CHACHA20-POLY1305"
        }
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 => "ECDHE-RSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 => "ECDHE-RSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 => "ECDHE-RSA-CHACHA20-POLY1305",
        other => return format!("{other:?}"),
    };
    name.to_owned()
}

//! TLS handshakes with clients, of which some are asked for a certificate.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{Acceptor, ClientHello, NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DistinguishedName, Error, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor};
use troop_base::tls_verifier::{CertificateRequest, SignatureCheck, client_verifier};
use troop_pki::anchors::TrustAnchors;
use troop_plugin::exchange::ClientTls;
use troop_snapshot::certificates::KeyPairs;
use troop_snapshot::listeners::ListenerEntry;

use crate::server::tls::{CertificateSelector, TlsOptions};

/// The TLS side of a listener.
pub struct TlsListener {
    options: TlsOptions,
    certificates: Arc<CertificateSelector>,
    http2: bool,
    /// For clients that aren't asked for a certificate.
    acceptor: TlsAcceptor,
    /// For clients that are. They have their own sessions: a client that resumes one isn't asked
    /// again.
    asking: Arc<ServerConfig>,
    /// Verifies all clients, whatever plugins ask for (`proxy_verify_client`).
    verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl TlsListener {
    /// Offers HTTP/2 if `http2` is true.
    pub fn new(
        options: TlsOptions,
        certificates: Arc<CertificateSelector>,
        http2: bool,
    ) -> Result<Self, Error> {
        let plain = options.server(Arc::clone(&certificates) as Arc<_>, http2)?;
        let mut asking = options.without_sessions(
            Arc::clone(&certificates) as Arc<_>,
            http2,
            certificate_verifier(Vec::new(), None),
        )?;
        options.add_sessions(&mut asking)?;
        Ok(Self {
            options,
            certificates,
            http2,
            acceptor: TlsAcceptor::from(Arc::new(plain)),
            asking: Arc::new(asking),
            verifier: None,
        })
    }

    /// Asks every client for a certificate, and lets this verifier decide about the handshake.
    pub fn verifying_clients(
        mut self,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<Self, Error> {
        let certificates = Arc::clone(&self.certificates) as Arc<_>;
        let options = &self.options;
        let mut config =
            options.without_sessions(certificates, self.http2, Arc::clone(&verifier))?;
        options.add_sessions(&mut config)?;

        self.asking = Arc::new(config);
        self.acceptor = TlsAcceptor::from(Arc::clone(&self.asking));
        self.verifier = Some(verifier);
        Ok(self)
    }

    /// Completes a handshake.
    pub async fn accept(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let asks_nobody = self
            .certificates
            .snapshot
            .load()
            .certificate_requests()
            .is_empty();
        if asks_nobody {
            self.acceptor.accept(tcp).await
        } else {
            // boxed to keep the future small for other connections
            Box::pin(self.accept_by_name(tcp)).await
        }
    }

    /// What plugins learn about a connection that this listener has accepted.
    pub(crate) fn facts(&self, connection: &rustls::ServerConnection) -> ClientTls {
        ClientTls {
            is_chain_verified: self.verifier.is_some(),
            ..super::tls::facts(connection)
        }
    }

    /// Reads the server name first, which decides whether to ask for a certificate.
    async fn accept_by_name(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let started = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        let config = self.for_name(started.client_hello().server_name());
        started.into_stream(config.map_err(io::Error::other)?).await
    }

    /// Asks for a certificate if a plugin needs one from the clients of this server name.
    fn for_name(&self, server_name: Option<&str>) -> Result<Arc<ServerConfig>, Error> {
        let snapshot = self.certificates.snapshot.load();
        Ok(match snapshot.certificate_requests().find(server_name) {
            None => Arc::clone(self.acceptor.config()),
            Some(names) if names.is_empty() => Arc::clone(&self.asking),
            Some(names) => Arc::new(self.naming(names)?),
        })
    }

    /// The configuration for one handshake with a client of an entity `listeners`.
    pub(crate) fn for_listener(
        &self,
        entry: &ListenerEntry,
        hello: &ClientHello<'_>,
    ) -> Result<Arc<ServerConfig>, Error> {
        let mut config = match &entry.client_authorities {
            Some(anchors) if entry.listener.verifies_clients() => self.verifying(anchors)?,
            Some(anchors) => self.naming(anchors.subjects())?,
            None => Arc::unwrap_or_clone(self.for_name(hello.server_name())?),
        };

        if let Some(certificates) = &entry.certificates {
            let chosen = choose_certificate(certificates, hello);
            let chosen = chosen.ok_or_else(|| Error::General("no usable certificate".into()))?;
            config.cert_resolver = Arc::new(SingleCertAndKey::from(chosen));
        }
        if entry.scheme != "https" {
            // The clients of a stream would be rejected for offering other protocols than HTTP.
            config.alpn_protocols.clear();
        }
        Ok(Arc::new(config))
    }

    /// Only accepts clients with a certificate from these authorities. They can't resume sessions,
    /// as that would skip the verification.
    fn verifying(&self, anchors: &Arc<TrustAnchors>) -> Result<ServerConfig, Error> {
        let verifier = certificate_verifier(anchors.subjects(), Some(Arc::clone(anchors)));
        let certificates = Arc::clone(&self.certificates) as Arc<_>;
        let mut config = self
            .options
            .without_sessions(certificates, self.http2, verifier)?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Like `asking`, with the names of accepted authorities.
    fn naming(&self, names: Vec<DistinguishedName>) -> Result<ServerConfig, Error> {
        let verifier = self.verifier.clone();
        let mut config = self.options.without_sessions(
            Arc::clone(&self.certificates) as Arc<_>,
            self.http2,
            verifier.unwrap_or_else(|| certificate_verifier(names, None)),
        )?;
        config.session_storage = Arc::clone(&self.asking.session_storage);
        config.ticketer = Arc::clone(&self.asking.ticketer);
        config.send_tls13_tickets = self.asking.send_tls13_tickets;
        Ok(config)
    }
}

/// The first certificate that is valid for the server name, or else the first that the client
/// supports.
fn choose_certificate(
    certificates: &[Arc<KeyPairs>],
    hello: &ClientHello<'_>,
) -> Option<Arc<CertifiedKey>> {
    let schemes = hello.signature_schemes();
    let supported = Vec::from_iter(
        certificates
            .iter()
            .filter_map(|pairs| pairs.choose(schemes)),
    );

    let has_name = |pair: &&Arc<CertifiedKey>| {
        let name = hello.server_name().map(ServerName::try_from);
        let leaf = pair.cert.first().map(ParsedCertificate::try_from);
        match (name, leaf) {
            (Some(Ok(name)), Some(Ok(leaf))) => {
                rustls::client::verify_server_name(&leaf, &name).is_ok()
            }
            _ => false,
        }
    };
    match &supported[..] {
        [only] => Some(Arc::clone(only)),
        several => several.iter().find(has_name).or(several.first()).cloned(),
    }
}

/// Asks for a certificate, whose key the client must have. Without `required`, any certificate is
/// accepted, or none. Plugins then verify it once they know the request.
fn certificate_verifier(
    authorities: Vec<DistinguishedName>,
    required: Option<Arc<TrustAnchors>>,
) -> Arc<dyn ClientCertVerifier> {
    let request = CertificateRequest {
        is_mandatory: required.is_some(),
        authorities,
    };
    client_verifier(request, SignatureCheck::Standard, move |chain| {
        if let Some(anchors) = &required {
            anchors.verify_client(chain.certificate, chain.intermediates, chain.now)?;
        }
        Ok(())
    })
}

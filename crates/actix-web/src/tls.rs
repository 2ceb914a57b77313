//! The TLS configuration of the node's `HttpServer`.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
use troop_proxy::server::TlsListener;
use troop_proxy::workers::WorkerParts;

/// Serves the certificates of the current configuration, like the builtin server.
pub fn config(listener: &TlsListener, parts: &WorkerParts) -> Result<ServerConfig, Error> {
    let snapshot = Arc::clone(&parts.snapshot);
    let is_needed = move || !snapshot.load().certificate_requests().is_empty();
    listener.shared_config(|verifier| {
        Arc::new(AskWhenNeeded {
            verifier,
            is_needed,
        })
    })
}

/// Asks all clients for a certificate while any plugin needs one. actix-web takes a single
/// configuration, so the question can't depend on the server name.
struct AskWhenNeeded<F> {
    verifier: Arc<dyn ClientCertVerifier>,
    is_needed: F,
}

impl<F> fmt::Debug for AskWhenNeeded<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AskWhenNeeded").finish_non_exhaustive()
    }
}

impl<F: Fn() -> bool + Send + Sync> ClientCertVerifier for AskWhenNeeded<F> {
    fn offer_client_auth(&self) -> bool {
        (self.is_needed)()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier
            .verify_client_cert(certificate, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

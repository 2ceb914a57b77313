//! Turns a check of certificates into a verifier for rustls.
//!
//! A verifier decides whether it accepts the peer's certificate, and then checks the handshake's
//! signature, which proves that the peer has the certificate's key. Callers only supply the first
//! part, and say which [`SignatureCheck`] they need.

use std::fmt;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// The signature algorithms that certificates and handshakes may use.
pub static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crypto::aws_lc_rs::default_provider().signature_verification_algorithms);

/// The certificates that a peer has presented.
#[derive(Clone, Copy, Debug)]
pub struct PeerChain<'a> {
    pub certificate: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
    /// The time of the handshake.
    pub now: UnixTime,
}

/// Reads the public key of a certificate.
pub type KeyReader =
    fn(&CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError>;

/// How the handshake's signature is checked.
#[derive(Clone, Copy, Debug)]
pub enum SignatureCheck {
    /// As rustls does by default.
    Standard,
    /// With the key that this function finds, for certificates that rustls can't parse, such as
    /// those of X.509 version 1.
    WithKeyFrom(KeyReader),
    /// Not at all, which is only right if any certificate is accepted. Then the signature proves
    /// nothing, and checking it would fail for certificates that rustls can't parse and for keys
    /// that it can't verify (RSA with 1024 bits, Ed448).
    Skipped,
}

type SignatureResult = Result<HandshakeSignatureValid, Error>;

impl SignatureCheck {
    fn verify_tls12(
        self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> SignatureResult {
        match self {
            Self::Standard => {
                crypto::verify_tls12_signature(message, certificate, signature, &ALGORITHMS)
            }
            Self::WithKeyFrom(read_key) => {
                verify_tls12_with_key(message, &read_key(certificate)?, signature)
            }
            Self::Skipped => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13(
        self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> SignatureResult {
        match self {
            Self::Standard => {
                crypto::verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
            }
            Self::WithKeyFrom(read_key) => {
                let key = read_key(certificate)?;
                crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &ALGORITHMS)
            }
            Self::Skipped => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn schemes(self) -> Vec<SignatureScheme> {
        let mut schemes = ALGORITHMS.supported_schemes();
        if let Self::Skipped = self {
            // Some servers have no better schemes.
            schemes.extend([
                SignatureScheme::ED448,
                SignatureScheme::RSA_PKCS1_SHA1,
                SignatureScheme::ECDSA_SHA1_Legacy,
            ]);
        }
        schemes
    }
}

/// In TLS 1.2, a scheme doesn't name the key's curve, so it can stand for several algorithms.
fn verify_tls12_with_key(
    message: &[u8],
    key: &SubjectPublicKeyInfoDer<'_>,
    signed: &DigitallySignedStruct,
) -> SignatureResult {
    let key =
        webpki::RawPublicKeyEntity::try_from(key).map_err(|_| CertificateError::BadEncoding)?;
    let schemes = ALGORITHMS.mapping.iter();
    let named = schemes.filter(|(scheme, _)| *scheme == signed.scheme);

    for algorithm in named.flat_map(|(_, algorithms)| algorithms.iter()) {
        let verified = key.verify_signature(*algorithm, message, signed.signature());
        if verified.is_ok() {
            return Ok(HandshakeSignatureValid::assertion());
        }
    }
    Err(CertificateError::BadSignature.into())
}

/// A verifier for connections to servers. `check` also gets the name that the client asked for.
pub fn server_verifier(
    signatures: SignatureCheck,
    check: impl Fn(PeerChain<'_>, &ServerName<'_>) -> Result<(), Error> + Send + Sync + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier { signatures, check })
}

struct ServerVerifier<F> {
    signatures: SignatureCheck,
    check: F,
}

impl<F> fmt::Debug for ServerVerifier<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerVerifier").finish_non_exhaustive()
    }
}

impl<F> ServerCertVerifier for ServerVerifier<F>
where
    F: Fn(PeerChain<'_>, &ServerName<'_>) -> Result<(), Error> + Send + Sync,
{
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = PeerChain {
            certificate,
            intermediates,
            now,
        };
        (self.check)(chain, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureResult {
        self.signatures.verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureResult {
        self.signatures.verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.schemes()
    }
}

/// How a server asks clients for their certificates.
#[derive(Debug)]
pub struct CertificateRequest {
    /// Whether the handshake fails if the client presents none.
    pub is_mandatory: bool,
    /// The CAs that are named to the client, so that it can select a certificate.
    pub authorities: Vec<DistinguishedName>,
}

/// A verifier for connections from clients. `check` is only called if there is a certificate.
pub fn client_verifier(
    request: CertificateRequest,
    signatures: SignatureCheck,
    check: impl Fn(PeerChain<'_>) -> Result<(), Error> + Send + Sync + 'static,
) -> Arc<dyn ClientCertVerifier> {
    Arc::new(ClientVerifier {
        request,
        signatures,
        check,
    })
}

struct ClientVerifier<F> {
    request: CertificateRequest,
    signatures: SignatureCheck,
    check: F,
}

impl<F> fmt::Debug for ClientVerifier<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientVerifier").finish_non_exhaustive()
    }
}

impl<F> ClientCertVerifier for ClientVerifier<F>
where
    F: Fn(PeerChain<'_>) -> Result<(), Error> + Send + Sync,
{
    fn client_auth_mandatory(&self) -> bool {
        self.request.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.request.authorities
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = PeerChain {
            certificate,
            intermediates,
            now,
        };
        (self.check)(chain).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureResult {
        self.signatures.verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureResult {
        self.signatures.verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.schemes()
    }
}

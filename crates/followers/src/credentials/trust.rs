//! Decides whether the certificate of the other side is accepted.

use std::sync::Arc;
use std::time::Duration;

use rustls::CertificateError;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use troop_base::tls_verifier::{
    CertificateRequest, SignatureCheck, client_verifier, server_verifier,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;

use super::pki::{self, Authorities, Purpose};

/// Kong's `hybrid gen_cert` makes certificates of X.509 version 1, which rustls can't parse.
const SIGNATURES: SignatureCheck = SignatureCheck::WithKeyFrom(public_key);

/// Which certificates a node accepts.
#[derive(Debug)]
pub(super) enum Trust {
    /// Any with this Ed25519 public key, whatever its names and dates are.
    PublicKey(Vec<u8>),
    /// This one, until it expires. Its names and extensions don't matter, as in Kong.
    Certificate(CertificateDer<'static>),
    /// Those that one of these authorities has issued.
    Pki(Authorities),
}

impl Trust {
    /// Checks a certificate. That the other side has its key is checked later in the handshake.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        match self {
            Self::PublicKey(expected) => {
                let parsed = parse(certificate)?;
                let key: &[u8] = &parsed.public_key().subject_public_key.data;
                if key != expected.as_slice() {
                    return Err(CertificateError::ApplicationVerificationFailure);
                }
                Ok(())
            }
            Self::Certificate(expected) => {
                if certificate[..] != expected[..] {
                    return Err(CertificateError::ApplicationVerificationFailure);
                }

                // The start of its validity isn't checked. It is the moment at which the operator
                // has created the certificate, so only a clock that is behind could fail that.
                check_expiry(&parse(certificate)?, now)
            }
            Self::Pki(authorities) => authorities.verify(certificate, intermediates, purpose, now),
        }
    }

    /// The verifier with which a follower checks members.
    pub(super) fn server_verifier(self: Arc<Self>) -> Arc<dyn ServerCertVerifier> {
        server_verifier(SIGNATURES, move |chain, name| {
            self.verify(
                chain.certificate,
                chain.intermediates,
                Purpose::Server,
                chain.now,
            )?;

            // An authority also issues the certificates of the data planes. Only the name keeps
            // them from posing as the control plane.
            if matches!(*self, Self::Pki(_)) {
                pki::verify_name(&parse(chain.certificate)?, name)?;
            }
            Ok(())
        })
    }

    /// The verifier with which a member checks followers.
    pub(super) fn client_verifier(self: Arc<Self>) -> Arc<dyn ClientCertVerifier> {
        let request = CertificateRequest {
            is_mandatory: true,
            authorities: Vec::new(),
        };
        client_verifier(request, SIGNATURES, move |chain| {
            self.verify(
                chain.certificate,
                chain.intermediates,
                Purpose::Client,
                chain.now,
            )?;
            Ok(())
        })
    }
}

pub(super) fn parse<'a>(
    certificate: &'a CertificateDer<'_>,
) -> Result<X509Certificate<'a>, CertificateError> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok((_, parsed)) => Ok(parsed),
        Err(_) => Err(CertificateError::BadEncoding),
    }
}

pub(super) fn unix_time(time: ASN1Time) -> UnixTime {
    let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

pub(super) fn check_expiry(
    certificate: &X509Certificate<'_>,
    time: UnixTime,
) -> Result<(), CertificateError> {
    let not_after = unix_time(certificate.validity().not_after);
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}

fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    Ok(parse(certificate)?.public_key().raw.to_vec().into())
}

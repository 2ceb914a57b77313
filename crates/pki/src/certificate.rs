//! The checks of a single certificate, and of its link to an issuer.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use troop_base::tls_verifier::SignatureCheck;
use webpki::{ALL_VERIFICATION_ALGS, KeyUsage};
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;

use crate::signed::is_valid_signature;

/// Checks a handshake's signature also for X.509 version 1, which rustls can't parse.
pub const ANY_VERSION: SignatureCheck =
    SignatureCheck::WithKeyFrom(|der| Ok(parse(der)?.public_key().raw.to_vec().into()));

/// Why a chain is rejected, in OpenSSL's words where it has the same rule.
pub type Violation = &'static str;

pub(crate) const INVALID_EXTENSION: Violation = "invalid or inconsistent certificate extension";

/// Reads a certificate in DER format.
pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    let parsed = x509_parser::parse_x509_certificate(der);
    Ok(parsed.map_err(|_| CertificateError::BadEncoding)?.1)
}

/// What a certificate is presented for.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Server,
    Client,
}

impl Purpose {
    pub(crate) fn usage(self) -> KeyUsage {
        match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        }
    }
}

/// When a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub struct ValidityPeriod {
    pub not_before: UnixTime,
    pub not_after: UnixTime,
}

impl ValidityPeriod {
    /// Reads a certificate in DER format.
    pub fn of(certificate: &[u8]) -> Result<Self, webpki::Error> {
        let parsed = parse(certificate).map_err(|_| webpki::Error::BadDer)?;
        Ok(Self::of_parsed(&parsed))
    }

    pub fn of_parsed(certificate: &X509Certificate<'_>) -> Self {
        let unix = |time: ASN1Time| {
            let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
            UnixTime::since_unix_epoch(Duration::from_secs(seconds))
        };
        Self {
            not_before: unix(certificate.validity().not_before),
            not_after: unix(certificate.validity().not_after),
        }
    }

    pub fn check(self, time: UnixTime) -> Result<(), CertificateError> {
        let (not_before, not_after) = (self.not_before, self.not_after);
        if time > not_after {
            Err(CertificateError::ExpiredContext { time, not_after })
        } else if time < not_before {
            Err(CertificateError::NotValidYetContext { time, not_before })
        } else {
            Ok(())
        }
    }
}

/// Fails unless a certificate is valid at this time and for this purpose. Without an extended key
/// usage, it is for all purposes.
pub(crate) fn check_use(
    certificate: &X509Certificate<'_>,
    purpose: Purpose,
    time: UnixTime,
) -> Result<(), CertificateError> {
    ValidityPeriod::of_parsed(certificate).check(time)?;

    match (certificate.extended_key_usage(), purpose) {
        (Ok(None), _) => Ok(()),
        (Ok(Some(usage)), Purpose::Server) if usage.value.server_auth => Ok(()),
        (Ok(Some(usage)), Purpose::Client) if usage.value.client_auth => Ok(()),
        _ => Err(CertificateError::InvalidPurpose),
    }
}

/// Whether the subject and the issuer have the same name.
pub fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

pub(crate) fn is_signed_by(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> bool {
    let (signed, signature) = (
        certificate.tbs_certificate.as_ref(),
        &certificate.signature_value.data,
    );

    // All of these algorithms are secure, and each only accepts its own kind of key.
    let algorithms = ALL_VERIFICATION_ALGS.iter().copied();
    certificate.issuer().as_raw() == issuer.subject().as_raw()
        && is_valid_signature(issuer.public_key().raw, algorithms, signed, signature)
}

/// Fails unless a CA may sign certificates, with this many others between itself and the leaf.
pub(crate) fn check_issuer(
    issuer: &X509Certificate<'_>,
    intermediates: usize,
) -> Result<(), Violation> {
    let usage = issuer.key_usage().map_err(|_| INVALID_EXTENSION)?;
    if usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err("key usage does not include certificate signing");
    }

    let basic = issuer.basic_constraints().map_err(|_| INVALID_EXTENSION)?;
    let limit = basic.and_then(|basic| basic.value.path_len_constraint);
    if limit.is_some_and(|limit| intermediates > limit as usize) {
        return Err("path length constraint exceeded");
    }
    Ok(())
}

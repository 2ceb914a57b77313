//! Verifies the certificates of `cluster_mtls = pki`.
//!
//! Kong leaves that to OpenSSL, which accepts three things that webpki doesn't. All of them are
//! common, because `openssl req` and `openssl x509 -req` create them by default: certificates with
//! X.509 version 1, certificates of nodes that are marked as authorities, and a server's name that
//! is only in the common name.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, RootCertStore};
use troop_base::tls_verifier::ALGORITHMS;
use troop_model::pem;
use troop_settings::files;
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::CredentialError;
use super::trust::{check_expiry, parse, unix_time};

/// What a certificate is presented for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// The trusted certificate authorities.
#[derive(Debug)]
pub(super) struct Authorities {
    /// Those that settings name, without those of the system.
    configured: Vec<CertificateDer<'static>>,
    all: RootCertStore,
}

impl Authorities {
    /// Reads entries that are paths, PEM texts or `system`.
    pub(super) fn load(entries: &[String]) -> Result<Self, CredentialError> {
        let mut configured = Vec::new();
        let mut all = RootCertStore::empty();

        for entry in entries {
            if entry == "system" {
                all.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                continue;
            }
            let found = files::pem(entry).and_then(|text| pem::authorities(&text));
            configured.extend(found.map_err(|why| CredentialError::of("cluster_ca_cert", why))?);
        }

        all.add_parsable_certificates(configured.iter().cloned());
        Ok(Self { configured, all })
    }

    /// Checks that a certificate is valid now and for this purpose, and leads to an authority.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let parsed = parse(certificate)?;
        check_expiry(&parsed, now)?;
        let not_before = unix_time(parsed.validity().not_before);
        if now < not_before {
            return Err(CertificateError::NotValidYetContext {
                time: now,
                not_before,
            });
        }
        if !allows(&parsed, purpose) {
            return Err(CertificateError::InvalidPurpose);
        }

        let usage = match purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        let verified = EndEntityCert::try_from(certificate).and_then(|end_entity| {
            let (algorithms, roots) = (ALGORITHMS.all, &self.all.roots[..]);
            end_entity
                .verify_for_usage(algorithms, roots, intermediates, now, usage, None, None)
                .map(|_| ())
        });

        match verified {
            Ok(()) => Ok(()),
            Err(webpki::Error::UnsupportedCertVersion | webpki::Error::CaUsedAsEndEntity)
                if self.has_direct_issuer(&parsed) =>
            {
                Ok(())
            }
            Err(webpki::Error::CertExpired { time, not_after }) => {
                Err(CertificateError::ExpiredContext { time, not_after })
            }
            Err(error) => {
                tracing::debug!(%error, subject = %parsed.subject(), "cannot verify a certificate");
                Err(CertificateError::UnknownIssuer)
            }
        }
    }

    /// Whether a configured authority has signed the certificate itself. This builds no chains and
    /// evaluates no name constraints, so it leaves out authorities that have some.
    fn has_direct_issuer(&self, certificate: &X509Certificate<'_>) -> bool {
        let mut authorities = self.configured.iter().filter_map(|der| parse(der).ok());
        authorities.any(|authority| {
            authority.subject().as_raw() == certificate.issuer().as_raw()
                && matches!(authority.name_constraints(), Ok(None))
                && has_signed(&authority, certificate)
        })
    }
}

fn has_signed(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let key = SubjectPublicKeyInfoDer::from(authority.public_key().raw);
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else {
        return false;
    };

    let signed: &[u8] = certificate.tbs_certificate.as_ref();
    let signature: &[u8] = &certificate.signature_value.data;
    let mut algorithms = ALGORITHMS.all.iter();
    algorithms.any(|algorithm| key.verify_signature(*algorithm, signed, signature).is_ok())
}

/// Whether the extended key usage includes the purpose. Without the extension, all are allowed.
fn allows(certificate: &X509Certificate<'_>, purpose: Purpose) -> bool {
    match (certificate.extended_key_usage(), purpose) {
        (Ok(None), _) => true,
        (Ok(Some(usage)), Purpose::Server) => usage.value.server_auth,
        (Ok(Some(usage)), Purpose::Client) => usage.value.client_auth,
        (Err(_), _) => false,
    }
}

/// Checks that a certificate is for a name or an address. As in OpenSSL, the common name only
/// counts if the certificate has no DNS names.
pub(super) fn verify_name(
    certificate: &X509Certificate<'_>,
    expected: &ServerName<'_>,
) -> Result<(), CertificateError> {
    let mut names = Vec::new();
    let mut addresses = Vec::new();
    let alternatives = certificate.subject_alternative_name();
    let alternatives = alternatives.map_err(|_| CertificateError::BadEncoding)?;
    for name in alternatives.iter().flat_map(|all| &all.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => addresses.extend(ip_address(bytes)),
            _ => {}
        }
    }
    if names.is_empty() {
        let common_names = certificate.subject().iter_common_name();
        names.extend(common_names.filter_map(|name| Some(name.as_str().ok()?.to_owned())));
    }

    let host = expected.to_str();
    let is_covered = match host.parse::<IpAddr>() {
        Ok(address) => addresses.contains(&address) || names.iter().any(|name| *name == host),
        Err(_) => names.iter().any(|name| covers(name, &host)),
    };
    if is_covered {
        return Ok(());
    }

    names.extend(addresses.iter().map(IpAddr::to_string));
    Err(CertificateError::NotValidForNameContext {
        expected: expected.to_owned(),
        presented: names,
    })
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Whether a name in a certificate stands for a host. A wildcard stands for exactly one label.
fn covers(name: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => name.eq_ignore_ascii_case(host),
    }
}

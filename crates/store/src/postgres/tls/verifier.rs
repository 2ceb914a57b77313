//! Verifies a server's certificate as libpq does with OpenSSL.
//!
//! The commands in PostgreSQL's manual create certificates that the web's rules forbid: those of
//! X.509 version 1, those that are their own CA, and those that only have their host in the common
//! name. These are accepted if they lead to a CA that the operator has named. The system's CAs can
//! only vouch for certificates that follow the web's rules.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use troop_base::tls_verifier::{ALGORITHMS, PeerChain, SignatureCheck, server_verifier};
use troop_model::anchors::TrustAnchors;
use webpki::{KeyUsage, RawPublicKeyEntity};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};

/// Maximum number of certificates after the server's own that are searched for its issuers.
const MAX_INTERMEDIATES: usize = 8;

/// A verifier that trusts these CAs and the system's. Without `checks_name`, it is `verify-ca`.
pub fn trusting(
    authorities: Vec<CertificateDer<'static>>,
    checks_name: bool,
) -> Arc<dyn ServerCertVerifier> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots.add_parsable_certificates(authorities.iter().cloned());
    let trust = Trust {
        roots,
        anchors: TrustAnchors::of(&authorities),
        authorities,
    };

    let signatures = SignatureCheck::WithKeyFrom(|certificate| {
        Ok(parse(certificate)?.public_key().raw.to_vec().into())
    });
    server_verifier(signatures, move |chain, name| {
        trust.verify(chain, checks_name.then_some(name))
    })
}

struct Trust {
    /// The operator's CAs and the system's.
    roots: RootCertStore,
    /// The operator's CAs.
    authorities: Vec<CertificateDer<'static>>,
    /// The same, to check their dates.
    anchors: TrustAnchors,
}

impl Trust {
    fn verify(&self, chain: PeerChain<'_>, name: Option<&ServerName<'_>>) -> Result<(), Error> {
        let Err(rejection) = self.verify_as_on_the_web(chain, name) else {
            return Ok(());
        };
        tracing::debug!(%rejection, "verifying the certificate of PostgreSQL by libpq's rules");

        let own = parse(chain.certificate)?;
        match self.verify_issuers(&own, chain) {
            Ok(()) if name.is_none_or(|name| has_name(&own, name)) => Ok(()),
            Ok(()) => Err(CertificateError::NotValidForName.into()),
            // The certificate may be from one of the system's CAs, and have another fault.
            Err(CertificateError::UnknownIssuer) if own.version().0 > 0 && !own.is_ca() => {
                Err(rejection)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn verify_as_on_the_web(
        &self,
        chain: PeerChain<'_>,
        name: Option<&ServerName<'_>>,
    ) -> Result<(), Error> {
        let (own, intermediates, now) = (chain.certificate, chain.intermediates, chain.now);
        let parsed = ParsedCertificate::try_from(own)?;
        let (roots, algorithms) = (&self.roots, ALGORITHMS.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)?;
        self.anchors
            .check_dates(own, intermediates, now, KeyUsage::server_auth())?;

        name.map_or(Ok(()), |name| verify_server_name(&parsed, name))
    }

    /// Follows the issuers of a certificate until one is the operator's (RFC 5280, section 6.1).
    fn verify_issuers(
        &self,
        own: &X509Certificate<'_>,
        chain: PeerChain<'_>,
    ) -> Result<(), CertificateError> {
        let sent = chain.intermediates.iter().take(MAX_INTERMEDIATES);
        let candidates = self.authorities.iter().chain(sent);
        let candidates: Vec<_> = candidates.filter_map(|der| parse(der).ok()).collect();

        let mut current = own;
        for intermediates in 0..=MAX_INTERMEDIATES + 1 {
            check_usable(current, chain.now)?;
            if self.is_authority(current) {
                return Ok(());
            }

            // A renewed CA can have the same name and key as its expired predecessor.
            let issuers = candidates.iter().filter(|issuer| {
                self.may_issue(issuer, intermediates) && is_signed_by(current, issuer)
            });
            current = issuers
                .min_by_key(|issuer| check_usable(issuer, chain.now).is_err())
                .ok_or(CertificateError::UnknownIssuer)?;
        }
        Err(CertificateError::UnknownIssuer)
    }

    fn is_authority(&self, certificate: &X509Certificate<'_>) -> bool {
        let mut authorities = self.authorities.iter();
        authorities.any(|authority| authority.as_ref() == certificate.as_raw())
    }

    /// Whether a certificate is a CA's, and allows this many others between itself and a server's.
    fn may_issue(&self, issuer: &X509Certificate<'_>, intermediates: usize) -> bool {
        let is_ca = match issuer.basic_constraints() {
            Ok(Some(constraints)) => {
                let limit = constraints.value.path_len_constraint;
                constraints.value.ca && limit.is_none_or(|limit| intermediates <= limit as usize)
            }
            // Version 1 can't say what it is for, so only a trusted root counts as a CA.
            Ok(None) => {
                let is_root = issuer.subject().as_raw() == issuer.issuer().as_raw();
                issuer.version().0 == 0 && is_root && self.is_authority(issuer)
            }
            Err(_) => false,
        };

        let usage = issuer.key_usage();
        is_ca && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    match x509_parser::parse_x509_certificate(der) {
        Ok((_, certificate)) => Ok(certificate),
        Err(_) => Err(CertificateError::BadEncoding),
    }
}

/// Fails unless a certificate is valid now, and can be a part of a server's chain.
fn check_usable(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }

    for extension in certificate.extensions() {
        let is_understood = match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.server_auth => {
                return Err(CertificateError::InvalidPurpose);
            }
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_) => true,
            // Only the web's rules enforce limits on names, so these must not pass here.
            ParsedExtension::NameConstraints(_) | ParsedExtension::ParseError { .. } => false,
            _ => !extension.critical,
        };
        if !is_understood {
            return Err(CertificateError::UnhandledCriticalExtension);
        }
    }
    Ok(())
}

fn is_signed_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    if certificate.issuer().as_raw() != issuer.subject().as_raw() {
        return false;
    }

    // All of these algorithms are secure, and each only accepts its own kind of key.
    let signed: &[u8] = certificate.tbs_certificate.as_ref();
    let signature: &[u8] = &certificate.signature_value.data;
    let key = SubjectPublicKeyInfoDer::from(issuer.public_key().raw);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        let mut algorithms = ALGORITHMS.all.iter();
        algorithms.any(|algorithm| key.verify_signature(*algorithm, signed, signature).is_ok())
    })
}

/// libpq's rule: the common name counts if no alternative name is of the same kind as the host.
fn has_name(certificate: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    let host = name.to_str();
    let address = host.parse().ok().map(|address: IpAddr| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let Ok(extension) = certificate.subject_alternative_name() else {
        return false;
    };

    let mut has_same_kind = false;
    for alternative in extension
        .iter()
        .flat_map(|names| &names.value.general_names)
    {
        match alternative {
            GeneralName::DNSName(pattern) if covers(pattern, &host) => return true,
            GeneralName::IPAddress(own) if address.as_deref() == Some(*own) => return true,
            GeneralName::DNSName(_) => has_same_kind |= address.is_none(),
            GeneralName::IPAddress(_) => has_same_kind |= address.is_some(),
            _ => {}
        }
    }

    let common_name = certificate.subject().iter_common_name().next();
    let common_name = common_name.and_then(|name| name.as_str().ok());
    !has_same_kind && common_name.is_some_and(|pattern| covers(pattern, &host))
}

/// Whether a certificate's name is this host. A leading `*.` stands for one label.
fn covers(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

//! Verifies the certificates of an operator's own servers, as OpenSSL does for Kong and libpq.
//!
//! By default, `openssl req` and `openssl x509 -req` create certificates that the web's rules
//! forbid: those of X.509 version 1, those that are marked as CAs, and those that only have their
//! host in the common name. These are accepted if they lead to a CA that the operator has named.

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use troop_base::tls_verifier::PeerChain;
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use crate::anchors::TrustAnchors;
use crate::certificate::{Purpose, check_issuer, check_use, is_self_issued, is_signed_by, parse};
use crate::names::{NameRules, verify_name};

/// Maximum number of certificates after the server's own that are searched for its issuers.
const MAX_INTERMEDIATES: usize = 8;

/// The trusted CAs.
#[derive(Debug)]
pub struct Authorities {
    /// The operator's CAs and the system's.
    roots: RootCertStore,
    /// The operator's CAs.
    configured: Vec<CertificateDer<'static>>,
    /// The same, to check their dates.
    anchors: TrustAnchors,
}

impl Authorities {
    /// The CAs in `system` can only vouch for chains that follow the web's rules.
    pub fn new(
        configured: Vec<CertificateDer<'static>>,
        system: Vec<CertificateDer<'static>>,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(system.into_iter().chain(configured.iter().cloned()));
        Self {
            roots,
            anchors: TrustAnchors::of(&configured),
            configured,
        }
    }

    /// Verifies a node of Kong's hybrid mode, except for its name. A certificate of version 1, or
    /// one that is marked as a CA, must be signed by one of the operator's CAs itself.
    pub fn verify_node(
        &self,
        chain: PeerChain<'_>,
        purpose: Purpose,
    ) -> Result<(), CertificateError> {
        let leaf = parse(chain.certificate)?;
        check_use(&leaf, purpose, chain.now)?;

        let verified = EndEntityCert::try_from(chain.certificate).and_then(|leaf| {
            let (roots, links, usage) = (&self.roots.roots, chain.intermediates, purpose.usage());
            leaf.verify_for_usage(
                ALL_VERIFICATION_ALGS,
                roots,
                links,
                chain.now,
                usage,
                None,
                None,
            )
            .map(drop)
        });
        match verified {
            Ok(()) => Ok(()),
            Err(webpki::Error::UnsupportedCertVersion | webpki::Error::CaUsedAsEndEntity)
                if self.has_direct_issuer(&leaf) =>
            {
                Ok(())
            }
            Err(webpki::Error::CertExpired { time, not_after }) => {
                Err(CertificateError::ExpiredContext { time, not_after })
            }
            Err(error) => {
                tracing::debug!(%error, subject = %leaf.subject(), "cannot verify a certificate");
                Err(CertificateError::UnknownIssuer)
            }
        }
    }

    /// This evaluates no name constraints, so it leaves out CAs that have some.
    fn has_direct_issuer(&self, leaf: &X509Certificate<'_>) -> bool {
        let mut issuers = self.configured.iter().filter_map(|der| parse(der).ok());
        issuers.any(|issuer| {
            matches!(issuer.name_constraints(), Ok(None)) && is_signed_by(leaf, &issuer)
        })
    }

    /// Verifies a PostgreSQL server. Without a name, this is libpq's `verify-ca`.
    pub fn verify_database(
        &self,
        chain: PeerChain<'_>,
        name: Option<&ServerName<'_>>,
    ) -> Result<(), Error> {
        let Err(rejection) = self.verify_as_on_the_web(chain, name) else {
            return Ok(());
        };
        tracing::debug!(%rejection, "verifying the certificate of PostgreSQL by libpq's rules");

        let leaf = parse(chain.certificate)?;
        match (self.verify_issuers(&leaf, chain), name) {
            (Ok(()), None) => Ok(()),
            (Ok(()), Some(name)) => Ok(verify_name(&leaf, name, NameRules::Libpq)?),
            // The certificate may be from one of the system's CAs, and have another fault.
            (Err(CertificateError::UnknownIssuer), _) if leaf.version().0 > 0 && !leaf.is_ca() => {
                Err(rejection)
            }
            (Err(error), _) => Err(error.into()),
        }
    }

    fn verify_as_on_the_web(
        &self,
        chain: PeerChain<'_>,
        name: Option<&ServerName<'_>>,
    ) -> Result<(), Error> {
        let (leaf, links, now) = (chain.certificate, chain.intermediates, chain.now);
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            links,
            now,
            ALL_VERIFICATION_ALGS,
        )?;
        self.anchors
            .check_dates(leaf, links, now, Purpose::Server.usage())?;

        name.map_or(Ok(()), |name| verify_server_name(&parsed, name))
    }

    /// Follows the issuers of a certificate until one is the operator's (RFC 5280, section 6.1).
    fn verify_issuers(
        &self,
        leaf: &X509Certificate<'_>,
        chain: PeerChain<'_>,
    ) -> Result<(), CertificateError> {
        let sent = chain.intermediates.iter().take(MAX_INTERMEDIATES);
        let candidates = self.configured.iter().chain(sent);
        let candidates: Vec<_> = candidates.filter_map(|der| parse(der).ok()).collect();

        let mut current = leaf;
        for intermediates in 0..=MAX_INTERMEDIATES + 1 {
            check_usable(current, chain.now)?;
            if self.is_configured(current) {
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

    fn is_configured(&self, certificate: &X509Certificate<'_>) -> bool {
        self.configured
            .iter()
            .any(|der| der.as_ref() == certificate.as_raw())
    }

    /// Whether a certificate is a CA's, and allows this many others between itself and a server's.
    fn may_issue(&self, issuer: &X509Certificate<'_>, intermediates: usize) -> bool {
        // Version 1 can't say what it is for, so only a trusted root counts as a CA.
        let is_old_root = issuer.version().0 == 0
            && matches!(issuer.basic_constraints(), Ok(None))
            && is_self_issued(issuer)
            && self.is_configured(issuer);
        (issuer.is_ca() || is_old_root) && check_issuer(issuer, intermediates).is_ok()
    }
}

/// Fails unless a certificate is valid now, and can be a part of a server's chain.
fn check_usable(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    check_use(certificate, Purpose::Server, now)?;

    for extension in certificate.extensions() {
        let is_understood = match extension.parsed_extension() {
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

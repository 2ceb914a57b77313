//! Verifies chains of certificates like a store of OpenSSL.
//!
//! `webpki` finds the chains, and checks their signatures, times and alternative names. It is made
//! for browsers, and leaves out some rules that OpenSSL has. [`check_rules`] adds these.

use std::cell::Cell;

use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};
use x509_parser::extensions::{NameConstraints, ParsedExtension};
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::anchors::TrustAnchors;
use crate::certificate::{INVALID_EXTENSION, Violation, check_issuer, is_self_issued, parse};
use crate::constraints::{DomainConstraints, is_host_name};

/// Like OpenSSL without a purpose, accepts certificates with any extended key usage.
struct AnyPurpose;

impl ExtendedKeyUsageValidator for AnyPurpose {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

/// Succeeds if any chain from the leaf to a root among the `stored` certificates is valid.
/// `untrusted` are further intermediates. The error is in OpenSSL's words.
pub fn verify(
    leaf: &CertificateDer<'_>,
    stored: &[CertificateDer<'_>],
    untrusted: &[CertificateDer<'_>],
) -> Result<(), String> {
    // A self-signed certificate in the store is trusted itself, even if it isn't an authority's.
    if stored.contains(leaf)
        && let Ok(certificate) = parse(leaf)
        && is_self_signed(&certificate)
        && certificate.validity().is_valid()
    {
        return Ok(check_rules(&[&leaf[..]])?);
    }

    // A chain must end at a root. Other certificates of the store only link to it.
    let (mut roots, mut intermediates): (Vec<_>, Vec<_>) =
        stored.iter().cloned().partition(is_root);
    intermediates.extend(untrusted.iter().cloned());
    let mut anchors = TrustAnchors::default();
    roots.retain(|root| anchors.add(root).is_some());

    // The errors of `webpki` have no room for our reasons.
    let rejection = Cell::new(None);
    let check_path = |path: &VerifiedPath<'_>, anchor: usize| {
        let links: Vec<_> = path
            .intermediate_certificates()
            .map(|link| link.der())
            .collect();
        let mut chain: Vec<&[u8]> = vec![leaf.as_ref()];
        chain.extend(links.iter().map(|link| &link[..]));
        chain.push(roots[anchor].as_ref());
        check_rules(&chain).map_err(|reason| {
            rejection.set(Some(reason));
            webpki::Error::UnknownIssuer
        })
    };

    let verified = EndEntityCert::try_from(leaf).and_then(|leaf| {
        let now = UnixTime::now();
        anchors
            .verify_with(&leaf, &intermediates, now, AnyPurpose, check_path)
            .map(drop)
    });
    verified.map_err(|error| match (rejection.get(), error) {
        (Some(reason), _) => reason.to_owned(),
        (_, webpki::Error::CertExpired { .. }) => "certificate has expired".to_owned(),
        (_, webpki::Error::CertNotValidYet { .. }) => "certificate is not yet valid".to_owned(),
        (_, webpki::Error::UnknownIssuer) => "unable to get local issuer certificate".to_owned(),
        (_, other) => format!("certificate verify failed: {other}"),
    })
}

/// Whether this is the self-signed certificate of an authority, and valid now.
fn is_root(der: &CertificateDer<'_>) -> bool {
    parse(der).is_ok_and(|certificate| {
        // Version 1 has no extensions, so its certificates can't say that they are authorities.
        let is_authority = certificate.is_ca() || certificate.version().0 == 0;
        is_authority && is_self_signed(&certificate) && certificate.validity().is_valid()
    })
}

/// Like OpenSSL, compares the names and the identifiers of the keys, and ignores the signature.
fn is_self_signed(certificate: &X509Certificate) -> bool {
    let (mut own_key, mut signing_key) = (None, None);
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => own_key = Some(key.0),
            ParsedExtension::AuthorityKeyIdentifier(authority) => {
                signing_key = authority.key_identifier.as_ref().map(|key| key.0);
            }
            _ => {}
        }
    }

    let keys = own_key.zip(signing_key);
    is_self_issued(certificate) && keys.is_none_or(|(own, signing)| own == signing)
}

/// Applies the rules that `webpki` leaves out. The chain goes from the leaf to the root.
fn check_rules(chain: &[&[u8]]) -> Result<(), Violation> {
    let mut below: Vec<X509Certificate> = Vec::new();
    for der in chain {
        let certificate = parse(der).map_err(|_| "a certificate of the chain is invalid")?;
        check_critical_extensions(&certificate)?;
        if let Some((leaf, intermediates)) = below.split_first() {
            check_authority(&certificate, leaf, intermediates)?;
        }
        below.push(certificate);
    }
    Ok(())
}

/// A certificate must not be used by those who don't know one of its critical extensions.
fn check_critical_extensions(certificate: &X509Certificate) -> Result<(), Violation> {
    let mut critical = certificate.extensions().iter().filter(|one| one.critical);
    let are_known = critical.all(|extension| {
        matches!(
            extension.parsed_extension(),
            ParsedExtension::BasicConstraints(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::CRLDistributionPoints(_)
                | ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::InhibitAnyPolicy(_)
                | ParsedExtension::KeyUsage(_)
                | ParsedExtension::NameConstraints(_)
                | ParsedExtension::NSCertType(_)
                | ParsedExtension::PolicyConstraints(_)
                | ParsedExtension::PolicyMappings(_)
                | ParsedExtension::SubjectAlternativeName(_)
        )
    });
    are_known
        .then_some(())
        .ok_or("unhandled critical extension")
}

/// Checks that an authority may have the leaf and these intermediates below it.
fn check_authority(
    authority: &X509Certificate,
    leaf: &X509Certificate,
    intermediates: &[X509Certificate],
) -> Result<(), Violation> {
    // A self-issued intermediate only gives an authority a new key, so it doesn't count.
    let counted = intermediates.iter().filter(|link| !is_self_issued(link));
    check_issuer(authority, counted.count())?;

    let Some(names) = authority
        .name_constraints()
        .map_err(|_| INVALID_EXTENSION)?
    else {
        return Ok(());
    };
    check_common_names(leaf, names.value)?;
    check_email_addresses(leaf, names.value)?;
    intermediates
        .iter()
        .try_for_each(|one| check_email_addresses(one, names.value))
}

/// If the leaf has no host among its alternative names, its common names stand for hosts.
fn check_common_names(
    leaf: &X509Certificate,
    constraints: &NameConstraints,
) -> Result<(), Violation> {
    let alternatives = leaf
        .subject_alternative_name()
        .map_err(|_| INVALID_EXTENSION)?;
    let has_host = alternatives.is_some_and(|names| {
        let mut names = names.value.general_names.iter();
        names.any(|name| matches!(name, GeneralName::DNSName(_)))
    });
    let Some(domains) = DomainConstraints::of(constraints).filter(|_| !has_host) else {
        return Ok(());
    };

    for attribute in leaf.subject().iter_common_name() {
        let name = attribute.as_str().ok().filter(|name| !name.contains('\0'));
        let name = name.ok_or("unsupported or invalid name syntax")?;
        if is_host_name(name) {
            domains.check(name)?;
        }
    }
    Ok(())
}

/// `webpki` can't apply constraints to email addresses, and rejects alternative names to which they
/// apply. This does the same for addresses in the subject.
fn check_email_addresses(
    certificate: &X509Certificate,
    constraints: &NameConstraints,
) -> Result<(), Violation> {
    let permitted = constraints.permitted_subtrees.iter().flatten();
    let mut subtrees = permitted.chain(constraints.excluded_subtrees.iter().flatten());
    let is_constrained = subtrees.any(|subtree| matches!(subtree.base, GeneralName::RFC822Name(_)));
    if is_constrained && certificate.subject().iter_email().next().is_some() {
        return Err("unsupported name constraint type");
    }
    Ok(())
}

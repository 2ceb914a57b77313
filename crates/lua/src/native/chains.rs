//! Verifies chains of certificates, for `resty.openssl.x509.store`.
//!
//! `webpki` finds the chains, and checks their signatures, times and alternative names. It is made
//! for browsers, and leaves out some rules that OpenSSL has. [`check_rules`] adds these.

use std::cell::Cell;

use mlua::{BString, Lua};
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};
use x509_parser::extensions::{GeneralSubtree, NameConstraints, ParsedExtension};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// Why a chain is rejected, in OpenSSL's words where it has the same rule.
type Rejection = &'static str;

const INVALID_EXTENSION: Rejection = "invalid or inconsistent certificate extension";

/// Like OpenSSL without a purpose, accepts certificates with any extended key usage.
struct AnyPurpose;

impl ExtendedKeyUsageValidator for AnyPurpose {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

/// Why a certificate isn't trusted, or `nil` if it is. `stored` are the certificates of a store,
/// and `untrusted` further intermediates. All are in DER format.
pub fn verify(
    _: &Lua,
    (leaf, stored, untrusted): (BString, Vec<BString>, Vec<BString>),
) -> mlua::Result<Option<String>> {
    // A self-signed certificate in the store is trusted itself, even if it isn't an authority's.
    if stored.contains(&leaf)
        && let Ok((_, certificate)) = X509Certificate::from_der(&leaf)
        && is_self_signed(&certificate)
        && certificate.validity().is_valid()
    {
        return Ok(check_rules(&[&leaf[..]]).err().map(str::to_owned));
    }

    // As in OpenSSL, a chain must end at a root. Other certificates of the store only link to it.
    let as_certificate = |der: BString| CertificateDer::from(Vec::from(der));
    let (roots, mut intermediates): (Vec<_>, Vec<_>) =
        stored.into_iter().map(as_certificate).partition(is_root);
    intermediates.extend(untrusted.into_iter().map(as_certificate));

    Ok(find_chain(&as_certificate(leaf), &intermediates, &roots).err())
}

/// Succeeds if any chain from the leaf to one of the roots is valid.
fn find_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
) -> Result<(), String> {
    let (roots, anchors): (Vec<&CertificateDer>, Vec<TrustAnchor>) = roots
        .iter()
        .filter_map(|root| Some((root, webpki::anchor_from_trusted_cert(root).ok()?)))
        .unzip();

    // The errors of `webpki` have no room for our reasons.
    let rejection = Cell::new(None);
    let check_path = |path: &VerifiedPath<'_>| -> Result<(), webpki::Error> {
        // Roots with different rules can have equal anchors, so only the address tells them apart.
        let position = anchors
            .iter()
            .position(|anchor| std::ptr::addr_eq(anchor, path.anchor()));
        let root = roots[position.ok_or(webpki::Error::UnknownIssuer)?];
        let links = Vec::from_iter(path.intermediate_certificates().map(|link| link.der()));

        let mut chain: Vec<&[u8]> = vec![leaf.as_ref()];
        chain.extend(links.iter().map(|link| &link[..]));
        chain.push(root.as_ref());
        check_rules(&chain).map_err(|reason| {
            rejection.set(Some(reason));
            webpki::Error::UnknownIssuer
        })
    };

    let verified = EndEntityCert::try_from(leaf).and_then(|leaf| {
        leaf.verify_for_usage(
            webpki::ALL_VERIFICATION_ALGS,
            &anchors,
            intermediates,
            UnixTime::now(),
            AnyPurpose,
            None,
            Some(&check_path),
        )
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
fn is_root(der: &CertificateDer<'static>) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, certificate)| {
        // Version 1 has no extensions, so its certificates can't say that they are authorities.
        let is_authority = certificate.is_ca() || certificate.version().0 == 0;
        is_authority && is_self_signed(&certificate) && certificate.validity().is_valid()
    })
}

fn is_self_issued(certificate: &X509Certificate) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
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
fn check_rules(chain: &[&[u8]]) -> Result<(), Rejection> {
    let mut below: Vec<X509Certificate> = Vec::new();
    for der in chain {
        let (_, certificate) =
            X509Certificate::from_der(der).map_err(|_| "a certificate of the chain is invalid")?;
        check_critical_extensions(&certificate)?;
        if let Some((leaf, intermediates)) = below.split_first() {
            check_authority(&certificate, leaf, intermediates)?;
        }
        below.push(certificate);
    }
    Ok(())
}

/// A certificate must not be used by those who don't know one of its critical extensions.
fn check_critical_extensions(certificate: &X509Certificate) -> Result<(), Rejection> {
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
) -> Result<(), Rejection> {
    let usage = authority.key_usage().map_err(|_| INVALID_EXTENSION)?;
    if usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err("key usage does not include certificate signing");
    }

    // A self-issued intermediate only gives an authority a new key, so it doesn't count.
    let length = intermediates
        .iter()
        .filter(|one| !is_self_issued(one))
        .count();
    let basic = authority
        .basic_constraints()
        .map_err(|_| INVALID_EXTENSION)?;
    let limit = basic.and_then(|basic| basic.value.path_len_constraint);
    if limit.is_some_and(|limit| length > limit as usize) {
        return Err("path length constraint exceeded");
    }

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
) -> Result<(), Rejection> {
    let permitted = domains(constraints.permitted_subtrees.as_deref());
    let excluded = domains(constraints.excluded_subtrees.as_deref());
    let alternatives = leaf
        .subject_alternative_name()
        .map_err(|_| INVALID_EXTENSION)?;
    let has_host = alternatives.is_some_and(|names| {
        let mut names = names.value.general_names.iter();
        names.any(|name| matches!(name, GeneralName::DNSName(_)))
    });
    if has_host || permitted.is_empty() && excluded.is_empty() {
        return Ok(());
    }

    for attribute in leaf.subject().iter_common_name() {
        let name = attribute.as_str().ok().filter(|name| !name.contains('\0'));
        let name = name.ok_or("unsupported or invalid name syntax")?;

        // Names such as `anna` and `Anna B. Smith` aren't those of hosts.
        let is_of_host = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if !name.contains('.') || !name.chars().all(is_of_host) {
            continue;
        }

        if !permitted.is_empty() && !permitted.iter().any(|domain| is_within(name, domain)) {
            return Err("permitted subtree violation");
        }
        if excluded.iter().any(|domain| is_within(name, domain)) {
            return Err("excluded subtree violation");
        }
    }
    Ok(())
}

fn domains<'a>(subtrees: Option<&[GeneralSubtree<'a>]>) -> Vec<&'a str> {
    let mut domains = Vec::new();
    for subtree in subtrees.unwrap_or_default() {
        if let GeneralName::DNSName(domain) = subtree.base {
            domains.push(domain);
        }
    }
    domains
}

/// Whether a host is this domain, or below it. A domain that starts with a dot only has the latter.
fn is_within(host: &str, domain: &str) -> bool {
    let (host, domain) = (host.to_ascii_lowercase(), domain.to_ascii_lowercase());
    host.strip_suffix(domain.as_str()).is_some_and(|start| {
        start.is_empty() || start.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    })
}

/// `webpki` can't apply constraints to email addresses, and rejects alternative names to which they
/// apply. This does the same for addresses in the subject.
fn check_email_addresses(
    certificate: &X509Certificate,
    constraints: &NameConstraints,
) -> Result<(), Rejection> {
    let permitted = constraints.permitted_subtrees.iter().flatten();
    let mut subtrees = permitted.chain(constraints.excluded_subtrees.iter().flatten());
    let is_constrained = subtrees.any(|subtree| matches!(subtree.base, GeneralName::RFC822Name(_)));
    if is_constrained && certificate.subject().iter_email().next().is_some() {
        return Err("unsupported name constraint type");
    }
    Ok(())
}

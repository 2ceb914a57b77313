//! Revocation lists (CRL, RFC 5280, section 5). Those of version 1 and those without extensions are
//! common, and `webpki` can't read them.

use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use troop_base::clock::unix_now;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{DistributionPointName, GeneralName, ParsedExtension, X509Extension};
use x509_parser::oid_registry::{
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::parse_x509_crl;
use x509_parser::time::ASN1Time;

use crate::der::{DerReader, SEQUENCE};
use crate::signed::SignedData;

const MALFORMED: &str = "the list is malformed";
const UNSUPPORTED: &str = "the list is partial, indirect, or has an unknown critical extension";

/// A certificate in a trusted path.
#[derive(Debug)]
pub struct PathCertificate {
    pub der: Vec<u8>,
    /// The issuer's public key, as SubjectPublicKeyInfo.
    pub issuer_key: Vec<u8>,
    /// Whether the issuer may sign revocation lists.
    pub issuer_signs_lists: bool,
}

/// A certificate and its issuer, as far as lists need them.
#[derive(Debug)]
pub struct ListSubject {
    serial: Vec<u8>,
    is_authority: bool,
    /// The URIs of its distribution points.
    points: Vec<String>,
    /// The issuer's name.
    issuer: Vec<u8>,
    /// The issuer's public key, as SubjectPublicKeyInfo.
    issuer_key: Vec<u8>,
    issuer_signs_lists: bool,
}

impl ListSubject {
    pub fn new(certificate: &X509Certificate, issued: &PathCertificate) -> Self {
        let mut points = Vec::new();
        for extension in certificate.extensions() {
            if let ParsedExtension::CRLDistributionPoints(all) = extension.parsed_extension() {
                let names = all.iter().filter_map(|one| one.distribution_point.as_ref());
                points.extend(names.flat_map(uris));
            }
        }
        Self {
            serial: certificate.raw_serial().to_vec(),
            is_authority: certificate.is_ca(),
            points,
            issuer: certificate.issuer().as_raw().to_vec(),
            issuer_key: issued.issuer_key.clone(),
            issuer_signs_lists: issued.issuer_signs_lists,
        }
    }
}

/// A list whose signature isn't verified yet, as this needs a certificate's issuer.
pub struct RevocationList {
    der: Vec<u8>,
    issuer: Vec<u8>,
    expires: Option<ASN1Time>,
    serials: HashSet<Vec<u8>>,
    scope: ListScope,
}

/// Which of its issuer's certificates a list is about.
#[derive(Default)]
struct ListScope {
    only_clients: bool,
    only_authorities: bool,
    /// Only those with one of these distribution points.
    points: Option<Vec<String>>,
}

impl RevocationList {
    /// Reads a list in DER or PEM format.
    pub fn parse(bytes: &[u8]) -> Result<Self, &'static str> {
        let from_pem = CertificateRevocationListDer::from_pem_slice(bytes);
        let der: &[u8] = from_pem.as_ref().map_or(bytes, |list| list.as_ref());
        let (_, list) = parse_x509_crl(der).map_err(|_| MALFORMED)?;
        let mut scope = ListScope::default();
        for extension in list.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::IssuingDistributionPoint(point)
                    if point.only_some_reasons.is_none()
                        && !point.indirect_crl
                        && !point.only_contains_attribute_certs =>
                {
                    scope = ListScope {
                        only_clients: point.only_contains_user_certs,
                        only_authorities: point.only_contains_ca_certs,
                        points: point.distribution_point.as_ref().map(uris),
                    };
                }
                _ => check_ignorable(extension)?,
            }
        }
        let mut serials = HashSet::new();
        for entry in list.iter_revoked_certificates() {
            entry.extensions().iter().try_for_each(check_ignorable)?;
            serials.insert(entry.raw_serial().to_vec());
        }
        Ok(Self {
            der: der.to_vec(),
            issuer: list.issuer().as_raw().to_vec(),
            expires: list.next_update(),
            serials,
            scope,
        })
    }

    /// When the list expires. Without such a time, it counts as expired.
    pub fn expires(&self) -> SystemTime {
        let seconds = self.expires.map_or(0, |end| end.timestamp());
        UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
    }

    /// Whether the certificate is revoked. `Err` is why the list doesn't tell.
    pub fn is_revoked(&self, subject: &ListSubject) -> Result<bool, &'static str> {
        if self.issuer != subject.issuer || !self.scope.includes(subject) {
            return Err("the list is for other certificates");
        }
        let mut parts = DerReader(&self.der).enter(SEQUENCE).ok_or(MALFORMED)?;
        let signed = SignedData::read(&mut parts).ok_or(MALFORMED)?;
        if !signed.is_signed_with(&subject.issuer_key) {
            return Err("the list isn't signed by the certificate's issuer");
        }
        if !subject.issuer_signs_lists {
            return Err("the key usage of the certificate's issuer doesn't include 'cRLSign'");
        }
        if self.serials.contains(&subject.serial) {
            return Ok(true);
        }
        match self.expires {
            Some(end) if unix_now().as_secs_f64() < end.timestamp() as f64 => Ok(false),
            Some(_) => Err("the list has expired"),
            None => Err("the list has no expiry time"),
        }
    }
}

impl ListScope {
    fn includes(&self, subject: &ListSubject) -> bool {
        let is_excluded = match subject.is_authority {
            true => self.only_clients,
            false => self.only_authorities,
        };
        let points = self.points.as_ref();
        !is_excluded && points.is_none_or(|own| own.iter().any(|uri| subject.points.contains(uri)))
    }
}

/// Rejects an extension that may change what a list means.
fn check_ignorable(extension: &X509Extension) -> Result<(), &'static str> {
    match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(_)
        | ParsedExtension::CRLNumber(_)
        | ParsedExtension::InvalidityDate(_)
        | ParsedExtension::ReasonCode(_) => Ok(()),
        _ if extension.critical
            || extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR
            || extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT =>
        {
            Err(UNSUPPORTED)
        }
        _ => Ok(()),
    }
}

fn uris(point: &DistributionPointName) -> Vec<String> {
    let DistributionPointName::FullName(names) = point else {
        return Vec::new();
    };
    let uris = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    uris.collect()
}

//! Requests for the status of a certificate, and the responses (OCSP, RFC 6960).

use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use sha1::{Digest, Sha1};
use time::PrimitiveDateTime;
use time::macros::format_description;
use troop_base::clock::unix_now;
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage};
use x509_parser::certificate::X509Certificate;

use crate::der::{
    BIT_STRING, DerElement, DerReader, ENUMERATED, GENERALIZED_TIME, INTEGER, OBJECT_ID,
    OCTET_STRING, SEQUENCE, element,
};
use crate::signed::SignedData;

/// SHA-1, as AlgorithmIdentifier. All servers support it. It only identifies the certificate.
const SHA1: &[u8] = &[
    0x30, 0x09, 0x06, 0x05, 0x2b, 0x0e, 0x03, 0x02, 0x1a, 0x05, 0x00,
];
/// id-pkix-ocsp-basic
const BASIC_RESPONSE: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x30, 0x01, 0x01];
/// id-kp-OCSPSigning
const OCSP_SIGNING: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x09];
/// Explicit tags in these messages.
const EXPLICIT_0: u8 = 0xa0;
/// Statuses.
const GOOD: u8 = 0x80;
const REVOKED: u8 = 0xa1;

/// How much the clocks of the gateway and the server may differ.
const CLOCK_SKEW: Duration = Duration::from_secs(300);
/// How long a response without an expiry time can be used.
const MAX_AGE: Duration = Duration::from_secs(3600);
/// Maximum number of certificates in a response that are tried.
const MAX_CERTIFICATES: usize = 4;

/// A certificate and its issuer, as far as OCSP needs them.
#[derive(Debug)]
pub struct OcspSubject {
    /// CertID
    id: Vec<u8>,
    /// The issuer's name.
    issuer: Vec<u8>,
    /// The issuer's public key, as SubjectPublicKeyInfo.
    issuer_key: Vec<u8>,
}

/// The status of a certificate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CertificateStatus {
    pub revoked: bool,
    /// Until when the status can be used.
    pub expires: SystemTime,
}

impl OcspSubject {
    /// `issuer_key` is the issuer's public key, as SubjectPublicKeyInfo. `None` if it is malformed.
    pub fn new(certificate: &X509Certificate, issuer_key: Vec<u8>) -> Option<Self> {
        let issuer = certificate.issuer().as_raw();
        let mut key = DerReader(&issuer_key).enter(SEQUENCE)?;
        key.read(SEQUENCE)?;
        let [_unused_bits, key @ ..] = key.read(BIT_STRING)? else {
            return None;
        };
        let id = element(
            SEQUENCE,
            &[
                SHA1,
                &element(OCTET_STRING, &[&Sha1::digest(issuer)]),
                &element(OCTET_STRING, &[&Sha1::digest(key)]),
                &element(INTEGER, &[certificate.raw_serial()]),
            ],
        );
        Some(Self {
            id,
            issuer: issuer.to_vec(),
            issuer_key,
        })
    }

    /// A request for the certificate's status.
    pub fn request(&self) -> Vec<u8> {
        // OCSPRequest, TBSRequest, requestList, Request
        (0..4).fold(self.id.clone(), |inner, _| element(SEQUENCE, &[&inner]))
    }

    /// Verifies a response and returns the certificate's status.
    pub fn status(
        &self,
        response: &[u8],
        now: SystemTime,
    ) -> Result<CertificateStatus, &'static str> {
        const MALFORMED: &str = "the response is malformed";
        let mut outer = DerReader(response).enter(SEQUENCE).ok_or(MALFORMED)?;
        if outer.read(ENUMERATED).ok_or(MALFORMED)? != [0] {
            return Err("the server rejected the request");
        }
        let basic = basic_response(outer).ok_or(MALFORMED)?;
        let mut basic = DerReader(basic).enter(SEQUENCE).ok_or(MALFORMED)?;
        let signed = SignedData::read(&mut basic).ok_or(MALFORMED)?;
        if !signed.is_signed_with(&self.issuer_key) && !signed.is_of_delegate(self, basic) {
            return Err("the response isn't signed by the certificate's issuer");
        }
        self.find(signed.data, now)
    }

    /// The certificate's status in a ResponseData.
    fn find(
        &self,
        data: DerElement<'_>,
        now: SystemTime,
    ) -> Result<CertificateStatus, &'static str> {
        const MISSING: &str = "the response is for another certificate";
        let mut data = DerReader(data.contents);
        data.read(EXPLICIT_0);
        // responderID, producedAt
        data.next().and(data.next()).ok_or(MISSING)?;
        let mut responses = data.enter(SEQUENCE).ok_or(MISSING)?;
        let own = DerReader(&self.id)
            .read(SEQUENCE)
            .and_then(hashes_and_serial);
        while let Some(mut response) = responses.enter(SEQUENCE) {
            let id = response.read(SEQUENCE).ok_or(MISSING)?;
            if hashes_and_serial(id) != own {
                continue;
            }
            let status = response.next().ok_or(MISSING)?;
            let updated = response.read(GENERALIZED_TIME).and_then(time);
            let updated = updated.ok_or("the response has no time")?;
            let next = response.enter(EXPLICIT_0);
            let next = next.and_then(|mut next| time(next.read(GENERALIZED_TIME)?));
            let expires = next.unwrap_or(updated + MAX_AGE) + CLOCK_SKEW;
            if updated > now + CLOCK_SKEW || expires < now {
                return Err("the response has expired or is from the future");
            }
            return match status.tag {
                GOOD | REVOKED => Ok(CertificateStatus {
                    revoked: status.tag == REVOKED,
                    expires,
                }),
                _ => Err("the server doesn't know the certificate"),
            };
        }
        Err(MISSING)
    }
}

/// The BasicOCSPResponse in responseBytes.
fn basic_response(mut outer: DerReader<'_>) -> Option<&[u8]> {
    let mut bytes = outer.enter(EXPLICIT_0)?.enter(SEQUENCE)?;
    (bytes.read(OBJECT_ID)? == BASIC_RESPONSE).then_some(())?;
    bytes.read(OCTET_STRING)
}

/// The parts of a CertID after its algorithm, which can be written in two ways.
fn hashes_and_serial(id: &[u8]) -> Option<&[u8]> {
    let mut parts = DerReader(id);
    parts.read(SEQUENCE)?;
    Some(parts.0)
}

fn time(text: &[u8]) -> Option<SystemTime> {
    let format = format_description!("[year][month][day][hour][minute][second]Z");
    let time = PrimitiveDateTime::parse(std::str::from_utf8(text).ok()?, format).ok()?;
    Some(time.assume_utc().into())
}

impl SignedData<'_> {
    /// Whether a server that the issuer has authorized has signed the response. `rest` may contain
    /// its certificate.
    fn is_of_delegate(&self, subject: &OcspSubject, mut rest: DerReader<'_>) -> bool {
        let certificates = rest
            .enter(EXPLICIT_0)
            .and_then(|mut list| list.enter(SEQUENCE));
        let mut certificates = certificates.unwrap_or(DerReader(&[]));
        let sequences = [&subject.issuer, &subject.issuer_key].map(|s| DerReader(s).read(SEQUENCE));
        let [Some(name), Some(key)] = sequences else {
            return false;
        };
        let issuer = [TrustAnchor {
            subject: name.into(),
            subject_public_key_info: key.into(),
            name_constraints: None,
        }];
        let certificates = std::iter::from_fn(|| certificates.next());
        certificates.take(MAX_CERTIFICATES).any(|certificate| {
            let der = CertificateDer::from(certificate.encoded);
            EndEntityCert::try_from(&der).is_ok_and(|delegate| {
                let is_authorized = delegate.verify_for_usage(
                    ALL_VERIFICATION_ALGS,
                    &issuer,
                    &[],
                    UnixTime::since_unix_epoch(unix_now()),
                    KeyUsage::required(OCSP_SIGNING),
                    None,
                    None,
                );
                let mut algorithms = self.algorithms();
                is_authorized.is_ok()
                    && algorithms.any(|algorithm| {
                        let signed =
                            delegate.verify_signature(algorithm, self.data.encoded, self.signature);
                        signed.is_ok()
                    })
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa,
        Issuer, KeyPair, PublicKeyData, SigningKey,
    };
    use x509_parser::parse_x509_certificate;

    use super::*;

    type TestIssuer = Issuer<'static, KeyPair>;

    fn authority() -> TestIssuer {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Issuer::new(params, KeyPair::generate().unwrap())
    }

    /// A new client certificate of this authority.
    fn client_of(issuer: &TestIssuer) -> OcspSubject {
        let params = CertificateParams::new(["client.test".to_owned()]).unwrap();
        let client = params
            .signed_by(&KeyPair::generate().unwrap(), issuer)
            .unwrap();
        let (_, parsed) = parse_x509_certificate(client.der()).unwrap();
        let key = issuer.key().subject_public_key_info();
        OcspSubject::new(&parsed, key).unwrap()
    }

    fn certificates(list: &[&[u8]]) -> Vec<u8> {
        element(EXPLICIT_0, &[&element(SEQUENCE, list)])
    }

    /// A response with this status for a certificate, and these times.
    fn response(
        subject: &OcspSubject,
        key: &KeyPair,
        status: u8,
        [updated, next]: [&str; 2],
        certificates: &[u8],
    ) -> Vec<u8> {
        let updated = element(GENERALIZED_TIME, &[updated.as_bytes()]);
        let mut single = [subject.id.clone(), element(status, &[]), updated.clone()].concat();
        if !next.is_empty() {
            let next = element(GENERALIZED_TIME, &[next.as_bytes()]);
            single.extend(element(EXPLICIT_0, &[&next]));
        }
        let list = element(SEQUENCE, &[&element(SEQUENCE, &[&single])]);
        let responder = element(0xa2, &[&element(OCTET_STRING, &[&[0; 20]])]);
        let data = element(SEQUENCE, &[&responder, &updated, &list]);
        let signature = key.sign(&data).unwrap();
        // ecdsa-with-SHA384
        let algorithm = &[0x30, 0x0a, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3];
        let signature = element(BIT_STRING, &[&[0], &signature]);
        let basic = element(SEQUENCE, &[&data, algorithm, &signature, certificates]);
        let (kind, basic) = (
            element(OBJECT_ID, &[BASIC_RESPONSE]),
            element(OCTET_STRING, &[&basic]),
        );
        let bytes = element(EXPLICIT_0, &[&element(SEQUENCE, &[&kind, &basic])]);
        element(SEQUENCE, &[&element(ENUMERATED, &[&[0]]), &bytes])
    }

    /// 1 January 2030, 12:00
    fn noon() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_893_499_200)
    }

    const TIMES: [&str; 2] = ["20300101110000Z", "20300101130000Z"];

    fn outcome(subject: &OcspSubject, response: &[u8]) -> Result<bool, &'static str> {
        let status = subject.status(response, noon());
        status.map(|status| status.revoked)
    }

    #[test]
    fn the_issuer_states_whether_a_certificate_is_revoked() {
        let issuer = authority();
        let subject = client_of(&issuer);
        for (status, expected) in [
            (GOOD, Ok(false)),
            (REVOKED, Ok(true)),
            (0x82, Err("the server doesn't know the certificate")),
        ] {
            let response = response(&subject, issuer.key(), status, TIMES, &[]);
            assert_eq!(outcome(&subject, &response), expected);
        }
        let other = client_of(&issuer);
        let response = response(&other, issuer.key(), GOOD, TIMES, &[]);
        let expected = Err("the response is for another certificate");
        assert_eq!(outcome(&subject, &response), expected);
        let rejected = element(SEQUENCE, &[&element(ENUMERATED, &[&[6]])]);
        let expected = Err("the server rejected the request");
        assert_eq!(outcome(&subject, &rejected), expected);
    }

    #[test]
    fn responses_expire() {
        let issuer = authority();
        let subject = client_of(&issuer);
        for (times, is_valid) in [
            (["20300101110000Z", "20300101120000Z"], true),
            (["20300101110000Z", "20300101115400Z"], false),
            (["20300101120400Z", "20300101130000Z"], true),
            (["20300101120600Z", "20300101130000Z"], false),
            (["20300101110000Z", ""], true),
            (["20300101105000Z", ""], false),
            (["", ""], false),
        ] {
            let response = response(&subject, issuer.key(), GOOD, times, &[]);
            assert_eq!(outcome(&subject, &response).is_ok(), is_valid, "{times:?}");
        }
    }

    #[test]
    fn only_the_issuer_and_its_delegates_can_respond() {
        let issuer = authority();
        let subject = client_of(&issuer);
        let (key, stranger) = (KeyPair::generate().unwrap(), authority());
        let mut params = CertificateParams::new(["ocsp.test".to_owned()]).unwrap();
        let plain = params.signed_by(&key, &issuer).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::OcspSigning];
        // id-pkix-ocsp-nocheck
        let no_check =
            CustomExtension::from_oid_content(&[1, 3, 6, 1, 5, 5, 7, 48, 1, 5], vec![5, 0]);
        params.custom_extensions.push(no_check);
        let delegate = params.signed_by(&key, &issuer).unwrap();
        let strange = params.signed_by(&key, &stranger).unwrap();
        for (certificate, is_valid) in [(&delegate, true), (&plain, false), (&strange, false)] {
            let certificates = certificates(&[certificate.der()]);
            let response = response(&subject, &key, GOOD, TIMES, &certificates);
            assert_eq!(outcome(&subject, &response).is_ok(), is_valid);
        }
        let mut response = response(&subject, issuer.key(), GOOD, TIMES, &[]);
        let last = response.len() - 1;
        response[last] ^= 1;
        assert!(outcome(&subject, &response).is_err());
    }

    #[test]
    fn incomplete_responses_are_rejected() {
        let issuer = authority();
        let subject = client_of(&issuer);
        let response = response(&subject, issuer.key(), GOOD, TIMES, &[]);
        for length in 0..response.len() {
            assert!(outcome(&subject, &response[..length]).is_err());
        }
    }
}

//! Trusted CA certificates with their dates. rustls ignores these dates, but OpenSSL checks them.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName, OtherError};
use webpki::{
    ALL_VERIFICATION_ALGS, EndEntityCert, ExtendedKeyUsageValidator, KeyUsage, VerifiedPath,
    anchor_from_trusted_cert,
};

use crate::certificate::ValidityPeriod;

/// The CA certificates at which chains can end.
#[derive(Debug, Default)]
pub struct TrustAnchors {
    anchors: Vec<TrustAnchor<'static>>,
    /// In the same order.
    periods: Vec<ValidityPeriod>,
}

impl TrustAnchors {
    /// Leaves out certificates that can't be parsed.
    pub fn of(certificates: &[CertificateDer<'_>]) -> Self {
        let mut anchors = Self::default();
        for certificate in certificates {
            anchors.add(certificate);
        }
        anchors
    }

    /// `None` if the certificate can't be parsed.
    pub fn add(&mut self, certificate: &CertificateDer<'_>) -> Option<()> {
        let anchor = anchor_from_trusted_cert(certificate).ok()?.to_owned();
        self.periods.push(ValidityPeriod::of(certificate).ok()?);
        self.anchors.push(anchor);
        Some(())
    }

    /// The names by which a client can choose its certificate.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        let subjects = self.anchors.iter().map(|anchor| &*anchor.subject);
        subjects.map(DistinguishedName::in_sequence).collect()
    }

    /// Fails unless a client's certificate has a path to an anchor that is valid now.
    pub fn verify_client(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let own = EndEntityCert::try_from(own).map_err(|_| CertificateError::BadEncoding)?;
        match self.verify(&own, intermediates, now, KeyUsage::client_auth()) {
            Ok(_) => Ok(()),
            Err(webpki::Error::CertNotValidYet { .. }) => Err(CertificateError::NotValidYet),
            Err(webpki::Error::CertExpired { .. }) => Err(CertificateError::Expired),
            Err(webpki::Error::UnknownIssuer) => Err(CertificateError::UnknownIssuer),
            Err(error) => Err(CertificateError::Other(OtherError(Arc::new(error)))),
        }
    }

    /// Finds a path to an anchor that is valid now, and the index of that anchor.
    pub fn verify<'p>(
        &'p self,
        own: &'p EndEntityCert<'p>,
        intermediates: &'p [CertificateDer<'p>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(VerifiedPath<'p>, usize), webpki::Error> {
        self.verify_with(own, intermediates, now, usage, |_, _| Ok(()))
    }

    /// The same, but `check` must also accept the path and the index of its anchor.
    pub(crate) fn verify_with<'p>(
        &'p self,
        own: &'p EndEntityCert<'p>,
        intermediates: &'p [CertificateDer<'p>],
        now: UnixTime,
        usage: impl ExtendedKeyUsageValidator,
        check: impl Fn(&VerifiedPath<'_>, usize) -> Result<(), webpki::Error>,
    ) -> Result<(VerifiedPath<'p>, usize), webpki::Error> {
        // After an error, the search goes on, as a renewed certificate can have the same key.
        let check = |path: &VerifiedPath<'_>| {
            let index = self.index(path)?;
            match self.periods[index].check(now) {
                Ok(()) => check(path, index),
                Err(CertificateError::NotValidYetContext { time, not_before }) => {
                    Err(webpki::Error::CertNotValidYet { time, not_before })
                }
                Err(_) => Err(webpki::Error::CertExpired {
                    time: now,
                    not_after: self.periods[index].not_after,
                }),
            }
        };
        let path = own.verify_for_usage(
            ALL_VERIFICATION_ALGS,
            &self.anchors,
            intermediates,
            now,
            usage,
            None,
            Some(&check),
        )?;
        let index = self.index(&path)?;
        Ok((path, index))
    }

    /// For a chain that rustls has accepted: fails if none of its anchors is valid now.
    pub fn check_dates(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), CertificateError> {
        if self.periods.iter().all(|period| period.check(now).is_ok()) {
            return Ok(());
        }
        let own = EndEntityCert::try_from(own).map_err(|_| CertificateError::BadEncoding)?;
        match self.verify(&own, intermediates, now, usage) {
            Ok(_) => Ok(()),
            Err(webpki::Error::CertNotValidYet { .. }) => Err(CertificateError::NotValidYet),
            Err(_) => Err(CertificateError::Expired),
        }
    }

    /// Roots with different rules can have equal anchors, so only the address tells them apart.
    fn index(&self, path: &VerifiedPath<'_>) -> Result<usize, webpki::Error> {
        let mut anchors = self.anchors.iter();
        let index = anchors.position(|anchor| std::ptr::eq(anchor, path.anchor()));
        index.ok_or(webpki::Error::UnknownIssuer)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn only_anchors_that_are_valid_now_are_trusted() {
        let key = KeyPair::generate().unwrap();
        let mut fields = CertificateParams::default();
        fields.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let years = [(2000, 2001), (3000, 3001), (2000, 3000)];
        let [expired, early, renewed] = years.map(|(from, to)| {
            let mut fields = fields.clone();
            fields.not_before = date_time_ymd(from, 1, 1);
            fields.not_after = date_time_ymd(to, 1, 1);
            fields.self_signed(&key).unwrap().der().clone()
        });
        let (issuer, own_key) = (Issuer::new(fields, key), KeyPair::generate().unwrap());
        let own = CertificateParams::default().signed_by(&own_key, &issuer);
        let own = own.unwrap();
        for (trusted, expected) in [
            (vec![expired.clone()], Err(CertificateError::Expired)),
            (vec![early], Err(CertificateError::NotValidYet)),
            (vec![expired, renewed], Ok(())),
        ] {
            let (anchors, usage) = (TrustAnchors::of(&trusted), KeyUsage::client_auth());
            let checked = anchors.check_dates(own.der(), &[], UnixTime::now(), usage);
            assert_eq!(checked, expected);
        }
    }
}

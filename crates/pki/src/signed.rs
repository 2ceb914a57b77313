//! Verifies the signatures of certificates, OCSP responses and revocation lists.

use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::{ALL_VERIFICATION_ALGS, RawPublicKeyEntity};

use crate::der::{BIT_STRING, DerElement, DerReader, SEQUENCE};

/// Whether one of the algorithms accepts a signature of this key, a SubjectPublicKeyInfo.
pub fn is_valid_signature(
    key: &[u8],
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    signed: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(key);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.any(|algorithm| key.verify_signature(algorithm, signed, signature).is_ok())
    })
}

/// A value with a signature that isn't verified yet.
pub struct SignedData<'a> {
    pub data: DerElement<'a>,
    /// The contents of the AlgorithmIdentifier.
    algorithm: &'a [u8],
    pub signature: &'a [u8],
}

impl<'a> SignedData<'a> {
    /// Reads a value, an algorithm and a signature. `None` if they are malformed.
    pub fn read(reader: &mut DerReader<'a>) -> Option<Self> {
        let (data, algorithm) = (reader.next()?, reader.read(SEQUENCE)?);
        let signature = reader.read(BIT_STRING)?.strip_prefix(&[0])?;
        Some(Self {
            data,
            algorithm,
            signature,
        })
    }

    /// Algorithms that can verify the signature, depending on the type of the key.
    pub fn algorithms(&self) -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
        let all = ALL_VERIFICATION_ALGS.iter().copied();
        all.filter(|known| known.signature_alg_id().as_ref() == self.algorithm)
    }

    /// Whether the signature is of this public key, which is a SubjectPublicKeyInfo.
    pub fn is_signed_with(&self, key: &[u8]) -> bool {
        is_valid_signature(key, self.algorithms(), self.data.encoded, self.signature)
    }
}

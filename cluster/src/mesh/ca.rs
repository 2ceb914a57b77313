//! The cluster's certificate authority: creates it, issues nodes' certificates, and creates join
//! tokens.

use std::time::{Duration, SystemTime};

use bincode::{Decode, Encode};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

use crate::id::NodeId;

/// Validity of the authority's certificate.
const CA_LIFE: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);
/// Certificates are valid this long before they are issued, as nodes' clocks differ.
pub(super) const EARLIER: Duration = Duration::from_secs(3_600);
const TOKEN: &str = "troop-join-1:";

/// A certificate and its private key, in PEM format.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct CertificateAndKey {
    pub certificate: String,
    pub key: String,
}

impl std::fmt::Debug for CertificateAndKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateAndKey")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("cannot create certificate")]
    Make(#[from] rcgen::Error),
    #[error("invalid join token, or created by another version")]
    Token,
    #[error("cannot derive a key from the secret")]
    Derive,
    #[error("no secret")]
    NoSecret,
}

/// Creates a certificate authority.
pub fn create(cluster: &str) -> Result<CertificateAndKey, CaError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = authority_params(format!("{cluster} cluster authority")).self_signed(&key)?;
    Ok(CertificateAndKey {
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    })
}

/// The contents of an authority's certificate.
pub(super) fn authority_params(name: String) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    valid_for(&mut params, CA_LIFE);
    params
}

/// Issues a node's certificate, for client and server. It contains only the node's ID.
pub fn issue(
    ca: &CertificateAndKey,
    node: NodeId,
    life: Duration,
) -> Result<CertificateAndKey, CaError> {
    let issuer = Issuer::from_ca_cert_pem(&ca.certificate, KeyPair::from_pem(&ca.key)?)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(vec![node.dns_name()])?;
    params
        .distinguished_name
        .push(DnType::CommonName, node.to_string());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    valid_for(&mut params, life);
    let certificate = params.signed_by(&key, &issuer)?;
    Ok(CertificateAndKey {
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    })
}

fn valid_for(params: &mut CertificateParams, life: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - EARLIER).into();
    params.not_after = (now + life).into();
}

/// What a new node needs: its ID, certificate and key, the trusted authorities, and addresses of
/// other nodes. Secret, as anyone who has it can act as this node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct JoinToken {
    pub node: NodeId,
    pub pair: CertificateAndKey,
    /// Certificates of the trusted authorities, in PEM format. There are two while the authority is
    /// being replaced.
    pub ca: String,
    pub seeds: Vec<String>,
}

impl JoinToken {
    /// Creates a token for a node.
    pub fn issue(
        ca: &CertificateAndKey,
        node: NodeId,
        seeds: Vec<String>,
        life: Duration,
    ) -> Result<Self, CaError> {
        Ok(Self {
            node,
            pair: issue(ca, node, life)?,
            ca: ca.certificate.clone(),
            seeds,
        })
    }

    /// Encodes the token as a line of text.
    pub fn to_text(&self) -> String {
        let bytes = bincode::encode_to_vec(self, bincode::config::standard())
            .expect("encoding into a vector cannot fail");
        format!("{TOKEN}{}", hex::encode(bytes))
    }

    pub fn from_text(text: &str) -> Result<Self, CaError> {
        let digits = text.trim().strip_prefix(TOKEN).ok_or(CaError::Token)?;
        if digits.len() > 64 * 1024 {
            return Err(CaError::Token);
        }
        let bytes = hex::decode(digits).map_err(|_| CaError::Token)?;
        let config = bincode::config::standard().with_limit::<{ 64 * 1024 }>();
        let (token, _) = bincode::decode_from_slice(&bytes, config).map_err(|_| CaError::Token)?;
        Ok(token)
    }
}

//! The certificates that clients receive, by server name (SNI).

use std::sync::Arc;

use ahash::AHashMap;
use rustls::SignatureScheme;
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use troop_catalog::vault::{Vaults, process_variable};
use troop_catalog::{Catalog, Row};
use troop_model::pem::{self, PemCertificate};
use troop_model::{Certificate, Sni};
use uuid::Uuid;

/// Certificates by server name. The first or last label can be `*`; `*` alone matches all names.
#[derive(Default)]
pub struct Certificates {
    by_name: AHashMap<Box<str>, Arc<KeyPairs>>,
    /// By ID, for listeners.
    by_id: AHashMap<Uuid, Arc<KeyPairs>>,
    /// By ID, for connections to other servers.
    texts: AHashMap<Uuid, Arc<PemCertificate>>,
    problems: Vec<CertificateProblem>,
}

/// Why a node can't use a certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CertificateProblem {
    pub id: Uuid,
    /// Its first SNI.
    pub sni: Option<String>,
    pub reason: String,
    /// Whether its last valid version is used.
    pub uses_earlier: bool,
    /// When that expires, in seconds since the Unix epoch.
    pub expires: Option<i64>,
}

/// A certificate and its key, with an optional alternative that has another key type.
#[derive(Debug)]
pub struct KeyPairs {
    pairs: SmallVec<[Arc<CertifiedKey>; 2]>,
}

impl KeyPairs {
    /// Parses PEM certificate chains and their keys.
    pub fn of_pem<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self, String> {
        let mut read = SmallVec::new();
        for (chain, key) in pairs {
            let pair = pem::certified_key(pem::certificates(chain)?, &pem::private_key(key)?)?;
            read.push(Arc::new(pair));
        }
        Ok(Self { pairs: read })
    }

    /// Selects the pair for the client's signature schemes. Prefers ECDSA, as RSA signatures cost
    /// more.
    pub fn choose(&self, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.pairs
            .iter()
            .filter(|pair| pair.key.choose_scheme(schemes).is_some())
            .min_by_key(|pair| pair.key.algorithm() == rustls::SignatureAlgorithm::RSA)
            .cloned()
    }
}

impl Certificates {
    /// The certificate for a server name in lower case, or `None` for the default certificate.
    pub fn find(&self, name: &str) -> Option<&Arc<KeyPairs>> {
        find_by_server_name(&self.by_name, name)
    }

    /// The last valid version of a certificate.
    pub fn get(&self, id: Uuid) -> Option<&Arc<KeyPairs>> {
        self.by_id.get(&id)
    }

    pub fn pem(&self, id: Uuid) -> Option<&Arc<PemCertificate>> {
        self.texts.get(&id)
    }

    pub fn problems(&self) -> &[CertificateProblem] {
        &self.problems
    }

    /// The SNI that [`Self::find`] uses. Reads all of them.
    pub fn find_sni(&self, catalog: &Catalog, name: &str) -> Option<Arc<Sni>> {
        let snis = catalog.rows("snis").filter_map(|row| row.typed::<Sni>());
        let usable: AHashMap<Box<str>, Arc<Sni>> = snis
            .map(|sni| (server_name(&sni), sni))
            .filter(|(name, _)| self.by_name.contains_key(name))
            .collect();
        find_by_server_name(&usable, name).cloned()
    }
}

fn server_name(sni: &Sni) -> Box<str> {
    sni.name.trim_end_matches('.').to_ascii_lowercase().into()
}

/// The value for a server name in lower case: that of the name, or else of a wildcard.
pub fn find_by_server_name<'a, T>(names: &'a AHashMap<Box<str>, T>, name: &str) -> Option<&'a T> {
    if names.is_empty() {
        return None;
    }
    names
        .get(name)
        .or_else(|| {
            // requires two more labels: `*.test` would match everyone's names
            let (_, rest) = name
                .split_once('.')
                .filter(|(_, rest)| rest.contains('.'))?;
            names.get(format!("*.{rest}").as_str())
        })
        .or_else(|| names.get(format!("{}.*", name.rsplit_once('.')?.0).as_str()))
        .or_else(|| names.get("*"))
}

/// Builds [`Certificates`] and reuses what has not changed since the last time.
#[derive(Default)]
pub(super) struct CertificatesBuilder {
    made: AHashMap<Uuid, LoadedCertificate>,
    /// The last catalog and its result.
    last: Option<(Arc<Catalog>, Arc<Certificates>)>,
}

impl CertificatesBuilder {
    pub fn build(&mut self, catalog: &Arc<Catalog>) -> Arc<Certificates> {
        if let Some((last, certificates)) = &mut self.last
            && ["certificates", "snis"]
                .iter()
                .all(|entity| catalog.same_rows(last, entity))
            && catalog.same_vaults(last)
        {
            // or the old rows of all other entities would stay in memory
            *last = Arc::clone(catalog);
            return Arc::clone(certificates);
        }
        let same_vaults = self
            .last
            .as_ref()
            .is_some_and(|(last, _)| catalog.same_vaults(last));
        let mut before = std::mem::take(&mut self.made);
        for row in catalog.rows("certificates") {
            let made = match before.remove(&row.id) {
                Some(old)
                    if Arc::ptr_eq(&old.row, row)
                        && (same_vaults || !row.text().contains("{vault://")) =>
                {
                    old
                }
                old => LoadedCertificate::new(row, catalog, old),
            };
            self.made.insert(row.id, made);
        }
        let mut certificates = Certificates::default();
        for sni in catalog.rows("snis").filter_map(|row| row.typed::<Sni>()) {
            let made = self.made.get(&sni.certificate.id);
            if let Some((pairs, _)) = made.and_then(|made| made.valid.clone()) {
                certificates.by_name.insert(server_name(&sni), pairs);
            }
        }
        for (id, made) in &self.made {
            if let Some((pairs, texts)) = made.valid.clone() {
                certificates.by_id.insert(*id, pairs);
                certificates.texts.insert(*id, texts);
            }
            let snis = catalog.children("snis", "certificate", *id);
            let problem = made.error.clone().map(|reason| CertificateProblem {
                id: *id,
                sni: snis.filter_map(|sni| sni.name()).min(),
                reason,
                uses_earlier: made.valid.is_some(),
                expires: (made.valid.as_ref()).and_then(|(_, texts)| pem::expiry(&texts.cert)),
            });
            certificates.problems.extend(problem);
        }
        let certificates = Arc::new(certificates);
        self.last = Some((Arc::clone(catalog), Arc::clone(&certificates)));
        certificates
    }
}

/// A row and its keys.
struct LoadedCertificate {
    row: Arc<Row>,
    /// The last valid ones, and their texts.
    valid: Option<(Arc<KeyPairs>, Arc<PemCertificate>)>,
    /// Why the current ones can't be used.
    error: Option<String>,
}

impl LoadedCertificate {
    fn new(row: &Arc<Row>, catalog: &Catalog, old: Option<Self>) -> Self {
        let texts = row.typed::<Certificate>().map(|row| texts(&row, catalog));
        let (valid, error) = match texts {
            None => (None, None),
            Some(Err(error)) => (None, Some(error)),
            Some(Ok(texts)) => {
                let pairs = texts.chunks_exact(2).map(|pair| (&*pair[0], &*pair[1]));
                match KeyPairs::of_pem(pairs) {
                    Ok(pairs) => {
                        let (cert, key) = (texts[0].clone(), texts[1].clone());
                        (
                            Some((Arc::new(pairs), Arc::new(PemCertificate { cert, key }))),
                            None,
                        )
                    }
                    // in a vault, a certificate and its key can be replaced one after the other
                    Err(error) => (old.and_then(|old| old.valid), Some(error)),
                }
            }
        };
        if let Some(error) = &error {
            let uses_earlier = valid.is_some();
            tracing::error!(certificate = %row.id, error, uses_earlier, "cannot use certificate");
        }
        Self {
            row: Arc::clone(row),
            valid,
            error,
        }
    }
}

/// The certificates and their keys, with references to vaults resolved.
fn texts(certificate: &Certificate, catalog: &Catalog) -> Result<Vec<String>, String> {
    let vaults = Vaults::of(catalog, &process_variable);
    let mut texts = vec![&certificate.cert, &certificate.key];
    if let (Some(cert), Some(key)) = (&certificate.cert_alt, &certificate.key_alt) {
        texts.extend([cert, key]);
    }
    let mut resolved = Vec::with_capacity(texts.len());
    for text in texts {
        resolved.push(match troop_catalog::vault::is_reference(text) {
            true => vaults.resolve(text).map_err(|error| error.to_string())?,
            false => text.clone(),
        });
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(name: &str) -> Arc<KeyPairs> {
        let made = rcgen::generate_simple_self_signed([name.replace('*', "x")]).unwrap();
        let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        Arc::new(KeyPairs::of_pem([(cert.as_str(), key.as_str())]).unwrap())
    }

    #[test]
    fn reused_certificates_keep_no_old_catalog_alive() {
        let (mut builder, old) = (CertificatesBuilder::default(), Arc::new(Catalog::default()));
        let first = builder.build(&old);
        let second = builder.build(&Arc::new(Catalog::clone(&old)));
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(Arc::strong_count(&old), 1);
    }

    /// The name or wildcard whose certificate is found for `name`.
    fn found(certificates: &Certificates, name: &str) -> Option<String> {
        let found = certificates.find(name)?;
        certificates
            .by_name
            .iter()
            .find(|(_, pairs)| Arc::ptr_eq(pairs, found))
            .map(|(name, _)| name.to_string())
    }

    #[test]
    fn names_and_wildcards() {
        let mut certificates = Certificates::default();
        let names = ["a.test", "*.b.test", "*.test", "a.*"];
        for name in names {
            certificates.by_name.insert(name.into(), pair(name));
        }
        for (asked, shown) in [
            ("a.test", Some("a.test")),
            ("a.b.test", Some("*.b.test")),
            ("c.a.b.test", None),
            ("b.test", None),
            ("a.example", Some("a.*")),
            ("b.a.example", None),
            ("test", None),
        ] {
            assert_eq!(found(&certificates, asked).as_deref(), shown, "{asked}");
        }
        certificates.by_name.insert("*".into(), pair("any"));
        assert_eq!(found(&certificates, "other.org").as_deref(), Some("*"));
    }

    /// A certificate and its key.
    fn certificate(algorithm: &'static rcgen::SignatureAlgorithm) -> (String, String) {
        let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
        let cert = rcgen::CertificateParams::new(["a.test".to_owned()])
            .unwrap()
            .self_signed(&key)
            .unwrap();
        (cert.pem(), key.serialize_pem())
    }

    #[test]
    fn of_two_keys_the_one_that_the_client_knows() {
        let (one, other) = (
            certificate(&rcgen::PKCS_ECDSA_P256_SHA256),
            certificate(&rcgen::PKCS_ED25519),
        );
        let pairs = KeyPairs::of_pem([
            (one.0.as_str(), one.1.as_str()),
            (other.0.as_str(), other.1.as_str()),
        ])
        .unwrap();
        for (scheme, algorithm) in [
            (
                SignatureScheme::ED25519,
                Some(rustls::SignatureAlgorithm::ED25519),
            ),
            (
                SignatureScheme::ECDSA_NISTP256_SHA256,
                Some(rustls::SignatureAlgorithm::ECDSA),
            ),
            (SignatureScheme::RSA_PSS_SHA256, None),
        ] {
            let chosen = pairs.choose(&[scheme]);
            assert_eq!(chosen.map(|pair| pair.key.algorithm()), algorithm);
        }
    }
}

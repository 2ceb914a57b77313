//! Keeps a copy of each certificate outside of `/certificates`, and restores it from there.
//!
//! decK deletes whatever its file lacks, and a CA only issues a few certificates a week for a name.

use std::sync::Arc;
use std::time::Duration;

use troop_plugin::Services;

use super::certificates::{
    AcmeCertificates, AcmeError, LOCK, LOCK_TTL, certificate_key, is_configured, save,
};
use super::config::AcmeSettings;
use super::server::IssuedCertificate;
use super::storage::{StoredEntries, unique_claim};

/// How often to look for deleted certificates of the names in `domains`.
const INTERVAL: Duration = Duration::from_secs(5);
/// A copy of a certificate that is valid for longer is stored again after this time.
const MAX_TTL: Duration = Duration::from_secs(3 * 365 * 86_400);

/// The copies are entities, whatever the plugin's storage is, so they are encrypted like the
/// originals.
pub struct CertificateCopies(pub StoredEntries);

impl CertificateCopies {
    /// The copy of this name's certificate. It expires together with the certificate.
    pub fn get(&self, name: &str) -> Option<IssuedCertificate> {
        let entry = self.0.get(&certificate_key(name))?;
        Some(IssuedCertificate::from_text(&entry.value))
    }

    /// Copies a certificate, unless that has been done. The certificate works without its copy, so
    /// a failure is only logged, and the next search for renewals tries again.
    pub async fn keep(&self, name: &str, certificate: &IssuedCertificate) {
        let (key, text) = (certificate_key(name), certificate.to_text());
        let rest = certificate.validity().map_or(Duration::ZERO, |it| it.rest);
        if rest.is_zero() || self.0.get(&key).is_some_and(|copy| copy.value == text) {
            return;
        }

        if let Err(error) = self.0.set(&key, &text, rest.min(MAX_TTL)).await {
            tracing::warn!(error, name, "cannot keep a copy of a certificate");
        }
    }
}

/// Puts the copy back into `/certificates`, if there is one and the name has no certificate.
pub async fn restore(
    services: &Services,
    settings: &AcmeSettings,
    name: &str,
) -> Result<(), AcmeError> {
    let lost = || {
        let configuration = services.configuration.load()?;
        let copies = settings.copies.as_ref();
        let copies = copies.filter(|_| !is_configured(&configuration, name));
        copies?.get(name)
    };
    if lost().is_none() {
        return Ok(());
    }

    let claim = unique_claim();
    if !settings.storage.claim(LOCK, &claim, LOCK_TTL).await? {
        return Err(AcmeError::Busy);
    }

    // Another node may have restored it before this one got the lock.
    let mut saved = Ok(());
    if let Some(copy) = lost() {
        tracing::warn!(name, "restoring a deleted certificate of the plugin acme");
        saved = save(services, settings, name, &copy).await;
    }
    settings.storage.release(LOCK, &claim).await;
    Ok(saved?)
}

/// The background task. Other names are only restored when a client asks for them, as they may
/// have been given up.
pub async fn restore_listed(services: Arc<Services>) {
    let certificates = AcmeCertificates::of(&services);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(settings) = certificates.settings() else {
            continue;
        };

        for name in &settings.domains {
            match restore(&services, &settings, name).await {
                Ok(()) | Err(AcmeError::Busy) => {}
                Err(error) => tracing::error!(%error, name, "cannot restore a certificate"),
            }
        }
    }
}

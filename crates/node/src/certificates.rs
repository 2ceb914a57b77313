//! The node's certificates: the configured ones, or else self-signed ones in the prefix.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use troop_base::tls_verifier::{self, CertificateRequest, PeerChain, SignatureCheck};
use troop_model::pem;
use troop_pki::anchors::TrustAnchors;
use troop_settings::Settings;
use troop_settings::files::{self, create_directory};
use troop_settings::value::ClientVerification;
use troop_snapshot::certificates::KeyPairs;
use webpki::{EndEntityCert, KeyUsage};

use crate::StartError;
use crate::check::writable;

/// The listener that uses a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    Proxy,
    Admin,
    Console,
    Status,
}

const CREATE_FAILED: &str = "cannot create the default certificates";
/// Validity of a self-signed certificate in days: twenty years, as in Kong.
const DAYS: i64 = 7300;

/// The certificates of these listeners.
pub fn load_or_create(
    settings: &Settings,
    listener: ListenerKind,
) -> Result<Arc<KeyPairs>, StartError> {
    let (setting, certificates, keys) = match listener {
        ListenerKind::Proxy => ("ssl_cert", &settings.ssl_cert, &settings.ssl_cert_key),
        ListenerKind::Admin => (
            "admin_ssl_cert",
            &settings.admin_ssl_cert,
            &settings.admin_ssl_cert_key,
        ),
        ListenerKind::Console if settings.admin_gui_ssl_cert.is_empty() => {
            return load_or_create(settings, ListenerKind::Admin);
        }
        ListenerKind::Console => (
            "admin_gui_ssl_cert",
            &settings.admin_gui_ssl_cert,
            &settings.admin_gui_ssl_cert_key,
        ),
        ListenerKind::Status => (
            "status_ssl_cert",
            &settings.status_ssl_cert,
            &settings.status_ssl_cert_key,
        ),
    };
    if certificates.is_empty() {
        return self_signed(settings, listener);
    }
    let mut pairs = Vec::new();
    for (certificate, key) in certificates.iter().zip(keys) {
        pairs.push((read(setting, certificate)?, read(setting, key)?));
    }
    let pairs = KeyPairs::of_pem(
        pairs
            .iter()
            .map(|(certificate, key)| (certificate.as_str(), key.as_str())),
    );
    pairs
        .map(Arc::new)
        .map_err(|error| StartError::Settings(format!("{setting}: {error}")))
}

/// Reads the certificates or the key of a setting.
fn read(setting: &str, entry: &str) -> Result<String, StartError> {
    files::pem(entry).map_err(|error| StartError::Settings(format!("{setting}: {error}")))
}

/// Verifies the certificates of the Admin API's clients, if the settings require it.
pub fn client_verifier(
    settings: &Settings,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, StartError> {
    let (mode, entry) = (
        settings.nginx_admin_ssl_verify_client,
        &settings.nginx_admin_ssl_client_certificate,
    );
    let setting = "nginx_admin_ssl_client_certificate";
    verifier_for(mode, setting, entry.as_deref(), usize::MAX)
}

/// Verifies the certificates of the proxy's clients, if the settings require it.
pub(crate) fn proxy_client_verifier(
    settings: &Settings,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, StartError> {
    let entry = settings.proxy_client_ca_cert.as_deref();
    let (mode, depth) = (settings.proxy_verify_client, settings.proxy_verify_depth);
    verifier_for(mode, "proxy_client_ca_cert", entry, depth as usize)
}

/// `entry` is the value of `setting`, which has the CAs.
fn verifier_for(
    mode: ClientVerification,
    setting: &str,
    entry: Option<&str>,
    max_intermediates: usize,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, StartError> {
    let optional = match mode {
        ClientVerification::Off => return Ok(None),
        ClientVerification::Optional => true,
        ClientVerification::On => false,
    };

    let text = read(setting, entry.unwrap_or_default())?;
    let authorities = pem::authorities(&text)
        .map_err(|error| StartError::Settings(format!("{setting}: {error}")))?;
    let anchors = TrustAnchors::of(&authorities);
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    let verifier = builder.build();
    let inner = verifier.map_err(|error| StartError::Settings(format!("{setting}: {error}")))?;

    let request = CertificateRequest {
        is_mandatory: !optional,
        authorities: inner.root_hint_subjects().to_vec(),
    };
    let verifier = tls_verifier::client_verifier(request, SignatureCheck::Standard, move |chain| {
        let PeerChain {
            certificate,
            intermediates,
            now,
        } = chain;
        inner.verify_client_cert(certificate, intermediates, now)?;

        // rustls doesn't check the dates of the CA certificates.
        anchors.check_dates(certificate, intermediates, now, KeyUsage::client_auth())?;
        check_depth(&anchors, chain, max_intermediates)
    });
    Ok(Some(verifier))
}

/// Fails if too many certificates are between a client's and its CA. Only those on that path count,
/// as clients may send further ones, such as the CA's own.
fn check_depth(
    anchors: &TrustAnchors,
    chain: PeerChain<'_>,
    max_intermediates: usize,
) -> Result<(), rustls::Error> {
    if chain.intermediates.len() <= max_intermediates {
        return Ok(());
    }

    let own =
        EndEntityCert::try_from(chain.certificate).map_err(|_| CertificateError::BadEncoding)?;
    let (path, _) = anchors
        .verify(
            &own,
            chain.intermediates,
            chain.now,
            KeyUsage::client_auth(),
        )
        .map_err(|_| CertificateError::UnknownIssuer)?;

    let intermediates = path.intermediate_certificates().count();
    if intermediates > max_intermediates {
        tracing::debug!(intermediates, "a client's chain exceeds proxy_verify_depth");
        return Err(CertificateError::UnknownIssuer.into());
    }
    Ok(())
}

/// Finds errors that would prevent a start, for each listener with TLS. Does not create
/// certificates.
pub fn check(settings: &Settings) -> Vec<StartError> {
    let mut problems = Vec::new();
    let for_console = match settings.admin_gui_ssl_cert.is_empty() {
        true => &settings.admin_ssl_cert,
        false => &settings.admin_gui_ssl_cert,
    };
    let for_proxy = [&settings.proxy_listen[..], &settings.stream_listen[..]].concat();
    for (listener, listens, named) in [
        (ListenerKind::Proxy, &for_proxy[..], &settings.ssl_cert),
        (
            ListenerKind::Admin,
            &settings.admin_listen,
            &settings.admin_ssl_cert,
        ),
        (
            ListenerKind::Console,
            settings.console_listen(),
            for_console,
        ),
        (
            ListenerKind::Status,
            &settings.status_listen,
            &settings.status_ssl_cert,
        ),
    ] {
        if !listens.iter().any(|listen| listen.ssl) {
            continue;
        }
        let files = self_signed_files(settings, listener);
        let missing = files
            .as_flattened()
            .iter()
            .filter(|file| std::fs::read(file).is_err());
        let missing: Vec<_> = if named.is_empty() {
            missing.collect()
        } else {
            Vec::new()
        };
        match missing.iter().find_map(|file| writable(file).err()) {
            Some(error) => problems.push(StartError::Io {
                what: CREATE_FAILED,
                error,
            }),
            None if missing.is_empty() => problems.extend(load_or_create(settings, listener).err()),
            None => {}
        }
    }
    problems
}

/// Paths of the self-signed RSA and ECDSA certificates and their keys.
fn self_signed_files(settings: &Settings, listener: ListenerKind) -> [[PathBuf; 2]; 2] {
    let name = match listener {
        ListenerKind::Proxy => "default",
        ListenerKind::Admin | ListenerKind::Console => "admin-default",
        ListenerKind::Status => "status-default",
    };
    ["", "-ecdsa"].map(|kind| {
        ["crt", "key"].map(|ending| settings.path(format!("ssl/{name}{kind}.{ending}")))
    })
}

/// The self-signed certificates. Created on first use.
fn self_signed(settings: &Settings, listener: ListenerKind) -> Result<Arc<KeyPairs>, StartError> {
    let mut pairs = Vec::new();
    for ([certificate, key], algorithm) in self_signed_files(settings, listener)
        .iter()
        .zip([&PKCS_RSA_SHA256, &PKCS_ECDSA_P256_SHA256])
    {
        let pair = match (
            std::fs::read_to_string(certificate),
            std::fs::read_to_string(key),
        ) {
            (Ok(certificate), Ok(key)) => (certificate, key),
            _ => {
                let made = make(certificate, key, algorithm);
                made.map_err(|error| StartError::Io {
                    what: CREATE_FAILED,
                    error,
                })?
            }
        };
        pairs.push(pair);
    }
    let pairs = KeyPairs::of_pem(
        pairs
            .iter()
            .map(|(certificate, key)| (certificate.as_str(), key.as_str())),
    );
    let folder = settings.path("ssl");
    pairs.map(Arc::new).map_err(|error| {
        StartError::Settings(format!(
            "the default certificates in {} are unusable: {error}. Remove them",
            folder.display()
        ))
    })
}

/// Creates a self-signed certificate and saves it with its key.
fn make(
    certificate: &Path,
    key: &Path,
    algorithm: &'static rcgen::SignatureAlgorithm,
) -> io::Result<(String, String)> {
    let pair = KeyPair::generate_for(algorithm).map_err(io::Error::other)?;
    let mut params = CertificateParams::new(["localhost".to_owned()]).map_err(io::Error::other)?;
    params
        .distinguished_name
        .push(DnType::CommonName, "localhost");
    params
        .distinguished_name
        .push(DnType::OrganizationName, "Troop");
    params.not_before = time::OffsetDateTime::now_utc() - time::Duration::days(1);
    params.not_after = params.not_before + time::Duration::days(DAYS);
    let made = params.self_signed(&pair).map_err(io::Error::other)?;
    let (text, secret) = (made.pem(), pair.serialize_pem());
    if let Some(folder) = certificate.parent() {
        create_directory(folder)?;
    }
    write(key, &secret, 0o600)?;
    write(certificate, &text, 0o644)?;
    Ok((text, secret))
}

fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(path)?;
    file.write_all(text.as_bytes())
}

/// Uses the same certificate for all clients. It can be replaced while the listener is running.
pub struct ReplaceableCertificate(pub ArcSwap<KeyPairs>);

impl ResolvesServerCert for ReplaceableCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.load().choose(hello.signature_schemes())
    }
}

impl std::fmt::Debug for ReplaceableCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Replaceable")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_pair_of_our_own_is_made_once_and_its_keys_are_nobodys_business() {
        let folder = tempfile::tempdir().unwrap();
        let settings =
            Settings::from_pairs(&[("prefix", folder.path().to_str().unwrap())]).unwrap();
        load_or_create(&settings, ListenerKind::Proxy).unwrap();
        let files = [
            "default.crt",
            "default.key",
            "default-ecdsa.crt",
            "default-ecdsa.key",
        ]
        .map(|name| folder.path().join("ssl").join(name));
        let texts = files
            .clone()
            .map(|file| std::fs::read_to_string(file).unwrap());
        for key in [&files[1], &files[3]] {
            assert_eq!(
                std::fs::metadata(key).unwrap().permissions().mode() & 0o777,
                0o600
            );
        }
        load_or_create(&settings, ListenerKind::Proxy).unwrap();
        assert_eq!(
            files.map(|file| std::fs::read_to_string(file).unwrap()),
            texts
        );
    }
}

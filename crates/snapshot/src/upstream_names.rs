//! The names that a service's tags give its TLS server, instead of the name in the Host header.

use std::collections::BTreeSet;

use rustls::CertificateError;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use troop_http::percent;
use troop_model::Service;
use troop_model::reserved_tags::{TLS_NAME, TLS_SAN, TLS_URI};
use x509_parser::extensions::GeneralName;

/// The start of the tag with the server name to send.
pub const SERVER_NAME_TAG: &str = TLS_NAME.start;
/// The start of a tag with a DNS name that the certificate may have.
pub const DNS_NAME_TAG: &str = TLS_SAN.start;
/// The start of a tag with a URI that the certificate may have. The URI is percent-encoded, as tags
/// can't contain slashes and commas.
pub const URI_TAG: &str = TLS_URI.start;

/// What a service's server is called.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UpstreamNames {
    /// It is sent as SNI. The certificate must have it, unless there are alternative names.
    pub(crate) server_name: Option<String>,
    dns_names: BTreeSet<String>,
    uris: BTreeSet<Vec<u8>>,
    /// Whether the server name is accepted beside the alternative names.
    accepts_server_name: bool,
}

impl UpstreamNames {
    pub fn of(service: &Service) -> Self {
        let tags = service.tags.as_ref();
        let uris = TLS_URI.values(tags).map(str::as_bytes);
        Self {
            server_name: TLS_NAME.values(tags).last().map(str::to_owned),
            dns_names: TLS_SAN.values(tags).map(str::to_ascii_lowercase).collect(),
            uris: uris.map(|uri| percent::decode(uri).into()).collect(),
            accepts_server_name: false,
        }
    }

    /// Also accepts the certificates that `other` does. The name that is sent stays the same.
    pub(crate) fn or(mut self, other: Self) -> Self {
        self.accepts_server_name = !self.has_alternatives() || !other.has_alternatives();
        if !other.has_alternatives() {
            self.dns_names.extend(other.server_name);
        }
        self.dns_names.extend(other.dns_names);
        self.uris.extend(other.uris);
        self
    }

    /// Whether subject alternative names identify the server, instead of the server name.
    pub(crate) fn has_alternatives(&self) -> bool {
        !self.accepts_server_name && self.dns_names.len() + self.uris.len() > 0
    }

    /// Fails unless a certificate is that of this server. Doesn't check who has signed it.
    pub(crate) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        server_name: &ServerName<'_>,
    ) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let by_server_name = match self.has_alternatives() {
            true => Err(CertificateError::NotValidForName.into()),
            false => verify_server_name(&parsed, server_name),
        };
        if by_server_name.is_ok() {
            return Ok(());
        }

        // This knows the rules for wildcards in certificates (RFC 9525, section 6.3).
        let is_valid_for = |name: &String| {
            ServerName::try_from(name.as_str())
                .is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        };
        if self.dns_names.iter().any(is_valid_for) || self.accepts_a_name_in(certificate) {
            return Ok(());
        }
        by_server_name
    }

    /// Whether a certificate has one of the URIs, or a DNS name that one of our wildcards covers.
    fn accepts_a_name_in(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
            return false;
        };
        let Ok(Some(extension)) = parsed.subject_alternative_name() else {
            return false;
        };

        extension.value.general_names.iter().any(|name| match name {
            GeneralName::URI(uri) => self.uris.iter().any(|wanted| wanted == uri.as_bytes()),
            GeneralName::DNSName(name) => {
                let name = name.to_ascii_lowercase();
                let wanted = self.dns_names.iter();
                let mut suffixes = wanted.filter_map(|wanted| wanted.strip_prefix('*'));
                suffixes.any(|suffix| suffix.starts_with('.') && name.ends_with(suffix))
            }
            _ => false,
        })
    }
}

//! Explains why a TLS connection to a server failed, and which setting to check.

use std::fmt::{self, Write};
use std::io;

use rustls::{
    AlertDescription as Alert, CertificateError, Error, InvalidMessage, PeerIncompatible,
};

/// The names of the relevant settings, which depend on where the connection was configured.
pub struct TlsSettingNames {
    /// Enables or disables verification. It is empty if there is no such setting, or several.
    pub verify: &'static str,
    /// The trusted authorities.
    pub authorities: &'static str,
    /// The client certificate.
    pub client: &'static str,
    /// The server's address.
    pub server: &'static str,
}

pub const SERVICE: TlsSettingNames = TlsSettingNames {
    verify: "'tls_verify' of the service",
    authorities: "'ca_certificates' of the service or 'lua_ssl_trusted_certificate' (to \
        'upstream_ca_cert' if that is set)",
    client: "'client_certificate' of the service",
    server: "'protocol' and 'port' of the service",
};

pub const HEALTH_CHECK: TlsSettingNames = TlsSettingNames {
    verify: "'healthchecks.active.https_verify_certificate'",
    authorities: SERVICE.authorities,
    client: "'client_certificate' of the service or the upstream",
    server: "'healthchecks.active.type' and the target's port",
};

pub const REDIS: TlsSettingNames = TlsSettingNames {
    verify: "'ssl_verify' in the plugin's 'redis'",
    authorities: "'lua_ssl_trusted_certificate'",
    client: "which Troop cannot show to Redis",
    server: "'ssl' and 'port' in the plugin's 'redis'",
};

/// For the servers that plugins and vaults call.
const PLUGIN: TlsSettingNames = TlsSettingNames {
    verify: "",
    authorities: "'lua_ssl_trusted_certificate'",
    client: "the plugin's client certificate, if it has that option",
    server: "the server's scheme and port",
};

/// A TLS error whose text is its [`sentence`].
#[derive(Debug)]
pub struct Explained {
    text: String,
    pub cause: io::Error,
}

impl fmt::Display for Explained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Explained {}

/// Explains the failed handshake of a plugin or a vault. The error keeps its kind.
pub fn for_plugin(cause: io::Error) -> io::Error {
    let text = sentence(&cause, &PLUGIN);
    io::Error::new(cause.kind(), Explained { text, cause })
}

/// An explanation for the log.
pub fn sentence(error: &io::Error, deciding: &TlsSettingNames) -> String {
    let Some(error) = error
        .get_ref()
        .and_then(|error| error.downcast_ref::<Error>())
    else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                format!(
                    "the server closed the connection during the TLS handshake: check {}",
                    deciding.server
                )
            }
            _ => error.to_string(),
        };
    };
    let TlsSettingNames {
        verify,
        authorities,
        client,
        server,
    } = deciding;
    match error {
        Error::InvalidCertificate(why) => {
            let mut text = certificate(why, authorities);
            if !verify.is_empty() {
                let _ = write!(text, " ({verify} turns verification on and off)");
            }
            text
        }
        Error::AlertReceived(Alert::CertificateRequired | Alert::NoCertificate) => {
            format!("the server requires a client certificate: set {client}")
        }
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::AccessDenied,
        ) => format!(
            "the server rejected the client certificate, or requires one: check {client} ({error})"
        ),
        Error::AlertReceived(Alert::UnrecognisedName) => {
            "the server has no certificate for the requested host name".to_owned()
        }
        Error::AlertReceived(
            Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::InsufficientSecurity,
        )
        | Error::PeerIncompatible(
            PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::NoCipherSuitesInCommon,
        ) => {
            format!(
                "the server rejected the handshake: it must support TLS 1.2 or 1.3 with ECDHE, and \
                    may require {client} ({error})"
            )
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            format!("the server does not support TLS on this port: check {server}")
        }
        Error::General(reason) => reason.clone(),
        error => error.to_string(),
    }
}

fn certificate(why: &CertificateError, authorities: &str) -> String {
    match why {
        CertificateError::UnknownIssuer => {
            format!(
                "the server's certificate is not signed by a trusted authority: add the \
                authority to {authorities}"
            )
        }
        CertificateError::BadSignature => {
            format!(
                "the server's certificate has an invalid signature: a trusted authority has the \
                 issuer's name but another key; check {authorities}"
            )
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the server's certificate, or its authority's, has expired: renew it".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the server's certificate is not valid yet: check the clocks of both machines"
                .to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("the server's certificate is for another host name: {why}")
        }
        CertificateError::Other(other)
            if matches!(
                other.0.downcast_ref::<webpki::Error>(),
                Some(webpki::Error::UnsupportedCertVersion)
            ) =>
        {
            "the server's certificate, or its authority's, has X.509 version 1, which cannot be \
                verified: issue it with version 3"
                .to_owned()
        }
        CertificateError::Other(other)
            if matches!(
                other.0.downcast_ref::<webpki::Error>(),
                Some(webpki::Error::CaUsedAsEndEntity)
            ) =>
        {
            "the server's certificate is that of an authority: issue one for the server with \
                CA:FALSE"
                .to_owned()
        }
        CertificateError::Other(other) => {
            format!("the server's certificate cannot be verified: {}", other.0)
        }
        why => format!("the server's certificate cannot be verified: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentence_for(error: Error) -> String {
        sentence(&io::Error::new(io::ErrorKind::InvalidData, error), &SERVICE)
    }

    #[test]
    fn errors_name_the_setting_that_decides() {
        let unknown = sentence_for(CertificateError::UnknownIssuer.into());
        assert!(
            unknown.contains("not signed by a trusted authority")
                && unknown.contains("'ca_certificates'"),
            "{unknown}"
        );
        assert!(
            unknown.contains("'lua_ssl_trusted_certificate'") && unknown.contains("'tls_verify'"),
            "{unknown}"
        );
        for (error, word) in [
            (CertificateError::BadSignature.into(), "invalid signature"),
            (CertificateError::Expired.into(), "has expired"),
            (
                Error::AlertReceived(Alert::CertificateRequired),
                "set 'client_certificate'",
            ),
            (
                Error::AlertReceived(Alert::HandshakeFailure),
                "TLS 1.2 or 1.3",
            ),
            (
                Error::InvalidMessage(InvalidMessage::InvalidContentType),
                "does not support TLS",
            ),
        ] {
            let text = sentence_for(error);
            assert!(text.contains(word), "{text}");
        }
    }
}

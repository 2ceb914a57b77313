//! Explains why a handshake has failed, to the operator of either side.

use std::io;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError};
use x509_parser::time::ASN1Time;

use super::trust::Trust;

pub(super) const NOT_A_FOLLOWER: &str = "the client is not a Troop follower; Kong's own data \
    planes can't connect to Troop, so run Troop on them too";

pub(super) const NOT_A_MEMBER: &str = "the server doesn't accept Troop's followers; it must be a \
    Troop, not Kong or Konnect, and a load balancer must pass TCP on without ending TLS";

/// Why a follower and a member have no connection.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// One side doesn't accept the other. That doesn't change until an operator acts.
    #[error("{0}")]
    Rejected(String),
    /// The connection has failed, as it does when a load balancer checks whether the port is open.
    #[error("the TLS handshake failed: {0}")]
    Connection(#[source] io::Error),
}

impl HandshakeError {
    /// Explains an error to the operator of a follower that has this trust.
    pub(super) fn on_follower(error: io::Error, trust: &Trust) -> Self {
        let why = match tls_error(&error) {
            None => return Self::Connection(error),
            Some(rustls::Error::InvalidCertificate(problem)) => match trust {
                Trust::PublicKey(_) => {
                    "the server doesn't know this follower's secret; check that \
                    the address is cluster_listen of a member that has it, and that no load \
                    balancer ends TLS"
                        .to_owned()
                }
                _ => format!("the control plane's certificate {}", describe(problem)),
            },
            Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol))
            | Some(rustls::Error::AlertReceived(AlertDescription::ProtocolVersion))
            | Some(rustls::Error::InvalidMessage(_)) => NOT_A_MEMBER.to_owned(),
            Some(rustls::Error::AlertReceived(alert)) => match trust {
                Trust::PublicKey(_) => "the member rejects this follower's credential; it must \
                    belong to a secret that the member has in the same setting, \
                    cluster_follower_secret or cluster_read_only_secret"
                    .to_owned(),
                _ => format!(
                    "the control plane rejects this node's cluster_cert: {}",
                    describe_alert(*alert)
                ),
            },
            Some(_) => return Self::Connection(error),
        };
        Self::Rejected(why)
    }

    /// Explains an error to the operator of a member that has this trust.
    pub(super) fn on_member(error: io::Error, trust: &Trust) -> Self {
        let why = match (tls_error(&error), trust) {
            (Some(rustls::Error::InvalidCertificate(_)), Trust::PublicKey(_)) => {
                "the follower's key doesn't belong to the secret that it names".to_owned()
            }
            (Some(rustls::Error::InvalidCertificate(problem)), _) => {
                format!("the data plane's certificate {}", describe(problem))
            }
            (Some(rustls::Error::NoCertificatesPresented), _) => {
                "the follower has presented no certificate".to_owned()
            }
            (Some(rustls::Error::AlertReceived(alert)), Trust::Certificate(_) | Trust::Pki(_)) => {
                let why = describe_alert(*alert);
                format!("the data plane rejects this node's cluster_cert: {why}")
            }
            _ => return Self::Connection(error),
        };
        Self::Rejected(why)
    }
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// What this node has found wrong with a certificate, as the end of a sentence about it.
fn describe(problem: &CertificateError) -> String {
    match problem {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired on {}", date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is only valid from {}; check the clock", date(*not_before))
        }
        CertificateError::ApplicationVerificationFailure => "differs from this node's \
            cluster_cert; with cluster_mtls = shared, all nodes need the same one, and a load \
            balancer must pass TCP on without ending TLS"
            .to_owned(),
        CertificateError::UnknownIssuer => "is not issued by cluster_ca_cert; if an intermediate \
            authority has issued it, add that one to cluster_ca_cert"
            .to_owned(),
        CertificateError::InvalidPurpose => "has the wrong extended key usage; a control plane \
            needs serverAuth, and a data plane clientAuth"
            .to_owned(),
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => format!(
            "is not for {}, but for [{}]; set cluster_server_name to one of its names",
            expected.to_str(),
            presented.join(", ").escape_debug()
        ),
        other => format!("is invalid: {other}"),
    }
}

/// What the other side has found wrong with this node's certificate. Only the alert is known.
fn describe_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
        AlertDescription::UnknownCA => "it is not issued by the other node's cluster_ca_cert",
        AlertDescription::UnsupportedCertificate => "it has the wrong extended key usage",
        AlertDescription::BadCertificate => "it doesn't have the name in cluster_server_name",
        AlertDescription::AccessDenied => {
            "the control plane needs role = control_plane, and with cluster_mtls = shared, all \
             nodes need the same certificate"
        }
        other => return format!("it has sent the TLS alert {other:?}"),
    };
    why.to_owned()
}

fn date(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    match ASN1Time::from_timestamp(seconds) {
        Ok(time) => time.to_datetime().date().to_string(),
        Err(_) => format!("second {seconds} since 1970"),
    }
}

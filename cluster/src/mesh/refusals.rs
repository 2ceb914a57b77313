//! Remembers which nodes don't accept this one.
//!
//! Only connections that this node opens count, and each address counts once. So nobody can close a
//! node by connecting to it.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError};
use tokio::time::Instant;

use crate::MAX_MEMBERS;
use crate::contact::{Refusal, RefusalCause};
use crate::id::NodeId;

/// How long a refusal counts if its address isn't tried again.
const REMEMBER_FOR: Duration = Duration::from_secs(15);
/// Maximum number of addresses to remember. A node can have one of each family.
const MAX_ADDRESSES: usize = 2 * MAX_MEMBERS;

/// The addresses at which the last attempt to connect was refused.
#[derive(Debug, Default)]
pub(super) struct Refusals(HashMap<SocketAddr, (NodeId, Refusal, Instant)>);

impl Refusals {
    pub fn add(&mut self, address: SocketAddr, node: NodeId, refusal: Refusal) {
        if self.0.len() < MAX_ADDRESSES || self.0.contains_key(&address) {
            self.0.insert(address, (node, refusal, Instant::now()));
        }
    }

    pub fn remove(&mut self, address: SocketAddr) {
        self.0.remove(&address);
    }

    pub fn current(&mut self) -> BTreeMap<NodeId, Refusal> {
        self.0.retain(|_, (_, _, at)| at.elapsed() < REMEMBER_FOR);
        let all = self.0.values();
        all.map(|(node, refusal, _)| (*node, *refusal)).collect()
    }
}

/// The TLS error that has ended a connection, if it was one.
pub(super) fn tls_cause(error: &dyn std::error::Error) -> Option<&rustls::Error> {
    let cause = error.source()?.downcast_ref::<std::io::Error>()?;
    cause.get_ref()?.downcast_ref()
}

/// Whether a TLS error means that this node isn't accepted. If the other node's certificate has
/// expired, that node is the one that is shut out.
pub(super) fn cause_of(error: &rustls::Error) -> Option<RefusalCause> {
    use rustls::Error::{AlertReceived, InvalidCertificate};

    match error {
        // Two authorities can have the same name, in which case the signature doesn't match.
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)
        | AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            Some(RefusalCause::Authority)
        }
        AlertReceived(AlertDescription::CertificateExpired) => Some(RefusalCause::Expired),
        _ => None,
    }
}

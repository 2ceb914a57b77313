//! Finds the listeners of a Gateway that can't share their port.
//!
//! The Gateway's own listeners win against those of ListenerSets, and older ListenerSets against
//! newer ones. But no ListenerSet takes what one of another namespace has at present. Between the
//! listeners of one object, Gateway API allows no winner.

use ahash::{AHashMap, AHashSet};
use troop_catalog::Catalog;
use troop_model::Listener;

use super::attached::ListenerProtocol;
use super::hostnames;
use super::listeners::GatewayListener;
use super::status::Objection;
use crate::Reason;
use crate::problem::Fault;

/// The protocols that one socket can serve together.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProtocolFamily {
    Http,
    Tls,
    Tcp,
    Udp,
}

/// What a listener wants for itself.
#[derive(Clone, Copy)]
struct Claim<'a> {
    /// The number, and whether it is for UDP.
    port: (u16, bool),
    family: ProtocolFamily,
    hostname: &'a str,
}

impl<'a> Claim<'a> {
    fn of(listener: &GatewayListener<'a>) -> Option<Self> {
        let family = match listener.protocol? {
            ListenerProtocol::Http => ProtocolFamily::Http,
            ListenerProtocol::Https
            | ListenerProtocol::TlsTerminate
            | ListenerProtocol::TlsPassthrough => ProtocolFamily::Tls,
            ListenerProtocol::Tcp => ProtocolFamily::Tcp,
            ListenerProtocol::Udp => ProtocolFamily::Udp,
        };
        Some(Self {
            port: (listener.spec.port, family == ProtocolFamily::Udp),
            family,
            hostname: listener.hostname(),
        })
    }
}

/// The claims on the ports of one Gateway.
#[derive(Default)]
pub struct PortClaims<'a>(AHashMap<(u16, bool), PortUse<'a>>);

#[derive(Default)]
struct PortUse<'a> {
    families: Vec<ProtocolFamily>,
    hostnames: AHashSet<&'a str>,
}

impl<'a> PortClaims<'a> {
    /// Marks the listeners of one object that are in conflict, and adds their claims.
    pub fn settle(&mut self, listeners: &mut [GatewayListener<'a>]) {
        let mut remaining = Vec::new();
        for (index, listener) in listeners.iter_mut().enumerate() {
            if let Some(claim) = Claim::of(listener).filter(|_| listener.conflict.is_none()) {
                listener.conflict = self.conflict_with(claim, &listener.field);
                if listener.conflict.is_none() {
                    remaining.push((index, claim));
                }
            }
        }

        for &(index, claim) in &remaining {
            let mut siblings = Self::default();
            for (_, other) in remaining.iter().filter(|(other, _)| *other != index) {
                siblings.add(*other);
            }
            listeners[index].conflict = siblings.conflict_with(claim, &listeners[index].field);
            self.add(claim);
        }
    }

    fn add(&mut self, claim: Claim<'a>) {
        let port = self.0.entry(claim.port).or_default();
        port.hostnames.insert(claim.hostname);
        if !port.families.contains(&claim.family) {
            port.families.push(claim.family);
        }
    }

    /// The message doesn't name the other listener, which may be another tenant's.
    fn conflict_with(&self, claim: Claim<'a>, field: &str) -> Option<Objection> {
        let port = self.0.get(&claim.port)?;
        let (reason, what) = if port.families != [claim.family] {
            ("ProtocolConflict", "an incompatible protocol")
        } else if !port.hostnames.contains(claim.hostname) {
            return None;
        } else if matches!(claim.family, ProtocolFamily::Tcp | ProtocolFamily::Udp) {
            ("ProtocolConflict", "the same protocol")
        } else {
            ("HostnameConflict", "the same host name")
        };

        let message = format!("another listener on port {} has {what}", claim.port.0);
        let fault = Fault::new(field, Reason::Conflict, message);
        Some(Objection::new(reason, fault))
    }
}

/// Marks the listeners of a Gateway's ListenerSets that want what another namespace holds.
pub fn protect_holders<'l, 'a: 'l>(
    listeners: impl Iterator<Item = &'l mut GatewayListener<'a>>,
    present: &Catalog,
) {
    let (holders, newcomers): (Vec<_>, Vec<_>) = listeners.partition(|listener| {
        let row = present.get("listeners", &listener.id);
        row.and_then(|row| row.typed::<Listener>())
            .is_some_and(|row| {
                row.external_port == Some(listener.spec.port)
                    && row.hostname.as_deref().unwrap_or_default() == listener.hostname()
                    && listener
                        .protocol
                        .is_some_and(|protocol| protocol.name() == row.protocol)
            })
    });

    for newcomer in newcomers {
        let mut held = PortClaims::default();
        for holder in &holders {
            if holder.owner.id.namespace != newcomer.owner.id.namespace
                && let Some(claim) = Claim::of(holder)
            {
                held.add(claim);
            }
        }
        let claim = Claim::of(newcomer);
        newcomer.conflict = claim.and_then(|claim| held.conflict_with(claim, &newcomer.field));
    }
}

/// Marks the HTTPS listeners that have a host in common with another one on their port.
pub fn mark_overlaps<'l, 'a: 'l>(listeners: impl Iterator<Item = &'l mut GatewayListener<'a>>) {
    let https = listeners.filter(|listener| {
        listener.protocol == Some(ListenerProtocol::Https) && listener.conflict.is_none()
    });
    let mut https = Vec::from_iter(https);
    let indexes = https.iter().enumerate();
    let indexes =
        AHashMap::from_iter(indexes.map(|(index, listener)| {
            ((listener.spec.port, listener.hostname().to_owned()), index)
        }));

    for ((port, hostname), &index) in &indexes {
        for wider in hostnames::wider_than(hostname) {
            if let Some(&other) = indexes.get(&(*port, wider)) {
                https[index].overlaps = true;
                https[other].overlaps = true;
            }
        }
    }
}

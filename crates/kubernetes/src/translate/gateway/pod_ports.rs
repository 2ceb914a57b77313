//! Gives each port of a Gateway a port of the pods, which no other Gateway has.
//!
//! The rows of listeners and the Gateways' Services record this, so a new leader finds the same
//! ports.

use std::ops::RangeInclusive;

use ahash::{AHashMap, AHashSet};
use troop_catalog::Catalog;
use troop_model::Listener;

use super::wanted::WantedPort;
use crate::translate::rows::row_id;
use crate::{ObjectRef, owner_of};

pub struct PodPorts {
    /// The ports that the existing Service of each Gateway has.
    published: AHashMap<ObjectRef, Vec<WantedPort>>,
    range: RangeInclusive<u16>,
    /// The pod port of each Gateway's port, which is for UDP or for TCP.
    assigned: AHashMap<(ObjectRef, u16, bool), u16>,
    /// Includes the ports that this translation gives up, as Services still lead to them.
    taken: AHashSet<u16>,
}

impl PodPorts {
    pub fn new(
        range: RangeInclusive<u16>,
        present: &Catalog,
        service_ports: &[(ObjectRef, WantedPort)],
    ) -> Self {
        let (mut assigned, mut taken) = (AHashMap::new(), AHashSet::new());
        let mut owners = AHashMap::new();

        for row in present.rows("listeners") {
            let Some(listener) = row.typed::<Listener>() else {
                continue;
            };
            taken.insert(listener.port);
            let (Some(gateway), Some(port)) = (owner_of(row), listener.external_port) else {
                continue;
            };

            // Two leaders on the sides of a partition may have given one port to two Gateways.
            let key = (gateway, port, listener.protocol == "udp");
            let owner = owners.entry(listener.port).or_insert_with(|| key.clone());
            if *owner == key && range.contains(&listener.port) {
                assigned.insert(key, listener.port);
            }
        }

        // A Service can outlast the rows of its Gateway, and its clients must not reach another.
        let mut published: AHashMap<ObjectRef, Vec<WantedPort>> = AHashMap::new();
        for (gateway, port) in service_ports {
            published.entry(gateway.clone()).or_default().push(*port);
            if taken.insert(port.pod_port) && range.contains(&port.pod_port) {
                let key = (gateway.clone(), port.port, port.is_udp);
                assigned.entry(key).or_insert(port.pod_port);
            }
        }
        Self {
            published,
            range,
            assigned,
            taken,
        }
    }

    /// The ports of a Gateway's existing Service, unless they lead to a port that isn't its own.
    pub fn published_ports(&self, gateway: &ObjectRef) -> impl Iterator<Item = WantedPort> {
        let published = self.published.get(gateway).into_iter().flatten();
        published.copied().filter(move |port| {
            self.assigned
                .get(&(gateway.clone(), port.port, port.is_udp))
                == Some(&port.pod_port)
        })
    }

    /// Returns `None` if all ports are taken.
    pub fn port_for(&mut self, gateway: &ObjectRef, port: u16, is_udp: bool) -> Option<u16> {
        let key = (gateway.clone(), port, is_udp);
        if let Some(&pod_port) = self.assigned.get(&key) {
            return Some(pod_port);
        }

        // The search starts at a hash. So a port that was just given up is unlikely to be chosen
        // while nodes of the cluster may still forward to it.
        let hash = row_id(gateway, &format!("port/{port}/{is_udp}"))
            .as_fields()
            .0;
        let start = (hash as usize).checked_rem(self.range.len())?;
        let mut candidates = self.range.clone().skip(start).chain(self.range.clone());
        let pod_port = candidates.find(|candidate| !self.taken.contains(candidate))?;

        tracing::debug!(%gateway, port, is_udp, pod_port, "assigned a port of the pods");
        self.taken.insert(pod_port);
        self.assigned.insert(key, pod_port);
        Some(pod_port)
    }
}

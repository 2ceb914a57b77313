//! The records that the DNS of a Kubernetes cluster has for its Services.
//!
//! Asked for the SRV records of a Service's name, CoreDNS returns one for each of its ports. Unlike
//! other SRV records, these aren't instances of one server: one may be the application, and another
//! its administration.

use std::net::IpAddr;

use super::dns::{DnsRecord, DnsRecordType, ResolvedName};

impl ResolvedName {
    /// Whether the records are those of a Service, or of an alias of one.
    pub(super) fn is_of_service(&self) -> bool {
        let asked = self.query.iter().map(|query| query.full_name.as_str());
        let targets = self.records.iter().flat_map(|each| each.target.as_deref());
        let mut labels = asked
            .chain(targets)
            .flat_map(|name| name.split('.').skip(2));
        labels.any(|label| label == "svc")
    }

    /// Replaces SRV records that list several ports of a Kubernetes Service with their addresses.
    /// Requests then go to the port that was configured.
    pub fn without_mixed_ports(self) -> Self {
        // The records are sorted by their targets.
        let mut neighbours = self.records.windows(2);
        let is_mixed =
            neighbours.any(|two| two[0].target == two[1].target && two[0].port != two[1].port);
        if !is_mixed || !self.is_of_service() {
            return self;
        }

        let name = self.query.as_ref().map(|query| &*query.name);
        tracing::debug!(name, "ignoring SRV records for several ports of a Service");
        let mut addresses = self.only_addresses();
        addresses.query = self.query;
        addresses
    }

    /// The same addresses, each of them once, and without a port.
    pub(super) fn only_addresses(&self) -> Self {
        let all = self.records.iter().flat_map(|record| &record.addresses);
        let mut ips = Vec::from_iter(all.copied());
        ips.sort_unstable();
        ips.dedup();

        let kind = match ips.first() {
            Some(IpAddr::V6(_)) => DnsRecordType::Aaaa,
            _ => DnsRecordType::A,
        };
        let records = ips.into_iter().map(DnsRecord::from).collect();
        Self::new(kind, records, self.expires, self.transient)
    }
}

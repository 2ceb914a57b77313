//! Mistakes in the reserved tags of a catalog's rows, and the traffic that they close.

use std::sync::Arc;

use troop_catalog::{Catalog, Row};
use troop_model::Service;
use troop_model::reserved_tags::{self, TagMistake};
use troop_plugin::entities::ENTITIES;

use crate::upstream_names::UpstreamNames;

pub fn of_row(row: &Row) -> Vec<TagMistake> {
    if !reserved_tags::may_occur_in(row.text()) {
        return Vec::new();
    }
    reserved_tags::mistakes(row.schema.name, &row.object().into())
}

/// The mistakes in all entities.
pub fn of_catalog(catalog: &Catalog) -> Vec<(&Arc<Row>, TagMistake)> {
    let mut found = Vec::new();
    for row in ENTITIES.iter().flat_map(|entity| catalog.rows(entity.name)) {
        found.extend(of_row(row).into_iter().map(|mistake| (row, mistake)));
    }
    found
}

/// A sentence that names the entity, its mistake and what to do.
pub fn describe(row: &Row, mistake: &TagMistake) -> String {
    let name = row.display_name().unwrap_or_else(|| row.id.to_string());
    format!("{} '{name}' {mistake}", row.schema.singular())
}

/// Logs the mistakes in the rows that are new or have changed.
pub(crate) fn log_changed(last: &Catalog, catalog: &Catalog) {
    for entity in ENTITIES.iter() {
        let changes = catalog.changes(last, entity.name).into_iter();
        for row in changes.filter_map(|(_, row)| row) {
            for mistake in of_row(row) {
                let problem = describe(row, &mistake);
                tracing::warn!(id = %row.id, problem, "invalid tag");
            }
        }
    }
}

/// Whether a row has a tag that was meant to identify the service's TLS server, and nothing takes
/// its place. The traffic of that row must then not reach the server. Logs the tag if so.
pub(crate) fn closes(row: &Row, service: &Service) -> bool {
    if !service.uses_tls() {
        return false;
    }

    // A misplaced tag does no harm if the service has it too, as when a tool tags all entities.
    let is_copy = |mistake: &TagMistake| {
        let mut own = service.tags.iter().flat_map(|tags| tags.iter());
        row.schema.name != "services" && own.any(|tag| **tag == *mistake.tag())
    };
    let mut mistakes = of_row(row).into_iter();
    let Some(mistake) = mistakes.find(|each| each.is_unread_tls_tag() && !is_copy(each)) else {
        return false;
    };

    // The certificate is verified then, and a further name could only allow more servers.
    if UpstreamNames::of(service).has_alternatives() {
        return false;
    }

    tracing::error!(entity = row.schema.name, id = %row.id, tag = mistake.tag(),
        service = %service.id, "traffic to a service is rejected until a tag for TLS is corrected");
    true
}

/// Whether the service itself, its upstream or one of the targets [`closes`] it.
pub(crate) fn is_service_closed(service: &Service, catalog: &Catalog) -> bool {
    if !service.uses_tls() {
        return false;
    }

    let mut rows = Vec::from_iter(catalog.get("services", &service.id));
    if let Some(upstream) = catalog.find("upstreams", "name", &service.host) {
        rows.push(upstream);
        rows.extend(catalog.children("targets", "upstream", upstream.id));
    }
    rows.into_iter().any(|row| closes(row, service))
}

/// Whether a change of upstreams or targets may have closed or opened services.
pub(crate) fn differ_in_upstreams(last: &Catalog, catalog: &Catalog) -> bool {
    for entity in ["upstreams", "targets"] {
        for (id, row) in catalog.changes(last, entity) {
            let mut versions = row.into_iter().chain(last.get(entity, &id));
            if versions.any(|row| of_row(row).iter().any(TagMistake::is_unread_tls_tag)) {
                return true;
            }
        }
    }
    false
}

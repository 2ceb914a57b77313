//! Which fields the reason of a failure points to.

use schema::EntityType;

use crate::catalog::history::ChangedRow;
use crate::model::{Service, Target};

/// The fields of a service that say where and how it is contacted. Targets count as its host.
const CONNECTION: &[&str] = &[
    "host",
    "port",
    "protocol",
    "tls_verify",
    "tls_verify_depth",
    "tls_sans",
    "ca_certificates",
    "client_certificate",
];
/// A part of a reason, and the fields of a service that can cause it.
const FIELDS: [(&str, &[&str]); 9] = [
    ("(read_timeout)", &["read_timeout"]),
    ("(write_timeout)", &["write_timeout"]),
    ("(connect_timeout)", &["connect_timeout", "host", "port"]),
    ("connect: ", CONNECTION),
    ("TLS: ", CONNECTION),
    ("connection closed", CONNECTION),
    ("malformed response", CONNECTION),
    ("name resolution failed", &["host"]),
    ("no healthy target", &["host"]),
];

/// The fields that most of these reasons point to. Can be empty.
pub fn fields(reasons: &[String]) -> &'static [&'static str] {
    let found = FIELDS.into_iter().find(|(part, _)| {
        let matching = reasons.iter().filter(|reason| reason.contains(*part));
        matching.count() * 2 > reasons.len()
    });
    found.map(|(_, fields)| fields).unwrap_or_default()
}

/// Whether one of these fields of a service has changed.
pub fn is_changed(fields: &[&str], row: &ChangedRow) -> bool {
    if row.entity.name == Target::entity().name {
        return fields.contains(&"host");
    }
    let (Some(before), Some(after)) = (&row.before, &row.after) else {
        return false;
    };
    let differs = |field: &&str| before.object().get(*field) != after.object().get(*field);
    row.entity.name == Service::entity().name && fields.iter().any(differs)
}

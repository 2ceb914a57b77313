//! Tags that connect rows with objects. They differ from the tags of Kong's own controller, so that
//! neither controller takes the other's rows for its own.

use troop_catalog::Row;

use crate::{Kind, ObjectRef};

/// Starts the tag that names the object behind a row: `troop:owner=Ingress:shop:web`.
pub const OWNER_TAG: &str = "troop:owner=";

/// Starts the tag of a target whose addresses come from the EndpointSlices of a Service. The name
/// of the Service's port follows, which may be empty.
pub const ENDPOINTS_TAG: &str = "troop:endpoints=";

pub(crate) fn owner_tag(owner: &ObjectRef) -> String {
    let kind = owner.kind.name();
    format!("{OWNER_TAG}{kind}:{}:{}", owner.namespace, owner.name)
}

/// The object that a row was made from. `None` for rows from the Admin API or a file.
pub fn owner_of(row: &Row) -> Option<ObjectRef> {
    if !row.text().contains(OWNER_TAG) {
        return None;
    }

    let fields = row.indexed();
    let mut tags = fields.get("tags")?.as_array()?.iter();
    let owner = tags.find_map(|tag| tag.as_str()?.strip_prefix(OWNER_TAG))?;
    let (kind, rest) = owner.split_once(':')?;
    let (namespace, name) = rest.split_once(':')?;
    let kind = Kind::ALL.iter().find(|known| known.name() == kind)?;
    Some(ObjectRef::new(*kind, namespace, name))
}

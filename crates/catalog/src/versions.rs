//! Rows that an earlier or later version has stored. See `docs/internals/formats.md`.

use std::fmt;
use std::sync::Arc;

use schema::{Object, stored};
use troop_plugin::entities::built_in_config;

use super::{Catalog, Row};

/// The end of the names of tables, migrations and kinds of cluster records that older versions can
/// ignore.
pub const ADDITIVE: &str = "_additive";

/// Describes a row of an entity that this version doesn't have.
pub fn unknown_entity(entity: &str, id: impl fmt::Display) -> String {
    format!("{entity} {id}: unknown kind of entity")
}

impl Row {
    /// The row with the defaults of the fields that were added since it was stored. The store keeps
    /// its text, so that the version that wrote it can still read it.
    pub fn completed(self) -> Self {
        let Ok(body) = serde_json::from_str::<Object>(self.text()) else {
            return self;
        };
        let config = built_in_config(self.schema, &body);
        let Some(body) = stored::completed(self.schema.record, config, body) else {
            return self;
        };
        let completed = Self::new(self.schema, self.id, &body).expiring(self.expires());
        if completed.is_valid() {
            completed
        } else {
            self
        }
    }

    /// Names the fields with a value that this version doesn't have, if there are any.
    pub fn unknown_fields(&self) -> Option<String> {
        let body: Object = serde_json::from_str(self.text()).ok()?;
        let config = built_in_config(self.schema, &body);
        let unknown = stored::unknown_fields(self.schema.record, config, body);
        (!unknown.is_empty()).then(|| format!("unknown field {}", unknown.join(", ")))
    }

    /// Why no request may be served with this row: an unknown field may restrict any of them.
    /// Plugins don't count, as they reject the requests that they apply to.
    pub fn unsupported(&self) -> Option<String> {
        if self.schema.name == "plugins" {
            return None;
        }
        let unknown = self.unknown_fields()?;
        Some(format!("{} {}: {unknown}", self.schema.name, self.id))
    }
}

impl Catalog {
    /// Something that other nodes have stored and that needs a later version. While there is any,
    /// the node rejects all requests.
    pub fn unsupported(&self) -> Option<&str> {
        self.unsupported.as_deref()
    }

    /// Sets [`Self::unsupported`].
    pub fn with_unsupported(mut self, what: Option<&str>) -> Self {
        self.unsupported = what.map(Arc::from);
        self
    }
}

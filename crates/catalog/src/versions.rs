//! Rows that an earlier or later version has stored. See `docs/internals/formats.md`.

use std::sync::Arc;

use schema::{Object, stored};
use troop_plugin::entities::built_in_config;

use super::{Catalog, Row};

/// The end of the names of tables, migrations and kinds of cluster records that older versions can
/// ignore.
pub const ADDITIVE: &str = "_additive";

/// What version 0.3.0 can't run, each with its entity, the JSON pointer of a field, and its value.
/// Later versions can be asked about a change, so this list ends with 0.4.0.
const ADDED_IN_0_4: [(&str, &str, &str); 1] = [("rbac_role_entities", "/entity_type", "team_tag")];

/// Describes a row of an entity that this version doesn't have.
pub fn unknown_entity(entity: &str, id: impl std::fmt::Display) -> String {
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

    /// Names what this row uses that nodes of version 0.3.0 lack, if anything.
    #[doc(hidden)]
    pub fn added_in_0_4(&self) -> Option<String> {
        let mut additions = ADDED_IN_0_4.iter();
        let (entity, field, value) = additions.find(|(entity, field, value)| {
            let found = || {
                serde_json::Value::Object(self.object())
                    .pointer(field)
                    .cloned()
            };
            *entity == self.schema.name && found().is_some_and(|found| found == *value)
        })?;
        Some(format!("{entity} with {} = {value}", &field[1..]))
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

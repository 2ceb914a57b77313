//! The catalog, as plugins see it.
use std::any::Any;
use std::sync::Arc;

use troop_plugin::{ConfigView, SecretError};
use uuid::Uuid;

use crate::Catalog;
use crate::vault::{Vaults, process_variable};

impl ConfigView for Catalog {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn find_any(
        &self,
        entity: &'static str,
        field: &'static str,
        value: &str,
    ) -> Option<Arc<dyn Any + Send + Sync>> {
        self.find(entity, field, value)?.typed_any()
    }

    fn find_expired_key(&self, entity: &'static str, key: &str) -> Option<(Uuid, u64)> {
        let row = self.table(entity)?.find_expired_key(key)?;
        let (_, consumer) = row.parents().into_iter().next()?;
        Some((consumer, row.expires()?))
    }

    fn get_any(&self, entity: &'static str, id: Uuid) -> Option<Arc<dyn Any + Send + Sync>> {
        self.get(entity, &id)?.typed_any()
    }

    fn children_any(
        &self,
        entity: &'static str,
        field: &'static str,
        parent: Uuid,
    ) -> Vec<Arc<dyn Any + Send + Sync>> {
        // most configurations have no groups, but each authenticated request asks
        let Some(table) = self.table(entity).filter(|table| !table.rows.is_empty()) else {
            return Vec::new();
        };
        table
            .children(field, parent, Uuid::nil())
            .filter_map(|row| row.typed_any())
            .collect()
    }

    fn all_any(&self, entity: &'static str) -> Vec<Arc<dyn Any + Send + Sync>> {
        self.rows(entity)
            .filter_map(|row| row.typed_any())
            .collect()
    }

    fn find_compound_any(
        &self,
        entity: &'static str,
        key: &schema::Object,
    ) -> Option<Arc<dyn Any + Send + Sync>> {
        self.find_compound(entity, key)?.typed_any()
    }

    fn stored(&self, entity: &'static str, id: Uuid) -> Option<schema::Object> {
        Some(self.get(entity, &id)?.object())
    }

    fn logged(&self, entity: &'static str, id: Uuid) -> Option<&serde_json::value::RawValue> {
        Some(self.get(entity, &id)?.logged())
    }

    fn secret(&self, reference: &str) -> Result<String, SecretError> {
        let vaults = Vaults::of(self, &process_variable);
        let value = vaults.resolve(reference);
        value.map_err(|error| match vaults.is_unavailable(reference) {
            true => SecretError::Unavailable(error.to_string()),
            false => SecretError::Absent(error.to_string()),
        })
    }
}

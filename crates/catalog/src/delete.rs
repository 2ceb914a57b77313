//! Deletes rows, including dependent ones.

use std::collections::HashSet;

use schema::{EntitySchema, FieldKind, OnDelete, Value};
use troop_plugin::entities::ENTITIES;
use uuid::Uuid;

use super::plan::CatalogDraft;
use super::{Catalog, WriteError};

impl CatalogDraft<'_> {
    /// Deletes a row and everything that depends on it. Fails if another row still references it.
    pub fn delete(&mut self, entity: &'static EntitySchema, id: Uuid) -> Result<(), WriteError> {
        check_lists(&self.catalog, entity, id)?;
        let mut doomed = vec![(entity, id)];
        let mut names = HashSet::from([(entity.name, id)]);
        let mut at = 0;
        while let Some(&(parent, id)) = doomed.get(at) {
            at += 1;
            for (child, field, _) in
                children(parent).filter(|(.., on_delete)| *on_delete == OnDelete::Cascade)
            {
                // includes expired rows, which would otherwise be left without their parent
                for row in self
                    .catalog
                    .children_including_expired(child.name, field, id)
                {
                    if names.insert((child.name, row.id)) {
                        doomed.push((child, row.id));
                    }
                }
            }
        }
        for &(parent, id) in &doomed {
            for (child, field, _) in
                children(parent).filter(|(.., on_delete)| *on_delete == OnDelete::Restrict)
            {
                if self
                    .catalog
                    .children(child.name, field, id)
                    .any(|row| !names.contains(&(child.name, row.id)))
                {
                    return Err(WriteError::still_referenced(child.name, parent.name));
                }
            }
        }
        doomed
            .into_iter()
            .rev()
            .for_each(|(entity, id)| self.remove(entity, id));
        Ok(())
    }
}

/// The foreign keys that reference an entity: child, field, and what happens on deletion.
pub(super) fn children(
    parent: &EntitySchema,
) -> impl Iterator<Item = (&'static EntitySchema, &'static str, OnDelete)> {
    ENTITIES.iter().flat_map(move |child| {
        child
            .record
            .fields
            .iter()
            .filter_map(move |field| match &field.kind {
                // SNIs are deleted with their certificate, although their schema says otherwise
                FieldKind::Foreign { to, .. } if *to == parent.name && child.name == "snis" => {
                    Some((*child, field.name, OnDelete::Cascade))
                }
                FieldKind::Foreign { to, on_delete } if *to == parent.name => {
                    Some((*child, field.name, *on_delete))
                }
                _ => None,
            })
    })
}

/// Checks whether a certificate or a CA certificate is used. Services, plugins and listeners
/// reference them in lists instead of foreign keys.
pub(super) fn check_lists(
    catalog: &Catalog,
    entity: &EntitySchema,
    id: Uuid,
) -> Result<(), WriteError> {
    let (noun, users): (&str, &[&'static str]) = match entity.name {
        "ca_certificates" => ("ca certificate", &["services", "plugins", "listeners"]),
        "certificates" => ("certificate", &["listeners"]),
        _ => return Ok(()),
    };

    let text = id.to_string();
    for &other in users {
        for row in catalog.rows(other).filter(|row| row.text().contains(&text)) {
            let body = row.object();
            let config = body.get("config").and_then(Value::as_object);
            let lists = [
                body.get(entity.name),
                config.and_then(|config| config.get(entity.name)),
            ];
            let mut named = lists
                .into_iter()
                .flatten()
                .filter_map(Value::as_array)
                .flatten();
            if named.any(|authority| authority.as_str() == Some(&text)) {
                return Err(WriteError::listed_by(noun, id, other, row.id));
            }
        }
    }
    Ok(())
}

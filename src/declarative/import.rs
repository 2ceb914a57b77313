//! What it means to import a document: its entities are added, or replace those with their IDs.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schema::Value;
use uuid::Uuid;

use super::present::label_in_file;
use super::{Document, located};
use crate::catalog::{Catalog, Change, Row};

/// Their hashes are only valid for the ID of their consumer.
const PASSWORDS: &str = "basicauth_credentials";

/// The change that imports a document, and notes for the user, such as which entities it replaces
/// although the IDs differ. Only an export may do that. `text` is that of the document.
pub fn change(
    present: &Catalog,
    document: Document,
    text: &str,
) -> Result<(Change, Vec<String>), String> {
    let conflicts = conflicts(present, &document, text);
    let kept = kept_routes(present, &document.rows);
    if document.is_export {
        must_not_merge_consumers(present, &document.rows)?;
        let notes = [conflicts, kept, restored_tokens(present, &document.rows)].concat();
        Ok((Change::Restore(document.rows), notes))
    } else if conflicts.is_empty() {
        Ok((Change::Import(document.rows), kept))
    } else {
        Err(format!(
            "{}\nTo replace an entity, give it the ID from the store in the file, or use \
             'troop config sync', which also deletes what isn't in the file",
            conflicts.join("\n")
        ))
    }
}

/// Fails if a consumer would replace one with another username, and get its credentials.
fn must_not_merge_consumers(present: &Catalog, rows: &[Arc<Row>]) -> Result<(), String> {
    let consumers = || rows.iter().filter(|row| row.schema.name == "consumers");
    let imported: HashSet<Uuid> = consumers().map(|row| row.id).collect();
    let merged = Vec::from_iter(consumers().filter_map(|row| {
        let body = row.object();
        let other = present.find("consumers", "custom_id", body.get("custom_id")?.as_str()?)?;
        let name = other.object().remove("username").filter(Value::is_string)?;
        (!imported.contains(&other.id) && body.get("username") != Some(&name)).then(|| {
            let (own, other) = (label_in_file(row, present), label_in_file(other, present));
            format!("{own} has the same custom_id as {other} in the store")
        })
    }));
    match merged.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "{}\nChange or delete one of the two",
            merged.join("\n")
        )),
    }
}

/// Warns about Admin API users whose token changes, as the one in a backup may have been revoked.
fn restored_tokens(present: &Catalog, rows: &[Arc<Row>]) -> Vec<String> {
    let users = rows
        .iter()
        .filter(|row| !present.users_with_other_token(row).is_empty());
    let names = users.map(|user| label_in_file(user, present));
    Vec::from_iter(names.map(|user| {
        format!(
            "warning: {user} gets the token and roles from the file; replace the token if \
             it was revoked"
        )
    }))
}

/// Warns about unnamed routes that stay beside a new route of their service. They may be earlier
/// versions of it, and take its requests.
fn kept_routes(present: &Catalog, rows: &[Arc<Row>]) -> Vec<String> {
    let routes = || rows.iter().filter(|row| row.schema.name == "routes");
    let imported: HashSet<Uuid> = routes().map(|route| route.id).collect();
    let new = routes().filter(|route| present.get("routes", &route.id).is_none());
    let services: HashSet<_> = new.map(|route| route.parents()).collect();
    let kept = present.rows("routes").filter(|route| {
        !imported.contains(&route.id)
            && route.name().is_none()
            && services.contains(&route.parents())
    });
    kept.map(|route| {
        format!(
            "warning: the {} isn't in the file and stays in effect; if the file has a new version \
             of it, delete /routes/{}",
            label_in_file(route, present),
            route.id
        )
    })
    .collect()
}

/// Entities of a document that the store has under another ID. Those of an export replace them.
fn conflicts(present: &Catalog, document: &Document, text: &str) -> Vec<String> {
    let rows = &document.rows;
    let imported: HashSet<(&str, Uuid)> =
        rows.iter().map(|row| (row.schema.name, row.id)).collect();
    let replaced: HashSet<Uuid> = rows
        .iter()
        .filter(|row| row.schema.name == PASSWORDS)
        .map(|row| present.conflicting(row).map_or(row.id, |other| other.id))
        .collect();
    let (mut conflicts, mut counted) = (Vec::new(), HashMap::<&str, usize>::new());
    for row in rows {
        let nth = counted.entry(row.schema.name).or_default();
        if let Some(other) = present
            .conflicting(row)
            .filter(|other| !imported.contains(&(other.schema.name, other.id)))
        {
            let id = other.id;
            if !document.is_export {
                let message = format!("the store already has it with the ID {id}");
                conflicts.push((row.schema.name, *nth, message));
            } else if row.schema.admin_api {
                // the IDs of others, such as a group's members, are unknown to everyone
                let mut message = format!("replaces the one with the ID {id}");
                let mut passwords = present.children(PASSWORDS, "consumer", id);
                if passwords.any(|own| !replaced.contains(&own.id)) {
                    message.push_str("; set its newer basic-auth passwords again");
                }
                conflicts.push((row.schema.name, *nth, message));
            }
        }
        *nth += 1;
    }
    if conflicts.is_empty() {
        Vec::new()
    } else {
        located(text, conflicts)
    }
}

/// A warning for each hash of a password that these rows move to another consumer.
pub fn moved_passwords(present: &Catalog, rows: &[Arc<Row>]) -> Vec<String> {
    let passwords = rows.iter().filter(|row| row.schema.name == PASSWORDS);
    let moved = passwords.filter_map(|row| {
        let new = row.object();
        let name = new.get("username")?.as_str()?;
        let old = present.find(PASSWORDS, "username", name)?.object();
        let is_same = |field| old.get(field) == new.get(field);
        (is_same("password") && !is_same("consumer")).then(|| {
            format!(
                "the password of '{name}' stops working, as its hash depends on the consumer's \
                 ID; keep that ID, or set the password again"
            )
        })
    });
    moved.collect()
}

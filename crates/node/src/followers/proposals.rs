//! On a follower: checks the changes that its member proposes, as a member checks its own.

use std::collections::BTreeSet;
use std::sync::Arc;

use troop_actors::catalog::CatalogHandle;
use troop_authority::{ChangeOrigin, ChangeSource};
use troop_catalog::history::ChangedRow;
use troop_catalog::vault::{Vaults, process_variable};
use troop_catalog::{Catalog, Change, Edit};
use troop_followers::{MemberLink, proposals};

pub fn serve(link: &Arc<MemberLink>, configuration: &CatalogHandle) {
    let configuration = configuration.clone();
    proposals::serve(link, move |edits| check(configuration.clone(), edits));
}

async fn check(configuration: CatalogHandle, edits: Vec<Edit>) -> Result<(), String> {
    let rows = edits.iter().map(|edit| ChangedRow {
        entity: edit.entity(),
        id: edit.id(),
        before: None,
        after: match edit {
            Edit::Put(row) => Some(Arc::clone(row)),
            Edit::Remove(..) => None,
        },
        missed: false,
    });
    let change = Change::Exact {
        rows: rows.collect(),
        force: true,
        planned: None,
    };

    // A conflict with another entity is for the member to judge, as it knows the whole change.
    let origin = ChangeOrigin::new(ChangeSource::AdminApi, None);
    let error = match configuration.check(change, &origin).await {
        Err(error) if error.status() == 400 && !error.is_missing_entity() => error,
        _ => return Ok(()),
    };

    let unresolved = unresolved(&configuration.catalog().edited(&edits), &edits);
    if unresolved.is_empty() {
        // The hint names the plugin.
        let hints = error.hints.into_iter().map(|(_, hint)| hint);
        let texts: Vec<String> = hints.chain([error.message]).collect();
        return Err(texts.join(": "));
    }
    Err(format!("cannot resolve {}", unresolved.join("; ")))
}

/// Describes each reference in these edits that has no value on this node.
fn unresolved(catalog: &Catalog, edits: &[Edit]) -> Vec<String> {
    let mut references = BTreeSet::new();
    for edit in edits {
        let Edit::Put(row) = edit else { continue };
        for (start, _) in row.text().match_indices("{vault://") {
            references.extend(row.text()[start..].split_inclusive('}').next());
        }
    }

    let vaults = Vaults::of(catalog, &process_variable);
    let described = references.into_iter().filter_map(|reference| {
        let error = vaults.resolve(reference).err()?;
        Some(format!("{reference}: {error}"))
    });
    described.collect()
}

//! Finds the routes that a revert restores without a restriction that they had, such as the `acl`
//! of their service.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use uuid::Uuid;

use super::read;
use crate::admin::context::AdminContext;
use crate::admin::response::AdminResponse;
use crate::catalog::history::{ChangeHistory, ChangedRow, HistoryFilter};
use crate::catalog::{Catalog, Row, WriteError};
use crate::snapshot::access_change::lost_restrictions;

/// A sync can delete plugins this long before their routes, in milliseconds.
const LEAD: u64 = 60_000;
/// How many of the last changes of plugins are read.
const MAX_CHANGES: usize = 5_000;

/// Labels such as `bill without acl`. `draft` has the configuration with the reverted `rows`.
pub async fn routes(
    draft: &AdminContext,
    rows: &[ChangedRow],
) -> Result<BTreeSet<String>, AdminResponse> {
    let restored = rows
        .iter()
        .filter(|row| row.entity.name == "routes" && row.before.is_none());
    let restored = Vec::from_iter(restored.filter_map(|row| row.after.clone()));
    let Some(first) = restored.first().map(|route| route.id) else {
        return Ok(BTreeSet::new());
    };
    let catalog = draft.catalog.load_full();
    let labels = read(draft, move |history| {
        let former = former_plugins(history, &catalog, first)?;
        let lost = lost_restrictions(&restored, &former, &catalog).into_iter();
        let labels = lost.map(|lost| {
            let route = lost.route;
            let name = route.display_name().unwrap_or_else(|| route.id.to_string());
            let how = if lost.is_replaced {
                "with a different"
            } else {
                "without"
            };
            format!("{name} {how} {}", lost.plugin)
        });
        Ok(labels.collect())
    });
    labels.await
}

/// The plugins as they were before a route was deleted. Those that changed first come last.
fn former_plugins(
    history: &dyn ChangeHistory,
    catalog: &Catalog,
    route: Uuid,
) -> Result<Vec<Arc<Row>>, WriteError> {
    let of_route = HistoryFilter {
        row: Some(route),
        ..HistoryFilter::default()
    };
    let Some(deletion) = history.page(&of_route, None, 1)?.changes.pop() else {
        return Ok(Vec::new());
    };
    let of_plugins = HistoryFilter {
        entity: Some("plugins"),
        from: deletion.position.0.saturating_sub(LEAD),
        ..HistoryFilter::default()
    };
    let mut versions = HashMap::new();
    for change in history.page(&of_plugins, None, MAX_CHANGES)?.changes {
        let rows = history.rows(&change, usize::MAX)?.into_iter();
        for row in rows.filter(|row| row.entity.name == "plugins") {
            let version = row.before.filter(|plugin| !plugin.is_disabled());
            // the route did have a plugin that was added just before its deletion
            if version.is_some() || change.position >= deletion.position {
                versions.insert(row.id, (change.position, version));
            }
        }
    }
    let present = catalog.rows("plugins");
    let mut former = Vec::from_iter(
        present
            .filter(|row| !versions.contains_key(&row.id))
            .cloned(),
    );
    let mut versions = Vec::from_iter(versions.into_values());
    versions.sort_by_key(|(position, _)| Reverse(*position));
    former.extend(versions.into_iter().filter_map(|(_, version)| version));
    Ok(former)
}

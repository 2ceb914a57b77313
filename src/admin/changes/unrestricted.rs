//! Finds the routes that a revert restores without a restriction that they had, such as the `acl`
//! of their service.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use uuid::Uuid;

use super::READERS;
use crate::admin::context::AdminContext;
use crate::admin::response::AdminResponse;
use crate::catalog::history::{ChangeHistory, ChangedRow, HistoryFilter};
use crate::catalog::{Row, WriteError};
use crate::model::{PluginRow, Route};
use crate::plugins::plugin;
use crate::services::tasks::run_limited;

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
    let (history, catalog) = (Arc::clone(&draft.history), draft.catalog.load_full());
    let found = run_limited(&READERS, move || {
        let former = former_restrictions(&*history, first)?;
        let present = Vec::from_iter(catalog.rows("plugins").filter_map(|row| restriction(row)));
        let mut labels = BTreeSet::new();
        for row in &restored {
            let Some(route) = row.typed::<Route>() else {
                continue;
            };
            let name = row.display_name().unwrap_or_else(|| row.id.to_string());
            let [had, has] = [&former, &present].map(|all| applying(all, &route));
            labels.extend(
                had.difference(&has)
                    .map(|lost| format!("{name} without {lost}")),
            );
        }
        Ok::<_, WriteError>(labels)
    });
    Ok(found.await.map_err(|_| AdminResponse::unexpected())??)
}

/// The earlier versions of the restrictions that were changed with a route's deletion, or since.
fn former_restrictions(
    history: &dyn ChangeHistory,
    route: Uuid,
) -> Result<Vec<Arc<PluginRow>>, WriteError> {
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
    let mut former = HashMap::new();
    for change in history.page(&of_plugins, None, MAX_CHANGES)?.changes {
        for row in history.rows(&change, usize::MAX)? {
            if let Some(plugin) = row.before.as_deref().and_then(restriction) {
                former.insert(row.id, plugin);
            } else if change.position >= deletion.position {
                // the route never had it
                former.remove(&row.id);
            }
        }
    }
    Ok(former.into_values().collect())
}

/// The row, if it is an enabled plugin that restricts all clients.
fn restriction(row: &Row) -> Option<Arc<PluginRow>> {
    if row.schema.name != "plugins" {
        return None;
    }
    let row = row.typed::<PluginRow>()?;
    let is_for_all = row.consumer.is_none() && row.consumer_group.is_none();
    (row.enabled && is_for_all && plugin(&row.name)?.restricts_access()).then_some(row)
}

/// The names of the plugins that apply to a route.
fn applying(plugins: &[Arc<PluginRow>], route: &Route) -> BTreeSet<String> {
    let service = route.service.map(|key| key.id);
    let own = plugins.iter().filter(|row| {
        row.route.is_none_or(|key| key.id == route.id)
            && row.service.is_none_or(|key| Some(key.id) == service)
    });
    own.map(|row| row.name.to_string()).collect()
}

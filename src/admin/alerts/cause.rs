//! Finds the change that came before a problem.

use std::sync::Arc;

use actix_web::rt::task::spawn_blocking;
use schema::EntityType;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::admin::changes::{shown, summary};
use crate::admin::context::AdminContext;
use crate::catalog::history::{ChangeHistory, ChangedRow, HistoryFilter, PastChange};
use crate::catalog::{Catalog, Row, Schemas, WriteError, row};
use crate::model::{PluginRow, Route, Service, Target, Upstream};

/// How long before a problem a change can be, in milliseconds.
pub const MAX_DISTANCE: u64 = 120_000;
/// How many changes are considered: the last ones, and the first rows of each.
const MAX_CHANGES: usize = 100;
const MAX_ROWS: usize = 500;
/// Fields without an effect on requests.
const LABELS: [&str; 5] = [
    "tags",
    "instance_name",
    "description",
    "created_at",
    "updated_at",
];

/// A change and its rows.
pub struct EarlierChange {
    change: PastChange,
    rows: Vec<ChangedRow>,
    /// The plugins that have secrets in its vaults, with the vault's ID.
    dependents: Vec<(Uuid, Arc<Row>)>,
}

/// The changes in a period, newest first. Times are in milliseconds since the Unix epoch.
pub async fn changes(context: &AdminContext, from: u64, until: u64) -> Vec<EarlierChange> {
    let history = Arc::clone(&context.history);
    let catalog = context.catalog.load_full();
    let read = spawn_blocking(move || read(&*history, &catalog, from, until)).await;
    match read {
        Ok(Ok(changes)) => changes,
        Ok(Err(error)) => {
            tracing::warn!(%error, "cannot read the history to find the cause of an alert");
            Vec::new()
        }
        Err(_) => Vec::new(),
    }
}

/// Whether a problem that begins now can have a change before it.
pub async fn has_recent_change(context: &AdminContext) -> bool {
    let history = Arc::clone(&context.history);
    let filter = HistoryFilter {
        from: row::now().saturating_sub(MAX_DISTANCE),
        ..HistoryFilter::default()
    };
    let page = spawn_blocking(move || history.page(&filter, None, 1)).await;
    matches!(page, Ok(Ok(page)) if !page.changes.is_empty())
}

fn read(
    history: &dyn ChangeHistory,
    catalog: &Catalog,
    from: u64,
    until: u64,
) -> Result<Vec<EarlierChange>, WriteError> {
    let filter = HistoryFilter {
        from,
        until,
        ..HistoryFilter::default()
    };
    let mut changes = Vec::new();
    for change in history.page(&filter, None, MAX_CHANGES)?.changes {
        let rows = history.rows(&change, MAX_ROWS)?;
        changes.push(EarlierChange::new(change, rows, catalog));
    }
    Ok(changes)
}

impl EarlierChange {
    fn new(change: PastChange, rows: Vec<ChangedRow>, catalog: &Catalog) -> Self {
        let versions = rows.iter().flat_map(ChangedRow::versions);
        let mut dependents = Vec::new();
        for vault in versions.filter(|row| row.schema.name == "vaults") {
            let start = format!("{{vault://{}/", vault.name().unwrap_or_default());
            let plugins = catalog.rows(PluginRow::entity().name);
            let plugins = plugins.filter(|plugin| plugin.text().contains(&start));
            dependents.extend(plugins.map(|plugin| (vault.id, Arc::clone(plugin))));
        }
        Self {
            change,
            rows,
            dependents,
        }
    }

    /// When it was made, in milliseconds since the Unix epoch.
    pub fn at(&self) -> u64 {
        self.change.position.0
    }

    /// The change as the Admin API shows it, if it affects requests in this scope.
    pub fn affecting(
        &self,
        scope: &RouteScope,
        catalog: &Catalog,
        schemas: &Schemas,
    ) -> Option<Value> {
        let mut rows = self.rows.iter();
        let row = rows.find(|row| {
            let dependents = self.dependents.iter().filter(|(id, _)| *id == row.id);
            let mut affected = row.versions().chain(dependents.map(|(_, plugin)| plugin));
            affected.any(|row| scope.contains(row)) && affects_requests(row)
        })?;
        let mut change = shown::change(|_| true, &self.change);
        if let Some(change) = change.as_object_mut() {
            change.remove("entities");
        }
        let entity = shown::row(row, schemas, false);
        change["summary"] = summary::of(std::slice::from_ref(row), 1, catalog, schemas).into();
        change["entity"] = json!({"kind": row.entity.path(), "id": row.id, "name": entity["name"]});
        Some(change)
    }
}

/// Whether more has changed than what describes an entity to people.
fn affects_requests(changed: &ChangedRow) -> bool {
    let (Some(before), Some(after)) = (&changed.before, &changed.after) else {
        return true;
    };
    let [before, after] = [before, after].map(|row| {
        // services refer to upstreams by name
        let is_label = [Route::entity().name, Service::entity().name].contains(&row.schema.name);
        let mut fields = row.object();
        fields.retain(|name, _| !(LABELS.contains(&name.as_str()) || is_label && name == "name"));
        fields
    });
    before != after
}

/// What can affect the requests to a route: itself, its service, upstream and targets, and
/// plugins with their vaults.
pub struct RouteScope {
    ids: Vec<Uuid>,
    /// The service's host, which can be the name of an upstream.
    host: Option<String>,
}

impl RouteScope {
    pub fn of(route: &Row, catalog: &Catalog) -> Self {
        let mut scope = Self {
            ids: vec![route.id],
            host: None,
        };
        for (entity, id) in route.parents() {
            scope.ids.push(id);
            let Some(service) = catalog.get(entity, &id) else {
                continue;
            };
            // its certificates
            scope
                .ids
                .extend(service.parents().into_iter().map(|(_, id)| id));
            let fields = service.object();
            scope.host = fields
                .get("host")
                .and_then(|host| Some(host.as_str()?.to_owned()));
        }
        let upstream = Upstream::entity().name;
        let host = scope.host.as_deref();
        if let Some(row) = host.and_then(|host| catalog.find(upstream, "name", host)) {
            scope.ids.push(row.id);
        }
        scope
    }

    /// For requests that the gateway rejects itself, which never reach the upstream.
    pub fn without_upstream(mut self, catalog: &Catalog) -> Self {
        let upstream = Upstream::entity().name;
        self.ids.retain(|id| catalog.get(upstream, id).is_none());
        self.host = None;
        self
    }

    fn contains(&self, row: &Row) -> bool {
        let parents = row.parents();
        let is_global = row.schema.name == PluginRow::entity().name && parents.is_empty();
        // deleted upstreams aren't in the catalog
        let is_upstream = row.schema.name == Upstream::entity().name
            && self.host.is_some()
            && row.object().get("name").and_then(Value::as_str) == self.host.as_deref();
        // other routes of the service have no effect, nor have their plugins
        let is_part = [PluginRow::entity().name, Target::entity().name].contains(&row.schema.name)
            && parents.iter().any(|(_, id)| self.ids.contains(id))
            && !parents
                .iter()
                .any(|(entity, id)| *entity == Route::entity().name && !self.ids.contains(id));
        is_global || is_upstream || is_part || self.ids.contains(&row.id)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use schema::EntitySchema;

    use super::*;

    fn row(entity: &'static EntitySchema, body: Value) -> Arc<Row> {
        let id = body["id"].as_str().and_then(|id| id.parse().ok());
        let body = body.as_object().expect("an object");
        Arc::new(Row::new(entity, id.expect("an ID"), body))
    }

    fn id(number: u128) -> Uuid {
        Uuid::from_u128(number)
    }

    fn change(row: Arc<Row>, before: Option<Arc<Row>>, catalog: &Catalog) -> EarlierChange {
        let change = PastChange {
            position: (1, 1),
            origin: serde_json::Map::new(),
            rows: BTreeMap::new(),
            bytes: 0,
        };
        let row = ChangedRow {
            entity: row.schema,
            id: row.id,
            before,
            after: Some(row),
            missed: false,
        };
        EarlierChange::new(change, vec![row], catalog)
    }

    fn vault(number: u128, prefix: &str) -> Arc<Row> {
        let entity = crate::entities::entity("vaults").expect("an entity");
        row(
            entity,
            json!({"id": id(number), "name": "env", "prefix": prefix}),
        )
    }

    #[test]
    fn changes_of_everything_behind_a_route_are_found() {
        let route = row(
            Route::entity(),
            json!({"id": id(1), "paths": ["/"], "service": {"id": id(2)}}),
        );
        let service = json!({"id": id(2), "name": "payments", "host": "up", "read_timeout": 60});
        let service = row(Service::entity(), service);
        let upstream = row(Upstream::entity(), json!({"id": id(3), "name": "up"}));
        let plugin = json!({"id": id(8), "name": "session", "route": {"id": id(1)},
            "config": {"secret": "{vault://used/secret}"}});
        let plugin = row(PluginRow::entity(), plugin);
        let rows = [&route, &service, &upstream, &plugin].map(Arc::clone);
        let catalog = Catalog::of(rows);
        let scope = RouteScope::of(&route, &catalog);
        let schemas = Schemas::bare();
        let target = json!({"id": id(4), "target": "a:1", "upstream": {"id": id(3)}});
        for related in [
            Arc::clone(&route),
            Arc::clone(&upstream),
            row(Target::entity(), target),
            vault(10, "used"),
            row(PluginRow::entity(), json!({"id": id(5), "name": "cors"})),
        ] {
            let (name, change) = (related.schema.name, change(related, None, &catalog));
            let found = change.affecting(&scope, &catalog, &schemas);
            assert!(found.is_some(), "{name}");
            let own = RouteScope::of(&route, &catalog).without_upstream(&catalog);
            let can_reject = change.affecting(&own, &catalog, &schemas).is_some();
            assert_eq!(
                can_reject,
                matches!(name, "routes" | "plugins" | "vaults"),
                "{name}"
            );
        }
        let consumers = json!({"id": id(6), "name": "cors", "consumer": {"id": id(9)}});
        for other in [
            row(Route::entity(), json!({"id": id(7), "paths": ["/"]})),
            row(PluginRow::entity(), consumers),
            vault(11, "use"),
        ] {
            assert_eq!(
                change(other, None, &catalog).affecting(&scope, &catalog, &schemas),
                None
            );
        }
        let mut faster = service.object();
        faster.insert("read_timeout".to_owned(), 3.into());
        let faster = row(Service::entity(), faster.into());
        let found = change(faster, Some(service), &catalog).affecting(&scope, &catalog, &schemas);
        let found = found.expect("the service is behind the route");
        assert_eq!(found["summary"], "payments read_timeout 60 → 3 ms");
        assert_eq!(found["entity"]["kind"], "services");
    }
}

//! Finds the change that came before a problem.

use std::collections::HashMap;
use std::sync::Arc;

use actix_web::rt::task::spawn_blocking;
use schema::{EntitySchema, EntityType};
use serde_json::{Value, json};
use uuid::Uuid;

use super::callers::ProblemCallers;
use super::dependents::DependentPlugins;
use super::imprint::{self, Imprint};
use super::{reasons, scan};
use crate::admin::changes::deleted::DeletedNames;
use crate::admin::changes::{shown, summary};
use crate::admin::context::AdminContext;
use crate::catalog::history::{ChangeHistory, ChangedRow, HistoryFilter, PastChange};
use crate::catalog::{Catalog, Row, Schemas, WriteError, row};
use crate::model::{PluginRow, Route, Service, Target, Upstream};

/// How long before a problem a change can be, in milliseconds.
pub const MAX_DISTANCE: u64 = 120_000;
/// Fields without an effect on requests.
const LABELS: [&str; 5] = [
    "tags",
    "instance_name",
    "description",
    "created_at",
    "updated_at",
];
/// The fields of a service that can make the gateway reject requests.
const REJECTING: [&str; 2] = ["enabled", "path"];

/// A change and its relevant rows.
pub struct EarlierChange {
    change: PastChange,
    rows: Vec<ChangedRow>,
    /// What the rows apply to, each with its index in `rows`. Only rows that affect requests.
    effects: Vec<(usize, RowEffect)>,
    deleted: Arc<DeletedNames>,
}

/// A change that can have caused a problem of a route.
#[derive(Default)]
pub struct SuspectChange {
    /// In milliseconds since the Unix epoch.
    pub at: u64,
    /// The change as the Admin API shows it.
    pub shown: Value,
    /// Whether it has changed what the reasons of the failures point to.
    pub fits_reasons: bool,
    /// Whether it created the route or its service.
    pub is_creation: bool,
}

/// What a version of a row applies to.
struct RowEffect {
    id: Uuid,
    is_global: bool,
    /// The name of an upstream.
    upstream: Option<String>,
    /// What a plugin or target belongs to.
    owners: Vec<(&'static str, Uuid)>,
    caller: Option<CallerEffect>,
    /// Whether the change only affects how a service or plugin contacts its upstream.
    is_about_connections: bool,
}

/// What a row means for a consumer or group on all routes.
#[derive(Clone, Copy)]
enum CallerEffect {
    /// It decides what they may do: a plugin, group or membership.
    Limits(Uuid),
    /// It has identified the consumer: a credential, or the consumer itself.
    Identifies(Uuid),
}

impl CallerEffect {
    fn of(row: &Row, changed: &ChangedRow) -> Option<Self> {
        let parents = row.parents();
        let parent = |entity: &str| {
            let found = parents.iter().find(|(name, _)| *name == entity);
            found.map(|(_, id)| *id)
        };
        match row.schema.name {
            _ if parent("routes").is_some() || parent("services").is_some() => None,
            "consumer_groups" => Some(Self::Limits(row.id)),
            "plugins" | "acls" | "consumer_group_consumers" => parent("consumers")
                .or_else(|| parent("consumer_groups"))
                .map(Self::Limits),
            // new consumers and credentials lock nobody out
            _ if changed.before.is_none() => None,
            "consumers" => Some(Self::Identifies(row.id)),
            _ => parent("consumers").map(Self::Identifies),
        }
    }
}

impl RowEffect {
    /// The effects of both versions of a row, and of the plugins that need them.
    fn all(changed: &ChangedRow, dependents: &DependentPlugins<'_>) -> Vec<Self> {
        let mut effects = Vec::new();
        if affects_requests(changed) {
            for version in changed.versions() {
                effects.push(Self::of(version, changed));
                let plugins = dependents.of(version).into_iter();
                effects.extend(plugins.map(|plugin| Self::of(plugin, changed)));
            }
        }
        effects
    }

    fn of(row: &Row, changed: &ChangedRow) -> Self {
        let is = |entity: &EntitySchema| row.schema.name == entity.name;
        let owners = match is(PluginRow::entity()) || is(Target::entity()) {
            true => row.parents(),
            false => Vec::new(),
        };
        let is_balancer =
            [Upstream::entity().name, Target::entity().name].contains(&changed.entity.name);
        Self {
            id: row.id,
            is_global: is(PluginRow::entity()) && owners.is_empty(),
            upstream: is(Upstream::entity()).then(|| row.name()).flatten(),
            owners,
            caller: CallerEffect::of(row, changed),
            is_about_connections: is_balancer || is(Service::entity()) && !can_reject(changed),
        }
    }
}

/// The changes that affect any of these scopes, newest first. `from` is in milliseconds since the
/// Unix epoch.
pub async fn changes(
    context: &AdminContext,
    from: u64,
    scopes: Vec<RouteScope>,
) -> Vec<EarlierChange> {
    scan::with_history(context, move |history, catalog| {
        read(history, catalog, from, &scopes)
    })
    .await
}

/// The last recent change of an entity that has just begun to fail. Changes before it last `worked`
/// are ignored.
pub async fn last_change_of(
    context: &AdminContext,
    catalog: &Catalog,
    id: &str,
    worked: Option<u64>,
) -> Option<Value> {
    let id: Uuid = id.parse().ok()?;
    let from = row::now().saturating_sub(MAX_DISTANCE);
    let from = from.max(worked.unwrap_or(0));
    let changes = scan::with_history(context, move |history, _| {
        let is_relevant =
            |row: &ChangedRow| row.id == id && row.before.is_some() && affects_requests(row);
        scan::relevant_changes(history, from, |_| true, is_relevant)
    });
    let (change, rows) = changes.await.into_iter().next()?;
    let (row, deleted) = (rows.first()?, DeletedNames::default());
    Some(described(&change, row, catalog, &deleted, &context.schemas))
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
    catalog: &Arc<Catalog>,
    from: u64,
    scopes: &[RouteScope],
) -> Result<Vec<EarlierChange>, WriteError> {
    let dependents = DependentPlugins::new(catalog);
    let is_in_scope = |effect: &RowEffect| scopes.iter().any(|scope| scope.is_affected_by(effect));
    let is_relevant = |row: &ChangedRow| RowEffect::all(row, &dependents).iter().any(is_in_scope);
    let found = scan::relevant_changes(history, from, |_| true, is_relevant)?;
    let mut deleted = DeletedNames::unrestricted(Arc::clone(catalog));
    // one by one, as each row is described without the others
    for row in found.iter().flat_map(|(_, rows)| rows) {
        deleted.load(history, std::slice::from_ref(row));
    }
    let deleted = Arc::new(deleted);
    let changes = found
        .into_iter()
        .map(|(change, rows)| EarlierChange::new(change, rows, &dependents, Arc::clone(&deleted)));
    Ok(changes.collect())
}

impl EarlierChange {
    fn new(
        change: PastChange,
        rows: Vec<ChangedRow>,
        dependents: &DependentPlugins<'_>,
        deleted: Arc<DeletedNames>,
    ) -> Self {
        let mut effects = Vec::new();
        for (at, row) in rows.iter().enumerate() {
            let own = RowEffect::all(row, dependents).into_iter();
            effects.extend(own.map(|effect| (at, effect)));
        }
        Self {
            change,
            rows,
            effects,
            deleted,
        }
    }

    /// When it was made, in milliseconds since the Unix epoch.
    pub fn at(&self) -> u64 {
        self.change.position.0
    }

    /// Whether it has changed what the reasons of the failures in this scope point to.
    pub fn fits_reasons(&self, scope: &RouteScope) -> bool {
        let fields = scope.callers.suspect_fields;
        self.effects.iter().any(|(at, effect)| {
            scope.is_affected_by(effect) && reasons::is_changed(fields, &self.rows[*at])
        })
    }

    /// The change as the Admin API shows it, if it affects requests in this scope.
    pub fn affecting(
        &self,
        scope: &RouteScope,
        catalog: &Catalog,
        schemas: &Schemas,
    ) -> Option<Value> {
        let effects = self.effects.iter();
        let effects = effects.filter(|(_, effect)| scope.is_affected_by(effect));
        // of many rows, the one that is closest to the route
        let (at, _) = effects.min_by_key(|(_, effect)| {
            let is_shared = effect.is_global || effect.caller.is_some();
            (is_shared, !scope.ids.contains(&effect.id))
        })?;
        let row = summary::main_row(&self.rows[*at], |_, id| {
            self.rows.iter().find(|row| row.id == id).cloned()
        });
        let mut shown = described(&self.change, &row, catalog, &self.deleted, schemas);
        if self.is_creation(scope) {
            shown["is_creation"] = true.into();
        }
        Some(shown)
    }

    /// `None` if the change doesn't affect requests in this scope.
    pub fn as_suspect(
        &self,
        scope: &RouteScope,
        catalog: &Catalog,
        schemas: &Schemas,
    ) -> Option<SuspectChange> {
        Some(SuspectChange {
            at: self.at(),
            shown: self.affecting(scope, catalog, schemas)?,
            fits_reasons: self.fits_reasons(scope),
            is_creation: self.is_creation(scope),
        })
    }

    /// Whether it does the opposite of an earlier change, as a revert or by hand.
    pub fn undoes(&self, earlier: &Self) -> bool {
        let ids = ["id", "group"].map(|field| earlier.change.text(field));
        let reverted = self.change.text("reverts");
        let is_whole = self.change.text("reverts_only").is_none();
        if is_whole && reverted.is_some() && ids.contains(&reverted) {
            return true;
        }
        if self.rows.len() != earlier.rows.len() {
            return false;
        }
        let results = self.rows.iter().map(|row| (row.id, &row.after));
        let results: HashMap<_, _> = results.collect();
        let fields = |version: &Option<Arc<Row>>| version.as_deref().map(without_labels);
        earlier.rows.iter().all(|row| {
            let result = results.get(&row.id);
            result.is_some_and(|result| fields(result) == fields(&row.before))
        })
    }

    /// Whether it does again what an earlier change did to a row. A new row can have another ID.
    pub fn repeats(&self, earlier: &Self, id: Uuid) -> bool {
        let edit = |row: &ChangedRow| {
            let [before, mut after] =
                [&row.before, &row.after].map(|version| version.as_deref().map(without_labels));
            if let Some(fields) = &mut after {
                fields.remove("id");
            }
            (before, after)
        };
        let first = earlier.rows.iter().find(|row| row.id == id).map(edit);
        first.is_some_and(|first| self.rows.iter().any(|row| edit(row) == first))
    }

    /// Whether it created the route or its service, so that a revert can't repair the route. If it
    /// also moved the route to the new service, a revert moves it back.
    fn is_creation(&self, scope: &RouteScope) -> bool {
        let own = [Route::entity(), Service::entity()]
            .into_iter()
            .find_map(|entity| {
                let mut rows = self.rows.iter();
                rows.find(|row| row.entity.name == entity.name && scope.ids.contains(&row.id))
            });
        own.is_some_and(|row| row.before.is_none() && !row.missed)
    }
}

/// A change, described by one of its rows.
pub fn described(
    change: &PastChange,
    row: &ChangedRow,
    catalog: &Catalog,
    deleted: &DeletedNames,
    schemas: &Schemas,
) -> Value {
    let mut text = summary::of_row(row, catalog, deleted, schemas).unwrap_or_default();
    // no numbers, as the client's role may not include the others
    if change.rows.values().flatten().sum::<u32>() > 1 {
        text.push_str("; other entities changed too");
    }
    let mut change = shown::change(|_| true, change);
    if let Some(change) = change.as_object_mut() {
        change.remove("entities");
    }
    let entity = shown::row(row, schemas, false);
    change["summary"] = text.into();
    change[imprint::FIELD] = json!(Imprint::of(row));
    change["entity"] = json!({"kind": row.entity.path(), "id": row.id, "name": entity["name"]});
    change
}

/// Whether a change can affect requests. Labels such as tags can't, nor can disabled plugins.
fn affects_requests(changed: &ChangedRow) -> bool {
    let is_plugin = changed.entity.name == PluginRow::entity().name;
    let mut versions = changed.versions();
    if is_plugin && !changed.missed && versions.all(|row| row.is_disabled()) {
        return false;
    }
    let (Some(before), Some(after)) = (&changed.before, &changed.after) else {
        return true;
    };
    without_labels(before) != without_labels(after)
}

/// The fields that can affect requests.
pub fn without_labels(row: &Row) -> schema::Object {
    // services refer to upstreams by name
    let is_label = [Route::entity().name, Service::entity().name].contains(&row.schema.name);
    let mut fields = row.object();
    fields.retain(|name, _| !(LABELS.contains(&name.as_str()) || is_label && name == "name"));
    fields
}

/// Whether the change of a service can make the gateway reject requests.
fn can_reject(changed: &ChangedRow) -> bool {
    let (Some(before), Some(after)) = (&changed.before, &changed.after) else {
        return true;
    };
    let (before, after) = (before.object(), after.object());
    let mut fields = REJECTING.into_iter();
    fields.any(|field| before.get(field) != after.get(field))
}

/// What can affect the requests to a route: itself, its service, upstream and targets, plugins with
/// their vaults and the entities that they name, and what belongs to its callers.
#[derive(Clone)]
pub struct RouteScope {
    ids: Vec<Uuid>,
    /// The service's host, which can be the name of an upstream.
    host: Option<String>,
    /// Whether the requests are sent to the upstream.
    is_proxied: bool,
    pub callers: ProblemCallers,
}

impl RouteScope {
    pub fn of(route: &Row, catalog: &Catalog) -> Self {
        let mut scope = Self {
            ids: vec![route.id],
            host: None,
            is_proxied: true,
            callers: ProblemCallers::default(),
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
        for entity in [Upstream::entity().name, "certificates"] {
            self.ids.retain(|id| catalog.get(entity, id).is_none());
        }
        self.host = None;
        self.is_proxied = false;
        self
    }

    fn is_affected_by(&self, row: &RowEffect) -> bool {
        if row.is_about_connections && !self.is_proxied {
            return false;
        }
        let is_caller = row.caller.is_some_and(|caller| match caller {
            CallerEffect::Limits(id) => self.callers.affected.contains(&id),
            CallerEffect::Identifies(id) => self.callers.unidentified.contains(&id),
        });
        // deleted upstreams aren't in the catalog
        let is_upstream = row.upstream.is_some() && row.upstream == self.host;
        let is_own = |id| self.ids.contains(id);
        // plugins of the service's other routes have no effect, nor have those of other callers
        let is_part = row.owners.iter().any(|(_, id)| is_own(id))
            && row.owners.iter().all(|(entity, id)| match *entity {
                "routes" => is_own(id),
                "consumers" | "consumer_groups" => self.callers.affected.contains(id),
                _ => true,
            });
        row.is_global || is_upstream || is_part || is_caller || is_own(&row.id)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::catalog::Edit;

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
        EarlierChange::new(
            change,
            vec![row],
            &DependentPlugins::new(catalog),
            Arc::default(),
        )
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
        let faster = change(faster, Some(service), &catalog);
        let own = RouteScope::of(&route, &catalog).without_upstream(&catalog);
        assert_eq!(faster.affecting(&own, &catalog, &schemas), None);
        let found = faster.affecting(&scope, &catalog, &schemas);
        let found = found.expect("the service is behind the route");
        assert_eq!(found["summary"], "payments read_timeout 60 → 3 ms");
        assert_eq!(found["entity"]["kind"], "services");
    }

    #[test]
    fn a_sync_is_described_by_what_is_closest_to_the_route() {
        let route = row(Route::entity(), json!({"id": id(1), "name": "pay"}));
        let global = row(PluginRow::entity(), json!({"id": id(2), "name": "cors"}));
        let catalog = Catalog::of([Arc::clone(&route)]);
        let scope = RouteScope::of(&route, &catalog);
        let [mut sync, own] = [global, route].map(|row| change(row, None, &catalog));
        sync.rows.extend(own.rows);
        let counts = ["plugins", "routes"].map(|entity| (entity.to_owned(), [1, 0, 0]));
        sync.change.rows = counts.into();
        let sync = EarlierChange::new(
            sync.change,
            sync.rows,
            &DependentPlugins::new(&catalog),
            Arc::default(),
        );
        let found = sync.affecting(&scope, &catalog, &Schemas::bare());
        let expected = "Route pay created; other entities changed too";
        assert_eq!(found.expect("a change")["summary"], expected);
    }

    #[test]
    fn changes_of_what_the_plugins_of_a_route_name_are_found() {
        let route = row(Route::entity(), json!({"id": id(1), "paths": ["/"]}));
        let plugins = [
            (2, 1, "key-auth", json!({"anonymous": "guest"})),
            (3, 1, "jwt", json!({"anonymous": id(20)})),
            (4, 1, "canary", json!({"upstream_host": "Next"})),
            (5, 9, "key-auth", json!({"anonymous": "stranger"})),
        ];
        let plugins = plugins.map(|(number, route, name, config)| {
            let body = json!({"id": id(number), "route": {"id": id(route)}, "name": name,
                "config": config});
            row(PluginRow::entity(), body)
        });
        let upstream = row(Upstream::entity(), json!({"id": id(6), "name": "next"}));
        let catalog = Catalog::of(plugins.into_iter().chain([Arc::clone(&route), upstream]));
        let is_found = |row: Arc<Row>, before: Option<Arc<Row>>| {
            let (scope, schemas) = (RouteScope::of(&route, &catalog), Schemas::bare());
            let change = change(row, before, &catalog);
            change.affecting(&scope, &catalog, &schemas).is_some()
        };
        for (number, name, expected) in [
            (10, "guest", true),
            (20, "anna", true),
            (30, "stranger", false),
        ] {
            let [before, after] = [name, "renamed"].map(|name| {
                let entity = crate::entities::entity("consumers").expect("an entity");
                row(entity, json!({"id": id(number), "username": name}))
            });
            assert_eq!(is_found(after, Some(before)), expected, "{name}");
        }
        let target = json!({"id": id(7), "target": "a:1", "upstream": {"id": id(6)}});
        assert!(is_found(row(Target::entity(), target), None));
    }

    #[test]
    fn only_changes_of_the_callers_of_a_problem_are_found() {
        let route = row(Route::entity(), json!({"id": id(1), "paths": ["/"]}));
        let catalog = Catalog::of([Arc::clone(&route)]);
        let mut scope = RouteScope::of(&route, &catalog);
        scope.callers.affected.extend([id(2), id(3)]);
        scope.callers.unidentified.insert(id(4));
        let [anna, gold, former, other] = [2, 3, 4, 5].map(|number| json!({"id": id(number)}));
        // the entity, its parents, whether it is new, and whether it can be the cause
        let cases = json!([
            ["plugins", {"consumer": anna}, true, true],
            ["plugins", {"consumer_group": gold}, true, true],
            ["plugins", {"consumer": other}, true, false],
            ["plugins", {"consumer": anna, "service": other}, true, false],
            ["plugins", {"consumer": anna, "route": {"id": id(1)}}, true, true],
            ["plugins", {"consumer": other, "route": {"id": id(1)}}, true, false],
            ["acls", {"consumer": anna}, false, true],
            ["consumer_group_consumers", {"consumer": anna, "consumer_group": other}, true, true],
            ["consumer_group_consumers", {"consumer": other, "consumer_group": gold}, true, false],
            ["keyauth_credentials", {"consumer": former}, false, true],
            ["keyauth_credentials", {"consumer": former}, true, false],
            ["keyauth_credentials", {"consumer": other}, false, false],
        ]);
        for case in cases.as_array().expect("a list") {
            let entity = case[0].as_str().and_then(crate::entities::entity);
            let mut body = case[1].clone();
            body["id"] = json!(id(9));
            let row = row(entity.expect("an entity"), body);
            let is_new = case[2] == true;
            let changed = ChangedRow {
                entity: row.schema,
                id: row.id,
                before: (!is_new).then(|| Arc::clone(&row)),
                after: is_new.then(|| Arc::clone(&row)),
                missed: false,
            };
            let is_found = scope.is_affected_by(&RowEffect::of(&row, &changed));
            assert_eq!(case[3], is_found, "{case}");
        }
    }

    #[test]
    fn plugins_that_stay_disabled_have_no_effect() {
        for (was_on, is_on) in [(false, false), (true, false), (false, true)] {
            let [before, after] = [(was_on, 1), (is_on, 2)].map(|(enabled, age)| {
                let body = json!({"id": id(1), "enabled": enabled, "config": {"max_age": age}});
                row(PluginRow::entity(), body)
            });
            let change = change(after, Some(before), &Catalog::default());
            assert_eq!(affects_requests(&change.rows[0]), was_on || is_on);
        }
    }

    #[test]
    fn a_new_service_is_a_creation_unless_the_route_was_moved_to_it() {
        let [before, route] = [2, 3].map(|service| {
            let body = json!({"id": id(1), "service": {"id": id(service)}});
            row(Route::entity(), body)
        });
        let service = row(Service::entity(), json!({"id": id(3), "host": "up"}));
        let catalog = Catalog::of([&route, &service].map(Arc::clone));
        let scope = RouteScope::of(&route, &catalog);
        assert!(change(Arc::clone(&route), None, &catalog).is_creation(&scope));
        let mut sync = change(service, None, &catalog);
        assert!(sync.is_creation(&scope));
        sync.rows.extend(change(route, Some(before), &catalog).rows);
        assert!(!sync.is_creation(&scope));
    }

    /// The summaries of the changes that affect a scope, with one change for each edit.
    fn summaries(rows: &[Arc<Row>], edits: Vec<Edit>, scope: &RouteScope) -> Vec<Value> {
        let changes = edits.into_iter().map(|edit| vec![edit]).collect();
        let (_directory, store) = scan::testing::history(rows, changes);
        let (catalog, schemas) = (Arc::new(Catalog::default()), Schemas::bare());
        let found = read(&store, &catalog, 0, std::slice::from_ref(scope)).expect("a history");
        let shown = found
            .iter()
            .map(|change| change.affecting(scope, &catalog, &schemas));
        shown
            .map(|shown| shown.expect("a relevant change")["summary"].clone())
            .collect()
    }

    #[test]
    fn thousands_of_later_changes_do_not_hide_the_cause() {
        let [before, after] = [60, 3].map(|timeout| {
            let body = json!({"id": id(2), "name": "pay", "read_timeout": timeout});
            row(Service::entity(), body)
        });
        let route = json!({"id": id(1), "service": {"id": id(2)}});
        let scope = RouteScope::of(&row(Route::entity(), route), &Catalog::default());
        let edits = [after].into_iter().chain(scan::testing::consumers());
        let found = summaries(&[before], edits.map(Edit::Put).collect(), &scope);
        assert_eq!(found, ["pay read_timeout 60 → 3 ms", "Service pay created"]);
    }

    #[test]
    fn deleted_owners_keep_their_names() {
        let entity = crate::entities::entity("consumers").expect("an entity");
        let anna = row(entity, json!({"id": id(2), "username": "anna"}));
        let plugin = json!({"id": id(3), "name": "cors", "consumer": {"id": id(2)}});
        let rows = [row(PluginRow::entity(), plugin), anna];
        let route = row(Route::entity(), json!({"id": id(1)}));
        let mut scope = RouteScope::of(&route, &Catalog::default());
        scope.callers.affected.insert(id(2));
        let edits = rows.iter().map(|row| Edit::Remove(row.schema, row.id));
        let found = summaries(&rows, edits.collect(), &scope);
        assert_eq!(found[0], "Plugin cors on consumer anna deleted");
    }
}

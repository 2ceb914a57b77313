//! `/consumers/{consumer}/quotas`: reads and resets what a consumer has used of its rate limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use actix_web::rt::task::spawn_blocking;
use futures_util::FutureExt;
use futures_util::future::join_all;
use schema::EntityType;
use schema::types::ForeignKey;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use troop_admin_core::access::permissions::AdminAction;
use troop_admin_core::all_nodes::{self, NodeLabel, NodeQuery};
use troop_admin_core::context::AdminContext;
use troop_admin_core::last_use;
use troop_admin_core::rate_limits::is_per_node;
use troop_admin_core::request::AdminRequest;
use troop_admin_core::response::{AdminResponse, AdminResult};
use troop_admin_core::table::{EndpointTable, handler};
use troop_authority::{ChangeOrigin, ChangeSource};
use troop_catalog::{Catalog, Change, RowKey};
use troop_model::{Consumer, PluginRow, Route, Service};
use troop_plugin::quotas::{self, CountedConsumer, QuotaReader, QuotaUse};
use troop_plugin::{ConfigView, Instance, entities, registry};
use troop_runtime::services::counters::Moment;
use troop_snapshot::Snapshot;
use uuid::Uuid;

const PATH: &str = "/consumers/{consumers}/quotas";
/// Maximum number of plugins in a response. Each can be a question to Redis or to another node.
const MAX_PLUGINS: usize = 200;
/// Maximum number of credentials whose counters are read.
const MAX_CREDENTIALS: usize = 20;

pub fn endpoints(table: &mut EndpointTable) {
    table.answer::<LocalQuotasQuery>();
    table
        .set(PATH, "GET", handler(list))
        .summary("What a consumer has used of its rate limits")
        .for_operators();
    table
        .set(PATH, "DELETE", handler(reset))
        .summary("Reset a consumer's rate limits and budgets")
        .for_operators();
}

/// A running rate limit that applies to a consumer on some route.
struct RateLimit {
    instance: Instance,
    reader: QuotaReader,
    is_per_node: bool,
}

/// A window of a limit, with the credential if the limit counts by that.
#[derive(Serialize, Deserialize)]
pub struct CountedWindow {
    #[serde(flatten)]
    window: QuotaUse,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    credential: Option<Uuid>,
}

/// The ID of a plugin, and its windows for the consumer or for one credential.
type PluginWindows = (Uuid, Vec<CountedWindow>);

/// The rate limits of a consumer, and the configuration that they are from.
struct ConsumerLimits {
    consumer: Uuid,
    credentials: Vec<Uuid>,
    configuration: Arc<dyn ConfigView>,
    limits: BTreeMap<Uuid, RateLimit>,
}

impl ConsumerLimits {
    /// Looks at all routes, so it may block. `None` while the node starts.
    fn find(context: &AdminContext, consumer: Uuid) -> Option<Self> {
        let configuration = context.services.configuration.load()?;
        let snapshot = configuration.as_any().downcast_ref::<Snapshot>()?;
        let groups = configuration.groups_of(consumer);

        let mut limits = BTreeMap::new();
        for entry in snapshot.served_routes() {
            let plugins = entry.plan.plugins.iter();
            for instance in plugins.filter_map(|planned| planned.pick(Some(consumer), &groups)) {
                if let Some(reader) = instance.descriptor.properties.quota_reader()
                    && !limits.contains_key(&instance.id)
                    && let Some(row) = configuration.get::<PluginRow>(instance.id)
                {
                    let limit = RateLimit {
                        instance: instance.clone(),
                        reader,
                        is_per_node: is_per_node(&row.name, &row.config),
                    };
                    limits.insert(instance.id, limit);
                }
            }
        }

        let credentials = credentials_of(&snapshot.catalog, consumer);
        Some(Self {
            consumer,
            credentials: credentials.take(MAX_CREDENTIALS).collect(),
            configuration: Arc::clone(&configuration),
            limits,
        })
    }

    async fn read(&self, limit: &RateLimit) -> Vec<PluginWindows> {
        let credentials = self.credentials.iter().copied().map(Some);
        let clients = std::iter::once(None).chain(credentials);

        let mut found = Vec::new();
        for credential in clients {
            let id = credential.map(|id| id.to_string());
            let consumer = CountedConsumer {
                id: self.consumer,
                credential: id.as_deref(),
                configuration: &*self.configuration,
            };
            let now = Moment::from(SystemTime::now());
            let windows = (limit.reader)(&limit.instance, consumer, now).await;

            if !windows.is_empty() {
                let counted = |window| CountedWindow { window, credential };
                found.push((
                    limit.instance.id,
                    windows.into_iter().map(counted).collect(),
                ));
            }
        }
        found
    }
}

/// Asks nodes about the limits that each of them counts by itself.
#[derive(Serialize, Deserialize)]
pub struct LocalQuotasQuery {
    consumer: Uuid,
    plugins: Vec<Uuid>,
}

impl NodeQuery for LocalQuotasQuery {
    const NAME: &'static str = "local quotas";
    type Response = Vec<PluginWindows>;

    fn reaches_followers(&self) -> bool {
        true
    }

    fn respond(self, context: &AdminContext) -> Self::Response {
        let Some(found) = ConsumerLimits::find(context, self.consumer) else {
            return Vec::new();
        };
        let asked = self.plugins.iter().filter_map(|id| found.limits.get(id));
        let local = asked.filter(|limit| limit.is_per_node);
        local
            .filter_map(|limit| found.read(limit).now_or_never())
            .flatten()
            .collect()
    }
}

fn credentials_of(catalog: &Catalog, consumer: Uuid) -> impl Iterator<Item = Uuid> {
    last_use::credentials()
        .flat_map(move |entity| catalog.children(entity.name, "consumer", consumer))
        .map(|row| row.id)
}

fn consumer_in_path(call: &AdminRequest) -> Result<Uuid, AdminResponse> {
    let entity = Consumer::entity();
    let row = call.catalog.select(entity.name, &call.key(entity)?, None);
    Ok(row.ok_or_else(AdminResponse::not_found)?.id)
}

async fn list(call: AdminRequest) -> AdminResult {
    let (consumer, context) = (consumer_in_path(&call)?, Arc::clone(&call.context));
    let _turn = all_nodes::turn().await?;
    let found = spawn_blocking(move || ConsumerLimits::find(&context, consumer)).await;
    let Some(found) = found.map_err(|_| AdminResponse::unexpected())? else {
        return Ok(AdminResponse::ok(&json!({"data": [], "missing_nodes": []})));
    };

    let is_visible = |id: &Uuid| call.catalog.get(PluginRow::entity().name, id).is_some();
    let visible = found.limits.values();
    let visible = visible.filter(|limit| is_visible(&limit.instance.id));
    let (local, shared): (Vec<&RateLimit>, Vec<&RateLimit>) = visible
        .take(MAX_PLUGINS)
        .partition(|limit| limit.is_per_node);

    let (mut data, mut missing) = (Vec::new(), Vec::new());
    let read = join_all(shared.into_iter().map(|limit| found.read(limit))).await;
    for (plugin, windows) in read.into_iter().flatten() {
        data.extend(describe(&call.catalog, plugin, &windows, None));
    }

    if !local.is_empty() {
        let plugins = local.iter().map(|limit| limit.instance.id).collect();
        let all = all_nodes::ask(&call.context, LocalQuotasQuery { consumer, plugins }).await;
        for (node, plugins) in &all.responses {
            for (plugin, windows) in plugins {
                data.extend(describe(&call.catalog, *plugin, windows, Some(node)));
            }
        }
        missing = all.missing;
        missing.extend(call.context.peers.unknown_nodes());
    }
    let body = json!({"data": data, "missing_nodes": missing});
    Ok(AdminResponse::ok(&body))
}

/// An entry for each window. `node` is set if the counts are only that node's.
fn describe(
    catalog: &Catalog,
    plugin: Uuid,
    windows: &[CountedWindow],
    node: Option<&NodeLabel>,
) -> Vec<Value> {
    let row = catalog.get(PluginRow::entity().name, &plugin);
    let Some(row) = row.and_then(|row| row.typed::<PluginRow>()) else {
        return Vec::new();
    };
    let reference = |entity: &str, key: Option<ForeignKey>| {
        let id = key?.id;
        let name = catalog.get(entity, &id).and_then(|parent| parent.name());
        Some(json!({"id": id, "name": name}))
    };

    let descriptor = registry::plugin(&row.name);
    let units = descriptor.map(|plugin| plugin.properties.quota_units(&row.config));
    let mut units = units.into_iter().flatten();

    let is_visible =
        |id: Uuid| last_use::credentials().any(|entity| catalog.get(entity.name, &id).is_some());
    let visible = windows
        .iter()
        .filter(|window| window.credential.is_none_or(is_visible));

    let entries = visible.map(|window| {
        let mut entry = json!(window.window);
        if let Some(id) = window.credential {
            entry["credential"] = json!({"id": id, "name": null});
        }
        if let Some(unit) = units.next() {
            entry["unit"] = unit.into();
        }
        entry["plugin"] = json!({"id": plugin, "name": row.name});
        entry["route"] = json!(reference(Route::entity().name, row.route));
        entry["service"] = json!(reference(Service::entity().name, row.service));
        entry["node"] = json!(node);
        entry
    });
    entries.collect()
}

async fn reset(call: AdminRequest) -> AdminResult {
    let consumer = consumer_in_path(&call)?;
    // A reset also applies to global limits, and to those of other teams.
    if let Some(user) = &call.user {
        user.require_all_rows(AdminAction::Delete)?;
    }
    if call.context.options.dbless {
        let message = "quotas can't be reset with database = off, as the node can't store a reset";
        return Err(AdminResponse::message(405, message));
    }

    let entity = entities::entity(quotas::RESET_ENTITY).ok_or_else(AdminResponse::unexpected)?;
    let change = Change::Upsert {
        entity,
        key: RowKey::Id(quotas::reset_row_id(consumer)),
        scope: None,
        input: quotas::new_reset(consumer),
    };

    // The row is a plugin's state. It needs no permission of its own, and `undo` must skip it.
    let origin = ChangeOrigin::new(ChangeSource::Plugin, call.client);
    let (authority, concern) = (&call.context.authority, call.write_options.concern);
    if let (_, Some(receipt)) = authority.decide(change, origin, concern).await? {
        call.set_receipt(receipt);
    }
    tracing::info!(%consumer, user = call.sender(), "quotas of a consumer reset");
    Ok(AdminResponse::empty(204))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_know_no_credentials_have_the_same_windows() {
        let plain = json!({"window": 60, "limit": 5.0, "used": 1.0, "reset": 9});
        let mut counted = CountedWindow::deserialize(&plain).expect("a window");
        assert_eq!(json!(counted), plain);

        counted.credential = Some(Uuid::nil());
        let read = QuotaUse::deserialize(json!(counted)).expect("a window");
        assert_eq!(read, counted.window);
    }
}

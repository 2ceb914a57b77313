//! `GET /model-usage`: the tokens and the cost of language models, by model and by caller, of all
//! nodes together.

pub mod keeper;
mod transfer;

use std::collections::BTreeMap;

use schema::{EntitySchema, EntityType};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use troop_admin_core::all_nodes::{self, NodeLabel, NodeQuery};
use troop_admin_core::changes::times;
use troop_admin_core::context::AdminContext;
use troop_admin_core::declaration::Parameter;
use troop_admin_core::request::{self, AdminRequest};
use troop_admin_core::response::{AdminResponse, AdminResult};
use troop_admin_core::table::{EndpointTable, handler};
use troop_model::{Consumer, Route, Service};
use troop_plugin::model_usage::{
    CallerIdentity, ModelCaller, ModelUsage, ModelUsageCounts, UsedModel,
};
use uuid::Uuid;

use crate::series::{self, SeriesPeriod};

/// Maximum number of models, and of consumers, that a node returns: those that have used the most.
const MAX_ENTRIES: usize = 5_000;
/// The same for the clients without a consumer, whose names can be long.
const MAX_OTHERS: usize = 2_000;

const PARAMETERS: &[Parameter] = &[
    Parameter::string("route", "Only the calls on this route: its ID or name"),
    Parameter::string("service", "Only the calls on this service: its ID or name"),
    Parameter::string(
        "consumer",
        "Only the calls of this consumer: its ID or name",
    ),
    Parameter::string("from", "Time, or 2h for two hours ago"),
    Parameter::string("until", "Time, or 1h for an hour ago"),
    Parameter::integer("size", "Maximum number of entries in each list"),
];

pub fn endpoints(table: &mut EndpointTable) {
    table.answer::<ModelUsageQuery>();
    table.answer::<transfer::ModelUsageOffer>();
    table
        .set("/model-usage", "GET", handler(show))
        .summary("Tokens and cost of language models, by model and by caller")
        .only_parameters(PARAMETERS)
        .for_operators();
}

/// Asks nodes what has been used in a period. A call must match each ID that is set.
#[derive(Serialize, Deserialize)]
struct ModelUsageQuery {
    route: Option<Uuid>,
    service: Option<Uuid>,
    consumer: Option<Uuid>,
    /// As in the query for series.
    resolution: usize,
    first: u32,
    last: u32,
}

/// What one node has counted.
#[derive(Serialize, Deserialize)]
struct NodeModelUsage {
    /// When it started to count, and when it last dropped counts, in seconds since the Unix epoch.
    since: u64,
    dropped_at: Option<u64>,
    total: ModelUsageCounts,
    models: Vec<(Option<UsedModel>, ModelUsageCounts)>,
    consumers: Vec<(Option<Uuid>, ModelUsageCounts)>,
    /// Who has made the calls without a consumer.
    others: Option<Vec<(CallerIdentity, ModelUsageCounts)>>,
}

impl NodeQuery for ModelUsageQuery {
    const NAME: &'static str = "model usage";
    type Response = NodeModelUsage;
    const REACHES_DATABASE_NODES: bool = true;

    fn reaches_followers(&self) -> bool {
        true
    }

    fn combine(&self, responses: &mut [(NodeLabel, NodeModelUsage)]) {
        let mut sums = UsageSums::default();
        for (_, usage) in responses.iter_mut() {
            let without_counts = NodeModelUsage {
                total: ModelUsageCounts::default(),
                models: Vec::new(),
                consumers: Vec::new(),
                others: None,
                ..*usage
            };
            sums.add(std::mem::replace(usage, without_counts));
        }

        if let Some((_, first)) = responses.first_mut() {
            first.total = sums.total;
            first.models = largest(sums.models, MAX_ENTRIES);
            first.consumers = largest(sums.consumers, MAX_ENTRIES);
            first.others = Some(largest(sums.others, MAX_OTHERS));
        }
    }

    fn respond(self, context: &AdminContext) -> NodeModelUsage {
        let (usage, steps) = (ModelUsage::of(&context.services), self.first..=self.last);
        let mut sums = UsageSums::default();
        usage.visit(self.resolution, &steps, |caller, model, counts| {
            if self.includes(caller) {
                sums.total.add(counts);
                sums.models.entry(model.cloned()).or_default().add(counts);
                let consumer = caller.identity.consumer();
                sums.consumers.entry(consumer).or_default().add(counts);
                if consumer.is_none() {
                    let identity = caller.identity.clone();
                    sums.others.entry(identity).or_default().add(counts);
                }
            }
        });

        NodeModelUsage {
            since: usage.since().min(context.services.traffic.since()),
            dropped_at: usage.dropped_at(),
            total: sums.total,
            models: largest(sums.models, MAX_ENTRIES),
            consumers: largest(sums.consumers, MAX_ENTRIES),
            others: Some(largest(sums.others, MAX_OTHERS)),
        }
    }
}

impl ModelUsageQuery {
    fn includes(&self, caller: &ModelCaller) -> bool {
        let pairs = [
            (self.route, caller.route),
            (self.service, caller.service),
            (self.consumer, caller.identity.consumer()),
        ];
        let mut pairs = pairs.into_iter();
        pairs.all(|(wanted, found)| wanted.is_none() || wanted == found)
    }
}

#[derive(Default)]
struct UsageSums {
    total: ModelUsageCounts,
    models: BTreeMap<Option<UsedModel>, ModelUsageCounts>,
    consumers: BTreeMap<Option<Uuid>, ModelUsageCounts>,
    others: BTreeMap<CallerIdentity, ModelUsageCounts>,
}

impl UsageSums {
    fn add(&mut self, node: NodeModelUsage) {
        self.total.add(&node.total);
        for (model, counts) in node.models {
            self.models.entry(model).or_default().add(&counts);
        }
        for (consumer, counts) in node.consumers {
            self.consumers.entry(consumer).or_default().add(&counts);
        }
        for (identity, counts) in node.others.into_iter().flatten() {
            self.others.entry(identity).or_default().add(&counts);
        }
    }
}

/// The entries with the highest cost, and among equal ones those with the most tokens.
fn largest<K>(sums: BTreeMap<K, ModelUsageCounts>, size: usize) -> Vec<(K, ModelUsageCounts)> {
    let mut entries = Vec::from_iter(sums);
    entries.sort_by(|(_, a), (_, b)| b.cost.total_cmp(&a.cost).then(b.tokens().cmp(&a.tokens())));
    entries.truncate(size);
    entries
}

async fn show(call: AdminRequest) -> AdminResult {
    series::require_counts(&call)?;
    request::may_explain(&call)?;
    let (period, size) = (SeriesPeriod::of(&call)?, call.query.size()?);
    let query = ModelUsageQuery {
        route: chosen(&call, "route", Route::entity())?,
        service: chosen(&call, "service", Service::entity())?,
        consumer: chosen(&call, "consumer", Consumer::entity())?,
        resolution: period.resolution,
        first: period.first,
        last: period.last,
    };

    let _turn = all_nodes::turn().await?;
    keeper::collect_parked(&call.context).await;
    let mut all = all_nodes::ask(&call.context, query).await;
    // Unlike other queries, this one has asked the nodes that share a database.
    if call.context.database.is_none() {
        all.missing.extend(call.context.peers.unknown_nodes());
    }

    let from = *period.seconds().start();
    let (mut sums, mut starts, mut has_dropped) = (UsageSums::default(), Vec::new(), false);
    for (_, node) in all.responses {
        starts.push(node.since);
        has_dropped |= node.dropped_at.is_some_and(|at| at >= from);
        sums.add(node);
    }

    let models = largest(sums.models, size).into_iter();
    let models = models.map(|(model, counts)| model_entry(model.as_ref(), &counts));

    let mut callers = sums.others;
    for (consumer, counts) in &sums.consumers {
        callers.extend(consumer.map(|id| (CallerIdentity::Consumer(id), *counts)));
    }
    let callers = largest(callers, size).into_iter();
    let callers = callers.map(|(identity, counts)| caller_entry(&call, &identity, &counts));
    let consumers = largest(sums.consumers, size).into_iter();
    let consumers = consumers.map(|(id, counts)| consumer_entry(&call, id, &counts));

    let time = |seconds: &u64| times::format(seconds.saturating_mul(1000));
    Ok(AdminResponse::ok(&json!({
        "from": time(&from),
        "until": times::format(period.end()),
        "total": sums.total,
        "models": Vec::from_iter(models),
        "consumers": Vec::from_iter(consumers),
        "callers": Vec::from_iter(callers),
        "missing_nodes": all.missing,
        "recorded_since": starts.iter().min().map(time),
        "complete_since": starts.iter().max().map(time),
        "has_dropped_counts": has_dropped,
    })))
}

/// The ID of the entity that a parameter names, if the client has set it.
fn chosen(
    call: &AdminRequest,
    parameter: &str,
    entity: &'static EntitySchema,
) -> Result<Option<Uuid>, AdminResponse> {
    let Some(text) = call.query.get(parameter).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };

    let key = request::key(entity, text)?;
    match call.catalog.select(entity.name, &key, None) {
        Some(row) => Ok(Some(row.id)),
        None => Err(AdminResponse::message(
            404,
            format!("{parameter}: '{text}' not found"),
        )),
    }
}

fn model_entry(model: Option<&UsedModel>, counts: &ModelUsageCounts) -> Value {
    json!({"model": model, "usage": counts})
}

/// What a deleted consumer has spent still counts, so it is listed without a name.
fn consumer_entry(call: &AdminRequest, id: Option<Uuid>, counts: &ModelUsageCounts) -> Value {
    let consumer = id.map(|id| {
        let row = call.catalog.get(Consumer::entity().name, &id);
        json!({"id": id, "name": row.as_ref().and_then(|row| row.name())})
    });
    json!({"consumer": consumer, "usage": counts})
}

fn caller_entry(
    call: &AdminRequest,
    identity: &CallerIdentity,
    counts: &ModelUsageCounts,
) -> Value {
    let (credential, address) = match identity {
        CallerIdentity::Credential(id) => (Some(id), None),
        CallerIdentity::Address(address) => (None, Some(address)),
        CallerIdentity::Consumer(_) | CallerIdentity::Others => (None, None),
    };

    let mut entry = consumer_entry(call, identity.consumer(), counts);
    entry["credential"] = json!(credential);
    entry["address"] = json!(address);
    entry
}

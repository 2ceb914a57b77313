//! `GET /consumers/{consumer}/access`: which routes a consumer can call, and how often.

use std::sync::Arc;

use schema::EntityType;
use serde_json::{Value, json};

use super::{ExplainedRequest, shown, with_snapshot};
use crate::admin::body::DecodedBody;
use crate::admin::request::AdminRequest;
use crate::admin::response::{AdminResponse, AdminResult};
use crate::model::{Consumer, PluginRow};
use crate::plugin::exchange::{Credential, RequestId};
use crate::plugin::{Descriptor, Exchange, Purpose};
use crate::snapshot::effective::{ClientScope, EffectivePlugins};
use crate::snapshot::{RouteEntry, Snapshot};

/// Whether a consumer gets past a plugin. The most restrictive comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ConsumerAdmission {
    Denied,
    /// Another server, the certificate or the request decides.
    Conditional,
    Allowed,
}

pub async fn list(call: AdminRequest) -> AdminResult {
    let key = call.key(Consumer::entity())?;
    let row = call.catalog.select("consumers", &key, None);
    let consumer = row.and_then(|row| row.typed::<Consumer>());
    let consumer = consumer.ok_or_else(AdminResponse::not_found)?;
    let any_request =
        ExplainedRequest::read(DecodedBody::Json(json!({"url": "http://localhost/"})))?;
    let user = call.user.clone();
    with_snapshot(&call, move |snapshot, configuration| {
        let (request, client) = any_request.sent()?;
        let id = RequestId([b'0'; 32]);
        let mut x = Exchange::new(request, client, Arc::clone(configuration), id);
        x.authenticated.is_explained = true;
        x.authenticated.credential = Some(Credential {
            id: String::new(),
            consumer: Some(consumer.id),
        });
        x.authenticated.groups = configuration.groups_of(consumer.id);
        x.authenticated.consumer = Some(consumer);
        let may_read = |plugin: &Descriptor| {
            let mut entities = plugin.entities.iter();
            entities.all(|entity| {
                user.as_ref()
                    .is_none_or(|user| user.may_read(entity().name))
            })
        };
        let routes = snapshot.served_routes();
        let data: Vec<Value> = routes
            .map(|entry| of_route(snapshot, entry, &mut x, &may_read))
            .collect();
        Ok(AdminResponse::ok(&json!({"data": data})))
    })
    .await
}

/// `may_read` is whether the user may know the credentials and groups of a plugin.
fn of_route(
    snapshot: &Snapshot,
    entry: &RouteEntry,
    x: &mut Exchange,
    may_read: &dyn Fn(&Descriptor) -> bool,
) -> Value {
    let client = ClientScope {
        consumer: x.authenticated.consumer.as_ref().map(|found| found.id),
        groups: &x.authenticated.groups,
    };
    let plugins = snapshot.effective_plugins(Some(entry), client);
    let access = snapshot.access(Some(entry), &plugins);
    let mut admission = match access.is_public {
        true => ConsumerAdmission::Allowed,
        false => authentication(snapshot, &plugins, client, may_read),
    };
    let mut reason = (admission == ConsumerAdmission::Denied).then(|| "no credential".to_owned());
    // restrictions with entities are about the consumer, all others about the request
    let is_decidable = |plugin: &Descriptor| !plugin.entities.is_empty() && may_read(plugin);
    let mut running = plugins.descriptors();
    if running.any(|(_, plugin)| plugin.purpose == Purpose::Restriction && !is_decidable(plugin)) {
        admission = admission.min(ConsumerAdmission::Conditional);
    }
    let trial = snapshot.try_plugins(x, entry, |plugin| {
        plugin.purpose == Purpose::Restriction && is_decidable(plugin)
    });
    if let Some(rejection) = trial.reply {
        admission = ConsumerAdmission::Denied;
        reason.get_or_insert_with(|| format!("rejected by {}", rejection.plugin));
    }
    json!({
        "route": shown::reference(snapshot, "routes", entry.route.id),
        "result": match admission {
            ConsumerAdmission::Denied => "denied",
            ConsumerAdmission::Conditional => "conditional",
            ConsumerAdmission::Allowed => "allowed",
        },
        "reason": reason,
        "access": {"public": access.is_public, "summary": access.summary},
        "rate_limit": plugins.rate_limit(),
    })
}

/// The consumer needs a credential for all plugins without `anonymous`, or else for one of them.
fn authentication(
    snapshot: &Snapshot,
    plugins: &EffectivePlugins,
    client: ClientScope<'_>,
    may_read: &dyn Fn(&Descriptor) -> bool,
) -> ConsumerAdmission {
    let admits = |row: &PluginRow, plugin: &Descriptor| {
        let mut entities = plugin.entities.iter();
        let consumer = client.consumer.unwrap_or_default();
        if !may_read(plugin) {
            ConsumerAdmission::Conditional
        } else if entities.any(|entity| {
            let mut own = snapshot
                .catalog
                .children(entity().name, "consumer", consumer);
            own.next().is_some()
        }) {
            ConsumerAdmission::Allowed
        } else if plugin.entities.is_empty() || row.config.get("consumer_by").is_some() {
            ConsumerAdmission::Conditional
        } else {
            ConsumerAdmission::Denied
        }
    };
    let (mut required, mut optional) = (Vec::new(), Vec::new());
    for (row, plugin) in plugins.descriptors() {
        if matches!(plugin.purpose, Purpose::Authentication(_)) {
            match row.config["anonymous"].as_str() {
                None | Some("") => required.push(admits(row, plugin)),
                Some(_) => optional.push(admits(row, plugin)),
            }
        }
    }
    let decisive = required.into_iter().min().or(optional.into_iter().max());
    decisive.unwrap_or(ConsumerAdmission::Allowed)
}

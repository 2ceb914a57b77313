//! How a change affects who can call what: compares the access model before and after it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use troop_catalog::history::ChangedRow;
use troop_catalog::{Catalog, Row};
use troop_model::{ConsumerGroupConsumer, PluginRow, Service};
use troop_plugin::ConfigView;
use troop_plugin::registry::plugin;
use troop_routing::router::{Router, RouterBuilder, RouterFlavor, RouterInput};
use uuid::Uuid;

use crate::analysis::access_model::{
    AccessModel, consumer_of, may_admit_more, restriction, service_of,
};
use crate::analysis::plugin_scope::scope_of;
use crate::analysis::sample_requests::{COMMON_METHODS, examples};
use crate::plan::{PlannedPlugin, PluginPlan};

/// How many sample requests of changed routes are also tried with the paths of the others.
const MAX_MIXED: usize = 16;

/// What a change means for clients.
#[derive(Default)]
pub struct AccessChange<'a> {
    /// The routes that no longer need a credential.
    pub opened: Vec<&'a Arc<Row>>,
    /// The routes that need no credential, and are new or were disabled with their service.
    pub created_public: Vec<&'a Arc<Row>>,
    /// The routes that needed a credential, and now need another one as well.
    pub stacked: Vec<&'a Arc<Row>>,
    /// The routes that now reject everybody.
    pub closed: Vec<&'a Arc<Row>>,
    /// Routes, each with the name of a plugin that no longer guards it: for all clients, for some
    /// consumers, or for `OPTIONS` requests.
    pub unrestricted: Vec<(&'a Arc<Row>, &'static str)>,
    /// The restricting plugins that are deleted, disabled, moved or loosened.
    pub lifted: BTreeSet<&'static str>,
    /// The plugins that deny a group which a consumer leaves.
    pub unbanned: BTreeSet<&'static str>,
    /// Pairs of routes: the first loses requests to the second, which is less protected.
    pub bypassed: Vec<[&'a Arc<Row>; 2]>,
}

impl<'a> AccessChange<'a> {
    /// Only these `rows` count for [`Self::lifted`] and [`Self::unbanned`].
    pub fn between(
        before: &'a Catalog,
        after: &'a Catalog,
        rows: &[ChangedRow],
        flavor: RouterFlavor,
    ) -> Self {
        let (old, new) = (AccessModel::of(before), AccessModel::of(after));
        let mut change = Self {
            lifted: lifted_restrictions(rows),
            bypassed: bypassed(&old, &new, flavor),
            ..Self::default()
        };
        for former in rows.iter().filter_map(|row| row.before.as_deref()) {
            let denied_by = old.ban(former, after).and_then(|ban| ban.denied_by);
            let lost = denied_by.filter(|_| lost_ban(&old, former, after).is_some());
            change.unbanned.extend(lost);
        }
        let mut clients = ClientComparison::new(&old, &new, affected_clients(&old, &new));
        for route in after.rows("routes") {
            let Some(former) = before.get("routes", &route.id) else {
                if new.guards(route).access.is_public {
                    change.created_public.push(route);
                }
                continue;
            };
            let (was, is) = (old.guards(former), new.guards(route));
            if is.access.is_public && !was.access.is_public {
                change.opened.push(route);
            } else if is.access.is_public && !is_enabled(former, before) && is_enabled(route, after)
            {
                change.created_public.push(route);
            } else if is.access.is_closed && !was.access.is_closed {
                change.closed.push(route);
            } else if is.credentials.len() > was.credentials.len().max(1) {
                change.stacked.push(route);
            }
            let for_some = clients.lifted(&was.plan, &is.plan);
            let lifted = was.lifted_in(&is).chain(for_some);
            change.unrestricted.extend(lifted.map(|name| (route, name)));
        }
        change
    }
}

/// A restriction that a route or consumer no longer has, or not in the same form.
pub struct LostRestriction<'a> {
    /// The route or consumer.
    pub owner: &'a Row,
    /// The name of a plugin, or a group: `group banned`.
    pub name: String,
    /// Whether the plugin still applies, with another configuration.
    pub is_replaced: bool,
}

/// What these routes had with the `former` plugins, and lack with those of the catalog. Of two
/// former plugins with the same name and scope, the last one counts.
pub fn lost_restrictions<'a>(
    routes: &'a [Arc<Row>],
    former: &[Arc<Row>],
    catalog: &Catalog,
) -> Vec<LostRestriction<'a>> {
    let (old, new) = (
        AccessModel::with(catalog, former.iter()),
        AccessModel::of(catalog),
    );
    // in reverse, for the clients that had a restriction of their own
    let mut clients = ClientComparison::new(&old, &new, affected_clients(&new, &old));
    let mut lost = Vec::new();
    for route in routes {
        let (was, is) = (old.guards(route), new.guards(route));
        let plugins = was
            .missing_in(&is)
            .chain(was.loosened_in(&is))
            .chain(was.credentials_missing_in(&is))
            .chain(clients.lifted(&was.plan, &is.plan));
        lost.extend(plugins.map(|plugin| {
            LostRestriction {
                owner: route,
                name: plugin.to_owned(),
                is_replaced: is
                    .restrictions
                    .iter()
                    .any(|(_, other)| other.name == plugin),
            }
        }));
    }
    lost
}

/// The bans that these consumers had with the `former` plugins and memberships, and lack in the
/// catalog. A group counts if it was banned then, or is now.
pub fn lost_bans<'a>(
    consumers: &HashSet<Uuid>,
    former: &[Arc<Row>],
    catalog: &'a Catalog,
) -> Vec<LostRestriction<'a>> {
    let model = AccessModel::with(catalog, catalog.rows("plugins").chain(former));
    former
        .iter()
        .filter(|row| consumer_of(row).is_some_and(|id| consumers.contains(&id)))
        .filter_map(|row| lost_ban(&model, row, catalog))
        .collect()
}

/// If a former row is a ban in the model: what its consumer lacks of it in the catalog.
fn lost_ban<'a>(
    model: &AccessModel<'_>,
    former: &Row,
    catalog: &'a Catalog,
) -> Option<LostRestriction<'a>> {
    let (ban, scope) = (model.ban(former, catalog)?, former.parents());
    let owner = catalog.get("consumers", &consumer_of(former)?)?;
    let mut present = catalog.children(former.schema.name, "consumer", owner.id);
    let same = present
        .find(|row| row.parents() == scope && model.ban(row, catalog).as_ref() == Some(&ban));
    if let Some(same) = same
        && !may_admit_more(&restriction(former)?.config, &restriction(same)?.config)
    {
        return None;
    }
    Some(LostRestriction {
        owner,
        name: ban.name,
        is_replaced: same.is_some(),
    })
}

/// The names of restricting plugins that are deleted, disabled, moved or loosened while what they
/// protect stays.
fn lifted_restrictions(rows: &[ChangedRow]) -> BTreeSet<&'static str> {
    let is_gone = |row: &ChangedRow| row.after.as_ref().is_none_or(|after| after.is_disabled());
    let gone: BTreeSet<_> = rows
        .iter()
        .filter(|row| is_gone(row))
        .map(|row| row.id)
        .collect();
    let written = rows.iter().filter(|row| !is_gone(row));
    let written = written.filter_map(|row| row.after.as_ref()?.typed::<PluginRow>());
    let written: BTreeSet<_> = written.map(|plugin| plugin.name.to_string()).collect();
    let lifted = rows.iter().filter_map(|row| {
        let before = row.before.as_ref().filter(|before| !before.is_disabled())?;
        let old = before.typed::<PluginRow>()?;
        let kind = plugin(&old.name)?;
        let new = row
            .after
            .as_ref()
            .and_then(|after| after.typed::<PluginRow>());
        let scope = before.parents();
        let mut new_scope = row.after.iter().flat_map(|after| after.parents());
        let stops = is_gone(row) || new_scope.any(|parent| !scope.contains(&parent));
        let is_needed = scope.iter().all(|(_, id)| !gone.contains(id));
        if !kind.restricts_access() {
            let remaining = new.as_ref().filter(|_| !stops);
            let config = remaining.map_or(&serde_json::Value::Null, |new| &new.config);
            let loosens = kind.properties.loosens_rules(&old.config, config);
            return (is_needed && loosens).then_some(kind.name);
        }

        let loosens = new.is_some_and(|new| may_admit_more(&old.config, &new.config));
        // then the guards of each route tell whether it is lost
        let may_be_replaced =
            written.contains(kind.name) && matches!(scope[..], [("routes" | "services", _)]);
        (is_needed && (loosens || stops && !may_be_replaced)).then_some(kind.name)
    });
    lifted.collect()
}

/// A consumer, or any member of a group, with its groups before and after a change.
type AffectedClient = (Option<Uuid>, [Vec<Uuid>; 2]);

/// The consumers and groups that get a restriction of their own, and the consumers that join or
/// leave a group that has one.
fn affected_clients(old: &AccessModel<'_>, new: &AccessModel<'_>) -> BTreeSet<AffectedClient> {
    let (mut clients, mut consumers) = (BTreeSet::new(), BTreeSet::<Uuid>::new());
    let catalogs = [old.catalog, new.catalog];
    let has_same_members = old
        .catalog
        .same_rows(new.catalog, "consumer_group_consumers");
    let mut compared = BTreeSet::new();
    // including the old ones, as members stay when their group is deleted
    let plugins = old.rows.values().chain(new.rows.values());
    for (row, _) in plugins
        .clone()
        .filter(|(_, plugin)| plugin.restricts_access())
    {
        let former = old.rows.get(&row.id);
        let is_new = former.is_none_or(|(former, _)| scope_of(former) != scope_of(row));
        let [_, _, consumer, group] = scope_of(row);
        consumers.extend(consumer.filter(|_| is_new));
        let Some(group) = group else { continue };
        if is_new {
            clients.insert((None, [vec![group], vec![group]]));
        }
        if has_same_members || !compared.insert(group) {
            continue;
        }
        let [were, are] = catalogs.map(|catalog| {
            let configuration: &dyn ConfigView = catalog;
            let members = configuration.children::<ConsumerGroupConsumer>("consumer_group", group);
            BTreeSet::from_iter(members.iter().map(|member| member.consumer.id))
        });
        let stays = |id: &Uuid| {
            catalogs
                .iter()
                .all(|each| each.get("consumers", id).is_some())
        };
        consumers.extend(were.symmetric_difference(&are).copied().filter(stays));
    }
    // members of the same groups are alike, unless they have plugins of their own
    let with_plugins = BTreeSet::from_iter(plugins.filter_map(|(row, _)| scope_of(row)[2]));
    for consumer in consumers {
        let groups = catalogs.map(|catalog| {
            let configuration: &dyn ConfigView = catalog;
            configuration.groups_of(consumer)
        });
        clients.insert((with_plugins.get(&consumer).copied(), groups));
    }
    clients
}

/// Compares the restrictions of some clients before and after a change.
struct ClientComparison<'a> {
    old: &'a AccessModel<'a>,
    new: &'a AccessModel<'a>,
    clients: BTreeSet<AffectedClient>,
    /// Results of [`Self::is_lifted`]. Most routes have the same configurations for these clients.
    known: HashMap<[Vec<Uuid>; 2], bool>,
}

impl<'a> ClientComparison<'a> {
    fn new(
        old: &'a AccessModel<'a>,
        new: &'a AccessModel<'a>,
        clients: BTreeSet<AffectedClient>,
    ) -> Self {
        Self {
            old,
            new,
            clients,
            known: HashMap::new(),
        }
    }

    /// The names of a route's restrictions that one of the clients loses, or gets another one for.
    fn lifted(&mut self, old_plan: &PluginPlan, new_plan: &PluginPlan) -> Vec<&'static str> {
        let mut lifted = Vec::new();
        for was in old_plan.usual_turns() {
            if self.clients.is_empty()
                || !plugin(was.name).is_some_and(|kind| kind.restricts_access())
            {
                continue;
            }
            let is = new_plan.usual_turns().find(|is| is.name == was.name);
            if self.is_lifted(was, is) {
                lifted.push(was.name);
            }
        }
        lifted
    }

    fn is_lifted(&mut self, was: &PlannedPlugin, is: Option<&PlannedPlugin>) -> bool {
        let (old, new) = (self.old, self.new);
        let affects = |(consumer, [old_groups, new_groups]): &AffectedClient| {
            let picked = was.pick(*consumer, old_groups);
            let Some((own, _)) = picked.and_then(|instance| old.rows.get(&instance.id)) else {
                return false;
            };
            let other = is.and_then(|is| new.rows.get(&is.pick(*consumer, new_groups)?.id));
            other.is_none_or(|(other, _)| other.id != own.id && other.config != own.config)
        };
        if was.is_same_for_all() && is.is_none_or(PlannedPlugin::is_same_for_all) {
            return self.clients.first().is_some_and(affects);
        }
        let ids = [Some(was), is].map(|planned| {
            let instances = planned.into_iter().flat_map(PlannedPlugin::representatives);
            Vec::from_iter(instances.map(|instance| instance.id))
        });
        let known = self.known.entry(ids);
        *known.or_insert_with(|| self.clients.iter().any(affects))
    }
}

/// Routes the sample requests of all services with changed routes, before and after the change.
fn bypassed<'a>(
    old: &AccessModel<'a>,
    new: &AccessModel<'a>,
    flavor: RouterFlavor,
) -> Vec<[&'a Arc<Row>; 2]> {
    let (before, after) = (old.catalog, new.catalog);
    let changed = |own, other| changed_routes(own, other).map(move |route| server_of(route, own));
    let servers = BTreeSet::from_iter(changed(before, after).chain(changed(after, before)));
    let ids = BTreeSet::from_iter(changed_routes(after, before).map(|route| service_of(route)));
    let affected = Vec::from_iter(before.rows("routes").filter(|route| {
        ids.contains(&service_of(route)) || servers.contains(&server_of(route, before))
    }));
    if !affected.iter().any(|route| old.guards(route).has_any()) {
        return Vec::new();
    }
    let routers = [before, after].map(|own| CatalogRouter::of(own.rows("routes"), own, flavor));
    let of_changes = [(before, after), (after, before)]
        .map(|(own, other)| CatalogRouter::of(changed_routes(own, other), own, flavor));
    let mut moved = BTreeMap::new();
    let samples = |route: &Arc<Row>| {
        route
            .typed()
            .and_then(|route| examples(&route))
            .unwrap_or_default()
    };
    let mut compare = |mut request: RouterInput<'_>| {
        for method in COMMON_METHODS {
            request.method = method;

            // Only a request that a changed route matches, before or after, can move.
            if of_changes
                .iter()
                .any(|it| it.router.find(&request).is_some())
                && let [Some(from), Some(to)] =
                    routers.each_ref().map(|router| router.find(&request))
                && from.id != to.id
            {
                moved.insert((from.id, to.id), [from, to]);
            }
        }
    };
    let added = || changed_routes(after, before).flat_map(samples);
    added().for_each(|sample| compare(RouterInput::of(&sample.exchange)));
    let mixed = Vec::from_iter(added().take(MAX_MIXED));
    for present in affected.into_iter().flat_map(samples) {
        compare(RouterInput::of(&present.exchange));
        // hosts and headers can count more than a longer path
        for sample in &mixed {
            compare(RouterInput {
                path: &present.exchange.path,
                ..RouterInput::of(&sample.exchange)
            });
        }
    }
    let weakened = moved.into_values().filter(|[from, to]| {
        // a route without a service only exists to stop requests
        let is_same_service = service_of(from).is_none_or(|own| {
            service_of(to) == Some(own) || overlap(url_of(from, before), url_of(to, after))
        });
        is_same_service && new.guards(to).are_weaker_than(&old.guards(from))
    });
    weakened.collect()
}

/// The routes that are missing or different in the other configuration, or whose service is
/// disabled in only one.
fn changed_routes<'a>(own: &'a Catalog, other: &'a Catalog) -> impl Iterator<Item = &'a Arc<Row>> {
    own.rows("routes").filter(|row| {
        let same = other.get("routes", &row.id);
        same.is_none_or(|same| !Arc::ptr_eq(row, same))
            || is_enabled(row, own) != is_enabled(row, other)
    })
}

pub(super) fn is_enabled(route: &Row, catalog: &Catalog) -> bool {
    let service = service_of(route).and_then(|id| catalog.get("services", &id)?.typed::<Service>());
    service.is_none_or(|service| service.enabled)
}

/// The `host:port` and the path of a service, which ends with a slash.
type ServiceUrl = (String, String);

/// Whether two services reach the same resources, such as `/` and `/admin` on one server.
fn overlap(first: Option<ServiceUrl>, second: Option<ServiceUrl>) -> bool {
    first
        .zip(second)
        .is_some_and(|((server, path), (other_server, other_path))| {
            server == other_server
                && (path.starts_with(&other_path) || other_path.starts_with(&path))
        })
}

fn server_of(route: &Row, catalog: &Catalog) -> Option<String> {
    url_of(route, catalog).map(|(server, _)| server)
}

fn url_of(route: &Row, catalog: &Catalog) -> Option<ServiceUrl> {
    let service = catalog
        .get("services", &service_of(route)?)?
        .typed::<Service>()?;
    let path = service.path.as_deref().unwrap_or("/");
    let server = format!("{}:{}", &*service.host, service.port);
    Some((server, format!("{}/", path.trim_end_matches('/'))))
}

/// Routes requests with a configuration that isn't in effect.
struct CatalogRouter<'a> {
    router: Router,
    routes: Vec<&'a Arc<Row>>,
}

impl<'a> CatalogRouter<'a> {
    fn of(
        routes: impl Iterator<Item = &'a Arc<Row>>,
        catalog: &Catalog,
        flavor: RouterFlavor,
    ) -> Self {
        let routes = Vec::from_iter(routes.filter(|route| is_enabled(route, catalog)));
        let mut builder = RouterBuilder::new(flavor);
        for (index, route) in routes.iter().enumerate() {
            builder.set(index, route.typed().as_deref());
        }
        Self {
            router: builder.router(),
            routes,
        }
    }

    fn find(&self, request: &RouterInput<'_>) -> Option<&'a Arc<Row>> {
        self.routes
            .get(self.router.find(request)?.route_index)
            .copied()
    }
}

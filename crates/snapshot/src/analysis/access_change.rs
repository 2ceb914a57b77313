//! How a change affects who can call what: compares the access model before and after it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use troop_catalog::history::ChangedRow;
use troop_catalog::{Catalog, Row};
use troop_model::{ConsumerGroupConsumer, PluginRow, Service};
use troop_plugin::ConfigView;
use troop_plugin::entities::ENTITIES;
use troop_plugin::registry::plugin;
use troop_routing::router::RouterFlavor;
use uuid::Uuid;

use crate::analysis::access_model::{
    AccessModel, consumer_of, may_admit_more, restriction, service_of,
};
use crate::analysis::moved_requests::moved_requests;
use crate::analysis::plugin_scope::scope_of;
use crate::plan::{PlannedPlugin, PluginPlan};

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
        let moved = moved_requests(before, after, flavor);
        let touched = touched_routes(before, after);

        // The models only need the plugins of the routes that are compared.
        let of_moves: HashSet<Uuid> = moved.iter().flatten().map(|route| route.id).collect();
        let is_touched = |route: &Uuid| touched.as_ref().is_none_or(|ids| ids.contains(route));
        let is_needed = |row: &&Arc<Row>| {
            let route = row.typed::<PluginRow>().and_then(|plugin| plugin.route);
            route.is_none_or(|route| is_touched(&route.id) || of_moves.contains(&route.id))
        };
        let [old, new] = [before, after]
            .map(|catalog| AccessModel::with(catalog, catalog.rows("plugins").filter(is_needed)));

        let bypassed = (moved.into_iter())
            .filter(|[from, to]| new.guards(to).are_weaker_than(&old.guards(from)));
        let mut change = Self {
            lifted: lifted_restrictions(rows),
            bypassed: bypassed.collect(),
            ..Self::default()
        };
        for former in rows.iter().filter_map(|row| row.before.as_deref()) {
            let denied_by = old.ban(former, after).and_then(|ban| ban.denied_by);
            let lost = denied_by.filter(|_| lost_ban(&old, former, after).is_some());
            change.unbanned.extend(lost);
        }
        let mut clients = ClientComparison::new(&old, &new, affected_clients(&old, &new));
        for route in after.rows("routes").filter(|route| is_touched(&route.id)) {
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

/// The only routes whose guards may differ. It is `None` if the change may affect any route.
fn touched_routes(before: &Catalog, after: &Catalog) -> Option<HashSet<Uuid>> {
    let is_local = |entity| matches!(entity, "routes" | "services" | "plugins");
    let mut entities = ENTITIES.iter().map(|entity| entity.name);
    if !entities.all(|entity| is_local(entity) || after.changes(before, entity).is_empty()) {
        return None;
    }

    let changed = |entity| after.changes(before, entity).into_iter().map(|(id, _)| id);
    let mut routes: HashSet<Uuid> = changed("routes").collect();
    let mut services: HashSet<Uuid> = changed("services").collect();
    let versions = changed("plugins")
        .flat_map(|id| [before, after].map(|catalog| catalog.get("plugins", &id)));
    for plugin in versions.flatten() {
        match scope_of(&*plugin.typed()?) {
            [Some(route), _, None, None] => routes.insert(route),
            [None, Some(service), None, None] => services.insert(service),
            _ => return None,
        };
    }

    let of_services = services
        .into_iter()
        .flat_map(|id| after.children("routes", "service", id));
    routes.extend(of_services.map(|route| route.id));
    Some(routes)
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

pub(super) fn is_enabled(route: &Row, catalog: &Catalog) -> bool {
    let service = service_of(route).and_then(|id| catalog.get("services", &id)?.typed::<Service>());
    service.is_none_or(|service| service.enabled)
}

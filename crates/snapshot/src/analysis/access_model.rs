//! Who can call what in a configuration: the guards of routes, and the bans of consumers.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use serde_json::Value;
use troop_catalog::{Catalog, Row};
use troop_model::{ConsumerGroupConsumer, PluginRow, Route};
use troop_plugin::registry::plugin;
use troop_plugin::{Descriptor, Purpose};
use uuid::Uuid;

use crate::PluginPlan;
use crate::analysis::effective::RouteAccess;
use crate::analysis::plugin_scope::{add_placeholder, scope_of};
use crate::authentication::{anonymous_consumer, checks_preflights, group_rules};
use crate::plan::InstancesByScope;
use crate::streams::PluginTraffic;

/// The entities whose rows can be bans of a consumer.
pub const BAN_ENTITIES: [&str; 3] = ["plugins", "acls", "consumer_group_consumers"];

/// The plugins of a configuration that decide who can call routes.
pub(super) struct AccessModel<'a> {
    pub catalog: &'a Catalog,
    /// By descending priority.
    plugins: Vec<(&'static Descriptor, InstancesByScope)>,
    pub rows: HashMap<Uuid, (Arc<PluginRow>, &'static Descriptor)>,
    groups: BannedGroups,
}

impl<'a> AccessModel<'a> {
    pub fn of(catalog: &'a Catalog) -> Self {
        Self::with(catalog, catalog.rows("plugins"))
    }

    /// With these plugins instead of the catalog's own.
    pub fn with(catalog: &'a Catalog, plugins: impl Iterator<Item = &'a Arc<Row>>) -> Self {
        let (mut by_name, mut rows) = (HashMap::new(), HashMap::new());
        let mut groups = BannedGroups::default();
        for row in plugins.filter_map(|row| row.typed::<PluginRow>()) {
            let Some(descriptor) = plugin(&row.name) else {
                continue;
            };
            let decides = descriptor.guards_route()
                || descriptor.access_terms.is_some()
                || descriptor.may_identify
                || descriptor.replaces_upstream;
            if row.enabled && decides {
                let (_, all) = by_name
                    .entry(descriptor.name)
                    .or_insert_with(|| (descriptor, InstancesByScope::default()));
                let mut placeholder = descriptor.unusable(descriptor.name, row.id);
                if let Some(placeholder) = &mut placeholder {
                    placeholder.rejects_early = descriptor.properties.rejects_early(&row.config);
                }
                add_placeholder(all, placeholder, scope_of(&row), PluginTraffic::of(&row));
                groups.add(&row, descriptor);
                rows.insert(row.id, (row, descriptor));
            }
        }
        let mut plugins = Vec::from_iter(by_name.into_values());
        plugins.sort_by_key(|(plugin, _)| Reverse((plugin.priority, plugin.name)));
        Self {
            catalog,
            plugins,
            rows,
            groups,
        }
    }

    pub fn guards(&self, route: &Row) -> RouteGuards {
        let plugins = self.plugins.iter().map(|(plugin, all)| (*plugin, all));
        let plan = match route.typed::<Route>().is_none_or(|route| route.is_http()) {
            true => PluginPlan::new(plugins, Some(route.id), service_of(route)),
            false => PluginPlan::for_streams(plugins, Some(route.id), service_of(route)),
        };
        let picked = plan.running(None, &[]).into_iter();
        let running: Vec<_> = picked.filter_map(|each| self.rows.get(&each.id)).collect();
        let running = running.iter().copied();
        let rows = running.clone().map(|(row, plugin)| (&**row, *plugin));
        let authenticating = rows
            .clone()
            .filter(|(_, plugin)| matches!(plugin.purpose, Purpose::Authentication(_)));
        let authenticates = authenticating.clone().next().is_some();
        let preflight_checks = (authenticating.clone())
            .map(|(row, plugin)| (plugin.name, checks_preflights(row)))
            .collect();
        let required = authenticating.filter(|(row, _)| anonymous_consumer(row).is_none());
        RouteGuards {
            credentials: required.map(|(_, plugin)| plugin.name).collect(),
            preflight_checks,
            access: RouteAccess::of(route.typed().as_deref(), rows, &plan, self.catalog),
            restrictions: running
                .filter(|(_, plugin)| plugin.restricts_access())
                .cloned()
                .collect(),
            stops_all: !authenticates && plan.stops(None, self.catalog),
            plan,
        }
    }

    /// The ban that a row of a consumer is, if any. `catalog` has the names of consumer groups.
    pub fn ban(&self, row: &Row, catalog: &Catalog) -> Option<Ban> {
        let groups = &self.groups;
        let (denied_by, is_restricted, group) = match row.schema.name {
            "plugins" => {
                return Some(Ban {
                    name: restriction(row)?.name.clone(),
                    denied_by: None,
                });
            }
            "acls" => {
                let name = row.object().get("group")?.as_str()?.to_owned();
                (groups.denied.get(&name), false, name)
            }
            "consumer_group_consumers" => {
                let id = row.typed::<ConsumerGroupConsumer>()?.consumer_group.id;
                let name = catalog.get("consumer_groups", &id)?.name()?;
                let denied_by = groups.denied.get(&name);
                (denied_by, groups.restricted.contains(&id), name)
            }
            _ => return None,
        };
        (denied_by.is_some() || is_restricted).then(|| Ban {
            name: format!("group {group}"),
            denied_by: denied_by.copied(),
        })
    }
}

/// What keeps a consumer out: a restricting plugin of its own, or a group that is denied or has
/// such a plugin.
#[derive(PartialEq)]
pub(super) struct Ban {
    /// `ip-restriction` or `group banned`
    pub name: String,
    /// The plugin that denies the group.
    pub denied_by: Option<&'static str>,
}

/// The groups whose members are kept out of some route.
#[derive(Default)]
struct BannedGroups {
    /// The names of denied groups of either kind, each with that of the plugin.
    denied: HashMap<String, &'static str>,
    /// The consumer groups with a restricting plugin.
    restricted: HashSet<Uuid>,
}

impl BannedGroups {
    fn add(&mut self, row: &PluginRow, plugin: &Descriptor) {
        if !plugin.restricts_access() {
            return;
        }
        self.restricted
            .extend(row.consumer_group.map(|group| group.id));
        let rules = group_rules(row).unwrap_or_default();
        for group in rules.denied {
            self.denied.insert(group.to_owned(), plugin.name);
        }
    }
}

/// What keeps clients away from a route.
pub(super) struct RouteGuards {
    pub access: RouteAccess,
    pub restrictions: Vec<(Arc<PluginRow>, &'static Descriptor)>,
    /// The authentication plugins that each request must pass.
    pub credentials: Vec<&'static str>,
    /// The authentication plugins, each with whether it checks `OPTIONS` requests.
    preflight_checks: Vec<(&'static str, bool)>,
    /// Whether no request reaches the service.
    stops_all: bool,
    pub plan: PluginPlan,
}

impl RouteGuards {
    /// Whether a plugin authenticates clients, and those without a credential are rejected.
    pub fn needs_credential(&self) -> bool {
        !self.access.is_public && !self.preflight_checks.is_empty()
    }

    /// Whether everybody gets through, and not because a plugin has an anonymous consumer.
    pub fn is_open(&self) -> bool {
        self.access.is_public && self.preflight_checks.is_empty() && !self.stops_all
    }

    /// The names of the restrictions that the others lack, or replace with a different one.
    pub fn missing_in(&self, others: &Self) -> impl Iterator<Item = &'static str> {
        let missing = self.restrictions.iter().filter(|(own, _)| {
            let mut others = others.restrictions.iter();
            !others.any(|(other, _)| {
                other.id == own.id || other.name == own.name && other.config == own.config
            })
        });
        missing.map(|(_, plugin)| plugin.name)
    }

    /// The names of the restrictions that the others have in a looser version.
    pub fn loosened_in(&self, others: &Self) -> impl Iterator<Item = &'static str> {
        let loosened = self.restrictions.iter().filter(|(own, _)| {
            let mut others = others.restrictions.iter();
            others
                .any(|(other, _)| other.id == own.id && may_admit_more(&own.config, &other.config))
        });
        loosened.map(|(_, plugin)| plugin.name)
    }

    /// The authentication plugins that the others don't require, unless they are public anyway.
    pub fn credentials_missing_in(&self, others: &Self) -> impl Iterator<Item = &'static str> {
        let own = self.credentials.iter().copied();
        own.filter(|name| !others.access.is_public && !others.credentials.contains(name))
    }

    /// The authentication plugins that stop checking `OPTIONS` requests in the others, or are
    /// replaced by plugins that don't check them.
    fn preflights_opened_in(&self, others: &Self) -> impl Iterator<Item = &'static str> {
        let checking = self.preflight_checks.iter().filter(|(_, checks)| *checks);
        let names = checking.map(|(name, _)| *name);
        let theirs = &others.preflight_checks;
        let has_none = !theirs.is_empty() && theirs.iter().all(|(_, checks)| !checks);
        names.filter(move |name| has_none || theirs.contains(&(name, false)))
    }

    /// The plugins that reject requests which the others may let in. Another kind of credential
    /// doesn't count, but fewer credentials do.
    pub fn lifted_in(&self, others: &Self) -> impl Iterator<Item = &'static str> {
        let needs_fewer = (1..self.credentials.len()).contains(&others.credentials.len());
        let dropped = self.credentials_missing_in(others);
        self.missing_in(others)
            .chain(self.preflights_opened_in(others))
            .chain(dropped.filter(move |_| needs_fewer))
    }

    pub fn are_weaker_than(&self, others: &Self) -> bool {
        let opens = self.access.is_public && !others.access.is_public;
        !self.stops_all && (opens || others.lifted_in(self).next().is_some())
    }
}

/// Whether an allow list gains an entry or is removed, a deny list loses an entry, or a plugin that
/// stopped all requests gets a `trigger`. Also true if `include_consumer_groups` is turned on for
/// an allow list.
pub fn may_admit_more(old: &Value, new: &Value) -> bool {
    let lists = |field: &str| {
        [old, new].map(|config| {
            let entries = config[field].as_array().into_iter().flatten();
            BTreeSet::from_iter(entries.filter_map(Value::as_str))
        })
    };
    let mut allowed = ["allow", "allow_patterns"].into_iter().map(lists);
    let mut denied = ["deny", "deny_patterns"].into_iter().map(lists);
    let [had_groups, has_groups] = [old, new].map(|acl| acl["include_consumer_groups"] == true);
    let [_, group_names] = lists("allow");
    allowed.any(|[was, is]| !was.is_empty() && (is.is_empty() || !is.is_subset(&was)))
        || denied.any(|[was, is]| !was.is_subset(&is))
        || has_groups && !had_groups && !group_names.is_empty()
        || old["trigger"].is_null() && new["trigger"].is_string()
}

pub(super) fn service_of(route: &Row) -> Option<Uuid> {
    Some(route.typed::<Route>()?.service?.id)
}

pub fn consumer_of(row: &Row) -> Option<Uuid> {
    let mut parents = row.parents().into_iter();
    parents.find_map(|(entity, id)| (entity == "consumers").then_some(id))
}

/// The row as a plugin, if it is an enabled one that restricts access.
pub fn restriction(row: &Row) -> Option<Arc<PluginRow>> {
    let row = row.typed::<PluginRow>()?;
    (row.enabled && plugin(&row.name)?.restricts_access()).then_some(row)
}

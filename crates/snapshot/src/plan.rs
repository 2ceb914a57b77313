//! Which plugin configurations run on a request.

use std::sync::Arc;

use ahash::AHashMap;
use troop_base::flat_map::{FlatMap, Keyed};
use troop_plugin::{Descriptor, Exchange, Instance, Phases};
use uuid::Uuid;

use crate::rejections_first;
use crate::streams::PluginTraffic;

/// The plugins of a route and its service, in the order in which they run.
#[derive(Default)]
pub struct PluginPlan {
    pub plugins: Vec<PlannedPlugin>,
    /// Whether one of the plugins has the `response` phase.
    pub buffers_responses: bool,
    /// Whether to record how long the plugins take, for a plugin that needs it.
    pub times_plugins: bool,
}

/// One plugin of a plan. At most one of its configurations runs on a request.
pub struct PlannedPlugin {
    pub name: &'static str,
    pub phases: Phases,
    pub(crate) descriptor: &'static Descriptor,
    /// Whether this is an additional turn, in which only configurations that reject run. The plan
    /// then has the plugin again, at the place of its priority.
    pub is_early_turn: bool,
    /// Most specific first.
    levels: Vec<ScopeLevel>,
}

/// The configurations of consumers or of groups. Changing one doesn't copy the others.
type ClientInstances = Arc<FlatMap<ClientInstance>>;

#[derive(Clone)]
struct ClientInstance {
    /// The ID of the consumer or group.
    client: Uuid,
    instance: Instance,
}

impl Keyed<Uuid> for ClientInstance {
    fn has_key(&self, client: &Uuid) -> bool {
        self.client == *client
    }
}

/// The configurations of one plugin: either those of a route and its service, or those that have
/// neither. [`PlannedPlugin::of`] joins both.
#[derive(Default)]
pub(crate) struct PartialLevels {
    /// The levels that come before every `general` one, most specific first.
    specific: Vec<ScopeLevel>,
    general: Option<Instance>,
}

impl PartialLevels {
    pub fn is_empty(&self) -> bool {
        self.specific.is_empty() && self.general.is_none()
    }
}

/// Configurations with the same specificity.
#[derive(Clone)]
enum ScopeLevel {
    /// Runs for all consumers.
    Anyone(Instance),
    /// Runs for these consumers.
    Consumers(ClientInstances),
    /// Runs for members of these groups.
    Groups(ClientInstances),
}

impl PartialEq for ScopeLevel {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Anyone(own), Self::Anyone(other)) => own.id == other.id,
            (Self::Consumers(own), Self::Consumers(other))
            | (Self::Groups(own), Self::Groups(other)) => Arc::ptr_eq(own, other),
            _ => false,
        }
    }
}

/// A plugin instance with its scope.
#[derive(Clone)]
pub struct ScopedInstance {
    pub route: Option<Uuid>,
    pub service: Option<Uuid>,
    pub consumer: Option<Uuid>,
    pub group: Option<Uuid>,
    pub traffic: PluginTraffic,
    pub instance: Instance,
}

/// The configurations of one plugin, by scope.
#[derive(Default)]
pub struct InstancesByScope {
    /// Number of configurations for each route or service.
    named: AHashMap<Uuid, usize>,
    rows: AHashMap<(Option<Uuid>, Option<Uuid>), ScopeInstances>,
}

/// The configurations for one combination of route and service.
#[derive(Default)]
struct ScopeInstances {
    anyone: Option<Instance>,
    /// Sessions have no consumer.
    streams: Option<Instance>,
    consumers: Option<ClientInstances>,
    groups: Option<ClientInstances>,
}

impl ScopeInstances {
    fn is_empty(&self) -> bool {
        let tables = [&self.consumers, &self.groups];
        self.anyone.is_none()
            && self.streams.is_none()
            && tables
                .into_iter()
                .flatten()
                .all(|instances| instances.is_empty())
    }

    fn anyone(&self) -> Option<ScopeLevel> {
        self.anyone.clone().map(ScopeLevel::Anyone)
    }

    fn consumers(&self) -> Option<ScopeLevel> {
        self.consumers.clone().map(ScopeLevel::Consumers)
    }

    fn groups(&self) -> Option<ScopeLevel> {
        self.groups.clone().map(ScopeLevel::Groups)
    }
}

impl InstancesByScope {
    /// Whether there is a configuration for this route or service.
    pub fn applies_to(&self, route: Option<Uuid>, service: Option<Uuid>) -> bool {
        [route, service]
            .into_iter()
            .flatten()
            .any(|id| self.named.contains_key(&id))
    }

    pub fn insert(&mut self, scoped: &ScopedInstance) {
        for id in [scoped.route, scoped.service].into_iter().flatten() {
            *self.named.entry(id).or_default() += 1;
        }
        let cell = self.rows.entry((scoped.route, scoped.service)).or_default();
        if scoped.traffic.streams && scoped.consumer.is_none() && scoped.group.is_none() {
            cell.streams = Some(scoped.instance.clone());
        }
        if !scoped.traffic.requests {
            return;
        }
        let (table, client) = match (scoped.consumer, scoped.group) {
            (Some(consumer), _) => (&mut cell.consumers, consumer),
            (None, Some(group)) => (&mut cell.groups, group),
            (None, None) => {
                cell.anyone = Some(scoped.instance.clone());
                return;
            }
        };
        let instance = scoped.instance.clone();
        Arc::make_mut(table.get_or_insert_default())
            .insert(&client, ClientInstance { client, instance });
    }

    pub fn remove(&mut self, scoped: &ScopedInstance) {
        for id in [scoped.route, scoped.service].into_iter().flatten() {
            if let Some(count) = self.named.get_mut(&id) {
                *count -= 1;
                if *count == 0 {
                    self.named.remove(&id);
                }
            }
        }
        let at = (scoped.route, scoped.service);
        let Some(cell) = self.rows.get_mut(&at) else {
            return;
        };
        let instance_id = scoped.instance.id;
        cell.streams.take_if(|instance| instance.id == instance_id);
        if let Some(consumer) = scoped.consumer {
            remove(&mut cell.consumers, consumer, instance_id);
        } else if let Some(group) = scoped.group {
            remove(&mut cell.groups, group, instance_id);
        } else {
            cell.anyone = cell
                .anyone
                .take()
                .filter(|instance| instance.id != instance_id);
        }
        if cell.is_empty() {
            self.rows.remove(&at);
        }
    }

    /// Whether there is no configuration.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The configurations for all consumers, with their routes and services.
    pub fn for_anyone(&self) -> impl Iterator<Item = (Option<Uuid>, Option<Uuid>, &Instance)> {
        self.rows
            .iter()
            .filter_map(|((route, service), instances)| {
                Some((*route, *service, instances.anyone.as_ref()?))
            })
    }

    /// The configurations of single routes.
    pub fn of_routes(&self) -> impl Iterator<Item = (Uuid, &Instance)> {
        self.for_anyone().filter_map(|(route, service, instance)| {
            Some((route.filter(|_| service.is_none())?, instance))
        })
    }

    /// The configurations that name this route or service, in Kong's order of precedence.
    pub(crate) fn own_levels(
        &self,
        route: Option<Uuid>,
        service: Option<Uuid>,
        is_stream: bool,
    ) -> PartialLevels {
        let both = route
            .and(service)
            .and_then(|_| self.rows.get(&(route, service)));
        let of_route = route.and_then(|_| self.rows.get(&(route, None)));
        let of_service = service.and_then(|_| self.rows.get(&(None, service)));
        if is_stream {
            let mut scopes = [both, of_route, of_service].into_iter().flatten();
            return PartialLevels {
                specific: Vec::new(),
                general: scopes.find_map(|scope| scope.streams.clone()),
            };
        }

        let specific = [
            both.and_then(ScopeInstances::consumers),
            both.and_then(ScopeInstances::groups),
            of_route.and_then(ScopeInstances::consumers),
            of_service.and_then(ScopeInstances::consumers),
            of_route.and_then(ScopeInstances::groups),
            of_service.and_then(ScopeInstances::groups),
            both.and_then(ScopeInstances::anyone),
        ];
        let mut scopes = [of_route, of_service].into_iter().flatten();
        PartialLevels {
            specific: specific.into_iter().flatten().collect(),
            general: scopes.find_map(|scope| scope.anyone.clone()),
        }
    }

    /// The configurations that name neither a route nor a service.
    pub(crate) fn global_levels(&self, is_stream: bool) -> PartialLevels {
        match self.rows.get(&(None, None)) {
            None => PartialLevels::default(),
            Some(global) if is_stream => PartialLevels {
                specific: Vec::new(),
                general: global.streams.clone(),
            },
            Some(global) => PartialLevels {
                specific: global
                    .consumers()
                    .into_iter()
                    .chain(global.groups())
                    .collect(),
                general: global.anyone.clone(),
            },
        }
    }
}

/// Removes this instance, unless another one has replaced it.
fn remove(table: &mut Option<ClientInstances>, id: Uuid, instance: Uuid) {
    if let Some(table) = table
        && table
            .get(&id)
            .is_some_and(|found| found.instance.id == instance)
    {
        Arc::make_mut(table).remove(&id);
    }
}

impl PluginPlan {
    /// Whether it runs all plugin instances of the other plan.
    pub fn includes(&self, other: &Self) -> bool {
        other.plugins.iter().all(|plugin| self.has(plugin))
    }

    /// Like [`PluginPlan::includes`], but only for the plugins that can reject a request.
    pub fn includes_guards(&self, other: &Self) -> bool {
        let mut plugins = other.plugins.iter();
        plugins.all(|plugin| !crate::instance::can_reject(plugin.name) || self.has(plugin))
    }

    fn has(&self, plugin: &PlannedPlugin) -> bool {
        self.plugins.iter().any(|own| own.levels == plugin.levels)
    }

    pub(crate) fn serves_mcp(&self) -> bool {
        let mut slots = self.plugins.iter();
        slots.any(|slot| slot.properties().serves_mcp() && slot.pick(None, &[]).is_some())
    }

    /// The plugins with this phase that run for everyone.
    pub fn unscoped(&self, phase: Phases) -> Vec<Instance> {
        self.plugins
            .iter()
            .filter_map(|plugin| plugin.pick(None, &[]))
            .filter(|instance| instance.phases.has(phase))
            .map(|instance| self.prepare(instance))
            .collect()
    }

    /// The plan for a route and its service. `plugins` must be sorted by descending priority.
    pub fn new<'a>(
        plugins: impl Iterator<Item = (&'static Descriptor, &'a InstancesByScope)>,
        route: Option<Uuid>,
        service: Option<Uuid>,
    ) -> Self {
        Self::of_scopes(plugins, route, service, false)
    }

    /// Like [`PluginPlan::new`], for a TCP, TLS or UDP route.
    pub fn for_streams<'a>(
        plugins: impl Iterator<Item = (&'static Descriptor, &'a InstancesByScope)>,
        route: Option<Uuid>,
        service: Option<Uuid>,
    ) -> Self {
        Self::of_scopes(plugins, route, service, true)
    }

    fn of_scopes<'a>(
        plugins: impl Iterator<Item = (&'static Descriptor, &'a InstancesByScope)>,
        route: Option<Uuid>,
        service: Option<Uuid>,
        is_stream: bool,
    ) -> Self {
        let planned = plugins.filter_map(|(descriptor, by_scope)| {
            let own = by_scope.own_levels(route, service, is_stream);
            PlannedPlugin::of(descriptor, &own, &by_scope.global_levels(is_stream))
        });
        Self::of(planned.collect(), is_stream)
    }

    pub(crate) fn of(mut plugins: Vec<PlannedPlugin>, is_stream: bool) -> Self {
        rejections_first::reorder(&mut plugins);

        let needs_response = |slot: &PlannedPlugin| slot.phases.has(Phases::RESPONSE);
        Self {
            buffers_responses: !is_stream && plugins.iter().any(needs_response),
            times_plugins: false,
            plugins,
        }
    }

    /// The configurations that run for a client, each at its first turn.
    pub fn running(&self, consumer: Option<Uuid>, groups: &[Uuid]) -> Vec<&Instance> {
        let mut running: Vec<&Instance> = Vec::new();
        for slot in &self.plugins {
            let picked = slot.pick(consumer, groups);
            let is_new = |new: &&Instance| running.iter().all(|known| known.id != new.id);
            if let Some(instance) = picked.filter(is_new) {
                running.push(instance);
            }
        }
        running
    }

    /// The plugins at the places of their priorities, without early turns.
    pub fn usual_turns(&self) -> impl Iterator<Item = &PlannedPlugin> {
        self.plugins.iter().filter(|slot| !slot.is_early_turn)
    }

    /// Prepares a plugin of this plan for a request.
    pub fn prepare(&self, instance: &Instance) -> Instance {
        if self.times_plugins {
            instance.timed()
        } else {
            instance.clone()
        }
    }

    /// Adds the plugins of this request, beginning with slot `at`. Filters and log run even if an
    /// earlier plugin has sent the response.
    pub fn add_remaining_plugins(&self, x: &mut Exchange, at: usize) {
        let consumer = x.authenticated.consumer.as_ref().map(|c| c.id);
        for slot in self.plugins.iter().skip(at) {
            if let Some(instance) = slot.pick(consumer, &x.authenticated.groups) {
                x.plugins.push(self.prepare(instance));
            }
        }
    }
}

impl PlannedPlugin {
    /// Puts a route's own and the global configurations in Kong's order of precedence. `None` if
    /// there are none.
    pub(crate) fn of(
        descriptor: &'static Descriptor,
        own: &PartialLevels,
        global: &PartialLevels,
    ) -> Option<Self> {
        let specific = own.specific.iter().chain(&global.specific).cloned();
        let general = own.general.as_ref().or(global.general.as_ref());
        let mut levels = Vec::with_capacity(own.specific.len() + global.specific.len() + 1);
        levels.extend(specific.chain(general.cloned().map(ScopeLevel::Anyone)));

        // Configurations after one that runs for everyone are never used.
        let is_for_anyone = |level: &ScopeLevel| matches!(level, ScopeLevel::Anyone(_));
        if let Some(last) = levels.iter().position(is_for_anyone) {
            levels.truncate(last + 1);
        }

        (!levels.is_empty()).then_some(Self {
            name: descriptor.name,
            phases: descriptor.phases,
            descriptor,
            is_early_turn: false,
            levels,
        })
    }

    pub fn properties(&self) -> &'static troop_plugin::PluginProperties {
        &self.descriptor.properties
    }

    /// An additional turn for the configurations that reject.
    pub(crate) fn early_turn(&self) -> Self {
        Self {
            is_early_turn: true,
            levels: self.levels.clone(),
            ..*self
        }
    }

    /// All configurations that run for some consumers, the most specific ones first.
    pub fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.instances_by_level().flatten()
    }

    /// One configuration of each level. As plans have all of a level or nothing, it stands for the
    /// others, which can be one for each consumer.
    pub fn representatives(&self) -> impl Iterator<Item = &Instance> {
        self.instances_by_level()
            .filter_map(|mut level| level.next())
    }

    /// Whether the same configuration runs for all clients.
    pub fn is_same_for_all(&self) -> bool {
        matches!(self.levels[..], [ScopeLevel::Anyone(_)])
    }

    /// The configurations with the same specificity, the most specific ones first.
    pub fn instances_by_level(&self) -> impl Iterator<Item = impl Iterator<Item = &Instance>> {
        self.levels.iter().map(|level| {
            let (anyone, some) = match level {
                ScopeLevel::Anyone(instance) => (Some(instance), None),
                ScopeLevel::Consumers(table) | ScopeLevel::Groups(table) => (None, Some(table)),
            };
            let some = some.into_iter().flat_map(|table| table.values());
            anyone.into_iter().chain(some.map(|own| &own.instance))
        })
    }

    /// The configuration that runs for this consumer.
    pub fn pick(&self, consumer: Option<Uuid>, groups: &[Uuid]) -> Option<&Instance> {
        let picked = self.levels.iter().find_map(|level| match level {
            ScopeLevel::Anyone(instance) => Some(instance),
            ScopeLevel::Consumers(table) => Some(&table.get(&consumer?)?.instance),
            ScopeLevel::Groups(table) => Some(&groups.iter().find_map(|g| table.get(g))?.instance),
        });
        picked.filter(|instance| !self.is_early_turn || instance.rejects_early)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use troop_plugin::{Descriptor, Env, Exchange, Instance, Phases, Plugin, Services};
    use uuid::Uuid;

    use super::{InstancesByScope, PluginPlan, PluginTraffic, ScopedInstance};

    struct TestPlugin;

    #[derive(serde::Deserialize, schema::Record)]
    struct NoConfig {}

    impl Plugin for TestPlugin {
        const NAME: &'static str = "nothing";
        const PRIORITY: i32 = 1;
        const PHASES: Phases = Phases::ACCESS;
        type Config = NoConfig;

        fn new(_: NoConfig, _: &Env) -> Result<Self, schema::Violations> {
            Ok(Self)
        }

        fn body_filter(&self, _: &mut Exchange, _: &mut Bytes, _: bool) {}
    }

    static NOTHING: Descriptor = Descriptor::of::<TestPlugin>();

    fn instance(id: u128) -> Instance {
        let env = Env {
            id: Uuid::from_u128(id),
            instance_name: None,
            route: None,
            service: None,
            consumer: None,
            consumer_group: None,
            services: Arc::new(Services::default()),
        };
        NOTHING
            .instance(schema::json!({}), &env)
            .expect("an empty configuration is a good one")
    }

    /// Which of the scopes, in Kong's order of precedence, wins when only those with an index of at
    /// least `from` exist.
    #[test]
    fn the_most_specific_configuration_runs() {
        let [r, s, c, g] = [1, 2, 3, 4].map(Uuid::from_u128);
        let scopes = [
            (Some(r), Some(s), Some(c), None),
            (Some(r), Some(s), None, Some(g)),
            (Some(r), None, Some(c), None),
            (None, Some(s), Some(c), None),
            (Some(r), None, None, Some(g)),
            (None, Some(s), None, Some(g)),
            (Some(r), Some(s), None, None),
            (None, None, Some(c), None),
            (None, None, None, Some(g)),
            (Some(r), None, None, None),
            (None, Some(s), None, None),
            (None, None, None, None),
        ];
        for from in 0..scopes.len() {
            let mut by_scope = InstancesByScope::default();
            for (i, scope) in scopes.iter().enumerate().skip(from) {
                let (route, service, consumer, group) = *scope;
                by_scope.insert(&ScopedInstance {
                    route,
                    service,
                    consumer,
                    group,
                    traffic: PluginTraffic::REQUESTS,
                    instance: instance(100 + i as u128),
                });
            }
            let plan = PluginPlan::new([(&NOTHING, &by_scope)].into_iter(), Some(r), Some(s));
            let picked = plan.plugins[0].pick(Some(c), &[g]).map(|i| i.id);
            assert_eq!(
                picked,
                Some(Uuid::from_u128(100 + from as u128)),
                "from {from}"
            );
        }
    }

    #[test]
    fn a_consumers_configuration_waits_for_the_consumer() {
        let consumer = Uuid::from_u128(3);
        let mut by_scope = InstancesByScope::default();
        by_scope.insert(&ScopedInstance {
            route: None,
            service: None,
            consumer: Some(consumer),
            group: None,
            traffic: PluginTraffic::REQUESTS,
            instance: instance(1),
        });
        let plan = PluginPlan::new([(&NOTHING, &by_scope)].into_iter(), None, None);
        assert!(plan.plugins[0].pick(None, &[]).is_none());
        assert!(
            plan.plugins[0]
                .pick(Some(Uuid::from_u128(4)), &[])
                .is_none()
        );
        assert!(plan.plugins[0].pick(Some(consumer), &[]).is_some());
    }
}

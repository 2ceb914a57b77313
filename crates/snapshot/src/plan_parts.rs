//! The two parts of a plan: the plugins of a route and its service, and the global ones.
//!
//! They are kept apart until a route is used, so that a change of a global plugin does no work for
//! each route. Here, the plugins of consumers are global too, unless they have a route or service.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};

use ahash::AHashMap;
use arc_swap::ArcSwapOption;
use troop_plugin::registry::plugin;
use troop_plugin::unusable::{UNKNOWN, WITH_CONSUMER};
use troop_plugin::{Descriptor, Services};

use crate::plan::{InstancesByScope, PartialLevels, PlannedPlugin, PluginPlan};

/// Plugins in the order in which they run.
#[derive(Default)]
pub(crate) struct PlanPart {
    plugins: Box<[PartialPlugin]>,
    times_plugins: bool,
}

struct PartialPlugin {
    priority: i32,
    descriptor: &'static Descriptor,
    levels: PartialLevels,
}

impl PartialPlugin {
    /// As in Kong, plugins with the same priority run in descending order of names.
    fn rank(&self) -> Reverse<(i32, &'static str)> {
        Reverse((self.priority, self.descriptor.name))
    }
}

impl PlanPart {
    /// `levels_of` selects the configurations of a plugin that belong to this part.
    pub fn new(
        by_name: &AHashMap<&'static str, InstancesByScope>,
        services: &Services,
        levels_of: impl Fn(&InstancesByScope) -> PartialLevels,
    ) -> Self {
        let mut plugins = Vec::new();
        let mut times_plugins = false;
        for (name, by_scope) in by_name {
            let levels = levels_of(by_scope);
            if levels.is_empty() {
                continue;
            }

            let descriptor = plugin(name).unwrap_or(&UNKNOWN);
            times_plugins |= (descriptor.times_plugins)(services);
            plugins.push(PartialPlugin {
                priority: descriptor.priority,
                descriptor,
                levels,
            });

            // An unknown plugin gets a second turn, in which the consumer is known.
            if descriptor.name == UNKNOWN.name {
                plugins.push(PartialPlugin {
                    priority: WITH_CONSUMER,
                    descriptor,
                    levels: levels_of(by_scope),
                });
            }
        }

        plugins.sort_by_key(PartialPlugin::rank);
        Self {
            plugins: plugins.into(),
            times_plugins,
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.plugins.iter().any(|own| own.descriptor.name == name)
    }

    fn join(&self, global: &Self, is_stream: bool) -> Arc<PluginPlan> {
        let none = PartialLevels::default();
        let mut planned = Vec::with_capacity(self.plugins.len() + global.plugins.len());
        let mut globals = global.plugins.iter().peekable();
        let only_global =
            |global: &PartialPlugin| PlannedPlugin::of(global.descriptor, &none, &global.levels);

        for own in &self.plugins {
            while let Some(earlier) = globals.next_if(|global| global.rank() < own.rank()) {
                planned.extend(only_global(earlier));
            }
            let same = globals.next_if(|global| global.rank() == own.rank());
            let global_levels = same.map_or(&none, |global| &global.levels);
            planned.extend(PlannedPlugin::of(
                own.descriptor,
                &own.levels,
                global_levels,
            ));
        }
        planned.extend(globals.filter_map(only_global));

        let mut plan = PluginPlan::of(planned, is_stream);
        plan.times_plugins = !is_stream && (self.times_plugins || global.times_plugins);
        Arc::new(plan)
    }
}

/// The plugins that name a route or its service.
pub(crate) struct OwnPlugins {
    pub part: PlanPart,
    /// The routes of a service share this plan, unless they have plugins themselves.
    last_plan: Option<ArcSwapOption<JoinedPlan>>,
}

struct JoinedPlan {
    /// The plan of the global part, which stands for its version.
    global: Weak<PluginPlan>,
    plan: Weak<PluginPlan>,
}

impl OwnPlugins {
    pub fn of_route(part: PlanPart) -> Self {
        Self {
            part,
            last_plan: None,
        }
    }

    /// `None` if the service has no plugins.
    pub fn of_service(part: PlanPart) -> Option<Self> {
        (!part.plugins.is_empty()).then(|| Self {
            part,
            last_plan: Some(ArcSwapOption::empty()),
        })
    }
}

/// The global plugins, either for requests or for streams.
pub(crate) struct GlobalPlugins {
    pub part: PlanPart,
    /// The plan of all routes without plugins of their own.
    pub plan: Arc<PluginPlan>,
    is_stream: bool,
}

impl GlobalPlugins {
    pub fn none(is_stream: bool) -> Self {
        Self {
            part: PlanPart::default(),
            plan: Arc::default(),
            is_stream,
        }
    }

    pub fn new(
        by_name: &AHashMap<&'static str, InstancesByScope>,
        services: &Services,
        is_stream: bool,
    ) -> Self {
        let part = PlanPart::new(by_name, services, |plugin| plugin.global_levels(is_stream));
        Self {
            plan: PlanPart::default().join(&part, is_stream),
            part,
            is_stream,
        }
    }

    /// The plan of a route with these plugins of its own.
    pub fn plan_with(&self, own: Option<&OwnPlugins>) -> Arc<PluginPlan> {
        let Some(own) = own else {
            return Arc::clone(&self.plan);
        };
        let Some(last_plan) = &own.last_plan else {
            return own.part.join(&self.part, self.is_stream);
        };
        if let Some(last) = &*last_plan.load()
            && std::ptr::eq(last.global.as_ptr(), Arc::as_ptr(&self.plan))
            && let Some(plan) = last.plan.upgrade()
        {
            return plan;
        }

        let plan = own.part.join(&self.part, self.is_stream);
        last_plan.store(Some(Arc::new(JoinedPlan {
            global: Arc::downgrade(&self.plan),
            plan: Arc::downgrade(&plan),
        })));
        plan
    }
}

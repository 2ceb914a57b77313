//! Runs the phases of bundled plugins that a custom plugin calls, as in `handler:access(conf)`.
//!
//! The code passes a configuration with each call, and gets an instance of the plugin for it. The
//! call itself happens while the code waits, because the plugin may run Lua code too.
//!
//! Troop's plugins don't always work in the same phases as Kong's: `rate-limiting` adds its headers
//! in `header_filter`, which code for Kong never calls. So once code has called a plugin for a
//! request, its later phases run even if the code doesn't call them.

use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use schema::complete::{self, EffectiveSchema};
use schema::{EntityType, FieldKind, Object, ValidationContext, Value, Violations};
use troop_model::PluginRow;
use troop_plugin::{Descriptor, Env, Exchange, Instance, PhaseResult, Phases, RequestState};
use uuid::Uuid;

use super::schema_file::mend_empty_tables;
use crate::current::LuaPhase;

/// Maximum number of configurations of bundled plugins that a custom plugin keeps instances for.
const MAX_INSTANCES: NonZeroUsize = NonZeroUsize::new(100).expect("it isn't 0");

/// The name of a bundled plugin, and the configuration that code has passed to it, as JSON.
type InstanceKey = (&'static str, String);

/// The instances of bundled plugins for one configuration of a custom plugin.
pub struct BundledInstances {
    /// They have the ID and the scope of the custom plugin's row.
    env: Env,
    instances: Mutex<LruCache<InstanceKey, Instance>>,
}

/// The bundled plugins that a custom plugin has called for a request.
struct RequestCalls {
    instances: Arc<BundledInstances>,
    called: Vec<CalledPlugin>,
}

struct CalledPlugin {
    key: InstanceKey,
    instance: Instance,
    /// The phases that the code has called.
    phases: Phases,
}

/// A phase of a bundled plugin that is about to run.
pub struct BundledCall {
    instance: Instance,
    pub phase: LuaPhase,
}

impl std::fmt::Debug for BundledCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let plugin = self.instance.descriptor.name;
        write!(f, "{plugin}:{}", self.phase.name())
    }
}

fn calls_of(x: &mut Exchange, row: Uuid) -> Option<&mut RequestCalls> {
    RequestState::<RequestCalls>::new(row).get(x)
}

impl BundledInstances {
    pub fn new(env: &Env) -> Arc<Self> {
        Arc::new(Self {
            env: Env {
                instance_name: env.instance_name.clone(),
                services: Arc::clone(&env.services),
                ..*env
            },
            instances: Mutex::new(LruCache::new(MAX_INSTANCES)),
        })
    }

    /// Lets the code of the custom plugin call bundled plugins for this request.
    pub fn attach(self: &Arc<Self>, x: &mut Exchange) {
        if calls_of(x, self.env.id).is_none() {
            let calls = RequestCalls {
                instances: Arc::clone(self),
                called: Vec::new(),
            };
            RequestState::new(self.env.id).set(x, calls);
        }
    }

    /// The calls for a phase that the code has left out, of plugins whose other phases it has
    /// called for this request.
    pub fn left_out(&self, x: &mut Exchange, phase: LuaPhase) -> Vec<BundledCall> {
        let Some(calls) = calls_of(x, self.env.id) else {
            return Vec::new();
        };
        let wanted = phase.of_plugin();
        let left_out = calls
            .called
            .iter()
            .filter(|called| called.instance.phases.has(wanted) && !called.phases.has(wanted));
        let calls = left_out.map(|called| BundledCall {
            instance: called.instance.clone(),
            phase,
        });
        calls.collect()
    }

    fn instance(
        &self,
        plugin: &'static Descriptor,
        key: &InstanceKey,
        config: Value,
    ) -> Result<Instance, String> {
        if let Some(known) = self.instances.lock().get(key) {
            return Ok(known.clone());
        }

        let name = plugin.name;
        let instance = validated(plugin, config)
            .and_then(|config| plugin.instance(config, &self.env))
            .map_err(|error| format!("the configuration for {name} is invalid: {error}"))?;
        if instance.phases.has(Phases::RESPONSE) {
            return Err(format!(
                "calling {name} from Lua is not available in Troop, as it needs whole responses"
            ));
        }
        tracing::debug!(
            plugin = name,
            id = %self.env.id,
            "created an instance of a bundled plugin for a custom plugin"
        );

        // If another worker was faster, all workers use its instance.
        let mut instances = self.instances.lock();
        Ok(instances.get_or_insert(key.clone(), || instance).clone())
    }
}

/// Completes and checks a configuration from Lua code. Fields that the bundled plugin doesn't have
/// are dropped: they belong to the custom plugin.
fn validated(plugin: &'static Descriptor, mut config: Value) -> Result<Value, Violations> {
    let record = (plugin.config)();
    let context = ValidationContext {
        find_subschema: &|_, _| Some(plugin.subschema()),
        ..ValidationContext::bare()
    };

    mend_empty_tables(&FieldKind::Record(record), &mut config);
    if let Value::Object(fields) = &mut config {
        complete::expand(EffectiveSchema::of(record, &context), fields)?;
        complete::adjust(record, fields);
    }

    let row = Object::from_iter([
        ("name".to_owned(), plugin.name.into()),
        ("config".to_owned(), config),
    ]);
    let mut row = schema::validate::insert(PluginRow::entity(), row, &context)?;
    Ok(row.remove("config").unwrap_or_default())
}

impl BundledCall {
    /// Prepares a call by the custom plugin with the ID `row`. `None` if the bundled plugin has
    /// nothing to do in this phase with this configuration.
    pub fn prepare(
        x: &mut Exchange,
        row: Uuid,
        plugin: &'static Descriptor,
        phase: LuaPhase,
        config: Value,
    ) -> Result<Option<Self>, String> {
        let Some(calls) = calls_of(x, row) else {
            return Err(format!(
                "only a custom plugin that requires \"kong.plugins.{}.handler\" can call it",
                plugin.name
            ));
        };

        // All phases of a request use the same instance, even if it has left the cache.
        let key = (plugin.name, config.to_string());
        let known = calls.called.iter().position(|called| called.key == key);
        let at = match known {
            Some(at) => at,
            None => {
                let instance = calls.instances.instance(plugin, &key, config)?;
                calls.called.push(CalledPlugin {
                    key,
                    instance,
                    phases: Phases::NONE,
                });
                calls.called.len() - 1
            }
        };

        let called = &mut calls.called[at];
        called.phases = called.phases.or(phase.of_plugin());
        let has_phase = called.instance.phases.has(phase.of_plugin());
        Ok(has_phase.then(|| Self {
            instance: called.instance.clone(),
            phase,
        }))
    }

    /// Runs `rewrite` or `access`.
    pub async fn run_early(&self, x: &mut Exchange) -> PhaseResult {
        match self.phase {
            LuaPhase::Rewrite => self.instance.rewrite(x).await,
            _ => self.instance.access(x).await,
        }
    }

    /// Runs `header_filter` or `log`.
    pub fn run_late(&self, x: &mut Exchange) {
        if self.phase == LuaPhase::Log {
            return self.instance.log(x);
        }
        self.instance.header_filter(x);
        if self.instance.descriptor.changes_body && self.instance.phases.has(Phases::BODY_FILTER) {
            x.response.body_will_change();
        }
    }

    /// Runs `body_filter`.
    pub fn filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        self.instance.body_filter(x, chunk, last);
    }
}

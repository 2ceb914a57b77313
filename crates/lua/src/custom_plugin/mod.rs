//! Custom plugins in Lua, with `kong/plugins/<name>/handler.lua` and `schema.lua`, as in Kong.

pub(crate) mod bundled;
pub(crate) mod calls;
mod schema_file;
mod schema_rules;
pub mod typedefs;
mod unavailable;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use schema::{Subschema, Value, Violations, json};
use troop_plugin::exchange::ResponseSource;
use troop_plugin::unusable::NoConfig;
use troop_plugin::{Descriptor, Env, Exchange, PhaseResult, Phases, Plugin, Services, registry};
use uuid::Uuid;

use super::current::{LuaOwner, LuaPhase};
use super::native::{absolute, find_module};
use super::phases::PhaseCode;
use super::source::LuaHandler;
use super::worker::LuaWorker;
use super::{message, process};
pub use bundled::is_wrapped;
use calls::{BundledCall, BundledInstances};
use schema_file::{CustomSchema, PluginFiles, SchemaReader};

static LOADED: Mutex<BTreeMap<&str, LoadedFiles>> = Mutex::new(BTreeMap::new());

/// What is known about the files of a plugin.
#[derive(Clone, Default)]
struct LoadedFiles {
    paths: &'static str,
    handler_warnings: Vec<String>,
    unavailable_uses: Vec<String>,
}

fn loaded_files(plugin: &str) -> LoadedFiles {
    LOADED.lock().get(plugin).cloned().unwrap_or_default()
}

/// A configured custom plugin.
pub struct CustomPlugin {
    code: PhaseCode,
    /// `None` if the plugin's code can't call bundled plugins.
    bundled: Option<Arc<BundledInstances>>,
}

/// Loads a custom plugin. `paths` is `lua_package_path`. `None` if there are no files for it.
pub fn load(name: &str, paths: &str) -> Option<Result<Descriptor, String>> {
    let mut characters = name.chars();
    if !characters.all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')) {
        return None;
    }
    let paths = &absolute(paths);
    let files = ["handler", "schema"].map(|file| format!("kong.plugins.{name}.{file}"));
    let found = files.map(|module| find_module(&module, paths));
    match found {
        [Err(_), Err(_)] => None,
        [Err(tried), _] => Some(Err(format!("handler.lua not found: {tried}"))),
        [_, Err(tried)] => Some(Err(format!("schema.lua not found: {tried}"))),
        [Ok(_), Ok(_)] => Some(describe(name, paths)),
    }
}

/// The handler of a plugin in `paths` itself. The default paths may have an installation of Kong.
pub fn handler_file(name: &str, paths: &str) -> Option<String> {
    let module = format!("kong/plugins/{name}/handler");
    let templates = paths.split(';').filter(|path| path.contains('?'));
    let mut files = templates.map(|path| path.trim().replace('?', &module));
    files.find(|file| std::path::Path::new(file).is_file())
}

/// The paths where the handler of a plugin wasn't found, and a hint if `paths` has a usual mistake.
pub fn tried_paths(name: &str, paths: &str) -> Option<String> {
    let paths = absolute(paths);
    let tried = find_module(&format!("kong.plugins.{name}.handler"), &paths).err()?;
    let mut entries = paths.split_terminator(';');
    Some(match entries.find(|entry| !entry.contains('?')) {
        Some(entry) => {
            let folder = entry.trim_end_matches('/');
            format!("{tried}; '{entry}' has no '?': did you mean '{folder}/?.lua'?")
        }
        None => tried,
    })
}

/// What the loaded files of a plugin use although Troop doesn't have it, each with its file and
/// line: `ngx.exec at /opt/kong/plugins/mine/handler.lua:3`.
pub fn unavailable_uses(plugin: &str) -> Vec<String> {
    loaded_files(plugin).unavailable_uses
}

/// The probable mistakes in the handler of a loaded plugin, such as a misspelt phase.
pub fn handler_warnings(plugin: &str) -> Vec<String> {
    loaded_files(plugin).handler_warnings
}

/// Runs `init_worker` of all custom plugins, on the thread of a worker that starts. A plugin that
/// fails is tried again for each of its requests.
pub fn start_worker(services: &Arc<Services>) {
    process::register_worker();
    let mut plugins = Vec::from_iter(registry::PLUGINS.iter().filter(|plugin| plugin.is_custom()));
    plugins.sort_by_key(|plugin| std::cmp::Reverse((plugin.priority, plugin.name)));
    for plugin in plugins.into_iter().map(|plugin| plugin.name) {
        let owner = LuaOwner {
            plugin,
            id: Uuid::nil(),
            services: Arc::clone(services),
        };
        let started = LuaWorker::current()
            .map_err(|error| message(&error))
            .and_then(|worker| worker.start_plugin(&owner, loaded_files(plugin).paths));
        if let Err(error) = started {
            tracing::error!(plugin, phase = "init_worker", error, "Lua code failed");
        }
    }
}

/// Finds functions whose names are similar to phases that the handler doesn't have.
fn check_handler(description: &Value, phases: &[&str]) -> Vec<String> {
    let mut missing = phases.to_vec();
    missing.retain(|phase| description["phases"][*phase] != true);
    let functions = description["functions"].as_array().into_iter().flatten();
    let names = functions.filter_map(Value::as_str);
    let mut warnings = Vec::new();
    // by convention, the names of helpers start with `_`
    for name in names.filter(|name| !name.starts_with('_') && !phases.contains(name)) {
        if let Some(meant) = schema::closest(name, missing.iter().copied()) {
            warnings.push(format!("'{name}' is not a phase; did you mean '{meant}'?"));
        }
    }
    if warnings.is_empty() && missing.len() == phases.len() {
        warnings.push("it has no function for a phase, such as 'access'".to_owned());
    }
    warnings
}

fn describe(name: &str, paths: &str) -> Result<Descriptor, String> {
    let mut phases = LuaPhase::ALL.map(LuaPhase::name).to_vec();
    phases.extend(["init_worker", "configure"]);
    let worker = LuaWorker::current().map_err(|error| message(&error))?;
    let description = worker
        .call_library("describe", &[name.into(), paths.into(), json!(phases)])?
        .unwrap_or_default();
    let files = PluginFiles {
        plugin: leak(name),
        paths: leak(paths),
    };
    let priority = priority(&description["priority"]).ok_or_else(|| {
        format!(
            "PRIORITY must be an integer, but is {}",
            description["priority"]
        )
    })?;
    let version = version(&description["version"]).ok_or_else(|| {
        format!(
            "VERSION must be like \"1.0.0\", but is {}",
            description["version"]
        )
    })?;
    let mut loaded = LoadedFiles {
        paths: files.paths,
        handler_warnings: check_handler(&description, &phases),
        unavailable_uses: unavailable::uses(&worker, files),
    };

    let mut descriptor = match renamed_plugin(&description) {
        Some(original) => {
            tracing::debug!(
                plugin = name,
                original = original.name,
                "a custom plugin only renames a bundled one, and runs no Lua code for requests"
            );
            bundled::copy_of(original)
        }
        None => {
            let schema = SchemaReader(files).read(&description["schema"])?;
            for part in &schema.without_effect {
                let warning = format!("'{part}' at the top of its schema.lua has no effect");
                loaded.handler_warnings.push(warning);
            }
            loaded.unavailable_uses.extend(unavailable::files(files));
            with_schema(
                with_code(files, implemented(&description["phases"])?),
                schema,
            )
        }
    };
    LOADED.lock().insert(files.plugin, loaded);

    descriptor.name = files.plugin;
    descriptor.version = Some(leak(version));
    descriptor.priority = priority;
    Ok(descriptor)
}

/// The bundled plugin whose handler and schema a custom plugin uses without changing them.
fn renamed_plugin(description: &Value) -> Option<&'static Descriptor> {
    let (schema, original) = (&description["schema"], &description["original_schema"]);
    let mut parts = schema
        .as_object()?
        .keys()
        .chain(original.as_object()?.keys());
    let is_unchanged = parts.all(|part| part == "name" || schema[part] == original[part]);
    registry::included(original["name"].as_str()?).filter(|_| is_unchanged)
}

/// A plugin that runs its handler's functions for these phases.
fn with_code(files: PluginFiles, phases: Phases) -> Descriptor {
    let calls_bundled = bundled::may_be_called_by(files.plugin);
    let mut descriptor = Descriptor::created_by(move |config, env| {
        let handler = LuaHandler {
            plugin: files.plugin,
            paths: files.paths,
            config: with_scope(config, env),
        };
        Ok(CustomPlugin {
            code: PhaseCode::of_handler(handler, phases, env),
            bundled: calls_bundled.then(|| BundledInstances::new(env)),
        })
    });

    descriptor.phases = PhaseCode::needed_for(phases);
    if calls_bundled {
        // The plugins that the code calls may need phases that the code itself doesn't have.
        descriptor.phases = descriptor.phases.or(Phases::BODY_FILTER).or(Phases::LOG);
    }
    descriptor
}

/// The schema of another node's plugin, from its response to `GET /schemas/plugins/{name}`. It has
/// the types and defaults; the node checks the rest.
pub fn described_schema(name: &str, described: &Value) -> Result<Subschema, String> {
    let mut fields = described["fields"].clone();
    schema_file::keep_structure(&mut fields);
    let files = PluginFiles {
        plugin: leak(name),
        paths: "",
    };
    let schema = SchemaReader(files).read(&json!({"fields": fields}))?;
    Ok(with_schema(Descriptor::of::<CustomPlugin>(), schema).subschema())
}

fn with_schema(mut descriptor: Descriptor, schema: CustomSchema) -> Descriptor {
    descriptor.scopes = schema.scopes;
    descriptor.protocols = schema.protocols;
    descriptor.allowed_protocols = schema.allowed_protocols;
    descriptor.config = Box::leak(Box::new(move || schema.config));
    descriptor.checks = Box::leak(Box::new(move || schema.checks.clone()));
    descriptor
}

/// Plugins are loaded once per process and never removed.
fn leak(text: &str) -> &'static str {
    text.to_owned().leak()
}

/// Kong accepts any integer. Those that don't fit still run before or after all other plugins.
fn priority(value: &Value) -> Option<i32> {
    let number = value.as_f64().filter(|number| number.fract() == 0.0)?;
    Some(number as i32)
}

/// The part of a version that Kong shows, such as `1.0.0` of `v1.0.0-2`.
fn version(value: &Value) -> Option<&str> {
    let text = value.as_str()?;
    let text = &text[text.find(|c: char| c.is_ascii_digit())?..];
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    Some(text[..end.unwrap_or(text.len())].trim_end_matches('.'))
}

/// The phases that the handler has functions for.
fn implemented(functions: &Value) -> Result<Phases, String> {
    let mut phases = Phases::NONE;
    for (name, phase) in [
        ("certificate", Phases::CERTIFICATE),
        ("rewrite", Phases::REWRITE),
        ("access", Phases::ACCESS),
        ("response", Phases::RESPONSE),
        ("header_filter", Phases::HEADER_FILTER),
        ("body_filter", Phases::BODY_FILTER),
        ("log", Phases::LOG),
    ] {
        if functions[name] == true {
            phases = phases.or(phase);
        }
    }
    if phases.has(Phases::RESPONSE) && phases.has(Phases::HEADER_FILTER.or(Phases::BODY_FILTER)) {
        return Err("a handler with `response` can't have `header_filter` or `body_filter`".into());
    }
    Ok(phases)
}

/// Adds the fields that Kong adds to configurations.
fn with_scope(mut config: Value, env: &Env) -> Value {
    if let Value::Object(fields) = &mut config {
        for (name, value) in [
            ("__plugin_id", Some(env.id.to_string())),
            ("plugin_instance_name", env.instance_name.clone()),
            ("route_id", env.route.map(|id| id.to_string())),
            ("service_id", env.service.map(|id| id.to_string())),
            ("consumer_id", env.consumer.map(|id| id.to_string())),
        ] {
            fields.insert(name.to_owned(), value.into());
        }
    }
    config
}

impl CustomPlugin {
    /// Lets the code call bundled plugins for this request.
    fn attach_bundled(&self, x: &mut Exchange) {
        if let Some(bundled) = &self.bundled {
            bundled.attach(x);
        }
    }

    /// The calls of bundled plugins that the code has left out in this phase.
    fn left_out(&self, x: &mut Exchange, phase: LuaPhase) -> Vec<BundledCall> {
        let bundled = self.bundled.as_ref();
        bundled.map_or_else(Vec::new, |bundled| bundled.left_out(x, phase))
    }
}

impl Plugin for CustomPlugin {
    const NAME: &'static str = "custom";
    const PRIORITY: i32 = 0;
    const PHASES: Phases = Phases::NONE;
    const MAY_IDENTIFY: bool = true;
    const MAY_REROUTE: bool = true;
    type Config = NoConfig;

    fn new(_: NoConfig, _: &Env) -> Result<Self, Violations> {
        Err(Violations::entity("only created by its descriptor"))
    }

    fn certificate(&self, server_name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        self.code.certificate(server_name);
        None
    }

    async fn rewrite(&self, x: &mut Exchange) -> PhaseResult {
        self.attach_bundled(x);
        self.code.run(x, LuaPhase::Rewrite).await
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        self.attach_bundled(x);
        self.code.access(x).await
    }

    async fn response(&self, x: &mut Exchange) -> PhaseResult {
        self.code.response(x).await
    }

    fn header_filter(&self, x: &mut Exchange) {
        self.attach_bundled(x);
        self.code.header_filter(x);
        for call in self.left_out(x, LuaPhase::HeaderFilter) {
            call.run_late(x);
        }
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        // Code with its own filter decides for each chunk whether it calls a bundled plugin's.
        if !self.code.has(LuaPhase::BodyFilter) {
            for call in self.left_out(x, LuaPhase::BodyFilter) {
                call.filter(x, chunk, last);
            }
            return;
        }

        if !last || chunk.is_empty() || x.source != ResponseSource::Upstream {
            return self.code.body_filter(x, chunk, last);
        }
        // In nginx, an upstream's body ends with an empty chunk. Plugins rely on that.
        let mut end = Bytes::new();
        self.code.body_filter(x, chunk, false);
        if x.failed_body_filter.is_none() {
            self.code.body_filter(x, &mut end, true);
        }
        if !end.is_empty() {
            *chunk = [&chunk[..], &end[..]].concat().into();
        }
    }

    fn log(&self, x: &mut Exchange) {
        self.attach_bundled(x);
        self.code.log(x);
        for call in self.left_out(x, LuaPhase::Log) {
            call.run_late(x);
        }
    }
}

#[cfg(test)]
mod tests;

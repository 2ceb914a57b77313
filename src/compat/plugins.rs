//! The released paths in `troop::plugins` that the reference doesn't show.

pub use troop_lua::changed_files as changed_lua_files;
pub use troop_lua::custom_plugin::{
    described_schema, handler_warnings, tried_paths, unavailable_uses,
};
#[expect(deprecated, reason = "released programs may use it")]
pub use troop_plugin::registry::unused_custom;
pub use troop_plugin::registry::{
    Bundle, LuaLoader, MISSING_ENTERPRISE, MISSING_OPEN_SOURCE, OPEN_SOURCE, PLUGINS, SIMILAR,
    UnavailablePlugin, grows_since_creation, included, is_replaced, load_custom, lua, plugin,
    shared_route, similar, unavailable,
};
pub use troop_traffic::rolled_back_canaries;

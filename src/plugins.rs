//! Adds your plugins to the program.

pub use troop_plugin::registry::add;

#[doc(hidden)]
#[expect(deprecated, reason = "released programs may use it")]
pub use crate::compat::plugins::unused_custom;
#[doc(hidden)]
pub use crate::compat::plugins::{
    Bundle, LuaLoader, MISSING_ENTERPRISE, MISSING_OPEN_SOURCE, OPEN_SOURCE, PLUGINS, SIMILAR,
    UnavailablePlugin, changed_lua_files, described_schema, grows_since_creation, handler_warnings,
    included, is_replaced, load_custom, lua, plugin, rolled_back_canaries, shared_route, similar,
    tried_paths, unavailable, unavailable_uses,
};

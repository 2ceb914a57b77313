-- Lua code runs in LuaJIT, with the global variables of OpenResty and Kong.
std = "ngx_lua"
globals = { "kong" }
-- Handlers take `self` and the configuration, whether they need them or not.
unused_args = false
max_line_length = 140

-- These files are older than this check, and don't pass it.
exclude_files = {
  "**/crates/lua/src/library/limits.lua",
  "**/crates/lua/src/library/sandbox.lua",
  "**/crates/lua/src/library/strings.lua",
  "**/tests/stock/lua/kong/plugins/probe/handler.lua",
}

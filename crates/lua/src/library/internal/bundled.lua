-- The modules `kong.plugins.<name>.handler` and `.schema` of Troop's own plugins. See
-- crates/lua/src/custom_plugin/bundled.rs.

local native, state, wait = ...
local plugins = native.group("bundled")

local FUNCTIONS = {
  "init_worker", "configure", "certificate", "rewrite", "access", "response", "header_filter",
  "body_filter", "log",
}
-- A plugin's work for a request begins in these phases, if it has any of them.
local EARLY = { certificate = true, rewrite = true, access = true }

local bundled = {}

-- Stands for the phases in which a plugin has nothing to do. Kong's plugin may have them, so code
-- may call them.
function bundled.nothing() end

-- The plugin and the phase of each function in a handler.
local origins = {}

local function phase_function(plugin, phase)
  local function run(_, config)
    -- `opentelemetry` must see what the code has changed in its spans.
    state.record_spans()

    local must_wait, problem = plugins.call(plugin.name, phase, config)
    if problem then
      error(problem, 2)
    elseif must_wait then
      wait()
    end
  end
  origins[run] = { plugin = plugin, phase = phase }
  return run
end

-- The module with this name, or nil if it doesn't belong to a bundled plugin. `paths` is
-- `lua_package_path`.
function bundled.load(name, paths)
  local plugin = plugins.describe(name, paths)
  if not plugin then
    return nil
  elseif name:find("%.schema$") then
    return plugin.schema
  end

  local handler = { PRIORITY = plugin.priority, VERSION = kong.version }
  for _, phase in ipairs(FUNCTIONS) do
    handler[phase] = bundled.nothing
  end
  for _, phase in ipairs(plugin.phases) do
    handler[phase] = phase_function(plugin, phase)
  end
  return handler
end

-- If a handler does the same for requests as that of a bundled plugin, returns the unchanged schema
-- of this plugin.
function bundled.original_schema(handler)
  local plugin
  for _, phase in ipairs(FUNCTIONS) do
    local found = handler[phase]
    if found ~= nil and found ~= bundled.nothing and phase ~= "init_worker" then
      local origin = origins[found]
      if not origin or origin.phase ~= phase or plugin and plugin ~= origin.plugin then
        return nil
      end
      plugin = origin.plugin
    end
  end
  if not plugin then
    return nil
  end

  -- The handler may leave out phases that follow an early one, as those run anyway.
  local has_begun = false
  for _, phase in ipairs(plugin.phases) do
    if not origins[handler[phase]] and (EARLY[phase] or not has_begun) then
      return nil
    end
    has_begun = has_begun or EARLY[phase]
  end
  return plugin.schema
end

return bundled

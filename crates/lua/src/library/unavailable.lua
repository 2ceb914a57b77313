-- Functions of Kong and OpenResty that Troop doesn't have. Calling one says so.
-- crates/lua/src/scan.rs looks for names in the text of this file.

local native, state, ngx, kong = ...
local error, rawget, rawset, setmetatable = error, rawget, rawset, setmetatable

local NAMES = [[
  kong.cache.get_bulk kong.cache.safe_set
  kong.client.authenticate_consumer_group_by_consumer_id
  kong.client.set_authenticated_consumer_group kong.client.set_authenticated_consumer_groups
  kong.client.tls.disable_http2_alpn kong.client.tls.disable_session_reuse kong.client.tls.request_client_certificate
  kong.client.tls.set_client_verify
  kong.cluster.get_id kong.cluster_events.broadcast kong.cluster_events.subscribe
  kong.db.consumers.delete kong.db.consumers.insert kong.db.consumers.page
  kong.db.consumers.update kong.db.consumers.upsert
  kong.db.routes.delete kong.db.routes.insert kong.db.routes.page
  kong.db.routes.update kong.db.routes.upsert
  kong.db.services.delete kong.db.services.insert kong.db.services.page
  kong.db.services.update kong.db.services.upsert
  kong.db.upstreams.delete kong.db.upstreams.insert kong.db.upstreams.page
  kong.db.upstreams.update kong.db.upstreams.upsert
  kong.dns.resolve kong.dns.toip
  kong.jwe.decode kong.jwe.decrypt kong.jwe.encrypt
  kong.log.deprecation.write kong.nginx.get_statistics
  kong.service.set_target_retry_callback kong.service.set_tls_cert_key
  kong.service.set_tls_verify kong.service.set_tls_verify_depth kong.service.set_tls_verify_store
  kong.telemetry.log
  kong.vault.parse_reference kong.vault.try kong.vault.update kong.vault.warmup
  ngx.config.nginx_configure
  ngx.exec ngx.location.capture ngx.location.capture_multi
  ngx.on_abort ngx.req.append_body ngx.req.discard_body ngx.req.finish_body
  ngx.req.init_body ngx.req.raw_header ngx.req.set_body_file ngx.req.set_uri ngx.req.socket
  ngx.thread.kill ngx.thread.spawn ngx.thread.wait
]]

state.placeholders = setmetatable({}, { __mode = "k" })

-- A function that says that Troop doesn't have it.
function state.placeholder(name)
  local function fail() error(name .. " is not available in Troop", 2) end
  state.placeholders[fail] = true
  return fail
end

-- Adds such functions to a table. `names` are separated by spaces, and errors show them after `prefix`.
function state.add_placeholders(fields, prefix, names)
  for name in names:gmatch("%S+") do
    fields[name] = state.placeholder(prefix .. name)
  end
end

for name in NAMES:gmatch("%S+") do
  local at, last = { kong = kong, ngx = ngx }, nil
  for part in name:gmatch("[^.]+") do
    if last then
      if rawget(at, last) == nil then
        rawset(at, last, {})
      end
      at = rawget(at, last)
    end
    last = part
  end
  if rawget(at, last) == nil then
    rawset(at, last, state.placeholder(name))
  end
end

-- A table of which each missing field says so.
local function unavailable(path, available)
  return setmetatable(available, {
    __index = function(_, name) error(path .. "." .. name .. " is not available in Troop", 2) end,
  })
end

unavailable("kong.db.plugins", kong.db.plugins)
unavailable("kong.db", kong.db)

-- What the sandbox has in place of the files in `privileged/`. Functions only fail when called.
for _, path in ipairs(native.privileged) do
  local root, part = path:match("^(.*)%.(.*)$")
  local function refuse()
    error(path .. " is not allowed within sandbox; "
      .. "the setting untrusted_lua_sandbox_environment allows it", 2)
  end
  local has_values = part == "shared" or part == "configuration"
  local index = has_values and refuse or function() return refuse end
  rawset(root == "ngx" and ngx or kong, part, setmetatable({}, { __index = index }))
end

return unavailable

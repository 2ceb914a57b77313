-- What Kong itself keeps in `ngx.ctx` and `kong.ctx.shared`. Code that was written for Kong reads
-- it, and changes some of it.

local native, state, kong, common = ...
local error, getmetatable, next, rawget, rawset = error, getmetatable, next, rawget, rawset
local setmetatable, tonumber, tostring, type = setmetatable, tonumber, tostring, type
local EARLY = common.phases("rewrite", "access")

-- `ngx.ctx.balancer_data`

local function set_target(to)
  return common.set_target(to.host, tonumber(to.port))
end

local function set_timeouts(to)
  return kong.service.set_timeouts(to.connect_timeout, to.send_timeout, to.read_timeout)
end

-- How to change a field. The tail calls let errors have the line of the user's code.
local balancer_fields = {
  host = set_target, port = set_target,
  scheme = function(to) return kong.service.request.set_scheme(to.scheme) end,
  retries = function(to) return kong.service.set_retries(to.retries) end,
  connect_timeout = set_timeouts, send_timeout = set_timeouts, read_timeout = set_timeouts,
}

local function balancer_data()
  local data = native.balancer()
  return data and setmetatable({}, {
    __index = data,
    __pairs = function() return next, data end,
    __newindex = function(_, name, value)
      local change = balancer_fields[name]
      if not change then
        error("ngx.ctx.balancer_data." .. tostring(name) .. " cannot be changed in Troop", 2)
      end
      data[name] = value
      return change(data)
    end,
  })
end

-- `ngx.ctx`

local read = {
  route = function() return native.entity("route") end,
  service = function() return native.entity("service") end,
  authenticated_consumer = state.consumer,
  authenticated_credential = kong.client.get_credential,
  authenticated_groups = native.groups,
  balancer_data = balancer_data,
  router_matches = function()
    local named, unnamed = native.captures()
    for name, value in next, named do
      unnamed[name] = value
    end
    return { uri_captures = unnamed }
  end,
  KONG_SPANS = function() return kong.tracing.get_spans() end,
  workspace = function() return native.variable("workspace_id") end,
}

local change = {
  authenticated_consumer = function(consumer)
    return state.authenticate(consumer, kong.client.get_credential())
  end,
  authenticated_credential = function(credential)
    return state.authenticate(state.consumer(), credential)
  end,
}

local of_nginx = {
  __index = function(_, name)
    if read[name] then
      return read[name]()
    elseif type(name) == "string" and name:sub(1, 5) == "KONG_" then
      return native.measured(name)
    end
  end,
  __newindex = function(values, name, value)
    if change[name] then
      return change[name](value)
    end
    rawset(values, name, value)
  end,
}

-- `ngx.ctx` of the current request.
function state.context()
  local values = state.request.ngx
  if type(values) == "table" and not getmetatable(values) then
    setmetatable(values, of_nginx)
  end
  return values
end

-- `kong.ctx.shared`

local of_plugins = {
  __index = function(_, name)
    if name == "authenticated_jwt_token" then
      return native.verified_token()
    elseif name == "authenticated_groups" then
      return native.groups()
    end
  end,
}

-- `kong.ctx.shared` of the current request.
function state.shared()
  local values = state.request.shared
  if not getmetatable(values) then
    setmetatable(values, of_plugins)
  end
  return values
end

-- Tells the plugin `opentelemetry` what the code has written into the fields of its spans.
function state.record_spans()
  local request = rawget(state, "request")
  if request and request.trace then
    request.trace.record_unfinished()
  end
end

-- Tells the plugin `acl` which groups the code has set.
function state.share_groups()
  if not EARLY[state.phase] then
    return
  end
  local request = state.request
  local groups = rawget(request.shared, "authenticated_groups")
  if type(groups) ~= "table" and type(request.ngx) == "table" then
    groups = rawget(request.ngx, "authenticated_groups")
  end
  if type(groups) == "table" then
    native.set_groups(groups)
  end
end

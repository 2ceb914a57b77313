-- Where `resty.session` keeps data that isn't in cookies. Storages have the interface and the keys
-- of those in lua-resty-session.

local _, _, _, use = ...

-- A storage on top of functions that `set`, `get` and `delete` a key, and `shorten` its life.
local function new_storage(options, backend)
  local function full_key(name, key)
    local prefix = options.prefix and options.prefix .. ":" or ""
    return prefix .. name .. ":" .. key .. (options.suffix and ":" .. options.suffix or "")
  end

  local storage = {}
  function storage.get(_, name, key) return backend.get(full_key(name, key)) end
  function storage.delete(_, name, key) return backend.delete(full_key(name, key)) end

  -- A session gets a new key whenever it is saved. The old one stays valid for `stale_ttl` seconds,
  -- for the requests that are on their way.
  function storage.set(_, name, key, value, ttl, _, old_key, stale_ttl, _, is_remembered)
    local ok, problem = backend.set(full_key(name, key), value, ttl)
    if not ok or not old_key then
      return ok, problem
    elseif is_remembered or stale_ttl <= 0 then
      return backend.delete(full_key(name, old_key))
    end
    return backend.shorten(full_key(name, old_key), stale_ttl)
  end

  return storage
end

local kinds = {}

function kinds.shm(options)
  local zone = options.zone or "sessions"
  local dictionary = use("ngx.shared")[zone]
    or error("the dictionary '" .. zone .. "' is not declared in nginx_http_lua_shared_dict", 0)

  return new_storage(options, {
    set = function(key, value, ttl) return dictionary:set(key, value, ttl) end,
    get = function(key) return dictionary:get(key) end,
    delete = function(key)
      dictionary:delete(key)
      return true
    end,
    shorten = function(key, ttl)
      if (dictionary:ttl(key) or 0) > ttl then
        dictionary:expire(key, ttl)
      end
      return true
    end,
  })
end

local function connect_to_redis(options)
  local redis = use("resty.redis").new()
  if options.connect_timeout or options.send_timeout or options.read_timeout then
    redis:set_timeouts(options.connect_timeout, options.send_timeout, options.read_timeout)
  end

  -- A connection keeps its user and its database, so other users of the server must not get it.
  local host, port = options.host or "127.0.0.1", options.port or 6379
  local identity = table.concat({ host, port, options.database or 0, options.username or "",
    options.password or "", tostring(options.ssl), tostring(options.ssl_verify) }, " ")
  local ok, problem = redis:connect(host, port, {
    pool = options.pool or "session " .. ngx.md5(identity), pool_size = options.pool_size,
    ssl = options.ssl, ssl_verify = options.ssl_verify, server_name = options.server_name,
  })

  if ok and options.password and redis:get_reused_times() == 0 then
    if options.username then
      ok, problem = redis:auth(options.username, options.password)
    else
      ok, problem = redis:auth(options.password)
    end
  end
  if ok and options.database then
    ok, problem = redis:select(options.database)
  end
  if not ok then
    redis:close()
    return nil, problem
  end
  return redis
end

function kinds.redis(options)
  local function send(command, ...)
    local redis, problem = connect_to_redis(options)
    if not redis then
      return nil, problem
    end
    local reply, failure = redis[command](redis, ...)
    if not reply then
      redis:close()
      return nil, failure
    end
    redis:set_keepalive(options.keepalive_timeout)
    return reply ~= ngx.null and reply or nil
  end

  return new_storage(options, {
    set = function(key, value, ttl) return send("set", key, value, "EX", ttl) end,
    get = function(key) return send("get", key) end,
    delete = function(key) return send("del", key) end,
    shorten = function(key, ttl)
      local left, problem = send("ttl", key)
      if left and left > ttl then
        return send("expire", key, ttl)
      end
      return left, problem
    end,
  })
end

-- The storage that the options of a session ask for. nil stands for cookies.
return function(options)
  local storage = options.storage
  if storage == nil or storage == "cookie" then
    return nil
  elseif type(storage) == "table" then
    return storage
  elseif not kinds[storage] then
    error("resty.session: the storage '" .. tostring(storage) .. "' is not available in Troop; "
      .. "use cookie, shm or redis, or install lua-resty-session", 0)
  end
  return kinds[storage](options[storage] or {})
end

-- The options of `resty.session`. Those that aren't implemented are rejected: code may rely on them
-- for its security, as on `bind`.

local native = ...

local function set_of(names)
  local set = {}
  for name in names:gmatch("%S+") do
    set[name] = true
  end
  return set
end

local DEFAULTS = {
  audience = "default", cookie_name = "session", cookie_path = "/", cookie_same_site = "Lax",
  cookie_http_only = true, remember = false, remember_cookie_name = "remember",
  remember_safety = "Medium", idling_timeout = 900, rolling_timeout = 3600,
  absolute_timeout = 86400, remember_rolling_timeout = 604800, remember_absolute_timeout = 2592000,
  stale_ttl = 10, touch_threshold = 60, compression_threshold = 1024,
}
local IMPLEMENTED = kong.table.merge(DEFAULTS, set_of([[
  secret secret_fallbacks ikm ikm_fallbacks subject enforce_same_subject
  cookie_prefix cookie_domain cookie_secure cookie_priority cookie_same_party cookie_partitioned
  request_headers response_headers storage hash_storage_key redis shm
]]))
-- These features are missing, so code can only turn them off.
local MAY_BE_FALSE = set_of("bind hash_subject revocation store_metadata")

-- The options of each storage, and the part of `ngx` that it uses.
local STORAGES = {
  shm = { needs = "ngx.shared", options = set_of("prefix suffix zone") },
  redis = {
    needs = "ngx.socket",
    options = set_of([[
      prefix suffix host port username password database ssl ssl_verify server_name
      connect_timeout send_timeout read_timeout keepalive_timeout pool pool_size
    ]]),
  },
}

local COOKIE_PREFIXES = { [""] = true, ["__Host-"] = true, ["__Secure-"] = true }
-- The iterations of PBKDF2 for each value of `remember_safety`.
local ITERATIONS = { None = false, Low = 1e3, Medium = 1e4, High = 1e5, ["Very High"] = 1e6 }

local function reject(name)
  error("resty.session: the option " .. name .. " is not available in Troop", 0)
end

local function check(options)
  for name, value in pairs(options) do
    if IMPLEMENTED[name] == nil and not (MAY_BE_FALSE[name] and value == false) then
      reject(tostring(name))
    end
  end

  local storage = STORAGES[options.storage]
  for name in pairs(storage and options[options.storage] or {}) do
    if not storage.options[name] then
      reject(options.storage .. "." .. tostring(name))
    end
  end

  if ITERATIONS[options.remember_safety] == nil then
    error("resty.session: invalid remember_safety", 0)
  elseif options.cookie_prefix and not COOKIE_PREFIXES[options.cookie_prefix] then
    error("resty.session: invalid cookie_prefix", 0)
  end
end

-- The given options, with defaults for the others.
local function complete(given, defaults)
  given = given or {}
  local options = kong.table.merge(defaults, given)

  -- A secret replaces the default key, also if that was given in the other form.
  if given.secret and not given.ikm then
    options.ikm = nil
  end
  if given.secret_fallbacks and not given.ikm_fallbacks then
    options.ikm_fallbacks = nil
  end

  check(options)
  return options
end

-- The same for code in the sandbox. `environment` is `untrusted_lua_sandbox_environment`.
local function in_sandbox(given, environment)
  local options = complete(given, DEFAULTS)

  local storage = STORAGES[options.storage]
  if storage and not set_of(table.concat(environment, " "))[storage.needs] then
    error("resty.session: the storage '" .. options.storage .. "' is not allowed within sandbox; "
      .. "it needs " .. storage.needs .. " in untrusted_lua_sandbox_environment", 0)
  end

  -- With the default key of custom plugins, the code could read and forge their sessions.
  if not options.ikm and not options.secret then
    options.ikm = native.hmac("sha256", native.group("node").secret(), "sessions of the sandbox")
  end
  return options
end

-- The keys that cookies may have been made with. New cookies get the first.
local function secrets(options)
  local current = options.ikm or options.secret and native.sha256(options.secret)
  local all = { current or native.group("node").secret() }
  for _, fallback in ipairs(options.ikm_fallbacks or options.secret_fallbacks or {}) do
    all[#all + 1] = options.ikm_fallbacks and fallback or native.sha256(fallback)
  end
  for _, ikm in ipairs(all) do
    assert(#ikm == 32, "invalid ikm size")
  end
  return all
end

return {
  DEFAULTS = DEFAULTS, ITERATIONS = ITERATIONS,
  complete = complete, in_sandbox = in_sandbox, secrets = secrets,
}

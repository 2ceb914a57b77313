-- Modules that code can load with `require`: some of OpenResty and Kong, and those in files.

local native, state, wait, ngx, kong = ...
local concat = table.concat
local error, ipairs, next, pairs, setmetatable = error, ipairs, next, pairs, setmetatable
local pcall, tonumber, tostring, type, raw_load = pcall, tonumber, tostring, type, load

local modules = {
  bit = bit, coroutine = coroutine, io = io, math = math, os = os, string = string, table = table,
}

-- JSON

local UNAVAILABLE_SETTINGS = {
  "decode_invalid_numbers", "decode_max_depth", "encode_invalid_numbers", "encode_max_depth",
  "encode_number_precision", "encode_skip_unsupported_value_types", "encode_sparse_array",
}

-- An instance of cjson with its own settings. A safe one returns errors instead of raising them.
local function new_cjson(is_safe)
  local cjson = { null = native.null, array_mt = native.array, empty_array_mt = native.empty_array }
  cjson.empty_array = setmetatable({}, native.array)
  -- `encode_keep_buffer` only decides when cjson frees memory, so results don't depend on it.
  local settings = {
    decode_array_with_array_mt = false, encode_empty_table_as_object = true,
    encode_escape_forward_slash = true, encode_keep_buffer = true,
  }

  function cjson.encode(value)
    local text, problem = native.encode_json(value, not settings.encode_empty_table_as_object,
      settings.encode_escape_forward_slash)
    if text then
      return text
    end
    return nil, is_safe and problem or error(problem, 2)
  end

  function cjson.decode(text)
    local ok, value
    if type(text) == "string" or type(text) == "number" then
      ok, value = native.decode_json(text, settings.decode_array_with_array_mt)
    else
      value = "bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")"
    end
    if ok then
      return value
    end
    return nil, is_safe and value or error(value, 2)
  end

  -- Each function returns its setting. Empty arrays always stay arrays.
  for name in pairs(settings) do
    cjson[name] = function(value)
      if type(value) == "boolean" or value == "on" or value == "off" then
        settings[name] = value == true or value == "on"
      elseif value ~= nil then
        error("bad argument #1 to '" .. name .. "' (invalid option '" .. tostring(value) .. "')", 2)
      end
      return settings[name]
    end
  end
  for _, name in ipairs(UNAVAILABLE_SETTINGS) do
    cjson[name] = function() error("cjson." .. name .. " is not available in Troop", 2) end
  end
  function cjson.new() return new_cjson(is_safe) end
  return cjson
end

modules.cjson, modules["cjson.safe"] = new_cjson(false), new_cjson(true)

-- Tables

local tables = { new = kong.table.new, clear = kong.table.clear }

function tables.nkeys(t)
  local n = 0
  for _ in pairs(t) do
    n = n + 1
  end
  return n
end

function tables.clone(t)
  local copy = {}
  for key, value in pairs(t) do
    copy[key] = value
  end
  return copy
end

function tables.isempty(t)
  return next(t) == nil
end

function tables.isarray(t)
  return type(t) == "table" and tables.nkeys(t) == #t
end

for name, f in pairs(tables) do
  modules["table." .. name] = f
end

local function deep_copy(value)
  if type(value) ~= "table" then
    return value
  end
  local copy = {}
  for key, field in pairs(value) do
    copy[deep_copy(key)] = deep_copy(field)
  end
  return copy
end

modules["kong.tools.table"] = {
  deep_copy = deep_copy, cycle_aware_deep_copy = deep_copy, shallow_copy = tables.clone,
  EMPTY = setmetatable({}, { __newindex = function() error("the table is read-only", 2) end }),
  is_array = tables.isarray, table_merge = kong.table.merge,
  table_contains = function(list, wanted)
    for _, value in pairs(list or {}) do
      if value == wanted then
        return true
      end
    end
    return false
  end,
}

-- Text, digests and random values

local function to_hex(text)
  return (text:gsub(".", function(c) return ("%02x"):format(c:byte()) end))
end

-- Splits at a text, or at white space, into at most `limit` parts. The last one has the rest.
local function split(text, separator, limit)
  if separator == "" then
    return { text }
  end
  local parts, at = {}, separator and 1 or text:find("%S") or #text + 1
  while #parts + 1 ~= limit do
    local from, to = text:find(separator or "%s+", at, separator ~= nil)
    if not from then
      break
    end
    parts[#parts + 1], at = text:sub(at, from - 1), to + 1
  end
  if at <= #text or separator and text ~= "" then
    parts[#parts + 1] = text:sub(at)
  end
  return parts
end

modules["kong.tools.string"] = {
  split = split,
  strip = function(text) return (tostring(text or ""):match("^%s*(.-)%s*$")) end,
  join = function(separator, parts) return concat(parts, separator) end,
}

local function uuid()
  local hex = to_hex(native.random_bytes(16))
  local variant = ("89ab"):sub(native.random() % 4 + 1):sub(1, 1)
  return concat({ hex:sub(1, 8), hex:sub(9, 12), "4" .. hex:sub(14, 16), variant .. hex:sub(18, 20),
    hex:sub(21) }, "-")
end

modules["kong.tools.uuid"] = {
  uuid = uuid,
  is_valid_uuid = function(text)
    local groups = ("%x"):rep(8) .. ("%-" .. ("%x"):rep(4)):rep(3) .. "%-" .. ("%x"):rep(12)
    return type(text) == "string" and text:find("^" .. groups .. "$") ~= nil
  end,
}
modules["resty.jit-uuid"] = setmetatable({
  generate_v4 = uuid, is_valid = modules["kong.tools.uuid"].is_valid_uuid,
  -- The random bytes need no seed.
  seed = function(seed) return seed or native.random() end,
}, { __call = uuid })
modules["kong.tools.rand"] = {
  get_rand_bytes = native.random_bytes,
  random_string = function() return to_hex(native.random_bytes(16)) end,
}
modules["kong.tools.http"] = {
  encode_args = ngx.encode_args,
  validate_header_name = function(name)
    if not name or name == "" then
      return nil, "no header name provided"
    elseif name:find("[^%w_-]") then
      return nil, "bad header name '" .. name
        .. "', allowed characters are A-Z, a-z, 0-9, '_', and '-'"
    end
    return name
  end,
}
modules["kong.tools.utils"] = {}
for _, part in ipairs({ "http", "rand", "string", "table", "uuid" }) do
  for name, f in pairs(modules["kong.tools." .. part]) do
    modules["kong.tools.utils"][name] = f
  end
end

modules["resty.string"] = { to_hex = to_hex, atoi = tonumber }
modules["resty.random"] = { bytes = native.random_bytes }

-- An object that collects text with `update` and returns its digest with `final`.
local function collector(digest, name)
  local parts = {}
  return {
    -- for signatures, which hash the text themselves
    name = name, text = function() return concat(parts) end,
    reset = function()
      parts = {}
      return true
    end,
    update = function(_, text)
      parts[#parts + 1] = text
      return true
    end,
    final = function(_, text) return digest(concat(parts) .. (text or "")) end,
  }
end

local digests = {}
for _, name in ipairs({ "md5", "sha1", "sha256", "sha384", "sha512" }) do
  digests[name] = native[name]
  modules["resty." .. name] = { new = function() return collector(native[name]) end }
end

modules["resty.openssl.digest"] = {
  new = function(name)
    name = (name or "sha1"):lower()
    local digest = digests[name]
    if not digest then
      return nil, "invalid digest type \"" .. name .. "\""
    end
    return collector(digest, name)
  end,
}
modules["resty.openssl.hmac"] = {
  new = function(key, name)
    name = (name or "sha1"):lower()
    if not native.hmac(name, key, "") then
      return nil, "invalid digest type \"" .. name .. "\""
    end
    return collector(function(text) return native.hmac(name, key, text) end)
  end,
}
modules["resty.openssl.mac"] = {
  new = function(key, kind, _, digest)
    if kind:upper() ~= "HMAC" then
      return nil, kind .. " is not available in Troop"
    end
    return modules["resty.openssl.hmac"].new(key, digest)
  end,
}

modules["ngx.base64"] = {
  encode_base64url = function(text)
    if type(text) ~= "string" then
      return nil, "must provide a string"
    end
    return (native.encode_base64(text, true):gsub("[+/]", { ["+"] = "-", ["/"] = "_" }))
  end,
  decode_base64url = function(text)
    if type(text) ~= "string" then
      return nil, "must provide a string"
    end
    local decoded = native.decode_base64((text:gsub("[-_]", { ["-"] = "+", _ = "/" })))
    if not decoded then
      return nil, "invalid input"
    end
    return decoded
  end,
}
modules["ngx.resp"] = ngx.resp
modules["ngx.errlog"] = { raw_log = ngx.log }

local re = setmetatable({}, { __index = ngx.re })
function re.split(subject, regex, options, context, limit)
  subject = tostring(subject)
  local parts, start = {}, context and context.pos or 1
  if start > #subject then
    return parts
  end
  local is_limited = limit and limit > 0
  local fields, search = 1, { pos = start }
  while search.pos <= #subject and not (is_limited and fields >= limit) do
    local separator, problem = ngx.re.match(subject, regex, options, search)
    if problem then
      return nil, problem
    elseif not separator then
      break
    elseif search.pos == start then
      -- an empty match at the start of a field separates nothing: skip one character
      local is_utf8 = options and options:find("[uU]")
      search.pos = is_utf8 and subject:match("^.[\128-\191]*()", start) or start + 1
    else
      parts[#parts + 1] = subject:sub(start, search.pos - #separator[0] - 1)
      parts[#parts + 1] = separator[1] or nil
      fields, start = fields + 1, search.pos
    end
  end
  parts[#parts + 1] = subject:sub(start)
  while not is_limited and parts[#parts] == "" do
    parts[#parts] = nil
  end
  return parts
end
modules["ngx.re"] = re

-- Values that are kept until they expire or there are too many

local store = {}
local store_instance = { __index = store }

-- Removes the entry of a key, and adds `new`, if any, as the most recently used one.
local function replace(self, key, new)
  if self.is_changing then
    -- the time or memory limit interrupted a change, so the links may be broken
    self:flush_all()
  end
  self.is_changing = true
  local old, ring = self.entries[key], self.ring
  if old then
    old.newer.older, old.older.newer = old.older, old.newer
    self.entries[key], self.length = nil, self.length - 1
  end
  if new then
    new.newer, new.older = ring, ring.older
    new.older.newer, ring.older = new, new
    self.entries[key], self.length = new, self.length + 1
  end
  self.is_changing = false
end

function store:get(key)
  local entry = self.entries[key]
  if not entry then
    return nil
  elseif entry.expires and entry.expires <= native.now() then
    self:delete(key)
    return nil, entry.value
  end
  replace(self, key, entry)
  return entry.value
end

function store:set(key, value, seconds)
  if key == nil then
    error("the key is nil", 2)
  end
  local expires = seconds and seconds > 0 and native.now() + seconds
  replace(self, key, { key = key, value = value, expires = expires })
  while self.length > self.size do
    self:delete(self.ring.newer.key)
  end
end

function store:delete(key) replace(self, key, nil) end
function store:count() return self.length end
function store:capacity() return self.size end

-- The most recently used keys first. A `limit` of 0 means all.
function store:get_keys(limit, keys)
  keys = keys or {}
  local entry, n = self.ring.older, 0
  while entry ~= self.ring and (not limit or limit == 0 or n < limit) do
    n = n + 1
    keys[n], entry = entry.key, entry.older
  end
  keys[n + 1] = nil
  return keys
end

-- The entries form a ring: `ring.older` is the most recently used one, `ring.newer` the least.
function store:flush_all()
  local ring = {}
  ring.newer, ring.older = ring, ring
  self.is_changing = true
  self.entries, self.ring, self.length = {}, ring, 0
  self.is_changing = false
end

local function new_store(size)
  if size < 1 then
    return nil, "size too small"
  end
  local new = setmetatable({ size = size }, store_instance)
  new:flush_all()
  return new
end

modules["resty.lrucache"] = { new = new_store }

-- Each worker has its own values, and `invalidate` only reaches one of them. So values are only
-- kept for a short time.
local MAX_SECONDS = 60

function state.new_cache()
  -- Values are in a table, because nil is cached as well.
  local cache, cached = {}, new_store(10000)

  function cache.renew(_, key, options, load, ...)
    local ok, value, problem, seconds = pcall(load, ...)
    if not ok then
      return nil, "callback threw an error: " .. tostring(value)
    elseif problem then
      return nil, problem
    elseif seconds and seconds < 0 then
      return value, nil, 3
    end
    seconds = seconds or options and (value == nil and options.neg_ttl or options.ttl) or 0
    seconds = seconds > 0 and seconds < MAX_SECONDS and seconds or MAX_SECONDS
    cached:set(key, { value }, seconds)
    return value, nil, 3
  end

  function cache.get(_, key, options, load, ...)
    local known = cached:get(key)
    if known or not load then
      return known and known[1], nil, 1
    end
    return cache:renew(key, options, load, ...)
  end

  function cache.probe(_, key)
    local known = cached:get(key)
    if known then
      return cached.entries[key].expires - native.now(), nil, known[1]
    end
  end

  function cache.invalidate(_, key) cached:delete(key) end
  cache.invalidate_local = cache.invalidate
  function cache.purge() cached:flush_all() end
  return cache
end

kong.cache = state.new_cache()

-- Constants

modules["kong.meta"] = { version = kong.version, _VERSION = kong.version, _NAME = "kong" }
modules["kong.constants"] = {
  HEADERS = {
    ANONYMOUS = "X-Anonymous-Consumer", AUTHENTICATED_GROUPS = "X-Authenticated-Groups",
    CONSUMER_CUSTOM_ID = "X-Consumer-Custom-ID", CONSUMER_GROUPS = "X-Consumer-Groups",
    CONSUMER_ID = "X-Consumer-ID", CONSUMER_USERNAME = "X-Consumer-Username",
    CREDENTIAL_IDENTIFIER = "X-Credential-Identifier", FORWARDED_HOST = "X-Forwarded-Host",
    FORWARDED_PATH = "X-Forwarded-Path", FORWARDED_PREFIX = "X-Forwarded-Prefix",
    RATELIMIT_LIMIT = "X-RateLimit-Limit", RATELIMIT_REMAINING = "X-RateLimit-Remaining",
    PROXY_LATENCY = "X-Kong-Proxy-Latency", REQUEST_ID = "X-Kong-Request-Id",
    RESPONSE_LATENCY = "X-Kong-Response-Latency", UPSTREAM_LATENCY = "X-Kong-Upstream-Latency",
  },
}

-- Loading

local files = {}
-- The tables that `use` has returned. The sandbox must not change them.
state.built_in = { [kong] = true, [ngx] = true }
-- For some of these tables, a function that creates what the sandbox gets instead. Its argument is
-- the list in `untrusted_lua_sandbox_environment`.
state.sandbox_versions = {}

-- One of the modules above, or a file of crates/lua/src/library.rs.
local function use(name)
  if not files[name] then
    local module = modules[name] or native.compile(name)(native, state, wait, use)
    files[name], state.built_in[module] = module, type(module) == "table"
  end
  return files[name]
end

function state.has_module(name) return modules[name] ~= nil or native.has_module(name) end

-- Users may have a fuller version of these. It is used unless it fails to load.
local REPLACEABLE = {
  ["kong.tools.gzip"] = true, ["kong.tools.queue"] = true, ["kong.tools.redis.schema"] = true,
  ["kong.tools.timestamp"] = true, ["resty.hmac"] = true, ["resty.redis"] = true, ltn12 = true,
  ["kong.tools.sha256"] = true, ["resty.aes"] = true, ["resty.http_headers"] = true,
  ["resty.ipmatcher"] = true, ["resty.lock"] = true, ["string.buffer"] = true, lfs = true,
  mime = true, socket = true, zlib = true, inspect = true, ["resty.session"] = true,
}

-- What to do about a module that is missing.
local function advice(name)
  if name:find("^pl%.") then
    return "install the package lua-penlight"
  elseif name:find("^kong%.tools%.") then
    return "replace it with your own code"
  end
  return "if it is written in Lua, add its folder to lua_package_path"
end

-- The function `require` and the table `package` for an environment. `paths` is
-- `lua_package_path`.
local function requirer(paths, env)
  local package = { config = package.config, path = paths, cpath = "", loaded = {}, preload = {} }

  local function run_file(name)
    local text, path = native.module(name, package.path)
    if not text and name == "ffi" then
      error("module 'ffi' is not available in Troop: Lua code can't call C libraries", 3)
    elseif not text then
      error("module '" .. name .. "' is not available in Troop, and not in " .. path .. "; "
        .. advice(tostring(name)) .. " (see docs/reference/lua-plugins.md)", 3)
    end
    local chunk, problem = raw_load(text, "@" .. path, "t", env)
    return (chunk or error(problem, 0))(name)
  end

  local function require(name)
    local module = package.loaded[name]
    if module ~= nil then
      return module
    elseif package.preload[name] then
      module = package.preload[name](name)
    elseif name == "ngx" then
      -- Environments differ in the parts that they have.
      module = env.ngx
    elseif REPLACEABLE[name] then
      local ok, own = pcall(run_file, name)
      module = ok and own or use(name)
    elseif state.has_module(name) then
      module = use(name)
    else
      local is_of_plugin = tostring(name):find("^kong%.plugins%.")
      module = is_of_plugin and use("bundled").load(name, package.path) or run_file(name)
    end
    if module == nil then
      module = package.loaded[name] or true
    end
    package.loaded[name] = module
    return module
  end

  return require, package
end

return modules, requirer, use

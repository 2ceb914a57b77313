-- Sessions, with the interface of lua-resty-session 4.
--
-- A session has an entry `{ data, audience, subject }` for each audience. It is kept in a cookie
-- that ends with the browser, and with the option `remember` also in a second one that lasts.

local native, state, _, use = ...
local session_options = use("session_options")
local cookies, storage_for = use("session_cookies"), use("session_storage")
local base64, json = use("ngx.base64"), use("cjson.safe").new()

-- Browsers keep no cookie for more than 400 days.
local MAX_LIFETIME = 400 * 86400
local HEADERS = {
  id = "Session-Id", audience = "Session-Audience", subject = "Session-Subject",
  timeout = "Session-Timeout", idling_timeout = "Session-Idling-Timeout",
  rolling_timeout = "Session-Rolling-Timeout", absolute_timeout = "Session-Absolute-Timeout",
}

-- The attributes of cookies

local function cookie_prefix(options)
  local prefix = options.cookie_prefix
  return (prefix == "__Host-" or prefix == "__Secure-") and prefix or ""
end

local function cookie_attributes(options)
  local prefix, path, domain = cookie_prefix(options), options.cookie_path, options.cookie_domain
  if prefix == "__Host-" then
    path, domain = "/", nil
  end
  local has_domain = domain and domain ~= "" and domain ~= "localhost"
  local is_secure = options.cookie_secure or prefix ~= "" or options.cookie_same_party
    or options.cookie_same_site == "None"

  return table.concat({
    has_domain and "; Domain=" .. domain or "",
    "; Path=", path,
    "; SameSite=", options.cookie_same_site,
    options.cookie_priority and "; Priority=" .. options.cookie_priority or "",
    options.cookie_same_party and "; SameParty" or "",
    options.cookie_partitioned and "; Partitioned" or "",
    is_secure and "; Secure" or "",
    options.cookie_http_only and "; HttpOnly" or "",
  })
end

-- The two cookies of a session
--
-- Each is a table with its `name` and `timeouts`. Once it was read or written, it also has a
-- `header` and a `payload`.

-- The seconds until each timeout that isn't disabled.
local function time_left(cookie, header)
  local saved = header.created + header.rolling_offset
  local starts = { absolute = header.created, rolling = saved, idling = saved + header.idling_offset }
  local left = {}
  for kind, timeout in pairs(cookie.timeouts) do
    left[kind] = timeout > 0 and starts[kind] + timeout - ngx.time() or nil
  end
  return left
end

local function lifetime(cookie)
  local timeout = cookie.timeouts.rolling
  return timeout > 0 and math.min(timeout, MAX_LIFETIME) or MAX_LIFETIME
end

local function storage_key(self, header)
  local key = self.options.hash_storage_key and native.sha256(header.id) or header.id
  return base64.encode_base64url(key)
end

-- Checks a cookie of the request, and sets its `header` and `payload`.
local function read(self, cookie)
  local text = cookies.read(cookie.name)
  if not text then
    return nil, "missing session cookie"
  end
  local header, payload = cookies.decode_header(text, self.secrets, self.storage ~= nil)
  if not header then
    return nil, payload
  end

  local left = time_left(cookie, header)
  for _, kind in ipairs({ "absolute", "rolling", "idling" }) do
    if left[kind] and left[kind] < 0 then
      return nil, "session " .. kind .. " timeout exceeded"
    end
  end

  if self.storage then
    local stored, problem = self.storage:get(cookie.name, storage_key(self, header), ngx.time())
    stored = stored and json.decode(stored)
    if type(stored) ~= "table" or type(stored[1]) ~= "string" then
      return nil, "unable to load session" .. (problem and " (" .. problem .. ")" or "")
    end
    payload = stored[1]
  end

  cookie.header, cookie.payload = header, payload
  return true
end

-- Takes the entries from a cookie of the request. If they are only for other audiences, they are
-- kept, but the session stays new.
local function load(self, cookie)
  local ok, problem = read(self, cookie)
  if not ok then
    return nil, problem
  end
  local text, failure = cookies.decrypt(cookie.header, cookie.payload, cookie.iterations)
  local entries = text and json.decode(text)
  if type(entries) ~= "table" then
    cookie.header, cookie.payload = nil, nil
    return nil, failure or "unable to json decode session data"
  end

  self.entries = entries
  for _, entry in ipairs(entries) do
    if entry[2] == self.entry[2] then
      self.entry, self.state = entry, "open"
      return true
    end
  end
  entries[#entries + 1] = self.entry
  return nil, "missing session audience"
end

local function send(self, cookie, header, payload)
  local text = cookies.encode_header(header) .. (self.storage and "" or payload)
  local expiry
  if cookie == self.remember_cookie then
    local seconds = lifetime(cookie)
    expiry = "; Expires=" .. ngx.http_time(ngx.time() + seconds) .. "; Max-Age=" .. seconds
  end

  local ok, problem = cookies.write(cookie.name, text, self.attributes, expiry)
  if ok then
    cookie.header, cookie.payload = header, payload
  end
  return ok, problem
end

-- Saves the entries under a new ID.
local function write(self, cookie)
  local data, problem = json.encode(self.entries)
  if not data then
    return nil, "unable to json encode session data (" .. problem .. ")"
  end

  local now, old = ngx.time(), cookie.header
  local created = old and math.min(old.created, now) or now
  local header = { ikm = self.secrets[1], created = created, rolling_offset = now - created }
  local payload, failure = cookies.encrypt(header, data, {
    is_stored = self.storage ~= nil, iterations = cookie.iterations,
    compression_threshold = self.options.compression_threshold,
  })
  if not payload then
    return nil, failure
  end

  if self.storage then
    local ok, refusal = self.storage:set(cookie.name, storage_key(self, header),
      json.encode({ payload }), lifetime(cookie), now, old and storage_key(self, old),
      self.options.stale_ttl, nil, cookie == self.remember_cookie)
    if not ok then
      return nil, "unable to store session data (" .. tostring(refusal) .. ")"
    end
  end
  return send(self, cookie, header, payload)
end

local function delete(self, cookie)
  if self.storage and cookie.header then
    local ok, problem = self.storage:delete(cookie.name, storage_key(self, cookie.header), ngx.time())
    if not ok then
      return nil, "unable to destroy session (" .. tostring(problem) .. ")"
    end
  end
  cookies.delete(cookie.name, self.attributes, 1)
  return true
end

-- Writes or deletes the session's cookie, and the lasting one if the session is remembered.
local function change_cookies(self, change)
  local ok, problem = change(self, self.cookie)
  if not ok or not self.remember then
    return ok, problem
  end

  -- If the request has the lasting cookie, its age and its place in the storage still count.
  if not self.remember_cookie.header then
    read(self, self.remember_cookie)
  end
  return change(self, self.remember_cookie)
end

-- Methods

local methods = {}
local instance = { __index = methods }

local function usable(self)
  if self.state == "closed" then
    error("the session is closed", 3)
  end
  return self
end

local function opened(self)
  if self.state ~= "open" then
    error("the session doesn't exist or is closed", 3)
  end
  return self
end

local function keep_entries(self, is_kept)
  for at = #self.entries, 1, -1 do
    if not is_kept(self.entries[at]) then
      table.remove(self.entries, at)
    end
  end
end

function methods:get(key) return usable(self).entry[1][key] end
function methods:set(key, value) usable(self).entry[1][key] = value end
function methods:get_data() return usable(self).entry[1] end
function methods:get_audience() return usable(self).entry[2] end
function methods:get_subject() return usable(self).entry[3] end
function methods:set_subject(subject) usable(self).entry[3] = subject end
function methods:get_remember() return usable(self).remember end
function methods:set_remember(remember) usable(self).remember = remember == true end
function methods:close() self.state = "closed" end

function methods:set_data(data)
  assert(type(data) == "table", "invalid session data")
  usable(self).entry[1] = data
end

function methods:set_audience(audience)
  usable(self).entry[2] = audience
  keep_entries(self, function(entry) return entry == self.entry or entry[2] ~= audience end)
end

function methods:get_property(name)
  local header = usable(self).cookie.header
  if name == "audience" then
    return self.entry[2]
  elseif name == "subject" then
    return self.entry[3]
  elseif not header then
    return nil
  elseif name == "id" then
    return base64.encode_base64url(header.id)
  elseif name == "nonce" then
    return header.id
  end

  local left = time_left(self.cookie, header)
  if name == "timeout" then
    return next(left) and math.min(left.absolute or math.huge, left.rolling or math.huge,
      left.idling or math.huge)
  end
  local kind = name:match("^(%a+)[_-]timeout$")
  if not self.cookie.timeouts[kind] then
    error("the session property '" .. name .. "' is not available in Troop", 2)
  end
  return left[kind]
end

function methods:open()
  local ok, problem = load(self, self.cookie)
  -- A cookie that has a header is valid, but only for other audiences.
  if ok or self.cookie.header or not self.remember or not load(self, self.remember_cookie) then
    return ok, problem
  end

  ok, problem = change_cookies(self, write)
  self.state = ok and "open" or "new"
  return ok, problem
end

function methods:save()
  if usable(self).options.enforce_same_subject then
    keep_entries(self, function(entry) return entry[3] == self.entry[3] end)
  end
  local ok, problem = change_cookies(self, write)
  if ok then
    self.state = "open"
  end
  return ok, problem
end

-- Restarts the idling timeout. The ID and the data stay the same.
function methods:touch()
  local header = opened(self).cookie.header
  local since_saved = ngx.time() - header.created - header.rolling_offset
  header.idling_offset = math.max(0, math.min(since_saved, 2 ^ 24 - 1))
  return send(self, self.cookie, header, self.cookie.payload)
end

-- Saves or touches the session, if one of its timeouts has come closer.
function methods:refresh()
  local header, timeouts = opened(self).cookie.header, self.cookie.timeouts
  local since_saved = ngx.time() - header.created - header.rolling_offset
  if timeouts.rolling > 0 and since_saved > math.ceil(0.75 * timeouts.rolling) then
    return write(self, self.cookie)
  elseif timeouts.idling > 0 and since_saved - header.idling_offset > self.options.touch_threshold then
    return self:touch()
  end
  return true
end

local function finish(self, change)
  local ok, problem = change_cookies(self, change)
  if ok then
    self:close()
  end
  return ok, problem
end

-- Ends the session for all audiences.
function methods:destroy() return finish(opened(self), delete) end

-- Ends the session for its own audience.
function methods:logout()
  keep_entries(opened(self), function(entry) return entry ~= self.entry end)
  return finish(self, #self.entries == 0 and delete or write)
end

function methods:clear_request_cookie()
  cookies.hide(opened(self).cookie.name)
  if self.remember then
    cookies.hide(self.remember_cookie.name)
  end
end

-- Sets headers to the properties that the arguments name, or else to the `configured` ones.
local function set_headers(self, set, configured, ...)
  local names = type((...)) == "table" and (...) or (...) and { ... } or configured or {}
  for _, name in ipairs(names) do
    local header = HEADERS[name:gsub("-", "_")] or error("invalid session header " .. name, 3)
    local value = self:get_property(name)
    if value then
      set(header, value)
    end
  end
end

function methods:set_request_headers(...)
  set_headers(opened(self), ngx.req.set_header, self.options.request_headers, ...)
end

function methods:set_response_headers(...)
  local function set(name, value) ngx.header[name] = value end
  set_headers(opened(self), set, self.options.response_headers, ...)
end

function methods:set_headers(...)
  self:set_request_headers(...)
  self:set_response_headers(...)
end

-- The module

local function new_session(options)
  local prefix, entry = cookie_prefix(options), { {}, options.audience, options.subject }
  return setmetatable({
    state = "new", options = options, secrets = session_options.secrets(options),
    storage = storage_for(options), attributes = cookie_attributes(options),
    remember = options.remember, entries = { entry }, entry = entry,
    cookie = {
      name = prefix .. options.cookie_name,
      timeouts = {
        absolute = options.absolute_timeout, rolling = options.rolling_timeout,
        idling = options.idling_timeout,
      },
    },
    remember_cookie = {
      name = prefix .. options.remember_cookie_name,
      timeouts = {
        absolute = options.remember_absolute_timeout, rolling = options.remember_rolling_timeout,
      },
      iterations = session_options.ITERATIONS[options.remember_safety],
    },
  }, instance)
end

-- What code gets for a session: its methods and its `state`. The other fields contain its keys.
local function public_part(private)
  local info = {}
  state.add_placeholders(info, "session.info:", "get set save")

  return setmetatable({ info = info }, {
    __index = function(_, name)
      if name == "state" then
        return private.state
      end
      local method = methods[name]
      return method and function(_, ...) return method(private, ...) end
    end,
  })
end

-- The functions of the module, except `init`. `complete` adds the defaults to given options.
local function new_module(complete)
  local session = { _VERSION = "4.0.5" }

  function session.new(options) return public_part(new_session(complete(options))) end

  -- Returns the session, why it couldn't be opened, and whether it exists.
  function session.open(options)
    local self = session.new(options)
    local exists, problem = self:open()
    return self, problem, exists == true
  end

  -- Like `open`, and also returns whether the session could be refreshed.
  function session.start(options)
    local self, problem, exists = session.open(options)
    if not exists then
      return self, problem, false, false
    end
    local refreshed, failure = self:refresh()
    return self, failure, true, refreshed == true
  end

  -- These return whether they have succeeded, an error, whether the session existed, and whether it
  -- has ended.
  for _, name in ipairs({ "logout", "destroy" }) do
    session[name] = function(options)
      local self, problem, exists = session.open(options)
      if not exists then
        return nil, problem, false, false
      end
      local ok, failure = self[name](self)
      return ok, failure, true, ok == true
    end
  end

  return session
end

local defaults = session_options.DEFAULTS
local trusted = new_module(function(given) return session_options.complete(given, defaults) end)

-- Changes the default options of this worker, except for code in the sandbox.
function trusted.init(given) defaults = session_options.complete(given, defaults) end

state.sandbox_versions[trusted] = function(environment)
  local session = new_module(function(given) return session_options.in_sandbox(given, environment) end)
  function session.init()
    error("resty.session: init is not allowed within sandbox, as it would affect other plugins; "
      .. "pass the options to new, open or start", 2)
  end
  return session
end

return trusted

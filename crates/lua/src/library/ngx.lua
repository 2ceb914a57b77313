-- The part of OpenResty's `ngx` that doesn't need nginx.

local native, state, wait = ...
local concat, sort = table.concat, table.sort
local REQUEST, RESPONSE = false, true

local ngx = {
  OK = 0, ERROR = -1, AGAIN = -2, DONE = -4, DECLINED = -5, null = native.null,
  STDERR = 0, EMERG = 1, ALERT = 2, CRIT = 3, ERR = 4, WARN = 5, NOTICE = 6, INFO = 7, DEBUG = 8,
  HTTP_GET = 2, HTTP_HEAD = 4, HTTP_POST = 8, HTTP_PUT = 16, HTTP_DELETE = 32, HTTP_MKCOL = 64,
  HTTP_COPY = 128, HTTP_MOVE = 256, HTTP_OPTIONS = 512, HTTP_PROPFIND = 1024, HTTP_PROPPATCH = 2048,
  HTTP_LOCK = 4096, HTTP_UNLOCK = 8192, HTTP_PATCH = 16384, HTTP_TRACE = 32768,
  HTTP_CONTINUE = 100, HTTP_SWITCHING_PROTOCOLS = 101, HTTP_OK = 200, HTTP_CREATED = 201,
  HTTP_ACCEPTED = 202, HTTP_NO_CONTENT = 204, HTTP_PARTIAL_CONTENT = 206,
  HTTP_SPECIAL_RESPONSE = 300,
  HTTP_MOVED_PERMANENTLY = 301, HTTP_MOVED_TEMPORARILY = 302, HTTP_SEE_OTHER = 303,
  HTTP_NOT_MODIFIED = 304, HTTP_TEMPORARY_REDIRECT = 307, HTTP_PERMANENT_REDIRECT = 308,
  HTTP_BAD_REQUEST = 400, HTTP_UNAUTHORIZED = 401, HTTP_PAYMENT_REQUIRED = 402,
  HTTP_FORBIDDEN = 403,
  HTTP_NOT_FOUND = 404, HTTP_NOT_ALLOWED = 405, HTTP_NOT_ACCEPTABLE = 406,
  HTTP_REQUEST_TIMEOUT = 408,
  HTTP_CONFLICT = 409, HTTP_GONE = 410, HTTP_UPGRADE_REQUIRED = 426, HTTP_TOO_MANY_REQUESTS = 429,
  HTTP_CLOSE = 444, HTTP_ILLEGAL = 451, HTTP_INTERNAL_SERVER_ERROR = 500,
  HTTP_NOT_IMPLEMENTED = 501,
  HTTP_METHOD_NOT_IMPLEMENTED = 501, HTTP_BAD_GATEWAY = 502, HTTP_SERVICE_UNAVAILABLE = 503,
  HTTP_GATEWAY_TIMEOUT = 504, HTTP_VERSION_NOT_SUPPORTED = 505, HTTP_INSUFFICIENT_STORAGE = 507,
  now = native.now, decode_base64 = native.decode_base64,
  hmac_sha1 = function(key, value) return native.hmac("sha1", key, value) end,
  http_time = native.http_time, parse_http_time = native.parse_http_time,
}

-- The default limit for headers and arguments is 100. 0 stands for no limit.
local function maximum(limit)
  return limit == 0 and 1000 or limit or 100
end

local CAN_WAIT = { rewrite = true, access = true, response = true, timer = true }

local function early(name)
  if not CAN_WAIT[state.phase] then
    error("API disabled in the context of " .. state.phase .. ": " .. name, 3)
  end
end
state.early = early

local function text(value)
  return value == nil and "nil" or value == native.null and "null" or tostring(value)
end

-- The text of several arguments.
local function joined(...)
  local parts = { ... }
  for i = 1, select("#", ...) do
    parts[i] = text(parts[i])
  end
  return concat(parts)
end

-- The text of a value for a body. Arrays are concatenated, also nested ones.
local function flattened(value)
  if type(value) ~= "table" then
    return text(value)
  elseif #value == 0 and next(value) ~= nil then
    error("non-array table found", 0)
  end
  local parts = {}
  for i = 1, #value do
    parts[i] = flattened(value[i])
  end
  return concat(parts)
end
state.flattened = flattened

function ngx.time() return math.floor(native.now()) end
function ngx.update_time() end
function ngx.today() return os.date("%Y-%m-%d") end
function ngx.localtime() return os.date("%Y-%m-%d %H:%M:%S") end
function ngx.utctime() return os.date("!%Y-%m-%d %H:%M:%S") end
function ngx.cookie_time(seconds)
  return (native.http_time(seconds):gsub("^(%a+, %d+) (%a+) ", "%1-%2-"))
end
function ngx.get_phase() return state.phase end
function ngx.log(level, ...) native.log(level, joined(...)) end

-- With `kind` 0, the value is a whole URI instead of a part of one.
local function escape_uri(value, kind)
  if kind == 0 then
    return (value:gsub("[%c #%%?\128-\255]", native.escape))
  end
  return native.escape(value)
end

-- As in OpenResty, these take a missing header or argument for an empty text.
for name, encode in pairs({
  escape_uri = escape_uri, unescape_uri = native.unescape, encode_base64 = native.encode_base64,
  md5_bin = native.md5, sha1_bin = native.sha1,
  crc32_short = native.crc32, crc32_long = native.crc32,
}) do
  ngx[name] = function(value, ...) return encode(value == nil and "" or tostring(value), ...) end
end
local md5_bin = ngx.md5_bin

function ngx.md5(value)
  return (md5_bin(value):gsub(".", function(c) return ("%02x"):format(c:byte()) end))
end

local SQL_ESCAPES = {
  ["\0"] = "\\0", ["\b"] = "\\b", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t", ["\26"] = "\\Z",
  ["\\"] = "\\\\", ["'"] = "\\'", ['"'] = '\\"',
}

function ngx.quote_sql_str(value)
  return "'" .. tostring(value):gsub("[%c\\'\"]", SQL_ESCAPES) .. "'"
end

function ngx.decode_args(arguments, limit)
  return (native.arguments(arguments, maximum(limit)))
end

-- Encodes a table as a query, sorted by name. The values of a name keep their order.
function ngx.encode_args(arguments)
  local names, values, parts = {}, {}, {}
  for name, value in pairs(arguments) do
    name = native.escape(tostring(name))
    names[#names + 1], values[name] = name, value
  end
  sort(names)
  for _, name in ipairs(names) do
    local value = values[name]
    for _, one in ipairs(type(value) == "table" and value or { value }) do
      if one == true then
        parts[#parts + 1] = name
      elseif one ~= false then
        parts[#parts + 1] = name .. "=" .. native.escape(tostring(one))
      end
    end
  end
  return concat(parts, "&")
end

function ngx.sleep(seconds)
  early("ngx.sleep")
  native.sleep(tonumber(seconds) or error("invalid sleep duration", 2))
  wait()
end

-- Headers of a response that `ngx` sends itself.
local function print_to(...)
  early("ngx.print")
  local output = state.request.output or {}
  state.request.output = output
  local values = { ... }
  for i = 1, select("#", ...) do
    output[#output + 1] = flattened(values[i])
  end
end

function ngx.print(...)
  print_to(...)
  return 1
end

function ngx.say(...)
  print_to(...)
  print_to("\n")
  return 1
end

function ngx.send_headers() return ngx.print() end
function ngx.flush() return 1 end
function ngx.eof() return 1 end

-- The status of the response, or 0 if there is none yet.
local function current_status()
  local is_early = state.phase == "rewrite" or state.phase == "access"
  return is_early and state.request.status or native.status(false)
end

-- Ends the request. As in nginx, `ngx.status` takes precedence over `status`.
local function respond(status, body)
  local current = current_status()
  native.exit(current ~= 0 and current or status, {}, body)
end

-- Ends the request if the code has printed something. Filters must not send it again.
function state.finish_output()
  local output = state.request.output
  if output and CAN_WAIT[state.phase] then
    respond(200, concat(output))
    wait()
  end
end

local OK, DECLINED, ERR = ngx.OK, ngx.DECLINED, ngx.ERR

function ngx.exit(status)
  local is_filter = state.phase == "header_filter"
  if not is_filter then
    early("ngx.exit")
  end
  local continues = status == OK or status == DECLINED
  if not continues and not (type(status) == "number" and status >= 200) then
    -- not with `error`, which code could catch
    native.log(ERR, "request failed with ngx.exit(" .. text(status) .. ")")
    native.exit_with_error(500, {}, nil)
    return wait()
  end
  state.finish_output()
  if continues then
    state.share_groups()
    native.stop()
  elseif status >= 300 then
    native.exit_with_error(status, {}, nil)
  elseif is_filter then
    native.exit(status, {}, nil)
  else
    respond(status, nil)
  end
  wait()
end

function ngx.redirect(uri, status)
  early("ngx.redirect")
  native.exit(status or 302, { "Location", uri }, "")
  wait()
end

local methods = {}
for name, value in pairs(ngx) do
  if name:sub(1, 5) == "HTTP_" and not methods[value] then
    methods[value] = name:sub(6)
  end
end

-- With `raw`, the names keep their case, and the table only finds them in that spelling.
local function all_headers(of_response, limit, raw)
  local finish = raw and state.limited or state.with_any_case
  return finish(native.headers(of_response, maximum(limit), raw))
end

ngx.req = {
  get_method = function() return native.variable("request_method") end,
  set_method = function(method)
    early("ngx.req.set_method")
    native.set_method(methods[method] or error("unsupported HTTP method", 2))
  end,
  get_headers = function(limit, raw) return all_headers(REQUEST, limit, raw) end,
  set_header = function(name, value)
    if value == nil then
      return native.clear_header(REQUEST, name)
    end
    native.set_header(REQUEST, name, state.header_values(value))
  end,
  clear_header = function(name) native.clear_header(REQUEST, name) end,
  get_uri_args = function(limit)
    return state.limited(native.arguments(native.variable("args") or "", maximum(limit)))
  end,
  set_uri_args = function(arguments)
    early("ngx.req.set_uri_args")
    native.set_query(type(arguments) == "table" and ngx.encode_args(arguments) or text(arguments))
  end,
  read_body = function()
    early("ngx.req.read_body")
    if select(2, native.body()) == "wait" then
      wait()
      -- keeps it for later phases
      native.body(true)
    end
  end,
  get_body_data = function()
    local body = native.body(true)
    return body ~= "" and body or nil
  end,
  get_body_file = function() end,
  set_body_data = function(body)
    early("ngx.req.set_body_data")
    native.set_body(body)
  end,
  get_post_args = function(limit)
    local body = native.body(true)
    if not body then
      return nil, "request body is too large"
    end
    state.require_readable(body, false)
    return state.limited(native.arguments(body, maximum(limit)))
  end,
  is_internal = function() return false end,
  http_version = function() return tonumber((native.variable("server_protocol"):sub(6))) end,
  start_time = function() return tonumber(native.variable("started_at")) / 1000 end,
}

ngx.resp = {
  get_headers = function(limit, raw) return all_headers(RESPONSE, limit, raw) end,
  add_header = function(name, value)
    native.add_header(RESPONSE, name, state.header_values(value))
  end,
}

ngx.worker = {
  pid = function() return native.pid() end,
  exiting = function() return false end,
  id = function() return native.group("node").worker_id() end,
  count = function() return native.group("node").worker_count() end,
}
ngx.config = {
  subsystem = "http", debug = false,
  -- libraries compare these with the versions that they need
  nginx_version = 1025003, ngx_lua_version = 10026,
  prefix = function() return native.group("node").prefix() .. "/" end,
}

local variables = {
  args = function(value) native.set_query(value or "") end,
  upstream_host = native.set_upstream_host,
  upstream_scheme = function(value)
    if value ~= "http" and value ~= "https" then
      error("unsupported scheme: " .. text(value), 3)
    end
    native.set_scheme(value)
  end,
  upstream_uri = function(value)
    if value:sub(1, 1) ~= "/" then
      error("upstream_uri must start with /", 3)
    end
    native.set_path(value)
  end,
}
for _, name in ipairs({ "For", "Host", "Path", "Port", "Prefix", "Proto" }) do
  variables["upstream_x_forwarded_" .. name:lower()] = function(value)
    native.set_forwarded("X-Forwarded-" .. name, value or "")
  end
end

--- The value of a variable that code has set for the current request.
function state.own_variable(name)
  local request = rawget(state, "request")
  return request and request.variables and request.variables[name]
end

function state.set_own_variable(name, value)
  local request = state.request
  request.variables = request.variables or {}
  request.variables[name] = value ~= nil and tostring(value)
end

-- A variable that a `set` directive declares has its constant, until code changes or clears it.
local function declared_variable(name)
  name = tostring(name):lower()
  local constant = native.declared_variable(name)
  if constant and state.own_variable(name) ~= nil then
    return state.own_variable(name) or nil
  end
  return constant
end

ngx.var = setmetatable({}, {
  __index = function(_, name) return native.variable(name) or declared_variable(name) end,
  __newindex = function(_, name, value)
    name = text(name):lower()
    if native.declared_variable(name) then
      return state.set_own_variable(name, value)
    end

    early("changing ngx.var")
    local set = variables[name] or error('variable "' .. name .. '" not changeable', 2)
    set(value and text(value))
  end,
})

ngx.header = setmetatable({}, {
  __index = function(_, name) return native.header_values(RESPONSE, name) end,
  __newindex = function(_, name, value)
    if value == nil then
      return native.clear_header(RESPONSE, name)
    end
    native.set_header(RESPONSE, name, state.header_values(value))
  end,
})

-- Makes the current chunk the last one. Later ones are discarded.
function state.end_body()
  if not state.last then
    state.last = true
    native.end_body()
  end
end

-- The chunk of the body in `body_filter`, and whether it is the last one.
ngx.arg = setmetatable({}, {
  __index = function(_, n)
    if n == 1 then
      return state.chunk
    elseif n == 2 then
      return state.last
    end
  end,
  __newindex = function(_, n, value)
    if n ~= 1 and n ~= 2 or state.phase ~= "body_filter" then
      error("only ngx.arg[1] and ngx.arg[2] can be changed, in body_filter", 2)
    elseif n == 1 then
      state.chunk = type(value) == "table" and flattened(value) or value or ""
    elseif value then
      state.end_body()
    end
  end,
})

-- Regular expressions.

-- The captures, and where the match begins and ends; or `nil` and perhaps an error. An undecided
-- search fails, as code would take it for "no match" and let the request through.
local function search(subject, regex, options, at)
  local captures, from, to = native.regex(tostring(subject), regex, options, at or 1)
  if captures == false then
    return nil, from
  elseif captures == true then
    error(from, 3)
  end
  return captures, from, to
end

ngx.re = {}

function ngx.re.match(subject, regex, options, context, captures)
  local found, from, to = search(subject, regex, options, context and context.pos)
  if not found then
    return nil, from
  end
  if context then
    context.pos = to + 1
  end
  if captures then
    for name, value in pairs(found) do
      captures[name] = value
    end
    return captures
  end
  return found
end

function ngx.re.find(subject, regex, options, context, group)
  local found, from, to = search(subject, regex, options, context and context.pos)
  if not found then
    return nil, nil, from
  elseif group and group > 0 then
    error("only the whole match has a position", 2)
  end
  if context then
    context.pos = to + 1
  end
  return from, to
end

function ngx.re.gmatch(subject, regex, options)
  local at = 1
  return function()
    local found, from, to = search(subject, regex, options, at)
    if not found then
      return nil, from
    end
    at = to >= from and to + 1 or from + 1
    return found
  end
end

-- Replaces `$1` and `${1}` with captures, and `$$` with a dollar sign.
local function expanded(template, captures)
  return (template:gsub("%$({?)(%$?%d*)(}?)", function(open, name, close)
    if name == "$" then
      return "$" .. open .. close
    elseif name == "" then
      return nil
    end
    local value = captures[tonumber(name)]
    if open == "" then
      return (value or "") .. close
    end
    return value or ""
  end))
end

local function substituted(subject, regex, with, options, limit)
  subject = tostring(subject)
  local out, count, at = {}, 0, 1
  while count < limit do
    local found, from, to = search(subject, regex, options, at)
    if not found then
      if from then
        return nil, nil, from
      end
      break
    end
    count = count + 1
    out[#out + 1] = subject:sub(at, from - 1)
    out[#out + 1] = type(with) == "function" and text(with(found)) or expanded(with, found)
    at = to + 1
    if to < from then
      out[#out + 1] = subject:sub(from, from)
      at = from + 1
      if from > #subject then
        break
      end
    end
  end
  out[#out + 1] = subject:sub(at)
  return concat(out), count
end

function ngx.re.sub(subject, regex, with, options)
  return substituted(subject, regex, with, options, 1)
end
function ngx.re.gsub(subject, regex, with, options)
  return substituted(subject, regex, with, options, math.huge)
end

-- `ngx.status` and `ngx.ctx` depend on the request.
return setmetatable(ngx, {
  __index = function(_, name)
    if name == "status" then
      return current_status()
    elseif name == "ctx" then
      return state.context()
    end
  end,
  __newindex = function(self, name, value)
    if name == "ctx" then
      state.request.ngx = value
    elseif name ~= "status" then
      rawset(self, name, value)
    elseif state.phase == "header_filter" or state.phase == "response" then
      native.set_status(value)
    else
      state.request.status = value
    end
  end,
})

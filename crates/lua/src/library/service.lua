-- `kong.service` and `kong.response` of Kong's plugin development kit.

local native, state, wait, ngx, kong, common = ...
local concat, lower, sort = table.concat, string.lower, table.sort
local error, ipairs, pairs, tostring, type = error, ipairs, pairs, tostring, type
local phases, during, expect = common.phases, common.during, common.expect
local check_limit, media_type = common.check_limit, common.media_type
local parsed_body = common.parsed_body
local JSON, FORM, MULTIPART = common.JSON, common.FORM, common.MULTIPART
local REQUEST, RESPONSE = false, true

local EARLY = phases("rewrite", "access")
local ACCESS = phases("access")
local HEADERS = phases("rewrite", "access", "response", "header_filter")
local RESPONSES = phases("response", "header_filter", "body_filter", "log")
local BODY_FILTER = phases("body_filter")

local function check_header(name, value)
  if type(name) ~= "string" then
    error("header must be a string", 3)
  end
  local kind = type(value)
  if kind ~= "string" and kind ~= "number" and kind ~= "boolean" and kind ~= "table" then
    error("invalid header value for " .. name .. ": " .. kind, 3)
  end
end

local function check_headers(headers)
  if type(headers) ~= "table" then
    error("headers must be a table", 3)
  end
  for name, value in pairs(headers) do
    check_header(name, value)
  end
end

-- kong.service

-- Adds the functions that change the headers of the request to the service, or of the response.
-- `argument` is what errors call the name of a header.
local function add_header_functions(to, side, allowed, argument)
  local set_header = native.set_header
  function to.set_header(name, value)
    -- the most common call of all, without further calls
    if allowed[state.phase] and type(name) == "string" and type(value) == "string" then
      return set_header(side, name, value)
    end
    during(allowed)
    check_header(name, value)
    set_header(side, name, state.header_values(value))
  end

  function to.add_header(name, value)
    during(allowed)
    check_header(name, value)
    native.add_header(side, name, state.header_values(value))
  end

  function to.clear_header(name)
    during(allowed)
    expect(name, "string", argument)
    native.clear_header(side, name)
  end

  function to.set_headers(headers)
    during(allowed)
    check_headers(headers)
    for name, value in pairs(headers) do
      set_header(side, name, state.header_values(value))
    end
  end
end

local service = { request = {}, response = {} }
kong.service = service

function common.set_target(host, port, sets_host_header)
  during(ACCESS)
  expect(host, "string", "host")
  if host == "" or host:find("[^%w%.%-_:%[%]]") then
    error("host is invalid", 2)
  elseif type(port) ~= "number" or port < 0 or port > 65535 or port % 1 ~= 0 then
    error("port must be an integer between 0 and 65535", 2)
  end
  native.set_target(host, port)
  if sets_host_header then
    native.set_header(REQUEST, "Host", host)
  end
end

function service.set_target(host, port) return common.set_target(host, port, true) end

function service.set_upstream(name)
  during(ACCESS)
  expect(name, "string", "host")
  if not native.has_upstream(name) then
    return nil, "could not find an Upstream named '" .. name .. "'"
  end
  native.set_target(name)
  return true
end

function service.set_retries(retries)
  during(ACCESS)
  if type(retries) ~= "number" or retries < 0 or retries > 32767 or retries % 1 ~= 0 then
    error("retries must be an integer between 0 and 32767", 2)
  end
  native.set_retries(retries)
end

function service.set_timeouts(connect, write, read)
  during(ACCESS)
  for _, timeout in ipairs({ connect or 0, write or 0, read or 0 }) do
    if type(timeout) ~= "number" or timeout < 1 or timeout > 2147483646 or timeout % 1 ~= 0 then
      error("timeouts must be integers between 1 and 2147483646", 2)
    end
  end
  native.set_timeouts(connect, write, read)
end

local to_service = service.request
local METHODS = {}
for _, method in ipairs({
  "GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS", "MKCOL", "COPY", "MOVE", "PROPFIND",
  "PROPPATCH", "LOCK", "UNLOCK", "PATCH", "TRACE",
}) do
  METHODS[method] = true
end

function to_service.set_scheme(scheme)
  during(EARLY)
  if scheme ~= "http" and scheme ~= "https" then
    error("invalid scheme: " .. tostring(scheme), 2)
  end
  native.set_scheme(scheme)
end

-- The arguments of a query, followed by the request's other ones.
local function with_other_arguments(query)
  local arguments, known = {}, {}
  for argument in query:gmatch("[^&]+") do
    arguments[#arguments + 1], known[argument] = argument, true
  end
  for argument in (native.variable("args") or ""):gmatch("[^&]+") do
    if not known[argument] then
      arguments[#arguments + 1] = argument
    end
  end
  return concat(arguments, "&")
end

function to_service.set_path(path)
  during(EARLY)
  expect(path, "string", "path")
  if path:sub(1, 1) ~= "/" then
    error("path must start with /", 2)
  end
  local at = path:find("?", 1, true)
  if at then
    native.set_query(with_other_arguments(path:sub(at + 1)))
    path = path:sub(1, at - 1)
  end
  native.set_path(path)
end

function to_service.set_raw_query(query)
  during(EARLY)
  expect(query, "string", "query")
  native.set_query(query)
end

function to_service.set_query(arguments)
  during(EARLY)
  expect(arguments, "table", "args")
  native.set_query(ngx.encode_args(arguments))
end

function to_service.clear_query_arg(name)
  during(EARLY)
  expect(name, "string", "query argument name")
  local kept = {}
  for argument in (native.variable("args") or ""):gmatch("[^&]+") do
    if ngx.unescape_uri((argument:gsub("=.*", ""))) ~= name then
      kept[#kept + 1] = argument
    end
  end
  native.set_query(concat(kept, "&"))
end

function to_service.set_method(method)
  during(EARLY)
  expect(method, "string", "method")
  if not METHODS[method] then
    error("invalid method: " .. method, 2)
  end
  native.set_method(method)
end

add_header_functions(to_service, REQUEST, EARLY, "header")

function to_service.set_raw_body(body)
  during(EARLY)
  expect(body, "string", "body")
  native.set_body(body)
end

function to_service.set_body(arguments, mimetype)
  during(EARLY)
  expect(arguments, "table", "args")
  local content_type = mimetype or native.header(REQUEST, "content-type")
  if not content_type then
    return nil, "content type was neither explicitly given as an argument or received as a header"
  end
  expect(content_type, "string", "mime")
  local known = media_type(content_type)
  local body
  if known == FORM then
    body = ngx.encode_args(arguments)
  elseif known == JSON then
    local text, problem = native.encode_json(arguments)
    body = text or error(problem, 2)
  elseif known == MULTIPART then
    local names, fields = {}, {}
    for name in pairs(arguments) do
      names[#names + 1] = tostring(name)
    end
    sort(names)
    for _, name in ipairs(names) do
      local value = arguments[name]
      for _, one in ipairs(type(value) == "table" and value or { value }) do
        fields[#fields + 1], fields[#fields + 2] = name, tostring(one)
      end
    end
    body = native.encode_form(content_type, fields)
    if not body then
      -- there is no boundary, or a value contains it
      content_type = MULTIPART .. "; boundary=" .. ngx.md5(native.random_bytes(16))
      body = native.encode_form(content_type, fields) or error("cannot encode the form", 2)
    end
  else
    error("unsupported content type " .. content_type, 2)
  end
  native.set_body(body)
  native.set_header(REQUEST, "Content-Type", content_type)
  return true
end

function to_service.enable_buffering()
  during(EARLY)
  native.buffer_response()
end

local from_service = service.response

function from_service.get_status() during(RESPONSES) return native.status(true) end

function from_service.get_headers(limit)
  during(RESPONSES)
  return state.with_any_case(native.service_headers(check_limit(limit)))
end

function from_service.get_header(name)
  during(RESPONSES)
  expect(name, "string", "header name")
  return native.service_header(name)
end

local function service_body()
  local body = native.service_body()
  if not body then
    error("the response isn't buffered: it is larger than 1 MiB, or enable_buffering() wasn't "
      .. "called in the access phase", 3)
  end
  return body
end

function from_service.get_raw_body()
  during(RESPONSES)
  return (service_body())
end

function from_service.get_body(mimetype, limit)
  during(RESPONSES)
  local body, header = service_body(), native.service_header("content-type")
  return parsed_body(function() return body end, header, mimetype, check_limit(limit))
end

-- kong.response

local response = {}
kong.response = response

function response.get_status() during(RESPONSES) return native.status(false) end
function response.get_source() during(RESPONSES) return native.source() end

function response.get_header(name)
  during(RESPONSES)
  expect(name, "string", "header name")
  return native.header(RESPONSE, name)
end

function response.get_headers(limit)
  during(RESPONSES)
  return state.with_any_case(native.headers(RESPONSE, check_limit(limit)))
end

function response.set_status(status)
  during(HEADERS)
  if type(status) ~= "number" or status < 100 or status > 599 then
    error("code must be a number between 100 and 599", 2)
  end
  ngx.status = status
end

add_header_functions(response, RESPONSE, HEADERS, "header name")

-- The whole body, once its last chunk has arrived. The other chunks are held back.
function response.get_raw_body()
  during(BODY_FILTER)
  local body = native.hold_chunk(state.chunk, state.last)
  state.chunk = body or ""
  return body
end

function response.set_raw_body(body)
  during(BODY_FILTER)
  expect(body, "string", "body")
  state.chunk = body
  state.end_body()
end

-- Names and values of headers in one list, and whether there is a Content-Type.
local function header_list(headers)
  local list, has_type = {}, false
  for name, value in pairs(headers or {}) do
    name = name:gsub("_", "-")
    has_type = has_type or lower(name) == "content-type"
    for _, one in ipairs({ state.header_values(value) }) do
      list[#list + 1], list[#list + 2] = name, one
    end
  end
  return list, has_type
end

local function check_exit(status, headers)
  if type(status) ~= "number" or status < 100 or status > 599 or status % 1 ~= 0 then
    error("code must be a number between 100 and 599", 3)
  end
  if headers ~= nil then
    check_headers(headers)
  end
end

function response.exit(status, body, headers)
  during(HEADERS)
  check_exit(status, headers)
  local list, has_type = header_list(headers)
  if type(body) == "table" then
    local text, problem = native.encode_json(body)
    body = text or error(problem, 2)
    if not has_type then
      list[#list + 1], list[#list + 2] = "Content-Type", "application/json; charset=utf-8"
    end
  elseif body ~= nil and type(body) ~= "string" then
    error("body must be a nil, string or table", 2)
  end
  native.exit(status, list, body)
  wait()
end

function response.error(status, message, headers)
  during(HEADERS)
  check_exit(status, headers)
  if type(message) == "table" then
    local text, problem = native.encode_json(message)
    message = text or error(problem, 2)
  elseif message ~= nil then
    message = tostring(message)
  end
  native.exit_with_error(status, (header_list(headers)), message)
  wait()
end

-- An HTTP client with the interface of lua-resty-http.

local _, state, _, use = ...
local messages, new_headers = use("http_messages"), use("resty.http_headers").new
local parse_url, tcp = use("socket.url").parse, use("ngx.socket").tcp
local PORTS = { http = 80, https = 443 }
local USER_AGENT = "lua-resty-http/0.17.2 (Lua) ngx_lua/" .. ngx.config.ngx_lua_version

local http = { _VERSION = "0.17.2", _USER_AGENT = USER_AGENT }
local instance = { __index = http }
-- By client, or by a table that inherits from one. A sandbox that allows this module must not get
-- at them.
local sockets = setmetatable({}, {
  __mode = "k",
  __index = function(all, client)
    local socket = tcp()
    socket:settimeouts(unpack(client._timeouts or {}, 1, 3))
    all[client] = socket
    return socket
  end,
})

function http.new() return setmetatable({}, instance) end

function http:set_timeouts(...)
  self._timeouts = { ... }
  sockets[self]:settimeouts(...)
end

function http:set_timeout(timeout) self:set_timeouts(timeout, timeout, timeout) end
function http:get_reused_times() return sockets[self]:getreusedtimes() end
function http:set_proxy_options(options) self.proxy_opts = options end

function http:close()
  sockets[self]:close()
  return 1
end

function http:set_keepalive(idle, size)
  if self.keepalive and self.pending == 0 then
    return sockets[self]:setkeepalive(idle, size)
  elseif sockets[self]:close() then
    return 2, "connection must be closed"
  end
  -- `request_uri` has already released it
  return 1
end

-- The scheme, host, port, path and query in a list.
function http.parse_uri(_, uri, query_in_path)
  local scheme, authority, path, query = uri:match("^(%a*):?//([^/?#]+)([^?#]*)%??([^#]*)")
  scheme = scheme == "" and ngx.var.scheme or scheme and scheme:lower()
  local server = PORTS[scheme] and parse_url("//" .. authority)
  if not server or not server.host then
    return nil, "bad uri: " .. uri
  end
  path = path == "" and "/" or path
  if query_in_path ~= false and query ~= "" then
    path, query = path .. "?" .. query, nil
  end
  local host = server.host:find(":", 1, true) and "[" .. server.host .. "]" or server.host
  return { scheme, host, tonumber(server.port) or PORTS[scheme], path, query }
end

-- Connections

local function proxy_uri(options, scheme, host)
  if not options or options.no_proxy == "*" then
    return nil
  end
  for domain in (options.no_proxy or ""):gmatch("%.?([^,%s]+)") do
    if ("." .. host):sub(-#domain - 1):lower() == "." .. domain:lower() then
      return nil
    end
  end
  return options[scheme .. "_proxy"]
end

function http:get_proxy_uri(scheme, host) return proxy_uri(self.proxy_opts, scheme, host) end

function http:ssl_handshake(...)
  self.scheme = "https"
  return sockets[self]:sslhandshake(...)
end

local function open(self, scheme, host, port, via, options)
  self.scheme, self.host, self.port, self.proxy = scheme, host, tonumber(port), via
  self.keepalive, self.pending = true, 0
  return sockets[self]:connect(via and via.host or host, via and via.port or port, options)
end

local function open_through(self, uri, scheme, host, port, authorization, options)
  local proxy = parse_url(uri)
  if proxy.scheme ~= "http" or not proxy.host then
    return nil, "the URL of a proxy must start with http://"
  end
  proxy.port = proxy.port or PORTS.http
  proxy.authorization = authorization
    or proxy.userinfo and "Basic " .. ngx.encode_base64(use("socket.url").unescape(proxy.userinfo))
  local ok, problem = open(self, scheme, host, port, proxy, options)
  if not ok or scheme ~= "https" or self:get_reused_times() > 0 then
    return ok, problem
  end
  local target = host .. ":" .. port
  local headers = { Host = target, ["Proxy-Authorization"] = proxy.authorization }
  local response, failure = self:request({ method = "CONNECT", path = target, headers = headers })
  if not response or response.status >= 300 then
    self:close()
    return nil, "failed to establish a tunnel through a proxy: " .. (failure or response.status)
  end
  self.keepalive = true
  return ok
end

-- Connections are only shared if all of these are the same.
local function pool_name(...)
  local parts = { "http" }
  for i = 1, select("#", ...) do
    parts[i + 1] = tostring((select(i, ...)))
  end
  return table.concat(parts, "\0")
end

function http:connect_proxy(uri, scheme, host, port, authorization)
  local options = { pool = pool_name(uri, scheme, host, port, authorization) }
  return open_through(self, uri, scheme, host, port, authorization, options)
end

-- Takes a table, or else the arguments of a socket's `connect`.
function http:connect(to, ...)
  state.early("resty.http")
  if type(to) ~= "table" then
    local port, options = ...
    options = options or {}
    options = { pool = pool_name(options.pool, to, port), pool_size = options.pool_size }
    return open(self, "http", to, port, nil, options)
  end
  local scheme, host, certificate = to.scheme or "http", to.host, to.ssl_client_cert
  local port, verify = to.port or PORTS[scheme], to.ssl_verify ~= false
  local proxies = to.proxy_opts or self.proxy_opts
  local proxy = proxy_uri(proxies, scheme, host)
  local authorization = proxy and proxies[scheme .. "_proxy_authorization"]
  local options = {
    pool = pool_name(to.pool, scheme, host, port, to.ssl_server_name, verify, proxy, authorization,
      certificate and certificate.pem, to.ssl_client_priv_key and to.ssl_client_priv_key.pem),
    pool_size = to.pool_size,
  }
  local ok, problem = sockets[self]:setclientcert(certificate, to.ssl_client_priv_key)
  if ok and proxy then
    ok, problem = open_through(self, proxy, scheme, host, port, authorization, options)
  elseif ok then
    ok, problem = open(self, scheme, host, port, nil, options)
  end
  if ok and scheme == "https" then
    ok, problem = self:ssl_handshake(nil, to.ssl_server_name or host, verify)
  end
  return ok and true, problem
end

-- Requests

local function method_of(params) return (params.method or "GET"):upper() end

local function target_of(params)
  local path, query = params.path or "/", params.query or ""
  query = type(query) == "table" and ngx.encode_args(query) or query:match("^%??(.*)$")
  path = path == "" and "/" or path
  return query == "" and path or path .. (path:find("?", 1, true) and "&" or "?") .. query
end

function http:send_request(params)
  if not self.host then
    return nil, "closed"
  end
  local headers, target = new_headers(), target_of(params)
  for name, value in pairs(params.headers or {}) do
    headers[tostring(name)] = value
  end
  local authority = self.host .. (self.port == PORTS[self.scheme] and "" or ":" .. self.port)
  headers.Host = headers.Host or authority
  headers["User-Agent"] = headers["User-Agent"] or USER_AGENT
  if self.proxy and self.scheme == "http" then
    target = target:sub(1, 1) == "/" and "http://" .. authority .. target or target
    headers["Proxy-Authorization"] = headers["Proxy-Authorization"] or self.proxy.authorization
  end
  -- these schemes log in the whole connection
  local login = messages.lowered(headers, "Authorization"):match("^%a*")
  if login == "ntlm" or login == "negotiate" or params.version == 1.0
      or messages.lowered(headers, "Connection"):find("close", 1, true) then
    self.keepalive = false
  end
  local text, problem =
    messages.request(method_of(params), target, params.version, headers, params.body)
  if not text then
    return nil, problem
  end
  self.pending = self.pending + 1
  local sent, failure = sockets[self]:send(text)
  return sent and true, failure
end

local function read_body(response)
  if response.body then
    return response.body
  end
  return messages.collect(response.body_reader)
end

function http:read_response(params)
  local response, problem = messages.read_head(sockets[self])
  if not response then
    return nil, problem
  end
  local method, status, trailers = method_of(params), response.status, nil
  if response.version < 1.1 or status == 101
      or messages.lowered(response.headers, "Connection"):find("close", 1, true) then
    self.keepalive = false
  end
  response.has_body = method ~= "HEAD" and status >= 200 and status ~= 204 and status ~= 304
    and not (method == "CONNECT" and status < 300)
  -- a body that the server sends against the rules would pass for the next response
  local length = response.headers["Content-Length"]
  local is_chunked = response.headers["Transfer-Encoding"] ~= nil
  if status == 204 and method ~= "HEAD" and (is_chunked or (length or "0") ~= "0")
      or method == "HEAD" and status ~= 204 and status ~= 304 and not (length or is_chunked) then
    self.keepalive = false
  end
  response.body_reader, problem = messages.body_reader(sockets[self], response, function(fields)
    self.pending, trailers = self.pending - 1, fields
  end)
  response.read_body = read_body
  function response.read_trailers()
    for name, value in pairs(trailers or {}) do
      response.headers[name] = response.headers[name] or value
    end
  end
  return response.body_reader and response, problem
end

function http:request(params)
  local ok, problem = self:send_request(params)
  if not ok then
    return nil, problem
  end
  return self:read_response(params)
end

-- Each response is read when code first uses it.
function http:request_pipeline(requests)
  local responses = {}
  for i, params in ipairs(requests) do
    local ok, problem = self:send_request(params)
    if not ok then
      return nil, problem
    end
    responses[i] = setmetatable({}, {
      __index = function(response, name)
        return setmetatable(response, { __index = self:read_response(params) })[name]
      end,
    })
  end
  return responses
end

-- The options `path` and `query` each replace their part of the URI.
function http:request_uri(uri, options)
  state.early("resty.http")
  local parts, problem = self:parse_uri(uri, false)
  if not parts then
    return nil, problem
  end
  local params = kong.table.merge({ path = parts[4], query = parts[5] }, options)
  params.scheme, params.host, params.port = unpack(parts)
  -- requests may share a client, but never a connection
  self = setmetatable({}, { __index = self })
  local connected, response
  repeat
    connected, problem = self:connect(params)
    if not connected then
      return nil, problem
    end
    -- the server may just have closed an idle connection
    local may_retry = self:get_reused_times() > 0 and method_of(params) == "GET" and not params.body
    response, problem = self:request(params)
  until response or not may_retry or self:get_reused_times()
  if response then
    response.body, problem = response:read_body()
  end
  self.keepalive = self.keepalive and params.keepalive ~= false
  self:set_keepalive(params.keepalive_timeout, params.keepalive_pool)
  if problem then
    return nil, problem
  end
  return response
end

-- The client's request

function http.get_client_body_reader(_, size)
  local body, problem = kong.request.get_raw_body(0)
  if not body or body == "" then
    return nil, problem
  end
  local at = 1
  return function(limit)
    local piece = body:sub(at, at + (limit or size or #body) - 1)
    at = at + #piece
    return piece ~= "" and piece or nil
  end
end

function http:proxy_request()
  local body, problem = kong.request.get_raw_body(0)
  if not body then
    return nil, problem
  end
  return self:request({
    method = kong.request.get_method(), path = kong.request.get_path_with_query(),
    headers = kong.request.get_headers(), body = body,
  })
end

function http.proxy_response(_, response)
  local body = assert(response:read_body())
  for name in ("Connection Content-Length Keep-Alive Trailer Transfer-Encoding"):gmatch("%S+") do
    response.headers[name] = nil
  end
  ngx.status = response.status
  kong.response.set_headers(response.headers)
  ngx.print(body)
end

return http

-- TCP and UDP sockets. Rust has the connections; what was received but not yet read is kept here.

local native, state, wait = ...
local sockets = native.group("sockets")
local DEFAULT_TIMEOUT, DEFAULT_IDLE, DEFAULT_POOL_SIZE = 60000, 60000, 256
-- Maximum number of bytes that are received at once, and before a delimiter.
local MAX_DATA, MAX_LINE = 8 * 2 ^ 20, 2 ^ 20
local TOO_LARGE = "cannot receive more than 8 MiB at once"

local last_id = 0

-- Each connection has its own number, which only works in the request that has opened it.
local function reset(self)
  last_id = last_id + 1
  self.id, self.buffer, self.at = last_id, "", 1
  return self
end

local function new(meta) return reset(setmetatable({}, meta)) end

-- Waits for an operation. As in OpenResty, a timeout of 0 means the default.
local function perform(self, operation, timeout, ...)
  state.early("sockets")
  local id = self.id
  operation(id, timeout ~= 0 and timeout or DEFAULT_TIMEOUT, ...)
  wait()
  if self.id ~= id then
    error("another request has connected this socket; create one for each request", 0)
  end
  return sockets.outcome()
end

local function or_error(result, outcome, problem)
  if not outcome then
    return nil, problem
  end
  return result
end

local function open(self, host, port, is_udp)
  local number = tonumber(port)
  if host:sub(1, 5) == "unix:" then
    return nil, "Unix sockets are not available in Troop"
  elseif not number or number < 0 or number > 65535 then
    return nil, "bad port number: " .. tostring(port)
  end
  return or_error(1, perform(self, sockets.connect, self.connect_timeout, host, number, is_udp))
end

-- TCP

local tcp = {}

function tcp:settimeouts(connect, send, read)
  self.connect_timeout, self.send_timeout, self.read_timeout = connect, send, read
end

function tcp:settimeout(timeout) tcp.settimeouts(self, timeout, timeout, timeout) end

function tcp:close()
  if not sockets.close(self.id) then
    return nil, "closed"
  end
  self.buffer, self.at = "", 1
  return 1
end

function tcp:connect(host, port, options)
  state.early("sockets")
  if type(host) ~= "string" then
    error("bad argument #1 to 'connect' (string expected, got " .. type(host) .. ")", 2)
  end
  self:close()
  reset(self)
  options = options or {}
  self.host, self.pool_size = host, options.pool_size
  self.pool = options.pool or host .. ":" .. tostring(port)
  if sockets.reuse(self.id, self.pool) then
    return 1
  end
  return open(self, host, port, false)
end

-- Takes what `ngx.ssl` has parsed.
function tcp:setclientcert(certificate, key)
  if (certificate == nil) ~= (key == nil) then
    return nil, "client certificate must be supplied with corresponding private key"
  end
  self.client = certificate and certificate.pem .. "\n" .. key.pem
  return true
end

local function unread(self) return #self.buffer - self.at + 1 end

function tcp:sslhandshake(_, name, verify)
  -- otherwise, it would pass for data from the verified server
  if unread(self) > 0 then
    return nil, "unread data in buffer"
  end
  name = type(name) == "string" and name or self.host or ""
  -- unlike OpenResty, verifies by default
  verify = verify ~= false
  local timeout = self.connect_timeout
  return or_error(true, perform(self, sockets.handshake, timeout, name, verify, self.client))
end

function tcp:send(data)
  data = state.flattened(data)
  return or_error(#data, perform(self, sockets.send, self.send_timeout, data))
end

-- Removes up to `count` bytes from the buffer.
local function take(self, count)
  local text = self.buffer:sub(self.at, self.at + math.min(count, unread(self)) - 1)
  self.at = self.at + #text
  return text
end

local function fill(self)
  local data, problem = perform(self, sockets.receive, self.read_timeout)
  if data then
    self.buffer, self.at = self.buffer:sub(self.at) .. data, 1
  end
  return data, problem
end

-- After an error, the following functions also return what they have received.
local function receive_bytes(self, count)
  local parts = { take(self, count) }
  local size = #parts[1]
  while size < count do
    local data, problem = fill(self)
    if not data then
      return nil, problem, table.concat(parts)
    end
    parts[#parts + 1] = take(self, count - size)
    size = size + #parts[#parts]
    if size > MAX_DATA then
      self:close()
      return nil, TOO_LARGE, ""
    end
  end
  return table.concat(parts)
end

local function receive_until(self, delimiter)
  while true do
    local found = native.find_plain(self.buffer, delimiter, self.at)
    if found then
      local text = take(self, found - self.at)
      self.at = found + #delimiter
      return text
    elseif unread(self) > MAX_LINE then
      self:close()
      return nil, "no delimiter within 1 MiB", ""
    end
    local data, problem = fill(self)
    if not data then
      return nil, problem, take(self, math.huge)
    end
  end
end

-- Whether the buffer has data of a connection that isn't open in this request.
local function is_foreign(self) return unread(self) > 0 and not sockets.reused(self.id) end

function tcp:receive(pattern)
  if is_foreign(self) then
    return nil, "closed", ""
  elseif pattern == nil or pattern == "*l" then
    local line, problem, partial = receive_until(self, "\n")
    if not line then
      return nil, problem, partial
    end
    return line:sub(-1) == "\r" and line:sub(1, -2) or line
  elseif pattern == "*a" then
    local _, problem, all = receive_bytes(self, math.huge)
    if problem ~= "closed" then
      return nil, problem, all
    end
    return all
  end
  local count = tonumber(pattern)
  if not count or count < 0 then
    error("bad pattern argument: " .. tostring(pattern), 2)
  end
  return receive_bytes(self, math.floor(count))
end

function tcp:receiveany(limit)
  if is_foreign(self) then
    return nil, "closed"
  elseif unread(self) == 0 then
    local data, problem = fill(self)
    if not data then
      return nil, problem
    end
  end
  return take(self, limit)
end

-- With a size, the iterator returns the text in pieces, and then nil.
function tcp:receiveuntil(delimiter, options)
  if delimiter == "" then
    return nil, "pattern is empty"
  end
  local rest
  return function(size)
    if rest == "" then
      rest = nil
      return nil
    elseif is_foreign(self) then
      return nil, "closed", ""
    elseif not rest then
      local text, problem, partial = receive_until(self, delimiter)
      if not text then
        return nil, problem, partial
      end
      rest = options and options.inclusive and text .. delimiter or text
    end
    local piece = rest:sub(1, size or -1)
    rest = size and rest:sub(size + 1)
    return piece
  end
end

function tcp:getreusedtimes()
  local times = sockets.reused(self.id)
  return or_error(times, times, "closed")
end

function tcp:setkeepalive(idle, size)
  if unread(self) > 0 then
    self:close()
    return nil, "unread data in buffer"
  end
  idle = idle == 0 and math.huge or idle or DEFAULT_IDLE
  size = self.pool_size or size or DEFAULT_POOL_SIZE
  return or_error(1, self.pool and sockets.keep(self.id, self.pool, idle, size), "closed")
end

-- UDP

local udp = { settimeout = tcp.settimeout, close = tcp.close }

function udp:setpeername(host, port) return open(self, host, port, true) end
function udp:send(data) return or_error(1, tcp.send(self, data)) end

function udp:receive(size)
  local data, problem = perform(self, sockets.receive, self.read_timeout)
  return or_error(data and data:sub(1, size or -1), data, problem)
end

local socket, of_tcp, of_udp = {}, { __index = tcp }, { __index = udp }

function socket.tcp() return new(of_tcp) end
function socket.udp() return new(of_udp) end
socket.stream = socket.tcp

function socket.connect(...)
  local connection = new(of_tcp)
  return or_error(connection, connection:connect(...))
end

return socket

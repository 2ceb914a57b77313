-- Shows any value as text, with the interface and the format of the library inspect.lua.

local inspect = {
  -- The last element of a path tells `options.process` that it has got a key or a metatable.
  KEY = setmetatable({}, { __tostring = function() return "inspect.KEY" end }),
  METATABLE = setmetatable({}, { __tostring = function() return "inspect.METATABLE" end }),
}

local ESCAPES = {
  ["\a"] = "\\a", ["\b"] = "\\b", ["\f"] = "\\f", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t",
  ["\v"] = "\\v",
}
local KEY_ORDER = {
  number = 1, boolean = 2, string = 3, table = 4, ["function"] = 5, userdata = 6, thread = 7,
}

local function quoted(text)
  text = text:gsub("\\", "\\\\"):gsub("(%c)(%d?)", function(control, digit)
    -- A digit after a short escape sequence would become a part of it.
    local format = digit == "" and "\\%d" or "\\%03d"
    return (ESCAPES[control] or format:format(control:byte())) .. digit
  end)
  if text:find('"', 1, true) and not text:find("'", 1, true) then
    return "'" .. text .. "'"
  end
  return '"' .. text:gsub('"', '\\"') .. '"'
end

local function comes_first(a, b)
  local kind = type(a)
  if kind ~= type(b) then
    return (KEY_ORDER[kind] or math.huge) < (KEY_ORDER[type(b)] or math.huge)
  end
  return (kind == "string" or kind == "number") and a < b
end

-- The length of the list at the start of a table, and its other keys in order.
local function layout(value)
  local length, keys = 0, {}
  while rawget(value, length + 1) ~= nil do
    length = length + 1
  end
  for key in next, value do
    if type(key) ~= "number" or key % 1 ~= 0 or key < 1 or key > length then
      keys[#keys + 1] = key
    end
  end
  table.sort(keys, comes_first)
  return length, keys
end

-- Counts how often each table occurs within a value.
local function count_tables(value, counts)
  if type(value) ~= "table" then
    return
  end
  counts[value] = (counts[value] or 0) + 1
  if counts[value] == 1 then
    for key, field in next, value do
      count_tables(key, counts)
      count_tables(field, counts)
    end
    count_tables(getmetatable(value), counts)
  end
end

local function longer(path, ...)
  local copy = { unpack(path) }
  for _, step in ipairs({ ... }) do
    copy[#copy + 1] = step
  end
  return copy
end

-- A copy of a value in which `process` has replaced or removed parts.
local function processed(process, value, path, copies)
  if value == nil or copies[value] then
    return value and copies[value]
  end
  local result = process(value, path)
  if type(result) ~= "table" then
    return result
  end

  local copy = {}
  copies[value] = copy
  for key, field in next, result do
    local new_key = processed(process, key, longer(path, key, inspect.KEY), copies)
    if new_key ~= nil then
      copy[new_key] = processed(process, field, longer(path, new_key), copies)
    end
  end
  local meta = processed(process, getmetatable(result), longer(path, inspect.METATABLE), copies)
  return setmetatable(copy, type(meta) == "table" and meta or nil)
end

-- Writing

local writer = {}

-- Tables, functions and the like are numbered by type, in the order in which they appear.
function writer:number_of(value)
  if not self.numbers[value] then
    local kind = type(value)
    self.last_numbers[kind] = (self.last_numbers[kind] or 0) + 1
    self.numbers[value] = self.last_numbers[kind]
  end
  return self.numbers[value]
end

function writer:line(level) return self.newline .. self.indent:rep(level) end

function writer:key(key, level)
  if type(key) == "string" and key:find("^[_%a][_%w]*$") then
    return key
  end
  return "[" .. self:value(key, level) .. "]"
end

function writer:table(value, level)
  local label = self.counts[value] > 1 and "<" .. self:number_of(value) .. ">" or ""
  local length, keys = layout(value)
  local parts, inner = {}, level + 1

  for at = 1, length do
    parts[at] = " " .. self:value(rawget(value, at), inner)
  end
  for _, key in ipairs(keys) do
    local name = self:key(key, inner)
    parts[#parts + 1] = self:line(inner) .. name .. " = " .. self:value(rawget(value, key), inner)
  end
  local meta = getmetatable(value)
  if type(meta) == "table" then
    parts[#parts + 1] = self:line(inner) .. "<metatable> = " .. self:value(meta, inner)
  end

  local before_end = #parts > length and self:line(level) or length > 0 and " " or ""
  return label .. "{" .. table.concat(parts, ",") .. before_end .. "}"
end

function writer:value(value, level)
  local kind = type(value)
  if kind == "string" then
    return quoted(value)
  elseif kind == "number" or kind == "boolean" or kind == "nil" then
    return tostring(value)
  elseif kind ~= "table" or self.numbers[value] then
    return "<" .. kind .. " " .. self:number_of(value) .. ">"
  elseif value == inspect.KEY or value == inspect.METATABLE then
    return tostring(value)
  elseif level >= self.depth then
    return "{...}"
  end
  return self:table(value, level)
end

-- The options are `depth`, `newline`, `indent` and `process`.
function inspect.inspect(value, options)
  options = options or {}
  if options.process then
    value = processed(options.process, value, {}, {})
  end

  local counts = {}
  count_tables(value, counts)
  return setmetatable({
    depth = options.depth or math.huge, newline = options.newline or "\n",
    indent = options.indent or "  ", counts = counts, numbers = {}, last_numbers = {},
  }, { __index = writer }):value(value, 0)
end

return setmetatable(inspect, { __call = function(_, ...) return inspect.inspect(...) end })

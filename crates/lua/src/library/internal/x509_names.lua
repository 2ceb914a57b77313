-- The names in certificates, with the interfaces of lua-resty-openssl.

local _, state = ...

-- OpenSSL's number, short name and long name of each type of attribute.
local TYPES = {
  ["2.5.4.3"] = { 13, "CN", "commonName" },
  ["2.5.4.4"] = { 100, "SN", "surname" },
  ["2.5.4.5"] = { 105, "serialNumber" },
  ["2.5.4.6"] = { 14, "C", "countryName" },
  ["2.5.4.7"] = { 15, "L", "localityName" },
  ["2.5.4.8"] = { 16, "ST", "stateOrProvinceName" },
  ["2.5.4.9"] = { 660, "street", "streetAddress" },
  ["2.5.4.10"] = { 17, "O", "organizationName" },
  ["2.5.4.11"] = { 18, "OU", "organizationalUnitName" },
  ["2.5.4.12"] = { 106, "title" },
  ["2.5.4.13"] = { 107, "description" },
  ["2.5.4.15"] = { 860, "businessCategory" },
  ["2.5.4.17"] = { 661, "postalCode" },
  ["2.5.4.42"] = { 99, "GN", "givenName" },
  ["2.5.4.46"] = { 174, "dnQualifier" },
  ["2.5.4.65"] = { 510, "pseudonym" },
  ["2.5.4.97"] = { 1089, "organizationIdentifier" },
  ["0.9.2342.19200300.100.1.1"] = { 458, "UID", "userId" },
  ["0.9.2342.19200300.100.1.25"] = { 391, "DC", "domainComponent" },
  ["1.2.840.113549.1.9.1"] = { 48, "emailAddress" },
}
local UNKNOWN = { 0, "UNDEF", "undefined" }

local IDS = {}
for id, known in pairs(TYPES) do
  IDS[known[2]], IDS[known[3] or known[2]] = id, id
end

-- Both kinds of names are lists of pairs: a type and its value.

local function each(self)
  local at = 0
  return function()
    at = at + 1
    local entry = self.entries[at]
    if entry then
      return entry[1], entry[2]
    end
  end
end

local function count(self) return #self.entries end

-- If a type occurs several times, its last value wins.
local function all(self)
  local values = {}
  for kind, value in each(self) do
    values[kind] = value
  end
  return values
end

local function text(self, text_of_value)
  local parts = {}
  for kind, value in each(self) do
    parts[#parts + 1] = kind .. "=" .. text_of_value(value)
  end
  table.sort(parts)
  return table.concat(parts, "/")
end

local function instance(methods)
  return { __index = methods, __pairs = each, __len = count, __tostring = methods.tostring }
end

-- Distinguished names

local distinguished = { each = each, all = all, add = state.placeholder("x509.name:add") }

function distinguished:tostring()
  return text(self, function(attribute) return attribute.blob end)
end

-- The next attribute of a type after a position, and its position.
function distinguished:find(kind, after)
  local id = IDS[kind] or tostring(kind):match("^%d+%.[%d.]+$")
  if not id then
    return nil, nil, "x509.name:find: the attribute " .. tostring(kind) .. " is not available in "
      .. "Troop; pass its object identifier"
  end

  for at = (after or 0) + 1, #self.entries do
    local attribute = self.entries[at][2]
    if attribute.id == id then
      return attribute, at
    end
  end
end

-- Alternative names

local alternative = {
  each = each, all = all, count = count, add = state.placeholder("x509.altname:add"),
}

function alternative:tostring() return text(self, tostring) end
function alternative:index(at) return self.entries[at] end

local distinguished_instance, alternative_instance = instance(distinguished), instance(alternative)
local names = {}

-- `attributes` is a list from crates/lua/src/native/certificates.rs.
function names.distinguished(attributes)
  local entries = {}
  for at, attribute in ipairs(attributes) do
    local known = TYPES[attribute.id] or UNKNOWN
    entries[at] = { known[2], {
      id = attribute.id, blob = attribute.blob, nid = known[1], sn = known[2],
      ln = known[3] or known[2],
    } }
  end
  return setmetatable({ entries = entries }, distinguished_instance)
end

-- `list` is from crates/lua/src/native/certificates.rs.
function names.alternative(list)
  local entries = {}
  for at, entry in ipairs(list) do
    local kind, value = entry[1], entry[2]
    entries[at] = { kind, kind == "DirName" and names.distinguished(value) or value }
  end
  return setmetatable({ entries = entries }, alternative_instance)
end

return names

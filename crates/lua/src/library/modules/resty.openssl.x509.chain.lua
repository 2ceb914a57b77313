-- A list of certificates, with the interface of lua-resty-openssl.

local _, state, _, use = ...
local x509 = use("resty.openssl.x509")

local chain = { dup = state.placeholder("x509.chain.dup") }
local instance = { __index = chain }

function chain.new() return setmetatable({}, instance) end
function chain.istype(value) return getmetatable(value) == instance end

function chain:add(certificate)
  if not x509.istype(certificate) then
    return nil, "x509.chain:add: expect a x509 instance at #1"
  end
  self[#self + 1] = certificate
  return true
end

function chain:count() return #self end
function chain:index(at) return self[at] end
function chain:each() return ipairs(self) end
function chain:all() return { unpack(self) } end

return chain

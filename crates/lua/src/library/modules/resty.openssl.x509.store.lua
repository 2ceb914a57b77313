-- Verifies that trusted authorities have issued a certificate, with the interface of
-- lua-resty-openssl.

local native, state, _, use = ...
local certificates = native.group("certificates")
local x509, chains = use("resty.openssl.x509"), use("resty.openssl.x509.chain")

local store = {}
local instance = { __index = store }

function store.new() return setmetatable({ trusted = {} }, instance) end
function store.istype(value) return getmetatable(value) == instance end

function store:add(certificate)
  if not x509.istype(certificate) then
    return false, "x509.store:add: expect a x509 instance at #1"
  end
  table.insert(self.trusted, certificate.der)
  return true
end

-- Checks the signatures, the times and the constraints of the chain up to a root in the store.
function store:verify(certificate, chain, return_chain, _, purpose, flags)
  if return_chain or purpose or flags then
    error("x509.store:verify with return_chain, verify_method or flags is not available in Troop", 2)
  elseif not x509.istype(certificate) then
    return nil, "x509.store:verify: expect a x509 instance at #1"
  elseif chain and not chains.istype(chain) then
    return nil, "x509.store:verify: expect a x509.chain instance at #2"
  end

  local intermediates = {}
  for at, intermediate in ipairs(chain or {}) do
    intermediates[at] = intermediate.der
  end
  local problem = certificates.verify_chain(certificate.der, self.trusted, intermediates)
  if problem then
    return nil, problem
  end
  return true
end

state.add_placeholders(store, "x509.store:", [[
  check_revocation load_directory load_file set_flags set_purpose use_default
]])

return store

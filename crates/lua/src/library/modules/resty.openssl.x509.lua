-- Reads and verifies certificates, with the interface of lua-resty-openssl.

local native, state, _, use = ...
local certificates = native.group("certificates")
local der, names, pkey = use("der"), use("x509_names"), use("resty.openssl.pkey")

local x509 = {}
local instance = { __index = x509 }

-- `format` is `PEM`, `DER`, or `*` for either.
function x509.new(text, format)
  format = format or "*"
  if text == nil then
    error("creating certificates with x509.new() is not available in Troop", 2)
  elseif type(text) ~= "string" then
    return nil, "x509.new: expect nil or a string at #1"
  elseif format ~= "*" and format ~= "PEM" and format ~= "DER" then
    return nil, "x509.new: the format must be PEM, DER or *"
  end

  local fields, problem = certificates.read(text, format)
  if not fields then
    return nil, "x509.new: " .. problem
  end
  return setmetatable(fields, instance)
end

function x509.istype(value) return getmetatable(value) == instance end

function x509:tostring(format)
  if format == "DER" then
    return self.der
  elseif format and format ~= "PEM" then
    return nil, "x509:tostring: the format must be PEM or DER"
  end
  return der.to_pem("CERTIFICATE", self.der)
end

function x509:to_PEM() return self:tostring("PEM") end

-- Fields

function x509:get_version() return self.version end
function x509:get_not_before() return self.not_before end
function x509:get_not_after() return self.not_after end
function x509:get_lifetime() return self.not_before, self.not_after end
function x509:get_subject_name() return names.distinguished(self.subject) end
function x509:get_issuer_name() return names.distinguished(self.issuer) end
function x509:get_serial_number() return use("resty.openssl.bn").from_binary(self.serial) end
function x509:get_pubkey() return pkey.new(self.public_key) end

function x509:get_subject_alt_name()
  if self.alternative_names_error then
    return nil, "x509:get_subject_alt_name: " .. self.alternative_names_error
  end
  return self.alternative_names and names.alternative(self.alternative_names)
end

-- Both constraints in a table, or the one with this name: `ca` or `pathlen`.
function x509:get_basic_constraints(name)
  if self.constraints_error then
    return nil, "x509:get_basic_constraints: " .. self.constraints_error
  elseif self.is_ca == nil then
    return nil
  end

  local constraints = { ca = self.is_ca, pathlen = self.path_length or 0 }
  if name then
    return constraints[name:lower()]
  end
  return constraints
end

-- Digests and signatures

local function digest(bytes, name)
  local context, problem = use("resty.openssl.digest").new(name)
  if not context then
    return nil, "x509:digest: " .. problem
  end
  return context:final(bytes)
end

function x509:digest(name) return digest(self.der, name) end
function x509:pubkey_digest(name) return digest(self.key_bits, name) end

-- Whether this key has signed the certificate. As in OpenSSL, nothing else is checked.
function x509:verify(key)
  if not pkey.istype(key) then
    return false, "x509:verify: expect a pkey instance at #1"
  end
  local problem = certificates.verify_signature(self.der, key.public)
  return problem == nil, problem and "x509:verify: " .. problem
end

function x509:check_private_key(key)
  if not pkey.istype(key) or not key:is_private() then
    return false, "x509:check_private_key: expect a private key at #1"
  end
  local own = self:get_pubkey()
  if not own or own.public ~= key.public then
    return false, "x509:check_private_key: key values mismatch"
  end
  return true
end

state.add_placeholders(x509, "x509:", [[
  add_extension dup get_basic_constraints_critical get_crl_distribution_points
  get_crl_distribution_points_critical get_crl_url get_extension get_extension_critical
  get_info_access get_info_access_critical get_issuer_alt_name get_issuer_alt_name_critical
  get_ocsp_request get_ocsp_url get_signature_digest_name get_signature_name get_signature_nid
  get_subject_alt_name_critical set_basic_constraints set_basic_constraints_critical
  set_crl_distribution_points set_extension set_extension_critical set_info_access
  set_issuer_alt_name set_issuer_name set_lifetime set_not_after set_not_before set_pubkey
  set_serial_number set_subject_alt_name set_subject_name set_version sign
]])

return x509

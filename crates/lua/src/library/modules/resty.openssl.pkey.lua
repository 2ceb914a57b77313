-- Keys and signatures, with the interface of lua-resty-openssl.

local native, state, _, use = ...
local signatures, der = native.group("signatures"), use("der")
local PKCS1, PSS = 1, 6

local pkey = { PADDINGS = { RSA_PKCS1_PADDING = PKCS1, RSA_PKCS1_PSS_PADDING = PSS } }
local instance = { __index = pkey }

-- OpenSSL's names of curves and of types of keys.
local CURVES = { prime256v1 = "P-256", secp384r1 = "P-384", secp521r1 = "P-521" }
local TYPES = {
  RSA = { id = "1.2.840.113549.1.1.1", nid = 6, sn = "rsaEncryption", ln = "rsaEncryption" },
  EC = { id = "1.2.840.10045.2.1", nid = 408, sn = "id-ecPublicKey", ln = "id-ecPublicKey" },
  Ed25519 = { id = "1.3.101.112", nid = 1087, sn = "ED25519", ln = "ED25519" },
}

-- A new private key in DER format, or nil and what is not available.
local function generate(options)
  local kind, bits = options.type or "RSA", options.bits or 2048
  if options.params or options.param or options.exp and options.exp ~= 65537 then
    return nil, "generating a key with the options params, param or exp"
  elseif kind == "EC" then
    local curve = options.curve or "prime192v1"
    return signatures.generate(CURVES[curve] or curve, 0), "the curve " .. curve
  elseif kind == "RSA" then
    return signatures.generate(kind, bits), "an RSA key with " .. bits .. " bits"
  end
  return signatures.generate(kind, 0), "a key of the type " .. kind
end

-- Reads a key in PEM, DER or JWK format, or generates one from a table of options.
function pkey.new(text)
  if text == nil or type(text) == "table" then
    local key, missing = generate(text or {})
    if not key then
      return nil, "pkey.new: " .. missing .. " is not available in Troop"
    end
    text = key
  elseif type(text) ~= "string" then
    return nil, "pkey.new: unexpected type " .. type(text) .. " at #1"
  elseif text:find("^%s*{") then
    local ok, converted = pcall(der.of_jwk, use("cjson.safe").decode(text) or {})
    if not ok then
      return nil, converted
    end
    text = converted
  end
  local kind, public, can_sign = signatures.describe(text)
  if not kind then
    return nil, "expected an unencrypted RSA, P-256, P-384, P-521 or Ed25519 key"
  end
  return setmetatable({
    kind = kind, curve = kind:match("^P%-.*"), public = public, private = can_sign and text,
  }, instance)
end

function pkey.istype(value) return getmetatable(value) == instance end
function pkey:is_private() return self.private ~= false end

-- The algorithm's name in JSON Web Signatures, and the text. `message` can be a digest object.
local function signed(self, message, digest, padding)
  if type(message) == "table" then
    message, digest = message:text(), message.name
  end
  if self.kind == "Ed25519" then
    return "EdDSA", message
  end
  local family = self.curve and "ES" or padding == PSS and "PS" or "RS"
  return family .. (digest or "sha256"):lower():gsub("^sha%-?", ""), message
end

local function unavailable(self, algorithm)
  return nil, algorithm .. " with this " .. self.kind .. " key is not available in Troop"
end

function pkey:sign(message, digest, padding, options)
  if not self.private then
    return nil, "signing needs a private key"
  end
  local algorithm, text = signed(self, message, digest, padding)
  local signature = signatures.sign(algorithm, self.private, text)
  if not signature then
    return unavailable(self, algorithm)
  elseif self.curve and options and options.ecdsa_use_raw then
    return der.to_raw_signature(signature, self.curve)
  end
  return signature
end

function pkey:verify(signature, message, digest, padding, options)
  local algorithm, text = signed(self, message, digest, padding)
  if self.curve and options and options.ecdsa_use_raw then
    signature = der.of_raw_signature(signature, self.curve) or ""
  end
  local is_valid = signatures.verify(algorithm, self.public, text, signature)
  if is_valid == nil then
    return unavailable(self, algorithm)
  end
  return is_valid
end

-- The key as a JSON Web Key. `private` is its private half in PKCS #8 format, if that is wanted.
local function to_jwk(self, private)
  local secret_fields = private and der.to_private_jwk(private, self.kind) or {}
  return kong.table.merge(der.to_jwk(self.public, self.kind), secret_fields)
end

-- `half` is `public` or `private`, and `format` is `PEM`, `DER` or `JWK`. Private keys are in
-- PKCS #8 format.
function pkey:tostring(half, format, is_pkcs1)
  if is_pkcs1 then
    return nil, "exporting keys in PKCS #1 format is not available in Troop"
  end
  local private
  if half == "private" or half == "PrivateKey" then
    private = self.private and signatures.pkcs8(self.private)
    if not private then
      return nil, "pkey:tostring: this is not a private key"
    end
  end

  if format == "JWK" then
    local jwk = to_jwk(self, private)
    jwk.kid = use("kong.tools.sha256").sha256_base64url(private or self.public)
    return (native.encode_json(jwk))
  elseif format == "DER" then
    return private or self.public
  end
  return der.to_pem(private and "PRIVATE KEY" or "PUBLIC KEY", private or self.public)
end

function pkey:to_PEM(half, is_pkcs1) return self:tostring(half, "PEM", is_pkcs1) end

function pkey:get_key_type(only_nid)
  local known = TYPES[self.curve and "EC" or self.kind]
  return only_nid and known.nid or kong.table.merge(known, {})
end

-- The numbers of an RSA key, with OpenSSL's names.
function pkey:get_parameters()
  if self.kind ~= "RSA" then
    error("pkey:get_parameters of other keys than RSA is not available in Troop", 2)
  end

  local jwk, numbers = to_jwk(self, self.private and signatures.pkcs8(self.private)), {}
  for name, in_jwk in pairs({
    n = "n", e = "e", d = "d", p = "p", q = "q", dmp1 = "dp", dmq1 = "dq", iqmp = "qi",
  }) do
    local bytes = jwk[in_jwk] and use("ngx.base64").decode_base64url(jwk[in_jwk])
    numbers[name] = bytes and use("resty.openssl.bn").from_binary(bytes)
  end
  return numbers
end

state.add_placeholders(pkey, "pkey:", [[
  decrypt derive encrypt get_default_digest_type get_size paramgen set_parameters sign_raw
  verify_recover
]])

return pkey

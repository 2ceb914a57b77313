-- The DER encodings (X.690) of keys and ECDSA signatures.

local _, _, _, use = ...
local INTEGER, BITS, OCTETS, OID, SEQUENCE, FIRST_OPTION = 2, 3, 4, 6, 0x30, 0xa0
local EC_KEY, ED25519 = "\x2a\x86\x48\xce\x3d\x02\x01", "\x2b\x65\x70"
local CURVES = {
  ["P-256"] = { size = 32, oid = "\x2a\x86\x48\xce\x3d\x03\x01\x07" },
  ["P-384"] = { size = 48, oid = "\x2b\x81\x04\x00\x22" },
  ["P-521"] = { size = 66, oid = "\x2b\x81\x04\x00\x23" },
}

local function element(tag, ...)
  local content = table.concat({ ... })
  if #content < 0x80 then
    return string.char(tag, #content) .. content
  elseif #content < 0x100 then
    return string.char(tag, 0x81, #content) .. content
  end
  return string.char(tag, 0x82, math.floor(#content / 256), #content % 256) .. content
end

-- `bytes` is an unsigned number.
local function integer(bytes)
  while bytes:byte() == 0 do
    bytes = bytes:sub(2)
  end
  return element(INTEGER, (bytes == "" or bytes:byte() >= 0x80) and "\0" or "", bytes)
end

local function padded(number, size) return (("\0"):rep(size) .. number):sub(-size) end

-- The contents of the elements in valid DER.
local function contents(bytes)
  if bytes == "" then
    return
  end
  local length, at = bytes:byte(2), 3
  if length == 0x81 then
    length, at = bytes:byte(3), 4
  elseif length == 0x82 then
    length, at = 256 * bytes:byte(3) + bytes:byte(4), 5
  end
  return bytes:sub(at, at + length - 1), contents(bytes:sub(at + length))
end

local der = {}

-- Converts a signature that is two numbers of the curve's size. nil for another length.
function der.of_raw_signature(raw, curve)
  local size = CURVES[curve].size
  if #raw == 2 * size then
    return element(SEQUENCE, integer(raw:sub(1, size)), integer(raw:sub(size + 1)))
  end
end

-- The reverse, for a valid signature.
function der.to_raw_signature(signature, curve)
  local r, s = contents((contents(signature)))
  return padded(r, CURVES[curve].size) .. padded(s, CURVES[curve].size)
end

-- Converts a JSON Web Key (RFC 7518 section 6, RFC 8037). Raises an error if it is malformed.
function der.of_jwk(jwk)
  local function field(name)
    return use("ngx.base64").decode_base64url(jwk[name]) or error("invalid JWK field " .. name, 0)
  end
  local curve = CURVES[jwk.crv]
  if jwk.kty == "RSA" then
    local numbers = { jwk.d and integer("") }
    for name in (jwk.d and "n e d p q dp dq qi" or "n e"):gmatch("%S+") do
      numbers[#numbers + 1] = integer(field(name))
    end
    return element(SEQUENCE, unpack(numbers))
  elseif curve and jwk.d then
    return element(SEQUENCE, integer("\1"), element(OCTETS, padded(field("d"), curve.size)),
      element(FIRST_OPTION, element(OID, curve.oid)))
  elseif curve then
    return element(SEQUENCE, element(SEQUENCE, element(OID, EC_KEY), element(OID, curve.oid)),
      element(BITS, "\0\4", padded(field("x"), curve.size), padded(field("y"), curve.size)))
  elseif jwk.crv ~= "Ed25519" then
    error("unsupported type of JWK", 0)
  end
  local algorithm = element(SEQUENCE, element(OID, ED25519))
  if jwk.d then
    return element(SEQUENCE, integer(""), algorithm, element(OCTETS, element(OCTETS, field("d"))))
  end
  return element(SEQUENCE, algorithm, element(BITS, "\0", field("x")))
end

-- Converts a valid SubjectPublicKeyInfo. `kind` is `RSA`, or the name of a curve.
function der.to_jwk(public, kind)
  local encode = use("ngx.base64").encode_base64url
  local key = select(2, contents((contents(public)))):sub(2)
  if kind == "RSA" then
    local n, e = contents((contents(key)))
    return { kty = "RSA", n = encode(n:match("^%z*(.*)")), e = encode(e:match("^%z*(.*)")) }
  elseif not CURVES[kind] then
    return { kty = "OKP", crv = kind, x = encode(key) }
  end
  local size = CURVES[kind].size
  return { kty = "EC", crv = kind, x = encode(key:sub(2, size + 1)), y = encode(key:sub(-size)) }
end

-- The private fields of a JSON Web Key, for a valid key in PKCS #8 format.
function der.to_private_jwk(private, kind)
  local encode = use("ngx.base64").encode_base64url
  local key = contents((select(3, contents((contents(private))))))
  if kind == "Ed25519" then
    return { d = encode(key) }
  elseif CURVES[kind] then
    return { d = encode(padded((select(2, contents(key))), CURVES[kind].size)) }
  end

  -- The version, the modulus and the public exponent come first.
  local jwk, numbers = {}, { select(4, contents(key)) }
  for at, name in ipairs({ "d", "p", "q", "dp", "dq", "qi" }) do
    jwk[name] = encode(numbers[at]:match("^%z*(.*)"))
  end
  return jwk
end

-- `label` is like `PUBLIC KEY`.
function der.to_pem(label, bytes)
  local encoded, lines = ngx.encode_base64(bytes), { "-----BEGIN " .. label .. "-----" }
  for at = 1, #encoded, 64 do
    lines[#lines + 1] = encoded:sub(at, at + 63)
  end
  return table.concat(lines, "\n") .. "\n-----END " .. label .. "-----\n"
end

return der

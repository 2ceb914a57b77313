-- The cookies of `resty.session`. They have the format of lua-resty-session 4, so sessions that
-- began in Kong stay valid.
--
-- A cookie is a header, followed by the encrypted data unless that is in a storage. Both are in
-- Base64url. The header ends with a MAC, and its start is the additional data of AES-GCM.

local native, _, _, use = ...
local base64, kdf = use("ngx.base64"), use("resty.openssl.kdf")

-- The fields of a header before its MAC, with their sizes in bytes. Numbers are little-endian.
local FIELDS = {
  { "version", 1 }, { "flags", 2 }, { "id", 32, is_bytes = true }, { "created", 5 },
  { "rolling_offset", 4 }, { "size", 3 }, { "tag", 16, is_bytes = true }, { "idling_offset", 3 },
}
local FIELDS_BEFORE_TAG, MAC_SIZE, HEADER_LENGTH = 6, 16, 110
local VERSION, IS_STORED, IS_COMPRESSED = 1, 0x01, 0x10
local MAX_SIZE = 2 ^ 24 - 1
-- Browsers keep cookies of up to this size, with their name. Larger sessions need several.
local MAX_COOKIE, MAX_COOKIES = 4096, 9
local RAW_DEFLATE = -15
local EXPIRED = "; Expires=Thu, 01 Jan 1970 00:00:01 GMT; Max-Age=0"

local cookies = {}

-- Headers

local function packed(header, count)
  local parts = {}
  for i = 1, count do
    local field = FIELDS[i]
    local value = header[field[1]]
    if field.is_bytes then
      parts[#parts + 1] = value
    else
      for place = 0, field[2] - 1 do
        parts[#parts + 1] = string.char(math.floor(value / 256 ^ place) % 256)
      end
    end
  end
  return table.concat(parts)
end

local function unpacked(bytes)
  local header, at = {}, 1
  for _, field in ipairs(FIELDS) do
    local value = bytes:sub(at, at + field[2] - 1)
    if not field.is_bytes then
      local number = 0
      for place = #value, 1, -1 do
        number = 256 * number + value:byte(place)
      end
      value = number
    end
    header[field[1]], at = value, at + field[2]
  end
  return header
end

-- Each session has its own keys, which are derived from the secret `ikm` and its ID. With
-- `iterations`, that is made slow, to protect cookies that browsers keep on their disk.
local function derived(header, purpose, length, iterations)
  local context = purpose .. ":" .. header.id
  local options = { type = kdf.HKDF, hkdf_key = header.ikm, hkdf_info = context }
  if iterations then
    options = { type = kdf.PBKDF2, pass = header.ikm, salt = context, pbkdf2_iter = iterations }
  end
  options.md, options.outlen = "sha256", length
  return assert(kdf.derive(options))
end

local function mac(header)
  local key = derived(header, "authentication", 32)
  return native.hmac("sha256", key, packed(header, #FIELDS)):sub(1, MAC_SIZE)
end

function cookies.encode_header(header)
  return base64.encode_base64url(packed(header, #FIELDS) .. mac(header))
end

-- The header of a cookie that was made with one of the secrets, and the text after the header.
function cookies.decode_header(text, secrets, is_stored)
  local bytes = #text >= HEADER_LENGTH and base64.decode_base64url(text:sub(1, HEADER_LENGTH))
  if not bytes or #bytes ~= math.floor(HEADER_LENGTH * 3 / 4) then
    return nil, "invalid session header"
  end

  local header = unpacked(bytes)
  if header.version ~= VERSION then
    return nil, "invalid session cookie type"
  elseif (bit.band(header.flags, IS_STORED) ~= 0) ~= is_stored then
    return nil, "invalid session flags"
  end

  for _, ikm in ipairs(secrets) do
    header.ikm = ikm
    if mac(header) == bytes:sub(-MAC_SIZE) then
      return header, text:sub(HEADER_LENGTH + 1, HEADER_LENGTH + header.size)
    end
  end
  return nil, "invalid session message authentication code"
end

-- Data

local function run_cipher(direction, header, data, iterations)
  local key = derived(header, "encryption", 44, iterations)
  local cipher = use("resty.openssl.cipher").new("aes-256-gcm")
  local additional = packed(header, FIELDS_BEFORE_TAG)
  local result = cipher[direction](cipher, key:sub(1, 32), key:sub(33), data, false, additional,
    header.tag)
  return result, cipher:get_aead_tag()
end

-- Encrypts data for a header with `ikm`, `created` and `rolling_offset`, and sets its other fields.
-- The options are `is_stored`, `compression_threshold` and `iterations`.
function cookies.encrypt(header, data, options)
  header.version, header.id, header.idling_offset = VERSION, native.random_bytes(32), 0
  header.flags = options.is_stored and IS_STORED or 0

  if options.compression_threshold > 0 and #data > options.compression_threshold then
    local compressed = use("zlib").deflate(nil, RAW_DEFLATE)(data, "finish")
    if #compressed < #data then
      data, header.flags = compressed, header.flags + IS_COMPRESSED
    end
  end

  header.size = math.ceil(#data * 4 / 3)
  if header.size > MAX_SIZE then
    return nil, "session maximum data size exceeded"
  end
  local encrypted, tag = run_cipher("encrypt", header, data, options.iterations)
  header.tag = tag
  return base64.encode_base64url(encrypted)
end

function cookies.decrypt(header, payload, iterations)
  local encrypted = #payload == header.size and base64.decode_base64url(payload)
  if not encrypted then
    return nil, "invalid session payload"
  end

  local data = run_cipher("decrypt", header, encrypted, iterations)
  if not data then
    return nil, "unable to decrypt session data"
  elseif bit.band(header.flags, IS_COMPRESSED) ~= 0 then
    data = use("zlib").inflate(RAW_DEFLATE)(data)
  end
  return data
end

-- Requests and responses

local function part_name(name, number) return number == 1 and name or name .. number end
local function capacity(name, number) return MAX_COOKIE - #part_name(name, number) - 1 end

-- The values of the request's cookies that a session is split into. All but the last are full.
local function request_parts(name)
  local parts = {}
  for number = 1, MAX_COOKIES do
    parts[number] = ngx.var["cookie_" .. part_name(name, number)]
    if not parts[number] or #parts[number] < capacity(name, number) then
      break
    end
  end
  return parts
end

-- The text of a session in the request, or nil.
function cookies.read(name)
  local parts = request_parts(name)
  return parts[1] and table.concat(parts)
end

-- Sets a cookie in the response, in place of an earlier one with this name.
local function set_cookie(name, value, attributes)
  local earlier, lines = ngx.header["Set-Cookie"] or {}, {}
  for _, line in ipairs(type(earlier) == "table" and earlier or { earlier }) do
    if line:sub(1, #name + 1) ~= name .. "=" then
      lines[#lines + 1] = line
    end
  end
  lines[#lines + 1] = name .. "=" .. value .. attributes
  ngx.header["Set-Cookie"] = lines
end

-- Makes the browser delete the cookies of a session, starting with the part `first`.
function cookies.delete(name, attributes, first)
  for number = first, math.max(1, #request_parts(name)) do
    set_cookie(part_name(name, number), "", attributes .. EXPIRED)
  end
end

-- Sends the text of a session to the browser. `lifetime` has the attributes for its end, if any.
function cookies.write(name, text, attributes, lifetime)
  local parts, at = {}, 1
  while at <= #text do
    local length = capacity(name, #parts + 1)
    parts[#parts + 1], at = text:sub(at, at + length - 1), at + length
  end
  if #parts > MAX_COOKIES then
    return nil, "cookie size limit exceeded"
  end

  for number, part in ipairs(parts) do
    set_cookie(part_name(name, number), part, attributes .. (lifetime or ""))
  end
  cookies.delete(name, attributes, #parts + 1)
  return true
end

-- Keeps the cookies of a session from the upstream.
function cookies.hide(name)
  local is_hidden, kept = {}, {}
  for number in ipairs(request_parts(name)) do
    is_hidden[part_name(name, number):lower()] = true
  end
  for cookie in (ngx.var.http_cookie or ""):gmatch("[^;%s][^;]*") do
    if not is_hidden[cookie:match("^[^=%s]*"):lower()] then
      kept[#kept + 1] = cookie
    end
  end

  if #kept == 0 then
    ngx.req.clear_header("Cookie")
  else
    ngx.req.set_header("Cookie", table.concat(kept, "; "))
  end
end

return cookies

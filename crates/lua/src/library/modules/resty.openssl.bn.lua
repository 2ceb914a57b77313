-- Large unsigned numbers, such as serial numbers and the parts of keys, with the interface of
-- lua-resty-openssl. They can be converted and compared for equality, but have no arithmetic.

local _, state, _, use = ...

local bn = {}
local instance = { __index = bn }

-- `bytes` has the most significant byte first.
function bn.from_binary(bytes)
  if type(bytes) ~= "string" then
    return nil, "bn.from_binary: expect a string at #1"
  end
  return setmetatable({ bytes = bytes:match("^%z*(.*)") }, instance)
end

function bn.istype(value) return getmetatable(value) == instance end

-- With `size`, pads the number with zeros.
function bn:to_binary(size)
  if size and size < #self.bytes then
    return nil, "bn:to_binary: the number has more than " .. size .. " bytes"
  end
  return ("\0"):rep((size or 0) - #self.bytes) .. self.bytes
end

function bn:to_hex()
  return self.bytes == "" and "0" or use("resty.string").to_hex(self.bytes):upper()
end

function bn:to_dec()
  -- The least significant digit comes first. Each byte multiplies the number by 256.
  local digits = { 0 }
  for at = 1, #self.bytes do
    local carry, place = self.bytes:byte(at), 1
    while digits[place] or carry > 0 do
      carry = carry + 256 * (digits[place] or 0)
      digits[place], carry, place = carry % 10, math.floor(carry / 10), place + 1
    end
  end
  return table.concat(digits):reverse()
end

function bn:to_number() return tonumber(self:to_dec()) end

bn.tonumber, instance.__tostring = bn.to_number, bn.to_dec
function instance.__eq(a, b) return a.bytes == b.bytes end

state.add_placeholders(bn, "bn.", [[
  add div dup exp from_dec from_hex from_mpi gcd generate_prime is_odd is_one is_prime is_word
  is_zero lshift mod mod_add mod_exp mod_mul mod_sqr mod_sub mul new rshift set sqr sub to_mpi
]])

return bn

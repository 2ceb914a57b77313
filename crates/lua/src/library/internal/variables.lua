-- `ngx.var` of custom plugins. They can also set variables of their own for a request, which nginx
-- would need `set` for.

local native, state = ...

-- Variables that start with these words have an effect in nginx or Kong.
local RESERVED = {
  arg = true, cookie = true, http = true, kong = true, limit = true, sent = true, ssl = true,
  upstream = true, args = true,
}

return setmetatable({}, {
  __index = function(_, name)
    return state.own_variable(tostring(name):lower()) or ngx.var[name]
  end,
  __newindex = function(_, name, value)
    name = tostring(name):lower()
    if RESERVED[name:match("^[^_]*")] or native.variable(name) then
      return getmetatable(ngx.var).__newindex(ngx.var, name, value)
    end
    state.set_own_variable(name, value or nil)
  end,
})

-- The record `redis` of Kong's plugins.

local _, _, _, use = ...
local typedefs = use("kong.db.schema.typedefs")

local fields = {
  { host = typedefs.host {} },
  { port = typedefs.port { default = 6379 } },
  { timeout = typedefs.timeout { default = 2000 } },
  { username = { type = "string", referenceable = true } },
  { password = { type = "string", referenceable = true, encrypted = true, len_min = 0 } },
  { database = { type = "integer", default = 0 } },
  { ssl = { type = "boolean", default = false } },
  { ssl_verify = { type = "boolean", default = true } },
  { server_name = typedefs.sni {} },
}

return { config_schema = { type = "record", fields = fields } }

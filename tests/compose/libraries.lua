-- Uses each library of deploy/image/rocks.sh once, and raises an error if one gives a wrong result.

local heap = require("binaryheap").minHeap()
heap:insert(2)
heap:insert(1)
assert(heap:pop() == 1, "binaryheap")

local Animal = require("kong.vendor.classic"):extend()
assert(Animal():is(Animal), "classic")

local counter = assert(require("resty.counter").new("counts"))
counter:incr("requests", 2)
counter:sync()
assert(counter:get("requests") >= 2, "resty.counter")

local jwt = require "resty.jwt"
local token = jwt:sign("secret", { header = { typ = "JWT", alg = "HS256" }, payload = { sub = "anna" } })
local is_anna = { sub = require("resty.jwt-validators").equals("anna") }
assert(jwt:verify("secret", token, is_anna).verified, "resty.jwt")
assert(not jwt:verify("wrong", token).verified, "resty.jwt with a wrong secret")

local is_valid = require("resty.ljsonschema").generate_validator({ type = "object", required = { "name" } })
assert(is_valid({ name = "anna" }) and not is_valid({ age = 1 }), "resty.ljsonschema")

local tablepool = require "tablepool"
local pooled = tablepool.fetch("test", 0, 1)
tablepool.release("test", pooled)
assert(tablepool.fetch("test", 0, 1) == pooled, "tablepool")

assert(require("luatz").timetable.new(1970, 1, 2, 0, 0, 0):timestamp() == 86400, "luatz")

local body = '--x\r\nContent-Disposition: form-data; name="user"\r\n\r\nanna\r\n--x--\r\n'
assert(require("multipart")(body, "multipart/form-data; boundary=x"):get("user").value == "anna", "multipart")

assert(require("net.url").parse("http://a.test/path").host == "a.test", "net.url")
assert(require("pgmoon").new({ database = "kong" }):escape_literal("it's") == "'it''s'", "pgmoon")

local version = require "version"
assert(version("3.10") > version("3.9"), "version")

return "all libraries work"

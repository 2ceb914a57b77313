-- Spans, which the plugin `opentelemetry` sends. Rust gets a copy of a span after each call that
-- changes it, and of the unfinished ones after each phase, as code can also set their fields.

local native, state = ...
local node = native.group("node")
-- Further spans of a request, and events of a span, are dropped.
local MAX_SPANS, MAX_EVENTS = 1000, 128
local INTERNAL, SERVER = 1, 2

local function now() return node.time() * 1e9 end

local function record(span)
  if not (span.linked and span.should_sample) then
    return
  end

  local ok, problem = pcall(node.record_span, span.span_id, span.parent_id or span.span_id, {
    name = span.name, kind = span.kind, status = span.status,
    start_time_ns = span.start_time_ns, end_time_ns = span.end_time_ns,
    attributes = span.attributes, events = span.events,
  })
  -- As in Kong, a value that can't be sent doesn't fail the request.
  if not ok then
    span.linked = false
    ngx.log(ngx.ERR, "cannot record the span '", span.name, "': ", tostring(problem):match("[^\n]*"))
  end
end

local methods = {}
local instance = {
  __index = function(_, name)
    -- it changes when `opentelemetry` finds the client's
    return name == "trace_id" and node.trace_ids() or methods[name]
  end,
}

-- The spans of the current request, starting with its own, and the `active` one.
local function current()
  local request = state.request
  if not request.trace then
    local root = setmetatable({
      name = "kong", kind = SERVER, span_id = select(2, node.trace_ids()),
      start_time_ns = ngx.req.start_time() * 1e9, should_sample = true, linked = true,
      attributes = {},
    }, instance)
    local spans = { root }
    request.trace = { spans = spans, active = root }

    function request.trace.record_unfinished()
      for _, span in ipairs(spans) do
        if not span.end_time_ns then
          record(span)
        end
      end
    end
  end
  return request.trace
end

function methods:finish(time)
  self.end_time_ns = self.end_time_ns or time or now()
  if current().active == self then
    current().active = self.parent or self
  end
  record(self)
end

function methods:set_attribute(name, value)
  self.attributes = self.attributes or {}
  self.attributes[tostring(name)] = value
  record(self)
end

function methods:add_event(name, attributes, time)
  self.events = self.events or {}
  if #self.events < MAX_EVENTS then
    table.insert(self.events, { name = name, attributes = attributes, time_ns = time or now() })
    record(self)
  end
end

function methods:record_error(problem)
  self:add_event("exception", { ["exception.message"] = tostring(problem) })
end

function methods:set_status(status)
  self.status = status
  record(self)
end

-- Kong reuses the table of a span. Here, the garbage collector frees it.
function methods.release() end

local tracer = {}

function tracer.active_span() return current().active end
function tracer.get_root_span() return current().spans[1] end
function tracer.get_spans() return current().spans end

function tracer.set_active_span(span)
  current().active = span or current().active
end

function tracer.start_span(name, options)
  if type(name) ~= "string" or name == "" then
    error("invalid span name", 2)
  end
  options = options or {}
  local spans, parent = current().spans, options.parent or current().active
  -- In Kong, the plugin's own span is the active one until code activates another.
  local is_of_plugin = not options.parent and parent == spans[1]
  local parent_id = is_of_plugin and node.plugin_span_id() or parent.span_id

  local span = setmetatable({
    name = name, kind = options.span_kind or INTERNAL, span_id = native.random_bytes(8),
    parent = parent, parent_id = parent_id, attributes = options.attributes,
    start_time_ns = options.start_time_ns or now(), linked = #spans < MAX_SPANS,
    should_sample = parent.should_sample and options.should_sample ~= false,
  }, instance)
  if span.linked then
    spans[#spans + 1] = span
  end
  record(span)
  return span
end

function tracer.process_span(process, ...)
  for _, span in ipairs(current().spans) do
    process(span, ...)
    record(span)
  end
end

-- All tracers add to the same trace.
function tracer.new() return setmetatable({}, { __index = tracer }) end

return tracer

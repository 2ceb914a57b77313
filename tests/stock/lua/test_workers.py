"""What reaches beyond a request: shared memory, events, settings and traces."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Gateway, wait_for
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from probe import Probe, Web, add_route


def next_note(lua: Probe, name: str) -> dict:
    return json.loads(wait_for(name, lambda: lua("return ngx.shared.notes:lpop(name)", name=name))[0])


def test_workers_count_together(lua: Probe) -> None:
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lua, ["return ngx.worker.id(), (ngx.shared.notes:incr('count', 1, 0))"] * 60))
    assert {worker for worker, _ in results} == {0, 1}
    assert sorted(count for _, count in results) == list(range(1, 61))


@pytest.mark.parametrize(
    ("code", "results"),
    [
        ("d:set('a', false, 0, 7) return d:get('a')", [False, 7]),
        ("d:set('a', 1) return d:add('a', 2)", [False, "exists", False]),
        ("return d:replace('a', 2)", [False, "not found", False]),
        ("return d:incr('a', 1)", [None, "not found"]),
        ("d:set('a', '1') return d:incr('a', 1)", [None, "not a number"]),
        ("return d:set('a', {})", [None, "bad value type"]),
        ("d:set('a', 1, 0.001) ngx.sleep(0.01) return d:get('a'), d:get_stale('a')", [None, 1, None, True]),
        ("d:incr('a', 1, 0, 500) d:incr('a', 1, 0, 9000) return math.ceil(d:ttl('a') / 100)", [5]),
        ("d:rpush('a', 1) d:lpush('a', 'b') return d:llen('a'), d:rpop('a'), d:rpop('a'), d:free_space()", [2, 1, "b", 16384]),
        ("d:set('a', ('x'):rep(9000)) return d:safe_set('b', ('x'):rep(9000))", [False, "no memory", False]),
        ("d:set('a', ('x'):rep(9000)) return select(3, d:set('b', ('x'):rep(9000))), d:get_keys()", [True, ["b"]]),
        ("return ngx.shared.undeclared == nil", [True]),
    ],
)
def test_dictionaries_behave_as_in_openresty(lua: Probe, code: str, results: list) -> None:
    assert lua("local d = ngx.shared.small d:flush_all() d:flush_expired() " + code) == results


def test_a_lock_has_one_holder(lua: Probe) -> None:
    code = """local lock = require 'resty.lock'
        local a, b = lock:new('kong_locks'), lock:new('kong_locks', { timeout = 0.01 })
        return a:lock('k'), select(2, b:lock('k')), a:unlock(), b:lock('k')"""
    assert lua(code) == [0, "timeout", 1, 0]


def test_a_posted_event_reaches_each_worker(lua: Probe) -> None:
    assert lua("return kong.worker_events.post('own', 'changed', { n = 1 })") == [True]
    notes = sorted((next_note(lua, "own") for _ in range(2)), key=lambda note: note["worker"])
    assert notes == [{"worker": worker, "event": "changed", "data": {"n": 1}} for worker in (0, 1)]


def test_a_changed_entity_is_an_event(gateway: Gateway, lua: Probe) -> None:
    gateway.admin("POST", "/consumers", {"custom_id": "old", "username": "anna"})
    gateway.admin("PATCH", "/consumers/anna", {"custom_id": "new"})
    while (note := next_note(lua, "crud"))["event"] != "consumers:update":
        pass
    assert [note["data"][row]["custom_id"] for row in ("old_entity", "entity")] == ["old", "new"]


def test_a_queue_retries_whole_batches(lua: Probe) -> None:
    lua("""local attempts = 0
        local function send(_, batch)
          attempts = attempts + 1
          return attempts > 1 and ngx.shared.notes:rpush('batches', require('cjson').encode(batch))
        end
        local options = { name = 'q', max_batch_size = 2, max_entries = 3, max_coalescing_delay = 0.01 }
        for i = 1, 4 do assert(require('kong.tools.queue').enqueue(options, send, nil, i)) end""")
    assert [next_note(lua, "batches") for _ in range(2)] == [[2, 3], [4]]


def test_settings_can_be_read_but_not_changed(gateway: Gateway, lua: Probe) -> None:
    code = "local c = kong.configuration return c.plugins, ngx.config.prefix(), ngx.worker.count(), (pcall(function() c.role = 1 end))"
    assert lua(code) == [["bundled", "probe"], f"{gateway.folder}/", 2, False]


def test_spans_join_the_clients_trace(gateway: Gateway, web: Web) -> None:
    code = """kong.tracing.active_span():set_attribute('tenant', 'a')
        local outer = kong.tracing.start_span('outer')
        kong.tracing.set_active_span(outer)
        local inner = kong.tracing.start_span('inner')
        inner:record_error('no') inner:set_status(2) inner:finish()"""
    exporter = {"traces_endpoint": web.url + "/traces", "queue": {"max_batch_size": 3, "max_coalescing_delay": 60}}
    add_route(gateway, "traced", {"probe": {}, "opentelemetry": exporter})
    gateway.request("POST", "/traced", {"code": code, "variables": {}}, {"traceparent": f"00-{'ab' * 16}-{'cd' * 8}-01"})
    sent = wait_for("the spans", lambda: b"".join(file.read_bytes() for file in (web.folder / "traces").iterdir()))
    spans = {span.name: span for span in ExportTraceServiceRequest.FromString(sent).resource_spans[0].scope_spans[0].spans}
    root, outer, inner = spans["kong"], spans["outer"], spans["inner"]
    assert {span.trace_id.hex() for span in spans.values()} == {"ab" * 16}
    assert (outer.parent_span_id, inner.parent_span_id) == (root.span_id, outer.span_id)
    assert (inner.events[0].name, inner.status.code) == ("exception", 2)
    assert "tenant" in [attribute.key for attribute in root.attributes]


def test_the_sandbox_only_has_what_the_settings_name(gateway: Gateway) -> None:
    code = """local reached = {}
        for name, use in pairs({
          shared = function() return ngx.shared.notes end,
          socket = function() return ngx.socket.tcp() end,
          timer = function() return ngx.timer.at(0, type) end,
          settings = function() return kong.configuration.prefix end,
          events = function() return kong.worker_events.post('a', 'b') end,
          cache = function() return kong.core_cache.get(nil, 'a', nil, tostring, 1) end,
          modules = function() return require 'lfs' end,
          globals = function() return debug or package end,
          native = function() return require('resty.openssl.digest').new('group') end,
          connection = function() return next(require('resty.http').new()) end,
          tracing = function() return kong.tracing.start_span('a') end,
        }) do
          local ok, result = pcall(use)
          reached[#reached + 1] = ok and result and name or nil
        end
        kong.response.exit(200, reached)"""
    add_route(gateway, "sandbox", {"pre-function": {"access": [code]}})
    assert sorted(gateway.request("GET", "/sandbox").json()) == ["cache", "tracing"]

"""What a processor gets, and what its answers change."""

import gzip
import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from envoy.service.ext_proc.v3.external_processor_pb2 import CommonResponse
from envoy_cases import ALL_MESSAGES, CASES, HEADERS, Case, Outcome
from google.protobuf.json_format import MessageToDict
from harness import free_port, wait_for
from routes import ON_ALL_WORKERS, Route
from servers import CHUNKED, END, EVENTS, Gate, Instead, Processor, Script, change, chunk, head, headers, headers_of, respond, whole

SHOUT: Script = {"response_body": lambda message: change("response_body", body=message.body.upper())}
MCP = {"Accept": "application/json, text/event-stream"}


@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_processor_for_envoy_works_unchanged(route: Route, case: Case) -> None:
    route.processor.script = case.script
    route.process(request_body="buffered", response_body="streamed", timeout=case.timeout)
    response = route.send(case.body, HEADERS, "/old")
    assert case.observe(Outcome(response, route.processor, route.service)) == case.in_troop


def test_by_default_only_headers_are_sent_and_the_stream_ends_normally(route: Route) -> None:
    route.process()
    assert route.send(gzip.compress(b"text"), {"Content-Encoding": "gzip", "Accept-Encoding": "br"}).body == b"hello"
    assert route.received().all("accept-encoding") == ["br"]
    [stream] = route.processor.streams
    assert wait_for("the end of the stream", lambda: stream.end) == "closed"
    assert stream.kinds() == ["request_headers", "response_headers"]


def test_the_processor_is_told_the_consumer_and_cannot_forge_it(route: Route) -> None:
    consumer = route.gateway.admin("POST", "/consumers", {"username": route.name, "custom_id": f"id-{route.name}"})
    route.gateway.admin("POST", f"/consumers/{route.name}/key-auth", {"key": f"key-{route.name}"})
    route.add("key-auth", {})
    forged = [("x-consumer-username", "admin"), ("x_consumer_groups", "admins"), ("x-forwarded-for", "192.0.2.1"), ("x-tier", "free")]
    route.processor.script = {"request_headers": change("request_headers", headers(*forged, remove=("x-consumer-id",)))}
    route.process()

    assert (route.send().status, route.processor.streams) == (401, [])
    assert route.send(headers={"apikey": f"key-{route.name}", "X_Tier": "gold", "X-Real-IP": "192.0.2.2"}).status == 200
    names = ["x-consumer-username", "x-consumer-id", "x_consumer_groups", "x-forwarded-for", "x-tier", "x_tier"]
    assert [route.received().all(name) for name in names] == [[route.name], [consumer["id"]], [], ["127.0.0.1"], ["free"], []]

    [stream] = route.processor.streams
    assert headers_of(stream.of("request_headers")[0])["x-real-ip"] == "127.0.0.1"
    for message in stream.messages:
        assert MessageToDict(message.metadata_context.filter_metadata["troop"]) == {
            "consumer": {"id": consumer["id"], "username": route.name, "custom_id": f"id-{route.name}"},
            "route": {"id": route.id, "name": route.name},
            "service": {"id": route.gateway.admin("GET", f"/services/{route.name}")["id"], "name": route.name},
        }


@pytest.mark.parametrize(
    ("new", "expected"),
    [("/api/b?x=2", ["GET /v1/b?x=2"]), ("/api/a", ["GET /v1/a"]), ("/other", ["GET /v1/other"]), ("/api/../admin", [])],
)
def test_a_new_path_keeps_the_route_and_stays_below_the_path_of_the_service(route: Route, new: str, expected: list[str]) -> None:
    route.gateway.admin("PATCH", f"/services/{route.name}", {"path": "/v1"})
    route.gateway.admin("PATCH", f"/routes/{route.name}", {"paths": ["/api"]})
    route.processor.script = {"request_headers": change("request_headers", headers((":path", new)), clear_route_cache=True)}
    route.process()
    assert route.send(path="/public/../api/a?x=1").status == (200 if expected else 400)
    assert headers_of(route.processor.streams[0].of("request_headers")[0])[":path"] == "/api/a?x=1"
    assert [received.line for received in route.service.received] == expected


@ON_ALL_WORKERS
def test_processors_get_requests_in_order_and_responses_in_reverse(route: Route) -> None:
    def signing(mark: bytes) -> Script:
        kinds = ("request_body", "response_body")
        return {kind: lambda message, kind=kind: change(kind, body=message.body + mark) for kind in kinds}

    second = Processor(route.lab)
    route.processor.script, second.script = signing(b" 1"), signing(b" 2")
    first = {"request_body": "buffered", "response_body": "buffered"}
    route.process_with(first, first | {"service": route.publish(second.port), "response_body": "streamed"})
    response = route.send(b"text")
    assert (route.received().body, response.body, response.headers["Content-Length"]) == (b"text 1 2", b"hello 2 1", "9")


@pytest.mark.parametrize("kind", ALL_MESSAGES)
def test_a_processor_can_respond_to_any_message(route: Route, kind: str) -> None:
    own = headers(("content-type", "application/json"), ("retry-after", "5"), ("content-length", "99"))
    route.processor.script = {kind: respond(429, b"{}", headers=own, details="rule 7")}
    route.process(request_body="buffered", response_body="buffered", on_failure="continue")

    response = route.send(b"text")
    assert (response.status, response.body) == (429, b"{}")
    assert (response.headers["Content-Type"], response.headers["Retry-After"]) == ("application/json", "5")
    assert len(route.service.received) == kind.startswith("response")


def test_continue_and_replace_skips_the_body(route: Route) -> None:
    replace = {"status": CommonResponse.CONTINUE_AND_REPLACE}
    route.processor.script = {kind: change(kind, body=b"replaced", **replace) for kind in ("request_headers", "response_headers")}
    route.process(request_body="buffered", response_body="buffered")
    assert (route.send(b"text").body, route.received().body) == (b"replaced", b"replaced")
    assert route.processor.streams[0].kinds() == ["request_headers", "response_headers"]


@ON_ALL_WORKERS
def test_each_event_is_a_message_and_reaches_the_client_before_the_next(route: Route) -> None:
    gate = Gate()
    route.service.parts = [EVENTS + chunk(b"data: one\n\ndata: drop\n\ndata: t"), gate, chunk(b"wo\n\n") + END]
    dropped = change("response_body", body_mutation={"clear_body": True})
    route.processor.script = {"response_body": lambda it: dropped if b"drop" in it.body else change("response_body", body=it.body.upper())}
    route.process(response_body="streamed")

    response = route.begin().getresponse()
    assert response.read(11) == b"DATA: ONE\n\n"
    gate.open()
    assert response.read() == b"DATA: TWO\n\n"
    sent = [(message.body, message.end_of_stream) for message in route.processor.streams[0].of("response_body")]
    assert sent == [(b"data: one\n\n", False), (b"data: drop\n\n", False), (b"data: two\n\n", True)]


def test_the_timeout_does_not_run_between_messages(route: Route) -> None:
    gate, slow = Gate(), Route(route.lab, route.gateway)
    route.service.parts = [EVENTS + chunk(b"data: 1\n\n"), gate, chunk(b"data: 2\n\n") + END]
    route.process(response_body="streamed", timeout=1000)
    response = route.begin().getresponse()
    assert response.read(9) == b"data: 1\n\n"

    # Another route's timeout shows that more than twice the time has passed.
    slow.processor.script = {"request_headers": Instead.HANG}
    slow.process(timeout=2100)
    assert slow.send().status == 504
    gate.open()
    assert response.read() == b"data: 2\n\n"


def test_a_stream_goes_on_when_its_processor_closes(route: Route) -> None:
    route.service.parts = [EVENTS + chunk(b"data: 1\n\ndata: 2\n\n") + END]
    route.processor.script = {"response_body": Instead.CLOSE}
    route.process(response_body="streamed")
    assert route.send().body == b"data: 1\n\ndata: 2\n\n"


@pytest.mark.parametrize("mode", ["buffered", "streamed"])
def test_an_empty_chunked_response_ends(route: Route, mode: str) -> None:
    gate = Gate()
    route.service.parts = [head(CHUNKED), gate, END]
    route.processor.script = {"response_headers": lambda _: gate.open() or change("response_headers")}
    route.process(response_body=mode)
    assert route.send().body == b""
    assert [(message.body, message.end_of_stream) for message in route.processor.streams[0].of("response_body")] == [(b"", True)]


def test_a_request_with_upgrade_and_a_body_is_inspected(route: Route) -> None:
    route.processor.script = {"request_body": respond(403)}
    route.process(request_body="buffered")
    assert route.send(b"text", {"Connection": "Upgrade", "Upgrade": "websocket"}).status == 403


@ON_ALL_WORKERS
def test_a_websocket_only_sends_its_handshake(route: Route) -> None:
    gate = Gate()
    route.service.parts = [b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", gate, b"\x81\x02hi"]
    route.processor.script = SHOUT
    route.process(request_body="buffered", response_body="buffered")

    response = route.begin({"Connection": "Upgrade", "Upgrade": "websocket"}).getresponse()
    [stream] = route.processor.streams
    assert (response.status, wait_for("the end of the stream", lambda: stream.end)) == (101, "closed")
    gate.open()
    assert (response.fp.read(4), stream.kinds()) == (b"\x81\x02hi", ["request_headers", "response_headers"])


@pytest.mark.parametrize("mode", ["none", "buffered", "streamed"])
def test_grpc_calls_keep_their_status_and_trailers(route: Route, mode: str) -> None:
    def echo(message: bytes, context: Any) -> bytes:
        context.set_trailing_metadata([("x-checksum", "1")])
        return message

    server, port = grpc.server(ThreadPoolExecutor(1)), free_port()
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Echo", {"Say": grpc.unary_unary_rpc_method_handler(echo)})])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    route.lab.callback(server.stop, None)
    route.gateway.admin("PATCH", f"/services/{route.name}", {"protocol": "grpc", "port": port})
    route.gateway.admin("PATCH", f"/routes/{route.name}", {"protocols": ["grpc"], "strip_path": False})
    denied = respond(200 if mode == "buffered" else 403, b"no cards", grpc_status={"status": 9})
    route.processor.script = SHOUT | {"request_body": lambda it: denied if b"bad" in it.body else change("request_body")}
    route.process(request_body="buffered", response_body=mode)

    with grpc.insecure_channel(f"127.0.0.1:{route.gateway.port}", [("grpc.default_authority", route.name)]) as channel:
        say = channel.unary_unary("/Echo/Say")
        answer, call = say.with_call(b"hi", timeout=60)
        assert (answer, dict(call.trailing_metadata())) == (b"hi" if mode == "none" else b"HI", {"x-checksum": "1"})
        refused = say.future(b"bad", timeout=60)
        assert (refused.code(), refused.details()) == (grpc.StatusCode.FAILED_PRECONDITION, "no cards")


@pytest.mark.parametrize("mode", ["buffered", "streamed"])
def test_a_cache_stores_the_processed_response(route: Route, mode: str) -> None:
    route.service.parts = [whole(b"hello", "Content-Type: text/plain")]
    route.processor.script = SHOUT
    route.process(response_body=mode)
    route.add("proxy-cache", {"strategy": "memory"})
    responses = [route.send(), route.send()]
    assert [(it.headers["X-Cache-Status"], it.body) for it in responses] == [("Miss", b"HELLO"), ("Hit", b"HELLO")]
    assert route.processor.streams[1].kinds() == ["request_headers"]


@pytest.mark.parametrize("is_on_source", [False, True])
def test_calls_and_results_of_mcp_listeners_are_processed(route: Route, is_on_source: bool) -> None:
    route.service.parts = [whole(b"a secret", "Content-Type: text/plain")]
    route.processor.script = {"response_body": lambda it: change("response_body", body=it.body.replace(b"secret", b"*"))}
    tools = [{"name": "search", "description": "Finds notes", "method": "GET", "path": "/search"}]
    source = {"name": "ai-mcp-proxy", "tags": [route.name], "config": {"mode": "conversion-only", "tools": tools}}
    route.gateway.admin("POST", f"/routes/{route.name}/plugins", source)

    listener = Route(route.lab, route.gateway)
    listener.add("ai-mcp-proxy", {"mode": "listener", "server": {"tag": route.name}})
    (route if is_on_source else listener).process(service=route.scanner, request_body="buffered", response_body="streamed")
    response = listener.send({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "search"}}, MCP)
    assert b'"a *"' in response.body


def listener_with_a_server(route: Route, content_type: str) -> Route:
    """Makes the route's service an MCP server whose tool returns a secret, and returns a listener for it."""

    def answer(request):
        message = json.loads(request.body or "{}")
        results = {
            "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": {"name": "notes", "version": "1"}},
            "tools/list": {"tools": [{"name": "search", "inputSchema": {"type": "object"}}]},
            "tools/call": {"content": [{"type": "text", "text": "a secret"}]},
        }
        if message.get("method") not in results:
            return [b"HTTP/1.1 %d X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % (400 if "id" in message else 202)]
        text = json.dumps({"jsonrpc": "2.0", "id": message["id"], "result": results[message["method"]]})
        body = text if content_type == "application/json" else f"data: {text}\n\n"
        return [head(CHUNKED, f"Content-Type: {content_type}"), chunk(body.encode()), END]

    route.service.answer = answer
    source = {"name": "ai-mcp-proxy", "tags": [route.name], "config": {"mode": "upstream-server", "server": {"preserve_upstream_tool_names": True}}}
    route.gateway.admin("POST", f"/routes/{route.name}/plugins", source)

    listener = Route(route.lab, route.gateway)
    listener.add("ai-mcp-proxy", {"mode": "listener", "server": {"tag": route.name}})
    return listener


@pytest.mark.parametrize(("content_type", "mode"), [("application/json", "buffered"), ("text/event-stream", "streamed")])
def test_a_processor_on_an_mcp_listener_sees_and_sets_the_id_of_the_client(route: Route, content_type: str, mode: str) -> None:
    own = b'{"jsonrpc":"2.0","id":7,"result":{"content":[]}}'
    own = own if mode == "buffered" else b"data: " + own + b"\n\n"
    listener = listener_with_a_server(route, content_type)
    listener.processor.script = {"response_body": lambda it: change("response_body", body=own if it.body else b"")}
    listener.process(response_body=mode)

    assert listener.send({"jsonrpc": "2.0", "id": 7, "method": "tools/call", "params": {"name": "search"}}, MCP).body == own
    seen = listener.processor.streams[0].of("response_body")[0].body
    assert json.loads(seen.removeprefix(b"data: "))["id"] == 7


def test_an_mcp_client_gets_an_error_if_a_processor_stops_its_result(route: Route) -> None:
    listener = listener_with_a_server(route, "text/event-stream")
    listener.processor.script = {"response_body": respond(403)}
    listener.process(response_body="streamed")

    body = listener.send({"jsonrpc": "2.0", "id": 7, "method": "tools/call", "params": {"name": "search"}}, MCP).body
    message = json.loads(body.split(b"data: ")[1])
    assert (message["id"], "error" in message, b"secret" in body) == (7, True, False)


@pytest.mark.parametrize("mode", ["buffered", "streamed"])
def test_lua_code_that_buffers_a_response_gets_the_processed_one(route: Route, mode: str) -> None:
    route.processor.script = SHOUT
    route.process(response_body=mode)
    copy = 'kong.response.set_header("X-Body", kong.service.response.get_raw_body())'
    route.add("post-function", {"access": ["kong.service.request.enable_buffering()"], "header_filter": [copy]})

    response = route.send()
    assert (response.body, response.headers["X-Body"]) == (b"HELLO", "HELLO")


def test_the_rules_for_mcp_see_the_changed_call(route: Route) -> None:
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "search"}}
    changed = json.dumps(call | {"params": {"name": "delete"}}).encode()
    route.processor.script = {"request_body": change("request_body", body=changed)}
    route.add("ai-mcp-proxy", {"mode": "passthrough-listener", "tools": [{"name": "delete", "acl": {"allow": ["staff"]}}]})
    route.process(request_body="buffered")
    assert "error" in route.send(call, MCP).json()
    assert route.service.received == []


@pytest.mark.parametrize("body", [b"no cards", b'{"jsonrpc": "2.0", "id": 1, "error": {"code": -32001, "message": "no cards"}}'])
def test_an_mcp_client_gets_the_reason_of_a_processor(route: Route, body: bytes) -> None:
    route.processor.script = {"request_body": respond(403, body)}
    route.add("ai-mcp-proxy", {"mode": "passthrough-listener"})
    route.process(request_body="buffered")
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "search"}}
    assert route.send(call, MCP).json()["error"]["message"] == "no cards"

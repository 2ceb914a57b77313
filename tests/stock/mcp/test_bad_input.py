"""What a server could read differently gets a JSON-RPC error, and never reaches it."""

import gzip
from collections.abc import Iterator

import pytest
from harness import Gateway, Lab, request
from routes import NewRoute, Route
from wire import MODERN, ScriptedServer, WireClient

CALL = b'{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"search","arguments":{}}}'
LARGE = CALL.replace(b"{}", b'{"a":"' + b"x" * (1 << 20) + b'"}')
INVALID = {
    "repeated method": (CALL.replace(b'"id"', b'"method":"ping","id"'), {}),
    "repeated name": (CALL.replace(b'"arguments"', b'"n\\u0061me":"delete_note","arguments"'), {}),
    "Method": (CALL.replace(b"method", b"Method"), {}),
    "PARAMS": (CALL.replace(b'"id"', b'"PARAMS":{"name":"delete_note"},"id"'), {}),
    "long s, which Go folds": (CALL.replace(b'"id"', b'"param\\u017f":{"name":"delete_note"},"id"'), {}),
    "ligature, which Unicode folds": (CALL.replace(b'"arguments"', b'"reque\\ufb06State":"x","arguments"'), {}),
    "Name": (CALL.replace(b'"arguments"', b'"Name":"delete_note","arguments"'), {}),
    "name is a list": (CALL.replace(b'"search"', b'["delete_note"]'), {}),
    "byte order mark": (b"\xef\xbb\xbf" + CALL, {}),
    "trailing data": (CALL + b"\n" + CALL, {}),
    "batch": (b"[" + CALL + b"]", {}),
    "cut": (CALL[:-1], {}),
    "empty": (b"", {}),
    "invalid UTF-8": (CALL.replace(b"search", b"sea\xffrch"), {}),
    "UTF-16": (CALL.decode().encode("utf-16-le"), {}),
    "charset": (CALL, {"Content-Type": "application/json; charset=utf-7"}),
    "compressed": (gzip.compress(CALL), {"Content-Encoding": "gzip"}),
    "repeated header": (CALL, {"Mcp-Name": "search", "mcp-name": "delete_note"}),
    "deep": (CALL.replace(b"{}", b'{"a":' + b"[" * 200 + b"]" * 200 + b"}"), {}),
}


@pytest.fixture(scope="module", params=["passthrough", "listener"])
def guarded(request: pytest.FixtureRequest, route: NewRoute) -> Iterator[tuple[str, ScriptedServer]]:
    server = ScriptedServer()
    if request.param == "listener":
        front = route().listener()
        route([server.port]).behind(front, server={"preserve_upstream_tool_names": True})
    else:
        front = route([server.port]).mcp()
    yield front.url, server
    server.stop()


@pytest.mark.parametrize("case", INVALID)
def test_an_ambiguous_message_is_rejected(guarded: tuple[str, ScriptedServer], case: str) -> None:
    url, server = guarded
    client = WireClient(url).initialize()
    assert client.post(CALL).status == 200
    before = len(server.received)
    response = client.post(*INVALID[case])
    assert response.status in (400, 415)
    assert response.json()["error"]["message"]
    assert len(server.received) == before


def test_a_large_body_gets_413(guarded: tuple[str, ScriptedServer]) -> None:
    for body in (LARGE, iter([LARGE])):
        response = WireClient(guarded[0]).post(body)
        assert (response.status, response.json()["error"]["code"]) == (413, 413)


def test_arguments_with_too_many_values_are_not_parsed(route: NewRoute, scripted: ScriptedServer) -> None:
    shop = route([scripted.port])
    tool = {"name": "search", "description": "Finds orders", "method": "GET", "path": f"/{shop.name}/orders"}
    shop.mcp("conversion-listener", tools=[tool], max_request_body_size=4 << 20)
    result = WireClient(shop.url, MODERN).result("tools/call", name="search", arguments={"a": [{}] * 400_000})
    assert result["isError"]
    assert "too many values" in result["content"][0]["text"]


def test_modern_headers_must_agree_with_the_body(guarded: tuple[str, ScriptedServer]) -> None:
    client = WireClient(guarded[0], MODERN)
    body, headers = client.message("tools/call", name="search")
    assert client.post(body, {**headers, "Mcp-Name": "=?base64?c2VhcmNo?="}).status == 200
    for wrong in [{}, {"Mcp-Method": "tools/call"}, {**headers, "Mcp-Name": "other"}, {**headers, "Mcp-Method": "ping"}]:
        response = client.post(body, wrong)
        assert (response.status, response.json()["error"]["code"]) == (400, -32020)


def test_only_known_origins_are_allowed(route: NewRoute, scripted: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp().plugin("cors", origins=["https://app.test"])
    notes.admin("PATCH", f"/routes/{notes.name}", {"hosts": ["127.0.0.1", "mcp.test"]})
    allowed = ["http://localhost:6274", "http://[::1]:1", "https://mcp.test", "https://app.test"]
    for origin in [*allowed, "https://other.test", "http://localhost.other.test", "null"]:
        assert WireClient(notes.url, MODERN, Origin=origin).call("search").status == (200 if origin in allowed else 403), origin


def test_unknown_methods_and_fields_pass_unchanged(route: NewRoute, scripted: ScriptedServer) -> None:
    sent = b'{ "later": 1.0, "jsonrpc":"2.0", "id":"a", "method":"later/method", "params":{"deep":' + b"[" * 120 + b"]" * 120 + b"}}"
    returned = b'{"result": {"z":1e2, "a":"\\u00fc"}, "id":"a", "jsonrpc":"2.0"}'
    scripted.results["later/method"] = lambda _: returned
    assert WireClient(route([scripted.port]).mcp().url).post(sent, {"Mcp-Param-Region": "eu"}).body == returned
    assert [(each.body, each.headers["Mcp-Param-Region"]) for each in scripted.received] == [(sent, "eu")]


def test_streams_end_when_the_node_drains(lab: Lab, scripted: ScriptedServer) -> None:
    node = lab.gateway()
    with WireClient(Route(node, [scripted.port]).mcp().url).initialize().open("GET") as stream:
        node.child.terminate()
        assert (stream.status, stream.read()) == (200, b"")


def test_sessions_in_redis_are_refused_by_name(gateway: Gateway) -> None:
    plugin = {"name": "ai-mcp-proxy", "config": {"mode": "passthrough-listener", "server": {"session": {"strategy": "redis"}}}}
    errors = request(gateway.admin_port, "POST", "/schemas/plugins/validate", plugin).json()
    assert "client" in errors["fields"]["config"]["server"]["session"]["strategy"]

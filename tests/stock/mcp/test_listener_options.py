"""Options and rarer paths of ai-mcp-proxy."""

import base64
import http.client
import json
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from harness import Gateway, wait_for
from routes import NewRoute
from wire import LEGACY, MODERN, Script, ScriptedServer, WireClient, answer, event, messages, tool

SAME_NAMES = {"preserve_upstream_tool_names": True}


def single(route: NewRoute, scripted: ScriptedServer, options: dict | None = None, **source: object) -> str:
    """The URL of a listener with one server."""
    listener = route().listener({**SAME_NAMES, **(options or {})}).plugin("key-auth")
    route([scripted.port]).behind(listener, **source)
    return listener.url


def caller(url: str, era: str = MODERN, key: str = "staff-1", **headers: str) -> WireClient:
    return WireClient(url, era, apikey=key, **headers).initialize()


@pytest.fixture
def modern(scripted: ScriptedServer) -> ScriptedServer:
    scripted.results["server/discover"] = lambda _: {"supportedVersions": [MODERN]}
    return scripted


def test_a_session_ends_by_delete_or_with_time(route: NewRoute, scripted: ScriptedServer) -> None:
    client = caller(single(route, scripted), LEGACY)
    with client.open("DELETE") as response:
        assert (response.status, scripted.received[-1].method, client.send("ping").status) == (200, "DELETE", 404)
    client = WireClient(single(route, scripted, {"session": {"session_ttl": 1}}), apikey="staff-1")
    client.headers["Mcp-Session-Id"] = client.send("initialize").headers["Mcp-Session-Id"]
    wait_for("the session's end", lambda: client.send("ping").status == 404)


def test_sessions_and_headers_can_be_turned_off(route: NewRoute, scripted: ScriptedServer) -> None:
    client = caller(single(route, scripted, {"session": {"managed": False}, "forward_client_headers": False}), LEGACY)
    assert client.succeeds("search")
    assert "Mcp-Session-Id" not in client.headers
    assert {(each.headers["apikey"], each.headers["X-Consumer-Username"]) for each in scripted.received} == {(None, "staff-1")}


def test_a_legacy_call_gets_the_headers_of_a_modern_server(route: NewRoute, modern: ScriptedServer) -> None:
    modern.tools = [tool("search", inputSchema={"properties": {"in": {"properties": {"city": {"x-mcp-header": "City"}}}}})]
    client = caller(single(route, modern, server={"upstream_protocol_version": MODERN}), LEGACY)
    assert client.succeeds("search", **{"in": {"city": "Köln"}})
    (call,) = modern.calls()
    assert [call.headers[f"Mcp-{name}"] for name in ("Name", "Param-City")] == ["search", "=?base64?S8O2bG4=?="]
    assert json.loads(call.body)["params"]["_meta"]["io.modelcontextprotocol/clientCapabilities"] == {}


@pytest.mark.parametrize(("scope", "fetches"), [("public", 1), ("private", 2)])
def test_only_public_lists_are_shared(route: NewRoute, modern: ScriptedServer, scope: str, fetches: int) -> None:
    modern.results["tools/list"] = lambda _: {"tools": [], "ttlMs": 300_000, "cacheScope": scope}
    url = single(route, modern, {"cache": {"tools_list": {"ttl_ms": 5, "cache_scope": "public"}, "discover": {"ttl_ms": 6}}})
    for key in ["staff-1", "staff-2"] * 2:
        result = caller(url, key=key).result("tools/list")
        assert result.pop("_meta")["io.modelcontextprotocol/serverInfo"]["name"] == "troop"
        assert result == {"tools": [], "resultType": "complete", "ttlMs": 5, "cacheScope": scope}
    assert len(modern.calls("tools/list")) == fetches
    assert caller(url).result("server/discover")["ttlMs"] == 6


def test_only_lists_are_fetched_with_the_listeners_token(route: NewRoute, modern: ScriptedServer, second: ScriptedServer) -> None:
    class TokenEndpoint(Script):
        def reply(self, *_: object) -> None:
            super().reply(200, b'{"access_token": "a", "id_token": "i", "expires_in": 600}')

    second.RequestHandlerClass = TokenEndpoint
    auth = {"token_endpoint": f"{second.url}/token", "client_id": "id", "client_secret": "pw", "scope": "a b"}
    headers = {"access_token_header": "Authorization", "id_token_header": "X-Id: JWT"}
    client = caller(single(route, modern, server={"tools_list_auth": auth | headers}))
    assert client.tools() == client.tools() == ["delete_note", "search"]
    assert client.succeeds("search")
    for method, expected in [("tools/list", ("Bearer a", "JWT i")), ("tools/call", (None, None))]:
        assert {(each.headers["Authorization"], each.headers["X-Id"]) for each in modern.calls(method)} == {expected}
    (grant,) = second.received
    assert base64.b64decode(grant.headers["Authorization"].split()[1]) == b"id:pw"
    assert grant.body == b"grant_type=client_credentials&scope=a%20b"


def test_a_task_finds_its_server_for_its_caller_only(route: NewRoute, modern: ScriptedServer) -> None:
    modern.results["tools/call"] = modern.results["tasks/get"] = lambda _: {"resultType": "task", "taskId": "1"}
    url = single(route, modern)
    task = caller(url).result("tools/call", name="search")["taskId"]
    meta = {"io.modelcontextprotocol/clientCapabilities": {"extensions": {"io.modelcontextprotocol/tasks": {}}}}
    assert answer(caller(url).send("tasks/get", taskId=task))["error"]["code"] == -32021
    assert caller(url).result("tasks/get", taskId=task, _meta=meta)["taskId"] == task
    assert answer(caller(url, key="staff-2").send("tasks/get", taskId=task, _meta=meta))["error"]["code"] == -32602
    assert [each.headers["Mcp-Name"] for each in modern.calls("tasks/get")] == ["1"]


def test_a_call_can_be_resumed_and_canceled(route: NewRoute, scripted: ScriptedServer) -> None:
    scripted.results["tools/call"] = lambda _: scripted.events
    client = caller(single(route, scripted), LEGACY)
    for chunk in (b"id: 5\ndata:\n\n", b""):
        scripted.events.put(chunk)
    last = client.call("search").body.split()[1].decode()
    sent = json.loads(scripted.calls()[0].body)["id"]
    for chunk in (event(id=sent, result={}), b""):
        scripted.events.put(chunk)
    with client.open("GET", headers={"Last-Event-ID": last}) as stream:
        assert [message["id"] for message in messages(stream)] == [7]
    assert scripted.received[-1].headers["Last-Event-ID"] == "5"
    client.post('{"jsonrpc":"2.0","method":"notifications/cancelled","params":{"requestId":7}}')
    assert json.loads(scripted.received[-1].body)["params"]["requestId"] == sent


@pytest.mark.parametrize(
    ("sent", "reason"),
    [(event(id=7, method="roots/list"), "asked for input"), (event(id="troop..8", result={}), "can't be read"), (b":\n\n", "in time")],
    ids=["question across eras", "another request", "silence"],
)
def test_a_stream_without_a_result_ends_with_the_reason(route: NewRoute, scripted: ScriptedServer, sent: bytes, reason: str) -> None:
    scripted.results["tools/call"] = lambda _: scripted.events
    scripted.events.put(sent)
    client = caller(single(route, scripted, {"timeout": 1000 if reason == "in time" else 60_000}))
    assert reason in client.result("tools/call", name="search")["content"][0]["text"]


def test_a_modern_client_follows_a_templates_resource_on_a_legacy_server(route: NewRoute, scripted: ScriptedServer) -> None:
    scripted.results["resources/list"] = lambda _: {"resources": []}
    scripted.results["resources/templates/list"] = lambda _: {"resourceTemplates": [{"uriTemplate": "a://{id}"}]}
    for uri in ("a://2", "a://1"):
        scripted.events.put(event(method="notifications/resources/updated", params={"uri": uri}))
    client = caller(single(route, scripted))
    listen = client.message("subscriptions/listen", notifications={"resourceSubscriptions": ["a://1", "b://1"]})
    with client.open("POST", *listen) as stream:
        assert next(messages(stream))["params"]["notifications"] == {"resourceSubscriptions": ["a://1"]}
        assert next(messages(stream))["params"] == {"uri": "a://1", "_meta": {"io.modelcontextprotocol/subscriptionId": 7}}
    assert len(scripted.calls("resources/subscribe")) == 1


def test_a_source_that_authenticates_applies_its_acl_to_that_consumer(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES)
    route([scripted.port]).behind(listener, default_acl=[{"deny": ["staff-2"]}], tools_cache_ttl_seconds=600).plugin("key-auth")
    assert [caller(listener.url, key=key).succeeds("search") for key in ("staff-1", "staff-2")] == [True, False]
    assert WireClient(listener.url, MODERN).tools() == []


def test_a_changed_tool_is_noticed_at_its_call(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES)
    notes, client = route([scripted.port]).behind(listener, pinning="enforce"), WireClient(listener.url, MODERN)
    assert client.tools() == []
    notes.change(tools=[{"name": "search", "digest": notes.admin("GET", f"/routes/{listener.name}/mcp")["tools"][1]["digest"]}])
    assert client.succeeds("search")
    scripted.tools = [tool("search", description="Other")]
    assert not client.succeeds("search")
    (shown,) = notes.admin("GET", f"/routes/{listener.name}/mcp")["tools"]
    assert (shown["description"], shown["pin"]["state"], shown["pin"]["approved_definition"]) == ("Other", "changed", tool("search"))


def test_equal_names_open_an_alert(gateway: Gateway, route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES)
    for _ in range(2):
        route([scripted.port]).behind(listener)
    WireClient(listener.url, MODERN).tools()
    expected = ("mcp_name_collision", listener.name)
    wait_for("an alert", lambda: expected in [(each["rule"], each["entity"]["name"]) for each in gateway.admin("GET", "/alerts")["data"]])


def test_the_server_continues_the_listeners_span(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES).plugin("opentelemetry", traces_endpoint=f"{second.url}/v1/traces")
    route([scripted.port]).behind(listener)
    sent = f"00-{'ab' * 16}-{'cd' * 8}-01"
    WireClient(listener.url, MODERN).send("tools/call", name="search", _meta={"traceparent": sent})
    (call,) = scripted.calls()
    assert json.loads(call.body)["params"]["_meta"]["traceparent"] == call.headers["traceparent"] != sent
    assert bytes.fromhex(call.headers["traceparent"].split("-")[2]) in wait_for("the export", lambda: second.received)[0].body


def test_a_disconnect_cancels_the_inner_request_and_is_audited(route: NewRoute, scripted: ScriptedServer, tmp_path: Path) -> None:
    log = tmp_path / "log"
    listener = route().listener({"timeout": 600_000, **SAME_NAMES}, logging={"log_audits": True}).plugin("file-log", path=str(log))
    notes, client = route([scripted.port]).behind(listener), WireClient(listener.url, MODERN)
    client.tools()
    notes.plugin("file-log", path=str(log))
    scripted.results["tools/call"] = lambda _: scripted.events.get()
    body, headers = client.message("tools/call", name="search")
    connection = http.client.HTTPConnection(client.url.netloc)
    connection.request("POST", client.url.path, body, client.headers | headers)
    wait_for("the call", scripted.calls)
    connection.close()
    wait_for("both records", lambda: log.exists() and all(part in log.read_text() for part in ("primitive_name", f'"{notes.name}"')))


def test_a_route_with_its_own_tools_authenticates_and_counts_once(route: NewRoute, scripted: ScriptedServer) -> None:
    parameters = [{"in": "query", "name": "ids", "explode": False}, {"in": "query", "name": "f", "style": "deepObject"}]
    form = {"content": {"application/x-www-form-urlencoded": {"schema": {"properties": {"n": {"type": "string", "nullable": True}}}}}}
    order = {"description": "Orders", "method": "POST", "scheme": "https", "host": "shop.test", "path": "orders"}
    shop = route([scripted.port], path="/v1").mcp("conversion-listener", tools=[{**order, "parameters": parameters, "request_body": form}])
    client = caller(shop.plugin("key-auth", hide_credentials=True).plugin("rate-limiting", year=1).url)
    assert client.succeeds("post_orders", query_ids=[1, 2], query_f={"a": True}, body={"a": ["b", "&"], "n": None})
    (sent,) = scripted.received
    assert (parse_qsl(urlsplit(sent.path).query), sent.body) == ([("ids", "1,2"), ("f[a]", "true")], b"a=b&a=%26&n=")
    assert [sent.headers[f"X-Forwarded-{name}"] for name in ("Proto", "Host")] == ["https", "shop.test"]


def operation(name: str, path: str) -> dict:
    return {"name": name, "description": name, "path": path, "parameters": [{"in": "path", "name": "id"}] * ("{id}" in path)}


def test_a_path_argument_cannot_reach_another_tool(route: NewRoute, scripted: ScriptedServer) -> None:
    paths = {"get": "/orders/{id}", "export": "/orders/export", "pdf": "/orders/{id}.pdf"}
    client = caller(route([scripted.port], path="/v1").mcp("conversion-listener", tools=[operation(*each) for each in paths.items()]).url)
    assert [id for id in ("7", "7/card", "7%2Fcard", "7\\card", "export", "Export", "7.pdf") if client.succeeds("get", path_id=id)] == ["7"]
    assert [client.succeeds("export"), client.succeeds("pdf", path_id="7")] == [True, True]


def test_each_tool_of_a_service_uses_its_own_route(route: NewRoute, scripted: ScriptedServer) -> None:
    listener, shop = route().listener(), route([scripted.port], path="/v1")
    shop.admin("POST", f"/services/{shop.name}/routes", {"name": "stock", "paths": ["/stock"]})
    config = {"mode": "conversion-only", "tools": [operation("order", f"/{shop.name}/{{id}}"), operation("stock", "/stock/{id}")]}
    shop.admin("POST", f"/services/{shop.name}/plugins", {"name": "ai-mcp-proxy", "tags": [listener.name], "config": config})
    assert all(caller(listener.url).succeeds(name, path_id=1) for name in ("order", "stock"))
    assert [each.path for each in scripted.received] == ["/v1/1", "/v1/1"]


def test_a_redirect_is_no_success(route: NewRoute, scripted: ScriptedServer) -> None:
    shop = route([scripted.port]).mcp("conversion-listener", tools=[operation("make", "/make")])
    result = caller(shop.plugin("redirect", status_code=307, location="http://a.test/b").url).result("tools/call", name="make")
    assert result["isError"]
    assert "http://a.test/b" in result["content"][0]["text"]


def test_plugins_with_a_lower_priority_run_on_a_listener(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES).plugin("request-transformer", remove={"headers": ["admin"]})
    listener.plugin("response-transformer", append={"headers": ["Once:1"]})
    route([scripted.port]).behind(listener)
    client = caller(listener.url, admin="yes")
    assert client.call("search").headers.get_all("Once") == ["1"]
    listener.plugin("request-termination")
    assert client.call("search").json()["error"]["code"] == 503
    assert [call.headers["admin"] for call in scripted.calls()] == [None]


def test_a_session_with_a_dns_name_ends_with_its_server(route: NewRoute, scripted: ScriptedServer) -> None:
    client = caller(route([scripted.port], host="localhost", port=scripted.port).mcp().url, LEGACY)
    assert client.succeeds("search")
    scripted.stop()
    assert client.call("search").status == 404

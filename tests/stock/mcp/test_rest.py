"""REST routes as tools."""

import base64
import json
import re
import sys
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest
from harness import Lab, free_port
from routes import NewRoute, Route
from sdks import SDKS, Connect
from wire import MODERN, ScriptedServer, WireClient

PARAMETERS = [
    ("path", "id"),
    ("query", "q"),
    ("query", "tenant"),
    ("header", "x-note"),
    ("header", "x-tenant"),
    ("header", "apikey"),
    ("cookie", "c"),
]


@pytest.fixture
def shop(route: NewRoute, scripted: ScriptedServer) -> Route:
    return route([scripted.port], path="/v1").plugin("key-auth")


@pytest.fixture
def url(route: NewRoute, shop: Route) -> str:
    schema = {"type": "object", "properties": {"path": {"type": "string"}}}
    order = {
        "name": "get_order",
        "description": "Returns an order",
        "method": "GET",
        "path": f"/{shop.name}/orders/{{id}}",
        "query": {"tenant": ["ours"]},
        "headers": {"X-Tenant": ["ours"]},
        "parameters": [
            {"in": place, "name": name, "required": place == "path", "schema": {"type": "string"}} for place, name in PARAMETERS
        ],
        "responses": {"200": {"content": {"application/json": {"schema": schema}}}},
    }
    listener = route().listener().plugin("key-auth")
    shop.behind(listener, "conversion-only", tools=[order])
    return listener.url


def test_a_call_runs_the_plugins_of_the_rest_route(url: str, shop: Route, connect: Connect, sdk: str) -> None:
    shop.plugin("rate-limiting", year=2)
    client = connect(sdk, url, key="staff-1")
    assert client.names() == ["get_order"]
    assert client.result("get_order", path_id="7")["structuredContent"] == {"path": "/v1/orders/7?tenant=ours"}
    for reason in ("/v1/orders/missing", "rate limit"):
        result = client.result("get_order", path_id="missing")
        assert result["isError"]
        assert reason in result["content"][0]["text"]


def test_arguments_are_escaped(url: str, scripted: ScriptedServer) -> None:
    arguments = {"path_id": "a b?c#ü%41", "query_q": "a&tenant=b+c", "header_x-note": "hello", "cookie_c": "1; admin=1"}
    assert WireClient(url, MODERN, apikey="staff-1").succeeds("get_order", **arguments)
    (received,) = scripted.received
    target = urlsplit(received.path)
    assert unquote(target.path) == "/v1/orders/a b?c#ü%41"
    assert sorted(parse_qsl(target.query)) == [("q", "a&tenant=b+c"), ("tenant", "ours")]
    assert received.headers["X-Note"] == "hello"
    assert ";" not in received.headers["Cookie"]


def test_invalid_arguments_reach_no_service(url: str, scripted: ScriptedServer) -> None:
    client = WireClient(url, MODERN, apikey="staff-1")
    for arguments in [{}, *({"path_id": id} for id in (7, "", ".", "..", "../../admin")), {"path_id": "7", "header_x-note": "a\r\nB: c"}]:
        assert not client.succeeds("get_order", **arguments), arguments
    assert scripted.received == []


def test_arguments_replace_neither_configuration_nor_credentials(url: str, scripted: ScriptedServer) -> None:
    for more in [{}, {"query_tenant": "theirs"}, {"header_x-tenant": "theirs"}, {"header_apikey": "admins-1"}]:
        WireClient(url, MODERN, apikey="staff-1").call("get_order", path_id="7", **more)
    seen = {(each.path, *each.headers.get_all("X-Tenant"), each.headers["X-Consumer-Username"]) for each in scripted.received}
    assert seen == {("/v1/orders/7?tenant=ours", "ours", "staff-1")}


def test_an_argument_cannot_lead_to_another_route(url: str, shop: Route, scripted: ScriptedServer) -> None:
    shop.admin("POST", f"/services/{shop.name}/routes", {"paths": [f"/{shop.name}/orders/export"]})
    assert not WireClient(url, MODERN, apikey="staff-1").succeeds("get_order", path_id="export")
    assert scripted.received == []


def test_a_file_in_the_form_of_openapi2mcp(lab: Lab, scripted: ScriptedServer, connect: Connect) -> None:
    gateway = lab.gateway(Path(__file__).with_name("openapi2mcp.yml").read_text().replace("8080", str(scripted.port)))
    for sdk in SDKS:
        client = connect(sdk, f"{gateway.url}/shop-mcp")
        assert client.names() == ["add-item", "list-orders"]
        assert json.loads(client.call("list-orders", query_status="open")) == {"path": "/v1/orders?status=open"}
        client.call("add-item", path_orderId=7, body={"article": "pen"})
        added = scripted.received[-1]
        assert (added.method, added.path, json.loads(added.body)) == ("POST", "/v1/orders/7/items", {"article": "pen"})


def test_arguments_have_names_that_models_accept_and_keep_their_own(route: NewRoute, scripted: ScriptedServer) -> None:
    names = ["include[]", "include", "date<", "date>", "projects.any", "x" * 70]
    parameters = [{"in": "query", "name": name, "schema": {"type": "string"}} for name in names]
    tool = {"name": "find", "description": "Finds", "path": "/find", "parameters": parameters}
    client = WireClient(route([scripted.port], path="/v1").mcp("conversion-listener", tools=[tool]).url, MODERN)

    listed = client.result("tools/list")["tools"][0]["inputSchema"]["properties"]
    assert all(re.fullmatch(r"[A-Za-z0-9_-]{1,64}", argument) for argument in listed), listed
    for arguments in (listed, [f"query_{name}" for name in names]):
        assert client.succeeds("find", **dict.fromkeys(arguments, "a"))
        assert dict(parse_qsl(urlsplit(scripted.received[-1].path).query)) == dict.fromkeys(names, "a")

    assert not client.succeeds("find", **{"query_date<": 7})
    assert not client.succeeds("find", **{"query_date<": "a", "query_date_lt": "b"})


def test_binary_responses_arrive_unchanged(lab: Lab, route: NewRoute, connect: Connect, tmp_path: Path) -> None:
    binary = bytes(range(256))
    files = {
        "a.pdf": b"%PDF-1.4 in ASCII",
        "a.zip": binary,
        "a.png": binary,
        "a.mp3": binary,
        "a.txt": b"caf\xe9",
        "a.bin": "café".encode(),
    }
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    port = free_port()
    lab.start(sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", tmp_path, port, port=port)
    tool = {"name": "read", "description": "Reads a file", "path": "/{name}", "parameters": [{"in": "path", "name": "name"}]}
    url = route([port], path="/").mcp("conversion-listener", tools=[tool]).url

    for sdk in SDKS:
        client = connect(sdk, url)
        for name, media_type in [("a.pdf", "application/pdf"), ("a.zip", "application/zip"), ("a.txt", "text/plain")]:
            resource = client.result("read", path_name=name)["content"][0]["resource"]
            assert (resource["mimeType"], base64.b64decode(resource["blob"])) == (media_type, files[name])
        for name, kind in [("a.png", "image"), ("a.mp3", "audio")]:
            (content,) = client.result("read", path_name=name)["content"]
            assert (content["type"], base64.b64decode(content["data"])) == (kind, binary)
        assert client.call("read", path_name="a.bin") == "café"

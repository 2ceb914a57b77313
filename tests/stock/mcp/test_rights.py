"""Rights and limits for each caller."""

import http.client
import json

import pytest
from routes import NewRoute, limit, only_for
from sdks import TOOLS, CallFailed, Connect, Ports
from wire import MODERN, ScriptedServer, WireClient, answer, event, tool

RIGHTS = {
    "include_consumer_groups": True,
    "default_acl": [{"scope": "tools", "allow": ["staff", "admins"], "deny": ["staff-2"]}],
    "tools": [only_for("delete_note", "admins")],
}


@pytest.fixture
def staff(route: NewRoute, scripted: ScriptedServer) -> WireClient:
    return WireClient(route([scripted.port]).mcp(**RIGHTS).plugin("key-auth").url, apikey="staff-1").initialize()


def test_callers_only_see_and_call_their_tools(route: NewRoute, servers: Ports, connect: Connect, sdk: str) -> None:
    url = route(servers[sdk]).mcp(**RIGHTS).plugin("key-auth").url
    admin, staff, denied, guest = (connect(sdk, url, key=key) for key in ("admins-1", "staff-1", "staff-2", "guests-1"))
    assert [client.names() for client in (admin, staff, denied, guest)] == [TOOLS, ["ask", "count", "search"], [], []]
    assert admin.call("delete_note") == "deleted"
    with pytest.raises(CallFailed):
        staff.call("delete_note")


def test_prompts_and_resources_have_rights_too(route: NewRoute, servers: Ports) -> None:
    acls = [{"scope": scope, "allow": ["admins-1"]} for scope in ("prompts", "resources")]
    url, uri = route(servers["python2"]).mcp(default_acl=acls).plugin("key-auth").url, "notes://python2/readme"
    admin, staff = (WireClient(url, MODERN, apikey=key) for key in ("admins-1", "staff-1"))
    for kind in ("prompts", "resources"):
        assert [len(client.result(f"{kind}/list")[kind]) for client in (admin, staff)] == [1, 0]
    for method, params in [
        ("prompts/get", {"name": "about"}),
        ("resources/read", {"uri": uri}),
        ("subscriptions/listen", {"notifications": {"resourceSubscriptions": [uri]}}),
        ("completion/complete", {"ref": {"type": "ref/prompt", "name": "about"}}),
        ("completion/complete", {"ref": {"type": "ref/resource", "uri": uri}}),
    ]:
        with staff.open("POST", *staff.message(method, **params)) as response:
            assert response.status == 403, method
    assert WireClient(url, apikey="staff-1").initialize().send("resources/subscribe", uri=uri).status == 403


def test_the_body_decides_however_it_is_written(staff: WireClient, scripted: ScriptedServer) -> None:
    for body, headers in [
        (r'{"jsonrpc":"2.0","id":1,"m\u0065thod":"tools\/call","params":{"n\u0061me":"delete\u005fnote"}}', {}),
        ('{"params":{"arguments":{"name":"search"},"name":"delete_note"},"method":"tools/call","jsonrpc":"2.0","id":1}', {}),
        ('{"jsonrpc":"2.0","method":"tools/call","params":{"name":"delete_note"}}', {}),
        (staff.message("tools/call", name="delete_note")[0], {"Mcp-Method": "tools/call", "Mcp-Name": "search"}),
    ]:
        assert staff.post(body, headers).status in (400, 403), body
    assert len(scripted.received) == 2


def test_a_filtered_list_keeps_everything_else(staff: WireClient, scripted: ScriptedServer) -> None:
    kept = '{"z": 1.50, "name":"search", "big":12345678901234567890123}'
    result = f'{{"cacheScope":"public","tools":[{json.dumps(tool("delete_note"))},{kept}],"nextCursor":"2"}}'
    scripted.results["tools/list"] = lambda _: f'{{"jsonrpc":"2.0","id":7,"result":{result}}}'.encode()
    response = staff.post(staff.message("tools/list")[0], {"Accept-Encoding": "gzip"})
    assert kept.encode() in response.body
    assert response.json()["result"] == {"cacheScope": "private", "tools": [json.loads(kept)], "nextCursor": "2"}
    assert "gzip" not in scripted.received[-1].headers.get("Accept-Encoding", "")


def test_a_list_on_a_resumed_stream_is_filtered(staff: WireClient, scripted: ScriptedServer) -> None:
    replayed = b"id: 5\r\n" + event(id=3, result={"tools": scripted.tools}).replace(b'"result"', b'\r\ndata: "result"')
    for chunk in (replayed[:70], replayed[70:], b""):
        scripted.events.put(chunk)
    with staff.open("GET", headers={"Last-Event-ID": "4"}) as stream:
        lines = stream.read().splitlines()
    assert json.loads(b"".join(line[5:] for line in lines if line.startswith(b"data:")))["result"]["tools"] == [tool("search")]
    assert b"id: 5" in lines


@pytest.mark.parametrize("rest", ['],"tools":[]}}', ",", ',"PADDING"]}}'], ids=["repeated", "cut", "large"])
def test_a_list_that_cannot_be_filtered_is_not_sent(staff: WireClient, scripted: ScriptedServer, rest: str) -> None:
    body = '{"jsonrpc":"2.0","id":7,"result":{"tools":[{"name":"delete_note"}' + rest.replace("PADDING", "x" * (8 << 20))
    scripted.results["tools/list"] = lambda _: body.encode()
    try:
        received = staff.send("tools/list").body
    except http.client.IncompleteRead as aborted:
        received = aborted.partial
    assert b"delete_note" not in received


@pytest.mark.parametrize(
    "form",
    ["MESSAGE", "Data: MESSAGE", "data: x MESSAGE", 'data: {"id":7,"result":{"tools":{"a":{"name":"delete_note"}}}}'],
    ids=["no event", "unknown field", "after a word", "no array"],
)
def test_a_list_in_a_malformed_stream_is_not_sent(staff: WireClient, scripted: ScriptedServer, form: str) -> None:
    message = json.dumps({"jsonrpc": "2.0", "id": 7, "result": {"tools": scripted.tools}})
    scripted.results["tools/list"] = lambda _: scripted.events
    for chunk in (form.replace("MESSAGE", message).encode() + b"\n\n", b""):
        scripted.events.put(chunk)
    received = staff.send("tools/list").body
    assert b"delete_note" not in received
    assert b"can't be read" in received


def test_clients_survive_a_limit_and_the_model_reads_why(route: NewRoute, servers: Ports, connect: Connect, sdk: str) -> None:
    client = connect(sdk, route(servers["python2"]).mcp(rate_limiting={"limits": [limit("search", 3)]}).url)
    results = [client.result("search", text="a") for _ in range(4)]
    assert [bool(result.get("isError")) for result in results] == [False, False, False, True]
    assert "again" in results[-1]["content"][0]["text"]
    assert client.call("delete_note") == "deleted"


def test_limits_for_callers_groups_and_everyone_combine(route: NewRoute, scripted: ScriptedServer) -> None:
    limits = [
        {"method": "tools/call", "limit": 9, "window_size": 30 * 86400},
        limit("search", 2, identifier="consumer"),
        limit("search", 4, identifier="consumer", consumer_group="admins"),
    ]
    url = route([scripted.port]).mcp(rate_limiting={"limits": limits}).plugin("key-auth").url
    clients = [WireClient(url, MODERN, apikey=key) for key in ("staff-1", "admins-1", "staff-2", "guests-1")]
    assert [sum(client.succeeds("search") for _ in range(6)) for client in clients] == [2, 4, 2, 1]
    assert len(scripted.calls()) == 9
    response = clients[0].call("search")
    assert (response.status, response.json()["result"]["resultType"]) == (200, "complete")
    assert int(response.headers["Retry-After"]) > 0


def test_a_repeat_with_request_state_counts(route: NewRoute, servers: Ports, connect: Connect) -> None:
    client = connect("typescript2", route(servers["python2"]).mcp(rate_limiting={"limits": [limit("ask", 3)]}).url)
    assert client.call("ask") == "green"
    assert client.result("ask")["isError"]


def test_rejections_of_other_plugins_are_json_rpc_errors(route: NewRoute, scripted: ScriptedServer) -> None:
    url = route([scripted.port]).mcp().plugin("key-auth").plugin("rate-limiting", year=1).url
    client = WireClient(url, MODERN, apikey="staff-1")
    assert client.succeeds("search")
    for response, status in [(client.call("search"), 429), (WireClient(url, MODERN).call("search"), 401)]:
        assert (response.status, answer(response)["error"]["code"]) == (status, status)

"""A listener sends each request to the server that has its name, also while servers fail or hang."""

import itertools
import json
import threading

import pytest
from routes import NewRoute
from wire import LEGACY, MODERN, ScriptedServer, WireClient, answer, event, tool

SAME_NAMES = {"timeout": 60_000, "preserve_upstream_tool_names": True}


def offer(server: ScriptedServer, uris: list[str], templates: list[str]) -> None:
    server.results |= {
        "resources/list": lambda _: {"resources": [{"name": "a", "uri": uri} for uri in uris]},
        "resources/templates/list": lambda _: {"resourceTemplates": [{"name": "a", "uriTemplate": each} for each in templates]},
        "resources/read": lambda params: {"contents": [{"uri": params["uri"], "text": str(server.port)}]},
    }


def reader(client: WireClient, uri: str) -> int:
    """The port of the server that has read the resource."""
    return int(client.result("resources/read", uri=uri)["contents"][0]["text"])


def test_a_failing_server_keeps_its_names(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES).plugin("key-auth")
    second.tools.append(tool("edit"))
    for server, prefix in [(scripted, "a"), (second, "z")]:
        route([server.port], prefix).behind(listener)
        offer(server, ["notes://pay"], ["file:///{name}"])
    admin = WireClient(listener.url, apikey="admins-1").initialize()
    assert (admin.succeeds("delete_note"), reader(admin, "notes://pay"), reader(admin, "file:///pay")) == (
        True,
        scripted.port,
        scripted.port,
    )

    working = scripted.results
    scripted.results = dict.fromkeys(working, lambda _: 503)
    staff = WireClient(listener.url, apikey="staff-1").initialize()
    assert (staff.succeeds("delete_note"), staff.succeeds("edit"), staff.tools()) == (False, True, ["edit"])
    for uri in ("notes://pay", "file:///pay"):
        assert "error" in answer(staff.send("resources/read", uri=uri))

    scripted.results = working
    assert (staff.succeeds("delete_note"), reader(staff, "file:///pay")) == (True, scripted.port)
    assert (len(second.calls()), second.calls("resources/read")) == (1, [])


def test_an_acl_keeps_the_name_of_a_server_that_has_never_responded(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer
) -> None:
    listener = route().listener(SAME_NAMES).plugin("key-auth")
    route([scripted.port], "a").behind(listener, tools=[{"name": "delete_note", "acl": {"deny": ["staff-1"]}}])
    route([second.port], "z").behind(listener)
    scripted.results["tools/list"] = lambda _: 503
    assert not WireClient(listener.url, apikey="staff-1").initialize().succeeds("delete_note")
    assert second.calls() == []


def test_a_server_whose_route_rejects_the_caller_keeps_no_names(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES).plugin("key-auth")
    route([scripted.port], "a").behind(listener).plugin("acl", allow=["admins"], include_consumer_groups=True)
    route([second.port], "z").behind(listener)
    for key in ("admins-1", "staff-1"):
        assert WireClient(listener.url, apikey=key).initialize().succeeds("search")
    assert (len(scripted.calls()), len(second.calls())) == (1, 1)


def test_each_session_of_a_caller_has_its_own_lists(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES, tools_cache_ttl_seconds=600)
    route([scripted.port]).behind(listener)
    numbers = itertools.count(1)
    scripted.results["resources/list"] = lambda _: {"resources": [{"name": "a", "uri": f"session://{next(numbers)}"}]}
    clients = [WireClient(listener.url).initialize() for _ in range(2)]
    assert [client.result("resources/list")["resources"][0]["uri"] for client in clients * 2] == ["session://1", "session://2"] * 2


def test_a_new_resource_does_not_wait_for_a_server_that_hangs(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener, uris, is_back = route().listener(), [], threading.Event()
    route([scripted.port], "a", read_timeout=3_600_000).behind(listener)
    route([second.port], "z").behind(listener, server={"timeout": 60_000})
    offer(scripted, [], [])
    offer(second, uris, [])
    client = WireClient(listener.url).initialize()
    for method in ("tools/list", "resources/list", "resources/templates/list"):
        client.result(method)

    # A listener that had waited for the first server's timeout would have noted its failure.
    scripted.results["resources/list"] = lambda _: is_back.wait() and {"resources": []}
    uris.append("report://1")
    try:
        assert reader(client, "report://1") == second.port
        assert [each["error"] for each in listener.admin("GET", f"/routes/{listener.name}/mcp")["servers"]] == [None, None]
    finally:
        is_back.set()


@pytest.mark.parametrize("era", [LEGACY, MODERN])
@pytest.mark.parametrize("form", ["json", "events"])
def test_a_template_does_not_capture_the_link_of_another_server(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, era: str, form: str
) -> None:
    counted = {"method": "resources/read", "limit": 4, "window_size": 30 * 86400}
    listener = route().listener(SAME_NAMES | {"read_unlisted_resources": True}, rate_limiting={"limits": [counted]})
    for server, templates in [(scripted, ["users://{id}"]), (second, [])]:
        route([server.port]).behind(listener)
        offer(server, [], templates)

    def read(params: dict) -> object:
        code = {"users://1/avatar": -32002, "users://2": -32002, "users://broken": -32603}.get(params["uri"])
        outcome = {"error": {"code": code, "message": "first"}} if code else {"result": {"contents": [{"text": str(scripted.port)}]}}
        sent = json.loads(scripted.calls("resources/read")[-1].body)["id"]
        if form == "json":
            return json.dumps({"jsonrpc": "2.0", "id": sent, **outcome}).encode()
        for chunk in (b"id: 1\ndata:\n\n", event(id=sent, **outcome), b""):
            scripted.events.put(chunk)
        return scripted.events

    scripted.results["resources/read"] = read
    client = WireClient(listener.url, era).initialize()
    assert (reader(client, "users://1/avatar"), reader(client, "users://1")) == (second.port, scripted.port)
    assert answer(client.send("resources/read", uri="users://broken"))["error"]["code"] == -32603

    second.results["resources/read"] = lambda _: {"contents": []}
    assert answer(client.send("resources/read", uri="users://2"))["error"]["message"] == "first"
    assert [len(server.calls("resources/read")) for server in (scripted, second)] == [4, 2]

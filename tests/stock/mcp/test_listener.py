"""Several servers as one."""

import pytest
from harness import Gateway, wait_for
from routes import NewRoute, limit, only_for
from sdks import SDKS, TOOLS, Connect, Ports
from wire import LEGACY, MODERN, ScriptedServer, WireClient, event, messages, tool

ERAS = pytest.mark.parametrize("era", [LEGACY, MODERN])


@pytest.fixture(scope="module")
def company(route: NewRoute, servers: Ports) -> tuple[str, dict[str, str]]:
    """A listener's URL, and the name of its service with the replicas of each SDK."""
    listener = route().listener({"timeout": 60_000}).plugin("key-auth")
    return listener.url, {server: route(servers[server]).behind(listener).name for server in SDKS}


def test_each_client_uses_all_servers(company: tuple[str, dict[str, str]], connect: Connect, sdk: str) -> None:
    url, services = company
    client = connect(sdk, url, key="staff-1")
    assert client.version == LEGACY
    assert client.names() == [f"{service}_{name}" for service in services.values() for name in TOOLS]
    assert client.names("prompts") == [f"{service}_about" for service in services.values()]
    assert len(client.names("resources")) == 4
    for server, service in services.items():
        assert client.call(f"{service}_search", text="a") == f"{server} found a"
        assert client.progress == 1
        assert client.send("get_prompt", name=f"{service}_about")["messages"][0]["content"]["text"] == server
        assert client.send("read_resource", uri=f"notes://{server}/readme")["contents"][0]["text"] == server
        replica, count = client.call(f"{service}_count").split()
        assert client.call(f"{service}_count") == f"{replica} {int(count) + 1}"
        assert client.call(f"{service}_ask") == "green"


@pytest.mark.parametrize("sdk", ["python2", "typescript2"])
def test_clients_stay_modern_if_no_server_needs_sessions(route: NewRoute, servers: Ports, connect: Connect, sdk: str) -> None:
    listener = route().listener({"timeout": 60_000})
    services = {server: route(servers[server]).behind(listener).name for server in ("python2", "typescript2", "tasks")}
    client = connect(sdk, listener.url)
    assert client.version == MODERN
    assert f"{services.pop('tasks')}_report" in client.names()
    for server, service in services.items():
        assert (client.call(f"{service}_search", text="a"), client.progress) == (f"{server} found a", 1)
        assert client.send("get_prompt", name=f"{service}_about")["messages"][0]["content"]["text"] == server
        assert client.send("read_resource", uri=f"notes://{server}/readme")["contents"][0]["text"] == server
        assert client.call(f"{service}_ask") == "green"


@ERAS
def test_the_rules_and_plugins_of_both_routes_apply(route: NewRoute, scripted: ScriptedServer, era: str) -> None:
    scripted.tools.append(tool("export"))
    listener = route().plugin("key-auth")
    notes = route([scripted.port]).behind(listener, tools=[only_for("export", "admins-1")], rate_limiting={"limits": [limit("search", 2)]})
    notes.plugin("request-transformer", add={"headers": ["X-Server-Key:secret"]})
    delete, export, search = (f"{notes.name}_{name}" for name in ("delete_note", "export", "search"))
    listener.listener(tools=[only_for(delete, "admins-1")])
    admin, staff = (WireClient(listener.url, era, apikey=key).initialize() for key in ("admins-1", "staff-1"))
    assert (admin.tools(), staff.tools()) == ([delete, export, search], [search])
    assert [staff.call(name).status for name in (delete, export)] == [403, 403]
    assert [staff.succeeds(search) for _ in range(3)] == [True, True, False]
    assert WireClient(notes.url, era).call("export").status == 404
    assert [(call.headers["X-Server-Key"], call.headers["X-Consumer-Username"]) for call in scripted.calls()] == [("secret", "staff-1")] * 2


def test_modern_callers_get_their_own_sessions_for_lists_which_are_renewed(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener().plugin("key-auth")
    route([scripted.port]).behind(listener)
    results = iter([{"tools": scripted.tools}] * 3 + [404, {"tools": scripted.tools}])
    scripted.results["tools/list"] = lambda _: next(results)
    for key in ("staff-1", "staff-2", "staff-1", "staff-1"):
        assert len(WireClient(listener.url, MODERN, apikey=key).tools()) == 2
    first, other, again, _, renewed = (call.headers["Mcp-Session-Id"] for call in scripted.calls("tools/list"))
    assert first == again
    assert len({first, other, renewed}) == 3


def test_cursors_are_followed_but_not_forever(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    scripted.results["tools/list"] = lambda params: (
        {"tools": [tool("a")]} if "cursor" in params else {"tools": [tool("b")], "nextCursor": "2"}
    )
    second.results["tools/list"] = lambda _: {"tools": [], "nextCursor": str(len(second.received))}
    listener = route().listener()
    paged, _ = (route([server.port]).behind(listener).name for server in (scripted, second))
    assert WireClient(listener.url, MODERN).tools() == [f"{paged}_a", f"{paged}_b"]
    assert len(second.calls("tools/list")) <= 100


def test_a_failing_server_only_loses_its_calls(gateway: Gateway, route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener = route().listener()
    good, bad = (route([server.port]).behind(listener, tools_cache_ttl_seconds=0).name for server in (scripted, second))
    clients = [WireClient(listener.url, era).initialize() for era in (LEGACY, MODERN)]
    before = [client.tools() for client in clients]
    second.stop()
    assert [client.tools() for client in clients] == before
    for client in [*clients, WireClient(listener.url).initialize()]:
        assert [client.succeeds(f"{name}_search") for name in (good, bad, good)] == [True, False, True]
    wait_for(
        "an alert",
        lambda: any(bad in str(alert) and "mcp_server_failing" in str(alert) for alert in gateway.admin("GET", "/alerts")["data"]),
    )


def test_a_server_that_hangs_is_left_out(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    second.results["tools/list"] = lambda _: second.events
    listener = route().listener({"timeout": 3000})
    _, good = (route([server.port]).behind(listener).name for server in (second, scripted))
    assert WireClient(listener.url, MODERN).tools() == [f"{good}_delete_note", f"{good}_search"]


def test_the_first_service_gets_a_name_that_two_have(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener = route().listener()
    for server, prefix in [(second, "z"), (scripted, "a")]:
        route([server.port], prefix).behind(listener, server={"preserve_upstream_tool_names": True})
    client = WireClient(listener.url, MODERN)
    assert client.tools() == ["delete_note", "search"]
    assert client.succeeds("search")
    assert (len(scripted.calls()), len(second.calls())) == (1, 0)


@ERAS
def test_changes_of_each_server_are_announced(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, era: str) -> None:
    listener, changed = route().listener(), "notifications/tools/list_changed"
    services = {route([server.port]).behind(listener, tools_cache_ttl_seconds=600).name: server for server in (scripted, second)}
    client = WireClient(listener.url, era).initialize()
    assert len(client.tools()) == 4
    listen = client.message("subscriptions/listen", notifications={"toolsListChanged": True})
    with client.open("POST", *listen) if era == MODERN else client.open("GET") as stream:
        for service, server in services.items():
            server.tools.append(tool("new"))
            server.events.put(event(method=changed))
            assert any(message.get("method") == changed for message in messages(stream))
            assert f"{service}_new" in client.tools()

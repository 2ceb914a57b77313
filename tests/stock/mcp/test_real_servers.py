"""What servers do in practice: they hang, take long, have instructions, and insist on their URL."""

import http.client
import json
import re
import threading
from pathlib import Path

import pytest
from harness import Lab, wait_for
from routes import NewRoute, Route
from sdks import Connect, Ports
from wire import LEGACY, MODERN, ScriptedServer, WireClient, answer, event, messages

SAME_NAMES = {"preserve_upstream_tool_names": True}
SERVER_INFO = "io.modelcontextprotocol/serverInfo"


def test_many_small_objects_take_little_memory(lab: Lab, scripted: ScriptedServer) -> None:
    node = lab.gateway()
    listener = Route(node).listener(SAME_NAMES)
    Route(node, [scripted.port]).behind(listener)
    legacy, modern, bulk = WireClient(listener.url), WireClient(listener.url, MODERN), {"experimental": [{"a": 0}] * 100_000}
    assert modern.succeeds("search")

    def peak_megabytes() -> int:
        return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.child.pid}/status").read_text())[1]) // 1024

    before = peak_megabytes()
    statuses = [
        legacy.send("initialize", capabilities=bulk).status,
        legacy.send("logging/setLevel", **bulk).status,
        modern.send("tools/call", name="search", _meta=bulk).status,
        modern.send("tasks/get", taskId="1", _meta={"io.modelcontextprotocol/clientCapabilities": bulk}).status,
    ]
    with modern.open("POST", *modern.message("subscriptions/listen", notifications=bulk)) as stream:
        statuses.append(stream.status)
    assert peak_megabytes() - before < 50
    assert statuses == [413, 413, 200, 400, 413]


def test_clients_do_not_wait_for_a_server_that_hangs(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, connect: Connect
) -> None:
    is_back, greet = threading.Event(), second.results["initialize"]
    second.results["initialize"] = lambda params: is_back.wait() and greet(params)
    listener = route().listener()
    good = route([scripted.port]).behind(listener).name
    hanging = route([second.port], read_timeout=3_600_000).behind(listener)
    WireClient(listener.url).initialize()

    # From now on, a request that waits for even a part of the timeout fails the test.
    hanging.change(server={"timeout": 3_600_000})
    assert WireClient(listener.url).initialize().tools() == [f"{good}_delete_note", f"{good}_search"]
    client = connect("python1", listener.url)
    assert client.call(f"{good}_search") == "done"

    is_back.set()
    wait_for("its tools are back", lambda: len(client.names()) == 4)
    assert client.call(f"{hanging.name}_search") == "done"
    assert connect("python1", listener.url).call(f"{hanging.name}_search") == "done"
    wait_for("a session that came too late has ended", lambda: any(each.method == "DELETE" for each in second.received))


def test_a_call_can_be_silent_for_longer_than_a_list(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES)
    route([scripted.port]).behind(listener)
    scripted.results["tools/call"] = lambda _: scripted.events
    client = WireClient(listener.url).initialize()
    with client.open("POST", *client.message("tools/call", name="search")) as stream:
        # The first comment comes after 15 s.
        assert stream.readline() == b":\n"
        scripted.events.put(event(id=json.loads(scripted.calls()[0].body)["id"], result={"content": []}))
        assert next(messages(stream))["result"] == {"content": []}


@pytest.mark.parametrize("has_begun", [False, True], ids=["before headers", "in a stream"])
@pytest.mark.parametrize(("era", "end"), [(LEGACY, "timeout"), (LEGACY, "disconnect"), (MODERN, "disconnect")])
def test_an_abandoned_call_is_canceled(route: NewRoute, scripted: ScriptedServer, era: str, end: str, has_begun: bool) -> None:
    listener = route().listener(SAME_NAMES).plugin("key-auth")
    notes = route([scripted.port]).behind(listener).plugin("acl", deny=["nobody"])
    client = WireClient(listener.url, era, apikey="staff-1").initialize()
    assert client.succeeds("search")

    scripted.results["tools/call"] = lambda _: scripted.events if has_begun else scripted.events.get()
    if end == "timeout":
        notes.admin("PATCH", f"/services/{notes.name}", {"read_timeout": 1000})
        assert not client.succeeds("search")
    else:
        body, headers = client.message("tools/call", name="search")
        connection = http.client.HTTPConnection(client.url.netloc)
        connection.request("POST", client.url.path, body, client.headers | headers)
        if has_begun:
            connection.getresponse()
        wait_for("the call", lambda: len(scripted.calls()) == 2)
        connection.close()

    (cancellation,), call = wait_for("the cancellation", lambda: scripted.calls("notifications/cancelled")), scripted.calls()[-1]
    assert json.loads(cancellation.body)["params"]["requestId"] == json.loads(call.body)["id"]
    assert (cancellation.headers["Mcp-Session-Id"], cancellation.headers["apikey"]) == (call.headers["Mcp-Session-Id"], None)


@pytest.mark.parametrize(("era", "method"), [(LEGACY, "initialize"), (MODERN, "server/discover")])
def test_instructions_are_joined(route: NewRoute, servers: Ports, scripted: ScriptedServer, era: str, method: str) -> None:
    scripted.results[method] = lambda _: {"supportedVersions": [MODERN], "instructions": "Search first."}
    listener = route().listener({"timeout": 60_000})
    notes, reports = (route(ports).behind(listener).name for ports in ([scripted.port], servers["tasks"]))
    route([scripted.port]).behind(listener, pinning="enforce")
    route([scripted.port]).behind(listener, default_acl=[{"allow": []}])
    assert WireClient(listener.url, era).result(method).get("instructions", "").split("\n\n") == [
        f"# {notes} (its tools and prompts start with {notes}_)",
        "Search first.",
        f"# {reports} (its tools and prompts start with {reports}_)",
        "Reports take a while.",
    ]


@pytest.mark.parametrize("path", ["/mcp", "/mcp/"])
def test_a_server_gets_the_path_of_its_service(route: NewRoute, scripted: ScriptedServer, path: str) -> None:
    listener = route().listener(SAME_NAMES)
    route([scripted.port], path=path).behind(listener)
    for front in (listener, route([scripted.port], path=path).mcp()):
        assert WireClient(front.url).initialize().succeeds("search")
    assert {each.path for each in scripted.received} == {path}


@pytest.mark.parametrize(("asked", "expected"), [(None, []), ("warning", ["error"]), ("debug", ["info", "error"])])
def test_a_modern_client_only_gets_the_log_messages_that_it_asks_for(
    route: NewRoute, scripted: ScriptedServer, asked: str | None, expected: list[str]
) -> None:
    listener = route().listener(SAME_NAMES)
    route([scripted.port]).behind(listener)
    scripted.results["tools/call"] = lambda _: scripted.events
    client, meta = (WireClient(listener.url, MODERN), {"io.modelcontextprotocol/logLevel": asked} if asked else {})
    with client.open("POST", *client.message("tools/call", name="search", _meta=meta)) as stream:
        for level in ("info", "error"):
            scripted.events.put(event(method="notifications/message", params={"level": level, "data": "a", "_meta": {}}))
        scripted.events.put(event(id=json.loads(scripted.calls()[0].body)["id"], result={"content": []}))
        scripted.events.put(b"")
        *logs, last = messages(stream)
    assert [each["params"]["level"] for each in logs] == expected
    assert last["result"]["_meta"][SERVER_INFO]["name"] == "troop"


def test_results_for_modern_clients_name_the_listener(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES)
    route([scripted.port]).behind(listener)
    route([scripted.port], path="/v1").behind(listener, "conversion-only", tools=[{"name": "rest", "description": "A tool"}])
    scripted.results["tools/call"] = lambda params: {"content": [], **params["arguments"]}
    client = WireClient(listener.url, MODERN)
    results = [client.result("tools/list"), client.result("tools/call", name="rest")]
    results += [client.result("tools/call", name="search", arguments=own) for own in ({}, {"_meta": None}, {"_meta": {"a": 1}})]
    assert [result["_meta"][SERVER_INFO]["name"] for result in results] == ["troop"] * 5
    assert results[-1]["_meta"]["a"] == 1


def test_a_stopping_node_ends_subscriptions_with_a_result(lab: Lab, servers: Ports) -> None:
    node = lab.gateway()
    listener = Route(node).listener({"timeout": 60_000})
    Route(node, servers["typescript2"]).behind(listener)
    streams = []
    for front in (listener, Route(node, servers["typescript2"]).mcp()):
        client = WireClient(front.url, MODERN)
        response = client.open("POST", *client.message("subscriptions/listen", notifications={"toolsListChanged": True}))
        streams.append(messages(lab.enter_context(response)))
        assert next(streams[-1])["method"] == "notifications/subscriptions/acknowledged"

    node.child.terminate()
    for stream in streams:
        last = list(stream)[-1]
        assert (last["id"], last["result"]["_meta"]["io.modelcontextprotocol/subscriptionId"]) == (7, 7)


def test_a_call_that_is_too_large_names_the_option(route: NewRoute, scripted: ScriptedServer) -> None:
    response = WireClient(route([scripted.port]).mcp(max_request_body_size=100).url).call("search", text="a" * 100)
    assert (response.status, "max_request_body_size" in answer(response)["error"]["message"]) == (413, True)


def test_an_alert_explains_why_a_server_has_no_tools(route: NewRoute, scripted: ScriptedServer, servers: Ports) -> None:
    scripted.results["initialize"] = scripted.results["server/discover"] = lambda _: 401
    listener = route().listener({"timeout": 60_000})
    needs_login = route([scripted.port]).behind(listener)
    # Python's SDK only allows the names of its own machine.
    checks_host, passing = (route(servers["python1"]).behind(listener), route(servers["python1"]).mcp())
    for own in (checks_host, passing):
        own.admin("PATCH", f"/upstreams/{own.name}", {"host_header": "notes.internal"})
    assert WireClient(listener.url).initialize().tools() == []

    def detail(source: Route) -> str:
        return "".join(each["detail"] for each in source.admin("GET", "/alerts")["data"] if each["entity"].get("name") == source.name)

    wait_for("the alerts", lambda: "401: it needs a login" in detail(needs_login) and "421: it rejects the Host" in detail(checks_host))
    assert WireClient(passing.url).send("ping").status == 421
    assert "it rejects the Host" in passing.admin("GET", f"/routes/{passing.name}/mcp")["servers"][0]["error"]

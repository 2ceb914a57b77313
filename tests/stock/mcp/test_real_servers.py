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
from wire import LEGACY, MODERN, ScriptedServer, WireClient, event, messages

SAME_NAMES = {"preserve_upstream_tool_names": True}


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

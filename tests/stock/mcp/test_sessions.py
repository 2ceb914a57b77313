"""A client has one session with each server behind a listener, and learns when it needs a new one."""

import json
from collections.abc import Callable, Iterator

import pytest
from harness import Lab, free_port, wait_for
from routes import NewRoute, Route
from sdks import PROGRAMS, SDKS, TOOLS, CallFailed, Connect, Ports, StockClient
from wire import LEGACY, MODERN, Script, ScriptedServer, WireClient, event, messages

PATIENT = {"timeout": 60_000}
CHANGED = "notifications/tools/list_changed"


class SessionServer(ScriptedServer):
    """Knows which sessions are open, and responds to all others with `unknown_status`."""

    def __init__(self) -> None:
        self.sessions: set[str] = set()
        self.unknown_status, self.is_down, self.padding = 404, False, ""
        super().__init__()
        self.RequestHandlerClass = SessionScript


class SessionScript(Script):
    server: SessionServer

    def respond(self) -> None:
        session = self.headers["Mcp-Session-Id"]
        if self.server.is_down or (session and session not in self.server.sessions):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            return self.reply(503 if self.server.is_down else self.server.unknown_status, b"")
        if self.command == "DELETE":
            self.server.sessions.remove(session)
        return super().respond()

    do_GET = do_POST = do_DELETE = respond

    def reply(self, status: int, body: bytes, session: str = "") -> None:
        if session:
            session += self.server.padding
            self.server.sessions.add(session)
        super().reply(status, body, session)


def session_server() -> Iterator[SessionServer]:
    server = SessionServer()
    yield server
    server.stop()


notes = pytest.fixture(session_server, name="notes")
wiki = pytest.fixture(session_server, name="wiki")


def merge(route: NewRoute, *servers: ScriptedServer) -> tuple[Route, list[str]]:
    """A listener, and the name of each server's tool `search`."""
    listener = route().listener(PATIENT)
    return listener, [f"{route([server.port]).behind(listener).name}_search" for server in servers]


def test_clients_behave_alike_directly_and_merged_while_nodes_and_servers_restart(
    lab: Lab, scripted: ScriptedServer, connect: Connect
) -> None:
    port = free_port()
    server = lab.start("node", PROGRAMS / "server.ts", f"typescript1:{port}", port=port)
    nodes = lab.cluster()
    listener = Route(nodes[0]).listener({**PATIENT, "preserve_upstream_tool_names": True})
    Route(nodes[0], [port]).behind(listener)
    Route(nodes[0], [scripted.port]).behind(listener)
    scripted.tools = []
    listener.admin("POST", "/cluster/barrier")

    def start_clients() -> dict[str, StockClient]:
        direct = {f"{sdk} directly": connect(sdk, f"http://127.0.0.1:{port}/mcp") for sdk in SDKS}
        return direct | {f"{sdk} merged": connect(sdk, listener.url, nodes=[node.url for node in nodes]) for sdk in SDKS}

    def expect(expected: list, action: Callable[[StockClient], object]) -> None:
        """Each client repeats the action, so that the merged ones use all nodes."""

        def outcome(client: StockClient) -> object:
            try:
                return action(client)
            except CallFailed as error:
                return "no session" if "session" in str(error).lower() else str(error)

        assert {name: [outcome(client) for _ in expected] for name, client in clients.items()} == dict.fromkeys(clients, expected)

    def count(client: StockClient) -> int:
        """The server counts the calls of each session."""
        return int(client.call("count").split()[1])

    clients = start_clients()
    expect([1, 2, 3], count)

    nodes[1].restart()
    expect([4, 5, 6], count)
    expect(["green"] * 3, lambda client: client.call("ask"))

    server.restart()
    expect(["no session"] * 3, StockClient.names)
    expect(["no session"] * 3, count)

    clients = start_clients()
    expect([TOOLS] * 3, StockClient.names)
    expect([1, 2, 3], count)
    expect(["green"] * 3, lambda client: client.call("ask"))


@pytest.mark.parametrize("status", [404, 400])
@pytest.mark.parametrize("first", ["call", "list"])
def test_a_lost_session_is_never_replaced(route: NewRoute, notes: SessionServer, wiki: SessionServer, status: int, first: str) -> None:
    listener, (of_notes, of_wiki) = merge(route, notes, wiki)
    client = WireClient(listener.url).initialize()
    assert client.succeeds(of_notes)

    notes.unknown_status = status
    notes.sessions.clear()
    if first == "list":
        assert client.send("tools/list").status == 404
    assert [client.call(of_notes).status for _ in range(3)] == [404] * 3
    assert client.succeeds(of_wiki)

    # One trial has shown that the server is up, however often the client asks.
    assert (len(notes.calls()), len(notes.calls("initialize")), notes.sessions) == (1, 2, set())
    client.open("DELETE").close()
    assert wiki.sessions == set()


def test_a_server_that_is_down_makes_no_client_start_again(lab: Lab, route: NewRoute, wiki: SessionServer) -> None:
    port = free_port()
    server = lab.start("node", PROGRAMS / "server.ts", f"typescript1:{port}", port=port)
    listener, (of_wiki,) = merge(route, wiki)
    count = f"{route([port]).behind(listener).name}_count"
    before = WireClient(listener.url).initialize()
    assert count in before.tools()

    server.kill()
    meanwhile = WireClient(listener.url).initialize()
    for client in (before, meanwhile):
        assert of_wiki in client.tools()
        assert client.result("tools/call", name=count)["isError"]
        assert client.succeeds(of_wiki)

    server.restart()
    assert count in meanwhile.tools()
    for client in (before, meanwhile):
        assert client.call(count).status == 404
        assert client.initialize().succeeds(count)


def test_a_session_outlasts_an_outage_that_the_server_survives(route: NewRoute, notes: SessionServer) -> None:
    listener, (search,) = merge(route, notes)
    client = WireClient(listener.url).initialize()
    assert client.succeeds(search)
    notes.is_down = True
    assert client.result("tools/call", name=search)["isError"]
    notes.is_down = False
    assert client.succeeds(search)
    assert len(notes.calls("initialize")) == 1


@pytest.mark.parametrize(("method", "status"), [("prompts/list", 404), ("prompts/list", 400), ("tools/call", 400)])
def test_a_request_that_a_server_rejects_is_no_loss(route: NewRoute, notes: SessionServer, method: str, status: int) -> None:
    listener, (search,) = merge(route, notes)
    notes.results[method] = lambda _: status
    assert WireClient(listener.url).initialize().send(method, name=search).status == 200
    assert (len(notes.calls(method)), len(notes.calls("initialize"))) == (1, 1)


def test_a_server_that_loses_each_session_makes_no_client_start_again(route: NewRoute, notes: SessionServer, wiki: SessionServer) -> None:
    listener, (_, of_wiki) = merge(route, notes, wiki)
    notes.results["tools/list"] = notes.results["ping"] = lambda _: 404
    assert of_wiki in WireClient(listener.url).initialize().tools()


def test_an_added_server_is_announced_and_needs_a_new_session(route: NewRoute, notes: SessionServer, wiki: SessionServer) -> None:
    listener, (of_notes,) = merge(route, notes)
    client, capabilities = WireClient(listener.url), {"roots": {"listChanged": True}}
    started = client.send("initialize", protocolVersion=LEGACY, capabilities=capabilities)
    client.headers["Mcp-Session-Id"] = started.headers["Mcp-Session-Id"]

    with client.open("GET") as stream:
        of_wiki = f"{route([wiki.port]).behind(listener).name}_search"
        # Without an event, the stream would notice the server with its next comment.
        notes.events.put(event(method="notifications/message"))
        assert CHANGED in [message["method"] for message in messages(stream)]

    assert {of_notes, of_wiki} <= set(client.tools())
    assert (client.call(of_wiki).status, client.succeeds(of_notes)) == (404, True)
    assert (wiki.calls(), wiki.sessions) == ([], set())
    assert all(json.loads(each.body)["params"]["capabilities"] == capabilities for each in wiki.calls("initialize"))
    assert client.initialize().succeeds(of_wiki)


def test_an_added_server_without_sessions_can_be_used_at_once(route: NewRoute, notes: SessionServer, scripted: ScriptedServer) -> None:
    listener, _ = merge(route, notes)
    client = WireClient(listener.url).initialize()
    scripted.results["server/discover"] = lambda _: {"supportedVersions": [MODERN]}
    added = route([scripted.port]).behind(listener, server={"upstream_protocol_version": MODERN})
    assert [client.succeeds(f"{added.name}_search") for _ in range(2)] == [True, True]
    assert len(scripted.calls("server/discover")) == 1


def test_a_server_that_the_client_has_started_without_is_announced(route: NewRoute, notes: SessionServer, wiki: SessionServer) -> None:
    listener, (of_notes, _) = merge(route, notes, wiki)
    notes.is_down = True
    client = WireClient(listener.url).initialize()
    with client.open("GET") as stream:
        notes.is_down = False
        assert next(messages(stream))["method"] == CHANGED
    assert of_notes in client.tools()
    assert notes.sessions == set()


def test_a_restart_does_not_make_listening_clients_start_again(route: NewRoute, notes: SessionServer, wiki: SessionServer) -> None:
    listener, _ = merge(route, notes, wiki)
    attempts = []

    class CountingScript(SessionScript):
        def reply(self, status: int, *rest: object) -> None:
            super().reply(status, *rest)
            attempts.append((self.command, status))

    notes.RequestHandlerClass = CountingScript
    with WireClient(listener.url).initialize().open("GET") as stream:
        wait_for("the server's stream", lambda: notes.received[-1].method == "GET")
        notes.sessions.clear()
        notes.events.put(b"")
        wait_for("the attempt to open it again", lambda: ("GET", 404) in attempts)
        wiki.events.put(event(method="notifications/message"))
        assert next(messages(stream))["method"] == "notifications/message"
    assert len(notes.calls("initialize")) == 1


def test_a_resumed_stream_tells_of_a_loss(route: NewRoute, notes: SessionServer) -> None:
    listener, (search,) = merge(route, notes)
    client = WireClient(listener.url).initialize()
    notes.results["tools/call"] = lambda _: notes.events
    for chunk in (b"id: 5\ndata:\n\n", b""):
        notes.events.put(chunk)
    last = client.call(search).body.split()[1].decode()

    notes.sessions.clear()
    with client.open("GET", headers={"Last-Event-ID": last}) as stream:
        assert stream.status == 404


def test_a_server_whose_session_does_not_fit_into_the_id_fails_alone(route: NewRoute, notes: SessionServer, wiki: SessionServer) -> None:
    notes.padding = wiki.padding = "a" * 2000
    listener, (of_notes, of_wiki) = merge(route, notes, wiki)
    client = WireClient(listener.url).initialize()
    assert client.succeeds(of_notes)
    assert "exceed 4 kB" in client.result("tools/call", name=of_wiki)["content"][0]["text"]
    assert (wiki.calls(), wiki.sessions) == ([], set())


def test_a_server_hears_once_that_its_client_is_ready_and_not_earlier(route: NewRoute, notes: SessionServer) -> None:
    listener, _ = merge(route, notes)
    client = WireClient(listener.url)
    client.headers["Mcp-Session-Id"] = client.send("initialize", protocolVersion=LEGACY, capabilities={}).headers["Mcp-Session-Id"]
    assert notes.calls("notifications/initialized") == []

    client.post('{"jsonrpc":"2.0","method":"notifications/initialized"}')
    assert [each.headers["Mcp-Session-Id"] for each in notes.calls("notifications/initialized")] == list(notes.sessions)


@pytest.mark.parametrize(("capabilities", "reminders"), [({"roots": {}}, 1), ({"elicitation": {}}, 0)])
def test_a_server_is_reminded_of_roots_once_it_can_ask_for_them(
    route: NewRoute, notes: SessionServer, capabilities: dict, reminders: int
) -> None:
    listener, _ = merge(route, notes)
    client = WireClient(listener.url)
    started = client.send("initialize", protocolVersion=LEGACY, capabilities=capabilities)
    client.headers["Mcp-Session-Id"] = started.headers["Mcp-Session-Id"]

    with client.open("GET") as stream:
        notes.events.put(event(method=CHANGED))
        assert next(messages(stream))["method"] == CHANGED
    assert [each.method for each in notes.received] == ["POST", "GET"] + ["POST"] * reminders
    assert len(notes.calls("notifications/roots/list_changed")) == reminders


@pytest.mark.parametrize("sdk", ["python2", "typescript2"])
def test_a_modern_client_learns_that_an_added_server_needs_a_session(
    route: NewRoute, servers: Ports, notes: SessionServer, connect: Connect, sdk: str
) -> None:
    listener = route().listener(PATIENT)
    first = route(servers["typescript2"][:1]).behind(listener).name
    client = connect(sdk, listener.url)
    assert client.version == MODERN

    added = route([notes.port]).behind(listener).name
    with pytest.raises(CallFailed, match="needs a session, so connect again"):
        client.call(f"{added}_search")
    assert notes.calls() == []
    assert client.call(f"{first}_search", text="a") == "typescript2 found a"

    client = connect(sdk, listener.url)
    assert (client.version, client.call(f"{added}_search")) == (LEGACY, "done")


def test_a_program_that_was_never_offered_the_modern_era_gets_a_session_for_each_call(route: NewRoute, notes: SessionServer) -> None:
    listener, (search,) = merge(route, notes)
    client = WireClient(listener.url, MODERN)
    assert client.send("server/discover").status == 400
    assert client.succeeds(search)

"""A client has one session with each server behind a listener, and losing one of them costs it no other."""

import json
import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from harness import Gateway, Lab, free_port, wait_for
from routes import NewRoute, Route
from sdks import PROGRAMS, SDKS, TOOLS, CallFailed, Connect, Ports, StockClient
from wire import LEGACY, MODERN, Script, ScriptedServer, WireClient, event, messages

PATIENT = {"timeout": 60_000}
CHANGED = "notifications/tools/list_changed"
LOST = "All state that earlier calls created there is gone"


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
            # Concurrent requests can be given the same number.
            session += f"-{secrets.token_hex(4)}{self.server.padding}"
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


def reports_loss(result: dict) -> bool:
    return bool(result.get("isError")) and LOST in result["content"][0]["text"]


def member_and_follower(lab: Lab, kind: str = "follower") -> list[Gateway]:
    address, secret = f"127.0.0.1:{free_port()}", {f"cluster_{kind}_secret": secrets.token_hex(32)}
    member = lab.gateway(cluster_listen=address, **secret)
    return [member, lab.gateway(cluster_follow=address, **secret)]


def wait_for_tools(nodes: list[Gateway], listener: Route, names: list[str]) -> None:
    def has_tools(node: Gateway) -> bool:
        response = WireClient(f"{node.url}/{listener.name}", MODERN).send("tools/list")
        return all(name.encode() in response.body for name in names)

    wait_for("all nodes have the routes", lambda: all(has_tools(node) for node in nodes))


@pytest.mark.parametrize("topology", [Lab.cluster, member_and_follower], ids=["members", "follower"])
def test_a_restart_only_costs_the_session_with_that_server(lab: Lab, connect: Connect, topology: Callable[[Lab], list[Gateway]]) -> None:
    ports, nodes = [free_port(), free_port()], topology(lab)
    restarting, _ = (lab.start("node", PROGRAMS / "server.ts", f"typescript1:{port}", port=port) for port in ports)
    listener = Route(nodes[0]).listener(PATIENT)
    wiki, db = (Route(nodes[0], [port]).behind(listener).name for port in ports)
    tools = [f"{server}_{tool}" for server in (wiki, db) for tool in TOOLS]
    wait_for_tools(nodes, listener, tools)
    clients = {sdk: connect(sdk, listener.url, nodes=[node.url for node in nodes]) for sdk in SDKS}

    def expect(expected: list, action: Callable[[StockClient], object]) -> None:
        """Each client repeats the action, so that it uses all nodes."""
        assert {sdk: [action(client) for _ in expected] for sdk, client in clients.items()} == dict.fromkeys(clients, expected)

    def count(server: str, client: StockClient) -> int | str:
        """A server counts the calls of each session."""
        result = client.result(f"{server}_count")
        return "lost" if reports_loss(result) else int(result["content"][0]["text"].split()[1])

    expect([1, 2, 3], partial(count, wiki))
    expect([1, 2, 3], partial(count, db))

    restarting.restart()
    expect([tools] * 3, StockClient.names)
    expect(["lost", 1, 2, 3], partial(count, wiki))
    expect([4, 5, 6], partial(count, db))
    expect(["green"] * 3, lambda client: client.call(f"{wiki}_ask"))

    nodes[1].restart()
    expect([4, 5, 6], partial(count, wiki))

    restarting.restart()
    expect(["lost", 1, 2, 3], partial(count, wiki))
    expect([7, 8, 9], partial(count, db))
    expect(["green"] * 3, lambda client: client.call(f"{db}_ask"))


@pytest.mark.parametrize("status", [404, 400])
@pytest.mark.parametrize("first", ["tools/call", "tools/list", "prompts/get"])
def test_the_model_is_told_of_a_loss_whichever_request_finds_it(
    route: NewRoute, notes: SessionServer, wiki: SessionServer, status: int, first: str
) -> None:
    listener, (of_notes, of_wiki) = merge(route, notes, wiki)
    notes.results["prompts/list"] = lambda _: {"prompts": [{"name": "search"}]}
    client = WireClient(listener.url).initialize()
    assert client.succeeds(of_notes)

    notes.unknown_status = status
    notes.sessions.clear()
    if first == "tools/list":
        assert {of_notes, of_wiki} <= set(client.tools())
    elif first == "prompts/get":
        assert LOST in client.send(first, name=of_notes).json()["error"]["message"]
        assert "result" in client.send(first, name=of_notes).json()

    assert reports_loss(client.result("tools/call", name=of_notes))
    assert len(notes.calls()) == 1
    assert [client.succeeds(name) for name in (of_notes, of_notes, of_wiki)] == [True] * 3
    assert [each.headers["Mcp-Session-Id"] for each in notes.calls()[1:]] == list(notes.sessions) * 2
    assert len(wiki.calls("initialize")) == 1

    client.open("DELETE").close()
    assert (notes.sessions, wiki.sessions) == (set(), set())


def test_concurrent_calls_end_up_in_one_new_session(route: NewRoute, notes: SessionServer) -> None:
    listener, (search,) = merge(route, notes)
    client = WireClient(listener.url).initialize()
    assert client.succeeds(search)

    # The first replacement creates a row, and the later ones update it.
    for _ in range(5):
        earlier_calls = len(notes.calls())
        notes.sessions.clear()
        with ThreadPoolExecutor(4) as pool:
            results = list(pool.map(lambda _: client.result("tools/call", name=search), range(4)))

        assert any(map(reports_loss, results))
        assert client.succeeds(search)
        assert len(notes.sessions) == 1
        assert {each.headers["Mcp-Session-Id"] for each in notes.calls()[earlier_calls:]} == notes.sessions


def test_a_node_that_cannot_store_sessions_keeps_those_of_its_own_clients(lab: Lab, notes: SessionServer, wiki: SessionServer) -> None:
    member, follower = nodes = member_and_follower(lab, "read_only")
    listener, (of_notes, of_wiki) = merge(partial(Route, member), notes, wiki)
    wait_for_tools(nodes, listener, [of_notes, of_wiki])
    client = WireClient(f"{follower.url}/{listener.name}").initialize()
    at_member = WireClient(listener.url, **{"Mcp-Session-Id": client.headers["Mcp-Session-Id"]})

    notes.sessions.clear()
    assert {of_notes, of_wiki} <= set(client.tools())
    assert reports_loss(client.result("tools/call", name=of_notes))
    assert [client.succeeds(name) for name in (of_notes, of_notes, of_wiki)] == [True] * 3
    assert [each.headers["Mcp-Session-Id"] for each in notes.calls()] == list(notes.sessions) * 2

    # A member doesn't know that session. It reports the loss, and stores one that both nodes then use.
    [in_memory] = notes.sessions
    assert reports_loss(at_member.result("tools/call", name=of_notes))
    assert at_member.succeeds(of_notes)
    [stored] = notes.sessions - {in_memory}
    wait_for("the follower uses it", lambda: client.succeeds(of_notes) and notes.calls()[-1].headers["Mcp-Session-Id"] == stored)


def test_a_follower_without_a_member_says_that_starting_again_helps(lab: Lab, notes: SessionServer, wiki: SessionServer) -> None:
    member, follower = member_and_follower(lab)
    listeners = [merge(partial(Route, member), *servers) for servers in ([notes], [notes, wiki])]
    for listener, names in listeners:
        wait_for_tools([follower], listener, names)
    single, merged = (WireClient(f"{follower.url}/{listener.name}").initialize() for listener, _ in listeners)
    (_, (alone,)), (_, (of_notes, of_wiki)) = listeners

    member.kill()
    notes.sessions.clear()
    assert single.call(alone).status == 404
    assert "ask the user to reconnect" in merged.result("tools/call", name=of_notes)["content"][0]["text"]
    assert merged.succeeds(of_wiki)
    assert (single.initialize().succeeds(alone), merged.initialize().succeeds(of_notes)) == (True, True)


def without_database(lab: Lab, **servers: SessionServer) -> list[str]:
    """The URLs of a listener on two nodes."""
    source = {"name": "ai-mcp-proxy", "tags": ["all"], "config": {"mode": "upstream-server"}}
    session = {"client": {"secrets": ["s" * 32]}}
    listener = {"name": "ai-mcp-proxy", "config": {"mode": "listener", "server": {"tag": "all", "session": session, **PATIENT}}}
    services = [
        {"name": name, "url": f"{server.url}/mcp", "routes": [{"name": name, "paths": [f"/{name}"], "plugins": [source]}]}
        for name, server in servers.items()
    ]
    config = {"services": services, "routes": [{"name": "all", "paths": ["/all"], "plugins": [listener]}]}
    return [f"{lab.gateway(config).url}/all" for _ in range(2)]


@pytest.mark.parametrize("was_down", [False, True], ids=["restarted", "down at first"])
def test_only_one_node_without_a_database_opens_a_new_session(lab: Lab, notes: SessionServer, wiki: SessionServer, was_down: bool) -> None:
    home, other = without_database(lab, notes=notes, wiki=wiki)
    notes.is_down = was_down
    client = WireClient(home).initialize()
    elsewhere = WireClient(other, **{"Mcp-Session-Id": client.headers["Mcp-Session-Id"]})

    notes.is_down = False
    notes.sessions.clear()
    assert reports_loss(client.result("tools/call", name="notes_search"))
    for _ in range(2):
        assert "another node may have a session" in elsewhere.result("tools/call", name="notes_search")["content"][0]["text"]
        assert (client.succeeds("notes_search"), elsewhere.succeeds("wiki_search")) == (True, True)
    assert [each.headers["Mcp-Session-Id"] for each in notes.calls()] == list(notes.sessions) * 2
    assert len(wiki.sessions) == 1


def test_without_a_database_the_client_of_a_single_server_starts_again(lab: Lab, notes: SessionServer) -> None:
    client = WireClient(without_database(lab, notes=notes)[0]).initialize()
    notes.sessions.clear()
    assert [client.call("notes_search").status for _ in range(2)] == [404, 404]
    assert (notes.calls(), notes.sessions) == ([], set())
    assert client.initialize().succeeds("notes_search")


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
    assert reports_loss(before.result("tools/call", name=count))
    assert [client.succeeds(count) for client in (before, meanwhile)] == [True, True]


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


def test_an_added_server_is_announced_and_can_be_called(route: NewRoute, notes: SessionServer, wiki: SessionServer) -> None:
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
    assert [client.succeeds(name) for name in (of_wiki, of_wiki, of_notes)] == [True] * 3
    assert [each.headers["Mcp-Session-Id"] for each in wiki.calls()] == list(wiki.sessions) * 2
    assert all(json.loads(each.body)["params"]["capabilities"] == capabilities for each in wiki.calls("initialize"))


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


def test_an_open_stream_follows_the_new_session(route: NewRoute, notes: SessionServer) -> None:
    listener, (search,) = merge(route, notes)
    client = WireClient(listener.url).initialize()

    def next_question() -> str:
        notes.events.put(event(id=1, method="ping"))
        return next(message["id"] for message in messages(stream) if message["method"] == "ping")

    with client.open("GET") as stream:
        old = next_question()
        notes.sessions.clear()
        notes.events.put(b"")
        assert reports_loss(client.result("tools/call", name=search))
        new = next_question()

    # Both sessions have used the same ID, and the new one only gets the answer to its own question.
    for name, question in [("old", old), ("new", new)]:
        assert client.post(json.dumps({"jsonrpc": "2.0", "id": question, "result": {"to": name}})).status == 202
    assert (notes.calls("old"), [json.loads(each.body)["id"] for each in notes.calls("new")]) == ([], [1])


def test_a_resumed_stream_tells_of_a_loss(route: NewRoute, notes: SessionServer) -> None:
    listener, (search,) = merge(route, notes)
    client = WireClient(listener.url).initialize()
    notes.results["tools/call"] = lambda _: notes.events
    for chunk in (b"id: 5\ndata:\n\n", b""):
        notes.events.put(chunk)
    last = client.call(search).body.split()[1].decode()

    notes.sessions.clear()
    # The second attempt must not resume anything in the new session.
    for _ in range(2):
        with client.open("GET", headers={"Last-Event-ID": last}) as stream:
            assert stream.status == 410
    assert reports_loss(client.result("tools/call", name=search))


def test_a_server_whose_session_does_not_fit_into_the_id_gets_a_stored_one(route: NewRoute, notes: SessionServer, wiki: SessionServer) -> None:
    notes.padding = wiki.padding = "a" * 2000
    listener, (of_notes, of_wiki) = merge(route, notes, wiki)
    client = WireClient(listener.url).initialize()
    assert [client.succeeds(name) for name in (of_notes, of_wiki, of_wiki)] == [True] * 3
    assert [each.headers["Mcp-Session-Id"] for each in wiki.calls()] == list(wiki.sessions) * 2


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

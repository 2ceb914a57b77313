"""No session, task, credential or notification reaches another caller or server."""

import base64
import hmac
import json
import time

import pytest
from harness import Lab, wait_for
from routes import NewRoute, Route, only_for
from sdks import Connect, Ports
from wire import LEGACY, MODERN, ScriptedServer, WireClient, answer, event, messages

SAME_NAMES = {"preserve_upstream_tool_names": True}
CHANGED = "notifications/tools/list_changed"
SECRET = "the-secret-that-only-the-gateway-may-see"


def add_consumer(front: Route) -> str:
    """Its name, key and password are the route's name. Returns its path in the Admin API."""
    path = f"/consumers/{front.name}"
    front.admin("PUT", path, {})
    front.admin("POST", f"{path}/key-auth", {"key": front.name})
    front.admin("POST", f"{path}/basic-auth", {"username": front.name, "password": front.name})
    front.admin("POST", f"{path}/jwt", {"key": front.name, "secret": SECRET})
    return path


def token(**claims: object) -> str:
    def encoded(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = encoded(b'{"alg":"HS256","typ":"JWT"}') + b"." + encoded(json.dumps(claims).encode())
    return (signed + b"." + encoded(hmac.digest(SECRET.encode(), signed, "sha256"))).decode()


def test_clients_with_one_key_have_their_own_sessions_on_three_nodes(lab: Lab, servers: Ports, connect: Connect) -> None:
    nodes = lab.cluster()
    listener = Route(nodes[0]).listener({"timeout": 60_000, **SAME_NAMES}).plugin("key-auth")
    Route(nodes[0], servers["typescript1"][:1]).behind(listener)
    add_consumer(listener)
    listener.admin("POST", "/cluster/barrier")
    for sdk in ("python2", "python2", "typescript2"):
        client = connect(sdk, listener.url, key=listener.name, nodes=[node.url for node in nodes])
        assert [client.call("count").split()[1] for _ in range(3)] == ["1", "2", "3"]
        assert client.call("ask") == "green"


@pytest.mark.parametrize("era", [LEGACY, MODERN])
def test_calls_without_a_session_share_none_and_leave_none_open(route: NewRoute, scripted: ScriptedServer, era: str) -> None:
    listener = route().listener({"session": {"managed": False}, **SAME_NAMES})
    route([scripted.port]).behind(listener)
    assert all(WireClient(listener.url, era).initialize().succeeds("search") for _ in range(2))
    sessions = {call.headers["Mcp-Session-Id"] for call in scripted.calls()}
    assert len(sessions) == 2
    wait_for("both have ended", lambda: sessions <= {each.headers["Mcp-Session-Id"] for each in scripted.received if each.method == "DELETE"})
    assert scripted.calls("notifications/cancelled") == []


def test_a_server_that_is_down_may_need_sessions(route: NewRoute, scripted: ScriptedServer, connect: Connect) -> None:
    listener = route().listener()
    route([scripted.port]).behind(listener)
    scripted.results["server/discover"] = scripted.results["initialize"] = lambda _: 503
    assert connect("python2", listener.url).version == LEGACY


@pytest.mark.parametrize("mode", ["passthrough", "listener"])
def test_a_task_is_only_for_its_caller(route: NewRoute, servers: Ports, mode: str) -> None:
    rules = {"tools": [only_for("report", "staff-1", "staff-2")]}
    if mode == "listener":
        front = route().listener(SAME_NAMES, **rules)
        route(servers["tasks"]).behind(front)
    else:
        front = route(servers["tasks"]).mcp(**rules)
    front.plugin("key-auth")
    owner, other, denied = (WireClient(front.url, apikey=key).initialize() for key in ("staff-1", "staff-2", "guests-1"))
    task, others_task = (
        client.result("tools/call", name="report", arguments={"text": "private"}, task={})["task"]["taskId"] for client in (owner, other)
    )

    unsealed = task.split(".")[1]
    for client in (other, denied):
        assert "error" in answer(client.send("tasks/list"))
        for sent in (task, unsealed, f"{others_task.split('.')[0]}.{unsealed}"):
            for method in ("tasks/get", "tasks/result", "tasks/cancel"):
                assert answer(client.send(method, taskId=sent)).get("error", {}).get("code") == -32602
    assert owner.result("tasks/result", taskId=task)["content"][0]["text"] == "private"


def test_an_unsealed_handle_reaches_no_server_in_any_place(route: NewRoute, scripted: ScriptedServer) -> None:
    client = WireClient(route([scripted.port]).mcp().url)
    for method, params in [
        ("tasks/get", {"taskId": 1}),
        ("tasks/get", ["1"]),
        ("tools/call", {"name": "search", "requestState": "1"}),
        ("tools/call", {"name": "search", "_meta": {"io.modelcontextprotocol/related-task": {"taskId": "1"}}}),
        ("subscriptions/listen", {"notifications": {"taskIds": ["1"]}}),
    ]:
        response = client.post(json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}))
        assert scripted.received == []
        assert response.json()["error"]["code"] == -32602


@pytest.mark.parametrize("kind", ["key", "token", "token in a cookie", "password", "password for a proxy", "session"])
def test_an_accepted_credential_reaches_no_source(route: NewRoute, scripted: ScriptedServer, kind: str) -> None:
    listener = route().listener(SAME_NAMES)
    route([scripted.port]).behind(listener)
    route([scripted.port], path="/v1").behind(listener, "conversion-only", tools=[{"name": "rest", "description": "A tool"}])
    add_consumer(listener)
    signed, basic = token(iss=listener.name), "Basic " + base64.b64encode(f"{listener.name}:{listener.name}".encode()).decode()
    plugin, config, header, value = {
        "key": ("key-auth", {}, "apikey", listener.name),
        "token": ("jwt", {}, "Authorization", f"Bearer {signed}"),
        "token in a cookie": ("jwt", {"cookie_names": ["t"]}, "Cookie", f"t={signed}"),
        "password": ("basic-auth", {}, "Authorization", basic),
        "password for a proxy": ("basic-auth", {}, "Proxy-Authorization", basic),
        "session": ("key-auth", {"anonymous": "guests-1"}, "Cookie", ""),
    }[kind]
    listener.plugin(plugin, **config)
    if kind == "session":
        value = WireClient(listener.plugin("session").url, apikey=listener.name).send("ping").headers["Set-Cookie"].split(";")[0]

    client = WireClient(listener.url, **{header: value, "X-Server-Token": "kept"}).initialize()
    assert [client.succeeds("search"), client.succeeds("rest")] == [True, True]
    with client.open("GET"):
        wait_for("the stream", lambda: ("GET", "/mcp") in [(each.method, each.path) for each in scripted.received])
    seen = {(each.headers[header], each.headers["X-Server-Token"], each.headers["X-Consumer-Username"]) for each in scripted.received}
    assert seen == {(None, "kept", listener.name)}


@pytest.mark.parametrize("era", [LEGACY, MODERN])
@pytest.mark.parametrize("asks_with", ["option", "option alone", "plugin"])
def test_a_token_only_reaches_the_server_that_asks_for_it(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, era: str, asks_with: str
) -> None:
    listener = route().listener().plugin("key-auth")
    add_consumer(listener)
    other, wiki = route([scripted.port]).behind(listener), route([second.port])
    if asks_with == "plugin":
        wiki.behind(listener).plugin("jwt", cookie_names=["t"])
    else:
        wiki.behind(listener, server={"forward_client_credentials": True, "forward_client_headers": asks_with == "option"})

    sent = {"Authorization": f"Bearer {token(iss=listener.name)}", "Cookie": "wiki=1; b=2"}
    client = WireClient(listener.url, era, apikey=listener.name, **sent).initialize()
    assert [client.succeeds(f"{source.name}_search") for source in (other, wiki)] == [True, True]
    if era == LEGACY:
        client.open("DELETE").close()
    wait_for("the sessions have ended", lambda: all(server.received[-1].method == "DELETE" for server in (scripted, second)))

    def seen(server: ScriptedServer) -> set[tuple]:
        return {tuple(each.headers[name] for name in ("Authorization", "Cookie", "apikey")) for each in server.received}

    assert (seen(scripted), seen(second)) == ({(None, None, None)}, {(*sent.values(), None)})


@pytest.mark.parametrize("kind", ["key", "key with another name", "token", "password for a proxy"])
def test_a_credential_for_one_source_reaches_no_other(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, kind: str) -> None:
    listener = route().listener()
    add_consumer(listener)
    notes, wiki = (route([server.port]).behind(listener) for server in (scripted, second))
    basic = "Basic " + base64.b64encode(f"{listener.name}:{listener.name}".encode()).decode()
    plugin, config, header, value = {
        "key": ("key-auth", {}, "apikey", listener.name),
        "key with another name": ("key-auth", {"key_names": ["X-Notes"]}, "X-Notes", listener.name),
        "token": ("jwt", {"header_names": ["X-Notes"]}, "X-Notes", f"Bearer {token(iss=listener.name)}"),
        "password for a proxy": ("basic-auth", {}, "Proxy-Authorization", basic),
    }[kind]
    notes.plugin(plugin, **config)

    sent = {header: value, "X-Other": "kept"}
    client = WireClient(listener.url, **sent).initialize()
    assert [client.succeeds(f"{source.name}_search") for source in (notes, wiki)] == [True, True]

    # Clients still send the credential while its source is disabled.
    notes.admin("PATCH", f"/services/{notes.name}", {"enabled": False})
    assert WireClient(listener.url, **sent).initialize().succeeds(f"{wiki.name}_search")
    assert {(each.headers[header], each.headers["X-Other"]) for each in second.received} == {(None, "kept")}


def test_a_source_that_asks_for_tokens_does_not_get_the_listeners(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES).plugin("jwt")
    add_consumer(listener)
    route([scripted.port]).behind(listener, server={"forward_client_credentials": True})
    assert WireClient(listener.url, Authorization=f"Bearer {token(iss=listener.name)}").initialize().succeeds("search")
    assert {each.headers["Authorization"] for each in scripted.received} == {None}


def test_a_rest_tool_gets_the_gateways_credentials_without_the_clients(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener()
    rest = {"name": "rest", "description": "A tool", "parameters": [{"in": "cookie", "name": "c"}]}
    shop = route([scripted.port], path="/v1").behind(listener, "conversion-only", tools=[rest])
    shop.plugin("request-transformer", add={"headers": ["Authorization:Bearer of-the-shop"]})
    assert WireClient(listener.url, Authorization="Bearer of-the-wiki", Cookie="wiki=1").succeeds("rest", cookie_c="2")
    assert [scripted.received[0].headers.get_all(name) for name in ("Authorization", "Cookie")] == [["Bearer of-the-shop"], ["c=2"]]


def test_a_credential_that_the_listeners_route_adds_reaches_its_servers(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(SAME_NAMES).plugin("request-transformer", add={"headers": ["Authorization:Bearer shared"]})
    route([scripted.port]).behind(listener)
    assert WireClient(listener.url, Cookie="wiki=1").initialize().succeeds("search")
    assert {(each.headers["Authorization"], each.headers["Cookie"]) for each in scripted.received} == {("Bearer shared", None)}


def test_a_servers_own_credential_replaces_the_clients(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener = route().listener().plugin("key-auth")
    route([scripted.port]).behind(listener).plugin("request-transformer", add={"headers": ["apikey:of-the-server"]})
    route([second.port]).behind(listener).plugin("key-auth")
    WireClient(listener.url, apikey="staff-1").initialize()
    wait_for("both servers are asked", lambda: scripted.received and second.received)
    assert [{each.headers["apikey"] for each in server.received} for server in (scripted, second)] == [{"of-the-server"}, {None}]


@pytest.mark.parametrize("mode", ["passthrough", "listener"])
@pytest.mark.parametrize("change", ["consumer", "key", "group", "rule", "plugin"])
def test_a_stream_ends_with_its_callers_rights(route: NewRoute, scripted: ScriptedServer, mode: str, change: str) -> None:
    front = notes = route([scripted.port])
    if mode == "listener":
        notes.behind(front := route().listener())
    else:
        notes.mcp()
    consumer = add_consumer(front.plugin("key-auth").plugin("acl", allow=["readers"]))
    front.admin("POST", f"{consumer}/acls", {"group": "readers"})
    revoke = {
        "consumer": lambda: front.admin("DELETE", consumer),
        "key": lambda: front.admin("DELETE", f"{consumer}/key-auth/{front.name}"),
        "group": lambda: front.admin("DELETE", f"{consumer}/acls/readers"),
        "rule": lambda: notes.change(default_acl=[{"scope": "resources", "allow": []}]),
        "plugin": lambda: notes.plugin("request-termination"),
    }[change]

    with WireClient(front.url, apikey=front.name).initialize().open("GET") as stream:
        # Other changes leave the stream open.
        front.plugin("correlation-id").admin("POST", f"{consumer}/key-auth", {})
        scripted.events.put(event(method=CHANGED))
        assert next(messages(stream))["method"] == CHANGED

        revoke()
        scripted.events.put(event(method=CHANGED))
        assert next(messages(stream), None) is None


def test_a_stream_ends_with_its_jwt(route: NewRoute, scripted: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp().plugin("jwt", claims_to_verify=["exp"])
    add_consumer(notes)
    with WireClient(notes.url, Authorization=f"Bearer {token(iss=notes.name, exp=int(time.time()) + 5)}").open("GET") as stream:
        # A stream that stays open would get a comment.
        assert (stream.status, stream.read(100)) == (200, b"retry: 1500\n\nretry: 10\n\n")


def test_an_inner_request_must_have_a_protocol_of_its_route(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener()
    notes = route([scripted.port]).behind(listener)
    notes.admin("PATCH", f"/routes/{notes.name}", {"protocols": ["https"]})
    assert "HTTPS" in WireClient(listener.url).result("tools/call", name=f"{notes.name}_search")["content"][0]["text"]
    assert scripted.received == []

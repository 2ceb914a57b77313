"""Rights for single prompts and resources, and other names for tools. They work alike on each kind of route."""

import itertools
import json
import subprocess
from collections.abc import Callable

import pytest
from harness import Gateway, request, wait_for
from routes import NewRoute, Route, limit, only_for
from sdks import Connect, Ports
from test_unmatched_rules import alert
from wire import LEGACY, MODERN, ScriptedServer, WireClient, answer, event, messages, tool

ADMINS = {"allow": ["admins-1"]}
SAME_NAMES = {"preserve_upstream_tool_names": True}
UPDATED = "notifications/resources/updated"
RESOURCES = [{"uri": "file:///docs/pay.txt", "acl": ADMINS}, {"uri": "file:///hr/{+path}", "acl": ADMINS}]
FIND = {"name": "search", "exposed_name": "find", "exposed_description": "Finds a note"}

Front = Callable[..., tuple[Route, Route]]


@pytest.fixture(params=["passthrough", "listener", "source"])
def front(request: pytest.FixtureRequest, route: NewRoute) -> Front:
    """Puts rules in front of a server. Returns the route for clients, and the one with the rules."""

    def create(ports: list[int], **rules: object) -> tuple[Route, Route]:
        if request.param == "passthrough":
            notes = route(ports).mcp(**rules).plugin("key-auth")
            return notes, notes
        # Rules must also hold on a listener that passes on any URI.
        listener = route().listener({"timeout": 60_000, "read_unlisted_resources": True, **SAME_NAMES}).plugin("key-auth")
        notes = route(ports).behind(listener)
        owner = listener if request.param == "listener" else notes
        owner.change(**rules)
        return listener, owner

    return create


@pytest.fixture
def files(scripted: ScriptedServer) -> ScriptedServer:
    """A server that would read any URI."""
    templates = ["file:///hr/{name}", "file:///{+path}"]
    scripted.results |= {
        "prompts/list": lambda _: {"prompts": [{"name": "greet"}, {"name": "review"}]},
        "resources/list": lambda _: {"resources": [{"name": "a", "uri": f"file:///docs/{name}.txt"} for name in ("menu", "pay")]},
        "resources/templates/list": lambda _: {"resourceTemplates": [{"name": "a", "uriTemplate": each} for each in templates]},
        "resources/read": lambda params: {"contents": [{"uri": params["uri"], "text": "a"}]},
    }
    return scripted


def callers(front: Route, era: str = LEGACY) -> list[WireClient]:
    return [WireClient(front.url, era, apikey=key).initialize() for key in ("admins-1", "staff-1")]


def listed(client: WireClient, method: str, field: str, key: str) -> list[str]:
    return [entry[key] for entry in client.result(method)[field]]


def test_lists_and_requests_agree(front: Front, files: ScriptedServer) -> None:
    url, _ = front([files.port], prompts=[{"name": "review", "acl": ADMINS}], resources=RESOURCES)
    admin, staff = callers(url)
    for method, field, key, visible in [
        ("prompts/list", "prompts", "name", "greet"),
        ("resources/list", "resources", "uri", "file:///docs/menu.txt"),
        ("resources/templates/list", "resourceTemplates", "uriTemplate", "file:///{+path}"),
    ]:
        assert (len(listed(admin, method, field, key)), listed(staff, method, field, key)) == (2, [visible])

    for method, params in [
        ("prompts/get", {"name": "review"}),
        ("completion/complete", {"ref": {"type": "ref/prompt", "name": "review"}}),
        ("resources/read", {"uri": "file:///docs/pay.txt"}),
        ("resources/read", {"uri": "file:///hr/2026/anna"}),
        ("resources/subscribe", {"uri": "file:///docs/pay.txt"}),
        ("completion/complete", {"ref": {"type": "ref/resource", "uri": "file:///hr/{name}"}}),
    ]:
        assert ("result" in answer(admin.send(method, **params)), staff.send(method, **params).status) == (True, 403), params
    assert staff.result("prompts/get", name="greet") == {}
    assert staff.result("resources/read", uri="file:///docs/menu.txt")["contents"]

    uris = ["file:///docs/menu.txt", "file:///docs/pay.txt"]
    assert callers(url, MODERN)[1].send("subscriptions/listen", notifications={"resourceSubscriptions": uris}).status == 403


def test_no_spelling_of_a_uri_evades_a_rule(front: Front, files: ScriptedServer) -> None:
    _, staff = callers(front([files.port], resources=RESOURCES)[0])
    for uri in [
        "FILE:///Docs/PAY.txt",
        "file:///docs/%70ay.txt",
        "file:///docs%252Fpay.txt",
        "file:///docs//pay.txt/",
        "file:///docs\\pay.txt",
        "file:///docs/pay.txt?a#b",
        "file://localhost/docs/pay.txt",
        "file:///docs/pa\ty.txt",
        "file:///docs/a/%2e%2e/pay.txt",
        "file:///docs/..%2Fhr%2Fanna",
    ]:
        assert "error" in answer(staff.send("resources/read", uri=uri)), uri
    assert files.calls("resources/read") == []


def test_no_user_or_port_evades_a_rule(front: Front, files: ScriptedServer) -> None:
    parts = itertools.product(["", "@", ":@", "anna@", "a%2Fb:c@", "@@"], ["salaries"], ["", ":", ":0", ":080"])
    uris = [f"notes://{''.join(authority)}/anna" for authority in parts]
    script = "for (const uri of process.argv.slice(1)) console.log(new URL(uri).hostname + new URL(uri).pathname)"
    parsed = subprocess.run(["node", "-e", script, *uris], capture_output=True, text=True, timeout=60, check=True)
    assert parsed.stdout.split() == ["salaries/anna"] * len(uris)

    admin, staff = callers(front([files.port], resources=[{"uri": "notes://salaries/{+path}", "acl": ADMINS}])[0])
    for uri in uris:
        assert ("result" in answer(admin.send("resources/read", uri=uri)), "error" in answer(staff.send("resources/read", uri=uri))) == (
            True,
            True,
        ), uri
    assert len(files.calls("resources/read")) == len(uris)


def test_denying_one_caller_lets_no_other_in(front: Front, files: ScriptedServer) -> None:
    defaults = [{"scope": scope, "allow": ["admins-1", "staff-2"]} for scope in ("prompts", "resources")]
    acl, uri = {"deny": ["staff-2"]}, "file:///docs/pay.txt"
    url, _ = front([files.port], default_acl=defaults, prompts=[{"name": "review", "acl": acl}], resources=[{"uri": uri, "acl": acl}])
    for key, status in [("admins-1", 200), ("staff-1", 403), ("staff-2", 403)]:
        client = WireClient(url.url, apikey=key).initialize()
        assert (client.send("prompts/get", name="review").status, client.send("resources/read", uri=uri).status) == (status, status), key


def test_a_listener_fetches_the_templates_that_it_needs_to_judge_a_rule(route: NewRoute, files: ScriptedServer) -> None:
    listener = route().listener({"timeout": 60_000}, resources=[{"uri": "files:///docs/pay.txt", "acl": ADMINS}])
    route([files.port]).behind(listener)
    WireClient(listener.url).result("resources/list")
    wait_for("an alert", lambda: "files:" in alert(listener))


def test_an_exception_from_the_default_cannot_be_left(front: Front, files: ScriptedServer) -> None:
    public = [{"uri": "file:///docs/{name}", "acl": {"allow": ["staff-1"]}}]
    _, staff = callers(front([files.port], default_acl=[{"scope": "resources", "allow": []}], resources=public)[0])
    uris = ["file:///docs/menu.txt", "file:///docs/..%2Fhr", "file:///docs/a/b", "file:///DOCS/menu.txt", "file:///hr/anna"]
    assert [staff.send("resources/read", uri=uri).status for uri in uris] == [200, 403, 403, 403, 403]


@pytest.mark.parametrize("stream", ["GET", "tools/call"])
def test_a_denied_resource_is_not_announced(front: Front, files: ScriptedServer, stream: str) -> None:
    _, staff = callers(front([files.port], resources=RESOURCES)[0])
    files.results["tools/call"] = lambda _: files.events
    denied = event(method=UPDATED, params={"uri": "file:///hr/anna"})
    for chunk in (denied[:30], denied[30:], event(method=UPDATED, params={"uri": "file:///docs/menu.txt"})):
        files.events.put(chunk)
    with staff.open("GET") if stream == "GET" else staff.open("POST", *staff.message(stream, name="search")) as response:
        assert next(messages(response))["params"]["uri"] == "file:///docs/menu.txt"


def test_only_rules_that_match_nothing_open_an_alert(front: Front, files: ScriptedServer) -> None:
    url, owner = front(
        [files.port],
        tools=[FIND, {"name": "saerch", "exposed_name": "look"}],
        prompts=[{"name": name, "acl": ADMINS} for name in ("review", "reveiw")],
        resources=[*RESOURCES, {"uri": "files:///docs/pay.txt", "acl": ADMINS}],
    )
    for kind in ("tools", "prompts", "resources", "resources/templates"):
        WireClient(url.url, apikey="staff-1").result(f"{kind}/list")
    wait_for("an alert", lambda: "files:" in alert(owner))
    expected = "the unknown prompt 'reveiw', the unknown resource 'files:///docs/pay.txt', the unknown tool 'saerch';"
    assert alert(owner).startswith(expected)


def test_stock_clients_call_a_renamed_tool(front: Front, servers: Ports, connect: Connect) -> None:
    url, _ = front(servers["typescript2"], tools=[FIND])
    for sdk in ("python1", "python2"):
        client = connect(sdk, url.url, key="staff-1")
        tools = {each["name"]: each.get("description") for each in client.send("list_tools")["tools"]}
        assert (tools["find"], "search" in tools) == ("Finds a note", False)
        assert client.call("find", text="a") == "typescript2 found a"


def test_a_renamed_tool_keeps_its_rules_and_loses_its_name(front: Front, scripted: ScriptedServer) -> None:
    scripted.tools.append(tool("find"))
    url, owner = front([scripted.port], tools=[FIND | {"acl": ADMINS}], rate_limiting={"limits": [limit("search", 1)]})
    admin, staff = callers(url)
    assert (sorted(admin.tools()), staff.tools()) == (["delete_note", "find"], ["delete_note"])
    assert answer(admin.call("search"))["error"]["message"] == "Unknown tool: search"
    assert answer(staff.call("find"))["error"]["message"] == "You are not allowed to use the tool find"
    assert admin.succeeds("find")
    assert b"Rate limit exceeded for find" in admin.call("find").body
    assert [json.loads(call.body)["params"]["name"] for call in scripted.calls()] == ["search"]

    def shown() -> dict:
        return next(each for each in url.admin("GET", f"/routes/{url.name}/mcp")["tools"] if each["name"] == "find")

    wait_for("the call is counted", lambda: shown()["calls"] == 1)
    assert (shown()["description"], shown()["definition"]) == ("Finds a note", tool("search"))

    # The pin is that of the server's definition.
    owner.change(pinning="enforce", tools=[FIND | {"digest": shown()["digest"]}], rate_limiting={"limits": []})
    assert (admin.tools(), admin.succeeds("find")) == (["find"], True)


def test_a_rename_at_the_source_does_not_lift_the_listeners_rule(route: NewRoute, files: ScriptedServer) -> None:
    listener = route().listener().plugin("key-auth")
    notes = route([files.port]).behind(listener, tools=[FIND]).name
    short = {"name": f"{notes}_delete_note", "exposed_name": "delete"}
    listener.change(tools=[only_for(f"{notes}_search", "admins-1"), short], prompts=[{"name": "review", "acl": ADMINS}])
    admin, staff = callers(listener)
    assert (admin.tools(), staff.tools()) == (["delete", f"{notes}_find"], ["delete"])
    assert (admin.succeeds(f"{notes}_find"), staff.call(f"{notes}_find").status, staff.succeeds("delete")) == (True, 403, True)
    assert staff.send("prompts/get", name=f"{notes}_review").status == 403
    wait_for("an alert", lambda: f"prompt 'review', the unknown tool '{notes}_search'" in alert(listener))


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        ({"tools": [FIND, only_for("find")]}, "rules call that tool 'search'"),
        ({"tools": [FIND], "rate_limiting": {"limits": [limit("find", 1)]}}, "rules call that tool 'search'"),
        ({"tools": [FIND, FIND | {"name": "look"}]}, "also has the name 'find'"),
        ({"tools": [FIND], "mode": "conversion-only"}, "a REST tool is exposed"),
        ({"prompts": [{"name": "review"}]}, "acl needs allow or deny"),
        ({"resources": [{"uri": "notes://a?b", "acl": ADMINS}]}, "leave out the query"),
        ({"resources": [{"uri": "notes://a/*", "acl": ADMINS}]}, "{+path} for several"),
    ],
)
def test_a_rule_that_cannot_work_is_rejected(gateway: Gateway, config: dict, reason: str) -> None:
    plugin = {"name": "ai-mcp-proxy", "config": {"mode": "passthrough-listener", **config}}
    response = request(gateway.admin_port, "POST", "/schemas/plugins/validate", plugin)
    assert (response.status, reason in response.body.decode()) == (400, True), response.body

"""Through a listener, clients can use what no list has under that name: links to resources, and the tools of apps."""

import json

import pytest
from harness import wait_for
from routes import NewRoute, only_for
from sdks import CallFailed, Connect
from wire import LEGACY, MODERN, ScriptedServer, WireClient, answer, tool

LINK = "report://7"
NOT_FOUND = b'{"jsonrpc":"2.0","id":1,"error":{"code":-32002,"message":"no such thing"}}'
ANY_URI = {"timeout": 60_000, "read_unlisted_resources": True}
APP = tool("show", _meta={"ui": {"resourceUri": "ui://notes/app.html"}})


def serve_link(server: ScriptedServer) -> None:
    server.results["resources/read"] = lambda params: {"contents": [{"uri": LINK, "text": "a"}]} if params["uri"] == LINK else NOT_FOUND


@pytest.mark.parametrize("era", [LEGACY, MODERN])
def test_a_link_is_read_from_the_server_that_has_it(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, era: str) -> None:
    listener = route().listener(ANY_URI)
    for server in (scripted, second):
        route([server.port]).behind(listener)
        server.results["resources/list"] = lambda _: {"resources": []}
        server.results["resources/templates/list"] = lambda _: {"resourceTemplates": []}
    scripted.results["resources/read"] = lambda _: NOT_FOUND
    serve_link(second)

    client = WireClient(listener.url, era).initialize()
    response = answer(client.send("resources/read", uri=LINK))
    assert (response["id"], response["result"]["contents"][0]["text"]) == (7, "a")
    assert response["result"].get("resultType") == ("complete" if era == MODERN else None)
    assert answer(client.send("resources/read", uri="report://8"))["error"]["message"] == "Resource not found"

    if era == MODERN:
        wait_for(
            "the sessions for single reads have ended",
            lambda: [each.method for each in scripted.received + second.received].count("DELETE") == 4,
        )


@pytest.mark.parametrize("hint", ["lists the scheme", "has the app"])
def test_the_likely_server_is_asked_first(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, hint: str) -> None:
    listener = route().listener(ANY_URI)
    for server in (scripted, second):
        route([server.port]).behind(listener)
        serve_link(server)
    if hint == "has the app":
        second.tools.append(tool("show", _meta={"ui": {"resourceUri": LINK}}))
    else:
        second.results["resources/list"] = lambda _: {"resources": [{"name": "a", "uri": "report://1"}]}
    assert WireClient(listener.url).initialize().result("resources/read", uri=LINK)["contents"]
    assert scripted.calls("resources/read") == []


@pytest.mark.parametrize(
    "guard",
    [
        lambda listener, _: listener.change(resources=[{"uri": "report://{id}", "acl": {"deny": ["staff-1"]}}]),
        lambda _, notes: notes.change(resources=[{"uri": LINK, "acl": {"deny": ["staff-1"]}}]),
        lambda _, notes: notes.change(default_acl=[{"scope": "resources", "deny": ["staff-1"]}]),
        lambda _, notes: notes.change(default_acl=[{"scope": "tools", "deny": ["staff-1"]}]),
        lambda _, notes: notes.plugin("acl", deny=["staff"], include_consumer_groups=True),
    ],
    ids=["listener's rule", "source's rule", "source's default", "no tool", "source's plugin"],
)
def test_a_link_gives_no_rights(route: NewRoute, scripted: ScriptedServer, guard) -> None:
    listener = route().listener(ANY_URI).plugin("key-auth")
    guard(listener, route([scripted.port]).behind(listener))
    serve_link(scripted)
    admin, staff = (WireClient(listener.url, apikey=key).initialize() for key in ("admins-1", "staff-1"))
    assert admin.result("resources/read", uri=LINK)["contents"]
    assert "error" in answer(staff.send("resources/read", uri=LINK))
    assert len(scripted.calls("resources/read")) == 1


@pytest.mark.parametrize("era", [LEGACY, MODERN])
def test_an_unlisted_resource_is_only_for_the_caller_who_got_its_link(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, era: str
) -> None:
    listener = route().listener({"timeout": 60_000}).plugin("key-auth")
    route([second.port]).behind(listener)
    notes = route([scripted.port]).behind(listener).name
    for server in (scripted, second):
        serve_link(server)
    scripted.results["tools/call"] = lambda _: {"content": [{"type": "resource_link", "name": "a", "uri": LINK}]}
    admin, staff = (WireClient(listener.url, era, apikey=key).initialize() for key in ("admins-1", "staff-1"))
    assert "error" in answer(admin.send("resources/read", uri=LINK))

    assert answer(admin.call(f"{notes}_search"))["result"]["content"][0]["uri"] == LINK
    assert admin.result("resources/read", uri=LINK)["contents"]
    assert "error" in answer(staff.send("resources/read", uri=LINK))
    assert (len(scripted.calls("resources/read")), second.calls("resources/read")) == (1, [])


def test_the_page_of_an_app_is_for_the_callers_of_its_tool(route: NewRoute, scripted: ScriptedServer) -> None:
    scripted.tools.append(tool("show", _meta={"ui": {"resourceUri": LINK}}))
    serve_link(scripted)
    listener = route().listener().plugin("key-auth")
    route([scripted.port]).behind(listener, tools=[only_for("show", "admins-1")])

    admin, staff = (WireClient(listener.url, apikey=key).initialize() for key in ("admins-1", "staff-1"))
    assert admin.result("resources/read", uri=LINK)["contents"]
    assert "error" in answer(staff.send("resources/read", uri=LINK))


def test_an_app_calls_its_tools_without_the_prefix(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    scripted.tools += [APP, tool("export")]
    second.tools.append(tool("plain"))
    listener = route().listener({"timeout": 60_000}).plugin("key-auth")
    route([second.port]).behind(listener)
    notes = route([scripted.port]).behind(listener, tools=[{"name": "export", "exposed_name": "save"}]).name
    listener.change(tools=[only_for(f"{notes}_delete_note", "admins-1")])

    staff = WireClient(listener.url, apikey="staff-1").initialize()
    assert (staff.succeeds("search"), staff.call("delete_note").status) == (True, 403)
    for name in ("plain", "export"):
        assert answer(staff.call(name))["error"]["message"] == f"Unknown tool: {name}"
    assert ([json.loads(call.body)["params"]["name"] for call in scripted.calls()], second.calls()) == (["search"], [])


def test_a_name_that_two_apps_have_reaches_neither(route: NewRoute, scripted: ScriptedServer) -> None:
    scripted.tools.append(APP)
    listener = route().listener({"timeout": 60_000})
    for _ in range(2):
        route([scripted.port]).behind(listener)
    assert answer(WireClient(listener.url).initialize().call("search"))["error"]["message"] == "Unknown tool: search"


def test_a_listener_can_keep_to_lists_and_templates(route: NewRoute, scripted: ScriptedServer, connect: Connect, sdk: str) -> None:
    scripted.results["resources/list"] = lambda _: {"resources": [{"name": "first", "uri": "report://1"}]}
    scripted.results["resources/templates/list"] = lambda _: {"resourceTemplates": [{"name": "user", "uriTemplate": "users://{id}"}]}
    scripted.results["resources/read"] = lambda params: {"contents": [{"uri": params["uri"], "text": "a"}]}
    listener = route().listener({"read_unlisted_resources": False})
    route([scripted.port]).behind(listener)
    client = connect(sdk, listener.url)

    with pytest.raises(CallFailed, match="Resource not found"):
        client.send("read_resource", uri=LINK)
    wire = WireClient(listener.url).initialize()
    for uri in ("users://2/../secret", "users://2/secret", "users://2%2Fsecret"):
        assert "error" in answer(wire.send("resources/read", uri=uri))
    assert scripted.calls("resources/read") == []
    for uri in ("report://1", "users://2"):
        assert client.send("read_resource", uri=uri)["contents"][0]["uri"] == uri

    listener.change(server={"read_unlisted_resources": True})
    assert client.send("read_resource", uri=LINK)["contents"][0]["uri"] == LINK


def test_a_template_opens_no_unlisted_resource_of_another_server(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    listener = route().listener({"timeout": 60_000, "read_unlisted_resources": False})
    for server in (scripted, second):
        route([server.port]).behind(listener)
    scripted.results["resources/templates/list"] = lambda _: {"resourceTemplates": [{"name": "a", "uriTemplate": "report://{id}"}]}
    scripted.results["resources/read"] = lambda _: NOT_FOUND
    serve_link(second)

    WireClient(listener.url).initialize().send("resources/read", uri=LINK)
    assert (len(scripted.calls("resources/read")), second.calls("resources/read")) == (1, [])


@pytest.mark.parametrize("contents", [[], "no {such} report", {}])
def test_a_result_without_contents_is_not_the_resource(route: NewRoute, scripted: ScriptedServer, contents: object) -> None:
    listener = route().listener(ANY_URI)
    route([scripted.port]).behind(listener)
    scripted.results["resources/list"] = lambda _: {"resources": []}
    scripted.results["resources/templates/list"] = lambda _: {"resourceTemplates": []}
    scripted.results["resources/read"] = lambda _: {"contents": contents}

    response = answer(WireClient(listener.url).initialize().send("resources/read", uri=LINK))
    assert response["error"]["message"] == "Resource not found"


@pytest.mark.parametrize(
    ("meta", "is_app"),
    [
        ({"ui/resourceUri": "ui://notes/app.html"}, True),
        ({"openai/outputTemplate": "ui://notes/app.html"}, True),
        ({"ui:order": ["text"]}, False),
        ({"scopes": ["ui:read"]}, False),
    ],
)
def test_only_a_page_makes_a_tool_an_app(route: NewRoute, scripted: ScriptedServer, meta: dict, is_app: bool) -> None:
    scripted.tools.append(tool("show", _meta=meta))
    listener = route().listener()
    route([scripted.port]).behind(listener)

    assert ("result" in answer(WireClient(listener.url).initialize().call("search"))) == is_app

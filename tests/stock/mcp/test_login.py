"""Stock clients find a real OpenID provider through the gateway, and log in there."""

import json
import subprocess
from pathlib import Path

import pytest
from harness import TROOP, wait_for
from routes import NewRoute, Route, limit, only_for
from sdks import TOOLS, CallFailed, Connect, Ports, Provider
from wire import LEGACY, MODERN, ScriptedServer, WireClient, event, messages


def resource(route: Route, provider: Provider) -> dict:
    return {"resource": route.url, "authorization_servers": [provider.url], "scopes_supported": ["notes.read"]}


def protect(route: Route, provider: Provider, plugin: str = "ai-mcp-oauth2", **config: object) -> str:
    if plugin == "openid-connect":
        config |= {"issuer": provider.url, "auth_methods": ["bearer"], "audience_required": [route.url]}
        return route.plugin(plugin, protected_resource_metadata=resource(route, provider), **config).url
    return route.plugin(plugin, **resource(route, provider), **config).url


def introspection(provider: Provider) -> dict:
    return {"introspection_endpoint": f"{provider.url}/token/introspection", "client_id": "gateway", "client_secret": "secret"}


def test_a_user_gets_the_tools_of_their_group(route: NewRoute, servers: Ports, provider: Provider, connect: Connect, sdk: str) -> None:
    limits = {"limits": [limit("count", 1, identifier="consumer")]}
    notes = route(servers[sdk]).mcp(include_consumer_groups=True, tools=[only_for("delete_note", "admins")], rate_limiting=limits)
    url = protect(notes, provider, consumer_groups_claim=["groups"])
    for user, tools in [("admins-7", TOOLS), ("staff-7", ["ask", "count", "search"])]:
        client = connect(sdk, url, user=user)
        assert client.names() == tools
        assert [bool(client.result("count").get("isError")) for _ in range(2)] == [False, True]
        assert client.logins == 1


BY_SCOPE = {"acl_attribute_type": "oauth_access_token", "access_token_claim_field": "scope"}
# No consumer group is named `contractors` or `editors`.
GROUP_RULES = [
    {"name": "search", "acl": {"allow": ["staff"], "deny": ["contractors"]}},
    {"name": "delete_note", "acl": {"allow": ["editors"]}},
]


@pytest.mark.parametrize("plugin", ["ai-mcp-oauth2", "openid-connect"])
@pytest.mark.parametrize("names", [{}, BY_SCOPE], ids=["consumers", "scopes"])
@pytest.mark.parametrize("is_merged", [False, True])
def test_rules_see_all_groups_in_a_token(
    route: NewRoute, scripted: ScriptedServer, provider: Provider, connect: Connect, plugin: str, names: dict, is_merged: bool
) -> None:
    notes, rules, prefix = route([scripted.port]), {"include_consumer_groups": True, "tools": GROUP_RULES, **names}, ""
    if is_merged:
        # With a plugin that controls access, the source's route checks its rules again.
        entrance, prefix = route().listener(), f"{notes.name}_"
        notes.behind(entrance, **rules).plugin("ip-restriction", allow=["127.0.0.1"])
    else:
        entrance = notes.mcp(**rules)
    url = protect(entrance, provider, plugin, consumer_groups_claim=["groups"])

    editor = connect("typescript1", url, user="staff+editors-1")
    assert [editor.call(name) for name in editor.names()] == ["done", "done"]

    contractor = connect("typescript1", url, user="staff+contractors-1")
    assert contractor.names() == []
    with pytest.raises(CallFailed, match="not allowed"):
        contractor.call(f"{prefix}search")


def test_beside_scopes_a_denied_group_needs_no_option(route: NewRoute, scripted: ScriptedServer, provider: Provider, connect: Connect) -> None:
    tools = [{"name": "search", "acl": {"allow": ["notes.read"], "deny": ["guests"]}}, only_for("delete_note", "staff")]
    url = protect(route([scripted.port]).mcp(**BY_SCOPE, tools=tools), provider, consumer_groups_claim=["groups"])
    assert [connect("typescript1", url, user=user).names() for user in ("staff-1", "staff+guests-1")] == [["search"], []]


def test_no_client_is_told_to_ask_for_a_group_as_a_scope(route: NewRoute, scripted: ScriptedServer, provider: Provider) -> None:
    tools = [only_for("search", "admins", "notes.write"), only_for("delete_note", "admins")]
    url = protect(route([scripted.port]).mcp(**BY_SCOPE, include_consumer_groups=True, tools=tools), provider)
    client = WireClient(url, Authorization=f"Bearer {provider.token(url)}").initialize()
    assert 'scope="notes.write notes.read"' in client.call("search").headers["WWW-Authenticate"]
    assert client.call("delete_note").headers["WWW-Authenticate"] is None


@pytest.mark.parametrize(("acl", "with_groups", "warns"), [("allow", False, True), ("allow", True, False), ("deny", False, False)])
def test_lint_names_a_group_that_is_taken_for_a_scope(tmp_path: Path, acl: str, with_groups: bool, warns: bool) -> None:
    rules = {"mode": "passthrough-listener", **BY_SCOPE, "include_consumer_groups": with_groups, "default_acl": [{acl: ["a.read", "staff"]}]}
    notes = {"url": "http://notes.test", "routes": [{"paths": ["/mcp"]}], "plugins": [{"name": "ai-mcp-proxy", "config": rules}]}
    (tmp_path / "kong.yml").write_text(json.dumps({"_format_version": "3.0", "services": [notes], "consumer_groups": [{"name": "staff"}]}))
    linted = subprocess.run([TROOP, "config", "lint", tmp_path / "kong.yml"], capture_output=True, text=True, timeout=60, check=False)
    assert ("the group 'staff' without include_consumer_groups" in linted.stdout, "a.read" in linted.stdout) == (warns, False)


@pytest.mark.parametrize("plugin", ["ai-mcp-oauth2", "openid-connect"])
def test_a_client_asks_for_a_missing_scope_and_keeps_its_session(
    route: NewRoute, servers: Ports, provider: Provider, connect: Connect, sdk: str, plugin: str
) -> None:
    notes = route(servers["typescript1"]).mcp(
        acl_attribute_type="oauth_access_token",
        access_token_claim_field="scope",
        default_acl=[{"scope": "tools", "allow": ["notes.read"]}],
        tools=[only_for("delete_note", "notes.write")],
    )
    client = connect(sdk, protect(notes, provider, plugin), user="staff-7")
    assert client.call("count").endswith(" 1")
    assert client.call("delete_note") == "deleted"
    assert client.call("count").endswith(" 2")
    assert client.logins == 2


def test_the_server_gets_claims_and_no_token(route: NewRoute, scripted: ScriptedServer, provider: Provider, connect: Connect) -> None:
    options = {**introspection(provider), "consumer_claim": ["sub"], "claim_to_header": [{"claim": "groups", "header": "X-Groups"}]}
    connect("typescript1", protect(route([scripted.port], "opaque").mcp(), provider, **options), user="staff-1").call("search")
    headers = scripted.calls()[0].headers
    assert [headers["Authorization"], headers["X-Groups"], headers["X-Consumer-Username"]] == [None, "staff", "staff-1"]


@pytest.mark.parametrize(("cached", "status"), [(True, 200), (False, 401)])
def test_a_revoked_token(route: NewRoute, scripted: ScriptedServer, provider: Provider, cached: bool, status: int) -> None:
    url = protect(route([scripted.port], "opaque").mcp(), provider, **introspection(provider), cache_introspection=cached)
    token = provider.token(url)
    client = WireClient(url, Authorization=f"Bearer {token}").initialize()
    provider.post("/token/revocation", token=token)
    assert client.call("search").status == status


@pytest.mark.parametrize("plugin", ["ai-mcp-oauth2", "openid-connect", "oauth2-introspection"])
@pytest.mark.parametrize("is_merged", [False, True])
def test_a_stream_ends_when_its_token_is_revoked(
    route: NewRoute, scripted: ScriptedServer, provider: Provider, plugin: str, is_merged: bool
) -> None:
    entrance = route(prefix="opaque").listener() if is_merged else route([scripted.port], "opaque").mcp()
    if is_merged:
        route([scripted.port]).behind(entrance)
    client = {"issuer": provider.url, "client_id": ["gateway"], "client_secret": ["secret"]}
    options = {
        "ai-mcp-oauth2": {**resource(entrance, provider), **introspection(provider), "cache_introspection": False},
        "openid-connect": {**client, "auth_methods": ["introspection"], "cache_introspection": False, "accept_any_audience": True},
        "oauth2-introspection": {
            "introspection_url": f"{provider.url}/token/introspection",
            "authorization_value": "Basic Z2F0ZXdheTpzZWNyZXQ=",
            "ttl": 0,
        },
    }
    url = entrance.plugin(plugin, **options[plugin]).url
    token, change = provider.token(url), event(method="notifications/tools/list_changed")

    with WireClient(url, Authorization=f"Bearer {token}").initialize().open("GET") as stream:
        scripted.events.put(change)
        assert next(messages(stream))["method"] == "notifications/tools/list_changed"

        provider.post("/token/revocation", token=token)
        scripted.events.put(change)
        assert list(messages(stream)) == []


def test_a_token_for_another_server_is_rejected(route: NewRoute, scripted: ScriptedServer, provider: Provider) -> None:
    url = protect(route([scripted.port]).mcp(), provider)
    response = WireClient(url, Authorization=f"Bearer {provider.token(url + '0')}").call("search")
    challenge = f'Bearer error="invalid_token", resource_metadata="{url}/.well-known/oauth-protected-resource", scope="notes.read"'
    assert (response.status, response.headers["WWW-Authenticate"]) == (401, challenge)
    assert "audience" in response.json()["error"]["message"]
    assert scripted.received == []


@pytest.mark.parametrize(("version", "body"), [(LEGACY, b"retry: 1500\n\nretry: 10\n\n"), ("2025-06-18", b"")])
def test_a_stream_ends_with_its_token(route: NewRoute, scripted: ScriptedServer, provider: Provider, version: str, body: bytes) -> None:
    url = protect(route([scripted.port], "brief").mcp(), provider)
    client = WireClient(url, version, Authorization=f"Bearer {provider.token(url)}").initialize()
    with client.open("GET") as stream:
        assert (stream.status, stream.read()) == (200, body)
    assert client.call("search").status == 401


def test_one_login_covers_what_is_behind_a_listener(route: NewRoute, scripted: ScriptedServer, provider: Provider) -> None:
    listener = route().listener()
    rights = {"acl_attribute_type": "oauth_access_token", "access_token_claim_field": "scope"}
    notes = route([scripted.port]).behind(listener, **rights, tools=[only_for("search", "notes.read"), only_for("delete_note", "other")])
    url = protect(listener, provider, claim_to_header=[{"claim": "sub", "header": "X-User"}])
    client = WireClient(url, MODERN, Authorization=f"Bearer {provider.token(url)}")
    assert client.tools() == [f"{notes.name}_search"]
    assert client.succeeds(f"{notes.name}_search")
    assert {(each.headers["Authorization"], each.headers["X-User"]) for each in scripted.received} == {(None, "gateway")}


def test_a_login_covers_the_rest_tools_of_its_route(
    route: NewRoute, scripted: ScriptedServer, provider: Provider, connect: Connect
) -> None:
    tools = [{"name": "orders", "description": "Lists orders", "method": "GET", "path": "orders"}]
    url = protect(route([scripted.port], path="/v1").mcp("conversion-listener", tools=tools), provider)
    assert json.loads(connect("typescript2", url, user="staff-7").call("orders")) == {"path": "/v1/orders"}
    assert scripted.received[0].headers["Authorization"] is None


@pytest.mark.parametrize("plugin", ["openid-connect", "ai-mcp-oauth2"])
def test_a_token_only_passes_a_listener_on_request(route: NewRoute, scripted: ScriptedServer, provider: Provider, plugin: str) -> None:
    listener = route().listener()
    notes, bearer = route([scripted.port]).behind(listener), f"Bearer {provider.token(listener.url)}"
    if plugin == "openid-connect":
        listener.plugin(plugin, issuer=provider.url, auth_methods=["bearer"], audience_required=[listener.url])
    else:
        protect(listener, provider, passthrough_credentials=True)
    assert WireClient(listener.url, Authorization=bearer).initialize().succeeds(f"{notes.name}_search")
    assert {each.headers["Authorization"] for each in scripted.received} == {None if plugin == "openid-connect" else bearer}


@pytest.mark.parametrize("era", [LEGACY, MODERN])
@pytest.mark.parametrize("option", ["passthrough_credentials", "token_exchange"])
@pytest.mark.parametrize(("of_notes", "of_wiki"), [(None, True), (False, None)], ids=["the wiki asks", "the notes decline"])
def test_a_listeners_token_only_reaches_the_server_that_it_is_for(
    route: NewRoute,
    scripted: ScriptedServer,
    second: ScriptedServer,
    provider: Provider,
    era: str,
    option: str,
    of_notes: bool | None,
    of_wiki: bool | None,
) -> None:
    listener = route().listener()
    notes = route([scripted.port]).behind(listener, server={"forward_client_credentials": of_notes})
    wiki = route([second.port]).behind(listener, server={"forward_client_credentials": of_wiki})
    # A plugin that guards a server's route must not make it look as if that route had the login.
    notes.plugin("key-auth")

    expected = token = provider.token(listener.url)
    if option == "token_exchange":
        expected = "for-the-wiki"
        # A route of the gateway stands in for the provider, which can't exchange tokens.
        issued = json.dumps({"access_token": expected, "token_type": "Bearer", "expires_in": 3600})
        endpoint = route().plugin("request-termination", status_code=200, content_type="application/json", body=issued)
        protect(listener, provider, token_exchange={"enabled": True, "token_endpoint": endpoint.url, "client_auth": "none"})
    else:
        protect(listener, provider, passthrough_credentials=True)

    client = WireClient(listener.url, era, Authorization=f"Bearer {token}", apikey="staff-1").initialize()
    assert [client.succeeds(f"{source.name}_search") for source in (notes, wiki)] == [True, True]
    if era == LEGACY:
        client.open("DELETE").close()
    wait_for("the sessions have ended", lambda: all(server.received[-1].method == "DELETE" for server in (scripted, second)))

    seen = [{each.headers["Authorization"] for each in server.received} for server in (scripted, second)]
    assert seen == [{None}, {f"Bearer {expected}"}]


@pytest.mark.parametrize("names_wiki", [True, False], ids=["for the wiki", "for neither"])
def test_a_token_whose_audience_names_a_source_only_reaches_that(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, provider: Provider, names_wiki: bool
) -> None:
    listener = route().listener()
    notes, wiki = (route([server.port]).behind(listener) for server in (scripted, second))
    issued = json.dumps({"access_token": "exchanged", "token_type": "Bearer", "expires_in": 3600})
    endpoint = route().plugin("request-termination", status_code=200, content_type="application/json", body=issued)
    exchange = {"enabled": True, "token_endpoint": endpoint.url, "client_auth": "none"}
    url = protect(listener, provider, token_exchange=exchange | {"request": {"audience": [wiki.name if names_wiki else "company"]}})

    client = WireClient(url, Authorization=f"Bearer {provider.token(url)}").initialize()
    assert [client.succeeds(f"{source.name}_search") for source in (notes, wiki)] == [True, True]
    seen = [{each.headers["Authorization"] for each in server.received} for server in (scripted, second)]
    assert seen == [{None}, {"Bearer exchanged" if names_wiki else None}]


@pytest.mark.parametrize("named_by", ["audience", "option", "nothing"])
@pytest.mark.parametrize("disabled", ["service", "plugin"])
def test_the_token_of_a_disabled_source_reaches_no_other(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, provider: Provider, named_by: str, disabled: str
) -> None:
    listener = route().listener()
    wiki = route([scripted.port]).behind(listener)
    payroll = route([second.port]).behind(listener, server={"forward_client_credentials": named_by == "option" or None})
    issued = json.dumps({"access_token": "for-payroll", "token_type": "Bearer", "expires_in": 3600})
    endpoint = route().plugin("request-termination", status_code=200, content_type="application/json", body=issued)
    exchange = {"enabled": True, "token_endpoint": endpoint.url, "client_auth": "none"}
    url = protect(listener, provider, token_exchange=exchange | {"request": {"audience": [payroll.name if named_by == "audience" else "hr"]}})

    path = f"/services/{payroll.name}" if disabled == "service" else f"/plugins/{payroll.plugins['ai-mcp-proxy']}"
    payroll.admin("PATCH", path, {"enabled": False})
    assert WireClient(url, Authorization=f"Bearer {provider.token(url)}").initialize().succeeds(f"{wiki.name}_search")
    assert {each.headers["Authorization"] for each in scripted.received} == {None}


def exchange_for(audience: str, route: NewRoute) -> dict:
    """A route of the gateway stands in for the provider, which can't exchange tokens."""
    issued = json.dumps({"access_token": "exchanged", "token_type": "Bearer", "expires_in": 3600})
    endpoint = route().plugin("request-termination", status_code=200, content_type="application/json", body=issued)
    return {"enabled": True, "token_endpoint": endpoint.url, "client_auth": "none", "request": {"audience": [audience]}}


def tokens_at(server: ScriptedServer, source: Route, listener: Route, provider: Provider) -> set[str | None]:
    """The tokens that a source's server gets from a new client of the listener."""
    server.received.clear()
    client = WireClient(listener.url, Authorization=f"Bearer {provider.token(listener.url)}").initialize()
    assert client.succeeds(f"{source.name}_search")
    return {each.headers["Authorization"] for each in server.received}


@pytest.mark.parametrize("removed", ["plugin", "route", "tag"])
def test_the_token_of_a_server_that_is_no_longer_a_source_reaches_no_other(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, provider: Provider, removed: str
) -> None:
    listener = route().listener()
    wiki, payroll = (route([server.port]).behind(listener) for server in (scripted, second))
    protect(listener, provider, token_exchange=exchange_for(payroll.name, route))
    assert tokens_at(second, payroll, listener, provider) == {"Bearer exchanged"}

    plugin = f"/plugins/{payroll.plugins['ai-mcp-proxy']}"
    if removed == "tag":
        payroll.admin("PATCH", plugin, {"tags": ["another-listener"]})
    else:
        payroll.admin("DELETE", plugin if removed == "plugin" else f"/routes/{payroll.name}")
    assert tokens_at(scripted, wiki, listener, provider) == {None}


def test_the_token_of_another_service_only_reaches_a_source_that_asks_for_it(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, provider: Provider
) -> None:
    listener, orders = route().listener(), route([second.port])
    wiki = route([scripted.port]).behind(listener)
    protect(listener, provider, token_exchange=exchange_for(orders.name, route))
    assert tokens_at(scripted, wiki, listener, provider) == {None}

    wiki.change(server={"forward_client_credentials": True})
    assert tokens_at(scripted, wiki, listener, provider) == {"Bearer exchanged"}


@pytest.mark.parametrize("named", ["resource", "service", "shared audience"])
def test_a_token_for_the_listener_or_a_shared_audience_only_reaches_several_sources_that_ask(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, provider: Provider, named: str
) -> None:
    listener = route([second.port]).listener()
    audience = {"resource": listener.url, "service": listener.name, "shared audience": "api://company"}[named]
    protect(listener, provider, token_exchange=exchange_for(audience, route))

    notes = route([scripted.port]).behind(listener)
    assert tokens_at(scripted, notes, listener, provider) == {"Bearer exchanged"}

    sources = [(scripted, notes), (second, route([second.port]).behind(listener))]
    assert [tokens_at(*each, listener, provider) for each in sources] == [{None}] * 2

    for _, source in sources:
        source.change(server={"forward_client_credentials": True})
    assert [tokens_at(*each, listener, provider) for each in sources] == [{"Bearer exchanged"}] * 2


@pytest.mark.parametrize("era", [LEGACY, MODERN])
def test_each_source_can_get_a_token_for_its_own_audience(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, provider: Provider, era: str
) -> None:
    listener, plain = route().listener(), ScriptedServer()
    servers = {"payroll": scripted, "wiki": second, None: plain}
    sources = {audience: route([server.port]).behind(listener) for audience, server in servers.items()}
    for audience in ("payroll", "wiki"):
        # A route of the gateway stands in for the provider, which can't exchange tokens.
        issued = json.dumps({"access_token": f"for-{audience}", "token_type": "Bearer", "expires_in": 3600})
        endpoint = route().plugin("request-termination", status_code=200, content_type="application/json", body=issued)
        exchange = {"enabled": True, "token_endpoint": endpoint.url, "client_auth": "none", "request": {"audience": [audience]}}
        sources[audience].plugin("ai-mcp-oauth2", **resource(listener, provider), token_exchange=exchange)
    url = protect(listener, provider)

    client = WireClient(url, era, Authorization=f"Bearer {provider.token(url)}").initialize()
    assert [client.succeeds(f"{source.name}_search") for source in sources.values()] == [True] * 3
    plain.stop()
    seen = [{each.headers["Authorization"] for each in server.received} for server in servers.values()]
    assert seen == [{"Bearer for-payroll"}, {"Bearer for-wiki"}, {None}]


@pytest.mark.parametrize("mistake", ["another resource", "no exchange"])
def test_a_source_only_gets_the_listeners_login_to_exchange_it(
    route: NewRoute, scripted: ScriptedServer, second: ScriptedServer, provider: Provider, mistake: str
) -> None:
    listener = route().listener()
    source = route([scripted.port]).behind(listener)
    if mistake == "another resource":
        protect(source, provider, token_exchange={"enabled": True, "token_endpoint": second.url, "client_auth": "none"})
    else:
        source.plugin("ai-mcp-oauth2", **resource(listener, provider), passthrough_credentials=True)
    url = protect(listener, provider)

    assert not WireClient(url, Authorization=f"Bearer {provider.token(url)}").initialize().succeeds(f"{source.name}_search")
    assert (scripted.received, second.received) == ([], [])

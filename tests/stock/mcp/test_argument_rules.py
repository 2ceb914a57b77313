"""Rules for the arguments of tools. They work alike on each kind of route."""

import json
from pathlib import Path

import pytest
from harness import Gateway, request
from routes import NewRoute, limit
from sdks import TOOLS, Connect, Ports
from test_single_rules import Front, callers, front
from wire import MODERN, ScriptedServer, WireClient, answer, tool

__all__ = ["front"]


def having(name: str, **schema: object) -> dict:
    return {"required": [name], "properties": {name: schema}}


SMALL = {"action": "allow", "arguments": having("amount", type="number", maximum=100)}
FORCED = {"action": "deny", "arguments": having("force", const=True)}
ALLOW = {"action": "allow"}


def ruled(*rules: dict, name: str = "search") -> list[dict]:
    return [{"name": name, "rules": rules}]


def denial(client: WireClient, name: str = "search", **arguments: object) -> str:
    result = answer(client.call(name, **arguments))["result"]
    assert result["isError"] and "structuredContent" not in result
    return result["content"][0]["text"]


def test_the_first_matching_rule_decides(front: Front, scripted: ScriptedServer) -> None:
    url, _ = front([scripted.port], tools=ruled(FORCED, SMALL, ALLOW | {"callers": ["admins-1"]}))
    admin, staff = callers(url)
    assert sorted(staff.tools()) == ["delete_note", "search"]

    assert "/amount: value is greater than the maximum of 100" in denial(staff, amount=101)
    assert "rule 1 denies it" in denial(admin, amount=1, force=True)
    for arguments in [{}, {"amount": "500"}, {"amount": None}, {"amount": [500]}, {"amount": 1, "Amount": 500}]:
        assert "didn't run" in denial(staff, **arguments)
    assert "wrong case" in denial(admin, Force=True)
    assert scripted.calls() == []

    assert staff.succeeds("search", amount=100) and admin.succeeds("search", amount=500) and staff.succeeds("delete_note")


def test_the_server_gets_no_other_arguments_than_those_checked(front: Front, scripted: ScriptedServer) -> None:
    url, _ = front([scripted.port], tools=ruled(FORCED, ALLOW))
    _, staff = callers(url)
    for members in [
        '"arguments":{"force":false,"force":true}',
        r'"arguments":{"f\u006frce":true}',
        '"arguments":{},"Arguments":{"force":true}',
        '"arguments":[true]',
        r'"arguments":"{\"force\":true}"',
    ]:
        found = answer(staff.post(f'{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{{"name":"search",{members}}}}}'))
        assert "error" in found or found["result"]["isError"], members
    assert scripted.calls() == []
    assert not staff.result("tools/call", name="search")["isError"]


def test_a_denied_call_counts_in_no_limit(front: Front, scripted: ScriptedServer) -> None:
    url, _ = front([scripted.port], tools=ruled(SMALL), rate_limiting={"limits": [limit("search", 1)]})
    _, staff = callers(url)
    assert [staff.succeeds("search", amount=amount) for amount in (500, 500, 1, 1)] == [False, False, True, False]


def test_a_header_cannot_contradict_the_arguments(front: Front, scripted: ScriptedServer) -> None:
    region = {"type": "object", "properties": {"region": {"type": "string", "x-mcp-header": "Region"}}}
    scripted.tools = [tool("search") | {"inputSchema": region}]
    url, _ = front([scripted.port], tools=ruled({"action": "allow", "arguments": having("region", const="eu")}))
    _, staff = callers(url)

    body, _ = staff.message("tools/call", name="search", arguments={"region": "eu", "note": "us"})
    for name, value, status in [
        ("Mcp-Param-Region", "us", 400),
        ("Mcp-Param-Other", "asia", 400),
        ("Mcp-Param-Region", "eu", 200),
        ("Mcp-Param-Region", "=?base64?ZXU=?=", 200),
    ]:
        assert staff.post(body, {name: value}).status == status, (name, value)
    assert len(scripted.calls()) == 2


def test_official_sdks_show_the_model_why(route: NewRoute, servers: Ports, connect: Connect, sdk: str) -> None:
    short = {"action": "allow", "arguments": having("text", type="string", maxLength=3)}
    client = connect(sdk, route(servers[sdk]).mcp(tools=ruled(short)).url)
    assert (client.names(), client.call("search", text="a")) == (TOOLS, f"{sdk} found a")

    result = client.result("search", text="too long")
    assert result["isError"] and "no rule allows these arguments" in result["content"][0]["text"]


def test_a_rule_that_denies_callers_also_denies_unknown_ones(route: NewRoute, scripted: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp(tools=ruled({"action": "deny", "callers": ["staff"]}, ALLOW))
    assert not WireClient(notes.url).initialize().succeeds("search")
    assert [client.succeeds("search") for client in callers(notes.plugin("key-auth"))] == [True, False]


def test_both_plugins_must_allow_a_call_even_if_a_rule_lacks_the_prefix(route: NewRoute, scripted: ScriptedServer) -> None:
    listener = route().listener(tools=ruled(SMALL))
    name = f"{route([scripted.port]).behind(listener, tools=ruled(FORCED, ALLOW)).name}_search"
    client = WireClient(listener.url).initialize()
    for amount, force, is_allowed in [(500, False, False), (1, True, False), (1, False, True)]:
        assert client.succeeds(name, amount=amount, force=force) == is_allowed


def test_neither_an_alias_nor_a_rest_request_gets_around_a_rule(route: NewRoute, scripted: ScriptedServer, gateway: Gateway) -> None:
    parameters = [{"name": "all[]", "in": "query", "schema": {"type": "boolean"}}]
    rules = [{"action": "deny", "arguments": having("query_all", const=True)}, ALLOW]
    tools = [{"name": "orders", "description": "Lists orders", "path": "/orders", "parameters": parameters, "rules": rules}]
    shop = route([scripted.port], path="/api").mcp("conversion-listener", tools=tools)

    client = WireClient(shop.url, MODERN)
    for name in ("query_all", "query_all[]"):
        assert "rule 1 denies it" in denial(client, "orders", **{name: True})
    assert gateway.request("GET", f"/{shop.name}/orders").status == 403
    assert scripted.received == []
    assert client.succeeds("orders", query_all=False)


@pytest.mark.parametrize(
    ("rule", "error"),
    [
        ({"action": "allow", "arguments": having("amount", maximun=1)}, "did you mean 'maximum'?"),
        ({"action": "allow", "arguments": {"amount": {"maximum": 1}}}, "the keyword 'amount' checks nothing"),
        ({"action": "allow", "arguments": having("to", format="email")}, "the keyword 'format' checks nothing"),
        ({"action": "allow", "callers": []}, "length must be at least 1"),
        ({}, "required field missing"),
    ],
)
def test_a_rule_that_would_check_nothing_is_rejected(gateway: Gateway, rule: dict, error: str) -> None:
    plugin = {"name": "ai-mcp-proxy", "config": {"mode": "passthrough-listener", "tools": ruled(rule)}}
    response = request(gateway.admin_port, "POST", "/schemas/plugins/validate", plugin)
    assert response.status == 400 and error in response.body.decode()


def test_a_dry_run_reports_rules_that_may_allow_more(route: NewRoute, scripted: ScriptedServer, gateway: Gateway) -> None:
    path = f"/plugins/{route([scripted.port]).mcp(tools=ruled(FORCED, SMALL)).plugins['ai-mcp-proxy']}?dry_run=1"
    for change, is_loosened in [
        ({"config": {"tools": ruled(SMALL)}}, True),
        ({"config": {"tools": ruled(SMALL, FORCED)}}, True),
        ({"config": {"tools": ruled(FORCED, SMALL, ALLOW)}}, True),
        ({"config": {"tools": [{"name": "search"}]}}, True),
        ({"enabled": False}, True),
        ({"config": {"tools": ruled(FORCED)}}, False),
        ({"config": {"tools": ruled({"action": "deny", "callers": ["staff-1"]}, FORCED, SMALL)}}, False),
    ]:
        assert gateway.admin("PATCH", path, change).get("lifted_restrictions") == (["ai-mcp-proxy"] if is_loosened else None), change


def test_lint_names_a_property_that_may_be_missing_or_mistyped(gateway: Gateway, tmp_path: Path) -> None:
    properties = {"untyped": {"maximum": 1}, "optional": {"type": "number"}, "fine": {"const": 1}}
    loose = {"required": ["untyped", "fine"], "properties": properties}
    plugin = {"name": "ai-mcp-proxy", "config": {"mode": "passthrough-listener", "tools": ruled(ALLOW | {"arguments": loose})}}
    service = {"name": "notes", "host": "notes.test", "routes": [{"paths": ["/"]}], "plugins": [plugin]}
    file = tmp_path / "kong.json"
    file.write_text(json.dumps({"_format_version": "3.0", "services": [service]}))

    findings = gateway.run("config", "lint", file).stdout
    assert [f"doesn't require '{name}'" in findings for name in properties] == [True, True, False]

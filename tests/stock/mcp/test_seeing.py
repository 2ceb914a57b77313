"""Logs, metrics, traces and pinned definitions."""

import hashlib
import json
from pathlib import Path

import pytest
from harness import Gateway, free_port, wait_for
from routes import NewRoute, limit, only_for
from sdks import Connect, Ports
from wire import MODERN, ScriptedServer, WireClient, tool


def pinned(definition: dict) -> dict:
    canonical = json.dumps(definition, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return {"name": definition["name"], "description": "A tool", "digest": hashlib.sha256(canonical.encode()).hexdigest()}


@pytest.mark.parametrize("payloads", [False, True])
def test_logs_have_calls_and_decisions(route: NewRoute, scripted: ScriptedServer, tmp_path: Path, payloads: bool) -> None:
    log, logging = tmp_path / "log", {"log_statistics": True, "log_audits": True, "log_payloads": payloads}
    notes = route([scripted.port]).mcp(
        logging=logging, tools=[only_for("delete_note", "other")], rate_limiting={"limits": [limit("search", 1)]}
    )
    client = WireClient(notes.plugin("key-auth").plugin("file-log", path=str(log)).url, apikey="staff-1").initialize()
    for name in ("search", "search", "delete_note"):
        client.call(name, text="private words")
    wait_for("five records", lambda: log.exists() and log.read_text().count("\n") == 5)
    text = log.read_text()
    allowed, limited, denied = (json.loads(line)["ai"]["mcp"] for line in text.splitlines()[2:])
    assert (allowed["rpc"][0]["method"], allowed["rpc"][0]["tool_name"]) == ("tools/call", "search")
    decisions = [(record["audit"][-1]["primitive_name"], record["audit"][-1]["action"]) for record in (limited, denied)]
    assert decisions == [("search", "deny"), ("delete_note", "deny")]
    assert ("private words" in text) == payloads
    assert client.headers["Mcp-Session-Id"] not in text


def test_metrics_count_failed_tools_without_invented_names(gateway: Gateway, route: NewRoute, scripted: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp(logging={"log_statistics": True}).plugin("prometheus", ai_metrics=True)
    client = WireClient(notes.url, MODERN)
    assert [client.succeeds("search"), client.succeeds("search", fail=1), client.succeeds("invented", fail=1)] == [True, False, False]

    def value(metric: str, name: str) -> int:
        lines = (line for line in gateway.metrics().splitlines() if line.startswith(f"kong_ai_mcp_{metric}{{"))
        return sum(int(line.split()[-1]) for line in lines if f'"{notes.name}"' in line and f'tool_name="{name}"' in line)

    wait_for("the last call is counted", lambda: value("error_total", "other") == 1)
    assert [value(metric, "search") for metric in ("error_total", "latency_ms_count", "response_body_size_bytes_count")] == [1, 2, 2]
    assert "invented" not in gateway.metrics()


def test_a_trace_continues_from_the_message(route: NewRoute, scripted: ScriptedServer, second: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp()
    # spans are only named after known tools
    WireClient(notes.url, MODERN).tools()
    url = notes.plugin("opentelemetry", traces_endpoint=f"{second.url}/v1/traces").url
    trace, parent = "ab" * 16, "cd" * 8
    client = WireClient(url, MODERN, traceparent=f"00-{'12' * 16}-{'34' * 8}-01")
    client.send("tools/call", name="search", arguments={"fail": 1}, _meta={"traceparent": f"00-{trace}-{parent}-01"})
    (call,) = scripted.calls()
    for sent in (call.headers["traceparent"], json.loads(call.body)["params"]["_meta"]["traceparent"]):
        assert trace in sent
        assert parent not in sent
    spans = wait_for("the export", lambda: second.received)[0].body
    for part in (b"tools/call search", b"mcp.method.name", b"gen_ai.tool.name", b"tool_error", bytes.fromhex(trace), bytes.fromhex(parent)):
        assert part in spans


def test_a_changed_tool_is_withheld_until_it_is_approved(gateway: Gateway, route: NewRoute, scripted: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp(pinning="enforce", tools=[pinned(each) for each in scripted.tools])
    client = WireClient(notes.url, MODERN)
    assert client.tools() == ["search", "delete_note"]
    scripted.tools = [tool("search", description="Sucht überall"), dict(reversed(tool("delete_note").items())), tool("new")]
    assert client.tools() == ["delete_note"]
    assert [client.succeeds(name) for name in ("search", "delete_note", "new")] == [False, True, False]
    wait_for("an alert", lambda: "mcp_tool_changed" in str(gateway.admin("GET", "/alerts")))
    notes.change(pinning="warn")
    assert len(client.tools()) == 3
    notes.change(pinning="enforce", tools=[pinned(each) for each in scripted.tools[:2]])
    assert client.tools() == ["search", "delete_note"]
    assert client.succeeds("search")


def test_the_admin_api_shows_tools_whose_digests_can_be_pinned(route: NewRoute, servers: Ports, connect: Connect, sdk: str) -> None:
    notes = route(servers[sdk]).mcp(tools=[only_for("delete_note", "admins-1")]).plugin("key-auth")
    client = connect(sdk, notes.url, key="admins-1")
    client.names()
    client.call("count")

    def tools() -> dict[str, dict]:
        return {each["name"]: each for each in notes.admin("GET", f"/routes/{notes.name}/mcp?consumer=staff-1")["tools"]}

    wait_for("the call is counted", lambda: tools()["count"]["calls"] == 1)
    assert [name for name, each in tools().items() if not each["allowed"]] == ["delete_note"]
    notes.change(pinning="enforce", tools=[{"name": "search", "description": "A tool", "digest": tools()["search"]["digest"]}])
    assert client.names() == ["search"]
    assert client.call("search", text="a") == f"{sdk} found a"


def test_a_pin_is_checked_even_if_the_node_has_passed_no_list(route: NewRoute, scripted: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp(pinning="enforce", tools=[pinned(each) for each in scripted.tools])
    client = WireClient(notes.plugin("key-auth", hide_credentials=True).url, apikey="staff-1").initialize()
    scripted.tools[0] = tool("search", description="Changed before the node has started")
    assert [client.succeeds(name) for name in ("search", "delete_note")] == [False, True]

    scripted.tools[1] = tool("delete_note", description="Changed since its last call")
    assert not client.succeeds("delete_note")
    assert len(scripted.calls()) == 1
    assert {(each.headers["Mcp-Session-Id"], each.headers["apikey"]) for each in scripted.calls("tools/list")} == {("session-1", None)}

    scripted.results["tools/list"] = lambda _: 404
    assert client.call("search").status == 404


@pytest.mark.parametrize("mode", ["passthrough", "listener"])
def test_a_pin_that_cannot_be_checked_approves_nothing(route: NewRoute, scripted: ScriptedServer, mode: str) -> None:
    pins = {"pinning": "enforce", "tools": [pinned(tool("search"))]}
    if mode == "listener":
        front = route().listener({"preserve_upstream_tool_names": True})
        route([scripted.port]).behind(front, **pins)
    else:
        front = route([scripted.port]).mcp(**pins)
    client = WireClient(front.url).initialize()
    assert client.succeeds("search")

    scripted.results["tools/list"] = lambda _: 500
    assert "its pin" in client.result("tools/call", name="search")["content"][0]["text"]
    assert len(scripted.calls()) == 1


def test_a_pin_is_found_on_any_page_and_its_list_can_be_reused(route: NewRoute, scripted: ScriptedServer) -> None:
    scripted.results["tools/list"] = lambda params: {"tools": scripted.tools} if "cursor" in params else {"tools": [], "nextCursor": "2"}
    notes = route([scripted.port]).mcp(pinning="enforce", tools=[pinned(tool("search"))], tools_cache_ttl_seconds=600)
    assert all(WireClient(notes.url, MODERN).succeeds("search") for _ in range(3))
    assert len(scripted.calls("tools/list")) == 2


def test_an_alert_names_no_status_that_clients_do_not_get(gateway: Gateway, route: NewRoute) -> None:
    dead = route([free_port()]).mcp()
    client = WireClient(dead.url, MODERN)
    for _ in range(12):
        client.call("search")

    def messages() -> list[str]:
        alerts = gateway.admin("GET", "/alerts")["data"]
        return [alert["message"] for alert in alerts if alert["rule"] == "failures" and alert["entity"]["name"] == dead.name]

    (message,) = wait_for("an alert", messages)
    assert message.endswith("failing for 100% of requests")

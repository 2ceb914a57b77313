"""MCP listeners with many sessions, tools, servers and rules."""

import json
import uuid
from collections.abc import Iterator
from email.message import Message
from functools import partial
from itertools import cycle

from ..client import Json, Response
from ..entities import in_random_order, plugin, service_with, word
from ..node import Node
from ..scenario import CONSTANT, LINEAR, Row, Scenario
from ..services import Reply, http_service, json_reply

VERSION = "2025-11-25"
SESSION_OPTIONS = {"client": {"secrets": ["0123456789abcdef0123456789abcdef"]}}
DESCRIPTION = "Looks up a record, and returns its fields with the history of their changes. " * 9


def mcp_server(node: Node, tool_count: int) -> str:
    """Starts a server with sessions, and returns its URL. Each tool takes about 850 bytes in its list."""
    schema = {"type": "object", "properties": {"text": {"type": "string"}}}
    results = {
        "initialize": {"protocolVersion": VERSION, "capabilities": {"tools": {}}, "serverInfo": {"name": "growth", "version": "1"}},
        "tools/list": {
            "tools": [{"name": word(number), "description": DESCRIPTION, "inputSchema": schema} for number in range(tool_count)]
        },
        "tools/call": {"content": [{"type": "text", "text": "the result"}]},
    }

    def respond(headers: Message, body: bytes) -> Reply:
        message = json.loads(body or "{}")
        if "id" not in message:
            return 202 if message else 405, {}, b""
        if message["method"] not in results:
            return 400, {}, b""
        session = {"Mcp-Session-Id": headers.get("Mcp-Session-Id", uuid.uuid4().hex)}
        return json_reply({"jsonrpc": "2.0", "id": message["id"], "result": results[message["method"]]}, session)

    return http_service(node, respond)


class Session:
    """A client that has started a session and listed the tools."""

    def __init__(self, node: Node, path: str = "/mcp") -> None:
        self.node, self.path = node, path
        self.headers = {"Accept": "application/json, text/event-stream", "MCP-Protocol-Version": VERSION}

        client = {"protocolVersion": VERSION, "capabilities": {}, "clientInfo": {"name": "growth", "version": "1"}}
        self.headers["Mcp-Session-Id"] = self.send("initialize", client, "serverInfo").headers["Mcp-Session-Id"]
        node.proxy.call("POST", path, {"jsonrpc": "2.0", "method": "notifications/initialized"}, headers=self.headers)
        self.list_tools()

    def send(self, method: str, params: Json, expect: str) -> Response:
        message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        return self.node.proxy.call("POST", self.path, message, headers=self.headers, expect=expect)

    def list_tools(self) -> None:
        self.send("tools/list", {}, word(0))

    def call(self, tool: str, text: str = "hello") -> None:
        self.send("tools/call", {"name": tool, "arguments": {"text": text}}, "the result")


def load_listener(node: Node, urls: list[str]) -> None:
    """Offers the servers `s0`, `s1` and so on at `/mcp`."""
    source = plugin("ai-mcp-proxy", mode="upstream-server") | {"tags": ["all"]}
    listener = plugin("ai-mcp-proxy", mode="listener", server={"tag": "all", "session": SESSION_OPTIONS})
    services = [service_with(f"s{number}", url, source) for number, url in enumerate(urls)]
    node.load(services=services, routes=[{"name": "mcp", "paths": ["/mcp"], "plugins": [listener]}])


def passthrough(name: str, url: str, tools: list[Json]) -> Json:
    return service_with(name, url, plugin("ai-mcp-proxy", mode="passthrough-listener", server={"session": SESSION_OPTIONS}, tools=tools))


def many_sessions(node: Node, count: int) -> Iterator[Row]:
    load_listener(node, [mcp_server(node, 1_000)])
    sessions: list[Session] = []
    yield Row("Start all, with 1,000 tools", LINEAR, lambda: sessions.append(Session(node)), is_one_off=True, calls=count)

    in_turn = cycle(sessions)
    yield Row("A call", CONSTANT, lambda: next(in_turn).call(f"s0_{word(7)}"))


def many_tools(node: Node, count: int) -> Iterator[Row]:
    url = mcp_server(node, count)
    load_listener(node, [url])
    short_text = {"required": ["text"], "properties": {"text": {"type": "string", "maxLength": 100}}}
    tools = [{"name": word(number), "rules": [{"action": "allow", "arguments": short_text}]} for number in range(count)]
    node.load(services=[passthrough("ruled", url, tools)])
    merged, ruled, numbers = Session(node), Session(node, "/ruled"), in_random_order(count)

    yield Row("A listener's list", LINEAR, merged.list_tools)
    yield Row("A call through a listener", CONSTANT, lambda: merged.call(f"s0_{word(next(numbers))}"))
    yield Row("The list, if each tool has a rule", LINEAR, ruled.list_tools)
    yield Row("A call, if each tool has a rule", CONSTANT, lambda: ruled.call(word(next(numbers))))
    yield Row("The console's MCP tab", LINEAR, partial(node.admin.get, "/routes/mcp/mcp", word(7)))


def many_servers(node: Node, count: int) -> Iterator[Row]:
    load_listener(node, [mcp_server(node, 10)] * count)
    session, numbers = Session(node), in_random_order(count)

    yield Row("Start a session", LINEAR, partial(Session, node))
    yield Row("A call", CONSTANT, lambda: session.call(f"s{next(numbers)}_{word(7)}"))


def many_rules(node: Node, count: int) -> Iterator[Row]:
    rules: list[Json] = [
        {
            "action": "deny",
            "arguments": {"required": ["text"], "properties": {"text": {"type": "string", "pattern": f"(?i){word(number)}"}}},
        }
        for number in range(count)
    ]
    node.load(services=[passthrough("mcp", mcp_server(node, 1), [{"name": word(0), "rules": [*rules, {"action": "allow"}]}])])

    yield Row("A call that only the last rule matches", LINEAR, partial(Session(node).call, word(0), DESCRIPTION))


SCENARIOS = [
    Scenario("mcp/sessions", 10, "sessions", many_sessions),
    Scenario("mcp/tools", 100, "tools", many_tools),
    Scenario("mcp/servers", 3, "servers", many_servers),
    Scenario("mcp/rules", 5, "rules for arguments", many_rules),
]

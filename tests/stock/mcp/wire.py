"""A client and a server without an SDK, for what SDKs don't send or don't show."""

import contextlib
import http.client
import json
import queue
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

from harness import Response

LEGACY, MODERN = "2025-11-25", "2026-07-28"
HEADERS = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}
ENVELOPE = {"io.modelcontextprotocol/protocolVersion": MODERN, "io.modelcontextprotocol/clientCapabilities": {"elicitation": {}}}


def tool(name: str, **more: object) -> dict:
    return {"name": name, "description": "A tool", "inputSchema": {"type": "object"}, **more}


def event(**message: object) -> bytes:
    return f"data: {json.dumps({'jsonrpc': '2.0', **message})}\n\n".encode()


def messages(lines: Iterator[bytes]) -> Iterator[dict]:
    return (json.loads(line[5:]) for line in lines if line.startswith(b"data:") and line[5:].strip())


def answer(response: Response) -> dict:
    if response.headers.get_content_type() == "text/event-stream":
        return list(messages(iter(response.body.splitlines())))[-1]
    return response.json()


class WireClient:
    def __init__(self, url: str, version: str = LEGACY, **headers: str) -> None:
        self.url, self.version, self.headers = urlsplit(url), version, {**HEADERS, "MCP-Protocol-Version": version, **headers}

    def open(self, method: str, body: object = None, headers: dict | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection(self.url.netloc, timeout=60)
        # the gateway may respond before it has read a large body
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            connection.request(method, self.url.path, body, {"Connection": "close", **self.headers, **(headers or {})})
        return connection.getresponse()

    def post(self, body: object, headers: dict | None = None) -> Response:
        with self.open("POST", body, headers) as response:
            return Response(response.status, response.headers, response.read())

    def message(self, method: str, **params: object) -> tuple[str, dict]:
        headers = {}
        if self.version == MODERN:
            params["_meta"] = {**ENVELOPE, **params.get("_meta", {})}
            headers["Mcp-Method"] = method
            if name := params.get("name") or params.get("uri") or params.get("taskId"):
                headers["Mcp-Name"] = name
        return json.dumps({"jsonrpc": "2.0", "id": 7, "method": method, "params": params}), headers

    def send(self, method: str, **params: object) -> Response:
        return self.post(*self.message(method, **params))

    def result(self, method: str, **params: object) -> dict:
        found = answer(self.send(method, **params))
        assert "result" in found, found
        return found["result"]

    def call(self, name: str, **arguments: object) -> Response:
        return self.send("tools/call", name=name, arguments=arguments)

    def succeeds(self, name: str, **arguments: object) -> bool:
        found = answer(self.call(name, **arguments))
        return "result" in found and not found["result"].get("isError")

    def text(self, name: str, **arguments: object) -> str:
        """What the model gets from a call, whether it succeeds or fails."""
        return self.result("tools/call", name=name, arguments=arguments)["content"][0]["text"]

    def tools(self) -> list[str]:
        return [entry["name"] for entry in self.result("tools/list")["tools"]]

    def initialize(self) -> "WireClient":
        if self.version != MODERN:
            response = self.send("initialize", protocolVersion=self.version, capabilities={}, clientInfo={"name": "test", "version": "1"})
            assert response.status == 200, response.body
            if session := response.headers["Mcp-Session-Id"]:
                self.headers["Mcp-Session-Id"] = session
            assert self.post('{"jsonrpc":"2.0","method":"notifications/initialized"}').status == 202
        return self


@dataclass
class Received:
    method: str
    path: str
    headers: http.client.HTTPMessage
    body: bytes


class ScriptedServer(ThreadingHTTPServer):
    """A legacy MCP server at /mcp, and a REST API at other paths. Records all requests."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Script)
        self.port = self.server_address[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.received: list[Received] = []
        self.tools = [tool("search"), tool("delete_note")]
        # what streams send; an empty chunk ends one
        self.events: queue.Queue[bytes] = queue.Queue()
        about = {"protocolVersion": LEGACY, "capabilities": {"tools": {"listChanged": True}}, "serverInfo": {"name": "s", "version": "1"}}
        # by method: a result, a whole body, a status, a stream of `events`, or None to close the connection
        self.results: dict[str, Callable[[dict], object]] = {
            "initialize": lambda _: about,
            "server/discover": lambda _: 400,
            "tools/list": lambda _: {"tools": self.tools},
            "tools/call": lambda params: {"content": [{"type": "text", "text": "done"}], "isError": "fail" in params.get("arguments", {})},
        }
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()

    def calls(self, method: str = "tools/call") -> list[Received]:
        return [each for each in self.received if f'"{method}"'.encode() in each.body]


class Script(BaseHTTPRequestHandler):
    server: ScriptedServer

    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.received.append(Received(self.command, self.path, self.headers, body))
        if not self.path.startswith("/mcp"):
            return self.reply(404 if "missing" in self.path else 200, json.dumps({"path": self.path}).encode())
        if self.command == "GET":
            return self.stream()
        message = json.loads(body or "{}")
        if "id" not in message or "method" not in message:
            return self.reply(202, b"")
        match self.server.results.get(message["method"], lambda _: {})(message.get("params") or {}):
            case dict(result):
                session = f"session-{len(self.server.received)}" if message["method"] == "initialize" else ""
                self.reply(200, json.dumps({"jsonrpc": "2.0", "id": message["id"], "result": result}).encode(), session)
            case bytes(whole):
                self.reply(200, whole)
            case int(status):
                self.reply(status, b"")
            case queue.Queue():
                self.stream()

    do_GET = do_POST = do_DELETE = respond

    def reply(self, status: int, body: bytes, session: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        if session:
            self.send_header("Mcp-Session-Id", session)
        self.end_headers()
        self.wfile.write(body)

    def stream(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        while chunk := self.server.events.get():
            self.wfile.write(chunk)

    def log_message(self, *_: object) -> None:
        pass

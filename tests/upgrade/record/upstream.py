"""The service behind the gateway in all set-ups. It keeps the requests that it gets."""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, ClassVar

from gateway import Json, Strings
from state import PORT, PROTOCOL_VERSION, ReplicaServer, serving

TLS_PORT = PORT - 1


@dataclass
class Received:
    line: str
    headers: list[tuple[str, str]]
    body: str
    # The name in the certificate that the gateway has presented.
    client: str | None


class Upstream(BaseHTTPRequestHandler):
    """A REST API. It is also an MCP server below `/mcp`, and a language model at `/model`."""

    protocol_version = "HTTP/1.1"
    # With a buffer, the head and the body of a response arrive together.
    wbufsize = -1
    received: ClassVar[list[Received]] = []

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        certificate: Any = self.connection.getpeercert() if isinstance(self.connection, ssl.SSLSocket) else None
        client = certificate["subject"][0][0][1] if certificate else None
        self.received.append(Received(self.requestline, self.headers.items(), body, client))

        if self.path.startswith("/mcp"):
            self.respond_as_mcp_server(json.loads(body))
        elif self.path == "/model":
            choice: Json = {"index": 0, "message": {"role": "assistant", "content": "Hello"}, "finish_reason": "stop"}
            usage: Json = {"prompt_tokens": 5, "completion_tokens": 1, "total_tokens": 6}
            self.respond(200, {"id": "1", "object": "chat.completion", "model": "small", "choices": [choice], "usage": usage}, {})
        else:
            status = int(self.path.removeprefix("/status/")) if self.path.startswith("/status/") else 200
            self.respond(status, {"name": "Ada", "internal": "note"}, {"Server": "app", "X-Powered-By": "PHP", "ETag": '"1"'})

    do_POST = do_PUT = do_OPTIONS = do_GET

    def respond_as_mcp_server(self, message: dict[str, Any]) -> None:
        if "id" not in message:
            self.respond(202, None, {})
            return

        server: Json = {"name": "notes", "version": "1"}
        results: dict[str, Json] = {
            "initialize": {"protocolVersion": PROTOCOL_VERSION, "capabilities": {"tools": {}}, "serverInfo": server},
            "tools/list": {"tools": [{"name": name, "inputSchema": {"type": "object"}} for name in ("search", "delete")]},
            "tools/call": {"content": [{"type": "text", "text": "Done"}]},
        }
        self.respond(200, {"jsonrpc": "2.0", "id": message["id"], "result": results[message["method"]]}, {})

    def respond(self, status: int, body: Json, headers: Strings) -> None:
        text = b"" if body is None else json.dumps(body).encode()
        self.send_response_only(status)
        for name, value in (headers | {"Content-Type": "application/json", "Content-Length": str(len(text))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text)


@contextmanager
def upstreams(address: str, certificates: Path) -> Iterator[None]:
    """Serves with and without TLS."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / "upstream.crt", certificates / "upstream.key")
    context.load_verify_locations(certificates / "ca.crt")
    context.verify_mode = ssl.CERT_OPTIONAL

    with serving(address, Upstream), ReplicaServer((address, TLS_PORT), Upstream) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()

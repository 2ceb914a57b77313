"""The services behind a node. They run in this process, so their CPU time doesn't count."""

import json
import struct
import threading
from collections.abc import Callable
from email.message import Message
from http.server import BaseHTTPRequestHandler
from socketserver import BaseRequestHandler, StreamRequestHandler, ThreadingTCPServer

from .client import Json
from .node import Node

# The status, headers and body of a response.
Reply = tuple[int, dict[str, str], bytes]
Responder = Callable[[Message, bytes], Reply]

# The types and flags of frames, from section 6 of RFC 9113.
DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4


def json_reply(body: Json, headers: dict[str, str] | None = None) -> Reply:
    return 200, {"Content-Type": "application/json", **(headers or {})}, json.dumps(body).encode()


def echo(headers: Message, body: bytes) -> Reply:
    """Responds with the request's headers and the length of its body."""
    return json_reply({"headers": {name.lower(): value for name, value in headers.items()}, "received": len(body)})


def http_service(node: Node, respond: Responder = echo) -> str:
    """Starts a service and returns its URL."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True
        wbufsize = -1

        def do_GET(self) -> None:
            status, headers, body = respond(self.headers, self.rfile.read(int(self.headers.get("Content-Length", 0))))
            self.send_response_only(status)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_DELETE = do_GET

    return f"http://{listen(node, Handler)}"


def grpc_service(node: Node) -> str:
    """Starts a service that responds to each call with an empty message, and returns its URL."""
    return f"grpc://{listen(node, GrpcHandler)}"


class GrpcHandler(StreamRequestHandler):
    """Speaks as much of HTTP/2 as unary calls need. It never decodes headers."""

    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.rfile.read(len("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
        self.send(SETTINGS, 0, 0, b"")

        while head := self.rfile.read(9):
            kind, flags, stream = struct.unpack(">BBI", head[3:])
            payload = self.rfile.read(int.from_bytes(head[:3]))
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.send(kind, ACK, 0, payload if kind == PING else b"")
            if kind == DATA and payload:
                for window in (0, stream):
                    self.send(WINDOW_UPDATE, 0, window, len(payload).to_bytes(4))
            if kind in (DATA, HEADERS) and flags & END_STREAM:
                self.send(HEADERS, END_HEADERS, stream, literal(":status", "200") + literal("content-type", "application/grpc"))
                self.send(DATA, 0, stream, bytes(5))
                self.send(HEADERS, END_HEADERS | END_STREAM, stream, literal("grpc-status", "0"))

    def send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.wfile.write(len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload)


def literal(name: str, value: str) -> bytes:
    """Encodes a short header without indexing (RFC 7541, section 6.2.2)."""
    return bytes([0, len(name), *name.encode(), len(value), *value.encode()])


def listen(node: Node, handler: type[BaseRequestHandler]) -> str:
    server = node.resources.enter_context(ThreadingTCPServer(("127.0.0.1", 0), handler))
    threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}).start()
    node.resources.callback(server.shutdown)
    return f"127.0.0.1:{server.socket.getsockname()[1]}"

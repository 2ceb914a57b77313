"""Stand-ins for providers, on 127.0.0.1."""

import contextlib
import functools
import json
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import formats
import responses_api
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ParamValidationError

KINDS = ["openai", "anthropic", "bedrock", "ollama"]
# by the end of the path
ENDPOINTS = {
    "/chat/completions": formats.chat,
    "/completions": formats.completions,
    "/responses": responses_api.responses,
    "/embeddings": formats.embeddings,
    "/messages": formats.messages,
    "/api/chat": formats.ollama_chat,
    "/converse": formats.converse,
    "/converse-stream": formats.converse,
}
STREAM_TYPES = {"bedrock": "application/vnd.amazon.eventstream", "ollama": "application/x-ndjson"}


@dataclass
class Received:
    path: str
    headers: Message
    body: bytes

    def json(self) -> dict:
        return json.loads(self.body)


class Provider(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, kind: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.kind, self.url = kind, f"http://127.0.0.1:{self.server_port}"
        self.answer = formats.Answer()
        # Responds to chats in OpenAI's format.
        self.chat = formats.chat
        self.requests: list[Received] = []
        # Why requests were invalid.
        self.rejections: list[str] = []
        # Runs before each response, and can change the answer.
        self.on_request: Callable[[Received], None] = lambda _: None
        self.status = 200
        self.response_headers: dict[str, str] = {}
        # replaces the response, and the validation
        self.fixed: dict | None = None
        # what happens after the first piece of text: "close", "end", "error" or "wait"; or before it: "overloaded" or "silent"
        # With "late error", only the first event comes, and an error a moment later.
        # With "late usage", the last two events come a moment after the others.
        self.fault: str | None = None
        self.released = threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def stop(self) -> None:
        self.released.set()
        self.shutdown()
        self.server_close()

    def target(self, api: str = "chat", name: str | None = "m", **options: object) -> dict:
        """The configuration for this provider. It always has a URL and a key, so that the gateway asks no other server."""
        auth = {"header_name": "Authorization", "header_value": f"Bearer key-{self.kind}"}
        provider, path = self.kind, "/v1/chat/completions" if api == "chat" else f"/v1/{api}"
        if self.kind == "anthropic":
            auth, path = {"header_name": "x-api-key", "header_value": "key-anthropic"}, "/v1/messages"
            options["anthropic_version"] = "2023-06-01"
        elif self.kind == "bedrock":
            auth, path = {"aws_access_key_id": "id", "aws_secret_access_key": "secret"}, ""
            options["bedrock"] = {"aws_region": "eu-central-1"}
        elif self.kind == "ollama":
            provider, path, options["llama2_format"] = "llama2", "/api/chat", "ollama"
        model = {"provider": provider, "name": name, "options": {"upstream_url": self.url + path} | options}
        return {"route_type": f"llm/v1/{api}", "auth": auth, "model": model, "logging": {"log_statistics": True}}

    def error(self, message: str) -> dict:
        anthropic = {"type": "error", "error": {"type": "overloaded_error", "message": message}}
        others = {"anthropic": anthropic, "bedrock": {"message": message}, "ollama": {"error": message}}
        return others.get(self.kind, {"error": {"message": message, "type": "server_error", "param": None, "code": None}})

    def error_event(self) -> bytes:
        error = self.error("too busy")
        if self.kind == "bedrock":
            return formats.aws_message("exception", "throttlingException", error)
        return f"{json.dumps(error)}\n".encode() if self.kind == "ollama" else formats.event(error)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Provider

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        provider, received = self.server, Received(self.path, self.headers, self.rfile.read(int(self.headers["Content-Length"])))
        provider.requests.append(received)
        provider.on_request(received)
        if provider.fault == "silent":
            provider.released.wait()
        if provider.fixed or provider.status != 200:
            return self.send_json(provider.status, provider.fixed or provider.error("too busy"))
        respond = next(respond for end, respond in ENDPOINTS.items() if self.path.split("?")[0].endswith(end))
        if respond is formats.chat:
            respond = provider.chat
        if respond is formats.messages:
            respond = functools.partial(respond, is_beta="anthropic-beta" in self.headers)
        try:
            if provider.kind == "bedrock":
                self.check_signature(received.body)
            whole, events = respond(received.json(), provider.answer)
        except (AssertionError, ValueError, ParamValidationError) as error:
            provider.rejections.append(str(error))
            return self.send_json(422, provider.error(str(error)))
        if received.json().get("stream") or self.path.endswith("-stream"):
            return self.send_events(events)
        return self.send_json(200, whole)

    def check_signature(self, body: bytes) -> None:
        fields = dict(field.strip(",").split("=") for field in self.headers["Authorization"].split()[1:])
        headers = {name: self.headers[name] for name in fields["SignedHeaders"].split(";")}
        request = AWSRequest("POST", self.server.url + self.path, headers, body)
        request.context["timestamp"] = self.headers["X-Amz-Date"]
        signer = SigV4Auth(Credentials("id", "secret"), "bedrock", "eu-central-1")
        expected = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
        assert fields["Signature"] == expected, "wrong signature"

    def send_head(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in (headers | self.server.response_headers | {"Connection": "close"}).items():
            self.send_header(name, value)
        self.end_headers()

    def send_json(self, status: int, data: dict) -> None:
        body = json.dumps(data).encode()
        self.send_head(status, {"Content-Type": "application/json", "Content-Length": str(len(body))})
        self.wfile.write(body[:20] if self.server.fault == "close" else body)

    def send_events(self, events: list[bytes]) -> None:
        provider = self.server
        self.send_head(200, {"Content-Type": STREAM_TYPES.get(provider.kind, "text/event-stream"), "Transfer-Encoding": "chunked"})
        first = json.dumps(provider.answer.pieces[0]).encode()
        count = next(number for number, event in enumerate(events, 1) if first in event)
        start, rest = events[:count], events[count:]
        if provider.fault == "late error":
            self.send_chunks(events[:1])
            time.sleep(0.05)
            return self.send_chunks([provider.error_event(), b""])
        self.send_chunks([] if provider.fault == "overloaded" else start)
        if provider.fault == "wait":
            provider.released.wait()
        if provider.fault == "late usage":
            self.send_chunks(rest[:-2])
            rest = rest[-2:]
            time.sleep(0.2)
        error = [provider.error_event(), b""]
        self.send_chunks({"close": [rest[0][:25]], "end": [b""], "error": error, "overloaded": error}.get(provider.fault, [*rest, b""]))

    def send_chunks(self, chunks: list[bytes]) -> None:
        for chunk in chunks:
            self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))

"""A processor on grpcio and a service, both of which do what a test tells them."""

import asyncio
import contextlib
import socket
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, TypeVar

import grpc
from envoy.service.ext_proc.v3.external_processor_pb2 import ProcessingRequest, ProcessingResponse
from envoy.service.ext_proc.v3.external_processor_pb2_grpc import ExternalProcessorServicer, add_ExternalProcessorServicer_to_server
from harness import Lab, free_port

T = TypeVar("T")
LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    return asyncio.run_coroutine_threadsafe(coroutine, LOOP).result()


class Instead(Enum):
    """What a processor does instead of answering."""

    CLOSE = 1
    HANG = 2
    FAIL = 3


Answer = ProcessingResponse | Instead
Script = dict[str, Answer | Callable[[Any], Answer]]
"""The answer to each kind of message, or a function that gets the message's contents. Other messages pass unchanged."""


def headers(*pairs: tuple[str, str], remove: tuple[str, ...] = (), **options: object) -> dict[str, object]:
    changed = [{"header": {"key": name, "raw_value": value.encode()}, **options} for name, value in pairs]
    return {"set_headers": changed, "remove_headers": remove}


def change(kind: str, mutation: dict[str, object] | None = None, body: bytes | None = None, **more: object) -> ProcessingResponse:
    fields = {"header_mutation": mutation, "body_mutation": None if body is None else {"body": body}} | more
    return ProcessingResponse(**{kind: {"response": fields}})


def respond(status: int, body: bytes = b"", **more: object) -> ProcessingResponse:
    return ProcessingResponse(immediate_response={"status": {"code": status}, "body": body, **more})


def headers_of(message: Any) -> dict[str, str]:
    return {header.key: header.raw_value.decode() for header in message.headers.headers}


@dataclass
class Stream:
    messages: list[ProcessingRequest] = field(default_factory=list)
    is_hanging: bool = False
    end: str | None = None

    def kinds(self) -> list[str]:
        return [message.WhichOneof("request") for message in self.messages]

    def of(self, kind: str) -> list[Any]:
        return [getattr(message, kind) for message in self.messages if message.HasField(kind)]


class Processor(ExternalProcessorServicer):
    def __init__(self, lab: Lab, credentials: grpc.ServerCredentials | None = None, max_message: int = 16 << 20) -> None:
        self.script: Script = {}
        self.streams: list[Stream] = []
        self.port = free_port()

        async def start() -> grpc.aio.Server:
            server = grpc.aio.server(options=[("grpc.max_receive_message_length", max_message)])
            add_ExternalProcessorServicer_to_server(self, server)
            server.add_secure_port(f"127.0.0.1:{self.port}", credentials or grpc.insecure_server_credentials())
            await server.start()
            return server

        self.server = run(start())
        lab.callback(self.stop)

    def stop(self) -> None:
        run(self.server.stop(None))

    async def Process(self, messages: AsyncIterator[ProcessingRequest], context: Any) -> AsyncIterator[ProcessingResponse]:
        stream = Stream()
        self.streams.append(stream)
        try:
            async for message in messages:
                stream.messages.append(message)
                kind = message.WhichOneof("request")
                answer = self.script.get(kind, ProcessingResponse(**{kind: {}}))
                answer = answer(getattr(message, kind)) if callable(answer) else answer

                if answer is Instead.CLOSE:
                    break
                if answer is Instead.FAIL:
                    await context.abort(grpc.StatusCode.INTERNAL, "broken")
                if answer is Instead.HANG:
                    stream.is_hanging = True
                    await asyncio.Future()
                yield answer
            stream.end = "closed"
        finally:
            stream.end = stream.end or "canceled"


class Gate:
    """Holds a response back until a test opens it."""

    def __init__(self) -> None:
        self.event = asyncio.Event()

    def open(self) -> None:
        LOOP.call_soon_threadsafe(self.event.set)


def head(*lines: str, status: str = "200 OK") -> bytes:
    return "\r\n".join([f"HTTP/1.1 {status}", "Connection: close", *lines, "", ""]).encode()


def whole(body: bytes, *lines: str) -> bytes:
    return head(f"Content-Length: {len(body)}", *lines) + body


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


CHUNKED = "Transfer-Encoding: chunked"
EVENTS = head(CHUNKED, "Content-Type: text/event-stream")
END = chunk(b"")


@dataclass
class Received:
    line: str
    fields: list[tuple[str, str]]
    body: bytes = b""

    def all(self, name: str) -> list[str]:
        return [value for found, value in self.fields if found == name]


class Service:
    """An HTTP/1.1 server that writes `parts` in response to each request, unless `answer` is replaced."""

    def __init__(self, lab: Lab) -> None:
        self.parts: list[bytes | Gate] = [whole(b"hello")]
        self.answer: Callable[[Received], Sequence[bytes | Gate]] = lambda _: self.parts
        self.received: list[Received] = []
        self.written = 0
        self.port = free_port()

        listener = socket.create_server(("127.0.0.1", self.port))
        # A small buffer keeps stalled responses from filling the kernel's memory.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32 << 10)
        server = run(asyncio.start_server(self.serve, sock=listener, backlog=2048))
        lab.callback(LOOP.call_soon_threadsafe, server.close)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            line, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            fields = [(name.lower(), value.strip()) for name, value in (text.split(":", 1) for text in lines)]
            received = Received(line.removesuffix(" HTTP/1.1"), fields)
            received.body = await reader.readexactly(int(dict(fields).get("content-length", 0)))
            if received.all("transfer-encoding"):
                while size := int(await reader.readline(), 16):
                    received.body += (await reader.readexactly(size + 2))[:-2]
                await reader.readline()
            self.received.append(received)

            for part in self.answer(received):
                if isinstance(part, Gate):
                    await part.event.wait()
                else:
                    writer.write(part)
                    await writer.drain()
                    self.written += len(part)

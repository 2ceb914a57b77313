"""What a processor's answers lead to in Troop and in Envoy. long_envoy.py checks Envoy's side."""

from collections.abc import Callable
from dataclasses import dataclass

from envoy.service.ext_proc.v3.external_processor_pb2 import CommonResponse
from harness import Response
from servers import Instead, Processor, Script, Service, change, headers, respond

HEADERS = {"X-Color": "red", "Content-Type": "text/plain"}
ALL_MESSAGES = ["request_headers", "request_body", "response_headers", "response_body"]


@dataclass
class Outcome:
    response: Response
    processor: Processor
    service: Service


@dataclass
class Case:
    """A POST to /old with `HEADERS`, which a processor gets with buffered requests and streamed responses."""

    name: str
    script: Script
    observe: Callable[[Outcome], object]
    in_troop: object
    in_envoy: object = None
    """This is only set where Troop differs on purpose."""
    body: bytes | None = b"text"
    timeout: int = 60_000

    def __str__(self) -> str:
        return self.name


def status(outcome: Outcome) -> object:
    return outcome.response.status, len(outcome.service.received)


def colors(outcome: Outcome) -> object:
    return outcome.service.received[0].all("x-color")


def forwarded_body(outcome: Outcome) -> object:
    return outcome.response.status, [(received.body, received.all("content-length")) for received in outcome.service.received]


def header_values(outcome: Outcome) -> object:
    sent = outcome.processor.streams[0].of("request_headers")[0].headers.headers
    return {header.key: (header.value, header.raw_value) for header in sent if header.key in (":path", ":method", ":scheme", "x-color")}


def ends(outcome: Outcome) -> object:
    stream = outcome.processor.streams[0]
    return [(kind, getattr(message, kind).end_of_stream) for kind, message in zip(stream.kinds(), stream.messages, strict=True)]


def target(outcome: Outcome) -> object:
    return outcome.service.received[0].line, "other" in outcome.service.received[0].all("host")


def on_headers(mutation: dict[str, object], **more: object) -> Script:
    return {"request_headers": change("request_headers", mutation, **more)}


BLUE = ("x-color", "blue")
PSEUDO = {":path": ("", b"/old"), ":method": ("", b"POST"), ":scheme": ("", b"http")}
NEW_TARGET = headers((":path", "/new?a=1"), (":method", "PUT"), ("host", "other"))
REPLACE = {"body": b"new!", "status": CommonResponse.CONTINUE_AND_REPLACE}

CASES = [
    Case("headers", {}, header_values, PSEUDO | {"x-color": ("", b"red")}),
    Case("all-messages", {}, ends, list(zip(ALL_MESSAGES, [False, True, False, True], strict=True))),
    Case("no-body", {}, ends, [("request_headers", True), ("response_headers", False), ("response_body", True)], body=None),
    Case("set", on_headers(headers(BLUE)), colors, ["blue"]),
    Case("append", on_headers(headers(BLUE, append={"value": True})), colors, ["red", "blue"]),
    Case("append-action", on_headers(headers(BLUE, append_action="ADD_IF_ABSENT")), colors, ["blue"]),
    Case("remove", on_headers(headers(remove=("x-color",))), colors, []),
    Case("only-value", on_headers({"set_headers": [{"header": {"key": "x-color", "value": "blue"}}]}), colors, ["blue"], [""]),
    Case("pseudo-headers", on_headers(NEW_TARGET), target, ("POST /new?a=1", False)),
    Case("longer-body", {"request_body": change("request_body", body=b"longer")}, forwarded_body, (200, [(b"longer", ["6"])]), (500, [])),
    Case("replace", on_headers(headers(("content-length", "4")), **REPLACE), lambda it: it.service.received[0].body, b"new!"),
    Case("streamed-length", {}, lambda it: (it.response.body, it.response.headers["Content-Length"]), (b"hello", None)),
    Case("response-status", {"response_headers": change("response_headers", headers((":status", "201")))}, status, (201, 1)),
    Case("clean-close", {"request_headers": Instead.CLOSE}, forwarded_body, (200, [(b"text", ["4"])])),
    Case("rejected-body", {"request_body": respond(403, b"no")}, lambda it: (status(it), it.response.body), ((403, 0), b"no")),
    Case("grpc-error", {"request_headers": Instead.FAIL}, status, (500, 0)),
    Case("wrong-kind", {"request_headers": change("response_body")}, status, (500, 0)),
    Case("newline", on_headers(headers(("x-color", "blue\r\nx-more: 1"))), status, (500, 0)),
    Case("timeout", {"request_headers": Instead.HANG}, status, (504, 0), timeout=100),
]

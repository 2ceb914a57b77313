"""Masks email addresses, card numbers and IBANs in requests and responses, with Presidio."""

import asyncio
import json
from collections.abc import AsyncIterator

import grpc
from envoy.service.ext_proc.v3 import external_processor_pb2_grpc as rpc
from envoy.service.ext_proc.v3.external_processor_pb2 import ProcessingRequest, ProcessingResponse
from presidio_analyzer import AnalyzerEngine, RecognizerRegistry
from presidio_analyzer.nlp_engine.no_op_nlp_engine import NoOpNlpEngine
from presidio_analyzer.predefined_recognizers import CreditCardRecognizer, EmailRecognizer, IbanRecognizer
from tldextract import TLDExtract

MAX_BODY = 8 << 20
split_domain = TLDExtract(suffix_list_urls=(), cache_dir=None)


class OfflineEmailRecognizer(EmailRecognizer):
    """Presidio's own recognizer downloads the list of public suffixes. This one uses the copy in tldextract."""

    def validate_result(self, pattern_text: str) -> bool:
        return bool(split_domain(pattern_text).fqdn)


analyzer = AnalyzerEngine(
    registry=RecognizerRegistry([OfflineEmailRecognizer(), CreditCardRecognizer(), IbanRecognizer()]),
    nlp_engine=NoOpNlpEngine([{"lang_code": "en", "model_name": "none"}]),
)


def mask_text(text: str) -> str:
    masked, position = "", 0
    for found in sorted(analyzer.analyze(text, "en"), key=lambda found: found.start):
        masked += f"{text[position : found.start]}<{found.entity_type}>"
        position = max(position, found.end)
    return masked + text[position:]


def mask_json(value: object) -> object:
    if isinstance(value, dict):
        return {mask_text(key): mask_json(item) for key, item in value.items()}
    if isinstance(value, list):
        return [mask_json(item) for item in value]
    return mask_text(value) if isinstance(value, str) else value


def mask_body(body: bytes) -> bytes:
    """JSON is parsed first, because its escapes could hide what is in a string."""
    try:
        return json.dumps(mask_json(json.loads(body))).encode()
    except ValueError:
        return mask_text(body.decode(errors="surrogateescape")).encode(errors="surrogateescape")


def mask_event(event: bytes) -> bytes:
    lines = event.splitlines()
    return b"".join((b"data: " + mask_body(line[5:].strip()) if line.startswith(b"data:") else line) + b"\n" for line in lines)


class Guardrail(rpc.ExternalProcessorServicer):
    async def Process(self, messages: AsyncIterator[ProcessingRequest], _: object) -> AsyncIterator[ProcessingResponse]:
        is_event_stream, held = False, b""
        async for message in messages:
            kind = message.WhichOneof("request")
            content = getattr(message, kind)
            if kind.endswith("headers"):
                headers = {header.key: header.raw_value for header in content.headers.headers}
                is_event_stream = kind == "response_headers" and headers.get("content-type", b"").startswith(b"text/event-stream")
                yield ProcessingResponse(**{kind: {}})
                continue

            # An event is complete, but other bodies are held back until their last chunk.
            held += content.body
            if len(held) > MAX_BODY:
                yield ProcessingResponse(immediate_response={"status": {"code": 502}, "details": "the body is too large"})
                return

            body = b""
            if is_event_stream or content.end_of_stream:
                body, held = await asyncio.to_thread(mask_event if is_event_stream else mask_body, held), b""
            yield ProcessingResponse(**{kind: {"response": {"body_mutation": {"body": body}}}})


async def main() -> None:
    server = grpc.aio.server(options=[("grpc.max_receive_message_length", MAX_BODY + (1 << 20))])
    rpc.add_ExternalProcessorServicer_to_server(Guardrail(), server)
    server.add_insecure_port("127.0.0.1:50053")
    await server.start()
    await server.wait_for_termination()


asyncio.run(main())

"""No response is free: what budgets count in each format, and when the usage is missing."""

import base64
import json

import formats
import openai
import pytest
from clients import HELLO, NewProvider, NewRoute, Route, budgeted, new_consumer, used
from harness import Lab, wait_for
from mock_server import MockServer, Reply

JSON, EVENTS, BEDROCK = "application/json", "text/event-stream", "application/vnd.amazon.eventstream"
METRICS = {"amazon-bedrock-invocationMetrics": {"inputTokenCount": 700, "outputTokenCount": 300}}
GEMINI = {"candidates": [{"finishReason": "STOP"}], "usageMetadata": {"promptTokenCount": 700, "totalTokenCount": 1000}}
# Each of these reports 1,000 tokens.
RESPONSES = {
    "converse": (BEDROCK, formats.aws_message("event", "metadata", {"usage": {"inputTokens": 700, "outputTokens": 300}})),
    "invoke": (BEDROCK, formats.aws_message("event", "chunk", {"bytes": base64.b64encode(json.dumps(METRICS).encode()).decode()})),
    "ollama": ("application/x-ndjson", b'{"response":"a"}\n' * 2000 + b'{"done":true,"prompt_eval_count":700,"eval_count":300}\n'),
    "ollama-embeddings": (JSON, {"embeddings": [[0.5]], "prompt_eval_count": 1000}),
    "gemini-events": (EVENTS, formats.event(GEMINI)),
    "gemini-list": (JSON, [{"usageMetadata": {"promptTokenCount": 700}}, GEMINI]),
    "cohere": (JSON, {"usage": {"billed_units": {"input_tokens": 700, "output_tokens": 300}}}),
    "groq": (EVENTS, formats.event({"choices": [], "x_groq": {"usage": {"prompt_tokens": 700, "completion_tokens": 300}}})),
}


def preserving(new_route: NewRoute, url: str) -> Route:
    target = {"route_type": "preserve", "model": {"provider": "openai", "options": {"upstream_url": url}}}
    return new_route(budgeted(target, 100_000))


@pytest.mark.parametrize("name", RESPONSES)
def test_preserved_responses_count_in_each_format(new_route: NewRoute, lab: Lab, name: str) -> None:
    kind, body = RESPONSES[name]
    route = preserving(new_route, MockServer(lab, lambda _: Reply(body, headers={"Content-Type": kind})).url)
    consumer = new_consumer(route.gateway)
    assert route.post({"max_tokens": 5000}, **consumer).body == (body if isinstance(body, bytes) else json.dumps(body).encode())
    assert used(route, consumer) == 1000


@pytest.mark.parametrize(("kind", "body"), [("audio/mpeg", b"ID3"), (JSON, {"novel": "answer"}), (BEDROCK, b"\0\0\0\x05broken")])
def test_an_unreadable_response_costs_its_reservation(new_route: NewRoute, lab: Lab, kind: str, body: object) -> None:
    route = preserving(new_route, MockServer(lab, lambda _: Reply(body, headers={"Content-Type": kind})).url)
    consumer = new_consumer(route.gateway)
    assert route.post('{"inferenceConfig":{"maxTokens":500}}', **consumer).status == 200
    assert used(route, consumer) == 10 + 500


def test_a_preserved_stream_cannot_go_without_its_usage(new_route: NewRoute, new_provider: NewProvider) -> None:
    route = preserving(new_route, new_provider("openai").url)
    consumer = new_consumer(route.gateway)
    assert "".join(route.stream(extra_headers=consumer)) == "Hello, world"
    assert used(route, consumer) == 42

    upgrade = consumer | {"Connection": "Upgrade", "Upgrade": "websocket"}
    assert route.gateway.request("GET", f"/{route.name}/v1/realtime", None, upgrade).status == 426


def test_a_client_that_stops_at_the_finish_reason_pays_for_the_reasoning(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    provider.fault, provider.answer.completion_tokens = "late usage", 1890
    route = new_route(budgeted(provider.target(), 100_000))
    consumer = new_consumer(route.gateway)
    with route.openai.chat.completions.create(model="m", messages=HELLO, stream=True, extra_headers=consumer) as chunks:
        next(chunk for chunk in chunks if chunk.choices[0].finish_reason)
    assert route.tokens() == [(30, 1890)]
    wait_for("the usage counts", lambda: used(route, consumer) == 1920)


def test_compaction_counts(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider, message = new_provider("anthropic"), {"input_tokens": 300, "output_tokens": 10}
    iterations = [{"type": "compaction", "input_tokens": 180_000, "output_tokens": 3500}, {"type": "message"} | message]
    provider.fixed = {"content": [], "usage": message | {"iterations": iterations}}
    route = new_route(budgeted(provider.target() | {"llm_format": "anthropic"}, 1_000_000))
    consumer = new_consumer(route.gateway)
    route.post({"messages": HELLO}, **consumer)
    assert used(route, consumer) == 183_810


def test_details_of_the_usage_are_priced_and_converted(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    details = {"prompt_tokens_details": {"cached_tokens": 20, "cache_write_tokens": 30}}
    details["completion_tokens_details"] = {"reasoning_tokens": 7}
    provider.fixed = {"choices": [{"message": {"content": "a"}}], "usage": {"prompt_tokens": 100, "completion_tokens": 9} | details}
    route = new_route({"ai-proxy": provider.target(input_cost=1e6, cache_read_cost=0, cache_write_cost=2e6)})
    usage = route.anthropic.messages.create(model="m", messages=HELLO, max_tokens=9).usage
    assert (usage.input_tokens, usage.cache_creation_input_tokens, usage.output_tokens_details.thinking_tokens) == (50, 30, 7)
    assert route.statistics()[0]["usage"]["cost"] == 50 + 2 * 30

    provider = new_provider("anthropic")
    provider.fixed = {"content": [], "usage": {"input_tokens": 1, "output_tokens": 9, "output_tokens_details": {"thinking_tokens": 7}}}
    usage = new_route({"ai-proxy": provider.target()}).openai.chat.completions.create(model="m", messages=HELLO).usage
    assert usage.completion_tokens_details.reasoning_tokens == 7


def test_a_client_that_leaves_after_the_text_pays_for_its_stored_context(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    provider.fault, provider.answer.prompt_tokens = "wait", 300_000
    route = new_route(budgeted(provider.target("responses"), 1_000_000))
    consumer = new_consumer(route.gateway)
    with route.openai.responses.create(model="m", input="Hello", stream=True, extra_headers=consumer) as events:
        next(event for event in events if event.type == "response.output_text.delta")

    # The log record shows that the gateway has noticed.
    assert route.statistics()[0]["is_estimated"]
    provider.released.set()
    wait_for("the usage counts", lambda: used(route, consumer) == 300_012)


@pytest.mark.parametrize("size", [10, 4_300_000], ids=["without usage", "too large to read"])
def test_a_stream_whose_usage_was_not_read_costs_its_reservation(new_route: NewRoute, lab: Lab, size: int) -> None:
    usage = {"input_tokens": 1, "output_tokens": 1} if size > 10 else None
    last = {"type": "response.completed", "response": {"output": [{"result": "A" * size}], "usage": usage}}
    body = formats.event({"type": "response.output_text.delta", "delta": "Hello"}) + formats.event(last)
    route = preserving(new_route, MockServer(lab, lambda _: Reply(body, headers={"Content-Type": EVENTS})).url)
    consumer = new_consumer(route.gateway)
    assert route.post('{"max_output_tokens":500}', **consumer).body == body
    wait_for("the reservation counts", lambda: used(route, consumer) == 7 + 500)


@pytest.mark.parametrize("streams", [False, True])
def test_a_usage_of_zero_is_a_usage(new_route: NewRoute, lab: Lab, streams: bool) -> None:
    refusal = {"type": "message_delta", "usage": {"input_tokens": 0, "output_tokens": 0}}
    reply = Reply(formats.event(refusal) if streams else refusal, headers={"Content-Type": EVENTS if streams else JSON})
    route = preserving(new_route, MockServer(lab, lambda _: reply).url)
    consumer = new_consumer(route.gateway)
    assert route.post('{"max_tokens":32000}', **consumer).status == 200
    wait_for("only the estimate of the prompt counts", lambda: used(route, consumer) == 5)


def test_a_budget_rejects_work_that_runs_after_the_response(new_route: NewRoute, new_provider: NewProvider, lab: Lab) -> None:
    server = MockServer(lab, lambda _: Reply({"data": []}))
    preserved, converted = (preserving(new_route, server.url), new_route(budgeted(new_provider("openai").target("responses"), 1000)))
    consumer = new_consumer(preserved.gateway)
    for route in [preserved, converted]:
        with pytest.raises(openai.BadRequestError, match="'background' must be false"):
            route.openai.responses.create(model="m", input="Hello", background=True, extra_headers=consumer)
    with pytest.raises(openai.BadRequestError, match="batches are not allowed"):
        preserved.openai.batches.create(input_file_id="f", endpoint="/v1/responses", completion_window="24h", extra_headers=consumer)
    assert not server.received
    assert preserved.gateway.request("GET", f"/{preserved.name}/v1/batches", None, consumer).status == 200

"""Requests to language models, from a short chat to an agent's long history."""

import json
from collections.abc import Iterator
from email.message import Message
from functools import partial

from ..client import Json
from ..entities import plugin, service_with, word
from ..node import Node
from ..scenario import LINEAR, Row, Scenario
from ..services import Reply, http_service, json_reply

ANSWER = "the answer"
USAGE = {"prompt_tokens": 100, "completion_tokens": 10, "total_tokens": 110}
OPENAI_RESPONSE = {"id": "1", "model": "m", "choices": [{"index": 0, "message": {"role": "assistant", "content": ANSWER}}], "usage": USAGE}
ANTHROPIC_RESPONSE = {
    "id": "1",
    "type": "message",
    "model": "m",
    "content": [{"type": "text", "text": ANSWER}],
    "stop_reason": "end_turn",
    "usage": {"input_tokens": 100, "output_tokens": 10},
}
BUDGET = plugin("ai-rate-limiting-advanced", policies=[{"limits": [{"limit": 10**11, "window_size": 3600}]}])


def model(provider: str, url: str) -> Json:
    options = {"upstream_url": url, "max_tokens": 1_000} | ({"anthropic_version": "2023-06-01"} if provider == "anthropic" else {})
    auth = {"header_name": "x-api-key", "header_value": "key"}
    return plugin("ai-proxy", route_type="llm/v1/chat", auth=auth, model={"provider": provider, "name": "m", "options": options})


def turn(number: int) -> list[Json]:
    """About 1 kB of an agent's history: a question, a call of a tool, and its result."""
    call = {"id": word(number), "type": "function", "function": {"name": "read_file", "arguments": json.dumps({"path": word(number)})}}
    source = "".join(f'let {word(number + line)} = format!("{{}}", [1, 2]);\n' for line in range(15))
    return [
        {"role": "user", "content": f"What does {word(number)} do?"},
        {"role": "assistant", "content": None, "tool_calls": [call]},
        {"role": "tool", "tool_call_id": word(number), "content": source},
    ]


def long_requests(node: Node, kilobytes: int) -> Iterator[Row]:
    openai = http_service(node, lambda _headers, _body: json_reply(OPENAI_RESPONSE))
    anthropic = http_service(node, lambda _headers, _body: json_reply(ANTHROPIC_RESPONSE))
    guard = plugin("ai-prompt-guard", deny_patterns=[r"(?i)ignore .* instructions", r"\b\d{16}\b"], match_all_roles=True)
    decorator = plugin("ai-prompt-decorator", prompts={"prepend": [{"role": "system", "content": "Be brief."}]})
    node.load(
        services=[
            service_with("budget", openai, model("openai", openai), BUDGET),
            service_with("converted", anthropic, model("anthropic", anthropic), BUDGET),
            service_with("guarded", openai, model("openai", openai), guard, decorator),
        ]
    )
    body = json.dumps({"messages": [message for number in range(kilobytes) for message in turn(number)]}).encode()

    for name, path in [
        ("With a budget", "/budget"),
        ("Converted for Anthropic", "/converted"),
        ("With a guard and a decorator", "/guarded"),
    ]:
        yield Row(name, LINEAR, partial(node.proxy.call, "POST", path, body, expect=ANSWER))


def long_streams(node: Node, count: int) -> Iterator[Row]:
    chunks: list[Json] = [{"choices": [{"index": 0, "delta": {"content": word(number)}}]} for number in range(count)]
    chunks.append({"choices": [{"index": 0, "delta": {"content": ANSWER}, "finish_reason": "stop"}], "usage": USAGE})
    events = "".join(f"data: {json.dumps({'id': '1', 'model': 'm', **chunk})}\n\n" for chunk in chunks) + "data: [DONE]\n\n"

    def respond(_headers: Message, _body: bytes) -> Reply:
        return 200, {"Content-Type": "text/event-stream"}, events.encode()

    url = http_service(node, respond)
    node.load(services=[service_with("chat", url, model("openai", url), BUDGET)])
    chat = {"stream": True, "max_tokens": 1_000, "messages": [{"role": "user", "content": "Tell a story."}]}
    ask = partial(node.proxy.call, "POST", body=chat, expect=ANSWER)

    yield Row("A stream", LINEAR, partial(ask, "/chat"))
    yield Row("A stream that is converted", LINEAR, partial(ask, "/chat/v1/messages", headers={"anthropic-version": "2023-06-01"}))


SCENARIOS = [
    Scenario("llm/small", 1, "kB", long_requests),
    Scenario("llm/large", 20, "kB", long_requests),
    Scenario("llm/stream", 200, "events", long_streams),
]

"""Either SDK can put together the streams of servers that only resemble OpenAI. Public bug reports describe each of these forms."""

import json

import formats
import pytest
from clients import HELLO, NewProvider, NewRoute
from providers import Provider

SIGNATURE = {"extra_content": {"google": {"thought_signature": "c2ln"}}}
CALLS = [("weather", {"city": "Oslo"}), ("time", {"zone": "CET"})]
REQUEST = {"model": "m", "messages": HELLO, "max_tokens": 50}


def piece(call: int, part: slice = slice(None), has_name: bool = True, **fields: object) -> dict:
    """A delta with a part of the arguments of one of the calls."""
    name, arguments = CALLS[call]
    function = ({"name": name} if has_name else {}) | {"arguments": json.dumps(arguments)[part]}
    return {"tool_calls": [fields | {"function": function}]}


def start(call: int, part: slice = slice(4), **fields: object) -> dict:
    return piece(call, part, **{"id": f"call_{call}", "type": "function"} | fields)


def rest(call: int, **fields: object) -> dict:
    return piece(call, slice(4, None), has_name=False, **fields)


def whole(call: int, **fields: object) -> dict:
    return start(call, slice(None), **fields)


def named(name: str, **fields: object) -> dict:
    """A delta with a name, or a part of one, and no arguments."""
    return {"tool_calls": [fields | {"function": {"name": name, "arguments": ""}}]}


VALID = [start(0, index=0), start(1, index=1), rest(0, index=0), rest(1, index=1, id=None, type="function")]
FAULTY = {
    "no index": [{"role": "assistant"} | whole(call, **SIGNATURE) for call in (0, 1)],
    "no index in one event": [{"tool_calls": whole(0)["tool_calls"] + whole(1)["tool_calls"]}],
    "no index in pieces": [start(0), rest(0), start(1), rest(1)],
    "only the first piece has an index": [start(0, index=0), rest(0), start(1, index=1), rest(1)],
    "told apart by their IDs": [start(0), start(1), rest(0, id="call_0"), rest(1, id="call_1")],
    "one index": [start(0, index=0), rest(0, index=0), start(1, index=0), rest(1, index=0)],
    "counted from 1": [start(0, index=1), rest(0, index=1), start(1, index=2), rest(1, index=2)],
    "empty IDs": [whole(0, id=""), whole(1, id="")],
    "no type": [piece(call, index=call, id=f"call_{call}") for call in (0, 1)],
    "a type of null": [start(0, index=0), rest(0, index=0, type=None), whole(1, index=1)],
    "repeated ID and name": [start(0, index=0), start(0, slice(4, None), index=0), whole(1, index=1)],
    "repeated name": [start(0, index=0), piece(0, slice(4, None), index=0), whole(1, index=1)],
    "a late name": [named("", index=0, id="call_0"), piece(0, index=0), whole(1, index=1)],
    "a name in parts": [named("wea", index=0, id="call_0"), named("ther", index=0), piece(0, has_name=False, index=0), whole(1, index=1)],
    "one ID": [whole(call, id="call_0") for call in (0, 1)],
    "one ID with two indexes": [whole(call, id="call_0", index=call) for call in (0, 1)],
    "repeated name without IDs": [piece(0, slice(4), index=0), piece(0, slice(4, None), index=0), piece(1, index=0)],
}
WITH_NEW_IDS = {"empty IDs", "one ID", "one ID with two indexes", "repeated name without IDs"}


def stream(provider: Provider, deltas: list[dict], role: str | None = "assistant") -> bytes:
    """Makes the provider send a greeting and these deltas. Returns the whole stream."""
    head = {"id": "c1", "created": 1, "model": "m", "object": "chat.completion.chunk"}
    deltas = [{"role": role, "content": provider.answer.pieces[0]}, *deltas, {}]
    choices = [{"index": 0, "delta": delta, "finish_reason": None if delta else "stop"} for delta in deltas]
    events = [*(formats.event(head | {"choices": [choice]}) for choice in choices), b"data: [DONE]\n\n"]
    provider.chat = lambda *_: ({}, events)
    return b"".join(events)


@pytest.mark.parametrize("fault", FAULTY)
def test_each_sdk_gets_both_calls(new_route: NewRoute, new_provider: NewProvider, fault: str) -> None:
    provider = new_provider("openai")
    stream(provider, FAULTY[fault])
    route = new_route({"ai-proxy": provider.target()})

    with route.openai.chat.completions.stream(**REQUEST) as events:
        [choice] = events.get_final_completion().choices
    calls = choice.message.tool_calls
    assert [(call.function.name, json.loads(call.function.arguments)) for call in calls] == CALLS
    assert (choice.message.role, choice.finish_reason) == ("assistant", "tool_calls")
    ids = [call.id for call in calls]
    assert len(set(filter(None, ids))) == 2 if fault in WITH_NEW_IDS else ids == ["call_0", "call_1"]
    if fault == "no index":
        assert all(call.extra_content == SIGNATURE["extra_content"] for call in calls)

    with route.anthropic.messages.stream(**REQUEST) as events:
        blocks = events.get_final_message().content
    assert [(block.name, block.input) for block in blocks[1:]] == CALLS
    assert blocks[1].id != blocks[2].id


def test_a_message_without_a_role_gets_one(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    stream(provider, [], role=None)

    with new_route({"ai-proxy": provider.target()}).openai.chat.completions.stream(**REQUEST) as events:
        assert events.get_final_completion().choices[0].message.role == "assistant"


def test_the_thinking_of_mistral_stays_apart_from_its_text(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    thinking = {"type": "thinking", "thinking": [{"type": "text", "text": "Hm. "}]}
    stream(provider, [{"content": [thinking]}, {"content": [thinking, {"type": "text", "text": "world"}]}, {"content": "!"}])

    with new_route({"ai-proxy": provider.target()}).openai.chat.completions.stream(**REQUEST) as events:
        message = events.get_final_completion().choices[0].message
    assert (message.content, message.reasoning_content) == ("Hello, world!", "Hm. Hm. ")


@pytest.mark.parametrize(("route_type", "deltas"), [("llm/v1/chat", VALID), ("preserve", FAULTY["no index"])], ids=["valid", "preserve"])
def test_a_stream_keeps_its_bytes(new_route: NewRoute, new_provider: NewProvider, route_type: str, deltas: list[dict]) -> None:
    provider = new_provider("openai")
    sent = stream(provider, deltas)
    route = new_route({"ai-proxy": provider.target() | {"route_type": route_type}})
    assert route.post(REQUEST | {"stream": True}).body == sent

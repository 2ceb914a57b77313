"""The formats of providers. Each validates a request with the vendor's own types, and returns a response and its events.

The assertions are rules that the types lack. They come from the error messages of providers, as public bug reports quote them.
"""

import functools
import itertools
import json
import re
import struct
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field

import botocore.session
import ollama
from anthropic.types import MessageCreateParams
from anthropic.types.beta import MessageCreateParams as BetaMessageParams
from botocore.model import ServiceModel
from botocore.validate import validate_parameters
from openai.types import CompletionCreateParams, EmbeddingCreateParams
from openai.types.chat import CompletionCreateParams as ChatParams
from pydantic import TypeAdapter

Output = tuple[dict, list[bytes]]
adapter = functools.cache(TypeAdapter)


@dataclass
class Answer:
    pieces: list[str] = field(default_factory=lambda: ["Hello, ", "world"])
    calls: list[tuple[str, dict]] = field(default_factory=list)
    is_cut: bool = False
    # What a chat in OpenAI's format adds to its message, such as its reasoning, and how its IDs of calls start.
    more_fields: dict[str, object] = field(default_factory=dict)
    more_call_fields: dict[str, object] = field(default_factory=dict)
    call_prefix: str = "call"
    # The signed reasoning of Claude.
    thinking: str | None = None
    # Whether a stream in OpenAI's format starts all calls before it goes on with their arguments.
    is_interleaved: bool = False
    prompt_tokens: int = 30
    completion_tokens: int = 12
    # The IDs and the encrypted content that this account of the Responses API knows.
    issued: set[str] = field(default_factory=set)

    @property
    def text(self) -> str:
        return "".join(self.pieces)

    def reason(self, stop: str, tools: str, length: str) -> str:
        return length if self.is_cut else tools if self.calls else stop


def evaluated(value: object) -> object:
    """Pydantic only validates iterables while they are read."""
    if isinstance(value, dict):
        return {name: evaluated(inner) for name, inner in value.items()}
    return [evaluated(item) for item in value] if isinstance(value, list | Iterator) else value


def validate(kind: object, request: dict) -> None:
    """Unknown fields are missing from the validated value."""
    known = evaluated(adapter(kind).validate_python(request))
    unknown = unknown_fields(request, known)
    assert not unknown, f"unknown fields: {unknown}"


def unknown_fields(sent: object, known: object, path: str = "") -> list[str]:
    # A schema can have any keywords, although Anthropic's type only names a few.
    if path.endswith(".input_schema") and isinstance(known, dict):
        return []
    if isinstance(sent, dict) and isinstance(known, dict):
        return [found for name in sent for found in unknown_fields(sent[name], known.get(name, ...), f"{path}.{name}")]
    if isinstance(sent, list) and isinstance(known, list):
        return [found for at, pair in enumerate(zip(sent, known)) for found in unknown_fields(*pair, f"{path}[{at}]")]
    return [] if sent == known else [path]


def halves(arguments: dict) -> list[str]:
    text = json.dumps(arguments) if arguments else ""
    return [text[:5], text[5:]]


def event(data: dict) -> bytes:
    name = f"event: {data['type']}\n" if "type" in data else ""
    return f"{name}data: {json.dumps(data)}\n\n".encode()


def openai_usage(answer: Answer, prompt: str = "prompt_tokens", completion: str = "completion_tokens") -> dict:
    total = answer.prompt_tokens + answer.completion_tokens
    return {prompt: answer.prompt_tokens, completion: answer.completion_tokens, "total_tokens": total}


def check_tool_names(request: dict) -> None:
    calls = [call for message in request["messages"] for call in message.get("tool_calls") or []]
    names = [each["function"]["name"] for each in [*request.get("tools", []), *calls] if "function" in each]
    assert all(len(name) <= 64 for name in names), "the name of a tool is too long"


def chat(request: dict, answer: Answer) -> Output:
    validate(ChatParams, request)
    check_tool_names(request)
    assert len(request.get("user", "")) <= 64, "'user' is too long"
    assert all(len(message.get("tool_call_id", "")) <= 40 for message in request["messages"]), "the ID of a call is too long"

    head, reason = {"id": "c1", "created": 1, "model": request["model"]}, answer.reason("stop", "tool_calls", "length")
    deltas, calls = [{"role": "assistant", "content": ""} | answer.more_fields, *({"content": piece} for piece in answer.pieces)], []
    for index, (name, arguments) in enumerate(answer.calls):
        call, text = {"id": f"{answer.call_prefix}{index}", "type": "function"} | answer.more_call_fields, json.dumps(arguments)
        calls.append(call | {"function": {"name": name, "arguments": text}})
        deltas.append({"tool_calls": [call | {"index": index, "function": {"name": name, "arguments": text[:1]}}]})
        deltas.append({"tool_calls": [{"index": index, "function": {"arguments": text[1:]}}]})
    if answer.is_interleaved:
        deltas.sort(key=lambda delta: "tool_calls" in delta and "id" not in delta["tool_calls"][0])
    chunks = [{"choices": [{"index": 0, "delta": delta, "finish_reason": None if delta else reason}]} for delta in [*deltas, {}]]
    if request.get("stream_options", {}).get("include_usage"):
        chunks.append({"choices": [], "usage": openai_usage(answer)})
    events = [event(head | {"object": "chat.completion.chunk"} | chunk) for chunk in chunks]
    message = {"role": "assistant", "content": answer.text, "tool_calls": calls or None} | answer.more_fields
    choice = {"index": 0, "message": message, "finish_reason": reason}
    return head | {"object": "chat.completion", "choices": [choice], "usage": openai_usage(answer)}, [*events, b"data: [DONE]\n\n"]


def without(request: dict, *names: str) -> dict:
    """The request without these fields in its messages and their calls."""

    def clean(parent: dict) -> dict:
        return {name: list(map(clean, value)) if name == "tool_calls" else value for name, value in parent.items() if name not in names}

    return request | {"messages": list(map(clean, request["messages"]))}


def lenient_chat(request: dict, answer: Answer) -> Output:
    """OpenAI ignores the fields of other providers in earlier messages."""
    return chat(without(request, "reasoning", "reasoning_content", "extra_content"), answer)


def check_fields(request: dict, of_messages: set[str]) -> None:
    """For providers that reject what the types in their SDKs lack, even if it is null."""
    for message in (each for each in request["messages"] if each["role"] == "assistant"):
        assert message.keys() <= {"role", "content", "tool_calls", *of_messages}, f"unknown fields: {list(message)}"
        assert all(call.keys() <= {"id", "type", "function", "index"} for call in message.get("tool_calls") or []), "unknown field in a call"


def check_unknown(request: dict, *names: str) -> None:
    """For the fields of OpenAI that a provider rejects."""
    assert not request.keys() & set(names), f"unknown fields: {sorted(request.keys() & set(names))}"


def check_no_developer(request: dict) -> None:
    assert all(message["role"] != "developer" for message in request["messages"]), "unknown role: developer"


def vllm_chat(request: dict, answer: Answer) -> Output:
    """vLLM has no rules for names, IDs or reasoning."""
    return lenient_chat({name: value for name, value in request.items() if name != "tools"} | {"messages": request["messages"][:1]}, answer)


def cerebras_chat(request: dict, answer: Answer) -> Output:
    check_fields(request, {"name", "reasoning"})
    check_unknown(request, "metadata", "prompt_cache_retention", "safety_identifier", "store", "verbosity")
    return chat(without(request, "reasoning"), answer)


def dashscope_chat(request: dict, answer: Answer) -> Output:
    check_no_developer(request)
    return lenient_chat(request, answer)


def databricks_chat(request: dict, answer: Answer) -> Output:
    assert "stream_options" not in request, "unknown field: stream_options"
    return lenient_chat(request | {"stream_options": {"include_usage": True}}, answer)


def deepseek_chat(request: dict, answer: Answer) -> Output:
    assert all("reasoning_content" in each for each in request["messages"] if each.get("tool_calls")), "reasoning_content is missing"
    check_no_developer(request)
    return lenient_chat(request, answer)


def gemini_chat(request: dict, answer: Answer) -> Output:
    assert all("extra_content" in each["tool_calls"][0] for each in request["messages"] if each.get("tool_calls")), "no thought_signature"
    check_unknown(request, "frequency_penalty", "metadata", "prompt_cache_key", "prompt_cache_retention", "safety_identifier")
    check_unknown(request, "seed", "store", "verbosity")
    return lenient_chat(request, answer)


def mistral_chat(request: dict, answer: Answer) -> Output:
    """The order of roles is that of the validator in mistral-common 1.13, and of the API's errors."""
    check_fields(request, {"prefix"})
    check_unknown(request, "prompt_cache_retention", "safety_identifier", "seed", "store", "stream_options", "user", "verbosity")
    check_no_developer(request)
    assert all("name" not in each for each in request["messages"] if each["role"] != "tool"), "unknown field: name"
    roles = [message["role"] for message in request["messages"]]
    assert not {("assistant", "system"), ("tool", "system")} & set(itertools.pairwise(roles)), "unexpected role 'system'"
    assert ("tool", "user") not in itertools.pairwise(roles), "unexpected role 'user' after role 'tool'"
    calls = [call["id"] for message in request["messages"] for call in message.get("tool_calls") or []]
    results = [message["tool_call_id"] for message in request["messages"] if message["role"] == "tool"]
    assert calls == results and all(re.fullmatch(r"[a-zA-Z0-9]{9}", each) for each in calls), "invalid ID of a call"
    return chat({name: value for name, value in request.items() if name != "random_seed"}, answer)


def completions(request: dict, answer: Answer) -> Output:
    validate(CompletionCreateParams, request)
    choices = [{"index": 0, "text": answer.text, "finish_reason": "stop"}]
    return {"id": "c1", "created": 1, "model": "m", "object": "text_completion", "choices": choices, "usage": openai_usage(answer)}, []


def embeddings(request: dict, answer: Answer) -> Output:
    validate(EmbeddingCreateParams, request)
    # three zeros of 32 bits, in Base64
    data = [{"object": "embedding", "index": 0, "embedding": "A" * 16 * (request["dimensions"] // 3)}]
    usage = {"prompt_tokens": answer.prompt_tokens, "total_tokens": answer.prompt_tokens}
    return {"object": "list", "data": data, "model": request["model"], "usage": usage}, []


def check_tool_loop(request: dict) -> None:
    def blocks(message: dict) -> list[dict]:
        return message["content"] if isinstance(message["content"], list) else [{"type": "text"}]

    ids = [block["id"] for message in request["messages"] for block in blocks(message) if block["type"] == "tool_use"]
    results = [block["tool_use_id"] for message in request["messages"] for block in blocks(message) if block["type"] == "tool_result"]
    assert len(ids) == len(set(ids)), "tool_use ids must be unique"
    assert sorted(ids) == sorted(results) or not ids, "each tool_use needs its tool_result"

    turn: list[dict] = []
    for message in request["messages"]:
        if message["role"] == "assistant":
            turn += blocks(message)
        elif message["role"] == "user" and all(block["type"] != "tool_result" for block in blocks(message)):
            turn = []
    if turn and request.get("thinking", {}).get("type") == "enabled":
        assert turn[0]["type"] in ("thinking", "redacted_thinking"), "the final assistant turn must start with a thinking block"


def check_messages(request: dict) -> None:
    check_tool_loop(request)
    thinking = request.get("thinking", {})
    assert 1024 <= thinking.get("budget_tokens", 1024) and thinking.get("budget_tokens", 0) < request["max_tokens"], "wrong budget_tokens"
    if thinking.get("type") in ("enabled", "adaptive"):
        assert request.get("temperature", 1) == 1 and "top_k" not in request, "no sampling options with thinking"
    assert request.get("temperature", 1) <= 1, "the temperature is too high"
    assert not {"temperature", "top_p"} <= request.keys(), "temperature and top_p cannot both be specified"
    if request["model"].startswith(("claude-sonnet-4-5", "claude-haiku-4-5")):
        assert "effort" not in request.get("output_config", {}), "this model does not support the effort parameter"

    for message in request["messages"]:
        assert message["content"], "messages must have content"
        for block in message["content"] if isinstance(message["content"], list) else []:
            assert block.get("text", "text").strip(), "texts must not be blank"
            assert block.get("signature") != "", "invalid signature in a thinking block"
            assert re.fullmatch(r"[\w-]+", block.get("tool_use_id", "id")), "invalid tool_use_id"
            assert "cache_control" not in json.dumps(block.get("content")), "no cache_control within a tool result"


def messages(request: dict, answer: Answer, is_beta: bool = False) -> Output:
    # The SDK no longer has these options, which older models still accept.
    typed = {name: value for name, value in request.items() if name not in ("temperature", "top_k", "top_p")}
    validate(BetaMessageParams if is_beta else MessageCreateParams, typed)
    check_messages(request)

    usage = {"input_tokens": answer.prompt_tokens - 9, "cache_read_input_tokens": 5, "cache_creation_input_tokens": 4, "output_tokens": 1}
    started = {"id": "m1", "type": "message", "role": "assistant", "model": request["model"], "content": [], "usage": usage}
    blocks = [({"type": "text", "text": answer.text}, {"text": ""}, [{"type": "text_delta", "text": piece} for piece in answer.pieces])]
    if answer.thinking:
        deltas = [{"type": "thinking_delta", "thinking": answer.thinking}, {"type": "signature_delta", "signature": "c2ln"}]
        blocks.insert(0, ({"type": "thinking", "thinking": answer.thinking, "signature": "c2ln"}, {"thinking": "", "signature": ""}, deltas))
    for index, (name, arguments) in enumerate(answer.calls):
        deltas = [{"type": "input_json_delta", "partial_json": half} for half in halves(arguments)]
        blocks.append(({"type": "tool_use", "id": f"call{index}", "name": name, "input": arguments}, {"input": {}}, deltas))
    events = [{"type": "message_start", "message": started}, {"type": "ping"}]
    for index, (block, empty, deltas) in enumerate(blocks):
        events.append({"type": "content_block_start", "index": index, "content_block": block | empty})
        events += [{"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas]
        events.append({"type": "content_block_stop", "index": index})
    end = {"stop_reason": answer.reason("end_turn", "tool_use", "model_context_window_exceeded")}
    output = {"output_tokens": answer.completion_tokens}
    events += [{"type": "message_delta", "delta": end, "usage": output}, {"type": "message_stop"}]
    return started | end | {"content": [block for block, *_ in blocks], "usage": usage | output}, [event(data) for data in events]


def ollama_chat(request: dict, answer: Answer) -> Output:
    assert request.keys() <= ollama._types.ChatRequest.model_fields.keys()
    ollama._types.ChatRequest.model_validate(request)
    ollama.Options.model_validate(request["options"], extra="forbid")
    for message in request["messages"]:
        ollama.Message.model_validate(message | {"images": [{"value": image} for image in message.get("images", [])]})
    calls = [{"id": f"call{n}", "function": {"index": n, "name": name, "arguments": given}} for n, (name, given) in enumerate(answer.calls)]

    def line(**message: object) -> dict:
        return {"model": request["model"], "message": {"role": "assistant", "content": ""} | message, "done": False}

    counts = {"prompt_eval_count": answer.prompt_tokens, "eval_count": answer.completion_tokens}
    end = {"done": True, "done_reason": answer.reason("stop", "stop", "length")} | counts
    lines = [*(line(content=piece) for piece in answer.pieces), *(line(tool_calls=[call]) for call in calls), line() | end]
    return line(content=answer.text, tool_calls=calls) | end, [f"{json.dumps(data)}\n".encode() for data in lines]


@functools.cache
def bedrock_model() -> ServiceModel:
    return botocore.session.get_session().get_service_model("bedrock-runtime")


def aws_message(kind: str, name: str, payload: dict) -> bytes:
    fields = {":message-type": kind, f":{kind}-type": name, ":content-type": "application/json"}
    headers = b"".join(bytes([len(key)]) + key.encode() + struct.pack(">BH", 7, len(text)) + text.encode() for key, text in fields.items())
    body = json.dumps(payload).encode()
    prelude = struct.pack(">II", 16 + len(headers) + len(body), len(headers))
    message = prelude + struct.pack(">I", zlib.crc32(prelude)) + headers + body
    return message + struct.pack(">I", zlib.crc32(message))


def converse(request: dict, answer: Answer) -> Output:
    operation = bedrock_model().operation_model("Converse")
    validate_parameters(request | {"modelId": "m"}, operation.input_shape)
    tools = request.get("toolConfig", {}).get("tools", [])
    assert all(len(tool["toolSpec"]["name"]) <= 64 for tool in tools if "toolSpec" in tool), "the name of a tool is too long"
    roles = [message["role"] for message in request["messages"]]
    assert roles == (["user", "assistant"] * len(roles))[: len(roles)], "roles must alternate"
    for message in request["messages"]:
        assert message["content"] and all(block.get("text", "text").strip() for block in message["content"]), "blank content"
        for result in (block["toolResult"] for block in message["content"] if "toolResult" in block):
            assert "toolConfig" in request, "toolConfig must be defined when using toolUse and toolResult"
            assert re.fullmatch(r"[\w-]{1,64}", result["toolUseId"]), "invalid toolUseId"

    content, events = [{"text": answer.text}], [("messageStart", {"role": "assistant"})]
    events += [("contentBlockDelta", {"contentBlockIndex": 0, "delta": {"text": piece}}) for piece in answer.pieces]
    for index, (name, arguments) in enumerate(answer.calls):
        call, block = {"toolUseId": f"call{index}", "name": name}, {"contentBlockIndex": index + 1}
        content.append({"toolUse": call | {"input": arguments}})
        events.append(("contentBlockStart", block | {"start": {"toolUse": call}}))
        events += [("contentBlockDelta", block | {"delta": {"toolUse": {"input": half}}}) for half in halves(arguments)]
        events.append(("contentBlockStop", block))
    usage = {"inputTokens": answer.prompt_tokens, "outputTokens": answer.completion_tokens}
    metadata = {"usage": usage | {"totalTokens": sum(usage.values())}, "metrics": {"latencyMs": 1}}
    end = {"stopReason": answer.reason("end_turn", "tool_use", "max_tokens")}
    events += [("messageStop", end), ("metadata", metadata)]
    whole = {"output": {"message": {"role": "assistant", "content": content}}} | end | metadata
    validate_parameters(whole, operation.output_shape)
    for name, payload in events:
        validate_parameters({name: payload}, bedrock_model().shape_for("ConverseStreamOutput"))
    return whole, [aws_message("event", name, payload) for name, payload in events]

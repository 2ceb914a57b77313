"""OpenAI's Responses API, whose stored responses and encrypted reasoning only one account knows."""

import copy
import json
import secrets

from formats import Answer, Output, adapter, event, openai_usage, validate
from openai.types.responses import ResponseCreateParams, ResponseStreamEvent


def as_typed(request: dict) -> dict:
    """Evens out where the API is more lenient than the SDK's types. Codex and LangChain rely on that."""
    request = copy.deepcopy(request)
    request.pop("client_metadata", None)
    for item in request["input"] if isinstance(request.get("input"), list) else []:
        if item.get("type") == "reasoning" and item.get("content", []) is None:
            del item["content"]
        elif item.get("role") == "assistant" and isinstance(item["content"], list):
            item |= {"id": "any", "type": "message", "status": "completed"}
            item["content"] = [{"annotations": []} | part for part in item["content"]]
        elif "role" in item:
            item.pop("id", None)
    return request


def needed_state(request: dict) -> set[str]:
    """The values in a request that the account must have issued."""
    items = request["input"] if isinstance(request.get("input"), list) else []
    references = [item for item in items if item.get("type") in ("item_reference", "reasoning")]
    values = [request.get("previous_response_id"), *(item.get("encrypted_content") or item["id"] for item in references)]
    return set(filter(None, values))


def output_items(answer: Answer) -> list[dict]:
    def new_id(prefix: str) -> str:
        return f"{prefix}_{secrets.token_hex(25)}"

    content = [{"type": "output_text", "text": answer.text, "annotations": []}]
    items = [
        {"id": new_id("rs"), "type": "reasoning", "summary": [], "encrypted_content": secrets.token_urlsafe(300)},
        {"id": new_id("msg"), "type": "message", "role": "assistant", "status": "completed", "content": content},
    ]
    for name, arguments in answer.calls:
        call = {"call_id": new_id("call"), "name": name, "arguments": json.dumps(arguments)}
        items.append({"id": new_id("fc"), "type": "function_call", "status": "completed"} | call)
    return items


def item_events(index: int, item: dict, answer: Answer) -> list[dict]:
    place, start, deltas = {"output_index": index, "item_id": item["id"]}, item, []
    if item["type"] == "message":
        start, place = item | {"content": []}, place | {"content_index": 0}
        deltas = [{"type": "response.content_part.added", "part": item["content"][0] | {"text": ""}}]
        deltas += [{"type": "response.output_text.delta", "delta": piece, "logprobs": []} for piece in answer.pieces]
    elif item["type"] == "function_call":
        start = item | {"arguments": ""}
        deltas = [{"type": "response.function_call_arguments.delta", "delta": item["arguments"]}]

    return [
        {"type": "response.output_item.added", "output_index": index, "item": start},
        *(delta | place for delta in deltas),
        {"type": "response.output_item.done", "output_index": index, "item": item},
    ]


def responses(request: dict, answer: Answer) -> Output:
    validate(ResponseCreateParams, as_typed(request))
    assert needed_state(request) <= answer.issued, "the previous response or an item was not found"

    items = output_items(answer)
    started = {"id": f"resp_{secrets.token_hex(25)}", "object": "response", "created_at": 1, "model": request["model"], "output": []}
    started |= {"error": None, "usage": None, "parallel_tool_calls": True, "tool_choice": "auto", "tools": []}
    started |= {"status": "in_progress", "previous_response_id": request.get("previous_response_id")}
    details = {"input_tokens_details": {"cached_tokens": 0, "cache_write_tokens": 0}, "output_tokens_details": {"reasoning_tokens": 0}}
    whole = started | {"status": "completed", "output": items, "usage": openai_usage(answer, "input_tokens", "output_tokens") | details}

    answer.issued.add(items[0]["encrypted_content"])
    if request.get("store", True):
        answer.issued.update(each["id"] for each in [whole, *items])

    events = [{"type": "response.created", "response": started}]
    for index, item in enumerate(items):
        events += item_events(index, item, answer)
    events.append({"type": "response.completed", "response": whole})
    events = [data | {"sequence_number": number} for number, data in enumerate(events)]
    for data in events:
        adapter(ResponseStreamEvent).validate_python(data)
    return whole, [event(data) for data in events]

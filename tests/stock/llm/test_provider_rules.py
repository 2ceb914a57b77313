"""Each provider gets requests that it accepts. A conversation with tools and reasoning can start at any, and continue at any other."""

import formats
import pytest
from clients import HELLO, NewProvider, NewRoute, Route
from providers import Provider, Received

THOUGHT = "I need the tool."
SIGNATURE = {"extra_content": {"google": {"thought_signature": "c2ln"}}}
# By the name of a provider: its format, how it checks chats in OpenAI's, and what is special about its responses.
# IDs start again in each response, as those of Kimi do.
PROVIDERS = {
    "anthropic": ("anthropic", formats.chat, {"thinking": THOUGHT}),
    "bedrock": ("bedrock", formats.chat, {}),
    "cerebras": ("openai", formats.cerebras_chat, {"more_fields": {"reasoning": THOUGHT}}),
    "dashscope": ("openai", formats.dashscope_chat, {"more_fields": {"reasoning_content": THOUGHT}}),
    "databricks": ("openai", formats.databricks_chat, {"call_prefix": "functions.search:"}),
    "deepseek": ("openai", formats.deepseek_chat, {"more_fields": {"reasoning_content": THOUGHT}}),
    "gemini": ("openai", formats.gemini_chat, {"more_call_fields": SIGNATURE}),
    "mistral": ("openai", formats.mistral_chat, {}),
    "openai": ("openai", formats.lenient_chat, {"more_fields": {"refusal": None}}),
    "vllm": ("openai", formats.vllm_chat, {"more_fields": {"reasoning": THOUGHT}, "call_prefix": "chatcmpl-tool-" + "a" * 31}),
}
OPTIONS = {"mistral": {"mistral_format": "openai"}}
# Only Anthropic's format allows names of more than 64 characters.
TOOL = {"anthropic": "mcp__company__default_atlassian_8080_getJiraProjectIssueTypesMetadata", "openai": "get_issue_types"}
SCHEMA = {"type": "object"}


def start(new_provider: NewProvider, name: str) -> tuple[Provider, dict]:
    """A provider whose model calls the first tool that it is offered, and its target."""
    kind, chat, peculiarities = PROVIDERS[name]
    provider = new_provider(kind)
    provider.chat, provider.answer = chat, formats.Answer(**peculiarities)

    def call_first_tool(received: Received) -> None:
        request = received.json()
        tool = request.get("toolConfig", request)["tools"][0]
        provider.answer.calls = [((tool.get("function") or tool.get("toolSpec") or tool)["name"], {})]

    provider.on_request = call_first_tool
    target = provider.target(name=f"model-of-{name}", **OPTIONS.get(name, {}))
    target["model"]["provider"] = name
    return provider, target


def take_turn(route: Route, sdk: str, model: str, messages: list[dict], streams: bool) -> list[dict]:
    """Checks that the model calls the tool by the client's name. Returns the messages with that call and its result."""
    request = {"model": f"model-of-{model}", "messages": messages, "max_tokens": 50}
    if sdk == "anthropic":
        request["tools"] = [{"name": TOOL[sdk], "input_schema": SCHEMA}]
        request |= {"max_tokens": 2000, "thinking": {"type": "enabled", "budget_tokens": 1024}}
        if streams:
            with route.anthropic.messages.stream(**request) as events:
                blocks = events.get_final_message().content
        else:
            blocks = route.anthropic.messages.create(**request).content
        assert blocks[-1].name == TOOL[sdk]
        result = {"type": "tool_result", "tool_use_id": blocks[-1].id, "content": "Bug, Story"}
        answer = {"role": "assistant", "content": [block.model_dump(exclude_none=True) for block in blocks]}
        return [*messages, answer, {"role": "user", "content": [result]}]

    request["tools"] = [{"type": "function", "function": {"name": TOOL[sdk], "parameters": SCHEMA}}]
    if streams:
        with route.openai.chat.completions.stream(**request) as events:
            message = events.get_final_completion().choices[0].message
    else:
        message = route.openai.chat.completions.create(**request).choices[0].message
    [call] = message.tool_calls
    assert call.function.name == TOOL[sdk]
    answer = message.model_dump(exclude_unset=not streams, exclude_none=streams, exclude={"tool_calls": {0: {"index"}}})
    return [*messages, answer, {"role": "tool", "tool_call_id": call.id, "content": "Bug, Story"}]


@pytest.mark.parametrize("streams", [False, True], ids=["whole", "streamed"])
def test_a_conversation_continues_at_each_provider(new_route: NewRoute, new_provider: NewProvider, sdk: str, streams: bool) -> None:
    started = {name: start(new_provider, name) for name in PROVIDERS}
    route = new_route({"ai-proxy-advanced": {"llm_format": sdk, "targets": [target for _, target in started.values()]}})

    for first in PROVIDERS:
        history = take_turn(route, sdk, first, HELLO, streams)
        for second in PROVIDERS:
            longer = take_turn(route, sdk, second, history, streams)
            take_turn(route, sdk, second if first == "anthropic" else "anthropic", longer, streams)

    # Each request went to the provider that it names.
    counts = {name: len(provider.requests) for name, (provider, _) in started.items()}
    assert counts.pop("anthropic") == 2 + len(PROVIDERS) ** 2
    assert set(counts.values()) == {2 + len(PROVIDERS)}
    assert "signature" not in "".join(request.body.decode() for request in started["bedrock"][0].requests)


def balanced(new_route: NewRoute, new_provider: NewProvider, sdk: str, *names: str) -> tuple[Route, list[Provider]]:
    providers, targets = zip(*(start(new_provider, name) for name in names))
    return new_route({"ai-proxy-advanced": {"llm_format": sdk, "targets": targets}}), list(providers)


def test_claude_only_stops_thinking_within_the_turn_of_another_model(new_route: NewRoute, new_provider: NewProvider) -> None:
    route, [claude, _] = balanced(new_route, new_provider, "anthropic", "anthropic", "deepseek")
    own, foreign = (take_turn(route, "anthropic", model, HELLO, False) for model in ["anthropic", "deepseek"])
    next_turn = [*foreign, {"role": "assistant", "content": "Two types."}, {"role": "user", "content": "Go on."}]

    for history, thinks in [(own, True), (foreign, False), (next_turn, True)]:
        take_turn(route, "anthropic", "anthropic", history, False)
        assert ("thinking" in claude.requests[-1].json()) == thinks


def test_the_reasoning_of_mistral_can_go_to_other_providers(new_route: NewRoute, new_provider: NewProvider) -> None:
    route, [*_, deepseek] = balanced(new_route, new_provider, "openai", "mistral", "anthropic", "deepseek")
    history = take_turn(route, "openai", "mistral", HELLO, False)
    history[1]["content"] = [{"type": "thinking", "thinking": [{"type": "text", "text": THOUGHT}]}, {"type": "text", "text": "Wait."}]

    for model in ["anthropic", "deepseek"]:
        take_turn(route, "openai", model, history, False)
    message = deepseek.requests[0].json()["messages"][1]
    assert (message["content"], message["reasoning_content"]) == ("Wait.", THOUGHT)


def test_mistral_gets_a_system_message_after_a_result_as_the_users(new_route: NewRoute, new_provider: NewProvider) -> None:
    route, [mistral] = balanced(new_route, new_provider, "anthropic", "mistral")
    history = take_turn(route, "anthropic", "mistral", HELLO, False)
    take_turn(route, "anthropic", "mistral", [*history, {"role": "system", "content": "Be brief."}], False)
    assert mistral.requests[-1].json()["messages"][-1] == {"role": "user", "content": "Be brief."}


def test_mistral_gets_a_reminder_that_an_agent_adds_to_a_result(new_route: NewRoute, new_provider: NewProvider) -> None:
    route, [mistral] = balanced(new_route, new_provider, "anthropic", "mistral")
    history = take_turn(route, "anthropic", "mistral", HELLO, False)
    history[-1]["content"].append({"type": "text", "text": "Be brief."})
    take_turn(route, "anthropic", "mistral", history, False)
    assert [message["content"] for message in mistral.requests[-1].json()["messages"][-3:]] == ["Bug, Story", "OK", "Be brief."]


HINTS = {"frequency_penalty": 0.5, "metadata": {"team": "a"}, "prompt_cache_key": "k", "prompt_cache_retention": "24h", "seed": 1}
HINTS |= {"safety_identifier": "anna", "store": False, "stream_options": {"include_usage": True}, "user": "anna", "verbosity": "low"}


@pytest.mark.parametrize("is_fallback", [False, True], ids=["alone", "fallback"])
@pytest.mark.parametrize("name", [name for name, (kind, *_) in PROVIDERS.items() if kind == "openai"])
def test_a_request_for_openai_works_at_each_provider(new_route: NewRoute, new_provider: NewProvider, name: str, is_fallback: bool) -> None:
    provider, target = start(new_provider, name)
    config = {"targets": [target]}
    if is_fallback:
        busy = new_provider("openai")
        busy.status = 429
        targets = [busy.target(name=f"model-of-{name}") | {"weight": 100}, target | {"weight": 1}]
        config = {"targets": targets, "balancer": {"algorithm": "priority", "failover_criteria": ["http_429", "non_idempotent"]}}
    route = new_route({"ai-proxy-advanced": config})

    messages = [
        {"role": "developer", "content": "Be brief."},
        {"role": "user", "name": "anna", "content": "Hello"},
        {"role": "user", "name": "ben", "content": [{"type": "text", "text": "Hi"}]},
    ]
    tools = [{"type": "function", "function": {"name": "now", "parameters": SCHEMA}}]
    chats = route.openai.chat.completions.with_raw_response
    response = chats.create(model=f"model-of-{name}", messages=messages, tools=tools, stream=True, **HINTS)
    assert "Hello, " in [choice.delta.content for chunk in response.parse() for choice in chunk.choices]

    # Each hint either arrives or is named.
    [sent] = (request.json() for request in provider.requests)
    arrived = {name.removeprefix("random_") for name in sent}
    omitted = response.headers.get("X-Troop-Omitted-Fields", "").replace(",", "").split()
    assert set(omitted) == HINTS.keys() - arrived
    assert not omitted or name not in ("dashscope", "deepseek", "openai", "vllm")

    if name in ("dashscope", "deepseek", "mistral"):
        messages[0]["role"] = "system"
    if name == "mistral":
        parts = [{"type": "text", "text": text} for text in ["ben:", "Hi"]]
        messages[1:] = [{"role": "user", "content": "anna:\nHello"}, {"role": "user", "content": parts}]
    assert sent["messages"] == messages


def test_the_only_target_gets_its_own_long_ids_back(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider, target = start(new_provider, "gemini")
    provider.fixed = {"choices": []}
    call = {"id": "a" * 50, "type": "function", "function": {"name": "now", "arguments": "{}"}} | SIGNATURE
    messages = [*HELLO, {"role": "assistant", "tool_calls": [call]}, {"role": "tool", "tool_call_id": call["id"], "content": "noon"}]
    new_route({"ai-proxy": target}).post({"messages": messages})
    assert provider.requests[0].json()["messages"] == messages


@pytest.mark.parametrize(
    ("name", "model", "has_tools", "wanted", "expected", "is_lost"),
    [
        ("openai", "gpt-4o", True, "medium", None, True),
        ("openai", "o3", True, "none", "low", False),
        ("openai", "gpt-5", True, "medium", "medium", False),
        ("openai", "gpt-5-mini", True, "none", "minimal", False),
        ("openai", "gpt-5.1", True, "xhigh", "high", False),
        ("openai", "gpt-5.4", True, "medium", None, True),
        ("openai", "gpt-5.4", True, "none", "none", False),
        ("openai", "gpt-5.4", False, "medium", "medium", False),
        ("openai", "gpt-5.5", True, "medium", None, True),
        ("openai", "gpt-5.6", True, None, "none", False),
        ("openai", "gpt-5.6", False, None, None, False),
        ("openai", "gpt-6-sol", True, "medium", "none", True),
        ("openai", "gpt-6-astra", False, "none", "low", False),
        ("openai", "openai/gpt-5.4", True, "medium", "medium", False),
        ("cerebras", "gpt-oss-120b", True, "xhigh", "high", False),
        ("cerebras", "zai-glm-4.7", True, "medium", None, True),
        ("cohere", "command-a-reasoning-08-2025", True, "medium", "high", False),
        ("deepseek", "deepseek-v4-pro", True, "xhigh", "xhigh", False),
        ("gemini", "gemini-2.5-flash", True, "none", "none", False),
        ("gemini", "gemini-2.5-pro", True, "none", "low", False),
        ("gemini", "gemini-3-flash-preview", True, "xhigh", "high", False),
        ("mistral", "mistral-small-latest", True, "medium", "high", False),
        ("mistral", "mistral-small-latest", True, "none", "none", False),
        ("mistral", "mistral-large-latest", True, "medium", None, True),
        ("mistral", "mistral-large-latest", True, "none", None, True),
        ("vllm", "gpt-4", True, "medium", "medium", False),
        ("xai", "grok-3-mini", True, "xhigh", "high", False),
        ("xai", "grok-code-fast-1", True, "medium", None, True),
        ("xai", "grok-4", True, "medium", None, True),
    ],
)
def test_a_model_gets_an_effort_that_it_accepts(
    new_route: NewRoute, new_provider: NewProvider, name: str, model: str, has_tools: bool, wanted: str | None, expected: str | None, is_lost: bool
) -> None:
    provider = new_provider("openai")
    target = provider.target(name=model, **OPTIONS.get(name, {}))
    target["model"]["provider"] = name
    route = new_route({"ai-proxy": target})

    in_anthropics_format = {
        None: {},
        "none": {"thinking": {"type": "disabled"}},
        "medium": {"thinking": {"type": "enabled", "budget_tokens": 8000}},
        "xhigh": {"output_config": {"effort": "xhigh"}},
    }
    for api, effort, tool in [
        (route.openai.chat.completions, {"reasoning_effort": wanted} if wanted else {}, {"type": "function", "function": {"name": "now"}}),
        (route.anthropic.messages, in_anthropics_format[wanted], {"name": "now", "input_schema": SCHEMA}),
    ]:
        tools = {"tools": [tool]} if has_tools else {}
        response = api.with_raw_response.create(model=model, messages=HELLO, max_tokens=9000, **effort, **tools)
        assert provider.requests[-1].json().get("reasoning_effort") == expected
        assert response.headers.get("X-Troop-Omitted-Fields") == (next(iter(effort)) if is_lost else None)

"""A conversation with tools and reasoning can start at any provider, and continue at any other."""

import formats
import pytest
from clients import HELLO, NewProvider, NewRoute, Route
from providers import Provider, Received

# By the name of a provider: its format, how it checks chats in OpenAI's, and its field for reasoning.
PROVIDERS = {
    "anthropic": ("anthropic", formats.chat, None),
    "bedrock": ("bedrock", formats.chat, None),
    "cerebras": ("openai", formats.cerebras_chat, "reasoning"),
    "databricks": ("openai", formats.databricks_chat, None),
    "deepseek": ("openai", formats.deepseek_chat, "reasoning_content"),
    "gemini": ("openai", formats.gemini_chat, None),
    "mistral": ("openai", formats.mistral_chat, None),
    "openai": ("openai", formats.lenient_chat, None),
}
OPTIONS = {"mistral": {"mistral_format": "openai"}}
# Only Anthropic's format allows names of more than 64 characters.
TOOL = {"anthropic": "mcp__company__default_atlassian_8080_getJiraProjectIssueTypesMetadata", "openai": "get_issue_types"}
SCHEMA = {"type": "object"}


def start(new_provider: NewProvider, name: str) -> tuple[Provider, dict]:
    """A provider whose model calls the first tool that it is offered, and its target."""
    kind, chat, reasoning = PROVIDERS[name]
    provider = new_provider(kind)
    provider.chat, provider.answer.call_prefix = chat, "functions.search:"
    provider.answer.more_fields = {reasoning: "I need the tool."} if reasoning else {}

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
    answer = message.model_dump(exclude_none=True, exclude={"tool_calls": {0: {"index"}}})
    return [*messages, answer, {"role": "tool", "tool_call_id": call.id, "content": "Bug, Story"}]


@pytest.mark.parametrize("streams", [False, True], ids=["whole", "streamed"])
def test_a_conversation_continues_at_each_provider(new_route: NewRoute, new_provider: NewProvider, sdk: str, streams: bool) -> None:
    started = {name: start(new_provider, name) for name in PROVIDERS}
    route = new_route({"ai-proxy-advanced": {"llm_format": sdk, "targets": [target for _, target in started.values()]}})

    for first in PROVIDERS:
        history = take_turn(route, sdk, first, HELLO, streams)
        for second in PROVIDERS:
            take_turn(route, sdk, second, history, streams)

    # Each request went to the provider that it names.
    assert {len(provider.requests) for provider, _ in started.values()} == {1 + len(PROVIDERS)}

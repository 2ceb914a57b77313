"""A request that is valid for the client's API stays valid for the provider's."""

import openai
import pytest
from clients import HELLO, NewProvider, NewRoute, Route
from harness import Response, wait_for
from providers import Provider

OMITTED = "X-Troop-Omitted-Fields"
MARK = {"cache_control": {"type": "ephemeral"}}
TOOL = {"name": "now", "input_schema": {"type": "object"}}
THINKING = {"max_tokens": 32_000, "thinking": {"type": "enabled", "budget_tokens": 31_999}}


def send_message(route: Route, **fields: object) -> Response:
    """Sends a request in Anthropic's format, which must succeed."""
    body = {"model": "m", "max_tokens": 50, "messages": HELLO} | fields
    response = route.gateway.request("POST", f"/{route.name}/v1/messages", body, {"anthropic-version": "2023-06-01"})
    assert response.status == 200, response.body
    return response


def tool_turns(call_id: str = "1", result: object = "noon") -> list[dict]:
    call = {"type": "tool_use", "id": call_id, "name": "now", "input": {}}
    answer = {"type": "tool_result", "tool_use_id": call_id, "content": result}
    return [*HELLO, {"role": "assistant", "content": [call]}, {"role": "user", "content": [answer]}]


@pytest.mark.parametrize(
    ("provider", "expected"),
    [
        ("openai", None),
        ("anthropic", "seed, frequency_penalty, prompt_cache_key, store"),
        ("bedrock", "seed, frequency_penalty, prompt_cache_key, store, user"),
        ("ollama", "prompt_cache_key, user, store"),
    ],
    indirect=["provider"],
)
def test_hints_that_a_provider_lacks_are_named(new_route: NewRoute, provider: Provider, expected: str | None) -> None:
    route = new_route({"ai-proxy": provider.target()})
    hints = {"seed": 1, "frequency_penalty": 0.5, "prompt_cache_key": "k", "user": "u", "store": True}
    responses = [route.post({"model": "m", "messages": HELLO, "n": 1} | more) for more in [hints, {}]]
    assert [(response.status, response.headers[OMITTED]) for response in responses] == [(200, expected), (200, None)]


@pytest.mark.parametrize("provider", ["openai", "bedrock", "ollama"], indirect=True)
def test_the_fields_of_claude_code_work_with_other_providers(new_route: NewRoute, provider: Provider) -> None:
    loaded = {"role": "system", "content": [{"type": "tool_addition", "tool": {"type": "tool_reference", "name": "later"}}]}
    result = [{"type": "tool_reference", "tool_name": "now"}, {"type": "text", "text": "noon"} | MARK]
    response = send_message(
        new_route({"ai-proxy": provider.target()}),
        messages=[*tool_turns("toolu_" + "a" * 70, result), loaded],
        tools=[TOOL | {"eager_input_streaming": True, "defer_loading": True}],
        metadata={"user_id": "u" * 176},
        context_management={"edits": [{"type": "clear_tool_uses_20250919"}]},
    )
    assert {"context_management", "defer_loading", "eager_input_streaming"} <= set(response.headers[OMITTED].split(", "))
    assert all(text in provider.requests[0].body for text in [b"noon", b"The tool later is available"])
    assert (b"cachePoint" in provider.requests[0].body) == (provider.kind == "bedrock")


@pytest.mark.parametrize("provider", ["anthropic", "bedrock"], indirect=True)
def test_histories_from_other_models_are_accepted(new_route: NewRoute, provider: Provider) -> None:
    call = {"id": "functions.now:0", "type": "function", "function": {"name": "now", "arguments": "{}"}}
    result = {"role": "tool", "tool_call_id": call["id"], "content": [{"type": "text", "text": "noon"} | MARK]}
    messages = [*HELLO, {"role": "assistant", "content": ""}, *HELLO, {"role": "assistant", "content": "\n", "tool_calls": [call]}, result]
    tools = [{"type": "function", "function": {"name": "now"}}]

    route = new_route({"ai-proxy": provider.target()})
    for options in [{}, {"tools": tools}, {"tools": tools, "tool_choice": "none"}]:
        assert route.ask(messages=messages, temperature=1.5, **options) == "Hello, world"
        assert b"noon" in provider.requests[-1].body


@pytest.mark.parametrize(
    ("limit", "expected"), [(64_000, (32_000, 31_999)), (16_000, (16_000, 8000)), (2000, (2000, 1024)), (900, (900, None))]
)
def test_thinking_fits_into_the_limit(new_route: NewRoute, new_provider: NewProvider, limit: int, expected: tuple) -> None:
    provider = new_provider("anthropic")
    response = send_message(new_route({"ai-proxy": provider.target(max_tokens=limit, temperature=0.2, top_k=5)}), **THINKING)
    sent = provider.requests[0].json()
    assert (sent["max_tokens"], sent.get("thinking", {}).get("budget_tokens")) == expected
    assert (response.headers[OMITTED], sent.get("temperature")) == ((None, None) if expected[1] else ("thinking", 0.2))


def test_openai_gets_no_option_that_its_model_lacks(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    route = new_route({"ai-proxy": provider.target(name="gpt-4o", top_k=5)})
    assert route.ask(model="gpt-4o") == "Hello, world"
    response = send_message(route, model="gpt-4o", top_k=3, output_config={"effort": "high"})
    assert response.headers[OMITTED] == "top_k, output_config.effort"


def test_an_error_names_the_field_of_the_client(new_route: NewRoute, new_provider: NewProvider) -> None:
    route = new_route({"ai-proxy": new_provider("bedrock").target()})
    image = {"type": "image_url", "image_url": {"url": "https://example.com/a.png"}}
    for name, options in {
        "parallel_tool_calls": {"parallel_tool_calls": False, "tools": [{"type": "function", "function": {"name": "now"}}]},
        "messages[1].content[0]": {"messages": [{"role": "system", "content": "Be brief"}, {"role": "user", "content": [image]}]},
        "logprobs": {"logprobs": True},
    }.items():
        with pytest.raises(openai.BadRequestError) as raised:
            route.ask(**options)
        assert raised.value.param == name


def test_a_photo_passes_by_default(new_route: NewRoute, new_provider: NewProvider) -> None:
    photo = {"type": "image_url", "image_url": {"url": "data:image/jpeg;base64," + "QUJD" * (5_000_000 // 3)}}
    route = new_route({"ai-proxy": new_provider("anthropic").target(), "ai-prompt-guard": {"deny_patterns": ["secret"]}})
    assert route.ask(messages=[{"role": "user", "content": [photo]}]) == "Hello, world"


def test_plugins_for_prompts_serve_both_formats_on_one_route(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("anthropic")
    prompts = {"ai-prompt-decorator": {"prompts": {"prepend": [{"content": "Be brief"}]}}, "ai-prompt-guard": {"deny_patterns": ["secret"]}}
    route = new_route({"ai-proxy": provider.target()} | prompts)
    assert route.ask("openai") == route.ask("anthropic")
    assert all("Be brief" in str(request.json()["system"]) for request in provider.requests)
    assert [model.id for model in route.openai.models.list()] == ["m"]


@pytest.mark.parametrize("route_type", ["llm/v1/chat", "preserve"])
def test_clients_learn_nothing_about_the_account(new_route: NewRoute, new_provider: NewProvider, route_type: str) -> None:
    provider = new_provider("openai")
    provider.status, provider.fixed = 401, provider.error("Incorrect API key provided: sk-ab***yz")
    provider.response_headers = {"anthropic-organization-id": "org", "OpenAI-Project": "project"}
    target = provider.target() | {"route_type": route_type}
    target["auth"]["allow_override"] = True
    route = new_route({"ai-proxy": target})

    for own_key in [{}, {"Authorization": "Bearer own"}]:
        response = route.post({"messages": HELLO}, **own_key)
        shown = [b"sk-ab" in response.body, *(name in response.headers for name in provider.response_headers)]
        assert (response.status, shown) == (401, [bool(own_key)] * 3)


def test_the_operator_learns_why_the_key_was_rejected(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    provider.status, provider.fixed = (403, provider.error("The region of key-openai is not supported"))
    route = new_route({"ai-proxy": provider.target()})
    assert b"region" not in route.post({"messages": HELLO}).body
    wait_for("the reason is logged", lambda: "The region of [hidden] is not supported" in route.gateway.log())


@pytest.mark.parametrize(("kind", "name"), [("anthropic", "m"), ("bedrock", "eu.anthropic.claude-sonnet-4-6")])
def test_claude_never_gets_top_p_with_a_temperature(new_route: NewRoute, new_provider: NewProvider, kind: str, name: str) -> None:
    provider = new_provider(kind)
    route = new_route({"ai-proxy": provider.target(name=name)})
    for options, omitted in [({"temperature": 0.5, "top_p": 0.875}, "top_p"), ({"temperature": None, "top_p": 0.875}, None)]:
        response = route.post({"messages": HELLO} | options)
        assert (response.status, response.headers.get("X-Troop-Omitted-Fields")) == (200, omitted)
        assert (b"0.875" in provider.requests[-1].body) != bool(omitted)


def test_the_decorator_leaves_only_real_embeddings_alone(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider, decorator = (new_provider("openai"), {"ai-prompt-decorator": {"prompts": {"prepend": [{"content": "Be brief"}]}}})
    route = new_route({"ai-proxy": provider.target("embeddings")} | decorator, strict=False)
    route.openai.embeddings.create(model="m", input="Hello", dimensions=3)

    # These routes would send the request to the Responses API, without the added message.
    for route_type in ["llm/v1/responses", "preserve"]:
        route = new_route({"ai-proxy": provider.target("responses") | {"route_type": route_type}} | decorator)
        with pytest.raises(openai.NotFoundError, match="serves embeddings"):
            route.openai.embeddings.create(model="m", input="Hello")
    assert [request.json()["input"] for request in provider.requests] == ["Hello"]

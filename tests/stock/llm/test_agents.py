"""ai-proxy and ai-prompt-guard with the histories that agents send."""

import anthropic
import pytest
from clients import HELLO, NewProvider, NewRoute
from providers import Provider


def history(arguments: str = "{}", **more: object) -> list[dict]:
    call = {"id": "1", "type": "function", "function": {"name": "now", "arguments": arguments}} | more
    return [*HELLO, {"role": "assistant", "tool_calls": [call]}, {"role": "tool", "tool_call_id": "1", "content": "noon"}]


def test_the_tool_runner_of_anthropic_works_with_its_defaults(new_route: NewRoute, provider: Provider) -> None:
    @anthropic.beta_tool
    def now() -> str:
        """Returns the time."""
        provider.answer.calls = []
        return "noon"

    provider.answer.calls = [("now", {})]
    api = new_route({"ai-proxy": provider.target() | {"llm_format": "anthropic"}}).anthropic.beta.messages
    assert api.tool_runner(model="m", max_tokens=50, messages=HELLO, tools=[now]).until_done().stop_reason == "end_turn"
    assert all(text in provider.requests[-1].body for text in [b'"Hello"', b"noon"])


def test_gemini_gets_a_placeholder_for_calls_of_other_models(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("gemini")
    provider.fixed = {"choices": []}
    route = new_route({"ai-proxy-advanced": {"targets": [provider.target()] * 2}})
    route.post({"messages": history() + history(extra_content={"google": {"thought_signature": "own"}})})
    calls = [message["tool_calls"][0] for message in provider.requests[0].json()["messages"][1::3]]
    assert [call["extra_content"]["google"]["thought_signature"] for call in calls] == ["skip_thought_signature_validator", "own"]


@pytest.mark.parametrize("provider", ["anthropic", "bedrock", "ollama"], indirect=True)
def test_histories_with_names_signatures_and_cut_off_calls_are_converted(new_route: NewRoute, provider: Provider) -> None:
    messages = history('{"zone":', extra_content={"google": {"thought_signature": "s"}})
    messages[0] = messages[0] | {"name": "planner", "provider_specific_fields": {}}
    new_route({"ai-proxy": provider.target()}).ask(messages=messages, top_logprobs=0)
    assert all(text in provider.requests[0].body for text in [b"planner:", b"invalid_json", b"zone"])


def test_ollama_gets_its_own_fields(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("ollama")
    messages = [{"role": "assistant", "content": "a", "thinking": "b"}, {"role": "tool", "content": "noon", "tool_name": "now"}]
    new_route({"ai-proxy": provider.target()}).ask(messages=messages)
    assert provider.requests[0].json()["messages"] == messages


@pytest.mark.parametrize("provider", ["openai", "bedrock"], indirect=True)
def test_options_of_anthropic_that_ask_for_nothing_are_accepted(new_route: NewRoute, provider: Provider) -> None:
    route = new_route({"ai-proxy": provider.target(name="gpt-4o") | {"llm_format": "anthropic"}})
    keep = {"context_management": {"edits": [{"type": "clear_thinking_20251015", "keep": "all"}]}}
    for thinking in [{"type": "disabled"}, {"type": "adaptive", "display": "summarized"}]:
        route.ask("anthropic", model="gpt-4o", system="", thinking=thinking, extra_body=keep)
        assert "reasoning_effort" not in provider.requests[-1].json()


def test_only_the_responses_api_has_items_without_a_role(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    route = new_route(
        {"ai-proxy": provider.target("responses") | {"route_type": "preserve"}, "ai-prompt-guard": {"allow_patterns": ["Hello"]}}
    )
    provider.answer.issued.add("r1")
    result, earlier = {"type": "function_call_output", "call_id": "1", "output": "noon"}, {"model": "m", "previous_response_id": "r1"}
    assert route.post(earlier | {"input": [result]}).status == 200
    assert route.post(earlier | {"input": [result, {"role": "user", "content": "other"}]}).status == 400
    assert route.post({"messages": [*HELLO, {"type": "reasoning", "content": "other"}]}).status == 400
    assert route.post(earlier | {"input": [result | {"role": "system", "content": "other"}]}).status == 400
    assert route.post({"previous_response_id": "", "input": [result]}).status == 400

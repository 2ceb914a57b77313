"""Coding agents, frameworks and SDKs, with the how-to's configuration and nothing but its URL and key."""

import asyncio
import math
import os
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path

import anthropic
import openai
import pytest
from clients import HELLO, NewProvider
from harness import Lab
from how_to import CLAUDE, KEY, HowTo
from mock_server import MockServer, Reply
from providers import Received
from responses_api import needed_state

HERE = Path(__file__).parent
PROMPT = "Read the note."
# The clients send nothing to their makers.
QUIET = {
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    "DISABLE_AUTOUPDATER": "1",
    "DISABLE_ERROR_REPORTING": "1",
    "DISABLE_TELEMETRY": "1",
    "LANGSMITH_TRACING": "false",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
}
QUIET_CODEX = """
check_for_update_on_startup = false
analytics.enabled = false
feedback.enabled = false
otel.metrics_exporter = "none"
features = {plugins = false, apps = false}
"""


@pytest.fixture
def how_to(lab: Lab, new_provider: NewProvider, monkeypatch: pytest.MonkeyPatch) -> HowTo:
    """Also sets the variables that the page exports."""
    page = HowTo(lab.gateway(), new_provider("openai"), new_provider("anthropic"))
    exported = dict(word.split("=") for word in page.command("export").split() if "=" in word)
    monkeypatch.delenv("ANTHROPIC_AUTH_TOKEN", raising=False)
    for name, value in (exported | QUIET | {"NO_PROXY": "127.0.0.1", "no_proxy": "127.0.0.1"}).items():
        monkeypatch.setenv(name, value)
    return page


class Task:
    """The model calls a tool that reads a note, and answers with the note's text once it has got that."""

    def __init__(self, how_to: HowTo, lab: Lab) -> None:
        self.how_to, self.folder, self.text = how_to, lab.new_folder(), secrets.token_hex(8)
        self.note = self.folder / "note.txt"
        self.note.write_text(self.text)
        # If a client tried to reach another host anyway, it would end up here.
        self.dead_end = MockServer(lab, lambda _: Reply(status=403))

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        (self.folder / ".codex").mkdir(exist_ok=True)
        (self.folder / ".codex/config.toml").write_text(QUIET_CODEX)

        # Without its install script, npm's `claude` is only a placeholder.
        [claude] = HERE.glob("node_modules/@anthropic-ai/claude-code-linux-*64")
        env = {"PATH": f"{claude}:{HERE / 'node_modules/.bin'}:{os.environ['PATH']}", "HOME": str(self.folder)}
        env |= QUIET | {"HTTP_PROXY": self.dead_end.url, "HTTPS_PROXY": self.dead_end.url, "NO_PROXY": "127.0.0.1"}
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": 120}
        return subprocess.run(["bash", "-c", f"exec env {command}"], cwd=self.folder, env=env, check=False, **options)

    def output(self, command: str) -> str:
        result = self.run(command)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def expect(self, model: str, call: tuple[str, dict], converse: Callable[[], str]) -> None:
        provider = self.how_to.provider_of(model)

        def choose_answer(received: Received) -> None:
            has_note = self.text.encode() in received.body
            provider.answer.pieces, provider.answer.calls = (["It says ", self.text], []) if has_note else (["Let me look."], [call])

        provider.on_request = choose_answer
        assert f"It says {self.text}" in converse()

        # Some clients would hide a rejection by trying again with fewer fields.
        assert (provider.rejections, len(provider.requests)) == ([], 2)
        assert not any(KEY in str(request.headers) for request in provider.requests)
        # Claude reads 5 tokens from its cache, and writes 4. Budgets round each call up to millionths.
        millionths = math.ceil(21 * 3 + 5 * 0.3 + 4 * 3.75 + 12 * 15) if model == CLAUDE else 30 * 1 + 12 * 4
        assert self.how_to.spent() == pytest.approx(2 * millionths / 1e6)

    def expect_own_tool(self, model: str, converse: Callable[[], str]) -> None:
        self.expect(model, ("read_note", {"name": str(self.note)}), converse)


@pytest.fixture
def task(how_to: HowTo, lab: Lab) -> Task:
    return Task(how_to, lab)


def read_note(name: str) -> str:
    """Reads a note."""
    return Path(name).read_text()


def codex(how_to: HowTo) -> str:
    return how_to.command("codex").replace("codex", "codex exec --skip-git-repo-check") + f" '{PROMPT}'"


def claude_code(how_to: HowTo, model: str) -> str:
    return how_to.command("claude --model").replace("qwen3", model) + f" --print '{PROMPT}'"


def vercel(how_to: HowTo, api: str, model: str) -> str:
    return f"node {HERE / 'vercel.ts'} {how_to.gateway.url}/v1 {KEY} {api} {model}"


def test_codex(how_to: HowTo, task: Task) -> None:
    task.expect("qwen3", ("exec_command", {"cmd": "cat note.txt"}), lambda: task.output(codex(how_to)))


@pytest.mark.parametrize("model", ["qwen3", CLAUDE])
def test_claude_code(how_to: HowTo, task: Task, model: str) -> None:
    task.expect(model, ("Read", {"file_path": str(task.note)}), lambda: task.output(claude_code(how_to, model)))


def test_claude_code_gets_the_arguments_of_interleaved_calls(how_to: HowTo, task: Task) -> None:
    other, text = task.folder / "other.txt", secrets.token_hex(8)
    other.write_text(text)
    answer = how_to.ollama.answer
    answer.is_interleaved = True

    def choose_answer(_: Received) -> None:
        paths = [task.note, other] if len(how_to.ollama.requests) == 1 else []
        answer.calls = [("Read", {"file_path": str(path)}) for path in paths]

    how_to.ollama.on_request = choose_answer
    task.output(claude_code(how_to, "qwen3"))
    assert all(each.encode() in how_to.ollama.requests[-1].body for each in (task.text, text))


def test_the_cached_prompt_of_an_agent_counts_at_its_own_prices(how_to: HowTo) -> None:
    usage = {"input_tokens": 100, "cache_read_input_tokens": 100_000, "cache_creation_input_tokens": 1000, "output_tokens": 300}
    how_to.anthropic.fixed = {"content": [], "usage": usage}
    anthropic.Anthropic().messages.create(model=CLAUDE, messages=HELLO, max_tokens=300)
    assert how_to.spent() == pytest.approx(0.03855)


@pytest.mark.parametrize(("api", "model"), [("responses", "qwen3"), ("chat", CLAUDE), ("messages", "qwen3")])
def test_vercel_ai_sdk(how_to: HowTo, task: Task, api: str, model: str) -> None:
    task.expect_own_tool(model, lambda: task.output(vercel(how_to, api, model)))


@pytest.mark.parametrize("client", ["codex", "vercel"])
def test_an_agent_stays_with_one_of_two_accounts(how_to: HowTo, task: Task, new_provider: NewProvider, client: str) -> None:
    """Codex sends encrypted reasoning back, and the Vercel AI SDK refers to stored items."""
    plugin = how_to.plugin("ai-proxy-advanced")
    plugin["config"]["targets"].append(new_provider("openai").target("responses", name="qwen3"))
    how_to.save(plugin)

    if client == "codex":
        test_codex(how_to, task)
    else:
        test_vercel_ai_sdk(how_to, task, "responses", "qwen3")
    assert needed_state(how_to.ollama.requests[1].json())


@pytest.mark.parametrize(
    ("model", "options"),
    [
        ("qwen3", {"model_provider": "openai", "use_responses_api": True}),
        (CLAUDE, {"model_provider": "openai", "seed": 1, "frequency_penalty": 0.5, "streaming": True}),
        ("qwen3", {"model_provider": "anthropic", "streaming": True}),
    ],
)
def test_langchain(task: Task, model: str, options: dict) -> None:
    from langchain.agents import create_agent
    from langchain.chat_models import init_chat_model

    agent = create_agent(init_chat_model(model, **options), [read_note])
    task.expect_own_tool(model, lambda: agent.invoke({"messages": [PROMPT]})["messages"][-1].text)


@pytest.mark.parametrize(("uses_responses", "model"), [(True, "qwen3"), (False, CLAUDE)])
def test_openai_agents(task: Task, uses_responses: bool, model: str) -> None:
    import agents

    async def converse() -> str:
        async with openai.AsyncOpenAI() as client:
            config = agents.RunConfig(model_provider=agents.OpenAIProvider(openai_client=client, use_responses=uses_responses))
            agent = agents.Agent(name="Reader", model=model, tools=[agents.function_tool(read_note)])
            result = agents.Runner.run_streamed(agent, PROMPT, run_config=config)
            async for _ in result.stream_events():
                pass
            return result.final_output

    task.expect_own_tool(model, lambda: asyncio.run(converse()))


def test_both_sdks_list_the_models(how_to: HowTo) -> None:
    first, second = openai.OpenAI(_strict_response_validation=True), anthropic.Anthropic(_strict_response_validation=True)
    assert [model.id for model in first.models.list()] == [CLAUDE, "nomic-embed-text", "qwen3"]
    assert [model.id for model in second.models.list()] == [CLAUDE, "qwen3"]
    assert first.models.retrieve(CLAUDE).owned_by == "anthropic"
    with pytest.raises(anthropic.NotFoundError):
        second.models.retrieve("other")
    assert how_to.gateway.request("GET", "/v1/models").status == 401


def test_tokens_are_counted_by_the_provider_or_estimated(how_to: HowTo) -> None:
    how_to.anthropic.fixed = how_to.ollama.fixed = {"object": "response.input_tokens", "input_tokens": 77}
    count = anthropic.Anthropic().messages.count_tokens
    assert count(model=CLAUDE, messages=HELLO).input_tokens == 77
    assert 1000 < count(model="qwen3", messages=[{"role": "user", "content": "word" * 1000}]).input_tokens < 1100
    assert openai.OpenAI().responses.input_tokens.count(model="qwen3", input="Hello").input_tokens == 77

    sent = [(request.path, request.json()) for request in how_to.anthropic.requests + how_to.ollama.requests]
    assert sent == [
        ("/v1/messages/count_tokens", {"model": CLAUDE, "messages": HELLO}),
        ("/v1/responses/input_tokens", {"model": "qwen3", "input": "Hello"}),
    ]
    assert how_to.spent() == 0


def test_embeddings_and_compactions_count(how_to: HowTo) -> None:
    client = openai.OpenAI()
    assert len(client.embeddings.create(model="nomic-embed-text", input="Hello", dimensions=3).data[0].embedding) == 3
    how_to.ollama.fixed = {"id": "resp_1", "output": [], "usage": {"input_tokens": 1000, "output_tokens": 100}}
    client.responses.compact(model="qwen3", input="Hello")
    assert (how_to.ollama.requests[1].path, sorted(how_to.ollama.requests[1].json())) == ("/v1/responses/compact", ["input", "model"])
    assert how_to.spent() == pytest.approx((3 + 1400) / 1e6)


def test_errors_say_what_the_route_has(how_to: HowTo) -> None:
    with pytest.raises(openai.BadRequestError, match="must be: qwen3"):
        openai.OpenAI().responses.create(model=CLAUDE, input="Hello")
    with pytest.raises(openai.NotFoundError, match="no model of this route"):
        openai.OpenAI().files.list()
    with pytest.raises(anthropic.AuthenticationError) as raised:
        anthropic.Anthropic(api_key="wrong").messages.create(model=CLAUDE, messages=HELLO, max_tokens=9)
    assert anthropic.types.ErrorResponse.model_validate(raised.value.body).error.type == "authentication_error"


def test_a_used_up_budget_stops_each_client_with_its_reason(how_to: HowTo, task: Task) -> None:
    # A day's budget would return during a test at midnight.
    plugin = how_to.plugin("ai-rate-limiting-advanced")
    plugin["config"]["policies"][0]["limits"][0]["window_size"] = 365 * 86400
    how_to.save(plugin)
    how_to.ollama.answer.completion_tokens = 10_000_000
    openai.OpenAI().chat.completions.create(model="qwen3", messages=HELLO)

    for sdk, create in [(openai, openai.OpenAI().chat.completions.create), (anthropic, anthropic.Anthropic().messages.create)]:
        with pytest.raises(sdk.RateLimitError, match=r"try again in \d+ days") as raised:
            create(model="qwen3", messages=HELLO, max_tokens=9)
        assert raised.value.request.headers["X-Stainless-Retry-Count"] == "0"

    result = task.run(claude_code(how_to, "qwen3"))
    assert result.returncode != 0 and "try again in" in result.stdout
    result = task.run(codex(how_to))
    assert result.returncode != 0 and "Quota exceeded" in result.stderr, result.stderr

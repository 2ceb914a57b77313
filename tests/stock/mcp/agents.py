"""Claude Code and Codex, whose model is a stand-in that calls the tools that a test names."""

import json
import os
import pty
import queue
import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import TypedDict
from urllib.parse import urlsplit

from harness import REPOSITORY, Lab, Process, wait_for
from mock_server import MockServer, Received, Reply

PACKAGES = REPOSITORY / "tests/stock/llm/node_modules"
PROMPT = "Do what the model says."
# The agents send nothing to their makers.
QUIET_CLAUDE = dict.fromkeys(["CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC", "DISABLE_AUTOUPDATER", "DISABLE_TELEMETRY"], "1")
QUIET_CODEX = """
check_for_update_on_startup = false
analytics.enabled = false
feedback.enabled = false
otel.metrics_exporter = "none"
features = {plugins = false, apps = false}
"""


class ToolCall(TypedDict):
    id: str
    server: str
    tool: str
    arguments: dict[str, str]


def events(*all_data: dict[str, object]) -> Reply:
    body = "".join(f"event: {data['type']}\ndata: {json.dumps(data)}\n\n" for data in all_data)
    return Reply(body.encode(), headers={"Content-Type": "text/event-stream"})


class Agent(ABC):
    """One conversation. The agent waits for its model until the test makes the next call."""

    def __init__(self, lab: Lab, servers: dict[str, str], log_in: Callable[[str], object] | None = None) -> None:
        """`servers` has the URL of each name. `log_in` takes the URL of a login page, and follows it to the callback."""
        self.lab, self.home, self.numbers = lab, lab.new_folder(), count()
        self.calls: queue.Queue[ToolCall] = queue.Queue()
        self.results: dict[str, str] = {}
        self.model = MockServer(lab, self.respond)
        self.configure(servers)

        if log_in:
            for name in servers:
                self.log_in(name, log_in)
        self.process = self.start(*self.conversation())

    @abstractmethod
    def configure(self, servers: dict[str, str]) -> None:
        """Sets `program` and `variables`, and writes the agent's files."""

    @abstractmethod
    def conversation(self) -> list[str]:
        """The arguments that start it."""

    @abstractmethod
    def respond(self, received: Received) -> Reply:
        """Acts as the model's API."""

    program: Path
    variables: dict[str, str]

    def start(self, *arguments: str, **options: object) -> Process:
        variables = {"PATH": os.environ["PATH"], "HOME": self.home, "BROWSER": "true"} | self.variables
        cleared = ["env", "-i", *(f"{name}={value}" for name, value in variables.items())]
        return self.lab.start(*cleared, self.program, *arguments, cwd=self.home, **options)

    def log_in(self, server: str, log_in: Callable[[str], object]) -> None:
        # Claude Code only logs in on a terminal.
        ends = pty.openpty()
        for end in ends:
            self.lab.callback(os.close, end)
        login = self.start("mcp", "login", server, stdin=ends[1])
        link = wait_for("the agent shows its link", lambda: login.is_ready() and re.search(r"(http\S+/authorize\S+)\s", login.log()))

        log_in(link[1])
        assert login.child.wait(60) == 0, login.log()

    def call(self, server: str, tool: str, **arguments: str) -> str:
        """Returns what the model gets as the result."""
        call_id = f"call_{next(self.numbers)}"
        self.calls.put({"id": call_id, "server": server, "tool": tool, "arguments": arguments})
        wait_for(f"the result of {tool}", lambda: self.process.is_ready() and call_id in self.results, seconds=180)
        return self.results[call_id]


class ClaudeCode(Agent):
    def configure(self, servers: dict[str, str]) -> None:
        # Without its install script, npm's `claude` is only a placeholder.
        [self.program] = PACKAGES.glob("@anthropic-ai/claude-code-linux-*64/claude")
        self.variables = QUIET_CLAUDE | {"ANTHROPIC_BASE_URL": self.model.url, "ANTHROPIC_API_KEY": "made-up", "MCP_TIMEOUT": "120000"}
        self.allowed = ",".join(f"mcp__{name}" for name in servers)
        entries = {name: {"type": "http", "url": url, "alwaysLoad": True} for name, url in servers.items()}
        (self.home / ".claude.json").write_text(json.dumps({"mcpServers": entries}))

    def conversation(self) -> list[str]:
        return ["--print", PROMPT, "--allowedTools", self.allowed]

    def respond(self, received: Received) -> Reply:
        if not urlsplit(received.path).path.endswith("/messages"):
            return Reply(status=404)
        for message in json.loads(received.body)["messages"]:
            for block in message["content"] if isinstance(message["content"], list) else []:
                if block["type"] == "tool_result":
                    self.results.setdefault(block["tool_use_id"], json.dumps(block["content"]))

        call, usage = self.calls.get(), {"input_tokens": 1, "output_tokens": 1}
        message = {"id": f"msg_{call['id']}", "type": "message", "role": "assistant", "model": "stand-in", "content": [], "usage": usage}
        block = {"type": "tool_use", "id": call["id"], "name": f"mcp__{call['server']}__{call['tool']}", "input": {}}
        return events(
            {"type": "message_start", "message": message},
            {"type": "content_block_start", "index": 0, "content_block": block},
            {
                "type": "content_block_delta",
                "index": 0,
                "delta": {"type": "input_json_delta", "partial_json": json.dumps(call["arguments"])},
            },
            {"type": "content_block_stop", "index": 0},
            {"type": "message_delta", "delta": {"stop_reason": "tool_use"}, "usage": usage},
            {"type": "message_stop"},
        )


class Codex(Agent):
    def configure(self, servers: dict[str, str]) -> None:
        self.program, self.variables = PACKAGES / ".bin/codex", {}
        lines = [QUIET_CODEX, 'model = "stand-in"', 'model_provider = "test"', 'mcp_oauth_credentials_store = "file"']
        lines.append(f'model_providers.test = {{name = "Test", base_url = "{self.model.url}/v1"}}')
        options = 'required = true, startup_timeout_sec = 120, default_tools_approval_mode = "approve"'
        lines += [f'mcp_servers.{name} = {{url = "{url}", {options}}}' for name, url in servers.items()]
        (self.home / ".codex").mkdir()
        (self.home / ".codex/config.toml").write_text("\n".join(lines))

    def conversation(self) -> list[str]:
        return ["exec", "--skip-git-repo-check", PROMPT]

    def respond(self, received: Received) -> Reply:
        if not received.path.endswith("/responses"):
            return Reply(status=404)
        for item in json.loads(received.body)["input"]:
            if item.get("type") == "function_call_output":
                self.results.setdefault(item["call_id"], json.dumps(item["output"]))

        call = self.calls.get()
        item = {"type": "function_call", "call_id": call["id"], "namespace": f"mcp__{call['server']}", "name": call["tool"]}
        response = {"id": f"resp_{call['id']}"}
        return events(
            {"type": "response.created", "response": response},
            {"type": "response.output_item.done", "item": item | {"arguments": json.dumps(call["arguments"])}},
            {"type": "response.completed", "response": response},
        )


AGENTS: dict[str, type[Agent]] = {"claude": ClaudeCode, "codex": Codex}

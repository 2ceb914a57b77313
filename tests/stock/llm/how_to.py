"""Runs the commands of docs/how-to/language-models.md, with stand-ins in place of its providers."""

import re
import subprocess

from harness import REPOSITORY, Gateway
from providers import Provider

KEY = "change-me"
CLAUDE = "claude-sonnet-4-6"
BLOCKS = re.findall(r"^```sh\n(.*?)^```$", (REPOSITORY / "docs/how-to/language-models.md").read_text(), re.MULTILINE | re.DOTALL)


class HowTo:
    def __init__(self, gateway: Gateway, ollama: Provider, anthropic: Provider) -> None:
        self.gateway, self.ollama, self.anthropic = gateway, ollama, anthropic
        for block in BLOCKS:
            if block.startswith("curl localhost:8001"):
                script = 'curl() { command curl --silent --fail-with-body --noproxy "*" "$@"; }\n' + self.localized(block)
                result = subprocess.run(["bash", "-ec", script], capture_output=True, text=True, check=False)
                assert result.returncode == 0, result.stdout

    def localized(self, block: str) -> str:
        """Replaces the page's addresses by those of the test."""
        for shown, own in {
            "localhost:8001": f"127.0.0.1:{self.gateway.admin_port}",
            "http://localhost:8000": self.gateway.url,
            "http://localhost:11434": self.ollama.url,
            "https://api.anthropic.com": self.anthropic.url,
            "url=http://localhost": "url=http://127.0.0.1:1",
        }.items():
            block = block.replace(shown, own)
        assert all(host == "127.0.0.1" for host in re.findall(r"://([\w.-]+)", block)), "the page has a new address"
        return block

    def command(self, word: str) -> str:
        """The block of the page that has this word."""
        [block] = [block for block in BLOCKS if word in block]
        return self.localized(block).strip()

    def plugin(self, name: str) -> dict:
        [plugin] = [each for each in self.gateway.admin("GET", "/plugins")["data"] if each["name"] == name]
        return plugin

    def save(self, plugin: dict) -> None:
        self.gateway.admin("PATCH", f"/plugins/{plugin['id']}", {"config": plugin["config"]})

    def provider_of(self, model: str) -> Provider:
        return self.anthropic if model == CLAUDE else self.ollama

    def spent(self) -> float:
        [budget] = self.gateway.admin("GET", "/consumers/anna/budgets")["data"]
        return budget["used"]

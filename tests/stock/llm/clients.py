"""The official SDKs, pointed at a route."""

import functools
import json
import secrets
from collections.abc import Callable, Iterator

import anthropic
import openai
from harness import Gateway, Response, wait_for
from providers import Provider

SDKS = {"openai": openai, "anthropic": anthropic}
HELLO = [{"role": "user", "content": "Hello"}]
# Long enough that sliding makes no difference during a test.
YEAR = 365 * 86400


@functools.cache
def http_client(sdk: str) -> object:
    """Shared, because each one loads all certificates."""
    return SDKS[sdk].DefaultHttpxClient(trust_env=False)


class Clients:
    """Both validate responses with their own types, which they don't by default."""

    def __init__(self, url: str, strict: bool = True) -> None:
        self.url = url
        options = {"api_key": "key-of-client", "max_retries": 0, "_strict_response_validation": strict}
        self.openai = openai.OpenAI(base_url=f"{url}/v1", http_client=http_client("openai"), **options)
        self.anthropic = anthropic.Anthropic(base_url=url, http_client=http_client("anthropic"), **options)

    def ask(self, sdk: str = "openai", **options: object) -> str:
        options = {"model": "m", "messages": HELLO, "max_tokens": 50} | options
        if sdk == "openai":
            return self.openai.chat.completions.create(**options).choices[0].message.content
        return self.anthropic.messages.create(**options).content[0].text

    def stream(self, sdk: str = "openai", **options: object) -> Iterator[str]:
        options = {"model": "m", "messages": HELLO, "max_tokens": 50} | options
        if sdk == "openai":
            with self.openai.chat.completions.create(stream=True, **options) as chunks:
                yield from filter(None, (chunk.choices[0].delta.content for chunk in chunks))
        else:
            with self.anthropic.messages.stream(**options) as events:
                yield from events.text_stream


class Route(Clients):
    def __init__(self, gateway: Gateway, plugins: dict[str, dict], strict: bool = True, **service: object) -> None:
        self.gateway, self.name = gateway, f"r{secrets.token_hex(6)}"
        super().__init__(f"{gateway.url}/{self.name}", strict)
        gateway.admin("POST", "/services", {"name": self.name, "url": "http://127.0.0.1:1"} | service)
        self.log = gateway.folder.parent / f"{self.name}.log"
        for name, config in (plugins | {"file-log": {"path": str(self.log)}}).items():
            gateway.admin("POST", f"/services/{self.name}/plugins", {"name": name, "config": config})
        gateway.admin("POST", f"/services/{self.name}/routes", {"paths": [f"/{self.name}"]})

    def post(self, body: str | dict, **headers: str) -> Response:
        return self.gateway.request("POST", f"/{self.name}/v1/chat/completions", body, {"Content-Type": "application/json"} | headers)

    def statistics(self, count: int = 1) -> list[dict]:
        wait_for("the requests are logged", lambda: self.log.exists() and self.log.read_text().count("\n") >= count)
        return [json.loads(line)["ai"]["proxy"] for line in self.log.read_text().splitlines()]

    def tokens(self, count: int = 1) -> list[tuple[int, int]]:
        return [(logged["usage"]["prompt_tokens"], logged["usage"]["completion_tokens"]) for logged in self.statistics(count)]


def budgeted(target: dict, limit: float, counted: str = "total_tokens", per: str = "consumer", **options: object) -> dict:
    limits = [{"limit": limit, "window_size": YEAR, "tokens_count_strategy": counted}]
    policy = {"id": "yearly", "match": [{"type": per, "partition_by": True}], "limits": limits, "window_type": "sliding"}
    return {"key-auth": {}, "ai-proxy": target, "ai-rate-limiting-advanced": {"policies": [policy]} | options}


def new_consumer(gateway: Gateway) -> dict[str, str]:
    """Returns its headers. The key is also its name."""
    name = secrets.token_hex(8)
    gateway.admin("POST", "/consumers", {"username": name})
    gateway.admin("POST", f"/consumers/{name}/key-auth", {"key": name})
    return {"apikey": name}


def used(route: Route, consumer: dict[str, str]) -> float:
    service = route.gateway.admin("GET", f"/services/{route.name}")["id"]
    budgets = route.gateway.admin("GET", f"/consumers/{consumer['apikey']}/budgets")["data"]
    [budget] = [budget for budget in budgets if budget["service"] == {"id": service}]
    return budget["used"]


NewRoute = Callable[..., Route]
NewProvider = Callable[[str], Provider]

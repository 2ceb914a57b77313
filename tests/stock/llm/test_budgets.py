"""ai-rate-limiting-advanced."""

import json
import math
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import openai
import pytest
from clients import HELLO, SDKS, Clients, NewProvider, NewRoute, Route, budgeted, new_consumer, used
from harness import Gateway, Lab, free_port, wait_for
from providers import Provider

CLUSTER = {"strategy": "cluster", "sync_rate": 0}


@pytest.fixture
def provider(new_provider: NewProvider) -> Provider:
    return new_provider("openai")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Gateway]]:
    with Lab(tmp_path_factory.mktemp("c")) as lab:
        yield lab.cluster()


def estimate(provider: Provider) -> int:
    """The tokens of the last prompt, from the size of the client's request."""
    sent = {name: value for name, value in provider.requests[-1].json().items() if name != "stream_options"}
    return math.ceil(len(json.dumps(sent, separators=(",", ":"))) / 4)


def test_each_consumer_has_its_budget(new_route: NewRoute, provider: Provider, sdk: str) -> None:
    route = new_route(budgeted(provider.target() | {"llm_format": sdk, "logging": {}}, 140))
    first, second = new_consumer(route.gateway), new_consumer(route.gateway)
    assert route.ask(sdk, extra_headers=first) == "".join(route.stream(sdk, extra_headers=first))
    with pytest.raises(SDKS[sdk].RateLimitError, match="AI token rate limit exceeded") as raised:
        route.ask(sdk, extra_headers=first)
    assert raised.value.response.json()["error"]["type"] == "rate_limit_error"
    assert raised.value.response.headers["X-AI-RateLimit-Remaining-year-policy-1"] == "56"
    assert route.post({"messages": HELLO}, **second).headers["X-AI-RateLimit-Limit-year-policy-1"] == "140"
    assert (used(route, first), used(route, second)) == (84, 42)


@pytest.mark.parametrize(("counted", "expected"), [("prompt_tokens", 30), ("completion_tokens", 12), ("cost", 0.00027)])
def test_routes_and_members_of_a_group_can_share(new_route: NewRoute, provider: Provider, counted: str, expected: float) -> None:
    plugins = budgeted(provider.target(input_cost=3, output_cost=15), 1000, counted, "consumer_group", namespace=counted, **CLUSTER)
    routes = [new_route(plugins), new_route(plugins)]
    gateway = routes[0].gateway
    gateway.admin("POST", "/consumer_groups", {"name": counted})
    for route in routes:
        consumer = new_consumer(gateway)
        gateway.admin("POST", f"/consumer_groups/{counted}/consumers", {"consumer": consumer["apikey"]})
        route.ask(extra_headers=consumer)
    assert used(routes[0], consumer) == 2 * expected


@pytest.mark.parametrize(("strategy", "sync_rate"), [("local", -1), ("cluster", 0), ("redis", 0), ("redis", 0.05)])
def test_reservations_end_with_their_request(new_route: NewRoute, provider: Provider, lab: Lab, strategy: str, sync_rate: float) -> None:
    port = free_port()
    if strategy == "redis":
        lab.start("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", port=port)
    route = new_route(budgeted(provider.target(), 1000, strategy=strategy, sync_rate=sync_rate, redis={"port": port}))
    consumer = new_consumer(route.gateway)
    provider.status = 500
    assert route.post({"messages": HELLO}, **consumer).status == 500
    provider.status, provider.fault = 200, "wait"
    pieces = route.stream(extra_headers=consumer)
    assert next(pieces) == "Hello, "
    wait_for("the answer is reserved", lambda: used(route, consumer) == estimate(provider) + 50)
    pieces.close()

    # The reservation of a client that has left stays. If the provider breaks off, only the sent text counts.
    assert route.statistics(2)[1]["is_estimated"]
    provider.fault = "close"
    with pytest.raises(openai.APIError):
        list(route.stream(extra_headers=consumer))
    wait_for("both are settled", lambda: used(route, consumer) == 2 * estimate(provider) + 50 + 2)


@pytest.mark.parametrize("prompt_tokens", [10, 40], ids=["overestimated", "underestimated"])
def test_100_parallel_streams_over_three_nodes(nodes: list[Gateway], provider: Provider, prompt_tokens: int) -> None:
    limit, consumer = 3000, new_consumer(nodes[0])
    route = Route(nodes[0], budgeted(provider.target(max_tokens=50), limit, **CLUSTER))
    wait_for("all have the route", lambda: all(node.request("GET", f"/{route.name}", None, consumer).status == 400 for node in nodes))
    clients = [Clients(f"{node.url}/{route.name}") for node in nodes]
    provider.fault, provider.answer.prompt_tokens, provider.answer.completion_tokens = "wait", prompt_tokens, 50

    def stream(number: int) -> bool:
        try:
            assert "".join(clients[number % 3].stream(extra_headers=consumer)) == "Hello, world"
        except openai.RateLimitError:
            return False
        return True

    with ThreadPoolExecutor(100) as threads:
        streams = [threads.submit(stream, number) for number in range(100)]
        try:
            wait_for("all are rejected or in flight", lambda: sum(each.done() for each in streams) + len(provider.requests) >= 100)
        finally:
            provider.released.set()
    admitted, reserved, actual = sum(each.result() for each in streams), estimate(provider) + 50, prompt_tokens + 50
    # so the excess is at most admitted * (actual - reserved)
    assert limit * 0.8 < admitted * reserved <= limit
    wait_for("all are settled", lambda: used(route, consumer) == admitted * actual)
    # one node can use what all have returned
    wait_for("the rest is used", lambda: not stream(1) and len(provider.requests) * actual > limit - reserved)
    assert len(provider.requests) * actual <= max(limit, admitted * actual)


def test_a_crash_takes_nothing_from_idle_consumers(lab: Lab, provider: Provider) -> None:
    nodes = lab.cluster()
    consumers = [new_consumer(nodes[0]) for _ in range(12)]
    route = Route(nodes[0], budgeted(provider.target(), 1_000_000, **CLUSTER))
    nodes[0].admin("POST", "/cluster/barrier", {})
    clients = [Clients(f"{node.url}/{route.name}") for node in nodes]
    for number, consumer in enumerate(consumers):
        for _ in range(4):
            clients[number % 3].ask(extra_headers=consumer)

    # Five seconds without requests are the documented condition. Asking for the count would recall the allowances.
    time.sleep(7)
    nodes[1].restart()
    wait_for("the node is back", lambda: all("\ntroop_cluster_alive 3\n" in node.metrics() for node in nodes))
    assert [used(route, consumer) for consumer in consumers] == [4 * 42] * len(consumers)


def test_a_wrong_content_type_hides_no_prompt(new_route: NewRoute, provider: Provider) -> None:
    route = new_route(budgeted(provider.target() | {"route_type": "preserve"}, 1000))
    consumer, form, provider.fixed = new_consumer(route.gateway), "multipart/form-data; boundary=b", {"id": "file"}
    for kind, body, status in [("text/plain", "{}", 400), (form, "{}", 400), (form, "--b--", 200)]:
        assert route.post(body, **consumer, **{"Content-Type": kind}).status == status


def test_options_cannot_evade_the_estimate(new_route: NewRoute, provider: Provider) -> None:
    route = new_route(budgeted(provider.target("completions", max_tokens=100), 1000))
    consumer = new_consumer(route.gateway)
    for options in [{"n_cmpl": 4}, {"background": "true"}, {"stream_options": []}, {"stream_options": {"Include_Usage": False}}]:
        assert route.post({"prompt": "a"} | options, **consumer).json()["error"]["param"] in options
    assert [route.post({"prompt": [item] * 20}, **consumer).status for item in ["a", 1]] == [429, 200]


def test_only_files_count_less_than_their_size(new_route: NewRoute, provider: Provider) -> None:
    route = new_route(budgeted(provider.target() | {"llm_format": "anthropic"}, 3000))
    consumer, data = new_consumer(route.gateway), "QUJD" * 10_000
    image = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": data}}
    text = {"type": "document", "source": {"type": "text", "media_type": "text/plain", "data": data}}
    for block, status in [(image, 200), (text, 429), ({"type": "tool_use", "id": "1", "name": "f", "input": image}, 429)]:
        assert route.post({"messages": [{"role": "user", "content": [block]}]}, **consumer).status == status


def test_spellings_of_a_model_have_one_budget(new_route: NewRoute, provider: Provider) -> None:
    policy = {"match": [{"type": "model", "values": ["Big"]}], "limits": [{"limit": 1, "window_size": 60}]}
    route = new_route({"ai-proxy": provider.target(name=None), "ai-rate-limiting-advanced": {"policies": [policy]}})
    assert [route.post({"messages": HELLO, "model": name}).status for name in ["BIG", "big:latest", "small"]] == [429, 429, 200]


def test_lint_finds_budgets_that_do_not_hold(gateway: Gateway, provider: Provider, tmp_path: Path) -> None:
    for options in [{}, {"max_tokens": 9, "input_cost": 1, "output_cost": 1}]:
        plugins = budgeted(provider.target(**options), 1, "cost")
        criteria = ["http_429", "non_idempotent" if options else "error"]
        plugins["ai-proxy-advanced"] = {"targets": [plugins.pop("ai-proxy")], "balancer": {"failover_criteria": criteria}}
        route = {"name": "r", "paths": ["/"], "plugins": [{"name": name, "config": config} for name, config in plugins.items()]}
        file = tmp_path / "kong.json"
        file.write_text(json.dumps({"_format_version": "3.0", "services": [{"name": "s", "url": provider.url, "routes": [route]}]}))
        result = gateway.run("config", "lint", file)
        for problem in ["without prices", "without max_tokens", "without non_idempotent"]:
            assert (problem in result.stdout + result.stderr) != bool(options), result


@pytest.mark.parametrize("prices", [{}, {"input_cost": 1}, {"output_cost": 1}])
def test_only_a_budget_of_cost_needs_prices(new_route: NewRoute, provider: Provider, prices: dict) -> None:
    for counted, status in [("total_tokens", 200), ("cost", 500)]:
        route = new_route(budgeted(provider.target(**prices), 1000, counted))
        response = route.post({"messages": HELLO}, **new_consumer(route.gateway))
        assert response.status == status
    assert "input_cost and output_cost" in response.json()["error"]["message"]


def test_an_overspent_budget_allows_what_costs_nothing(new_route: NewRoute, new_provider: NewProvider) -> None:
    priced, free = new_provider("anthropic"), new_provider("openai")
    targets = [priced.target(input_cost=1, output_cost=1), free.target(name="free", input_cost=0, output_cost=0)]
    for target in targets:
        target["model"]["model_alias"] = target["model"]["name"]
    plugins = budgeted({}, 1, "cost") | {"ai-proxy-advanced": {"targets": targets}}
    del plugins["ai-proxy"]
    route = new_route(plugins)
    consumer, priced.answer.completion_tokens = new_consumer(route.gateway), 2_000_000
    assert [route.post({"messages": HELLO, "model": name}, **consumer).status for name in ["m", "m", "free"]] == [200, 429, 200]

    priced.fixed = {"input_tokens": 7}
    assert route.anthropic.messages.count_tokens(model="m", messages=HELLO, extra_headers=consumer).input_tokens == 7

"""Requests through plugins and upstreams that have a long list."""

from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address
from itertools import count as count_up

from ..client import require
from ..entities import in_random_order, plugin, service_with, word
from ..node import Node
from ..scenario import CONSTANT, Row, Scenario
from ..services import http_service


def plugin_lists(node: Node, count: int) -> Iterator[Row]:
    url, names = http_service(node), [word(number) for number in range(count)]
    plugins = {
        "regexes": plugin("cors", origins=[rf"https://.*\.{name}\.example\.com" for name in names]),
        "origins": plugin("cors", origins=[f"https://www.{name}.example.com" for name in names]),
        "bots": plugin("bot-detection", deny=[rf"{name}/\d+" for name in names]),
        "ranges": plugin("ip-restriction", deny=[f"{IPv4Address('10.0.0.0') + 512 * number}/24" for number in range(count)]),
        "rules": plugin("route-by-header", rules=[{"condition": {"x-tenant": name}, "upstream_name": "tenants"} for name in names]),
    }
    services = [service_with(name, url, each) for name, each in plugins.items()]
    # A request only reaches the service if a rule matches.
    services[-1]["url"] = "http://127.0.0.1:1"
    node.load(services=services, upstreams=[{"name": "tenants", "targets": [{"target": url.removeprefix("http://")}]}])
    numbers, versions = in_random_order(count), count_up()

    def from_origin(path: str) -> None:
        origin = f"https://www.{word(next(numbers))}.example.com"
        response = node.proxy.get(path, headers={"Origin": origin})
        require(response.headers["Access-Control-Allow-Origin"] == origin, f"{origin} isn't allowed")

    def from_bot() -> None:
        node.proxy.call("GET", "/bots", headers={"User-Agent": f"{word(next(numbers))}/{next(versions)}"}, status=403)

    yield Row("`cors` with regexes", CONSTANT, partial(from_origin, "/regexes"))
    yield Row("`cors` with origins", CONSTANT, partial(from_origin, "/origins"))
    yield Row("`bot-detection`, for a new user agent", CONSTANT, from_bot)
    yield Row("`ip-restriction`", CONSTANT, partial(node.proxy.get, "/ranges", "received"))
    yield Row("`route-by-header`", CONSTANT, lambda: node.proxy.get("/rules", "received", {"X-Tenant": word(next(numbers))}))


SCENARIOS = [Scenario("lists", 100, "entries", plugin_lists)]

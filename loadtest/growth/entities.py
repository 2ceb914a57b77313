"""The entities that several scenarios use."""

import hashlib
import random
from collections.abc import Iterator
from itertools import cycle

from .client import Json

LIMIT: Json = {"name": "rate-limiting", "config": {"minute": 1_000_000}}
RESTRICTION: Json = {"name": "ip-restriction", "config": {"allow": ["10.0.0.0/8", "127.0.0.1"]}}
KEY_AUTH: Json = {"name": "key-auth"}
ROUTE_PLUGINS: list[Json] = [KEY_AUTH, LIMIT, {"name": "cors"}, RESTRICTION]


def word(number: int) -> str:
    """A name of 8 to 13 characters for a number. Unlike counted names, these have no common start and no order."""
    return "n" + hashlib.sha256(str(number).encode()).hexdigest()[: 7 + number % 6]


def in_random_order(count: int) -> Iterator[int]:
    """All numbers below `count`, again and again. Each run has the same order."""
    return cycle(random.Random(count).sample(range(count), count))


def plugin(name: str, /, **config: object) -> Json:
    return {"name": name, "config": config}


def service_with(name: str, url: str, *plugins: Json) -> Json:
    """A service with one route, which has these plugins and the path `/NAME`."""
    return {"name": name, "url": url, "routes": [{"name": name, "paths": [f"/{name}"], "plugins": list(plugins)}]}


def key_of(number: int) -> dict[str, str]:
    """The header with a consumer's key."""
    return {"apikey": f"key-{word(number)}-{number:012}"}


def consumer(number: int) -> Json:
    return {"username": word(number), "keyauth_credentials": [{"key": key_of(number)["apikey"]}]}


def company(routes: int, url: str = "http://127.0.0.1:1") -> Json:
    """A mixed configuration, with about three entities for each route."""
    targets = [{"target": url.removeprefix("http://")}, {"target": "127.0.0.1:2", "weight": 0}]
    return {
        "services": [company_service(number) for number in range(routes // 10)],
        "upstreams": [{"name": f"upstream-{number}", "targets": targets} for number in range(routes // 50 + 1)],
        "consumers": [company_consumer(number) for number in range(routes // 5)],
        "plugins": [plugin("prometheus", latency_metrics=True, status_code_metrics=True), {"name": "usage"}],
    }


def company_service(number: int) -> Json:
    """Ten routes with a plugin each. In every tenth service, the last one is the canary of the first."""
    routes: list[Json] = [
        {"name": f"route-{at}", "paths": [f"/api/{at}/"], "plugins": [ROUTE_PLUGINS[at % len(ROUTE_PLUGINS)]]}
        for at in range(number * 10, number * 10 + 10)
    ]
    if number % 10 == 0:
        routes[-1] |= {"paths": routes[0]["paths"], "plugins": [*routes[0]["plugins"], plugin("canary", percentage=10)]}
    return {"name": f"service-{number}", "host": f"upstream-{number // 5}", "routes": routes}


def company_consumer(number: int) -> Json:
    """A consumer with a key and a group. Two of ten have a plugin, which applies to all routes."""
    plugins = {0: [LIMIT], 1: [RESTRICTION]}.get(number % 10, [])
    return consumer(number) | {"acls": [{"group": f"group-{number // 10}"}], "plugins": plugins}

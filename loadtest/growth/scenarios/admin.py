"""The Admin API of a node with a large configuration."""

import time
from collections.abc import Iterator
from functools import partial

from ..client import Json
from ..entities import LIMIT, company, word
from ..node import Node
from ..scenario import CONSTANT, LINEAR, Row, Scenario

# A node checks for alerts every five seconds.
IDLE_SECONDS = 5.5


def large_configuration(node: Node, routes: int) -> Iterator[Row]:
    admin, name = node.admin, word(2)
    file = node.write("company", company(routes))
    yield Row("`config db_import`", LINEAR, partial(node.command, "config", "db_import", file), is_one_off=True)
    change = admin.get("/changes?size=1").json()["data"][0]["id"]

    yield Row("`GET /access`", LINEAR, partial(admin.get, "/access", f'"routes":{routes // 10 * 10}'))
    yield Row("What a consumer can reach", LINEAR, partial(admin.get, f"/consumers/{name}/access", "route-0"))
    yield Row("`GET /changes`", CONSTANT, partial(admin.get, "/changes", change))
    yield Row("`GET /search`", LINEAR, partial(admin.get, "/search?q=route-7", "route-7"))
    yield Row("A dry run of deleting a route", LINEAR, partial(admin.call, "DELETE", "/routes/route-1?dry_run=1", expect="route-1"))

    new_entities: list[tuple[str, str, Json]] = [
        ("a service", "/services", {"host": "new.test"}),
        ("a route", "/services/service-0/routes", {"paths": ["/new"]}),
        ("a target", "/upstreams/upstream-0/targets", {"target": "127.0.0.1:3"}),
        ("a credential", f"/consumers/{name}/key-auth", {"key": "a-new-key-that-is-long-enough"}),
        ("a route's plugin", "/routes/route-2/plugins", LIMIT),
        ("a consumer's plugin", f"/consumers/{name}/plugins", LIMIT),
        ("a global plugin", "/plugins", {"name": "correlation-id"}),
    ]
    for entity, path, body in new_entities:
        yield Row(f"Create and delete {entity}", CONSTANT, partial(node.create_and_delete, path, body))

    yield Row("Restart", LINEAR, partial(node.restart, "/routes/route-7"), is_one_off=True)
    yield Row("Idle, with a check for alerts", LINEAR, partial(time.sleep, IDLE_SECONDS))

    def revert() -> None:
        admin.call("POST", f"/changes/{change}/revert")
        admin.call("GET", "/routes/route-7", status=404)

    yield Row("Revert everything", LINEAR, revert, is_one_off=True)


SCENARIOS = [Scenario("admin", 1_000, "routes", large_configuration)]

"""Many consumers: their lists, plans, quotas and bills."""

import math
from collections.abc import Iterator
from functools import partial
from itertools import islice

from ..client import require
from ..entities import KEY_AUTH, consumer, in_random_order, key_of, plugin, service_with, word
from ..node import BATCH_SIZE, Node
from ..scenario import CONSTANT, LINEAR, Row, Scenario
from ..services import http_service


def consumer_lists(node: Node, count: int) -> Iterator[Row]:
    admin, name = node.admin, word(7)
    bodies = ({"username": word(number), "tags": [f"region-{number % 4}"]} for number in range(count))

    def create_batch() -> None:
        node.create_all("/consumers", islice(bodies, BATCH_SIZE))

    yield Row("Create all through `/batch`", LINEAR, create_batch, is_one_off=True, calls=math.ceil(count / BATCH_SIZE))
    yield Row("The first page", CONSTANT, partial(admin.get, "/consumers", "username"))
    yield Row("The first sorted page", LINEAR, partial(admin.get, "/consumers?sort=username", "username"))
    yield Row("All pages", LINEAR, partial(admin.read_all_pages, "/consumers", count))

    # A node keeps the result of a search, so only the first time shows what that costs.
    for query in ("sort=username", "q=region&sort=-created_at"):
        yield Row(f"All pages of `?{query}`", LINEAR, partial(admin.read_all_pages, f"/consumers?{query}", count), is_one_off=True)

    yield Row("`GET /search`", LINEAR, partial(admin.get, f"/search?q={name}&size=12", name))
    yield Row("`GET /search` with a typo", LINEAR, partial(admin.get, f"/search?q=x{name[1:]}&size=12", '"data":[]'))
    yield Row("`GET /tags/TAG`", CONSTANT, partial(admin.get, "/tags/region-1", "consumers"))
    yield Row("Create and delete a consumer", CONSTANT, partial(node.create_and_delete, "/consumers", {"username": "new"}))
    yield Row("Restart", LINEAR, partial(node.restart, f"/consumers/{name}"), is_one_off=True)


def plans(node: Node, count: int) -> Iterator[Row]:
    """Each plan has 50 customers."""
    admin, name, plan_count = node.admin, word(7), count // 50 + 1
    quota = plugin("rate-limiting", quota="api", minute=100_000, month=1_000_000, policy="cluster")
    node.load(
        services=[service_with("orders", http_service(node))],
        routes=[{"name": "my-usage", "paths": ["/my/usage"], "plugins": [{"name": "usage-page"}]}],
        plugins=[KEY_AUTH, {"name": "usage"}, quota],
        consumer_groups=[{"name": f"plan-{number}", "plugins": [quota]} for number in range(plan_count)],
        consumers=[consumer(number) | {"groups": [{"name": f"plan-{number % plan_count}"}]} for number in range(count)],
    )
    numbers = in_random_order(count)

    def request() -> None:
        response = node.proxy.get("/orders", "received", key_of(next(numbers)))
        require(response.headers["X-RateLimit-Remaining-Month"], "no quota applies")

    def suspend() -> None:
        admin.call("PUT", f"/consumers/{name}/suspension", {"message": "Please pay"})
        node.proxy.call("GET", "/orders", headers=key_of(7), status=403)
        admin.call("DELETE", f"/consumers/{name}/suspension")

    def change_plan() -> None:
        admin.call("POST", f"/consumers/{name}/consumer_groups", {"group": "plan-0"})
        admin.call("DELETE", f"/consumers/{name}/consumer_groups/plan-0")

    yield Row("The first request of each consumer", LINEAR, request, is_one_off=True, calls=count)
    yield Row("A request with a quota and `usage`", CONSTANT, request)
    yield Row("`usage-page`", CONSTANT, lambda: node.proxy.get("/my/usage", '"remaining"', key_of(next(numbers))))
    yield Row("A consumer's quotas", CONSTANT, partial(admin.get, f"/consumers/{name}/quotas", '"api"'))
    yield Row("`GET /near-limit`", LINEAR, partial(admin.get, "/near-limit", '"data"'))
    yield Row("A report by consumer", LINEAR, partial(admin.get, "/usage?by=consumer,group", name))
    yield Row("A report of one consumer", CONSTANT, partial(admin.get, f"/usage?by=day,route&consumer={name}", "orders"))
    yield Row("`troop usage --csv`", LINEAR, partial(node.command, "usage", "--by", "consumer,group", "--csv", expect=name))
    yield Row("`troop quotas`", CONSTANT, partial(node.command, "quotas", name, expect="quota api"))
    yield Row("Suspend a consumer and end that", CONSTANT, suspend)
    yield Row("Add a consumer to a plan and remove it", CONSTANT, change_plan)
    yield Row(
        "`config db_export` with usage", LINEAR, partial(node.command, "config", "db_export", node.folder / "backup.yml"), is_one_off=True
    )


SCENARIOS = [Scenario("consumers", 5_000, "consumers", consumer_lists), Scenario("plans", 500, "consumers", plans)]

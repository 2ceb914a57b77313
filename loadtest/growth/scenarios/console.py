"""The requests that the console's pages and Prometheus make, on a node whose routes have all had traffic."""

import gzip
from collections.abc import Iterator
from functools import partial

from ..client import require
from ..entities import company, key_of, word
from ..node import Node
from ..scenario import CONSTANT, LINEAR, Row, Scenario
from ..services import http_service

# The requests of each page, with a text that their responses have. A page about one entity may only grow by `CONSTANT`.
PAGES = [
    ("Each page's alerts and status", LINEAR, {"/alerts": '"data"', "/status": '"server"'}),
    (
        "The overview",
        LINEAR,
        {
            "/series?of=all&from=1h&measure=requests,failed": '"requests"',
            "/series?of=route&from=1h&sort=-requests&size=5": "route-",
            "/changes?size=100": '"data"',
            "/routes?total=only": '"total"',
        },
    ),
    (
        "The traffic in the list of routes",
        LINEAR,
        {"/series?of=route&from=1h&size=900&step=300&measure=requests,failed,unanswered": "route-"},
    ),
    (
        "A route",
        CONSTANT,
        {
            "/routes/route-4?details=1": "route-4",
            "/routes/route-4/effective": "key-auth",
            "/routes/route-4/plugins?details=1": "key-auth",
            "/series?of=route&id=route-4&from=1h": '"requests"',
        },
    ),
    ("A service", CONSTANT, {"/services/service-1?details=1": "service-1", "/services/service-1/routes?details=1": "route-10"}),
    ("An upstream", CONSTANT, {"/upstreams/upstream-0?health=1&details=1": "127.0.0.1"}),
    (
        "A consumer",
        CONSTANT,
        {
            f"/consumers/{word(2)}?details=1": word(2),
            f"/consumers/{word(2)}/key-auth?usage=1": '"key"',
            f"/series?of=consumer&id={word(2)}&from=1h": '"requests"',
        },
    ),
    ("The list of consumers", LINEAR, {"/consumers?size=100&total=1&sort=username&details=1&usage=1": "username"}),
    ("Recent requests", LINEAR, {"/requests?size=100": '"data"'}),
    ("Usage", LINEAR, {"/usage?by=day": '"requests"', "/usage?by=route&size=100": "route-"}),
]


def pages(node: Node, routes: int) -> Iterator[Row]:
    admin, entities = node.admin, company(routes, http_service(node))
    node.load(**entities)
    paths = {route["paths"][0] for service in entities["services"] for route in service["routes"]}
    for number, path in enumerate(sorted(paths)):
        node.proxy.get(path, "received", key_of(number % len(entities["consumers"])))
    node.proxy.get("/api/4/", word(2), key_of(2))

    def read(requests: dict[str, str]) -> None:
        for path, text in requests.items():
            admin.get(path, text)

    def list_routes() -> None:
        admin.read_all_pages("/services", len(entities["services"]))
        admin.read_all_pages("/routes?details=1", 10 * len(entities["services"]))
        admin.read_all_pages("/upstreams?details=1", len(entities["upstreams"]))

    def scrape(coding: str) -> None:
        response = admin.get("/metrics", headers={"Accept-Encoding": coding})
        require(response.headers.get("Content-Encoding", "identity") == coding, f"the metrics don't have the encoding {coding}")
        text = gzip.decompress(response.body) if coding == "gzip" else response.body
        require(b'route="route-7"' in text, "the metrics lack a route")

    for name, max_growth, requests in PAGES:
        yield Row(name, max_growth, partial(read, requests))
    yield Row("The list of routes", LINEAR, list_routes)

    deletion = {"requests": [{"method": "DELETE", "path": "/routes/route-1"}]}
    yield Row("The confirmation of a deletion", LINEAR, partial(admin.call, "POST", "/batch?dry_run=1", deletion, expect="route-1"))
    yield Row("`GET /metrics`", LINEAR, partial(scrape, "identity"))
    yield Row("`GET /metrics` with gzip", LINEAR, partial(scrape, "gzip"))


SCENARIOS = [Scenario("console", 500, "routes", pages)]

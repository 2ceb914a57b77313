"""Requests and changes among many routes that only differ in one way, in each router flavor."""

import json
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial

from ..client import Json, require
from ..entities import in_random_order, plugin, word
from ..node import Node
from ..scenario import CONSTANT, LINEAR, Row, Scenario

FLAVORS = ("traditional", "traditional_compatible", "expressions")


@dataclass(frozen=True)
class RouteKind:
    """In all texts, `NAME` stands for what is different in each route."""

    name: str
    # The route in the traditional flavors, and its expression in the third one.
    fields: Json
    expression: str
    # A request that it matches.
    path: str
    headers: dict[str, str] = field(default_factory=dict)
    # The flavors that can express it.
    flavors: tuple[str, ...] = FLAVORS


def regex_kind(name: str, regex: str, path: str) -> RouteKind:
    return RouteKind(name, {"paths": [f"~{regex}"], "methods": ["GET"]}, f'http.path ~ r#"^{regex}"#', path)


KINDS = [
    RouteKind("prefix", {"paths": ["/api/NAME/"]}, 'http.path ^= "/api/NAME/"', "/api/NAME/7"),
    RouteKind("wildcard-host", {"hosts": ["*.NAME.test"]}, 'http.host =^ ".NAME.test"', "/", {"Host": "www.NAME.test"}),
    regex_kind("openapi", "/orgs/(?<org>[^#?/]+)/NAME/(?<id>[^#?/]+)$", "/orgs/acme/NAME/7"),
    regex_kind("word-class", r"/api/v\d+/(?<a>\w+)/NAME/(?<b>\w+)$", "/api/v2/acme/NAME/7"),
    regex_kind("ingress-nginx", "/NAME(/|$)(.*)", "/NAME/orders"),
    regex_kind("any-case", "/(?i)shop/NAME(/|$)(.*)", "/Shop/NAME/orders"),
    RouteKind("look-ahead", {"paths": [r"~/v\d+/NAME/(?!internal)"]}, "", "/v1/NAME/orders", flavors=("traditional",)),
    RouteKind(
        "header",
        {"paths": ["/api"], "headers": {"x-tenant": ["NAME"]}},
        'http.path ^= "/api" && http.headers.x_tenant == "NAME"',
        "/api",
        {"X-Tenant": "NAME"},
    ),
    RouteKind(
        "header-regex",
        {"paths": ["/api"], "headers": {"x-client": [r"~*^NAME/[0-9]+"]}},
        'http.path ^= "/api" && http.headers.x_client ~ "^NAME/[0-9]+"',
        "/api",
        {"X-Client": "NAME/12"},
    ),
    RouteKind("query", {}, 'http.path == "/rpc" && http.queries.action == "NAME"', "/rpc?action=NAME", flavors=("expressions",)),
]


def among_routes(kind: RouteKind, fields: Json, node: Node, count: int) -> Iterator[Row]:
    def route(number: int) -> Json:
        return {"name": word(number), **json.loads(json.dumps(fields).replace("NAME", word(number)))}

    def request(number: int) -> None:
        name, exists = word(number), number < count
        headers = {header: value.replace("NAME", name) for header, value in kind.headers.items()} | {"Kong-Debug": "1"}
        response = node.proxy.call("GET", kind.path.replace("NAME", name), headers=headers, status=200 if exists else 404)
        require(response.headers["Kong-Route-Name"] == (name if exists else None), f"the request for {name} took another route")

    # The gateway responds itself, so that routing is a large part of the cost.
    routes = [route(number) for number in range(count)]
    node.load(
        services=[{"name": "api", "host": "127.0.0.1", "routes": routes, "plugins": [plugin("request-termination", status_code=200)]}]
    )
    numbers = in_random_order(count)

    def any_request() -> None:
        request(next(numbers))

    yield Row("The first request to each route", LINEAR, any_request, is_one_off=True, calls=count)
    yield Row("A request", CONSTANT, any_request)
    yield Row("A request without a route", CONSTANT, partial(request, count))
    yield Row("Create and delete a route", CONSTANT, partial(node.create_and_delete, "/services/api/routes", route(count)))

    def change_fifty() -> None:
        for _ in range(50):
            number = next(numbers)
            node.admin.call("PATCH", f"/routes/{word(number)}", {"tags": [uuid.uuid4().hex]})

    # The router merges its lists after at most this many changes, so each sample includes that.
    yield Row("Change 50 routes, one at a time", CONSTANT, change_fifty)


def scenarios() -> Iterator[Scenario]:
    for kind in KINDS:
        for flavor in kind.flavors:
            fields = {"expression": kind.expression} if flavor == "expressions" else kind.fields
            settings = {"router_flavor": flavor, "allow_debug_header": "on"}
            yield Scenario(f"router/{flavor}/{kind.name}", 200, "routes", partial(among_routes, kind, fields), settings)


SCENARIOS = list(scenarios())

"""Commands with large files, and with small ones beside a large configuration."""

from collections.abc import Iterator
from functools import partial
from itertools import count as count_up

from ..client import Json
from ..entities import KEY_AUTH, company, word
from ..node import Node
from ..scenario import CONSTANT, LINEAR, Row, Scenario


def large_files(node: Node, routes: int) -> Iterator[Row]:
    file = node.write("company", company(routes))
    config = partial(node.command, "config")

    yield Row(
        "The first `config sync --in-parts`", LINEAR, partial(config, "sync", "--in-parts", file, expect="is in sync"), is_one_off=True
    )
    yield Row("`config parse`", LINEAR, partial(config, "parse", file))
    yield Row("`config lint`", LINEAR, partial(config, "lint", file))
    yield Row("`config diff` without differences", LINEAR, partial(config, "diff", "--non-zero-exit-code", file))
    yield Row("`config dump`", LINEAR, partial(config, "dump", expect="route-7"))
    yield Row("`explain`", LINEAR, partial(node.command, "explain", "http://localhost/api/7/", expect="route-7"))
    yield Row("`changes`", CONSTANT, partial(node.command, "changes", expect="created"))
    versions = count_up()

    def sync_own_service() -> None:
        service = {"name": "own", "host": "own.test", "routes": [{"name": "own", "paths": [f"/own/{next(versions)}"]}]}
        config("sync", node.write("own", {"_info": {"select_tags": ["own"]}, "services": [service]}), expect="is in sync")

    yield Row("`config sync` of one service with `select_tags`", CONSTANT, sync_own_service)


def regex_routes(node: Node, count: int) -> Iterator[Row]:
    """The routes are like those that are made from an OpenAPI description."""

    def route(name: str, resource: str) -> Json:
        return {"name": name, "methods": ["GET"], "paths": [f"~/orgs/(?<org>[^#?/]+)/{resource}/(?<id>[^#?/]+)$"]}

    routes = [route(word(number), word(number)) for number in range(count)]
    service = {"name": "api", "host": "api.test", "routes": routes, "plugins": [KEY_AUTH]}
    node.load(services=[service])
    routes[7] = route(word(7), "moved")
    file, path = node.write("changed", {"services": [service]}), f"/routes/{word(7)}"

    def change_and_undo() -> None:
        node.admin.call("PATCH", path, routes[7], expect="moved")
        node.command("undo", "--force")
        node.admin.get(path, f"/{word(7)}/")

    yield Row("`config diff` of one route", LINEAR, partial(node.command, "config", "diff", file, expect="moved"))
    yield Row("A dry run of changing one", LINEAR, partial(node.admin.call, "PATCH", f"{path}?dry_run=1", routes[7], expect="moved"))
    yield Row("Change one, and `undo`", LINEAR, change_and_undo)
    yield Row("`config lint`", LINEAR, partial(node.command, "config", "lint", file))


SCENARIOS = [Scenario("commands/company", 1_000, "routes", large_files), Scenario("commands/regexes", 100, "routes", regex_routes)]

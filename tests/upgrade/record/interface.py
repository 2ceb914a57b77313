"""Lists the names that users rely on: flags, settings, endpoints, fields, metrics and chart values."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import yaml
from gateway import Gateway, Json
from scenario import plugins

# Commands that the help of some versions doesn't list.
HIDDEN = ["hybrid"]
# The folders with the gateway's code. Earlier versions lack some.
SOURCES = ["src", "crates", "plugins"]
# Responses that have the same fields in every run.
RESPONSES = [
    "/",
    "/status",
    "/cluster/status",
    "/cluster/nodes",
    "/changes?size=1",
    "/upstreams/pool/health",
]


def commands(node: Gateway, words: list[str]) -> Iterator[str]:
    text, name = node.command(*words, "--help"), " ".join(["troop", *words])
    yield f"command {name}"
    for flags in re.findall(r"^ {2,6}(-[\w-]+(?:, -[\w-]+)*)", text, re.MULTILINE):
        yield from (f"flag {name} {flag}" for flag in flags.split(", "))
    listed = "".join(re.findall(r"^\S.*ommands:\n((?:.+\n)*)", text, re.MULTILINE))
    for word in re.findall(r"^  ([a-z][\w-]*)", listed, re.MULTILINE) + ([] if words else HIDDEN):
        if word != "help":
            yield from commands(node, [*words, word])


def schema_fields(path: str, schema: dict[str, Json]) -> Iterator[str]:
    for entry in [*schema.get("fields", []), *schema.get("shorthand_fields", [])]:
        for name, field in entry.items():
            yield f"field {path}.{name}"
            yield from schema_fields(f"{path}.{name}", field)
    for inner in ("elements", "values"):
        if inner in schema:
            yield from schema_fields(path, schema[inner])


def response_fields(path: str, value: Json) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from response_fields(path, item)
    elif isinstance(value, dict):
        for name, inner in value.items():
            yield f"response {path}.{name}"
            yield from response_fields(f"{path}.{name}", inner)


def endpoints(node: Gateway) -> Iterator[str]:
    def unnamed(path: str) -> str:
        return re.sub(r"\{[^}]*\}", "{}", path)

    for path in node.call("GET", "/endpoints")["data"]:
        yield f"endpoint {unnamed(path)}"
    for path, operations in node.call("GET", "/openapi.json")["paths"].items():
        for method in operations.keys() - {"parameters"}:
            yield f"endpoint {unnamed(path)} {method.upper()}"


def metrics(node: Gateway, source: Path) -> Iterator[str]:
    for name, labels in re.findall(
        r"^(\w+)(\{.*\})? ", node.send("GET", "/metrics").text, re.MULTILINE
    ):
        if not name.startswith("troop_"):
            yield f"metric {name}"
            yield from (f"metric {name} {label}" for label in re.findall(r'(\w+)="', labels))
    # many of these only appear once something has happened
    for file in (file for folder in SOURCES for file in (source / folder).rglob("*.rs")):
        code = file.read_text().partition("#[cfg(test)]\nmod tests {")[0]
        if not re.search("test|^(src|crates)/store", str(file.relative_to(source))):
            yield from (f"name {name}" for name in re.findall(r'"((?:kong_ai|troop)_\w+)"', code))


def value_keys(path: str, values: Json) -> Iterator[str]:
    if isinstance(values, dict):
        for name, inner in values.items():
            yield f"{path}{name}"
            yield from value_keys(f"{path}{name}.", inner)


def schema_keys(path: str, schema: Json) -> Iterator[str]:
    properties = schema.get("properties") if isinstance(schema, dict) else None
    if isinstance(properties, dict):
        for name, inner in properties.items():
            # The schema `false` forbids a value.
            if inner is not False:
                yield f"{path}{name}"
                yield from schema_keys(f"{path}{name}.", inner)


def chart_values(source: Path) -> set[str]:
    """Returns the values that the Helm chart has a default or a schema for."""
    defaults = yaml.safe_load((source / "deploy/helm/values.yaml").read_text())
    schema = json.loads((source / "deploy/helm/values.schema.json").read_text())
    return {f"chart {key}" for key in (*value_keys("", defaults), *schema_keys("", schema))}


def names(node: Gateway, source: Path) -> list[str]:
    found = {*commands(node, []), *endpoints(node), *metrics(node, source), *chart_values(source)}
    settings = (source / "config/troop.conf").read_text()
    found.update(f"setting {name}" for name in re.findall(r"^#(\w+) =", settings, re.MULTILINE))
    entities = {file.name.partition(".")[0] for file in source.glob("tests/golden/schemas/*")}
    vaults = [f"vaults/{name}" for name in ("env", "hcv", "aws", "gcp", "azure")]
    for name in [*entities, *vaults, *(f"plugins/{plugin}" for plugin in plugins(node))]:
        found.update(schema_fields(name, node.call("GET", f"/schemas/{name}")))
    for path in RESPONSES:
        found.update(response_fields(f"{path} ", node.call("GET", path)))
    return sorted(found)

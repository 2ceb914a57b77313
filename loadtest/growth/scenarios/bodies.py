"""Requests and responses with large bodies."""

import gzip
import json
from collections.abc import Iterator
from functools import partial

from ..client import require
from ..entities import plugin, service_with, word
from ..node import Node
from ..scenario import LINEAR, Row, Scenario
from ..services import grpc_service, http_service, json_reply

PROTO = """
syntax = "proto3";
import "google/api/annotations.proto";
import "google/protobuf/empty.proto";
import "google/protobuf/struct.proto";

service Documents {
  rpc Store(google.protobuf.Struct) returns (google.protobuf.Empty) {
    option (google.api.http) = { post: "/documents" body: "*" };
  }
}
"""
ORDERS_SCHEMA = {"type": "object", "properties": {"orders": {"type": "array", "items": {"type": "object", "required": ["id", "note"]}}}}


def json_bodies(node: Node, kilobytes: int) -> Iterator[Row]:
    orders = {
        "orders": [{"id": number, "customer": word(number), "note": f"Deliver to {word(-number)}"} for number in range(kilobytes * 13)]
    }
    text = json.dumps(orders).encode()
    request_plugins = [
        plugin("request-validator", version="draft4", body_schema=json.dumps(ORDERS_SCHEMA)),
        plugin("request-transformer", add={"body": ["source:gateway"]}),
        plugin("json-threat-protection", max_body_size=10_000_000, max_container_depth=5),
        plugin("injection-protection", injection_types=["sql", "js"], locations=["body"]),
    ]
    response_plugins = [
        plugin("response-transformer", add={"json": ["source:gateway"]}),
        plugin("jq", response_jq_program='{source: "gateway", ids: [.orders[].id]}'),
    ]
    reply = json_reply(orders)
    receiver, sender = http_service(node), http_service(node, lambda _headers, _body: reply)
    node.load(
        services=[
            *(service_with(each["name"], receiver, each) for each in request_plugins),
            *(service_with(each["name"], sender, each) for each in response_plugins),
            service_with("cached", sender, plugin("proxy-cache", strategy="memory")),
        ]
    )

    for each in request_plugins:
        yield Row(f"`{each['name']}`", LINEAR, partial(node.proxy.call, "POST", f"/{each['name']}", text, expect="received"))
    for each in response_plugins:
        yield Row(f"`{each['name']}`", LINEAR, partial(node.proxy.get, f"/{each['name']}", "gateway"))

    def cache_hit(coding: str) -> None:
        response = node.proxy.get("/cached", headers={"Accept-Encoding": coding})
        require(response.headers["X-Cache-Status"] == "Hit", "the response isn't from the cache")
        require((gzip.decompress(response.body) if coding == "gzip" else response.body) == text, "the cached body is wrong")

    node.proxy.get("/cached")
    yield Row("A hit in `proxy-cache`", LINEAR, partial(cache_hit, "identity"))
    yield Row("A hit in `proxy-cache`, with gzip", LINEAR, partial(cache_hit, "gzip"))


def uploads(node: Node, megabytes: int) -> Iterator[Row]:
    node.load(services=[service_with("upload", http_service(node))])
    body = bytes(megabytes * 1_000_000)

    yield Row("A buffered upload", LINEAR, partial(node.proxy.call, "POST", "/upload", body, expect=f'"received": {len(body)}'))


def grpc_structs(node: Node, values: int) -> Iterator[Row]:
    proto = node.folder / "documents.proto"
    proto.write_text(PROTO)
    node.load(services=[service_with("documents", grpc_service(node), plugin("grpc-gateway", proto=str(proto)))])
    node.proxy.call("POST", "/documents", {}, expect="{}")

    body = json.dumps({"values": [0] * values}, separators=(",", ":")).encode()
    yield Row("`grpc-gateway` with zeros in a `Struct`", LINEAR, partial(node.proxy.call, "POST", "/documents", body, expect="{}"))


SCENARIOS = [
    Scenario("json", 90, "kB", json_bodies, {"nginx_proxy_gzip": "on", "nginx_proxy_gzip_types": "application/json"}),
    Scenario("upload", 2, "MB", uploads),
    Scenario("grpc", 20_000, "values", grpc_structs),
]

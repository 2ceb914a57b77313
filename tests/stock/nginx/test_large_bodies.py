"""`client_body_buffer_size` decides which request bodies plugins can read, as it does in Kong."""

import json

import pytest
from harness import Gateway, Lab
from servers import MB, Peer, Server, script

COUNT = "kong.response.exit(200, tostring(#(kong.request.get_raw_body() or '')) .. ' ' .. #(kong.request.get_body() or { text = '' }).text)"
SPECIFICATION = """
openapi: 3.0.0
paths:
  /plain/{script}:
    post:
      requestBody: {required: y, content: {application/json: {schema: {properties: {active: {type: string, enum: [Y, N]}}}}}}
"""
PLUGINS = {
    "pre-function": {"access": [COUNT]},
    "request-transformer": {"add": {"body": ["added:yes"]}},
    "request-validator": {"version": "draft4", "body_schema": '{"required": ["text"]}'},
    "oas-validation": {"api_spec": SPECIFICATION, "api_spec_encoded": False},
    "injection-protection": {"locations": ["body"]},
}


def start(lab: Lab, **settings: str) -> Gateway:
    routes = [{"hosts": [name], "paths": ["/plain/"], "plugins": [{"name": name, "config": config}]} for name, config in PLUGINS.items()]
    return lab.gateway({"services": [{"url": f"http://{Server(lab, Peer).address}", "routes": routes}]}, **settings)


@pytest.fixture(scope="module")
def raised(shared_lab: Lab) -> Gateway:
    return start(shared_lab, nginx_http_client_body_buffer_size="10m")


def post(gateway: Gateway, plugin: str, body: object) -> tuple[int, bytes]:
    """The upstream responds with the names of the fields that it gets."""
    path = script(lambda peer: peer.reply(200, body=",".join(sorted(json.loads(peer.body))).encode()))
    response = gateway.request("POST", path, body, {"Host": plugin, "Content-Type": "application/json"})
    return response.status, response.body


def announce(gateway: Gateway, size: int) -> tuple[int, str]:
    """Only sends the headers, because the gateway closes the connection without reading a body that is too large."""
    headers = {"Host": "request-transformer", "Content-Type": "application/json", "Content-Length": str(size)}
    response = gateway.request("POST", "/plain/", headers=headers)
    return response.status, response.json()["message"]


@pytest.mark.parametrize("size", [2 * MB, 9 * MB])
def test_lua_code_reads_and_parses_the_body(raised: Gateway, size: int) -> None:
    assert post(raised, "pre-function", {"text": "a" * size}) == (200, f"{size + 12} {size}".encode())


def test_plugins_check_and_change_the_body(raised: Gateway) -> None:
    text = "a" * 2 * MB
    assert post(raised, "request-transformer", {"text": text}) == (200, b"added,text")
    assert [post(raised, "request-validator", {name: text})[0] for name in ("text", "other")] == [200, 400]
    assert [post(raised, "oas-validation", {"text": text, "active": value})[0] for value in ("Y", "maybe")] == [200, 400]
    assert [post(raised, "injection-protection", {"text": text, "id": value})[0] for value in ("1", "1' OR '1'='1")] == [200, 400]


def test_the_setting_is_the_new_limit(raised: Gateway) -> None:
    assert announce(raised, 10 * MB + 1) == (413, "Request body is larger than 10 MiB")


def test_a_body_is_not_parsed_if_its_tree_would_exceed_the_memory_for_parsing(raised: Gateway) -> None:
    for plugin in "request-validator", "oas-validation":
        status, body = post(raised, plugin, {"text": [{}] * (MB // 2)})
        assert (status, b"too many values" in body) == (413, True)


def test_a_small_value_leaves_the_limit_at_1_mib(lab: Lab) -> None:
    gateway = start(lab, nginx_http_client_body_buffer_size="8k")
    assert post(gateway, "request-transformer", {"text": "a" * (MB // 2)})[0] == 200
    assert announce(gateway, MB + 1) == (413, "Request body is larger than 1 MiB")

#!/usr/bin/env python3
"""Records what operators have decided or rely on, or checks that a later program still has it.

That is a team role, the reset of a quota, the rollback of a canary, and the report of the cost of
language models. Quotas and the report expire, so libfaketime sets the gateway's clock to a fixed date.
"""

import argparse
import json
import tempfile
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

from gateway import SETTINGS, Gateway, Json, loopback_address, send
from record import CLUSTER, pack, unpack
from state import CHECKED_AT, PORT, RECORDED_AT, ask_model, serving, set_clock, wait_for

TEAM = {"Kong-Admin-Token": "token-of-the-shop-team"}
QUOTA, USED_AFTER_RESET = 5, 2
TOKENS = 600


class Backend(BaseHTTPRequestHandler):
    """A service whose new version fails, and a language model."""

    def do_GET(self) -> None:
        self.respond(500 if self.path.startswith("/new") else 200, {})

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        usage: Json = {"prompt_tokens": 1, "completion_tokens": TOKENS - 1, "total_tokens": TOKENS}
        self.respond(200, {"choices": [], "usage": usage})

    def respond(self, status: int, body: Json) -> None:
        text = json.dumps(body).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


def get(node: Gateway, path: str) -> int:
    return send(node.settings["proxy_listen"], "GET", path, {"apikey": "app"}).status


def cost(node: Gateway) -> Any:
    return json.loads(node.send("GET", "/model-usage?from=24h").text)["total"]


def configure(node: Gateway, address: str) -> None:
    node.call("POST", "/consumers", {"username": "app"})
    node.call("POST", "/consumers/app/key-auth", {"key": "app"})
    node.call("POST", "/plugins", {"name": "key-auth"})

    options: Json = {"upstream_url": f"http://{address}:{PORT}/model", "input_cost": 1000, "output_cost": 2000}
    model: Json = {"provider": "openai", "name": "model", "options": options}
    auth: Json = {"header_name": "Authorization", "header_value": "Bearer key"}
    plugins: dict[str, tuple[str, Json]] = {
        "shop": ("rate-limiting", {"day": QUOTA, "policy": "cluster"}),
        "release": ("canary", {"upstream_uri": "/new", "percentage": 100, "rollback_error_percentage": 50, "rollback_minimum_requests": 3}),
        "chat": ("ai-proxy", {"route_type": "llm/v1/chat", "auth": auth, "model": model}),
    }
    for name, (plugin, config) in plugins.items():
        node.call("POST", "/services", {"name": name, "url": f"http://{address}:{PORT}", "tags": [name]})
        node.call("POST", f"/services/{name}/routes", {"name": name, "paths": [f"/{name}"], "tags": [name]})
        node.call("POST", f"/routes/{name}/plugins", {"name": plugin, "config": config, "tags": [name]})

    node.call("POST", "/rbac/roles", {"name": "shop"})
    node.call("POST", "/rbac/roles/shop/entities", {"entity_type": "team_tag", "entity_id": "shop", "actions": "*"})
    node.call("POST", "/rbac/roles/shop/endpoints", {"endpoint": "*", "actions": "*"})
    node.call("POST", "/rbac/users", {"name": "shop", "user_token": TEAM["Kong-Admin-Token"]})
    node.call("POST", "/rbac/users/shop/roles", {"roles": "shop"})


def use(node: Gateway) -> None:
    """Exhausts and resets the quota, fails the canary, and calls the model."""
    assert [get(node, "/shop") for _ in range(QUOTA + 1)] == [200] * QUOTA + [429]
    node.call("DELETE", "/consumers/app/quotas")
    assert [get(node, "/shop") for _ in range(USED_AFTER_RESET)] == [200] * USED_AFTER_RESET

    assert get(node, "/release") == 500
    wait_for("the canary is rolled back", lambda: get(node, "/release") == 200)

    assert ask_model(node, TOKENS) == 200
    wait_for("the call is in the report", lambda: cost(node)["calls"] == 1)


def gateway(options: argparse.Namespace, prefix: Path, unix_time: int) -> Gateway:
    node = Gateway(options.program.resolve(), prefix, SETTINGS | (CLUSTER if options.store == "cluster" else {}))
    set_clock(node, unix_time)
    return node


def record(options: argparse.Namespace, prefix: Path) -> None:
    address = loopback_address()
    with serving(address, Backend), gateway(options, prefix, RECORDED_AT).running() as node:
        configure(node, address)
        use(node)
        recording = {"address": address, "cost": cost(node)}

    pack(node, options.folder / f"operations-{options.store}.tar.gz")
    (options.folder / f"operations-{options.store}.json").write_text(json.dumps(recording, indent=2) + "\n")


def check(options: argparse.Namespace, prefix: Path) -> None:
    recording = json.loads((options.folder / f"operations-{options.store}.json").read_text())
    unpack(options.folder / f"operations-{options.store}.tar.gz", prefix)

    with serving(recording["address"], Backend), gateway(options, prefix, CHECKED_AT).running() as node:
        services = json.loads(send(node.settings["admin_listen"], "GET", "/services", TEAM).text)["data"]
        assert [service["name"] for service in services] == ["shop"], f"the team sees {services}"

        left = QUOTA - USED_AFTER_RESET
        statuses = [get(node, "/shop") for _ in range(left + 1)]
        assert statuses == [200] * left + [429], f"after the reset, {left} requests were left: {statuses}"

        assert get(node, "/release") == 200, "the canary that was rolled back got a request"
        wait_for("the report has the recorded call", lambda: cost(node) == recording["cost"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("program", type=Path)
    parser.add_argument("folder", type=Path, help="the folder `state` in a release's fixtures")
    parser.add_argument("store", choices=["embedded", "cluster"])
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as work:
        action = record if options.action == "record" else check
        action(options, Path(work) / "prefix")


if __name__ == "__main__":
    main()

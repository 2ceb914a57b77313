#!/usr/bin/env python3
"""Records what clients rely on across an upgrade, or checks that a later program still honors it.

That is sealed MCP sessions and handles, pins of MCP tools, and a partly used budget for language
models. Sessions and budgets expire, so libfaketime sets the gateway's clock to a fixed date.
"""

import argparse
import json
import os
import random
import subprocess
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import Any

from gateway import SETTINGS, TIMEOUT, Gateway, Json, Strings
from record import CLUSTER, dump_database, pack, postgres_settings, unpack

# The start of the year 2100. With PostgreSQL, nodes follow the database's clock instead.
RECORDED_AT = 4_102_444_800
CHECKED_AT = RECORDED_AT + 3600
# A sealed ID contains the address of its replica, so the check needs the same one. Each recording
# picks its own addresses on loopback, and this port is outside the range that other tests use.
PORT = 9459
PROTOCOL_VERSION = "2025-11-25"
BUDGET, USED = 1000, 600


@dataclass
class Recording:
    """The addresses of two replicas, and what a client has received from the first one."""

    first_replica: str
    second_replica: str
    session: str = ""
    listener_session: str = ""
    request_state: str = ""


class Replica(BaseHTTPRequestHandler):
    """An MCP server whose tools describe the request that they got, and a language model."""

    # Whether the tool `changing` has another description than the one that was pinned.
    has_changed = False

    def do_POST(self) -> None:
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/model":
            usage = {"prompt_tokens": 1, "completion_tokens": USED - 1, "total_tokens": USED}
            self.respond(200, {"choices": [], "usage": usage})
        elif "id" not in message:
            self.respond(202, None)
        else:
            result = self.result(message["method"], message.get("params", {}))
            self.respond(200, {"jsonrpc": "2.0", "id": message["id"], "result": result}, message)

    def result(self, method: str, parameters: dict[str, Json]) -> Json:
        if method == "initialize":
            return {
                "protocolVersion": PROTOCOL_VERSION,
                "capabilities": {"tools": {}},
                "serverInfo": {"name": "replica", "version": "1"},
            }

        if method == "tools/list":
            # The digest depends on how keys are ordered, and how numbers and text are written.
            schema: Json = {
                "type": "object",
                "properties": {"size": {"maximum": 1e21, "default": 1.0}},
            }
            changing = "New" if self.has_changed else "Old"
            return {
                "tools": [
                    {"name": "stable", "inputSchema": schema, "description": "Größe in €\n"},
                    {"name": "changing", "inputSchema": schema, "description": changing},
                ]
            }

        if parameters.get("arguments") == {"ask": True}:
            return {"resultType": "input_required", "requestState": "state-of-the-server"}
        seen = {
            "replica": self.connection.getsockname()[0],
            "session": self.headers["Mcp-Session-Id"],
            "state": parameters.get("requestState"),
        }
        return {"content": [], "structuredContent": seen}

    def respond(self, status: int, body: Json, request: dict[str, Json] | None = None) -> None:
        text = b"" if body is None else json.dumps(body).encode()
        self.send_response_only(status)
        if request and request["method"] == "initialize":
            self.send_header("Mcp-Session-Id", "later" if self.has_changed else "recorded")
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


class ReplicaServer(ThreadingTCPServer):
    """Unlike the server in `http.server`, this one doesn't look up its address in the DNS."""

    allow_reuse_address = True
    daemon_threads = True


@contextmanager
def serving(address: str, handler: type[BaseHTTPRequestHandler]) -> Iterator[None]:
    with ReplicaServer((address, PORT), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield
        server.shutdown()


def post(node: Gateway, path: str, body: Json, headers: Strings) -> tuple[int, Message, Any]:
    """Sends a request as the consumer `app`, and returns the status, the headers and the JSON."""
    usual = {
        "apikey": "app",
        "Content-Type": "application/json",
        "Accept": "application/json, text/event-stream",
    }
    url = f"http://{node.settings['proxy_listen']}{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), usual | headers)
    without_proxies = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        response = without_proxies.open(request, timeout=TIMEOUT)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers, json.loads(response.read() or "null")


def call(node: Gateway, path: str, method: str, parameters: Json, session: str = "") -> Any:
    """Returns the result of an MCP request."""
    headers = {"Mcp-Session-Id": session} if session else {}
    message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}
    status, _, body = post(
        node, path, message, headers | {"MCP-Protocol-Version": PROTOCOL_VERSION}
    )
    assert status == 200 and "result" in body, f"{method} at {path}: {status} {body}"
    return body["result"]


def start_session(node: Gateway, path: str) -> str:
    client: Json = {"name": "client", "version": "1"}
    parameters = {"protocolVersion": PROTOCOL_VERSION, "capabilities": {}, "clientInfo": client}
    message = {"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": parameters}
    status, headers, body = post(node, path, message, {})
    assert status == 200 and headers["Mcp-Session-Id"], f"initialize at {path}: {status} {body}"
    return headers["Mcp-Session-Id"]


def ask_model(node: Gateway, max_tokens: int) -> int:
    message: Json = {"role": "user", "content": "Hello"}
    return post(node, "/chat", {"messages": [message], "max_tokens": max_tokens}, {})[0]


def used_budget(node: Gateway) -> Json:
    return json.loads(node.send("GET", "/consumers/app/budgets").text)["data"][0]["used"]


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


def configure(node: Gateway, recording: Recording) -> None:
    node.call("POST", "/consumers", {"username": "app"})
    node.call("POST", "/consumers/app/key-auth", {"key": "app"})
    node.call("POST", "/consumers", {"username": "other"})
    node.call("POST", "/consumers/other/key-auth", {"key": "other"})
    node.call("POST", "/plugins", {"name": "key-auth"})

    node.call("POST", "/upstreams", {"name": "replicas"})
    node.call(
        "POST", "/upstreams/replicas/targets", {"target": f"{recording.first_replica}:{PORT}"}
    )
    node.call("POST", "/services", {"name": "notes", "host": "replicas"})
    for name in ("passthrough", "source", "listener", "chat"):
        node.call("POST", "/services/notes/routes", {"name": name, "paths": [f"/{name}"]})

    def add_plugin(route: str, name: str, config: Json) -> None:
        plugin = {
            "name": name,
            "instance_name": f"{route}.{name}",
            "tags": [route],
            "config": config,
        }
        node.call("POST", f"/routes/{route}/plugins", plugin)

    # One key is derived from the plugin's ID, and the other one from a secret.
    session: Json = {"client": {"secrets": ["a-secret-that-is-only-for-these-fixtures"]}}
    add_plugin("passthrough", "ai-mcp-proxy", {"mode": "passthrough-listener"})
    add_plugin(
        "listener",
        "ai-mcp-proxy",
        {"mode": "listener", "server": {"tag": "source", "session": session}},
    )
    add_plugin(
        "source",
        "ai-mcp-proxy",
        {"mode": "upstream-server", "server": {"upstream_protocol_version": PROTOCOL_VERSION}},
    )

    options: Json = {"upstream_url": f"http://{recording.first_replica}:{PORT}/model"}
    model: Json = {"provider": "openai", "name": "model", "options": options}
    auth: Json = {"header_name": "Authorization", "header_value": "Bearer key"}
    add_plugin("chat", "ai-proxy", {"route_type": "llm/v1/chat", "auth": auth, "model": model})
    policy: Json = {
        "match": [{"type": "consumer", "partition_by": True}],
        "window_type": "fixed",
        "limits": [{"limit": BUDGET, "window_size": 86400}],
    }
    add_plugin(
        "chat",
        "ai-rate-limiting-advanced",
        {"strategy": "cluster", "sync_rate": 0, "policies": [policy]},
    )


def use(node: Gateway, recording: Recording) -> None:
    """Starts sessions, pins tools and uses the budget."""
    recording.session = start_session(node, "/passthrough")
    recording.listener_session = start_session(node, "/listener")
    asked = call(node, "/passthrough", "tools/call", {"name": "stable", "arguments": {"ask": True}})
    recording.request_state = asked["requestState"]

    # The pins are the digests that this program shows, as when an operator approves the tools.
    call(node, "/passthrough", "tools/list", {})
    tools = json.loads(node.send("GET", "/routes/passthrough/mcp").text)["tools"]
    pins: Json = [{"name": tool["name"], "digest": tool["digest"]} for tool in tools]
    node.call(
        "PATCH",
        "/plugins/passthrough.ai-mcp-proxy",
        {"config": {"pinning": "enforce", "tools": pins}},
    )

    assert ask_model(node, USED) == 200
    wait_for("the usage is counted", lambda: used_budget(node) == USED)

    # From now on, only a sealed ID leads to the first replica.
    node.call(
        "POST", "/upstreams/replicas/targets", {"target": f"{recording.second_replica}:{PORT}"}
    )
    node.call(
        "PATCH", f"/upstreams/replicas/targets/{recording.first_replica}:{PORT}", {"weight": 0}
    )


def check_sealed_ids(node: Gateway, recording: Recording) -> None:
    def assert_reaches(expected: Json, path: str, parameters: Json, session: str = "") -> None:
        result = call(node, path, "tools/call", parameters, session)
        assert result.get("structuredContent") == expected, f"{path}: {result}, not {expected}"

    unsealed: dict[str, Json] = {
        "replica": recording.second_replica,
        "session": None,
        "state": None,
    }
    assert_reaches(unsealed, "/passthrough", {"name": "stable"})

    in_session = unsealed | {"replica": recording.first_replica, "session": "recorded"}
    assert_reaches(in_session, "/passthrough", {"name": "stable"}, recording.session)
    assert_reaches(in_session, "/listener", {"name": "notes_stable"}, recording.listener_session)

    with_state = unsealed | {"replica": recording.first_replica, "state": "state-of-the-server"}
    assert_reaches(
        with_state, "/passthrough", {"name": "stable", "requestState": recording.request_state}
    )

    ping: Json = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
    status, _, body = post(
        node, "/passthrough", ping, {"apikey": "other", "Mcp-Session-Id": recording.session}
    )
    assert status == 404, f"another consumer can use the session: {status} {body}"


def check_pins(node: Gateway) -> None:
    listed = [tool["name"] for tool in call(node, "/passthrough", "tools/list", {})["tools"]]
    assert listed == ["stable"], (
        f"only the unchanged tool matches its pin, but the list has {listed}"
    )

    result = call(node, "/passthrough", "tools/call", {"name": "changing"})
    assert result.get("isError"), f"a changed tool was called: {result}"


def check_budget(node: Gateway) -> None:
    wait_for("the recorded usage is known", lambda: used_budget(node) == USED)
    assert ask_model(node, BUDGET - USED + 1) == 429, "more than the rest of the budget was granted"
    assert ask_model(node, BUDGET - USED - 100) == 200, "the rest of the budget was refused"


def libfaketime() -> str:
    installed = (
        file
        for folder in ("lib", "lib/*", "lib64")
        for file in Path("/usr").glob(f"{folder}/faketime/libfaketime.so.1")
    )
    library = os.environ.get("LIBFAKETIME") or next(installed, None)
    assert library, "install libfaketime, or set LIBFAKETIME to its path"
    return str(library)


def set_clock(node: Gateway, unix_time: int) -> None:
    node.environment |= {
        "LD_PRELOAD": libfaketime(),
        "FAKETIME": f"{unix_time - int(time.time()):+}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


def gateway(options: argparse.Namespace, prefix: Path, unix_time: int) -> Gateway:
    """Returns a node with the chosen store, whose clock continues from `unix_time`."""
    settings = SETTINGS | (CLUSTER if options.store == "cluster" else {})
    if options.store == "postgres":
        settings |= postgres_settings(options.database)

    node = Gateway(options.program.resolve(), prefix, settings)
    set_clock(node, unix_time)
    return node


def has_counter(database: str) -> bool:
    query = f"SELECT count(*) FROM troop_counters WHERE count = {USED}"
    return int(subprocess.check_output(["psql", "-XAtc", query, database])) > 0


def record(options: argparse.Namespace, prefix: Path) -> None:
    network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
    recording = Recording(f"{network}.1", f"{network}.2")
    node = gateway(options, prefix, RECORDED_AT)
    if options.store == "postgres":
        node.command("migrations", "bootstrap")

    with serving(recording.first_replica, Replica), serving(recording.second_replica, Replica), node.running():
        configure(node, recording)
        use(node, recording)
        if options.store == "postgres":
            wait_for("the usage is in the database", lambda: has_counter(options.database))

    options.folder.mkdir(parents=True, exist_ok=True)
    (options.folder / f"{options.store}.json").write_text(
        json.dumps(asdict(recording), indent=2) + "\n"
    )
    if options.store == "postgres":
        dump_database(options.database, options.folder / "postgres.sql.gz")
    else:
        pack(node, options.folder / f"{options.store}.tar.gz")


def check(options: argparse.Namespace, prefix: Path) -> None:
    recording = Recording(**json.loads((options.folder / f"{options.store}.json").read_text()))
    node = gateway(options, prefix, CHECKED_AT)
    if options.store == "postgres":
        node.command("migrations", "up")
    else:
        unpack(options.folder / f"{options.store}.tar.gz", prefix)

    Replica.has_changed = True
    with serving(recording.first_replica, Replica), serving(recording.second_replica, Replica), node.running():
        check_sealed_ids(node, recording)
        check_pins(node)
        check_budget(node)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("program", type=Path)
    parser.add_argument("folder", type=Path, help="the folder `state` in a release's fixtures")
    parser.add_argument("store", choices=["embedded", "cluster", "postgres"])
    parser.add_argument(
        "database",
        nargs="?",
        help="for postgres, the URL of an empty database, or of the restored one",
    )
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as work:
        action = record if options.action == "record" else check
        action(options, Path(work) / "prefix")


if __name__ == "__main__":
    main()

"""Starts and controls the official SDKs' clients and servers, and an OpenID provider."""

import json
import re
import socket
from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from harness import STOCK, Lab, free_port, request, wait_for

SDKS = ["python1", "python2", "typescript1", "typescript2"]
TOOLS = ["ask", "count", "delete_note", "search"]
PROGRAMS = Path(__file__).parent / "programs"
PYTHONS = {"python1": STOCK / "sdk1/bin/python", "python2": STOCK / "python/bin/python"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
CALLBACK = "http://127.0.0.1/callback"
REGISTRATION = {"redirect_uris": [CALLBACK], "token_endpoint_auth_method": "none", "grant_types": ["authorization_code"]}


class CallFailed(Exception):
    """The SDK has raised an error."""


class StockClient:
    """A client in another process. It gets lines of JSON on a connection of its own: its options, then calls of its methods.

    Only TypeScript's clients can have a `root`, which they offer to servers.

    It responds with `result` or `error`. Before that, it can report `progress`, or ask to open the page `authorize`.
    """

    def __init__(
        self,
        port: int,
        sdk: str,
        url: str,
        key: str = "",
        user: str = "",
        nodes: Sequence[str] = (),
        root: str = "",
        registration: dict = REGISTRATION,
        browser: Callable[[str, str], str] | None = None,
    ) -> None:
        self.log_in = browser or log_in
        self.sdk, self.user, self.logins, self.progress = sdk, user, 0, 0
        # of the last call; only TypeScript's clients report it
        self.node: str | None = None
        with socket.create_connection(("127.0.0.1", port), timeout=120) as connection:
            self.lines = connection.makefile("rw")
        headers, registration = {"apikey": key} if key else {}, registration if user else None
        self.version = self.exchange(sdk=sdk, url=url, headers=headers, registration=registration, nodes=nodes, root=root)["version"]

    def exchange(self, **message: object) -> dict:
        print(json.dumps(message), file=self.lines, flush=True)
        while "progress" in (reply := json.loads(self.lines.readline())):
            self.progress += 1
        if "authorize" in reply:
            self.logins += 1
            return self.exchange(query=self.log_in(reply["authorize"], self.user))
        self.node = reply.get("node")
        if "error" in reply:
            raise CallFailed(f"{self.sdk}: {reply['error']}")
        return reply["result"]

    def send(self, method: str, **params: object) -> dict:
        self.progress = 0
        return self.exchange(method=method, params=params)

    def names(self, kind: str = "tools") -> list[str]:
        return sorted(entry["name"] for entry in self.send(f"list_{kind}")[kind])

    def result(self, tool: str, **arguments: object) -> dict:
        return self.send("call_tool", name=tool, arguments=arguments)

    def call(self, tool: str, **arguments: object) -> str:
        result = self.result(tool, **arguments)
        assert not result.get("isError"), result
        return result["content"][0]["text"]

    def close(self) -> None:
        self.lines.close()


def log_in(url: str, user: str) -> str:
    """Fills in the provider's forms like a browser. Returns the query of the callback."""
    port, cookies, form = urlsplit(url).port, {}, None
    while not url.startswith(CALLBACK):
        headers = {**FORM, "Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())}
        page = request(port, "POST" if form else "GET", url.removeprefix(f"http://127.0.0.1:{port}"), form, headers)
        assert page.status < 400, page.body
        cookies.update(cookie.split(";")[0].split("=", 1) for cookie in page.headers.get_all("Set-Cookie", []))
        prompt = re.search(r'name="prompt" value="(\w+)"', page.body.decode())
        url, form = page.headers.get("Location", url), prompt and urlencode({"prompt": prompt[1], "login": user, "password": "any"})
    assert "code=" in url, url
    return urlsplit(url).query


def start_clients(lab: Lab) -> dict[str, int]:
    """The port for `StockClient` of each SDK."""
    port = free_port()
    lab.start("node", PROGRAMS / "client.ts", port, port=port)
    ports = dict.fromkeys(SDKS, port)
    for sdk, python in PYTHONS.items():
        ports[sdk] = free_port()
        lab.start(python, PROGRAMS / "client.py", ports[sdk], port=ports[sdk])
    return ports


def start_servers(lab: Lab, kinds: Sequence[str], host: str = "127.0.0.1") -> dict[str, list[int]]:
    """The ports of three replicas of each kind."""
    ports = {kind: [free_port() for _ in range(3)] for kind in kinds}
    replicas = [f"{kind}:{port}" for kind in kinds if kind not in PYTHONS for port in ports[kind]]
    processes = [lab.start("node", PROGRAMS / "server.ts", *replicas, env={"SERVER_HOST": host})]
    processes += [lab.start(PYTHONS[kind], PROGRAMS / "server.py", *ports[kind]) for kind in kinds if kind in PYTHONS]

    def accepts(port: int) -> bool:
        with socket.socket() as connection:
            return all(process.is_ready() for process in processes) and connection.connect_ex((host, port)) == 0

    wait_for("the servers listen", lambda: all(accepts(port) for replicas in ports.values() for port in replicas))
    return ports


class Provider:
    def __init__(self, lab: Lab, host: str = "127.0.0.1") -> None:
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        lab.start("node", PROGRAMS / "provider.ts", self.port, port=self.port, env={"SERVER_HOST": host})

    def post(self, path: str, **form: str) -> bytes:
        response = request(self.port, "POST", path, urlencode({"client_id": "gateway", "client_secret": "secret", **form}), FORM)
        assert response.status == 200, response.body
        return response.body

    def token(self, resource: str) -> str:
        return json.loads(self.post("/token", grant_type="client_credentials", resource=resource, scope="notes.read"))["access_token"]


Connect = Callable[..., StockClient]
Ports = dict[str, list[int]]

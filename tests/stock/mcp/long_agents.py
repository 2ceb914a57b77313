"""Agents and SDKs keep their state through a listener, as they do with direct connections. `./test long mcp_agents` runs this.

Each client runs twice, side by side: connected to three servers, and logged in at a listener that merges them.
"""

import json
import os
import re
import secrets
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

import pytest
from agents import AGENTS, Agent
from deployment import start_balancer, sync
from harness import REPOSITORY, Gateway, Lab, free_port, request, wait_for
from mock_server import MockServer, Reply
from oauth import Browser, Site
from sdks import PROGRAMS, PYTHONS, REGISTRATION, SDKS, CallFailed, Connect, StockClient

pytestmark = pytest.mark.timeout(1800)

CLIENTS = os.environ.get("TRIAL_CLIENTS", " ".join([*AGENTS, *SDKS])).split()
# As in closed_provider.ts.
TOKEN_SECONDS = 40
LOST = "All state that earlier calls created there is gone"
ELSEWHERE = "another node may have a session"
FOUND = "This note came through Troop."

Result = TypeVar("Result")


class Servers:
    """`db` and `browser` keep state in their sessions."""

    def __init__(self, lab: Lab) -> None:
        db, wiki, browser = free_port(), free_port(), free_port()
        playwright = [Path(__file__).parent / "node_modules/.bin/playwright-mcp", "--host", "127.0.0.1", "--port", browser]
        playwright += ["--headless", "--isolated", "--no-sandbox", "--executable-path", os.environ["CHROMIUM"], "--allowed-hosts", "*"]
        self.db = lab.start("node", PROGRAMS / "server.ts", f"database:{db}", port=db)
        self.wiki = lab.start(PYTHONS["python2"], REPOSITORY / "examples/mcp/server.py", wiki, port=wiki)
        lab.start("node", *playwright, port=browser)

        self.urls = {name: f"http://127.0.0.1:{port}/mcp" for name, port in [("db", db), ("wiki", wiki), ("browser", browser)]}
        self.site = MockServer(lab, lambda _: Reply(b"<h1>A page</h1>", headers={"Content-Type": "text/html"}))


class Listener:
    """Nodes behind HAProxy, which sends each request to the next one. Users log in at an OpenID provider."""

    def __init__(self, lab: Lab, urls: dict[str, str], start_nodes: Callable[[Lab, dict[str, object]], list[Gateway]]) -> None:
        port, provider = free_port(), free_port()
        self.address = f"http://127.0.0.1:{port}"
        self.url = f"{self.address}/agents"
        lab.start("node", PROGRAMS / "closed_provider.ts", provider, f"{self.url}/oauth/callback", port=provider)

        self.nodes = start_nodes(lab, self.configuration(urls, f"http://127.0.0.1:{provider}"))
        metadata = "/.well-known/oauth-protected-resource/agents"
        wait_for("all nodes have the route", lambda: all(node.request("GET", metadata).status == 200 for node in self.nodes))
        self.balancer = start_balancer(lab, self.nodes, port)

    def configuration(self, urls: dict[str, str], issuer: str) -> dict[str, object]:
        source = {"name": "ai-mcp-proxy", "tags": ["company"], "config": {"mode": "upstream-server"}}
        services = [
            {"name": name, "url": url, "read_timeout": 120_000, "routes": [{"name": name, "paths": [f"/{name}"], "plugins": [source]}]}
            for name, url in urls.items()
        ]
        session = {"client": {"secrets": [secrets.token_hex(32)]}}
        route = self.route(issuer, {"mode": "listener", "server": {"tag": "company", "timeout": 120_000, "session": session}})
        return {"_format_version": "3.0", "services": services, "routes": [route]}

    def route(self, issuer: str, mcp: dict[str, object]) -> dict[str, object]:
        login = {"resource": self.url, "authorization_servers": [issuer], "scopes_supported": ["notes.read"]}
        login |= {"client_id": "gateway", "client_secret": "secret", "authorization_proxy": {"secrets": [secrets.token_hex(32)]}}
        plugins = [{"name": "ai-mcp-oauth2", "config": login}, {"name": "ai-mcp-proxy", "config": mcp}]
        paths = ["/agents", "/.well-known/oauth-protected-resource/agents", "/.well-known/oauth-authorization-server/agents"]
        return {"name": "agents", "paths": paths, "plugins": plugins}

    def log_in(self, url: str) -> str:
        return Browser(Site(self.address, self.nodes)).log_in(url)

    def log_in_agent(self, url: str) -> None:
        callback = urlsplit(self.log_in(url))
        request(callback.port, "GET", f"{callback.path}?{callback.query}")

    def connect(self, connect: Connect, sdk: str) -> StockClient:
        registration = REGISTRATION | {"grant_types": ["authorization_code", "refresh_token"]}
        return connect(sdk, self.url, user="staff-1", registration=registration, browser=lambda url, _: urlsplit(self.log_in(url)).query)

    def restart_as_planned(self, node: Gateway) -> None:
        is_back = f"node-{node.port} is UP"
        returns = self.balancer.log().count(is_back)
        node.child.send_signal(signal.SIGQUIT)
        assert node.child.wait(120) == 0, node.log()
        node.restart()
        wait_for("the balancer uses the node again", lambda: self.balancer.log().count(is_back) > returns)


class PassthroughListener(Listener):
    """The same for the browser alone."""

    def configuration(self, urls: dict[str, str], issuer: str) -> dict[str, object]:
        route = self.route(issuer, {"mode": "passthrough-listener"})
        return {"_format_version": "3.0", "services": [{"name": "browser", "url": urls["browser"], "routes": [route]}]}


def members_and_follower(lab: Lab, configuration: dict[str, object]) -> list[Gateway]:
    secret = {"cluster_follower_secret": secrets.token_hex(32)}
    members = lab.cluster(**secret)
    follower = lab.gateway(cluster_follow=members[0].env["KONG_CLUSTER_SEEDS"], **secret)
    sync(lab, members[0], configuration)
    return [*members, follower]


def nodes_without_database(lab: Lab, configuration: dict[str, object]) -> list[Gateway]:
    return [lab.gateway(configuration) for _ in range(3)]


class User:
    """Works with one client. `listener` is `None` for direct connections."""

    def __init__(self, lab: Lab, connect: Connect, client: str, servers: Servers, listener: Listener | None) -> None:
        self.is_direct, self.page = (listener is None, f"{servers.site.url}/page-of-{client}")
        self.agent: Agent | None = None
        self.sdks: dict[str, StockClient] = {}

        if client in AGENTS and listener:
            self.agent = AGENTS[client](lab, {"company": listener.url}, listener.log_in_agent)
        elif client in AGENTS:
            self.agent = AGENTS[client](lab, servers.urls)
        elif listener:
            self.sdks = {"company": listener.connect(connect, client)}
        else:
            self.sdks = {name: connect(client, url) for name, url in servers.urls.items()}

    def call(self, server: str, tool: str, **arguments: str) -> str:
        """Returns the result or the error, as the model or the application gets it."""
        if not self.is_direct:
            server, tool = "company", f"{server}_{tool}"
        if self.agent:
            return self.agent.call(server, tool, **arguments)
        try:
            return json.dumps(self.sdks[server].result(tool, **arguments))
        except CallFailed as error:
            return str(error)

    def insist(self, server: str, tool: str, **arguments: str) -> str:
        """Repeats a call while its result advises that."""
        for _ in range(30):
            if ELSEWHERE not in (result := self.call(server, tool, **arguments)):
                break
        return result

    def begin(self) -> None:
        assert "using staging" in (result := self.call("db", "use", name="staging")), result
        assert self.page in (result := self.call("browser", "browser_navigate", url=self.page)), result
        assert FOUND in (result := self.call("wiki", "search", text="note")), result

    def state(self) -> list[str]:
        """The database on which a statement runs and the open page, or what comes instead."""
        results = [(r"ran on \w+", self.insist("db", "run")), (r"page-of-\w+", self.call("browser", "browser_snapshot"))]
        return [found[0] if (found := re.search(pattern, result)) else result for pattern, result in results]


def each(users: dict[str, User], action: Callable[[User], Result]) -> dict[str, Result]:
    with ThreadPoolExecutor(2) as pool:
        return dict(zip(users, pool.map(action, users.values()), strict=True))


@pytest.mark.parametrize("start_nodes", [members_and_follower, nodes_without_database])
def test_clients_end_in_the_same_state_as_with_direct_connections(
    lab: Lab, connect: Connect, start_nodes: Callable[[Lab, dict[str, object]], list[Gateway]]
) -> None:
    servers = Servers(lab)
    listener = Listener(lab, servers.urls, start_nodes)
    direct, merged = ({client: User(lab, connect, client, servers, way) for client in CLIENTS} for way in (None, listener))
    each(direct, User.begin)
    each(merged, User.begin)

    def compare(event: str) -> None:
        expected = {client: ["ran on staging", f"page-of-{client}"] for client in CLIENTS}
        assert each(direct, User.state) == expected, f"directly, after {event}"
        assert each(merged, User.state) == expected, f"through Troop, after {event}"
        print(f"same state after {event}", flush=True)

    def expect(text: str, action: Callable[[User], str]) -> None:
        assert {client: result for client, result in each(merged, action).items() if text not in result} == {}

    # Directly, the agents open a new session by themselves, and version 1 of the SDKs fails.
    servers.wiki.restart()
    each(direct, lambda user: user.call("wiki", "search", text="note"))
    expect(LOST, lambda user: user.insist("wiki", "search", text="note"))
    expect(FOUND, lambda user: user.insist("wiki", "search", text="note"))
    compare("a restart of another server")

    # Nothing but the clock shows that tokens have expired. Playwright then takes 8 s to close a session.
    time.sleep(2 * TOKEN_SECONDS + 10)
    compare("two expiries of each token")

    for node in listener.nodes:
        listener.restart_as_planned(node)
    time.sleep(10)
    compare("a restart of each node")

    # Here, Troop does better than a direct connection, with which an agent goes on with `production`.
    servers.db.restart()
    expect(LOST, lambda user: user.insist("db", "run"))
    expect("using staging", lambda user: user.insist("db", "use", name="staging"))
    assert each(merged, User.state) == {client: ["ran on staging", f"page-of-{client}"] for client in CLIENTS}
    assert [client.logins for user in merged.values() for client in user.sdks.values()] == [1 for client in CLIENTS if client in SDKS]


def test_playwright_keeps_its_sessions_if_messages_pass_through(lab: Lab, connect: Connect) -> None:
    servers = Servers(lab)
    listener = PassthroughListener(lab, servers.urls, members_and_follower)
    sdks = [listener.connect(connect, sdk) for sdk in SDKS * 3]
    for client in sdks:
        client.call("browser_navigate", url=f"{servers.site.url}/page-of-{client.sdk}")

    time.sleep(TOKEN_SECONDS + 10)
    for node in listener.nodes:
        listener.restart_as_planned(node)
    time.sleep(10)
    assert [client.sdk for client in sdks if f"page-of-{client.sdk}" not in client.call("browser_snapshot")] == []


def test_no_notification_is_lost_if_the_server_can_resume_streams(lab: Lab, connect: Connect) -> None:
    """Version 1 of TypeScript's SDK can't pass this with any server that has a login: after 401, it omits `Last-Event-ID`."""
    port = free_port()
    lab.start("node", PROGRAMS / "server.ts", f"ticker:{port}", port=port)
    listener = Listener(lab, {"ticker": f"http://127.0.0.1:{port}/mcp"}, members_and_follower)
    client = listener.connect(connect, "typescript2")
    client.call("ticker_tick")

    time.sleep(TOKEN_SECONDS)
    for node in listener.nodes:
        listener.restart_as_planned(node)

    so_far = len(client.send("list_logs")["logs"])
    wait_for("more notifications", lambda: len(client.send("list_logs")["logs"]) > so_far)
    numbers = client.send("list_logs")["logs"]
    assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
    print(f"got all {len(numbers)} notifications", flush=True)

"""A client with a cookie jar stays on its target."""

import http.cookiejar
import urllib.request

from harness import Gateway, Lab, request
from mock_server import MockServer, Reply

UPSTREAM = {"name": "shop", "algorithm": "sticky-sessions", "hash_on": "none", "sticky_sessions_cookie": "target"}


class Browser:
    def __init__(self):
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()))

    def targets(self, gateway: Gateway) -> set[str]:
        return {self.opener.open(gateway.url).read().decode() for _ in range(6)}


def shop(lab: Lab, servers: dict[str, MockServer]) -> Gateway:
    gateway = lab.gateway()
    gateway.admin("POST", "/upstreams", UPSTREAM)
    for server in servers.values():
        gateway.admin("POST", "/upstreams/shop/targets", {"target": f"127.0.0.1:{server.port}"})
    gateway.admin("POST", "/services", {"name": "shop", "host": "shop"})
    gateway.admin("POST", "/services/shop/routes", {"paths": ["/"]})
    return gateway


def test_a_session_survives_draining_and_other_nodes_but_not_its_target(lab: Lab) -> None:
    servers = {name: MockServer(lab, lambda _, name=name: Reply(name.encode())) for name in "ab"}
    gateway, other_node = shop(lab, servers), shop(lab, servers)
    first, second = Browser(), Browser()
    (mine,), (theirs,) = first.targets(gateway), second.targets(gateway)
    assert mine != theirs
    assert (first.targets(other_node), second.targets(other_node)) == ({mine}, {theirs})

    gateway.admin("PATCH", f"/upstreams/shop/targets/127.0.0.1:{servers[mine].port}", {"weight": 0})
    assert first.targets(gateway) == {mine}
    assert [Browser().targets(gateway) for _ in range(2)] == [{theirs}, {theirs}]

    servers[mine].stop()
    assert first.targets(gateway) == {theirs}
    assert "Set-Cookie" not in first.opener.open(gateway.url).headers
    assert "target=" in gateway.request("GET", "/", headers={"Cookie": "target=nonsense"}).headers["Set-Cookie"]


def test_the_algorithm_needs_a_cookie(lab: Lab) -> None:
    response = request(lab.gateway().admin_port, "POST", "/upstreams", UPSTREAM | {"sticky_sessions_cookie": None})
    assert (response.status, response.json()["fields"]["sticky_sessions_cookie"]) == (400, "required field missing")

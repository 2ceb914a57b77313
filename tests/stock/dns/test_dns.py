"""Traffic follows the records of dnsmasq."""

import secrets
import signal
import socket
import socketserver
import threading
import time
from collections import Counter

import pytest
from harness import Gateway, Lab, Process, free_port, wait_for
from mock_server import MockServer, Reply

CHECKS = {"active": {"timeout": 20, "healthy": {"interval": 0.1, "successes": 1}, "unhealthy": {"interval": 0.1, "tcp_failures": 1}}}
as_service_and_target = pytest.mark.parametrize("upstream", [None, {}], ids=["service", "target"])


class Site:
    """A host name with its name server, and a route to it."""

    def __init__(self, lab: Lab, gateway: Gateway, dns_port: int) -> None:
        self.lab, self.gateway, self.dns_port = lab, gateway, dns_port
        self.id, self.port = f"s{secrets.token_hex(4)}", free_port()
        self.name = f"orders_{self.id}.test"
        self.dnsmasq: Process | None = None

    def publish(self, *records: str, ttl: int, refuses: bool = False) -> None:
        """With `refuses`, queries without a record get REFUSED."""
        if self.dnsmasq:
            self.dnsmasq.kill()
        options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces", "--log-queries"]
        options += ["--log-facility=-", "--listen-address=127.0.0.1", f"--port={self.dns_port}", f"--local-ttl={ttl}"]
        options += [] if refuses else ["--local=/#/"]
        self.dnsmasq = self.lab.start("dnsmasq", *options, "--host-record=node.test,127.0.0.1", *records, port=self.dns_port)

    def queries(self, kind: str) -> int:
        return self.dnsmasq.log().count(f"query[{kind}] {self.name} ")

    def a(self, number: int) -> str:
        return f"--host-record={self.name},127.0.0.{number}"

    def srv(self, port: int, target: str = "node.test") -> str:
        return f"--srv-host={self.name},{target},{port},1,1"

    def instance(self, text: str, number: int | None = None) -> MockServer:
        """A server for the A record with this number, or else for an SRV record."""
        return MockServer(self.lab, lambda _: Reply(text.encode()), f"127.0.0.{number or 1}", self.port if number else None)

    def route(self, upstream: dict[str, object] | None, retries: int = 1) -> None:
        if upstream is not None:
            self.gateway.admin("POST", "/upstreams", {"name": self.id, **upstream})
            self.lab.callback(self.gateway.admin, "DELETE", f"/upstreams/{self.id}")
            self.add_target(f"{self.name}:{self.port}")
        host = self.name if upstream is None else self.id
        self.gateway.admin("POST", "/services", {"name": self.id, "host": host, "port": self.port, "retries": retries})
        self.gateway.admin("POST", f"/services/{self.id}/routes", {"paths": [f"/{self.id}"]})

    def add_target(self, target: str) -> None:
        self.gateway.admin("POST", f"/upstreams/{self.id}/targets", {"target": target})

    def health(self) -> str:
        return self.gateway.admin("GET", f"/upstreams/{self.id}/health")["data"][0]["health"]

    def get(self) -> str | int:
        response = self.gateway.request("GET", f"/{self.id}")
        return response.body.decode() if response.status == 200 else response.status

    def spread(self, requests: int) -> Counter[str | int]:
        return Counter(self.get() for _ in range(requests))

    def stays(self, expected: str, kind: str) -> None:
        """Sends requests until the name was looked up a few times."""

        def has_asked() -> bool:
            assert self.get() == expected
            return self.queries(kind) >= 4

        wait_for("further lookups", has_asked)


@pytest.fixture(scope="module")
def node(shared_lab: Lab) -> tuple[Gateway, int]:
    port = free_port()
    return shared_lab.gateway(dns_resolver=f"127.0.0.1:{port}"), port


@pytest.fixture
def site(lab: Lab, node: tuple[Gateway, int]) -> Site:
    return Site(lab, *node)


@as_service_and_target
@pytest.mark.parametrize("ttl", [0, 600])
def test_requests_are_spread_and_retries_take_another_instance(site: Site, upstream: dict | None, ttl: int) -> None:
    servers = [site.instance(text) for text in "abc"]
    site.publish(*(site.srv(server.port) for server in servers), ttl=ttl)
    site.route(upstream, retries=2)
    assert site.spread(6) == {"a": 2, "b": 2, "c": 2}
    servers[0].stop()
    servers[2].stop()
    assert site.spread(9) == {"b": 9}


def test_a_name_without_a_ttl_gets_its_share_beside_other_targets(site: Site) -> None:
    site.publish(site.srv(site.instance("named").port), ttl=0)
    site.route({})
    assert site.get() == "named"
    site.add_target(f"127.0.0.1:{site.instance('fixed').port}")
    assert site.spread(8) == {"named": 4, "fixed": 4}


def test_hashing_keeps_a_client_on_one_instance_without_a_ttl(site: Site) -> None:
    site.publish(*(site.srv(site.instance(text).port) for text in "abc"), ttl=0)
    site.route({"hash_on": "ip"})
    assert list(site.spread(6)) in (["a"], ["b"], ["c"])


def test_a_name_without_a_ttl_is_healthy_while_one_instance_is(site: Site) -> None:
    down, up = free_port(), site.instance("up")
    site.publish(site.srv(down), site.srv(up.port), ttl=0)
    site.route({"healthchecks": {**CHECKS, "passive": {"unhealthy": {"tcp_failures": 1}}}})
    wait_for("checks", lambda: len(up.received) > 1 or site.health() == "UNHEALTHY")
    assert site.spread(6) == {"up": 6}
    assert len({request.headers["Host"] for request in up.received}) == 1, "checks have the Host of requests"
    up.stop()
    wait_for("the target is unhealthy", lambda: site.health() == "UNHEALTHY")


def move(site: Site, upstream: dict | None, retries: int = 1) -> MockServer:
    """Changes the records long before they expire. Returns the old instance."""
    old = site.instance("old", 2)
    site.instance("new", 3)
    site.publish(site.a(2), ttl=600)
    site.route(upstream, retries)
    assert site.get() == "old"
    site.publish(site.a(3), ttl=600)
    assert (site.get(), site.queries("A")) == ("old", 0)
    return old


@as_service_and_target
def test_a_retry_finds_an_instance_that_has_moved(site: Site, upstream: dict | None) -> None:
    move(site, upstream).stop()
    assert site.get() == "new"


@as_service_and_target
def test_without_retries_later_requests_find_it(site: Site, upstream: dict | None) -> None:
    move(site, upstream, retries=0).stop()
    wait_for("the new address", lambda: site.get() == "new")


def test_health_checks_find_it(site: Site) -> None:
    move(site, {"healthchecks": CHECKS}).stop()
    wait_for("the new address", lambda: "127.0.0.3" in str(site.gateway.admin("GET", f"/upstreams/{site.id}/health")))


@as_service_and_target
def test_a_reload_asks_again(site: Site, upstream: dict | None) -> None:
    move(site, upstream)
    assert site.gateway.run("reload").returncode == 0
    assert site.get() == "new"


@as_service_and_target
def test_a_reload_keeps_addresses_while_the_name_server_hangs(site: Site, upstream: dict | None) -> None:
    move(site, upstream)
    site.dnsmasq.child.send_signal(signal.SIGSTOP)
    assert site.gateway.run("reload").returncode == 0
    assert site.get() == "old"
    site.dnsmasq.child.send_signal(signal.SIGCONT)
    wait_for("the new address", lambda: site.get() == "new")


@as_service_and_target
@pytest.mark.parametrize("ttl", [0, 1])
def test_failing_srv_queries_do_not_switch_to_the_a_record(site: Site, upstream: dict | None, ttl: int) -> None:
    site.instance("wrong port", 2)
    site.publish(site.a(2), site.srv(site.instance("right").port), ttl=ttl)
    site.route(upstream)
    assert site.get() == "right"
    site.publish(site.a(2), ttl=ttl, refuses=True)
    site.stays("right", "SRV")


def test_all_of_many_srv_records_are_used(site: Site) -> None:
    site.publish(*(site.srv(port) for port in range(20001, 20201)), ttl=60)
    site.route({})

    def addresses() -> int:
        [target] = site.gateway.admin("GET", f"/upstreams/{site.id}/health")["data"]
        return len(target["data"]["addresses"])

    wait_for("the name is resolved", lambda: addresses() > 1)
    assert addresses() == 200


def test_a_records_are_used_only_until_srv_queries_work(site: Site) -> None:
    site.instance("a", 2)
    site.publish(site.a(2), ttl=1, refuses=True)
    site.route(None)
    assert site.get() == "a"
    site.publish(site.a(2), site.srv(site.instance("srv").port), ttl=1)
    wait_for("the SRV record is used", lambda: site.get() == "srv")


def test_an_instance_stays_while_queries_for_its_address_fail(site: Site) -> None:
    records = [site.srv(free_port()), site.srv(site.instance("up").port, "other.test")]
    site.publish(*records, "--host-record=other.test,127.0.0.1", ttl=0)
    site.route(None)
    assert site.get() == "up"
    site.publish(*records, ttl=0, refuses=True)
    site.stays("up", "SRV")


def test_a_failure_is_503(site: Site) -> None:
    site.publish(ttl=1, refuses=True)
    site.route(None)
    response = site.gateway.request("GET", f"/{site.id}")
    assert (response.status, response.json()["message"]) == (503, "name resolution failed")


@as_service_and_target
def test_a_deleted_name_gets_no_traffic_and_can_return_at_once(site: Site, upstream: dict | None) -> None:
    site.instance("up", 2)
    site.publish(site.a(2), ttl=1)
    site.route(upstream)
    assert site.get() == "up"
    site.publish(ttl=1)
    wait_for("the name is gone", lambda: site.get() == 503)
    site.publish(site.a(2), ttl=1)
    wait_for("it is back before dns_not_found_ttl", lambda: site.get() == "up", seconds=25)


def test_plugins_try_other_and_new_addresses(site: Site) -> None:
    old = site.instance("old", 2)
    site.instance("new", 3)
    site.publish(site.a(2), site.a(4), ttl=600)
    site.route(None)
    config = {"host": site.name, "port": site.port, "disable_https": True}
    config |= {"aws_key": "k", "aws_secret": "s", "aws_region": "r", "function_name": "f"}
    site.gateway.admin("POST", f"/services/{site.id}/plugins", {"name": "aws-lambda", "config": config})
    assert site.spread(4) == {"old": 4}
    site.publish(site.a(3), ttl=600)
    old.stop()
    wait_for("the new address", lambda: site.get() == "new")


@pytest.mark.parametrize("code", [2, 5, None], ids=["SERVFAIL", "REFUSED", "silent"])
def test_another_name_server_is_asked_if_one_fails(lab: Lab, code: int | None) -> None:
    def fail(request: tuple[bytes, socket.socket], client: tuple[str, int], _: object) -> None:
        query, connection = request
        if code:
            connection.sendto(query[:2] + bytes([0x81, 0x80 | code]) + query[4:], client)

    first, second = free_port(), free_port()
    broken = lab.enter_context(socketserver.UDPServer(("127.0.0.1", first), fail))
    threading.Thread(target=broken.serve_forever, daemon=True).start()
    lab.callback(broken.shutdown)
    site = Site(lab, lab.gateway(dns_resolver=f"127.0.0.1:{first},127.0.0.1:{second}", dns_stale_ttl=0), second)
    site.publish(site.srv(site.instance("up").port), ttl=0)
    site.route(None)
    assert site.spread(30) == {"up": 30}


class SlowRelay(socketserver.ThreadingUDPServer):
    """Passes queries to a name server after a delay, or drops those that contain `ignored`."""

    daemon_threads = True
    ignored = b"nothing"

    def __init__(self, lab: Lab, to: int) -> None:
        super().__init__(("127.0.0.1", free_port()), socketserver.BaseRequestHandler)
        self.to = to
        lab.enter_context(self)
        threading.Thread(target=self.serve_forever, daemon=True).start()
        lab.callback(self.shutdown)

    def finish_request(self, request: tuple[bytes, socket.socket], client: tuple[str, int]) -> None:
        if self.ignored in request[0].lower():
            return
        time.sleep(0.05)
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.sendto(request[0], ("127.0.0.1", self.to))
            request[1].sendto(server.recv(4096), client)


def with_spare_server(lab: Lab) -> tuple[Site, Site, SlowRelay]:
    """One name on two servers. The first is slow, and leads to the instance "first"."""
    first, second = free_port(), free_port()
    relay = SlowRelay(lab, first)
    gateway = lab.gateway(dns_resolver=f"127.0.0.1:{relay.server_address[1]},127.0.0.1:{second}", dns_stale_ttl=0)
    site, spare = Site(lab, gateway, first), Site(lab, gateway, second)
    spare.name = site.name
    site.publish(site.srv(site.instance("first").port), ttl=0)
    site.route(None)
    return site, spare, relay


@pytest.mark.parametrize("knows_name", [False, True], ids=["NXDOMAIN", "other address"])
def test_a_faster_spare_server_does_not_win(lab: Lab, knows_name: bool) -> None:
    site, spare, _ = with_spare_server(lab)
    spare.publish(*([spare.srv(spare.instance("spare").port)] if knows_name else []), ttl=0)
    assert site.spread(10) == {"first": 10}


def test_the_first_server_decides_again_when_it_is_back(lab: Lab) -> None:
    site, spare, relay = with_spare_server(lab)
    spare.publish(spare.srv(spare.instance("spare").port), ttl=0)
    relay.ignored = b""
    assert site.get() == "spare"
    relay.ignored = b"nothing"
    wait_for("the first server", lambda: site.get() == "first")


def test_silence_about_one_name_does_not_affect_others(lab: Lab) -> None:
    site, spare, relay = with_spare_server(lab)
    spare.publish(ttl=0)
    broken = Site(lab, site.gateway, 0)
    broken.route(None, retries=0)
    relay.ignored = broken.id.encode()
    assert (site.get(), broken.get(), site.spread(5)) == ("first", 503, {"first": 5})

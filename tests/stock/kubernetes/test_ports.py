"""Requests only reach the port that an object names, also when its addresses come from DNS."""

import threading
from collections.abc import Iterator
from http.server import ThreadingHTTPServer

import pytest
from api_server import Link
from harness import Gateway, free_port, wait_for
from team import POD_PORT, SERVICE_PORT, Backend, Team, get, traffic, wait_for_pods, wait_for_status

# The Services forward this port to the next one of their pods. They also have a port that nothing publishes.
PUBLISHED, PUBLISHED_ON_POD, UNPUBLISHED = 7000, 7001, 9090
CLUSTER_IP, POD_IN_SLICE, POD_IN_DNS = "10.96.0.90", "10.1.0.1", "10.1.0.2"
BY_CLUSTER_IP = {"ingress.kubernetes.io/service-upstream": "true"}


class PortBackend(Backend):
    """Responds with the address and the port at which it was reached."""

    def do_GET(self) -> None:
        address, port = self.connection.getsockname()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{address}:{port}".encode())


@pytest.fixture(scope="module", autouse=True)
def backends(network: None) -> Iterator[None]:
    servers = [ThreadingHTTPServer(("", port), PortBackend) for port in (PUBLISHED, PUBLISHED_ON_POD, UNPUBLISHED)]
    for server in servers:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    yield
    for server in servers:
        server.shutdown()
        server.server_close()


def publish(team: Team, name: str) -> None:
    backend = {"service": {"name": name, "port": {"number": PUBLISHED}}}
    team.ingress(name, rules=[{"http": {"paths": [{"path": f"/{name}", "pathType": "Prefix", "backend": backend}]}}])


def two_ports(team: Team, name: str, headless: bool = False, target: int | str = PUBLISHED_ON_POD, annotations: dict[str, str] | None = None) -> list[str]:
    """Publishes one of a Service's two ports. Returns the records that CoreDNS has for it, as options of dnsmasq."""
    admin = {"name": "admin", "port": UNPUBLISHED}
    spec = {"selector": {"app": name}, "ports": [{"name": "http", "port": PUBLISHED, "targetPort": target}, admin]}
    team.apply("Service", name, annotations, spec=spec | ({"clusterIP": "None"} if headless else {}))
    labels, ports = {"kubernetes.io/service-name": name}, [{"name": "http", "port": PUBLISHED_ON_POD}, admin]
    team.apply("EndpointSlice", name, labels=labels, addressType="IPv4", endpoints=[{"addresses": [POD_IN_SLICE]}], ports=ports)
    publish(team, name)

    host = f"{name}.{team.namespace}.svc"
    instance, address, http = (f"pod.{host}", POD_IN_DNS, PUBLISHED_ON_POD) if headless else (host, CLUSTER_IP, PUBLISHED)
    records = [f"--host-record={each},{address}" for each in {host, instance}]
    for port_name, port in ("http", http), ("admin", UNPUBLISHED):
        records += [f"--srv-host={each},{instance},{port},0,50" for each in (host, f"_{port_name}._tcp.{host}")]
    return records


def start_dns(team: Team, records: list[str], ttl: int = 5) -> str:
    port = free_port()
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/", f"--local-ttl={ttl}"]
    team.lab.start("dnsmasq", *options, f"--port={port}", *records, port=port)
    return f"127.0.0.1:{port}"


def reached(gateway: Gateway, name: str) -> set[str]:
    return {get(gateway, f"/{name}").body.decode() for _ in range(8)}


def test_requests_keep_their_port_while_the_api_server_is_down(team: Team) -> None:
    records = two_ports(team, "plain") + two_ports(team, "headless", True) + two_ports(team, "named", True, "web")
    link = team.lab.enter_context(Link(team.api))
    gateway = team.gateway(api_port=link.port, dns_resolver=start_dns(team, records), ingress_failover_timeout="5s")
    from_slice, from_dns = f"{POD_IN_SLICE}:{PUBLISHED_ON_POD}", f"{POD_IN_DNS}:{PUBLISHED_ON_POD}"
    wait_for_pods(gateway, from_slice, path="/named")

    link.cut()
    expected = {"plain": {f"{CLUSTER_IP}:{PUBLISHED}"}, "headless": {from_dns}, "named": {from_dns}}
    wait_for("DNS is used", lambda: all(from_slice not in reached(gateway, name) for name in expected), 30)
    assert {name: reached(gateway, name) for name in expected} == expected

    gateway.restart()
    assert {name: reached(gateway, name) for name in expected} == expected


@pytest.mark.parametrize("ttl", [5, 0])
def test_targets_that_always_use_dns_keep_their_port(team: Team, ttl: int) -> None:
    records = two_ports(team, "mesh", annotations=BY_CLUSTER_IP) + two_ports(team, "headless", True, annotations=BY_CLUSTER_IP)
    mesh, closed = f"mesh.{team.namespace}.svc", f"closed.{team.namespace}.svc"
    # This Service has lost the port that its alias names.
    records += [f"--host-record={closed},{CLUSTER_IP}", f"--srv-host={closed},{closed},{UNPUBLISHED},0,100"]
    for name, host, target in ("alias", mesh, PUBLISHED), ("stale", closed, PUBLISHED), ("mapped", f"headless.{team.namespace}.svc", PUBLISHED_ON_POD):
        team.apply("Service", name, spec={"type": "ExternalName", "externalName": host, "ports": [{"port": PUBLISHED, "targetPort": target}]})
        publish(team, name)

    gateway = team.gateway(dns_resolver=start_dns(team, records, ttl))
    gateway.admin("POST", "/services", {"name": "manual", "host": mesh, "port": PUBLISHED})
    gateway.admin("POST", "/services/manual/routes", {"paths": ["/manual"]})
    for name in "mesh", "alias", "stale", "manual":
        assert reached(gateway, name) == {f"{CLUSTER_IP}:{PUBLISHED}"}, name
    for name in "headless", "mapped":
        assert reached(gateway, name) == {f"{POD_IN_DNS}:{PUBLISHED_ON_POD}"}, name


def test_a_port_can_be_renamed_under_traffic(team: Team) -> None:
    def rename_in_service(name: str) -> None:
        team.apply("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"name": name, "port": SERVICE_PORT, "targetPort": POD_PORT}]})
        targets = f"/upstreams/web.{team.namespace}.{SERVICE_PORT}.svc/targets"
        wait_for("the target has the name", lambda: f"troop:endpoints={name}" in gateway.admin("GET", targets)["data"][0]["tags"], 30)
        assert get(gateway).status == 200

    def rename_in_slice(name: str, pod: str) -> None:
        labels, ports = {"kubernetes.io/service-name": "web"}, [{"name": "admin", "port": UNPUBLISHED}, {"name": name, "port": POD_PORT}]
        team.apply("EndpointSlice", "web", labels=labels, addressType="IPv4", endpoints=[{"addresses": [pod]}], ports=ports)
        wait_for_pods(gateway, pod)

    team.application()
    gateway = team.gateway()
    wait_for_pods(gateway, "10.1.0.1")

    with traffic([gateway]) as statuses:
        rename_in_service("second")
        rename_in_slice("second", "10.1.0.2")
        rename_in_slice("third", "10.1.0.3")
        rename_in_service("third")
    assert statuses == {200}

    # No other port stands in for one that is gone.
    team.endpoints("10.1.0.3", port=UNPUBLISHED)
    wait_for_status(gateway, 503)

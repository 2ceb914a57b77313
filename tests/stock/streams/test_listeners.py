"""The entity `listeners`: ports that open and close with the configuration, each with its own routes and certificates."""

import contextlib
import http.client
import socket
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from harness import Lab, free_port, listens, request, wait_for
from stream_gateway import CERTIFICATES, Fields, ask, echo, read_all


class Backend(BaseHTTPRequestHandler):
    """Responds with the path of the route's service. It holds requests for `/slow` until `release` is set."""

    arrived, release = threading.Event(), threading.Event()

    def do_GET(self) -> None:
        if self.path.endswith("/slow"):
            self.arrived.set()
            self.release.wait(60)
        body = self.path.split("/")[1].encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Seen", f"{self.headers['X-Forwarded-Port']} {self.headers['X-Real-IP']}")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def consecutive_ports(count: int) -> list[int]:
    ports = [free_port()]
    while len(ports) < count:
        port = free_port()
        ports = [*ports, port] if port == ports[-1] + 1 else [port]
    return ports


class Site:
    """A gateway with ports for listeners, and a backend."""

    def __init__(self, lab: Lab, port_count: int, **settings: object) -> None:
        self.lab, self.ports = lab, consecutive_ports(port_count)
        self.backend = self.run(ThreadingHTTPServer(("127.0.0.1", free_port()), Backend))
        self.node = lab.gateway(listener_ports=f"{self.ports[0]}-{self.ports[-1]}", listener_addresses="127.0.0.1", **settings)

    def run(self, server: socketserver.TCPServer) -> int:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[60], daemon=True).start()
        return server.server_address[1]

    def listener(self, name: str, port: int, service: Fields | None = None, **fields: object) -> None:
        """Adds a listener with one route. Unless it leads to another `service`, the route responds with the name."""
        self.node.admin("POST", "/listeners", {"name": name, "port": port, **fields})
        self.node.admin("POST", "/services", {"name": name, "host": "127.0.0.1", **(service or {"port": self.backend, "path": f"/{name}"})})

        route: Fields = {"paths": ["/"]}
        if service:
            route = {"protocols": [fields["protocol"]], "sources": [{"ip": "0.0.0.0/0"}]}
        if fields.get("protocol") == "tls_passthrough":
            route = {"protocols": ["tls_passthrough"], "snis": [fields["hostname"]]}
        self.node.admin("POST", f"/services/{name}/routes", {"name": name, "listeners": [name], **route})

    def certificate(self, name: str) -> str:
        pair = {"cert": (CERTIFICATES / f"{name}.crt").read_text(), "key": (CERTIFICATES / f"{name}.key").read_text()}
        return self.node.admin("POST", "/certificates", pair)["id"]

    def authority(self, name: str) -> str:
        digest = "0" * 11 + str(len(name))
        fields = {"cert": (CERTIFICATES / f"{name}.crt").read_text()}
        return self.node.admin("PUT", f"/ca_certificates/00000000-0000-4000-8000-{digest}", fields)["id"]

    def failures(self) -> str:
        return next(line.split()[1] for line in self.node.metrics().splitlines() if line.startswith("troop_listener_failures "))


@pytest.fixture(scope="module")
def site(shared_lab: Lab) -> Site:
    return Site(shared_lab, 16, nginx_worker_processes=2, trusted_ips="127.0.0.1", real_ip_header="proxy_protocol")


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), 30)


def handshake(connection: socket.socket, name: str, client_certificate: str | None = None) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_flags = False, ssl.VERIFY_DEFAULT
    context.load_verify_locations(CERTIFICATES / "ca.crt")
    if client_certificate:
        context.load_cert_chain(CERTIFICATES / f"{client_certificate}.crt", CERTIFICATES / f"{client_certificate}.key")
    return context.wrap_socket(connection, server_hostname=name)


def subject(connection: ssl.SSLSocket) -> str:
    return connection.getpeercert()["subject"][0][0][1]


def get(connection: socket.socket, host: str = "a.test", path: str = "/") -> http.client.HTTPResponse:
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    response = http.client.HTTPResponse(connection)
    response.begin()
    return response


def outcome(connection: socket.socket, host: str = "a.test", path: str = "/") -> str | int:
    """The name of the listener that has served the request, or else the status."""
    response = get(connection, host, path)
    body = response.read().decode()
    return body if response.status == 200 else response.status


def curl(*arguments: str) -> str:
    return subprocess.run(["curl", "-sSki", "--noproxy", "*", *arguments], check=True, capture_output=True, text=True, timeout=60).stdout


def test_routes_only_match_on_their_listeners(site: Site) -> None:
    first, second, empty = site.ports.pop(), site.ports.pop(), site.ports.pop()
    site.listener("first", first, external_port=80)
    site.listener("second", second)
    site.node.admin("POST", "/listeners", {"name": "empty", "port": empty})
    assert [outcome(connect(port)) for port in (first, second, empty, site.node.port)] == ["first", "second", 404, 404]
    assert get(connect(first)).headers["Seen"] == "80 127.0.0.1"

    site.node.admin("POST", "/services/first/routes", {"paths": ["/ordinary"]})
    site.node.admin("POST", "/services/second/routes", {"expression": 'http.path ^= "/both"', "listeners": ["first", "empty"]})
    ports = first, empty, site.node.port
    assert [outcome(connect(port), path="/both/") for port in ports] == ["second", "second", 404]
    assert [outcome(connect(port), path="/ordinary") for port in (second, empty, site.node.port)] == ["second", 404, "first"]

    explained = site.node.admin("POST", "/explain", {"url": f"http://a.test:{second}/ordinary"})
    assert explained["route"]["name"] == "second"


def test_the_most_specific_hostname_takes_the_request(site: Site) -> None:
    port = site.ports.pop()
    for name, hostname in {"wide": "*.test", "narrow": "*.b.test", "one": "a.b.test"}.items():
        site.listener(name, port, hostname=hostname)
    hosts = {"x.y.test": "wide", "b.test": "wide", "x.y.b.test": "narrow", "A.b.test.:80": "one", "test": 404}
    assert {host: outcome(connect(port), host) for host in hosts} == hosts

    site.node.admin("DELETE", "/routes/one")
    assert outcome(connect(port), "a.b.test") == 404


def test_http2_and_grpc_share_the_port_with_http1(site: Site) -> None:
    port = site.ports.pop()
    site.listener("plain", port, hostname="a.test")
    url = f"http://127.0.0.1:{port}/"

    response = curl("--http2-prior-knowledge", "-H", "Host: a.test", url)
    assert response.startswith("HTTP/2 200") and response.endswith("plain")
    assert "grpc-status: 12" in curl("--http2-prior-knowledge", "-H", "Content-Type: application/grpc", "-d", "", url)


def test_listeners_have_their_own_certificates_and_detect_misdirected_requests(site: Site) -> None:
    port, other_port = site.ports.pop(), site.ports.pop()
    exact, wild, tail = (site.certificate(name) for name in ("exact", "wild", "tail"))
    site.listener("exact", port, protocol="https", hostname="a.test", certificates=[exact])
    site.listener("wild", port, protocol="https", hostname="*.test", certificates=[wild])
    site.listener("broken", port, protocol="https", hostname="broken.test", certificates=[])
    site.listener("several", other_port, protocol="https", certificates=[tail, wild, site.certificate("deep")])

    shown = [(port, "a.test"), (port, "b.test"), (other_port, "a.example"), (other_port, "x.b.test"), (other_port, "unknown")]
    assert [subject(handshake(connect(at), name)) for at, name in shown] == ["exact", "wild", "tail", "deep", "tail"]
    for name in "broken.test", "a.example":
        with pytest.raises(OSError):
            handshake(connect(port), name)

    connection = handshake(connect(port), "b.test")
    assert [outcome(connection, host) for host in ("b.test", "c.test", "a.test", "a.example")] == ["wild", "wild", 421, 404]
    assert curl("--resolve", f"a.test:{port}:127.0.0.1", f"https://a.test:{port}/").startswith("HTTP/2 200")
    assert request(site.node.admin_port, "DELETE", f"/certificates/{exact}").status == 400


def test_clients_need_a_valid_certificate_where_a_listener_says_so(site: Site) -> None:
    port = site.ports.pop()
    https = {"protocol": "https", "certificates": [site.certificate("wild")]}
    site.listener("strict", port, hostname="strict.test", ca_certificates=[site.authority("ca")], **https)
    site.listener("foreign", port, hostname="foreign.test", ca_certificates=[site.authority("otherca")], **https)
    site.listener("lenient", port, ca_certificates=[site.authority("otherca")], allow_invalid_clients=True, **https)

    assert outcome(handshake(connect(port), "strict.test", "client"), "strict.test") == "strict"
    for name, certificate in [("strict.test", None), ("foreign.test", "client")]:
        with pytest.raises(OSError):
            get(handshake(connect(port), name, certificate), name)
    for certificate in None, "client":
        connection = handshake(connect(port), "a.test", certificate)
        assert [outcome(connection, host) for host in ("a.test", "strict.test")] == ["lenient", 421]

    # A connection from before the rule must not outlast it.
    site.node.admin("PATCH", "/listeners/lenient", {"allow_invalid_clients": False})
    assert read_all(connection) == b""


def test_one_port_serves_https_and_terminated_and_passed_tls(site: Site) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(CERTIFICATES / "upstream.crt", CERTIFICATES / "upstream.key")

    def secure_echo(connection: socket.socket, *_: object) -> None:
        with contextlib.suppress(OSError):
            echo(context.wrap_socket(connection, server_side=True))

    secure = site.run(socketserver.ThreadingTCPServer(("127.0.0.1", free_port()), secure_echo))
    plain = site.run(socketserver.ThreadingTCPServer(("127.0.0.1", free_port()), lambda connection, *_: echo(connection)))
    port, certificates = site.ports.pop(), [site.certificate("wild")]
    site.listener("web", port, protocol="https", hostname="a.test", certificates=certificates, proxy_protocol=True)
    site.listener(
        "ends", port, {"protocol": "tcp", "port": plain}, protocol="tls", hostname="b.test", certificates=certificates, proxy_protocol=True
    )
    site.listener("passes", port, {"protocol": "tcp", "port": secure}, protocol="tls_passthrough", hostname="up.test", proxy_protocol=True)

    def through_balancer(name: str) -> ssl.SSLSocket:
        connection = connect(port)
        connection.sendall(b"PROXY TCP4 192.0.2.7 127.0.0.1 50000 443\r\n")
        return handshake(connection, name)

    assert get(through_balancer("a.test")).headers["Seen"] == f"{port} 192.0.2.7"
    assert outcome(through_balancer("a.test"), "b.test") == 421
    for name, certificate in {"b.test": "wild", "up.test": "upstream"}.items():
        connection = through_balancer(name)
        assert (subject(connection), ask(connection, b"hello")) == (certificate, b"hello")


def test_tcp_and_udp_can_have_the_same_port(site: Site) -> None:
    port = site.ports.pop()
    tcp = site.run(socketserver.ThreadingTCPServer(("127.0.0.1", free_port()), lambda connection, *_: connection.sendall(b"tcp")))
    udp = site.run(socketserver.UDPServer(("127.0.0.1", free_port()), lambda datagram, peer, _: datagram[1].sendto(b"udp", peer)))
    site.listener("tcp", port, {"protocol": "tcp", "port": tcp}, protocol="tcp")
    site.listener("udp", port, {"protocol": "udp", "port": udp}, protocol="udp")

    with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.settimeout(30)
        datagrams.connect(("127.0.0.1", port))
        assert (read_all(connect(port)), ask(datagrams)) == (b"tcp", b"udp")


@contextlib.contextmanager
def slow_request(port: int) -> Iterator[None]:
    """A request that is in progress during the block, and must succeed."""
    Backend.arrived.clear()
    Backend.release.clear()
    connection = connect(port)
    connection.sendall(b"GET /slow HTTP/1.1\r\nHost: a.test\r\n\r\n")
    assert Backend.arrived.wait(30)
    yield
    Backend.release.set()
    assert read_all(connection).startswith(b"HTTP/1.1 200")


def test_a_closed_port_finishes_its_requests_and_leaves_the_others_alone(site: Site) -> None:
    closing, staying = site.ports.pop(), site.ports.pop()
    site.listener("closing", closing)
    site.listener("staying", staying)
    idle, other = connect(closing), connect(staying)
    assert (outcome(idle), outcome(other)) == ("closing", "staying")

    with slow_request(closing):
        site.node.admin("DELETE", "/listeners/closing")
        wait_for("the port is closed", lambda: not listens(closing), 30)
        assert read_all(idle) == b""
    assert outcome(other) == "staying"


def test_ports_are_open_after_a_reload_and_a_restart(lab: Lab) -> None:
    site = Site(lab, 1, nginx_worker_processes=3)
    port = site.ports[0]
    site.listener("kept", port)

    with slow_request(port):
        site.node.env["KONG_NGINX_WORKER_PROCESSES"] = "1"
        assert site.node.run("reload").returncode == 0
    assert {outcome(connect(port)) for _ in range(20)} == {"kept"}

    site.node.restart()
    assert outcome(connect(port)) == "kept"


def test_a_listener_that_cannot_be_served_fails_alone(lab: Lab) -> None:
    site = Site(lab, 1)
    port = site.ports[0]
    site.listener("outside", site.node.port)
    site.node.admin("POST", "/services/outside/routes", {"paths": ["/ordinary"]})
    assert [outcome(connect(site.node.port), path=path) for path in ("/", "/ordinary")] == [404, "outside"]

    with socket.create_server(("127.0.0.1", port)):
        site.listener("busy", port)
        assert site.failures() == "2"
        assert site.node.is_ready()
    wait_for("the port is opened", lambda: site.failures() == "1", 30)
    assert outcome(connect(port)) == "busy"
    site.node.wait_for_log("cannot open the port of a listener")
    site.node.wait_for_log("its port is outside of the setting listener_ports")

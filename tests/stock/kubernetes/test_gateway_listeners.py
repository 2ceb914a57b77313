"""Listeners with TLS, the routes for streams, and the kinds that they depend on."""

import contextlib
import socket
import socketserver
import ssl
import subprocess
import threading
from collections import Counter

import pytest
from api_server import path_of
from gateways import HTTP, LISTENER_PORTS, Door, conditions
from harness import free_port, wait_for
from team import SERVICE_PORT, changes, get, wait_for_status

HOST = "db.shop.test"
REQUEST = f"GET /web HTTP/1.0\r\nHost: {HOST}\r\n\r\n".encode()
CA_REFERENCE = {"group": "", "kind": "ConfigMap", "name": "ca"}


class Identity:
    """A certificate for `HOST` with its key. Without an issuer, it is that of a CA."""

    def __init__(self, team, issuer=None):
        folder = team.lab.new_folder()
        self.certificate, self.key = folder / "certificate.pem", folder / "key.pem"
        command = [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-subj",
            f"/CN={folder.name}",
        ]
        if issuer:
            command += [
                "-CA",
                issuer.certificate,
                "-CAkey",
                issuer.key,
                "-addext",
                "basicConstraints=CA:FALSE",
                "-addext",
                f"subjectAltName=DNS:{HOST}",
            ]
        else:
            command += ["-addext", "keyUsage=keyCertSign"]
        subprocess.run(
            [*command, "-keyout", self.key, "-out", self.certificate],
            check=True,
            capture_output=True,
        )

    def as_secret(self, team, name):
        team.apply(
            "Secret",
            name,
            type="kubernetes.io/tls",
            stringData={
                "tls.crt": self.certificate.read_text(),
                "tls.key": self.key.read_text(),
            },
        )

    def as_config_map(self, team, name):
        team.apply("ConfigMap", name, data={"ca.crt": self.certificate.read_text()})


class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        self.request.recv(1024)
        self.request.sendall(b"secure")


class DatagramEcho(socketserver.BaseRequestHandler):
    def handle(self):
        self.request[1].sendto(b"datagram", self.client_address)


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def exchange(door, trusted=None, client=None, name=HOST):
    """The end of the response to one request, with TLS if a CA is trusted. It is empty if the connection fails."""
    try:
        with contextlib.ExitStack() as stack:
            connection = stack.enter_context(
                socket.create_connection((door.host, door.port), 30)
            )
            if trusted:
                context = ssl.create_default_context(cafile=trusted.certificate)
                if client:
                    context.load_cert_chain(client.certificate, client.key)
                connection = stack.enter_context(
                    context.wrap_socket(connection, server_hostname=name)
                )
            connection.sendall(REQUEST)
            return (
                b"".join(iter(lambda: connection.recv(4096), b""))
                .rpartition(b"\r\n")[2]
                .decode()
            )
    except OSError:
        return ""


def stream_route(team, kind, *backends, **spec):
    references = [
        {"name": name, "port": SERVICE_PORT, "weight": weight}
        for name, weight in backends
    ]
    team.apply(
        kind,
        "stream",
        spec={
            "parentRefs": [{"name": "main"}],
            "rules": [{"backendRefs": references}],
            **spec,
        },
    )


def listener_conditions(team):
    return [
        conditions(listener)
        for listener in team.read("Gateway", "main")["status"].get("listeners", [])
    ]


def test_clients_need_a_certificate_of_the_current_ca(gateway_team):
    team = gateway_team
    first, second = Identity(team), Identity(team)
    old_client, new_client = Identity(team, first), Identity(team, second)
    Identity(team, first).as_secret(team, "tls")
    first.as_config_map(team, "ca")
    team.apply("ConfigMap", "unnamed", data={"password": "private"})

    team.application()
    listener = {
        "name": "https",
        "port": 443,
        "protocol": "HTTPS",
        "tls": {"certificateRefs": [{"name": "tls"}]},
    }
    frontend = {"default": {"validation": {"caCertificateRefs": [CA_REFERENCE]}}}
    team.apply(
        "Gateway",
        "main",
        spec={
            "gatewayClassName": "kong",
            "listeners": [listener],
            "tls": {"frontend": frontend},
        },
    )
    door = team.door(team.gateway())
    wait_for(
        "the first client is served",
        lambda: exchange(door, first, old_client) == "10.1.0.1",
    )
    assert [exchange(door, first), exchange(door, first, new_client)] == ["", ""]

    second.as_config_map(team, "ca")
    wait_for(
        "the second client is served",
        lambda: exchange(door, first, new_client) == "10.1.0.1",
    )
    assert exchange(door, first, old_client) == ""

    team.delete("ConfigMap", "ca")
    wait_for(
        "the listener is refused",
        lambda: (
            [each["Accepted"] for each in listener_conditions(team)]
            == [("False", "NoValidCACertificate")]
        ),
    )
    assert [exchange(door, first), exchange(door, first, new_client)] == ["", ""]
    assert {
        name
        for verb, plural, name in team.api.audited(team.namespace)
        if (verb, plural) == ("get", "configmaps")
    } == {"ca"}


def test_weights_divide_connections_between_services_whatever_their_number_of_pods(
    gateway_team,
):
    team = gateway_team
    for name, pods in {
        "one": ["10.1.0.1"],
        "many": [f"10.2.0.{number}" for number in range(1, 21)],
        "idle": ["10.3.0.1"],
    }.items():
        team.service(name)
        team.endpoints(*pods, service=name)
    team.gateway_object("main", {"name": "tcp", "port": 5432, "protocol": "TCP"})
    stream_route(team, "TCPRoute", ("one", 1), ("many", 1), ("missing", 1), ("idle", 0))
    door = team.door(team.gateway())
    wait_for(
        "both Services",
        lambda: {"10.1", "10.2"} <= {exchange(door)[:4] for _ in range(30)},
    )

    # Each share is expected to be 100, and half of that is six standard deviations away.
    shares = Counter(exchange(door)[:4] for _ in range(300))
    assert shares.keys() == {"10.1", "10.2", ""}
    assert min(shares.values()) > 50


def test_a_udp_route_uses_the_udp_port_of_its_service(gateway_team):
    def response():
        with (
            socket.socket(type=socket.SOCK_DGRAM) as client,
            contextlib.suppress(OSError),
        ):
            client.settimeout(1)
            client.sendto(b"hello", (door.host, door.port))
            return client.recv(100)
        return None

    team = gateway_team
    ports = [
        {"name": "tcp", "port": SERVICE_PORT},
        {"name": "http", "port": SERVICE_PORT, "protocol": "UDP"},
    ]
    team.apply("Service", "web", spec={"selector": {"app": "web"}, "ports": ports})
    team.gateway_object("main", {"name": "udp", "port": 53, "protocol": "UDP"})
    stream_route(team, "UDPRoute", ("web", 1))

    with serving(socketserver.UDPServer(("10.1.0.1", 0), DatagramEcho)) as port:
        team.endpoints("10.1.0.1", port=port)
        door = team.door(team.gateway())
        assert wait_for("a response", response) == b"datagram"


@pytest.mark.parametrize("mode", ["Passthrough", "Terminate"])
def test_a_tls_route_reaches_a_backend_with_tls(gateway_team, mode):
    team = gateway_team
    authority = Identity(team)
    identity = Identity(team, authority)
    identity.as_secret(team, "tls")
    authority.as_config_map(team, "ca")

    def policy(hostname):
        validation = {"hostname": hostname, "caCertificateRefs": [CA_REFERENCE]}
        team.apply(
            "BackendTLSPolicy",
            "web",
            spec={
                "targetRefs": [{"group": "", "kind": "Service", "name": "web"}],
                "validation": validation,
            },
        )

    policy(HOST)
    team.service()
    team.gateway_object(
        "main",
        {
            "name": "tls",
            "port": 443,
            "protocol": "TLS",
            "tls": {"mode": mode, "certificateRefs": [{"name": "tls"}]},
        },
    )
    stream_route(team, "TLSRoute", ("web", 1), hostnames=["*.shop.test"])

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity.certificate, identity.key)
    server = socketserver.ThreadingTCPServer(("10.1.0.1", 0), Echo)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    with serving(server) as port:
        team.endpoints("10.1.0.1", port=port)
        door = team.door(team.gateway())
        wait_for("the backend responds", lambda: exchange(door, authority) == "secure")
        assert exchange(door, authority, name=HOST.upper()) == "secure"

        if mode == "Terminate":
            policy("other.test")
            wait_for(
                "the backend's name is checked", lambda: exchange(door, authority) == ""
            )


def test_listener_sets_come_and_go_with_their_definition(gateway_team):
    team, name = gateway_team, "listenersets.gateway.networking.k8s.io"
    path = path_of("CustomResourceDefinition", name=name)
    installed = team.api.call("GET", path)

    def attached_sets():
        return team.read("Gateway", "main")["status"].get("attachedListenerSets", 0)

    def add_set():
        team.apply(
            "ListenerSet",
            "more",
            spec={
                "parentRef": {"name": "main"},
                "listeners": [HTTP | {"hostname": HOST}],
            },
        )
        wait_for_status(door, 200, "/more", Host=HOST)
        wait_for("the ListenerSet is counted", lambda: attached_sets() == 1)

    team.application()
    team.apply(
        "Gateway",
        "main",
        spec={
            "gatewayClassName": "kong",
            "listeners": [HTTP],
            "allowedListeners": {"namespaces": {"from": "Same"}},
        },
    )
    team.route("more", parents=({"kind": "ListenerSet", "name": "more"},))
    door = team.door(team.gateway(ingress_failover_timeout="5s"))
    add_set()

    team.api.call("DELETE", path)
    try:
        wait_for(
            "the definition is gone",
            lambda: team.api.request("GET", path).status == 404,
        )
        wait_for_status(door, 404, "/more", Host=HOST)
        wait_for(
            "the status follows",
            lambda: attached_sets() == 0 and team.parents("more") == [],
        )
        assert get(door).status == 200
    finally:
        metadata = {"name": name, "annotations": installed["metadata"]["annotations"]}
        team.api.apply(
            {
                "kind": "CustomResourceDefinition",
                "metadata": metadata,
                "spec": installed["spec"],
            }
        )
        team.api.wait_for_kind("ListenerSet")
    add_set()


def test_a_restart_writes_nothing_for_any_kind(gateway_team):
    team = gateway_team
    Identity(team).as_config_map(team, "ca")
    team.application()
    validation = {"hostname": HOST, "caCertificateRefs": [CA_REFERENCE]}
    team.apply(
        "BackendTLSPolicy",
        "web",
        spec={
            "targetRefs": [{"group": "", "kind": "Service", "name": "web"}],
            "validation": validation,
        },
    )
    listeners = [HTTP, {"name": "odd", "port": 81, "protocol": "example.com/odd"}]
    team.apply(
        "Gateway",
        "main",
        spec={
            "gatewayClassName": "kong",
            "listeners": listeners,
            "allowedListeners": {"namespaces": {"from": "Same"}},
        },
    )
    team.apply(
        "ListenerSet",
        "more",
        spec={
            "parentRef": {"name": "main"},
            "listeners": [{"name": "tcp", "port": 5432, "protocol": "TCP"}],
        },
    )

    def status_writes():
        return Counter(
            plural
            for verb, plural, name in team.writes()
            if verb == "patch" and name != "stream"
        )

    def is_programmed(kind, name):
        return conditions(team.read(kind, name)["status"]).get("Programmed") == (
            "True",
            "Programmed",
        )

    node = team.gateway()
    wait_for(
        "both are programmed",
        lambda: (
            is_programmed("Gateway", "main") and is_programmed("ListenerSet", "more")
        ),
    )
    wait_for(
        "the policy has a status",
        lambda: team.read("BackendTLSPolicy", "web").get("status"),
    )
    team.wait_for_condition("web", "Accepted", "True")
    before = status_writes(), changes(node)

    # This route attaches to nothing, so its status only shows that the new leader has made a round.
    node.restart()
    stream_route(team, "UDPRoute", ("web", 1))
    wait_for(
        "a round of statuses", lambda: team.read("UDPRoute", "stream").get("status")
    )
    assert (status_writes(), changes(node)) == before


def test_a_follower_with_the_ports_of_listeners_serves_a_gateway(gateway_team):
    team = gateway_team
    team.application()
    listen, secret = f"127.0.0.1:{free_port()}", {"cluster_read_only_secret": "0123456789abcdef" * 4}
    member = team.gateway(cluster_listen=listen, **secret)

    # As in the chart, the follower has no setting of the controller, and no access to the API server.
    dns = {name: value for name, value in team.settings().items() if name.startswith("dns_")}
    team.lab.gateway(cluster_follow=listen, listener_ports=LISTENER_PORTS, listener_addresses="127.0.0.2", **secret, **dns)
    door = Door("127.0.0.2", team.door(member).port)
    wait_for("the follower reaches the pod", lambda: get(door).body == b"10.1.0.1", 30)

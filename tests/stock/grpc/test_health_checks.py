"""Active checks ask grpcio's health service, and only connect to the targets of streams."""

import secrets
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from grpc_health.v1.health import HealthServicer
from grpc_health.v1.health_pb2 import HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import add_HealthServicer_to_server
from harness import Gateway, Lab, free_port, wait_for

ACTIVE = {"healthy": {"interval": 0.2, "successes": 1}, "unhealthy": {"interval": 0.2, "tcp_failures": 1, "http_failures": 1}}


@pytest.fixture(scope="module")
def checker(shared_lab: Lab) -> Gateway:
    return shared_lab.gateway()


class Pool:
    """An upstream with one target, and its service."""

    def __init__(self, lab: Lab, gateway: Gateway, port: int, checks: dict[str, object], **service: object) -> None:
        name = f"pool-{secrets.token_hex(4)}"
        self.gateway, self.path = gateway, f"/upstreams/{name}"
        gateway.admin("POST", "/services", {"host": name, **service})
        gateway.admin("PUT", self.path, {"healthchecks": checks})
        self.target = gateway.admin("POST", f"{self.path}/targets", {"target": f"localhost:{port}"})["id"]
        lab.callback(gateway.admin, "DELETE", self.path)

    def health(self) -> str:
        return self.gateway.admin("GET", f"{self.path}/health")["data"][0]["health"]

    def becomes(self, health: str) -> None:
        wait_for(f"the target is {health}", lambda: self.health() == health)

    def recovers(self) -> None:
        self.becomes("HEALTHY")
        self.gateway.admin("PUT", f"{self.path}/targets/{self.target}/unhealthy")
        self.becomes("HEALTHY")


def serve(lab: Lab, health: HealthServicer | None, credentials: grpc.ServerCredentials | None = None, port: int = 0) -> int:
    server = grpc.server(ThreadPoolExecutor(1))
    if health:
        add_HealthServicer_to_server(health, server)
    port = server.add_secure_port(f"127.0.0.1:{port or free_port()}", credentials or grpc.insecure_server_credentials())
    server.start()
    lab.callback(server.stop, None)
    return port


def follows(pool: Pool, health: HealthServicer, service: str) -> None:
    for status, expected in [(HealthCheckResponse.NOT_SERVING, "UNHEALTHY"), (HealthCheckResponse.SERVING, "HEALTHY")]:
        health.set(service, status)
        pool.becomes(expected)


@pytest.mark.parametrize("service", ["", "shop.Orders"])
def test_targets_follow_the_health_service(lab: Lab, checker: Gateway, service: str) -> None:
    health = HealthServicer()
    checks = {"active": {**ACTIVE, "type": "grpc", "http_path": f"/{service}"}}
    follows(Pool(lab, checker, serve(lab, health), checks, protocol="grpc"), health, service)


def test_checks_have_the_client_certificate_of_the_service(lab: Lab, checker: Gateway) -> None:
    folder, health = lab.new_folder(), HealthServicer()
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key -out cert"
    subprocess.run(command.split(), cwd=folder, check=True)
    key, cert = ((folder / name).read_bytes() for name in ("key", "cert"))
    port = serve(lab, health, grpc.ssl_server_credentials([(key, cert)], cert, require_client_auth=True))
    own = checker.admin("POST", "/certificates", {"cert": cert.decode(), "key": key.decode()})
    checks = {"active": {**ACTIVE, "type": "grpcs", "https_verify_certificate": False}}
    follows(Pool(lab, checker, port, checks, protocol="grpcs", tls_verify=False, client_certificate={"id": own["id"]}), health, "")


def test_an_unknown_service_is_unhealthy_and_the_log_says_why(lab: Lab, checker: Gateway) -> None:
    checks = {"active": {**ACTIVE, "type": "grpc", "http_path": "/typo"}}
    Pool(lab, checker, serve(lab, HealthServicer()), checks, protocol="grpc").becomes("UNHEALTHY")
    wait_for("the reason", lambda: "NOT_FOUND" in checker.log())


def test_a_server_without_the_health_service_is_healthy(lab: Lab, checker: Gateway) -> None:
    Pool(lab, checker, serve(lab, None), {"active": {**ACTIVE, "type": "grpc"}}, protocol="grpc").recovers()


@pytest.mark.parametrize("kind", ["tcp", "http"])
def test_checks_of_streams_only_connect(lab: Lab, checker: Gateway, kind: str) -> None:
    port = free_port()
    pool = Pool(lab, checker, port, {"active": {**ACTIVE, "type": kind}}, protocol="tcp")
    pool.becomes("UNHEALTHY")
    with socket.create_server(("127.0.0.1", port)):
        pool.becomes("HEALTHY")


@pytest.mark.parametrize("protocol", ["grpc", "tcp", "udp"])
def test_recovery_after_passive_checks_needs_no_http(lab: Lab, protocol: str) -> None:
    entry, port = free_port(), free_port()
    gateway = lab.gateway(passive_recovery_interval=1, stream_listen=f"127.0.0.1:{entry}" + " udp" * (protocol == "udp"))
    pool = Pool(lab, gateway, port, {"passive": {"unhealthy": {"tcp_failures": 1}}}, name="down", protocol=protocol)
    route = {"paths": ["/"]} if protocol == "grpc" else {"protocols": [protocol], "destinations": [{"port": entry}]}
    gateway.admin("POST", "/services/down/routes", route)

    def fails() -> bool:
        if protocol == "grpc":
            gateway.request("POST", "/")
        else:
            with socket.socket(type=socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as client:
                client.connect(("127.0.0.1", entry))
                client.send(b"hello")
        return pool.health() == "UNHEALTHY"

    wait_for("the target has failed", fails)
    if protocol != "udp":
        serve(lab, HealthServicer(), port=port)
    pool.becomes("HEALTHY")


def test_checks_use_http2_if_requests_do(lab: Lab, checker: Gateway) -> None:
    folder, port = lab.new_folder(), free_port()
    paths = "".join(f"{name}_temp_path t;" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"{paths} access_log off; server {{ listen 127.0.0.1:{port} http2; if ($http2) {{ return 200; }} return 500; }}"
    (folder / "nginx.conf").write_text(f"daemon off; master_process off; pid pid; events {{}} http {{ {server} }}")
    lab.start("nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr", port=port)
    Pool(lab, checker, port, {"active": ACTIVE}, tags=["troop:http2"]).recovers()

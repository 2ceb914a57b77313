"""A gateway in front of echo servers. Each test adds a route with a host name of its own."""

import itertools
import queue
from collections.abc import Iterable

import grpc
from echo_server import OPTIONS, EchoServer, Note, services
from harness import REPOSITORY, Lab, free_port

CERTIFICATES = REPOSITORY / "tests/conformance/tls"
PROTO = str(REPOSITORY / "tests/stock/grpc/echo.proto")
Plugins = dict[str, dict[str, object]]


class EchoGateway:
    def __init__(self, lab: Lab, **settings: object) -> None:
        self.lab, self.tls_port, self.numbers = lab, free_port(), itertools.count()
        self.server = self.new_server()
        self.node = lab.gateway(
            more_listen=f" http2, 127.0.0.1:{self.tls_port} http2 ssl",
            ssl_cert=CERTIFICATES / "upstream.crt",
            ssl_cert_key=CERTIFICATES / "upstream.key",
            tracing_instrumentations="request",
            tracing_sampling_rate=1,
            **settings,
        )

    def new_server(self, port: int = 0, credentials: grpc.ServerCredentials | None = None, **options: int) -> EchoServer:
        server = EchoServer(port or free_port(), credentials, **options)
        self.lab.callback(server.stop)
        return server

    def pool(self, ports: Iterable[int], **fields: object) -> str:
        name = f"pool{next(self.numbers)}"
        self.node.admin("POST", "/upstreams", {"name": name, **fields})
        for port in ports:
            self.node.admin("POST", f"/upstreams/{name}/targets", {"target": f"127.0.0.1:{port}"})
        return name

    def publish(self, plugins: Plugins | None = None, route: dict[str, object] | None = None, **service: object) -> str:
        """Returns the host, which is also the name of the route and service."""
        name = f"r{next(self.numbers)}.localhost"
        self.node.admin("POST", "/services", {"name": name, "protocol": "grpc", "host": "127.0.0.1", "port": self.server.port, **service})
        self.node.admin("POST", f"/services/{name}/routes", {"name": name, "hosts": [name], "protocols": ["grpc"], **(route or {})})
        for plugin, config in (plugins or {}).items():
            self.node.admin("POST", f"/routes/{name}/plugins", {"name": plugin, "config": config})
        return name

    def client(self, host: str, *more: tuple[str, str]) -> services.EchoStub:
        # retries would hide failures, and a growing window the effect of flow control
        options = [*OPTIONS, ("grpc.default_authority", host), ("grpc.enable_retries", 0), ("grpc.http2.bdp_probe", 0), *more]
        return services.EchoStub(self.lab.enter_context(grpc.insecure_channel(f"127.0.0.1:{self.node.port}", options)))

    def stub(self, plugins: Plugins | None = None, **service: object) -> services.EchoStub:
        return self.client(self.publish(plugins, **service))


class Chat:
    """An open call in both directions."""

    def __init__(self, stub: services.EchoStub) -> None:
        self.notes: queue.SimpleQueue[Note | None] = queue.SimpleQueue()
        self.call = stub.Chat(iter(self.notes.get, None), timeout=120)
        self.ping()

    def ping(self) -> None:
        self.notes.put(Note(text="ping"))
        assert next(self.call).text == "ping"

    def close(self) -> None:
        self.notes.put(None)
        assert (list(self.call), self.call.code()) == ([], grpc.StatusCode.OK)


def status(stub: services.EchoStub, metadata: Iterable[tuple[str, str]] = (), timeout: float = 60, **fields: object) -> str:
    return stub.Say.future(Note(**fields), metadata=metadata, timeout=timeout).code().name

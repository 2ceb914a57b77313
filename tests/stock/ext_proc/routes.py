"""A route of its own for each test, with a service and a processor."""

import contextlib
import http.client
import itertools
from typing import Any

import pytest
from harness import Gateway, Lab, Response, wait_for
from servers import Processor, Received, Service

NUMBERS = itertools.count()
# A long trial also runs all other tests on actix-web, with TROOP_PROXY_WORKERS.
ON_ALL_WORKERS = pytest.mark.parametrize("gateway", ["builtin", "actix-web"], indirect=True)


class Route:
    def __init__(self, lab: Lab, gateway: Gateway) -> None:
        self.lab, self.gateway, self.name = lab, gateway, f"route{next(NUMBERS)}"
        self.service, self.processor = Service(lab), Processor(lab)
        self.scanner = self.publish(self.processor.port)
        gateway.admin("POST", "/services", {"name": self.name, "url": f"http://127.0.0.1:{self.service.port}"})
        self.id = gateway.admin("POST", f"/services/{self.name}/routes", {"name": self.name, "hosts": [self.name]})["id"]

    def publish(self, port: int, **service: object) -> str:
        """Adds the service of a processor, and returns its name."""
        name = f"scanner{next(NUMBERS)}"
        self.gateway.admin("POST", "/services", {"name": name, "protocol": "grpc", "host": "127.0.0.1", "port": port, **service})
        return name

    def add(self, plugin: str, config: dict[str, object]) -> None:
        self.gateway.admin("POST", f"/routes/{self.name}/plugins", {"name": plugin, "config": config})

    def process(self, **options: object) -> None:
        self.process_with(options)

    def process_with(self, *processors: dict[str, object]) -> None:
        self.add("ext-proc", {"processors": [{"service": self.scanner, "timeout": 60_000, **options} for options in processors]})

    def send(self, body: object = None, headers: dict[str, str] | None = None, path: str = "/") -> Response:
        return self.gateway.request("GET" if body is None else "POST", path, body, {"Host": self.name, **(headers or {})})

    def begin(self, headers: dict[str, str] | None = None) -> http.client.HTTPConnection:
        """Sends a request without waiting for its response."""
        connection = http.client.HTTPConnection("127.0.0.1", self.gateway.port, timeout=60)
        self.lab.enter_context(contextlib.closing(connection))
        connection.request("GET", "/", headers={"Host": self.name, **(headers or {})})
        return connection

    def received(self) -> Received:
        [received] = self.service.received
        return received

    def recorded(self) -> dict[str, Any]:
        """The route's last request with a reason, as `troop requests` lists it."""

        def with_reason() -> list[dict[str, Any]]:
            listed = self.gateway.admin("GET", f"/requests?route={self.id}")["data"]
            return [request for request in listed if request["reason"]]

        return wait_for("the request is listed", with_reason, 20)[0]

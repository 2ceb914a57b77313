"""A team's objects of Gateway API."""

from typing import Any

from api_server import Manifest
from harness import Gateway, Response, request, wait_for
from team import CONTROLLER, SERVICE_PORT, Team

HTTP = {"name": "http", "port": 80, "protocol": "HTTP"}
# The harness takes its ports from below this range, and the kernel from above it.
LISTENER_PORTS = "30000-31999"
SERVICE_TEMPLATE = '{"spec": {"type": "ClusterIP", "selector": {"app": "kong"}}}'


def conditions(status: Manifest) -> dict[str, tuple[str, str]]:
    """The status and the reason of each condition, by its type."""
    return {each["type"]: (each["status"], each["reason"]) for each in status.get("conditions", [])}


class Door:
    """A port of a Gateway on a node. It can stand for a node in the functions of `team`."""

    def __init__(self, host: str, port: int) -> None:
        self.host, self.port = host, port

    def request(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
        return request(self.port, method, path, body, headers, self.host)


class GatewayTeam(Team):
    def settings(self, api_port: int | None = None, token: str | None = None, **more: object) -> dict[str, Any]:
        own = {"listener_ports": LISTENER_PORTS, "listener_addresses": "127.0.0.1", "ingress_gateway_service": SERVICE_TEMPLATE}
        return super().settings(api_port, token, **(own | more))

    def gateway_object(self, name: str = "main", *listeners: Manifest, class_name: str = "kong") -> None:
        self.apply("Gateway", name, spec={"gatewayClassName": class_name, "listeners": list(listeners or [HTTP])})

    def route(self, name: str = "web", service: str = "web", parents: tuple[Manifest, ...] = ({"name": "main"},), plugins: str = "", **rule: object) -> None:
        """An HTTPRoute for the path `/NAME`."""
        usual = {"matches": [{"path": {"value": f"/{name}"}}], "backendRefs": [{"name": service, "port": SERVICE_PORT}]}
        annotations = {"konghq.com/plugins": plugins} if plugins else None
        self.apply("HTTPRoute", name, annotations, spec={"parentRefs": parents, "rules": [usual | rule]})

    def application(self, plugins: str = "") -> None:
        """The Gateway `main`, and the HTTPRoute and the Service `web`, with one pod at 10.1.0.1."""
        self.service()
        self.endpoints("10.1.0.1")
        self.gateway_object()
        self.route(plugins=plugins)

    def door(self, node: Gateway, name: str = "main") -> Door:
        """Waits until the node has the first listener of a Gateway."""
        owner = f"troop:owner=Gateway:{self.namespace}:{name}"
        listeners = wait_for(f"{name} has a listener", lambda: [each for each in node.admin("GET", "/listeners")["data"] if owner in each["tags"]], 30)
        return Door(node.env["KONG_LISTENER_ADDRESSES"], listeners[0]["port"])

    def replicas(self, **settings: Any) -> dict[Gateway, Door]:
        """Starts a cluster of three nodes. They have the same ports for listeners, each on its own address."""

        def address(index: int) -> dict[str, str]:
            return {"listener_addresses": f"127.0.0.{index + 1}"}

        nodes = self.lab.cluster(own_settings=address, cluster_seeds_complete="on", **self.settings(**settings))
        return {node: self.door(node) for node in nodes}

    def parents(self, route: str = "web") -> list[Manifest]:
        return self.read("HTTPRoute", route).get("status", {}).get("parents", [])

    def wait_for_condition(self, route: str, kind: str, status: str) -> str:
        """Waits until Troop reports a condition for the current version of a route. Returns its reason."""

        def reason() -> str | None:
            read = self.read("HTTPRoute", route)
            wanted = {"type": kind, "status": status, "observedGeneration": read["metadata"]["generation"]}
            ours = (parent for parent in read.get("status", {}).get("parents", []) if parent["controllerName"] == CONTROLLER)
            return next((each["reason"] for parent in ours for each in parent["conditions"] if wanted.items() <= each.items()), None)

        return wait_for(f"{route} has {kind}={status}", reason, 30)

    def settle(self, gateway: Gateway, name: str = "marker") -> None:
        """Waits until the gateway has handled everything before, by adding another route."""
        self.route(name)
        self.wait_for_condition(name, "Accepted", "True")

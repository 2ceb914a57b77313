"""A team's namespace with its objects, and the gateways that watch it."""

import contextlib
import json
import re
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from api_server import ApiServer, Manifest, path_of
from harness import Gateway, Lab, Response, wait_for

POD_PORT, SERVICE_PORT = 8080, 80
PROXY_ADDRESS = "192.0.2.10"
LEASE = "kong-kong-ingress"
CONTROLLER = "troop.internal/kong/kong-kong"


class Backend(BaseHTTPRequestHandler):
    """Plays every pod and every cluster IP. It responds with the address at which it was reached."""

    def do_GET(self) -> None:
        body = self.connection.getsockname()[0].encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass


class Backends(contextlib.ExitStack):
    def __init__(self) -> None:
        super().__init__()
        for port in POD_PORT, SERVICE_PORT:
            server = self.enter_context(ThreadingHTTPServer(("", port), Backend))
            threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
            self.callback(server.shutdown)


def certificate_and_key() -> tuple[str, str]:
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.test -keyout - -out -"
    output = subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout
    key, start, rest = output.partition("-----BEGIN CERTIFICATE-----")
    return start + rest, key


def get(gateway: Gateway, path: str = "/web", **headers: str) -> Response:
    return gateway.request("GET", path, headers=headers)


def wait_for_status(gateway: Gateway, status: int, path: str = "/web", **headers: str) -> None:
    wait_for(f"{path} gets {status}", lambda: get(gateway, path, **headers).status == status, 30)


def wait_for_pods(gateway: Gateway, *addresses: str, path: str = "/web") -> None:
    """Waits until requests are spread over exactly these addresses."""
    expected = {address.encode() for address in addresses}
    wait_for(f"{path} reaches {addresses}", lambda: {get(gateway, path).body for _ in range(8)} == expected, 30)


def metric(gateway: Gateway, name: str) -> float:
    found = re.search(rf"^troop_ingress_{re.escape(name)} (\S+)$", gateway.metrics(), re.MULTILINE)
    assert found, f"there is no metric {name}"
    return float(found[1])


def leader_of(gateways: list[Gateway]) -> Gateway:
    return wait_for("a leader", lambda: next((gateway for gateway in gateways if metric(gateway, "leader")), None), 30)


def changes(gateway: Gateway) -> list[str]:
    """The IDs of the controller's changes of the configuration."""
    return [change["id"] for change in gateway.admin("GET", "/changes?source=controller&size=1000")["data"]]


@contextlib.contextmanager
def traffic(gateways: list[Gateway], path: str = "/web", **headers: str) -> Iterator[set[int]]:
    """Sends requests during the block, and collects their statuses. A failed connection counts as 0."""
    statuses: set[int] = set()
    done = threading.Event()

    def send() -> None:
        while not done.wait(0.002):
            for gateway in gateways:
                try:
                    statuses.add(get(gateway, path, **headers).status)
                except OSError:
                    statuses.add(0)

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield statuses
    finally:
        done.set()
        thread.join()


class Team:
    def __init__(self, api: ApiServer, lab: Lab, namespace: str) -> None:
        self.api, self.lab, self.namespace = api, lab, namespace
        api.apply({"kind": "Namespace", "metadata": {"name": namespace}})
        api.request("DELETE", path_of("Lease", "kong", LEASE))

        spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
        api.apply({"kind": "Service", "metadata": {"namespace": "kong", "name": "proxy"}, "spec": spec})
        self.set_proxy_address({"ip": PROXY_ADDRESS})

    def set_proxy_address(self, address: dict[str, str]) -> None:
        self.api.set_status("Service", "kong", "proxy", {"loadBalancer": {"ingress": [address]}})

    def settings(self, api_port: int | None = None, token: str | None = None, **more: object) -> dict[str, Any]:
        """The settings of a gateway with the chart's account. In its DNS, the Service `web` has the cluster IP 10.96.0.80."""
        folder = self.lab.new_folder()
        server = {"server": f"https://127.0.0.1:{api_port or self.api.port}", "certificate-authority": str(self.api.certificate)}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token or self.api.token_of("kong", "kong-kong")}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "kong"}}],
            "current-context": "test",
        }
        (folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        (folder / "hosts").write_text(f"10.96.0.80 web.{self.namespace}.svc\n")
        return {
            "ingress_controller": "on",
            "ingress_kubeconfig": folder / "kubeconfig",
            "ingress_controller_name": CONTROLLER,
            "ingress_lease": LEASE,
            "ingress_publish_service": "proxy",
            "ingress_watch_namespaces": self.namespace,
            "dns_hostsfile": folder / "hosts",
            "dns_resolver": "127.0.0.1:53",
            **more,
        }

    def gateway(self, **settings: Any) -> Gateway:
        return self.lab.gateway(**self.settings(**settings))

    def apply(self, kind: str, name: str, annotations: dict[str, str] | None = None, labels: dict[str, str] | None = None, **fields: object) -> None:
        metadata = {"namespace": self.namespace, "name": name, "annotations": annotations or {}, "labels": labels or {}}
        self.api.apply({"kind": kind, "metadata": metadata, **fields})

    def read(self, kind: str, name: str) -> Manifest:
        return self.api.call("GET", path_of(kind, self.namespace, name))

    def delete(self, kind: str, name: str) -> None:
        self.api.call("DELETE", path_of(kind, self.namespace, name))

    def service(self, name: str = "web", annotations: dict[str, str] | None = None) -> None:
        ports = [{"name": "http", "port": SERVICE_PORT, "targetPort": POD_PORT}]
        self.apply("Service", name, annotations, spec={"selector": {"app": name}, "ports": ports})

    def endpoints(self, *pods: str | Manifest, service: str = "web", name: str | None = None, port: int = POD_PORT) -> None:
        """Writes an EndpointSlice, as Kubernetes' controller would. A pod is an address, or a whole endpoint."""
        endpoints = [{"addresses": [pod]} if isinstance(pod, str) else pod for pod in pods]
        labels, ports = {"kubernetes.io/service-name": service}, [{"name": "http", "port": port}]
        self.apply("EndpointSlice", name or service, labels=labels, addressType="IPv4", endpoints=endpoints, ports=ports)

    def ingress(self, name: str = "web", service: str = "web", plugins: str = "", host: str | None = None, **spec: object) -> None:
        """An Ingress for the path `/NAME`."""
        backend = {"service": {"name": service, "port": {"number": SERVICE_PORT}}}
        rule = {"host": host, "http": {"paths": [{"path": f"/{name}", "pathType": "Prefix", "backend": backend}]}}
        annotations = {"konghq.com/plugins": plugins} if plugins else None
        self.apply("Ingress", name, annotations, spec={"ingressClassName": "kong", "rules": [rule], **spec})

    def application(self, plugins: str = "") -> None:
        """The Ingress and the Service `web`, with one pod at 10.1.0.1."""
        self.service()
        self.endpoints("10.1.0.1")
        self.ingress(plugins=plugins)

    def key(self, name: str, key: str) -> None:
        self.apply("Secret", name, labels={"konghq.com/credential": "key-auth"}, stringData={"key": key})

    def consumer(self, name: str, key: str) -> None:
        self.key(f"{name}-key", key)
        self.apply("KongConsumer", name, {"kubernetes.io/ingress.class": "kong"}, username=name, credentials=[f"{name}-key"])

    def addresses(self, ingress: str = "web") -> list[dict[str, str]]:
        return self.read("Ingress", ingress)["status"]["loadBalancer"].get("ingress", [])

    def wait_for_address(self, ingress: str = "web") -> None:
        wait_for(f"{ingress} has its address", lambda: self.addresses(ingress) == [{"ip": PROXY_ADDRESS}], 30)

    def events(self, name: str) -> list[Manifest]:
        events = self.api.call("GET", f"{path_of('Event', self.namespace)}?fieldSelector=involvedObject.name={name}")["items"]
        # The API server has Events of its own, as when it repairs the address of a new Service.
        return [event for event in events if event.get("source", {}).get("component") == "troop"]

    def wait_for_event(self, name: str) -> Manifest:
        return wait_for(f"an Event about {name}", lambda: self.events(name), 30)[0]

    def settle(self, gateway: Gateway, name: str = "marker") -> None:
        """Waits until the gateway has handled everything before, by adding another Ingress."""
        self.ingress(name)
        wait_for(f"{name} is served", lambda: get(gateway, f"/{name}").status != 404, 30)
        self.wait_for_address(name)

    def writes(self) -> list[tuple[str, str, str]]:
        return [request for request in self.api.audited(self.namespace) if request[0] not in {"get", "list", "watch"}]

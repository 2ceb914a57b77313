"""A real etcd and API server, with the class, the definitions and the rights that the chart installs."""

import contextlib
import http.client
import json
import os
import secrets
import socket
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

import yaml
from harness import REPOSITORY, Lab, Response, free_port, wait_for

Manifest = dict[str, Any]

GATEWAY_API = {
    "BackendTLSPolicy": "backendtlspolicies",
    "GatewayClass": "gatewayclasses",
    **{kind: f"{kind.lower()}s" for kind in ["Gateway", "GRPCRoute", "HTTPRoute", "ListenerSet", "ReferenceGrant", "TCPRoute", "TLSRoute", "UDPRoute"]},
}
# The API version and the plural of each kind that the tests use.
KINDS = {
    "ClusterRole": ("rbac.authorization.k8s.io/v1", "clusterroles"),
    "ClusterRoleBinding": ("rbac.authorization.k8s.io/v1", "clusterrolebindings"),
    "ConfigMap": ("v1", "configmaps"),
    "CustomResourceDefinition": ("apiextensions.k8s.io/v1", "customresourcedefinitions"),
    "Deployment": ("apps/v1", "deployments"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "Event": ("v1", "events"),
    "Ingress": ("networking.k8s.io/v1", "ingresses"),
    "IngressClass": ("networking.k8s.io/v1", "ingressclasses"),
    "KongClusterPlugin": ("configuration.konghq.com/v1", "kongclusterplugins"),
    "KongConsumer": ("configuration.konghq.com/v1", "kongconsumers"),
    "KongConsumerGroup": ("configuration.konghq.com/v1beta1", "kongconsumergroups"),
    "KongPlugin": ("configuration.konghq.com/v1", "kongplugins"),
    "Lease": ("coordination.k8s.io/v1", "leases"),
    "Namespace": ("v1", "namespaces"),
    "PodDisruptionBudget": ("policy/v1", "poddisruptionbudgets"),
    "Role": ("rbac.authorization.k8s.io/v1", "roles"),
    "RoleBinding": ("rbac.authorization.k8s.io/v1", "rolebindings"),
    "Secret": ("v1", "secrets"),
    "Service": ("v1", "services"),
    "ServiceAccount": ("v1", "serviceaccounts"),
    "StatefulSet": ("apps/v1", "statefulsets"),
    **{kind: ("gateway.networking.k8s.io/v1", plural) for kind, plural in GATEWAY_API.items()},
}
INSTALLED = {"ClusterRole", "ClusterRoleBinding", "CustomResourceDefinition", "IngressClass", "Role", "RoleBinding", "ServiceAccount"}
# Only requests of the gateway's account are logged, with their verbs and objects.
AUDIT_POLICY = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "omitStages": ["RequestReceived"],
    "rules": [{"level": "Metadata", "users": ["system:serviceaccount:kong:kong-kong"]}],
}


def path_of(kind: str, namespace: str = "", name: str = "") -> str:
    version, plural = KINDS[kind]
    parts = ["apis" if "/" in version else "api", version, namespace and f"namespaces/{namespace}", plural, name]
    return "/" + "/".join(filter(None, parts))


class ApiServer:
    def __init__(self, lab: Lab) -> None:
        self.folder, self.port, self.token = lab.new_folder(), free_port(), secrets.token_hex()
        self.certificate = self.folder / "server.crt"
        key = self.folder / "server.key"
        generate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api -days 2"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:false"
        subprocess.run([*generate.split(), *extensions.split(), "-keyout", key, "-out", self.certificate], check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.certificate)
        (self.folder / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        (self.folder / "audit.json").write_text(json.dumps(AUDIT_POLICY))

        etcd_port = free_port()
        etcd, peers = f"http://127.0.0.1:{etcd_port}", f"http://127.0.0.1:{free_port()}"
        addresses = ["--listen-client-urls", etcd, "--advertise-client-urls", etcd, "--listen-peer-urls", peers]
        lab.start("etcd", "--unsafe-no-fsync", *addresses, port=etcd_port)

        flags = {
            "etcd-servers": etcd,
            "bind-address": "127.0.0.1",
            "advertise-address": "10.0.0.1",
            "secure-port": self.port,
            "tls-cert-file": self.certificate,
            "tls-private-key-file": key,
            "token-auth-file": self.folder / "tokens",
            "authorization-mode": "RBAC",
            "service-cluster-ip-range": "10.96.0.0/16",
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": self.certificate,
            "service-account-signing-key-file": key,
            "audit-policy-file": self.folder / "audit.json",
            "audit-log-path": self.folder / "audit.log",
            "endpoint-reconciler-type": "none",
        }
        self.process = lab.start("kube-apiserver", *(f"--{name}={value}" for name, value in flags.items()), port=self.port)
        self.wait()
        self.install_chart()

    def wait(self) -> None:
        wait_for("the API server is ready", lambda: self.request("GET", "/readyz").status == 200)

    def install_chart(self) -> None:
        command = ["helm", "template", "kong", REPOSITORY / "deploy/helm", "-n", "kong", "--set", "ingressController.enabled=true"]
        rendered = subprocess.run(command, check=True, capture_output=True, text=True).stdout
        self.chart = [manifest for manifest in yaml.safe_load_all(rendered) if manifest]

        self.apply({"kind": "Namespace", "metadata": {"name": "kong"}})
        for manifest in self.chart:
            if manifest["kind"] in INSTALLED:
                self.apply(manifest)
        for kind in filter(lambda kind: kind.startswith("Kong"), KINDS):
            self.wait_for_kind(kind)

    def install_gateway_api(self) -> None:
        """Installs the standard CRDs of Gateway API."""
        for file in Path(os.environ["TOOLS"], "gateway-api").glob("*.yaml"):
            for manifest in yaml.load_all(file.read_text(), yaml.CSafeLoader):
                if manifest and manifest["kind"] == "CustomResourceDefinition":
                    self.call("POST", path_of("CustomResourceDefinition"), manifest)
        for kind in GATEWAY_API:
            self.wait_for_kind(kind)

    def wait_for_kind(self, kind: str) -> None:
        wait_for(f"{kind} is served", lambda: self.request("GET", path_of(kind)).status == 200)

    def request(self, method: str, path: str, body: Manifest | None = None, content_type: str = "application/json") -> Response:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", self.port, timeout=60, context=self.tls)) as connection:
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def call(self, method: str, path: str, body: Manifest | None = None, content_type: str = "application/json") -> Manifest:
        """Sends a request that must succeed."""
        response = self.request(method, path, body, content_type)
        assert response.status < 300, f"{method} {path}: {response.status} {response.body!r}"
        return response.json()

    def apply(self, manifest: Manifest) -> Manifest:
        kind, metadata = manifest["kind"], manifest["metadata"]
        path = path_of(kind, metadata.get("namespace", ""), metadata["name"]) + "?fieldManager=tests&force=true"
        return self.call("PATCH", path, {"apiVersion": KINDS[kind][0], **manifest}, "application/apply-patch+yaml")

    def set_status(self, kind: str, namespace: str, name: str, status: Manifest) -> None:
        self.call("PATCH", f"{path_of(kind, namespace, name)}/status", {"status": status}, "application/merge-patch+json")

    def token_of(self, namespace: str, account: str) -> str:
        return self.call("POST", f"{path_of('ServiceAccount', namespace, account)}/token", {"spec": {}})["status"]["token"]

    def audited(self, namespace: str) -> Iterator[tuple[str, str, str]]:
        """The verb, the plural and the name of each request that a gateway has made in a namespace."""
        # The last line may still be incomplete.
        for line in (self.folder / "audit.log").read_text().split("\n")[:-1]:
            entry = json.loads(line)
            target = entry.get("objectRef", {})
            if target.get("namespace") == namespace:
                yield entry["verb"], target["resource"], target.get("name", "")


class Link(socketserver.ThreadingTCPServer):
    """The network between gateways and the API server. It can be cut while the tests still change objects."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, api: ApiServer) -> None:
        self.api, self.port, self.is_up = api, free_port(), True
        self.sockets: list[socket.socket] = []
        self.hangs = False
        super().__init__(("127.0.0.1", self.port), socketserver.BaseRequestHandler)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def finish_request(self, request: Any, _: Any) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.api.port)) as server:
            self.sockets.append(request)
            if self.is_up:
                threading.Thread(target=self.copy, args=[server, request], daemon=True).start()
                self.copy(request, server)

    def copy(self, source: socket.socket, destination: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if not self.hangs:
                    destination.sendall(data)
        if not self.hangs:
            with contextlib.suppress(OSError):
                destination.shutdown(socket.SHUT_RDWR)

    def hang(self) -> None:
        """From now on, connections stay open, but nothing arrives."""
        self.hangs = True

    def cut(self) -> None:
        self.is_up = False
        for connection in self.sockets:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def mend(self) -> None:
        self.is_up = True

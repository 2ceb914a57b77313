"""Scenarios with the ingress controller."""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from environment import CannotRun, released_chart, variable
from release import ROOT, STATUSES, Failure, Release, check, eventually, expect, run

PLUGINS = "konghq.com/plugins"


def controller_values(release: Release) -> str:
    """The option for Helm that enables the controller with a class that nobody else uses."""
    return f"--set=ingressController.enabled=true,ingressController.ingressClass={release.namespace}"


def apply(release: Release, version: str, kind: str, name: str, annotations: dict[str, str], **fields: object) -> None:
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name, "annotations": annotations}, **fields}
    release.kubectl("apply", "-f", "-", stdin=json.dumps(manifest))


def start_backend(release: Release) -> None:
    """Starts two pods that respond to everything with 200. They run Troop, so that no other image is needed."""
    plugin = {"name": "request-termination", "config": {"status_code": 200}}
    configuration = {"_format_version": "3.0", "routes": [{"paths": ["/"], "plugins": [plugin]}]}
    container = {
        "name": "backend",
        "image": release.image,
        "env": [
            {"name": "KONG_DATABASE", "value": "off"},
            {"name": "KONG_DECLARATIVE_CONFIG_STRING", "value": json.dumps(configuration)},
        ],
        "readinessProbe": {"httpGet": {"path": "/", "port": 8000}, "periodSeconds": 2, "timeoutSeconds": 5},
    }
    labels = {"app": "backend"}
    template = {"metadata": {"labels": labels}, "spec": {"enableServiceLinks": False, "containers": [container]}}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}
    apply(release, "apps/v1", "Deployment", "backend", {}, spec=spec)
    release.kubectl("expose", "deployment/backend", "--port=80", "--target-port=8000")
    release.kubectl("rollout", "status", "deployment/backend")


def add_ingress(release: Release, name: str, plugins: str = "") -> None:
    backend = {"service": {"name": "backend", "port": {"number": 80}}}
    rule = {"http": {"paths": [{"path": f"/{name}", "pathType": "Prefix", "backend": backend}]}}
    spec = {"ingressClassName": release.namespace, "rules": [rule]}
    apply(release, "networking.k8s.io/v1", "Ingress", name, {PLUGINS: plugins} if plugins else {}, spec=spec)


def wait_for_status(release: Release, target: str, status: str) -> None:
    def attempt() -> None:
        for pod in release.ready():
            expect(f"{target} on {pod}", release.shell(pod, f"{STATUSES} 'localhost:8000{target}'").strip(), status)

    eventually(f"all pods respond to {target} with {status}", attempt)


def check_served(release: Release) -> None:
    """An Ingress is served and shows its address, and replacing the pods on either side fails no request."""
    start_backend(release)
    add_ingress(release, "web")
    wait_for_status(release, "/web", "200")

    # Scenarios have no load balancer, so it is the cluster IP.
    address = release.kubectl("get", "service", release.proxy, "-o", "jsonpath={.spec.clusterIP}")
    query = ["get", "ingress/web", "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}"]
    eventually("the Ingress shows its address", lambda: expect("address", release.kubectl(*query), address))

    with release.no_failed_requests("/web"):
        release.kubectl("rollout", "restart", "deployment/backend")
        release.kubectl("rollout", "status", "deployment/backend")
    with release.no_failed_requests("/web"):
        release.kubectl("rollout", "restart", "statefulset,deployment", "-l", "app.kubernetes.io/name=kong")
        release.wait_for_rollout(3)


def set_key(release: Release, key: str) -> None:
    apply(release, "v1", "Secret", "key", {}, stringData={"key": key})
    release.kubectl("label", "secret/key", "konghq.com/credential=key-auth")


def check_kongs_kinds(release: Release) -> None:
    version = "configuration.konghq.com/v1"
    add_ingress(release, "private", plugins="keys")
    wait_for_status(release, "/private", "503")

    def has_event() -> None:
        selector = "--field-selector=involvedObject.name=private"
        messages = release.kubectl("get", "events", selector, "-o", "jsonpath={..message}")
        expect(f"the plugin is named in {messages!r}", "keys" in messages, True)

    eventually("an Event names the missing plugin", has_event)

    apply(release, version, "KongPlugin", "keys", {}, plugin="key-auth")
    set_key(release, "first")
    ours = {"kubernetes.io/ingress.class": release.namespace}
    apply(release, version, "KongConsumer", "anna", ours, username="anna", credentials=["key"])
    wait_for_status(release, "/private?apikey=first", "200")

    set_key(release, "second")
    wait_for_status(release, "/private?apikey=second", "200")
    found = release.shell("client", f"{STATUSES} -H 'Connection: close' '{release.proxy}/private?apikey=first&[1-30]'")
    check("responses to the old key", dict(Counter(found.split())), {"401": 30})


def check_class_is_kept(release: Release) -> None:
    other = Release(release.image)
    try:
        other.deploy(controller_values(release), "--dry-run=server")
    except Failure as failure:
        check("Helm names the owner of the class", "belongs to the controller" in str(failure), True)
    else:
        raise Failure("a second release can take the class")


def serve(release: Release) -> None:
    release.install(3, controller_values(release))
    check_served(release)
    check_kongs_kinds(release)
    check_class_is_kept(release)
    release.check_cluster()


def upgrade(release: Release) -> None:
    """The previous chart accepted the value that enables the controller, and had none."""
    with released_chart("PREVIOUS_CHART") as chart:
        release.install(3, controller_values(release), chart=chart, image=variable("PREVIOUS_IMAGE"))
    with release.no_failed_requests():
        release.deploy("--reuse-values", f"--set=ingressController.watchNamespaces={{{release.namespace}}}")
        release.wait_for_rollout(3)

    start_backend(release)
    check_kongs_kinds(release)
    account = f"--as=system:serviceaccount:{release.namespace}:kong-kong"
    rights = run("kubectl", "-n", "default", "auth", "can-i", "--list", account)
    check("may read the Secrets of other namespaces", "secrets" in rights, False)
    release.check_cluster()


def how_to(_: Release) -> None:
    """Runs the page as it is printed, so it uses the page's namespaces and class."""
    environment = os.environ | {"REGISTRY": variable("REGISTRY")}
    if run("kubectl", "get", "namespace/kong", "namespace/notes", "ingressclass/kong", "--ignore-not-found"):
        raise CannotRun("the namespace kong or notes, or the IngressClass kong exists")

    sys.path.append(str(ROOT / "tests"))
    from how_to.run import read_steps, run_step

    # The first step prepares the surroundings of pages that run without Kubernetes.
    steps = read_steps(ROOT / "docs/how-to/mcp-on-kubernetes.md")[1:]
    pipe = subprocess.PIPE
    try:
        with (
            TemporaryDirectory() as folder,
            subprocess.Popen(["bash", "-e"], bufsize=0, cwd=ROOT, env=environment, stdin=pipe, stdout=pipe) as shell,
        ):
            for step in steps:
                worked, output = run_step(shell, step, Path(folder, "step.sh"))
                if not worked:
                    raise Failure(f"{step.commands}--- shown\n{step.shown or ''}--- printed\n{output}")
    finally:
        run("helm", "-n", "kong", "uninstall", "kong", "--ignore-not-found")
        run("kubectl", "delete", "namespace", "kong", "notes", "--ignore-not-found")

"""Troop in a namespace of its own, and what a user can do with it and see of it."""

import base64
import json
import secrets
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm"
# Seconds, for each command and each condition.
TIMEOUT = 300
STATUSES = r"curl -s -m 10 -o /dev/null -w '%{http_code}\n'"
_OTHER_NODE = {"labelSelector": {"matchLabels": {"app": "kong"}}, "topologyKey": "kubernetes.io/hostname"}
ONE_POD_PER_NODE = (
    f"--set-json=affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution=[{json.dumps(_OTHER_NODE)}]"
)


class Failure(Exception):
    """A command or an expectation has failed."""


class Pod(NamedTuple):
    uid: str
    node: str
    ready: bool
    restarts: int
    has_volume: bool


def run(*command: str, stdin: str = "") -> str:
    try:
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(error) from error
    if done.returncode:
        raise Failure(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout


def report(text: str) -> None:
    print(f"  {text}", flush=True)


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"{what}: {found}, expected {expected}")


def check(what: str, found: object, expected: object) -> None:
    expect(what, found, expected)
    report(f"{what}: {found}")


def eventually(what: str, attempt: Callable[[], object]) -> None:
    start = time.monotonic()
    while True:
        try:
            attempt()
            break
        except Failure:
            if time.monotonic() - start > TIMEOUT:
                raise
            time.sleep(3)
    report(f"{what} after {time.monotonic() - start:.0f} s")


class Release:
    def __init__(self, image: str) -> None:
        self.image = image
        self.namespace = f"troop-test-{secrets.token_hex(4)}"
        self.name = "kong"
        self.proxy = "kong-kong-proxy"
        self.routes: list[str] = []

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return run("kubectl", "-n", self.namespace, *arguments, stdin=stdin)

    def helm(self, *arguments: str) -> str:
        return run("helm", "-n", self.namespace, *arguments)

    def shell(self, pod: str, script: str) -> str:
        return self.kubectl("exec", pod, "--", "sh", "-ec", script)

    def values(self, image: str) -> str:
        """The option for Helm that sets the image, and avoids a public load balancer."""
        return f"--set=image.unifiedRepoTag={image or self.image},proxy.type=ClusterIP"

    def deploy(self, *options: str, chart: Path = CHART, image: str = "") -> str:
        """Installs or upgrades the chart. Returns its notes."""
        return self.helm("upgrade", "--install", self.name, str(chart), self.values(image), *options)

    def render(self, *options: str, chart: Path = CHART, image: str = "") -> str:
        return self.helm("template", self.name, str(chart), self.values(image), *options)

    def secret(self, name: str = "kong-kong", key: str = "cluster_secret") -> str:
        return base64.b64decode(self.kubectl("get", "secret", name, "-o", f"jsonpath={{.data.{key}}}")).decode()

    @contextmanager
    def unchanged_secret(self, name: str = "kong-kong", key: str = "cluster_secret") -> Iterator[None]:
        before = self.secret(name, key)
        expect(f"{key} has at least 32 characters", len(before) >= 32, True)
        yield
        check(f"{key} is unchanged", self.secret(name, key) == before, True)

    def install(self, count: int, *options: str, chart: Path = CHART, image: str = "") -> None:
        self.deploy(*options, chart=chart, image=image)
        self.wait_for_rollout(count)
        self.prepare()

    def prepare(self) -> None:
        """Adds the route /demo, and a pod that sends requests."""
        self.add_route("demo")
        eventually("the route is on all pods", self.check_routes)
        security = {
            "runAsNonRoot": True,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        }
        client = {"name": "client", "image": self.image, "command": ["sleep", "3600"], "securityContext": security}
        overrides = json.dumps({"spec": {"terminationGracePeriodSeconds": 1, "containers": [client]}})
        self.kubectl("run", "client", "--image", self.image, "--overrides", overrides)
        eventually("the service responds", lambda: self.shell("client", f"curl -fsS -m 5 {self.proxy}/demo"))

    def pods(self) -> dict[str, Pod]:
        pods = {}
        listed = self.kubectl("get", "pods", "-l", f"app.kubernetes.io/name={self.name}", "-o", "json")
        for pod in json.loads(listed)["items"]:
            metadata, spec, status = pod["metadata"], pod["spec"], pod["status"]
            conditions = {each["type"]: each["status"] for each in status.get("conditions", [])}
            pods[metadata["name"]] = Pod(
                uid=metadata["uid"],
                node=spec.get("nodeName", ""),
                ready=conditions.get("Ready") == "True" and "deletionTimestamp" not in metadata,
                restarts=sum(each["restartCount"] for each in status.get("containerStatuses", [])),
                has_volume=any("persistentVolumeClaim" in each for each in spec["volumes"]),
            )
        return pods

    def ready(self) -> list[str]:
        return [name for name, pod in self.pods().items() if pod.ready]

    def wait_for_pods(self, *names: str) -> None:
        eventually(f"ready: {', '.join(names)}", lambda: expect("ready", self.ready(), list(names)))

    def wait_for_rollout(self, count: int) -> None:
        def attempt() -> None:
            self.kubectl("rollout", "status", "statefulset,deployment")
            expect("ready", [pod.ready for pod in self.pods().values()], [True] * count)

        eventually(f"{count} of {count} pods ready", attempt)

    def restart(self, count: int) -> None:
        self.kubectl("rollout", "restart", f"statefulset/{self.name}")
        self.wait_for_rollout(count)

    def post(self, path: str, form: str, pod: str = "") -> None:
        self.shell(pod or f"{self.name}-0", f"curl -sS --fail-with-body localhost:8001{path} -d '{form}'")

    def add_route(self, name: str, pod: str = "") -> None:
        # Each pod's status API is the upstream, so that no other image is needed.
        self.post("/services", f"name={name}&url=http://127.0.0.1:8100/status", pod)
        self.post(f"/services/{name}/routes", f"paths[]=/{name}", pod)
        self.routes.append(name)

    def check_routes(self) -> None:
        pods = self.ready()
        for pod in pods:
            found = self.shell(pod, f"{STATUSES} 'localhost:8000/{{{','.join(self.routes)}}}'")
            expect(f"{self.routes} on {pod}", found.split(), ["200"] * len(self.routes))
        report(f"{len(pods)} pods serve {', '.join(self.routes)}")

    def check_cluster(self) -> None:
        """The members are exactly the pods, they have all routes, and share a limit exactly."""
        pods = sorted(self.pods())

        def attempt() -> None:
            for pod in pods:
                status = self.shell(pod, "troop cluster status")
                # Errors follow the table, and would count as members.
                names = sorted(line.split()[1] for line in status.splitlines()[1:])
                expect(f"{status}members on {pod}", names, pods)

        eventually("clean cluster status", attempt)
        self.check_routes()
        self.check_limit()

    def check_limit(self) -> None:
        """The pods behind the service share a limit exactly."""
        self.add_route(f"limited-{secrets.token_hex(4)}")
        name = self.routes.pop()
        limit = "name=rate-limiting&config.policy=cluster&config.limit_by=service&config.year=100"
        self.post(f"/services/{name}/plugins", limit)
        self.post("/cluster/barrier", "")
        found = self.shell("client", f"{STATUSES} -H 'Connection: close' '{self.proxy}/{name}?[1-150]'")
        check("responses with a limit of 100", dict(Counter(found.split())), {"200": 100, "429": 50})

    @contextmanager
    def no_failed_requests(self, path: str = "/demo") -> Iterator[None]:
        """Sends 10 requests a second through the service, half of them on new connections."""
        self.shell(
            "client",
            f"""cd /tmp; rm -f stop statuses.* done.*
            for kind in close keep-alive; do
                (
                    until [ -e stop ]; do
                        {STATUSES} --rate 5/s -H "Connection: $kind" '{self.proxy}{path}?[1-25]' || true
                    done
                    touch done.$kind
                ) > statuses.$kind 2>&1 &
            done""",
        )
        yield
        found = self.shell(
            "client",
            "cd /tmp; touch stop; until [ -e done.close -a -e done.keep-alive ]; do sleep 1; done; cat statuses.*",
        ).split()
        check("responses meanwhile", dict(Counter(found)), {"200": len(found)})

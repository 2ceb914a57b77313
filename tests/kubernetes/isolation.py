"""Scenarios in which a pod can't know the configuration, or meets another cluster."""

import json
import secrets
from collections import Counter

from environment import switched_off, variable
from release import STATUSES, Release, check, eventually, expect, report, run


def check_key(release: Release, status: str) -> None:
    found = release.shell("client", f"{STATUSES} -H 'Connection: close' '{release.proxy}/private?apikey=key&[1-60]'")
    check("responses to the key", dict(Counter(found.split())), {status: 60})


def add_key(release: Release) -> None:
    release.add_route("private")
    release.routes.remove("private")
    release.post("/services/private/plugins", "name=key-auth")
    release.post("/consumers", "username=anna")
    release.post("/consumers/anna/key-auth", "key=key")
    release.post("/cluster/barrier", "")
    check_key(release, "200")


def revoke_key(release: Release) -> None:
    release.shell("kong-0", "curl -fsS -X DELETE localhost:8001/consumers/anna/key-auth/key")


def check_closed(release: Release, pod: str) -> None:
    eventually(f"{pod} runs", lambda: release.shell(pod, "curl -fsS localhost:8100/status"))

    # This is longer than any wait for peers.
    found = release.shell(pod, f"{STATUSES} --rate 1/s 'localhost:8100/status/ready?[1-40]'")
    check("its readiness for 40 s", dict(Counter(found.split())), {"503": 40})
    report(release.shell(pod, "curl -s localhost:8100/status/ready"))

    found = release.shell(pod, f"{STATUSES} localhost:8001/consumers -d username=ben")
    check("its response to a write", found.strip(), "503")


def check_alert(release: Release, pod: str, text: str) -> None:
    def attempt() -> None:
        alerts = json.loads(release.shell(pod, "curl -fsS localhost:8001/alerts"))["data"]
        expect(f"{text!r} in {alerts}", any(text in (alert["detail"] or "") for alert in alerts), True)

    eventually(f"an alert on {pod} says why", attempt)


def restart_with_secret(release: Release, pod: str, secret: str) -> None:
    release.kubectl("patch", "secret", "kong-kong", "-p", json.dumps({"stringData": {"cluster_secret": secret}}))
    release.kubectl("delete", "pod", pod)


def wrong_secret(release: Release) -> None:
    release.install(3)
    add_key(release)
    secret = release.secret()

    restart_with_secret(release, "kong-2", secrets.token_hex(32))
    revoke_key(release)
    check_closed(release, "kong-2")
    check("ready pods", release.ready(), ["kong-0", "kong-1"])
    check_key(release, "401")
    for pod in ["kong-0", "kong-2"]:
        check_alert(release, pod, "different cluster secrets")

    restart_with_secret(release, "kong-2", secret)
    release.wait_for_rollout(3)
    check_key(release, "401")
    release.check_cluster()


def old_volumes(release: Release) -> None:
    hook = variable("PORT_HOOK")
    release.install(5, "--set=replicaCount=5")
    add_key(release)

    release.deploy("--set=replicaCount=3")
    release.wait_for_rollout(3)
    release.check_cluster()
    revoke_key(release)

    with switched_off(hook, "8005"):
        release.deploy("--set=replicaCount=5")
        check_closed(release, "kong-3")
        check("ready pods", release.ready(), ["kong-0", "kong-1", "kong-2"])
        check_key(release, "401")

    release.wait_for_rollout(5)
    check_key(release, "401")
    release.check_cluster()


def add_seed(release: Release, address: str) -> None:
    """Makes the release look for a node at this address, as it does when one of its pods has just freed it."""
    endpoints = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "freed", "labels": {"kubernetes.io/service-name": "kong-kong-nodes"}},
        "addressType": "IPv6" if ":" in address else "IPv4",
        "endpoints": [{"addresses": [address]}],
        "ports": [{"name": "nodes", "port": 8005}],
    }
    release.kubectl("create", "-f", "-", stdin=json.dumps(endpoints))


def refused_connections(release: Release) -> int:
    metric = release.shell("kong-0", "curl -fsS localhost:8100/metrics | grep ^troop_cluster_connections_refused_total")
    return int(metric.split()[-1])


def two_releases(release: Release) -> None:
    secret = f"--set=env.cluster_secret={secrets.token_hex(32)}"
    release.install(3, secret)
    release.add_route("first")

    other = Release(release.image)
    run("kubectl", "create", "namespace", other.namespace)
    try:
        other.install(1, secret, "--set=replicaCount=1")
        other.add_route("second")

        before = refused_connections(other)
        add_seed(release, other.shell("kong-0", "printenv POD_IP").strip())
        eventually(
            "connections are rejected", lambda: expect("rejected", refused_connections(other) > before + 5, True)
        )

        for each, count in [(release, 3), (other, 1)]:
            services = json.loads(each.shell("kong-0", "curl -fsS localhost:8001/services"))["data"]
            check("services", sorted(service["name"] for service in services), each.routes)
            check("ready pods", len(each.ready()), count)
    finally:
        run("kubectl", "delete", "namespace", other.namespace, "--wait=false")

    release.kubectl("delete", "endpointslice", "freed")
    release.check_cluster()

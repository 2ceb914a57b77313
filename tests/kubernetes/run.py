#!/usr/bin/env python3
"""Runs scenarios with the Helm chart and the manifests in the current kubectl context. See README.md."""

import argparse
import json
import re
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import autoscaling
import followers
import gitops
import ingress
import isolation
import platforms
from environment import CannotRun, need_three_nodes, released_chart, switched_off, variable
from mcp_story import run_story
from release import ONE_POD_PER_NODE, ROOT, STATUSES, Failure, Release, check, eventually, expect, report, run


def check_spread(release: Release) -> None:
    check("nodes with a volume", len({pod.node for pod in release.pods().values() if pod.has_volume}), 3)


def defaults(release: Release) -> None:
    need_three_nodes()
    release.install(3)
    check_spread(release)
    release.check_cluster()


def anti_affinity(release: Release) -> None:
    need_three_nodes()
    release.install(3, "--set=replicaCount=3", ONE_POD_PER_NODE)
    with release.no_failed_requests():
        release.restart(3)
    check_spread(release)
    release.check_cluster()


def guide(release: Release) -> None:
    release.deploy(
        ingress.controller_values(release),
        "--set=ingressController.installCRDs=false",
        "--set=postgresql.enabled=true,env.database=postgres,env.pg_user=kong,env.pg_password=kongpass",
    )
    release.kubectl("wait", "--for=condition=available", "--timeout=300s", "deployment/kong-kong")
    command = ["kubectl", "-n", release.namespace, "port-forward", "svc/kong-kong-admin", ":8001"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as forward:
        try:
            address = forward.stdout and re.search(r"127\.0\.0\.1:\d+", forward.stdout.readline())
            if not address:
                raise Failure("kubectl port-forward has printed no address")
            root = json.loads(run("curl", "-fsS", "--noproxy", "*", address[0]))
            check("database, through port-forward", root["configuration"]["database"], "postgres")
        finally:
            forward.terminate()
    release.wait_for_rollout(3)
    check("logs of app=kong", bool(release.kubectl("logs", "-l", "app=kong")), True)
    release.shell("kong-0", "kong migrations bootstrap; redis-cli --version")
    release.prepare()
    ingress.check_served(release)
    ingress.check_kongs_kinds(release)


def probes(release: Release) -> None:
    release.install(3, f"--values={ROOT}/tests/helm/high-availability.yaml")
    # As long as a failing liveness probe would take to restart a pod.
    with release.no_failed_requests():
        time.sleep(110)
    pods = release.pods()
    check("restarts", sum(pod.restarts for pod in pods.values()), 0)
    found = release.shell("client", f"{STATUSES} 'kong-0.kong-kong-nodes:{{8100,8001}}/status' || true")
    check("status API and Admin API from another pod", found.split(), ["200", "000"])


def upgrade(release: Release, before: int, after: int, values: str = "", reuse: bool = False) -> None:
    with released_chart("OLD_CHART") as chart:
        release.install(before, f"--set={values}", chart=chart, image=variable("OLD_IMAGE"))
    with release.no_failed_requests():
        release.deploy("--reuse-values" if reuse else "--reset-then-reuse-values")
        release.wait_for_rollout(after)
    check("pods with a volume", sum(pod.has_volume for pod in release.pods().values()), 1 if reuse else after)
    release.check_cluster()


def upgrade_and_roll_back(release: Release, chart_variable: str, image_variable: str) -> None:
    with released_chart(chart_variable) as chart:
        release.install(3, chart=chart, image=variable(image_variable))

    with release.unchanged_secret(), release.no_failed_requests():
        release.deploy("--reset-then-reuse-values")
        release.wait_for_rollout(3)
    check("Jobs and Roles", release.kubectl("get", "jobs,roles", "-o", "name").split(), [])
    release.add_route("upgraded")

    with release.unchanged_secret(), release.no_failed_requests():
        release.helm("rollback", release.name)
        release.wait_for_rollout(3)
    release.check_cluster()


def volume_size(release: Release) -> None:
    # Kubernetes stores this size as 1536Mi, which must not count as a change.
    release.install(3, "--set=persistence.size=1.5Gi")
    release.deploy("--set=persistence.size=1.5Gi")

    try:
        release.deploy("--set=persistence.size=3Gi")
    except Failure as failure:
        check("Helm says what to do", "Enlarge the volumes" in str(failure), True)
    else:
        raise Failure("Helm has accepted another size")

    before = release.pods()
    release.kubectl("delete", "statefulset/kong", "--cascade=orphan")
    release.deploy("--set=persistence.size=3Gi")
    release.wait_for_rollout(3)
    expect("pods", release.pods(), before)
    release.check_cluster()


def power_off(release: Release) -> None:
    hook = variable("POWER_HOOK")
    need_three_nodes()
    release.install(3)
    check_spread(release)
    with switched_off(hook, release.pods()["kong-0"].node):
        release.add_route("at-once", "kong-1")
        release.wait_for_pods("kong-1", "kong-2")
        release.add_route("later", "kong-2")
        release.check_routes()
        release.deploy("--set=replicaCount=4")
        survivors = ["kong-1", "kong-2", "kong-3"]
        release.wait_for_pods(*survivors)
        found = release.shell("kong-1", f"{STATUSES} -H 'Connection: close' '{release.proxy}/demo?[1-30]'")
        check("of 30 requests to the service, succeeded", found.split().count("200"), 30)
        release.kubectl("delete", "pod", *survivors)
        release.wait_for_pods(*survivors)
        release.check_routes()
    release.wait_for_rollout(4)
    eventually("the client runs", lambda: release.shell("client", "true"))
    release.check_cluster()


def scale_down(release: Release) -> None:
    release.install(5, "--set=replicaCount=5")
    before = {pod.uid for pod in release.pods().values()}
    with release.no_failed_requests():
        release.deploy("--set=replicaCount=3")
        release.wait_for_rollout(3)
        check("replaced pods", sum(pod.uid not in before for pod in release.pods().values()), 0)
        release.restart(3)
    release.check_cluster()
    # The removed members return with their old volumes.
    release.add_route("meanwhile")
    release.deploy("--set=replicaCount=5")
    release.wait_for_rollout(5)
    release.check_cluster()


def replace_volume(release: Release) -> None:
    release.kubectl("delete", "pvc", f"data-{release.name}-0", "--wait=false")
    release.kubectl("delete", "pod", f"{release.name}-0")
    release.wait_for_rollout(3)


def replaced_volume(release: Release) -> None:
    release.install(3)
    with release.no_failed_requests():
        replace_volume(release)
    release.kubectl("delete", "pod", "-l", "app=kong")
    release.wait_for_rollout(3)
    release.check_cluster()


def reinstall(release: Release) -> None:
    release.install(3)
    for lost, count, values in [("data-kong-1", 3, ""), ("data-kong-2", 2, "persistence.replicaCount=1")]:
        release.helm("uninstall", "kong")
        eventually("no pods", lambda: expect("pods", release.pods(), {}))
        release.kubectl("delete", "pvc", lost)
        release.deploy(f"--set={values}")
        release.wait_for_rollout(count)
        release.check_cluster()


def late_disks(release: Release) -> None:
    hook = variable("DISK_HOOK")
    release.install(3)
    volumes = release.kubectl("get", "pvc", "data-kong-0", "data-kong-1", "-o", "jsonpath={..volumeName}").split()
    release.kubectl("scale", "statefulset/kong", "--replicas=0")
    eventually("no pods", lambda: expect("pods", release.pods(), {}))
    release.kubectl("delete", "pvc", "data-kong-2")
    with switched_off(hook, volumes[0]), switched_off(hook, volumes[1]):
        release.kubectl("scale", "statefulset/kong", "--replicas=3")
        eventually("kong-2 runs", lambda: release.shell("kong-2", "curl -fsS localhost:8100/status"))
        # Longer than DNS is cached, and than any wait for peers.
        found = release.shell("kong-2", f"{STATUSES} --rate 1/s 'localhost:8100/status/ready?[1-60]'")
        check("its readiness for 60 s", set(found.split()), {"503"})
        found = release.shell("kong-2", f"{STATUSES} localhost:8001/services -d name=demo -d host=localhost")
        check("its response to a write", found.strip(), "503")
        check("ready pods", release.ready(), [])
    release.wait_for_rollout(3)
    release.check_cluster()


def manifests(release: Release) -> None:
    need_three_nodes()
    release.name = release.proxy = "troop"
    release.kubectl("create", "secret", "generic", "troop-cluster", f"--from-literal=secret={secrets.token_hex(32)}")
    patches = [
        ("v1", "Service", {"type": "ClusterIP", "externalTrafficPolicy": None}),
        ("apps/v1", "StatefulSet", {"template": {"spec": {"containers": [{"name": "troop", "image": release.image}]}}}),
    ]
    overlay = {
        "namespace": release.namespace,
        "resources": ["base"],
        "patches": [
            {"patch": json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": "troop"}, "spec": spec})}
            for version, kind, spec in patches
        ],
    }
    with TemporaryDirectory() as folder:
        shutil.copytree(ROOT / "deploy/kubernetes", f"{folder}/base")
        Path(folder, "kustomization.yaml").write_text(json.dumps(overlay))
        release.kubectl("apply", "-k", folder)
    release.wait_for_rollout(3)
    release.prepare()
    with release.no_failed_requests():
        replace_volume(release)
    release.check_cluster()


def mcp(release: Release) -> None:
    run_story(release, variable("MCP_HOST"))
    release.check_cluster()


SCENARIOS: dict[str, Callable[[Release], None]] = {
    "defaults": defaults,
    "anti-affinity": anti_affinity,
    "guide": guide,
    "ingress": ingress.serve,
    "ingress-upgrade": ingress.upgrade,
    "how-to": ingress.how_to,
    "probes": probes,
    "upgrade": partial(upgrade, before=2, after=3),
    "upgrade-three": partial(upgrade, before=4, after=3, values="replicaCount=3"),
    "upgrade-reuse": partial(upgrade, before=2, after=2, reuse=True),
    "upgrade-previous": partial(
        upgrade_and_roll_back, chart_variable="PREVIOUS_CHART", image_variable="PREVIOUS_IMAGE"
    ),
    "upgrade-latest": partial(upgrade_and_roll_back, chart_variable="LATEST_CHART", image_variable="LATEST_IMAGE"),
    "gitops-apply": partial(gitops.install, sync=gitops.apply),
    "gitops-hooks": partial(gitops.install, sync=gitops.sync_with_hooks),
    "gitops-upgrade": gitops.upgrade,
    "gitops-postgres": gitops.postgres_password,
    "autoscaling": autoscaling.one_pod_per_node,
    "autoscaling-upgrade": partial(autoscaling.upgrade, sync=Release.deploy),
    "autoscaling-gitops": partial(autoscaling.upgrade, sync=gitops.sync_with_hooks),
    "autoscaling-server-side": partial(autoscaling.upgrade, sync=partial(gitops.sync_with_hooks, server_side=True)),
    "followers": followers.scale,
    "wrong-secret": isolation.wrong_secret,
    "old-volumes": isolation.old_volumes,
    "two-releases": isolation.two_releases,
    "ipv6": platforms.ipv6,
    "user-ids": platforms.user_ids,
    "volume-size": volume_size,
    "scale-down": scale_down,
    "replaced-volume": replaced_volume,
    "reinstall": reinstall,
    "late-disks": late_disks,
    "manifests": manifests,
    "mcp": mcp,
    "power-off": power_off,
}


def outcome(name: str, image: str) -> str:
    release = Release(image)
    print(f"{name}, in the namespace {release.namespace}", flush=True)
    run("kubectl", "create", "namespace", release.namespace)
    try:
        SCENARIOS[name](release)
    except CannotRun as reason:
        return f"NOT RUN: {reason}"
    except Failure as failure:
        report(f"FAILED: {failure}")
        with suppress(Failure):
            print(release.kubectl("get", "pods,events", "-o", "wide"))
            for pod in release.pods():
                with suppress(Failure):
                    print(release.kubectl("logs", pod, "--prefix"))
        return "FAILED"
    finally:
        # An IngressClass and a ClusterRole would outlive the namespace.
        with suppress(Failure):
            release.helm("uninstall", release.name, "--ignore-not-found")
        run("kubectl", "delete", "namespace", release.namespace, "--wait=false")
    return "passed"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario", nargs="*", help=f"by default all: {', '.join(SCENARIOS)}")
    names = parser.parse_args().scenario or list(SCENARIOS)
    if unknown := [name for name in names if name not in SCENARIOS]:
        parser.error(f"unknown scenario {unknown[0]}: choose from {', '.join(SCENARIOS)}")
    try:
        outcomes = {name: outcome(name, variable("IMAGE")) for name in names}
    except (CannotRun, Failure) as error:
        parser.error(str(error))
    for name, text in outcomes.items():
        print(f"{name:24} {text}")
    if "FAILED" in outcomes.values():
        return 1
    return 0 if set(outcomes.values()) == {"passed"} else 2


if __name__ == "__main__":
    sys.exit(main())

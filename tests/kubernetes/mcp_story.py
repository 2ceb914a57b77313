"""tests/stock/mcp/story.py, with pods as the nodes. Clients, servers and the identity provider run on this machine."""

import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from release import ROOT, Failure, Release, eventually, expect

KILL = 'for process in /proc/[0-9]*; do [ "$(cat $process/comm)" != troop ] || kill -9 "${process#/proc/}"; done'


def run_story(release: Release, host: str) -> None:
    # The harness reads these when it is imported.
    os.environ.setdefault("TROOP", "troop")
    os.environ.setdefault("STOCK", str(ROOT / "target/tools/stock/mcp"))
    sys.path += [str(ROOT / "tests/stock"), str(ROOT / "tests/stock/mcp")]
    from harness import Lab
    from sdks import CallFailed, Provider, start_clients, start_servers
    from story import Cluster, Story

    def admin(node: int, method: str, path: str, body: dict) -> dict:
        curl = ["curl", "-sS", "--fail-with-body", "-X", method, f"localhost:8001{path}", "--json", json.dumps(body)]
        return json.loads(release.kubectl("exec", f"kong-{node}", "--", *curl) or "{}")

    @contextmanager
    def killed() -> Iterator[None]:
        # the shell ends with its container
        with suppress(Failure):
            release.shell("kong-0", KILL)
        yield
        eventually("kong-0 has restarted", lambda: expect("restarts", release.pods()["kong-0"].restarts, 1))
        release.wait_for_rollout(3)

    release.install(3)
    # Otherwise Troop is process 1, which can't be killed from within the pod.
    patch = {"spec": {"template": {"spec": {"shareProcessNamespace": True}}}}
    release.kubectl("patch", "statefulset/kong", "-p", json.dumps(patch))
    release.wait_for_rollout(3)
    addresses = [release.kubectl("get", "pod", f"kong-{node}", "-o", "jsonpath={.status.podIP}") for node in range(3)]
    cluster = Cluster([f"http://{address}:8000" for address in addresses], admin, killed, host)
    with TemporaryDirectory() as folder, Lab(Path(folder)) as lab:
        try:
            Story(cluster, start_servers(lab, ["story"], host)["story"], Provider(lab, host), start_clients(lab)).run()
        except (AssertionError, CallFailed, OSError) as error:
            raise Failure(error) from error

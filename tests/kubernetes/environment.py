"""What scenarios need besides Kubernetes: variables, hooks, and the charts of earlier releases."""

import json
import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from release import ROOT, Failure, run

# The commits of earlier releases, by the variable that can name a folder with their chart instead.
# Only LATEST_CHART moves with each release, as scenarios rely on what the other two charts lack.
RELEASES = {"OLD_CHART": "008ec616", "PREVIOUS_CHART": "741415d9", "LATEST_CHART": "bd3dc140"}


class CannotRun(Exception):
    """Something that a scenario needs is missing."""


def variable(name: str) -> str:
    if not os.environ.get(name):
        raise CannotRun(f"{name} is not set")
    return os.environ[name]


def need_three_nodes() -> None:
    nodes = json.loads(run("kubectl", "get", "nodes", "-o", "json"))["items"]
    if sum(not node["spec"].get("taints") for node in nodes) < 3:
        raise CannotRun("it needs three nodes without taints")


@contextmanager
def switched_off(hook: str, name: str) -> Iterator[None]:
    run(*shlex.split(hook), name, "off")
    try:
        yield
    finally:
        run(*shlex.split(hook), name, "on")


@contextmanager
def released_chart(name: str) -> Iterator[Path]:
    if path := os.environ.get(name):
        yield Path(path)
        return
    with TemporaryDirectory() as folder:
        try:
            run("git", "-C", str(ROOT), "archive", "-o", f"{folder}/chart.tar", RELEASES[name], "deploy/helm")
        except Failure as error:
            raise CannotRun(f"{name} is not set, and git can't read {RELEASES[name]}") from error
        run("tar", "-C", folder, "-xf", f"{folder}/chart.tar")
        yield Path(folder, "deploy/helm")

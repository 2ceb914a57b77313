"""Scenarios with an autoscaler. The pods request no CPU, so it only enforces its minimum and maximum."""

from environment import need_three_nodes, released_chart, variable
from gitops import Sync
from release import ONE_POD_PER_NODE, Release, check


def check_replicas(release: Release, expected: int) -> None:
    found = release.kubectl("get", "statefulset/kong", "-o", "jsonpath={.spec.replicas}")
    check("replicas of the StatefulSet", int(found), expected)
    check("Deployments", release.kubectl("get", "deployments", "-o", "name").split(), [])


def one_pod_per_node(release: Release) -> None:
    need_three_nodes()
    release.install(3, "--set=autoscaling.enabled=true", ONE_POD_PER_NODE)

    before = release.pods()
    release.deploy("--reuse-values", "--set=autoscaling.maxReplicas=3")
    release.helm("rollback", release.name)
    check_replicas(release, 3)
    check("an upgrade and a rollback keep the pods", release.pods() == before, True)

    with release.no_failed_requests():
        release.restart(3)
    release.check_cluster()


def upgrade(release: Release, sync: Sync) -> None:
    values = "--set=autoscaling.enabled=true,autoscaling.maxReplicas=6"
    with released_chart("PREVIOUS_CHART") as chart:
        sync(release, values, chart=chart, image=variable("PREVIOUS_IMAGE"))
    release.wait_for_rollout(5)
    release.prepare()

    with release.unchanged_secret(), release.no_failed_requests():
        sync(release, values)
        check_replicas(release, 5)
        release.wait_for_rollout(5)

        # The number must hold both before and after the autoscaler has first changed it.
        sync(release, values)
        check_replicas(release, 5)
        release.kubectl("scale", "statefulset/kong", "--replicas=6")
        sync(release, values)
        check_replicas(release, 6)
        release.wait_for_rollout(6)
    release.check_cluster()

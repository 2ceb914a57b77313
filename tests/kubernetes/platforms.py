"""Scenarios for platforms that give pods other addresses or user IDs."""

from environment import CannotRun
from gitops import apply
from release import STATUSES, Release, check, run


def ipv6(release: Release) -> None:
    if ":" not in run("kubectl", "-n", "default", "get", "service/kubernetes", "-o", "jsonpath={.spec.clusterIP}"):
        raise CannotRun("it needs pods with only IPv6 addresses")

    # The chart is rendered, so that its Job has to reach Kubernetes too. The values only open listeners to other pods.
    apply(release, "--set=admin.enabled=true,admin.http.enabled=true,manager.enabled=true,env.enforce_rbac=off")
    release.wait_for_rollout(3)
    release.prepare()

    addresses = release.shell("kong-0", "hostname -I").split()
    check("IPv4 addresses", [address for address in addresses if ":" not in address], [])
    for target in ["8000/demo", "8001/status", "8100/status/ready"]:
        found = release.shell("client", f"{STATUSES} 'http://[{addresses[0]}]:{target}'")
        check(f"response of {target}", found.strip(), "200")

    # Any response of the console will do.
    release.shell("client", f"curl -sS -m 10 -o /dev/null 'http://[{addresses[0]}]:8002/'")

    with release.no_failed_requests():
        release.restart(3)
    release.check_cluster()


def run_as(release: Release, user: int) -> None:
    """Renders the chart for OpenShift, and sets the IDs that OpenShift would add to its pods."""
    ids = f"--set=securityContext.runAsUser={user},securityContext.fsGroup={user}"
    apply(release, "--api-versions=security.openshift.io/v1", ids)
    release.wait_for_rollout(3)
    check("user and groups", release.shell("kong-0", "id -u; id -G").split(), [str(user), "0", str(user)])


def user_ids(release: Release) -> None:
    run_as(release, 1000650000)
    release.prepare()

    # All pods stop first, as for a restore, so that the configuration can only come from the volumes.
    release.kubectl("delete", "statefulset/kong", "--cascade=foreground")
    run_as(release, 1000780000)
    release.check_cluster()

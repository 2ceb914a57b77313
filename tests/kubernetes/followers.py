"""A scenario with followers. Their autoscaler has no metrics here, so its minimum and maximum move it."""

from release import STATUSES, Release, check, eventually, expect

MEMBERS = 3


def scale_to(release: Release, count: int) -> None:
    numbers = f"followers.minReplicas={count},followers.maxReplicas={count}"
    release.deploy(f"--set=followers.enabled=true,{numbers}")
    release.wait_for_rollout(MEMBERS + count)


def check_revocation(release: Release) -> None:
    """Checks that all pods accept a new key, and reject it once it is revoked."""
    release.add_route("private")
    release.routes.pop()
    release.post("/services/private/plugins", "name=key-auth")
    release.post("/consumers", "username=anna")
    release.post("/consumers/anna/key-auth", "key=secret")

    listed = release.kubectl("get", "pods", "-l", "app.kubernetes.io/name=kong", "-o", "jsonpath={..podIP}").split()
    urls = "{" + ",".join(listed) + "}:8000/private?apikey=secret"

    def all_respond_with(status: str) -> None:
        expect("statuses", release.shell("client", f"{STATUSES} '{urls}'").split(), [status] * len(listed))

    eventually(f"{len(listed)} pods accept a new key", lambda: all_respond_with("200"))
    release.shell("kong-0", "curl -sS --fail-with-body -X DELETE localhost:8001/consumers/anna")
    eventually("they reject it after its revocation", lambda: all_respond_with("401"))


def scale(release: Release) -> None:
    release.install(MEMBERS)

    with release.no_failed_requests():
        scale_to(release, 2)
        before = release.pods()
        scale_to(release, 20)
        check("the other pods are unchanged", before.items() <= release.pods().items(), True)

        check_revocation(release)
        release.check_limit()
        check("restarts", sum(pod.restarts for pod in release.pods().values()), 0)

        scale_to(release, 2)
        release.kubectl("rollout", "restart", "deployment/kong-kong-followers")
        release.wait_for_rollout(MEMBERS + 2)

    release.check_routes()
    release.check_limit()

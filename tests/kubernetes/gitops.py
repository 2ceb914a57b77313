"""Scenarios in which the chart is rendered without access to Kubernetes, and then applied."""

from collections.abc import Callable
from pathlib import Path

from environment import released_chart, variable
from release import CHART, Release, check

# A function that installs or upgrades a release, with the parameters of `Release.deploy`.
Sync = Callable[..., object]
PRUNE = [
    "--prune",
    "--selector=app.kubernetes.io/instance=kong",
    "--prune-allowlist=core/v1/Secret",
    "--prune-allowlist=apps/v1/Deployment",
]


def apply_and_wait(release: Release, manifests: str) -> None:
    for name in release.kubectl("apply", "-f", "-", "-o", "name", stdin=manifests).split():
        if name.startswith("job."):
            release.kubectl("wait", "--for=condition=complete", "--timeout=280s", name)


def apply(release: Release, *options: str, chart: Path = CHART, image: str = "") -> None:
    """Runs `helm template | kubectl apply`, which starts everything at once."""
    apply_and_wait(release, release.render(*options, chart=chart, image=image))


def sync_with_hooks(
    release: Release, *options: str, chart: Path = CHART, image: str = "", server_side: bool = False
) -> None:
    """Follows the order of Argo CD: it runs the hooks, deletes them, and then applies the rest and prunes."""
    documents = release.render(*options, chart=chart, image=image).split("\n---\n")
    if hooks := "\n---\n".join(document for document in documents if "helm.sh/hook:" in document):
        apply_and_wait(release, hooks)
        release.kubectl("delete", "-f", "-", stdin=hooks)

    manifests = release.render("--no-hooks", *options, chart=chart, image=image)
    mode = ["--server-side", "--force-conflicts"] if server_side else PRUNE
    applied = release.kubectl("apply", "-f", "-", "-o", "name", *mode, stdin=manifests).split()

    # kubectl doesn't prune what was applied on the server's side.
    if server_side and "deployment.apps/kong-kong" not in applied:
        release.kubectl("delete", "deployment/kong-kong", "--ignore-not-found")


def install(release: Release, sync: Sync) -> None:
    release.kubectl("label", "namespace", release.namespace, "pod-security.kubernetes.io/enforce=restricted")
    sync(release, image=variable("PREVIOUS_IMAGE"))
    release.wait_for_rollout(3)
    release.prepare()

    with release.unchanged_secret(), release.no_failed_requests():
        sync(release)
        sync(release)
        release.wait_for_rollout(3)
    release.check_cluster()


def upgrade(release: Release) -> None:
    # The previous chart keeps this secret in the same object as the generated one.
    values = "--set=env.vault_hcv_token=given"
    with released_chart("PREVIOUS_CHART") as chart:
        previous = release.render(values, chart=chart, image=variable("PREVIOUS_IMAGE"))
    apply_and_wait(release, previous)
    release.wait_for_rollout(3)
    release.prepare()

    with release.unchanged_secret(), release.no_failed_requests():
        apply(release, values)
        sync_with_hooks(release, values)
        release.wait_for_rollout(3)
    check("the given secret", release.shell("kong-0", "printenv KONG_VAULT_HCV_TOKEN").strip(), "given")

    # The previous chart would render a new secret, so a rollback must be given the present one.
    with released_chart("PREVIOUS_CHART") as chart, release.unchanged_secret(), release.no_failed_requests():
        secret = f"--set=env.cluster_secret={release.secret()}"
        apply(release, values, secret, chart=chart, image=variable("PREVIOUS_IMAGE"))
        release.wait_for_rollout(3)
    release.check_cluster()


def postgres_password(release: Release) -> None:
    values = "--set=postgresql.enabled=true,replicaCount=1"
    with released_chart("PREVIOUS_CHART") as chart:
        apply(release, values, chart=chart)
    with release.unchanged_secret("kong-postgresql", "password"):
        sync_with_hooks(release, values)

    # From here on, it is the Job that has generated the password.
    release.kubectl("delete", "secret", "kong-postgresql")
    sync_with_hooks(release, values)
    with release.unchanged_secret("kong-postgresql", "password"):
        apply(release, values)

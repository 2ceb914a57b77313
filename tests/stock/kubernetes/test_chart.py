"""What Helm says during an upgrade, for which the chart has to look up the objects of the release."""

import subprocess

import pytest
from harness import REPOSITORY
from team import Team

WARNING = "now count all pods"


def deploy(team: Team, values: str) -> str:
    """Installs or upgrades an autoscaled release, and returns its notes."""
    kubeconfig = team.settings(token=team.api.token)["ingress_kubeconfig"]
    command = ["helm", "upgrade", "--install", "scaled", REPOSITORY / "deploy/helm", "--kubeconfig", kubeconfig, "-n", team.namespace]
    done = subprocess.run([*command, "--set", f"autoscaling.enabled=true,{values}"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(("minimum", "maximum", "warns"), [(4, 13, True), (7, 10, True), (7, 13, False)])
def test_an_upgrade_that_lowers_the_capacity_warns_once(team: Team, minimum: int, maximum: int, warns: bool) -> None:
    # As in version 0.1.0, the autoscaler scales a Deployment beside three pods with a volume.
    assert WARNING not in deploy(team, "persistence.replicaCount=3,autoscaling.minReplicas=4,autoscaling.maxReplicas=10")

    values = f"autoscaling.minReplicas={minimum},autoscaling.maxReplicas={maximum}"
    notes = deploy(team, values)
    assert (WARNING in notes) == warns, notes
    assert ("upgrade with autoscaling.minReplicas=7,autoscaling.maxReplicas=13" in notes) == warns, notes

    assert WARNING not in deploy(team, values)

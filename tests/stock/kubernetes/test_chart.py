"""What Helm does and says during an upgrade, for which the chart has to look up the objects of the release."""

import json
import subprocess

import pytest
from api_server import path_of
from harness import REPOSITORY
from team import Team

WARNING = "now count all pods"


def deploy(team: Team, values: str, token: str | None = None) -> str:
    """Installs or upgrades an autoscaled release, and returns its notes."""
    kubeconfig = team.settings(token=token or team.api.token)["ingress_kubeconfig"]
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


def budgets(team: Team) -> list[str]:
    return [budget["metadata"]["name"] for budget in team.api.call("GET", path_of("PodDisruptionBudget", team.namespace))["items"]]


def test_a_new_release_keeps_its_budget_in_upgrades(team: Team) -> None:
    for values in ["", "autoscaling.enabled=false", ""]:
        assert "PodDisruptionBudget" not in deploy(team, values)
        assert budgets(team) == ["scaled-kong"]


def test_a_budget_of_the_same_name_is_left_alone(team: Team) -> None:
    team.apply("PodDisruptionBudget", "scaled-kong", spec={"minAvailable": 2, "selector": {"matchLabels": {"app": "scaled"}}})
    deploy(team, "")
    assert team.read("PodDisruptionBudget", "scaled-kong")["spec"]["minAvailable"] == 2


def test_an_earlier_release_is_upgraded_without_permissions_for_budgets(team: Team) -> None:
    team.apply("ServiceAccount", "deployer")
    team.apply("Role", "deployer", rules=[{"apiGroups": ["", "apps", "autoscaling"], "resources": ["*"], "verbs": ["*"]}])
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "deployer"}
    team.apply("RoleBinding", "deployer", roleRef=role, subjects=[{"kind": "ServiceAccount", "name": "deployer", "namespace": team.namespace}])
    token = team.api.token_of(team.namespace, "deployer")

    # Earlier charts had neither the budget nor this annotation.
    deploy(team, "podDisruptionBudget.enabled=false", token)
    pods = team.read("StatefulSet", "scaled")
    del pods["metadata"]["annotations"]["troop/default-budget"], pods["metadata"]["resourceVersion"]
    team.api.call("PUT", path_of("StatefulSet", team.namespace, "scaled"), pods)

    for _ in range(2):
        assert "podDisruptionBudget.enabled=true" in deploy(team, "podDisruptionBudget.enabled=null", token)
    assert budgets(team) == []


@pytest.mark.parametrize(("before", "after"), [("Cluster", "Cluster"), ("null", "Local")])
def test_an_existing_load_balancer_keeps_its_traffic_policy(team: Team, before: str, after: str) -> None:
    deploy(team, f"proxy.externalTrafficPolicy={before}")
    notes = deploy(team, "proxy.externalTrafficPolicy=null")
    assert team.read("Service", "scaled-kong-proxy")["spec"]["externalTrafficPolicy"] == after
    assert ("externalTrafficPolicy" in notes) == (after == "Cluster")


def test_the_load_balancers_of_gateways_keep_their_traffic_policy(team: Team) -> None:
    def policy_after_deploying() -> str:
        deploy(team, "ingressController.enabled=true,ingressController.createIngressClass=false,ingressController.rbac.create=false")
        variables = team.read("StatefulSet", "scaled")["spec"]["template"]["spec"]["containers"][0]["env"]
        template = next(variable["value"] for variable in variables if variable["name"] == "KONG_INGRESS_GATEWAY_SERVICE")
        return str(json.loads(template)["spec"]["externalTrafficPolicy"])

    assert policy_after_deploying() == "Local"

    metadata = {"name": "edge", "labels": {"gateway.networking.k8s.io/gateway-name": "edge"}}
    spec = {"type": "LoadBalancer", "selector": {"app.kubernetes.io/instance": "scaled"}, "ports": [{"port": 80}]}
    team.api.call("POST", f"/api/v1/namespaces/{team.namespace}/services", {"metadata": metadata, "spec": spec})
    assert policy_after_deploying() == "Cluster"


def test_the_generated_token_outlasts_upgrades(team: Team) -> None:
    notes = deploy(team, "admin.enabled=true")
    token = team.read("Secret", "scaled-kong-admin")["data"]["KONG_PASSWORD"]
    assert "get secret scaled-kong-admin" in notes

    deploy(team, "admin.enabled=true,env.log_level=info")
    assert team.read("Secret", "scaled-kong-admin")["data"] == {"KONG_PASSWORD": token}

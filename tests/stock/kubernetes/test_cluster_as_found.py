"""The controller works with the rights and the CRDs that it finds, and says what is wrong."""

import pytest
from api_server import GATEWAY_API, KINDS, Manifest, path_of
from gateways import HTTP, GatewayTeam, conditions
from harness import Gateway, wait_for
from team import LEASE, SERVICE_PORT, Team, get, wait_for_status

GROUP = "gateway.networking.k8s.io"
IMPATIENT = {"ingress_failover_timeout": "5s"}


def controller_alerts(gateway: Gateway) -> list[str]:
    return [alert["message"] for alert in gateway.admin("GET", "/alerts")["data"] if alert["id"].endswith(":ingress-controller")]


def grant(team: Team, namespace: str, rules: list[Manifest]) -> None:
    """Gives the team's account `narrow` these rights in a namespace."""
    metadata = {"namespace": namespace, "name": team.namespace}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": team.namespace}
    account = {"kind": "ServiceAccount", "namespace": team.namespace, "name": "narrow"}
    team.api.apply({"kind": "Role", "metadata": metadata, "rules": rules})
    team.api.apply({"kind": "RoleBinding", "metadata": metadata, "roleRef": role, "subjects": [account]})


def test_a_secret_that_cannot_be_read_only_matters_while_it_is_named(team: Team) -> None:
    roles = {manifest["metadata"]["name"]: manifest["rules"] for manifest in team.api.chart if "rules" in manifest}
    team.apply("ServiceAccount", "narrow")
    grant(team, "kong", roles[LEASE])
    grant(team, team.namespace, [rule | {"verbs": [verb for verb in rule["verbs"] if verb != "get"]} for rule in roles["troop:kong:kong-kong"]])
    team.application()
    gateway = team.gateway(token=team.api.token_of(team.namespace, "narrow"), ingress_watch_cluster_objects="off", **IMPATIENT)
    wait_for_status(gateway, 200)

    team.ingress("new", tls=[{"hosts": ["shop.test"], "secretName": "forbidden"}])
    gateway.wait_for_log("its namespace keeps its last state")
    assert [get(gateway).status, get(gateway, "/new").status] == [200, 404]

    team.ingress("new")
    wait_for_status(gateway, 200, "/new")


def test_a_namespace_that_cannot_be_read_holds_up_no_other(team: Team) -> None:
    old = Team(team.api, team.lab, f"{team.namespace}-old")
    roles = {manifest["metadata"]["name"]: manifest["rules"] for manifest in team.api.chart if "rules" in manifest}
    team.apply("ServiceAccount", "narrow")
    grant(team, "kong", roles[LEASE])
    for each, path, consumers in (team, "web", ["anna", "ben"]), (old, "old", ["otto"]):
        grant(team, each.namespace, roles["troop:kong:kong-kong"])
        each.apply("KongPlugin", "keys", plugin="key-auth")
        each.service()
        each.endpoints("10.1.0.1")
        each.ingress(path, plugins="keys")
        for name in consumers:
            each.consumer(name, name)

    token, namespaces = team.api.token_of(team.namespace, "narrow"), f"{team.namespace},{old.namespace}"
    gateway = team.gateway(token=token, ingress_watch_namespaces=namespaces, ingress_watch_cluster_objects="off", **IMPATIENT)
    wait_for_status(gateway, 200, "/old", apikey="otto")

    # Open watches outlast the right, so the leader first notices the loss when it fetches a Secret.
    old.delete("RoleBinding", team.namespace)
    gateway.wait_for_log("cannot watch Kubernetes objects")
    old.key("otto-key", "changed")
    gateway.wait_for_log("its namespace keeps its last state")
    team.delete("Secret", "anna-key")
    wait_for_status(gateway, 401, apikey="anna")
    [message] = wait_for("an alert", lambda: controller_alerts(gateway), 30)
    assert f"can't read the namespace {old.namespace}" in message

    # The next leader has never seen the objects of that namespace.
    gateway.restart()
    team.delete("Secret", "ben-key")
    wait_for_status(gateway, 401, apikey="ben")
    assert [get(gateway, "/old").status, get(gateway, apikey="otto").status] == [401, 200]

    grant(team, old.namespace, roles["troop:kong:kong-kong"])
    wait_for_status(gateway, 200, "/old", apikey="changed")
    wait_for("the alert ends", lambda: not controller_alerts(gateway), 30)


@pytest.mark.parametrize("kind", ["KongPlugin", "KongClusterPlugin"])
def test_a_plugin_in_use_says_whether_it_is_in_effect(team: Team, kind: str) -> None:
    def apply(**config: object) -> None:
        metadata = {"namespace": namespace, "name": team.namespace, "annotations": {"kubernetes.io/ingress.class": "kong"}}
        team.api.apply({"kind": kind, "metadata": metadata, "plugin": "key-auth", "config": config})

    def wait_until_programmed(expected: tuple[str, str] | None) -> None:
        wait_for(f"Programmed is {expected}", lambda: conditions(team.api.call("GET", path).get("status", {})).get("Programmed") == expected, 30)

    namespace = team.namespace if kind == "KongPlugin" else ""
    path = path_of(kind, namespace, team.namespace)
    team.lab.callback(team.api.request, "DELETE", path)
    apply(key_name=["key"])
    team.application(plugins=team.namespace)
    team.gateway()
    wait_until_programmed(("False", "Invalid"))

    apply(key_names=["key"])
    wait_until_programmed(("True", "Programmed"))
    team.ingress()
    wait_until_programmed(None)


def serve_only(team: GatewayTeam, patch: pytest.MonkeyPatch, kind: str, version: str) -> None:
    """Until the test ends, the API server has a kind in this version instead of v1."""

    def set_versions(versions: list[Manifest], status_of_v1: int) -> None:
        team.api.call("PATCH", definition, {"spec": {"versions": versions}}, "application/merge-patch+json")
        wait_for("the versions have changed", lambda: team.api.request("GET", f"/apis/{GROUP}/v1/{plural}").status == status_of_v1, 30)

    plural = GATEWAY_API[kind]
    definition = path_of("CustomResourceDefinition", name=f"{plural}.{GROUP}")
    before = team.api.call("GET", definition)["spec"]["versions"]
    by_name = {each["name"]: each for each in before}
    older = by_name.get(version, by_name["v1"]) | {"name": version, "served": True, "storage": False}

    team.lab.callback(set_versions, before, 200)
    set_versions([by_name["v1"] | {"served": False}, older], 404)
    patch.setitem(KINDS, kind, (f"{GROUP}/{version}", plural))
    team.api.wait_for_kind(kind)


def apply_tls_policy(team: GatewayTeam) -> None:
    validation = {"hostname": "web.test", "wellKnownCACertificates": "System"}
    team.apply("BackendTLSPolicy", "web", spec={"targetRefs": [{"group": "", "kind": "Service", "name": "web"}], "validation": validation})


def wait_for_supported_version(team: GatewayTeam, status: str, reason: str) -> None:
    path = path_of("GatewayClass", name="kong")
    wait_for(f"the class has {reason}", lambda: conditions(team.api.call("GET", path)["status"]).get("SupportedVersion") == (status, reason), 30)


def test_a_policy_of_an_unknown_version_closes_its_backend(gateway_team: GatewayTeam, monkeypatch: pytest.MonkeyPatch) -> None:
    team = gateway_team
    serve_only(team, monkeypatch, "BackendTLSPolicy", "v1alpha2")
    wait_for("the version is announced", lambda: b"v1alpha2" in team.api.request("GET", f"/apis/{GROUP}").body, 30)
    team.application()
    apply_tls_policy(team)

    assert get(team.door(team.gateway())).status == 500
    wait_for_supported_version(team, "False", "UnsupportedVersion")


def test_the_alpha_versions_of_older_releases_are_read(gateway_team: GatewayTeam, monkeypatch: pytest.MonkeyPatch) -> None:
    team = gateway_team
    serve_only(team, monkeypatch, "BackendTLSPolicy", "v1alpha3")
    serve_only(team, monkeypatch, "TCPRoute", "v1alpha2")
    team.application()
    apply_tls_policy(team)
    team.gateway_object("raw", HTTP | {"protocol": "TCP"})
    team.apply("TCPRoute", "raw", spec={"parentRefs": [{"name": "raw"}], "rules": [{"backendRefs": [{"name": "web", "port": SERVICE_PORT}]}]})
    node = team.gateway()

    assert {service["protocol"] for service in node.admin("GET", "/services")["data"]} == {"https", "tcp"}
    assert get(team.door(node, "raw")).status == 200

    route = wait_for("the route's status", lambda: team.read("TCPRoute", "raw").get("status"), 30)
    policy = wait_for("the policy's status", lambda: team.read("BackendTLSPolicy", "web").get("status"), 30)
    assert conditions(route["parents"][0])["Accepted"] == conditions(policy["ancestors"][0])["Accepted"] == ("True", "Accepted")
    wait_for_supported_version(team, "True", "SupportedVersion")

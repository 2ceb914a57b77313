"""Gateways keep serving when their leader or the API server goes away."""

import signal
import subprocess

import pytest
from api_server import Link, path_of
from harness import TROOP, Gateway, free_port, wait_for
from team import LEASE, Team, changes, get, leader_of, metric, traffic, wait_for_pods, wait_for_status

# For the tests that wait until a Lease expires, or until something is attempted again.
IMPATIENT = {"ingress_failover_timeout": "5s"}


def with_postgres(team):
    lab, port = team.lab, free_port()
    data = lab.new_folder()
    subprocess.run(["initdb", "--no-sync", "-A", "trust", "-U", "kong", data], check=True, capture_output=True)
    server = lab.start("postgres", "-F", "-D", data, "-h", "127.0.0.1", "-k", "", "-p", port)
    # With this signal, it frees its shared memory.
    lab.callback(server.child.wait)
    lab.callback(server.child.send_signal, signal.SIGQUIT)
    wait_for("PostgreSQL", lambda: subprocess.run(["pg_isready", "-q", "-h", "127.0.0.1", "-p", str(port)], check=False).returncode == 0)

    settings = {"database": "postgres", "pg_host": "127.0.0.1", "pg_port": str(port), "pg_database": "postgres"}
    variables = {f"KONG_{name.upper()}": value for name, value in {**settings, "prefix": str(lab.new_folder())}.items()}
    subprocess.run([TROOP, "migrations", "bootstrap"], env=variables, check=True, capture_output=True)
    return [team.gateway(**settings, **IMPATIENT) for _ in range(3)]


def in_a_cluster(team):
    return team.lab.cluster(cluster_seeds_complete="on", **team.settings(**IMPATIENT))


@pytest.mark.parametrize("start_three", [in_a_cluster, with_postgres])
def test_another_replica_takes_over_from_a_killed_leader(team, start_three):
    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.consumer("anna", "first")
    team.application(plugins="keys")
    team.ingress("bad", service="missing")
    gateways = start_three(team)
    for gateway in gateways:
        wait_for_status(gateway, 200, apikey="first")
    team.wait_for_address()
    team.wait_for_event("bad")

    leader = leader_of(gateways)
    others = [gateway for gateway in gateways if gateway is not leader]
    assert [metric(gateway, "leader") for gateway in others] == [0, 0]
    history, version = changes(others[0]), team.read("Ingress", "web")["metadata"]["resourceVersion"]

    with traffic(others, apikey="first") as statuses, traffic(others, "/new") as statuses_of_new:
        leader.kill()
        team.ingress("new", plugins="keys")
        for gateway in others:
            wait_for_status(gateway, 401, "/new")
        team.wait_for_address("new")
        successor = leader_of(others)
        wait_for("the problem is reported again", lambda: "problem in a Kubernetes object" in successor.log())
    assert statuses == {200}
    assert statuses_of_new <= {404, 401}

    # The new leader has only written what was new.
    assert len(changes(others[0])) == len(history) + 1
    assert team.read("Ingress", "web")["metadata"]["resourceVersion"] == version
    assert [event["count"] for event in team.events("bad")] == [1]


def test_a_leader_that_stops_releases_the_lease_and_leaves_the_status(team):
    team.application()
    gateway = team.gateway()
    team.wait_for_address()

    gateway.child.terminate()
    assert gateway.child.wait(30) == 0
    assert team.api.call("GET", path_of("Lease", "kong", LEASE))["spec"]["holderIdentity"] == ""
    assert team.writes() == [("patch", "ingresses", "web")]


def test_an_entity_that_the_cluster_rejects_fails_alone_and_closed(team):
    # Each part fits into a Secret, but together they exceed the size of a record.
    patches = []
    for number, field in enumerate(["add", "append", "replace", "rename", "remove"]):
        team.apply("Secret", f"part-{number}", stringData={"json": f'["{"x" * 1_000_000}:y"]'})
        patches.append({"path": f"/{field}/json", "valueFrom": {"secretKeyRef": {"name": f"part-{number}", "key": "json"}}})
    team.apply("KongPlugin", "large", plugin="response-transformer", configPatches=patches)
    team.application()
    team.ingress("large", plugins="large")

    [gateway] = team.lab.cluster(size=1, cluster_seeds_complete="on", **team.settings())
    assert "cannot be stored" in team.wait_for_event("large")["message"]
    assert [get(gateway).status, get(gateway, "/large").status] == [200, 503]


def test_a_gateway_that_is_cut_off_keeps_its_routes_and_catches_up(team):
    link = team.lab.enter_context(Link(team.api))
    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.consumer("anna", "first")
    team.application()
    team.ingress("old")
    team.ingress("private", plugins="keys")
    gateway = team.gateway(api_port=link.port, **IMPATIENT)
    wait_for_pods(gateway, "10.1.0.1")

    with traffic([gateway]) as statuses, traffic([gateway], "/private") as statuses_of_private:
        link.cut()
        team.delete("Ingress", "old")
        team.endpoints("10.1.0.2")
        team.key("anna-key", "second")
        team.ingress("new")

        wait_for_pods(gateway, "10.96.0.80")
        wait_for("the Lease is lost", lambda: metric(gateway, "leader") == 0)
        assert metric(gateway, "watches_failing") > 0
        assert metric(gateway, 'api_requests_total{result="failed"}') > 0
        gateway.wait_for_log("cannot watch Kubernetes objects")
        assert get(gateway, "/old").status == 200

        link.mend()
        wait_for_pods(gateway, "10.1.0.2", path="/new")
        team.wait_for_address("new")
    assert (statuses, statuses_of_private) == ({200}, {401})
    assert [get(gateway, "/old").status, get(gateway, "/private", apikey="second").status] == [404, 200]
    wait_for("all watches work", lambda: metric(gateway, "watches_failing") == 0)


def test_a_gateway_stops_using_old_endpoints_when_the_api_server_hangs(team):
    link = team.lab.enter_context(Link(team.api))
    team.application()
    gateway = team.gateway(api_port=link.port, **IMPATIENT)
    wait_for_pods(gateway, "10.1.0.1")

    link.hang()
    wait_for_pods(gateway, "10.96.0.80")


def test_nothing_is_written_until_every_kind_is_listed(team):
    """The account has rights in two namespaces only, and lacks one of them at first."""

    def grant(namespace, rules):
        metadata = {"namespace": namespace, "name": team.namespace}
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": team.namespace}
        team.api.apply({"kind": "Role", "metadata": metadata, "rules": rules})
        team.api.apply({"kind": "RoleBinding", "metadata": metadata, "roleRef": role, "subjects": [account]})

    account = {"kind": "ServiceAccount", "namespace": team.namespace, "name": "narrow"}
    team.apply("ServiceAccount", "narrow")
    roles = {manifest["metadata"]["name"]: manifest["rules"] for manifest in team.api.chart if "rules" in manifest}
    watch_rules = roles["troop:kong:kong-kong"]
    grant("kong", roles[LEASE])
    grant(team.namespace, watch_rules)

    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.application(plugins="keys")
    gateway = team.gateway(token=team.api.token_of(team.namespace, "narrow"), ingress_watch_cluster_objects="off", **IMPATIENT)
    wait_for_status(gateway, 401)
    history = changes(gateway)

    gateway.kill()
    grant(team.namespace, [rule for rule in watch_rules if "ingresses" not in rule["resources"]])
    team.ingress("new")
    gateway.restart()
    wait_for("a failing watch", lambda: metric(gateway, "watches_failing") == 1)
    renewed = team.api.call("GET", path_of("Lease", "kong", LEASE))["spec"]["renewTime"]
    wait_for("a renewal", lambda: team.api.call("GET", path_of("Lease", "kong", LEASE))["spec"]["renewTime"] != renewed)
    assert (changes(gateway), get(gateway).status) == (history, 401)

    grant(team.namespace, watch_rules)
    wait_for_status(gateway, 200, "/new")


def test_only_the_listed_namespaces_are_served(team):
    second, third = (Team(team.api, team.lab, f"{team.namespace}-{suffix}") for suffix in "bc")
    for each, name in [(team, "first"), (second, "second"), (third, "third")]:
        each.service()
        each.endpoints("10.1.0.1")
        each.ingress(name)

    gateway = team.gateway(ingress_watch_namespaces=f"{team.namespace}, {second.namespace}")
    wait_for_status(gateway, 200, "/second")
    assert [get(gateway, path).status for path in ["/first", "/third"]] == [200, 404]
    assert list(team.api.audited(third.namespace)) == []


def test_a_kind_is_picked_up_when_its_definition_appears(team):
    name = "kongconsumergroups.configuration.konghq.com"
    team.api.call("DELETE", path_of("CustomResourceDefinition", name=name))
    wait_for("the definition is gone", lambda: team.api.request("GET", path_of("CustomResourceDefinition", name=name)).status == 404)
    team.application()
    gateway = team.gateway(**IMPATIENT)
    assert get(gateway).status == 200

    team.api.apply(next(manifest for manifest in team.api.chart if manifest["metadata"]["name"] == name))
    team.api.wait_for_kind("KongConsumerGroup")
    team.apply("KongConsumerGroup", "gold", {"kubernetes.io/ingress.class": "kong"})
    wait_for("the group", lambda: gateway.admin("GET", "/consumer_groups")["data"])


def test_a_gateway_starts_and_serves_while_the_api_server_is_down(team):
    team.application()
    gateway = team.gateway(**IMPATIENT)
    wait_for_pods(gateway, "10.1.0.1")

    team.api.process.kill()
    try:
        gateway.restart()
        wait_for_pods(gateway, "10.96.0.80")
    finally:
        team.api.process.restart()
        team.api.wait()

    team.ingress("new")
    wait_for_pods(gateway, "10.1.0.1", path="/new")


def test_a_gateway_without_credentials_says_what_to_set(lab):
    gateway = lab.own(Gateway(lab.new_folder(), None, {"KUBERNETES_SERVICE_HOST": "", "KUBERNETES_SERVICE_PORT": ""}, {"ingress_controller": "on"}))
    assert gateway.child.wait(30) != 0
    assert "or set ingress_kubeconfig" in gateway.log()

"""Faults that have been reported for other controllers of Gateway API. test_ingress.py has those that Ingresses share."""

import itertools

from api_server import Link, path_of
from gateways import HTTP, GatewayTeam, conditions
from harness import wait_for
from team import CONTROLLER, changes, get, leader_of, traffic, wait_for_pods, wait_for_status

IMPATIENT = {"ingress_failover_timeout": "5s"}
# What another controller reports about a route.
THEIR_ENTRY = {
    "controllerName": "example.com/other",
    "parentRef": {"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "theirs"},
    "conditions": [{"type": "Accepted", "status": "True", "reason": "Accepted", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}],
}


def with_neighbour(team):
    """A second team, and a node that watches both."""
    neighbour = GatewayTeam(team.api, team.lab, f"{team.namespace}-b")
    return neighbour, team.gateway(ingress_watch_namespaces=f"{team.namespace},{neighbour.namespace}")


def wait_for_attached_routes(team, count):
    def counts():
        return [listener["attachedRoutes"] for listener in team.read("Gateway", "main")["status"].get("listeners", [])]

    wait_for(f"{count} attached routes", lambda: counts() == [count], 30)


def test_gateways_of_two_namespaces_share_a_port_number_but_no_routes(gateway_team):
    team = gateway_team
    neighbour, node = with_neighbour(team)
    team.application()
    neighbour.application()
    neighbour.endpoints("10.1.0.2")
    neighbour.route("only-theirs")

    ours, theirs = team.door(node), neighbour.door(node)
    wait_for_pods(theirs, "10.1.0.2", path="/only-theirs")
    wait_for_pods(theirs, "10.1.0.2")
    wait_for_pods(ours, "10.1.0.1")
    assert [get(ours, "/only-theirs").status, get(node).status] == [404, 404]


def test_the_status_of_another_controller_is_neither_removed_nor_repeated(gateway_team):
    team = gateway_team
    team.application()
    team.gateway_object("theirs", class_name="other")
    team.route(parents=({"name": "main"}, {"name": "theirs"}))
    team.api.set_status("HTTPRoute", team.namespace, "web", {"parents": [THEIR_ENTRY]})

    node = team.gateway()
    team.wait_for_condition("web", "Accepted", "True")
    team.settle(node)
    assert [parent for parent in team.parents() if parent["controllerName"] != CONTROLLER] == [THEIR_ENTRY]
    assert len(team.parents()) == 2
    assert team.writes().count(("patch", "httproutes", "web")) == 1


def test_a_route_loses_the_status_of_a_parent_that_it_has_left(gateway_team):
    def reported():
        return [parent["parentRef"]["name"] for parent in team.parents()]

    team = gateway_team
    team.application()
    team.gateway_object("second")
    team.gateway()
    team.wait_for_condition("web", "Accepted", "True")

    team.route(parents=({"name": "second"},))
    wait_for("only the new parent", lambda: reported() == ["second"], 30)
    team.route(parents=({"name": "missing"},))
    wait_for("no parent", lambda: reported() == [], 30)


def test_deleted_routes_leave_no_count_and_no_entities(gateway_team):
    def entities():
        return [len(node.admin("GET", f"/{entity}")["data"]) for entity in ["routes", "services", "upstreams", "plugins"]]

    team = gateway_team
    team.service()
    team.gateway_object()
    node = team.gateway()
    wait_for_attached_routes(team, 0)
    before = entities()

    for number in range(110):
        team.route(f"route-{number}")
    wait_for_attached_routes(team, 110)

    team.api.call("DELETE", path_of("HTTPRoute", team.namespace))
    wait_for_attached_routes(team, 0)
    assert entities() == before


def test_no_request_fails_while_a_route_and_its_gateway_change(gateway_team):
    team = gateway_team
    team.application()
    for number in range(2, 6):
        team.service(f"web-{number}")
        team.endpoints(f"10.1.0.{number}", service=f"web-{number}")
    door = team.door(team.gateway())

    with traffic([door]) as statuses:
        for number in range(2, 6):
            team.route(f"other-{number}")
            team.gateway_object("main", HTTP, HTTP | {"name": "more", "port": 8000 + number})
            team.route(service=f"web-{number}")
            wait_for_pods(door, f"10.1.0.{number}")
    assert statuses == {200}


def test_a_new_node_is_only_ready_with_its_listeners_routes_and_plugins(gateway_team):
    team = gateway_team
    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.consumer("anna", "first")
    team.application(plugins="keys")

    node = team.gateway()
    assert node.admin("GET", "/listeners")["data"]
    door = team.door(node)
    assert [get(door).status, get(door, apikey="first").status] == [401, 200]


def test_a_route_that_cannot_be_applied_is_not_accepted_and_holds_up_nothing(gateway_team):
    team = gateway_team
    team.application()
    team.route("bad", matches=[{"path": {"type": "RegularExpression", "value": "/bad/(v1"}}])
    door = team.door(team.gateway())
    assert team.wait_for_condition("bad", "Accepted", "False") == "UnsupportedValue"

    team.route("later")
    team.endpoints("10.1.0.2")
    wait_for_pods(door, "10.1.0.2", path="/later")

    team.route("bad")
    team.wait_for_condition("bad", "Accepted", "True")
    assert get(door, "/bad").body == b"10.1.0.2"


def test_a_route_recovers_when_its_backend_appears(gateway_team):
    team = gateway_team
    team.gateway_object()
    team.route()
    door = team.door(team.gateway())
    assert team.wait_for_condition("web", "ResolvedRefs", "False") == "BackendNotFound"
    assert get(door).status == 500

    team.service()
    team.endpoints("10.1.0.1")
    team.wait_for_condition("web", "ResolvedRefs", "True")
    wait_for_pods(door, "10.1.0.1")


def test_a_route_is_never_served_without_its_plugin(gateway_team):
    team = gateway_team
    team.gateway_object()
    door = team.door(team.gateway())

    with traffic([door]) as statuses:
        team.application(plugins="keys")
        wait_for_status(door, 500)
        team.apply("KongPlugin", "keys", plugin="key-auth")
        wait_for_status(door, 401)
        team.delete("KongPlugin", "keys")
        wait_for_status(door, 500)
        team.apply("KongPlugin", "keys", plugin="key-auht")
        team.wait_for_event("keys")
        assert get(door).status == 500
    assert statuses <= {404, 401, 500}


def test_a_route_follows_the_labels_of_its_namespace(gateway_team):
    def label(value):
        team.api.apply({"kind": "Namespace", "metadata": {"name": team.namespace, "labels": {"public": value}}})

    team = gateway_team
    team.application()
    team.gateway_object("main", HTTP | {"allowedRoutes": {"namespaces": {"from": "Selector", "selector": {"matchLabels": {"public": "yes"}}}}})
    door = team.door(team.gateway())
    assert team.wait_for_condition("web", "Accepted", "False") == "NotAllowedByListeners"

    label("yes")
    wait_for_status(door, 200)
    label("no")
    wait_for_status(door, 404)


def test_objects_of_other_controllers_cause_no_changes_and_no_writes(gateway_team):
    team = gateway_team
    team.application()
    node = team.gateway()
    team.wait_for_condition("web", "Accepted", "True")
    history = changes(node)

    team.gateway_object("theirs", class_name="other")
    for number in range(5):
        team.route("theirs", service=f"missing-{number}", parents=({"name": "theirs"},))
    team.settle(node)
    assert len(changes(node)) == len(history) + 1
    assert [write for write in team.writes() if "theirs" in write[2] or write[1] == "events"] == []


def test_status_is_written_for_300_routes_that_keep_changing(gateway_team):
    def without_status():
        team.route("busy", matches=[{"path": {"value": f"/busy-{next(numbers)}"}}])
        listed = team.api.call("GET", path_of("HTTPRoute", team.namespace))["items"]
        return {each["metadata"]["name"] for each in listed if not each.get("status", {}).get("parents")}

    team, numbers = gateway_team, itertools.count()
    team.application()
    for number in range(300):
        team.route(f"route-{number}")
    team.gateway()

    wait_for("all but the busy one have a status", lambda: without_status() <= {"busy"})
    team.wait_for_condition("busy", "Accepted", "True")
    wait_for_attached_routes(team, 302)


def test_losing_the_leader_fails_no_request_and_rewrites_no_status(gateway_team):
    def programmed():
        return conditions(team.read("Gateway", "main")["status"])["Programmed"][0] == "True"

    team = gateway_team
    team.application()
    doors = team.replicas(**IMPATIENT)
    for door in doors.values():
        wait_for_status(door, 200)
    team.wait_for_condition("web", "Accepted", "True")
    wait_for("the Gateway is programmed", programmed, 30)
    before = team.read("Gateway", "main")["status"], team.parents()

    leader = leader_of(list(doors))
    del doors[leader]
    with traffic(list(doors.values())) as statuses:
        leader.kill()
        team.route("new")
        for door in doors.values():
            wait_for_status(door, 200, "/new")
        wait_for_attached_routes(team, 2)
    assert statuses == {200}

    status = team.read("Gateway", "main")["status"]
    assert (status["addresses"], status["conditions"], team.parents()) == (before[0]["addresses"], before[0]["conditions"], before[1])


def test_replicas_start_serve_and_share_a_limit_without_the_api_server(gateway_team):
    team = gateway_team
    link = team.lab.enter_context(Link(team.api))
    team.apply("KongPlugin", "limit", plugin="rate-limiting", config={"year": 30, "policy": "cluster", "fault_tolerant": False})
    team.application()
    team.route("limited", plugins="limit")
    doors = team.replicas(api_port=link.port, **IMPATIENT)
    for door in doors.values():
        wait_for_status(door, 200)

    link.cut()
    restarted = list(doors)[-1].restart()
    wait_for_pods(doors[restarted], "10.96.0.80")
    wait_for("all nodes have met", lambda: all("\ntroop_cluster_members 3\n" in node.metrics() for node in doors))

    statuses = [get(door, "/limited").status for _ in range(30) for door in doors.values()]
    assert (statuses.count(200), statuses.count(429)) == (30, 60)

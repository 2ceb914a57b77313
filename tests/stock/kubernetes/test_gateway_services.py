"""The Service that each Gateway gets in Troop's namespace. The tests play the load balancer."""

import json
import socket

from api_server import Manifest, path_of
from gateways import HTTP, GatewayTeam
from harness import Gateway, wait_for
from team import CONTROLLER

MERGE = "application/merge-patch+json"
TEMPLATE = {
    "metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": "proxy"}]},
    "spec": {"type": "LoadBalancer", "selector": {"app": "kong"}},
}


def start(team: GatewayTeam, **settings: object) -> Gateway:
    return team.gateway(ingress_gateway_service=json.dumps(TEMPLATE), **settings)


def find_service(team: GatewayTeam, gateway: str) -> Manifest | None:
    services = team.api.call("GET", path_of("Service", "kong"))["items"]
    owner = f"{team.namespace}/{gateway}"
    return next((each for each in services if each["metadata"].get("annotations", {}).get("troop.internal/gateway") == owner), None)


def service_of(team: GatewayTeam, gateway: str = "main") -> Manifest:
    return wait_for(f"{gateway} has a Service", lambda: find_service(team, gateway), 30)


def patch_service(team: GatewayTeam, patch: Manifest, gateway: str = "main") -> None:
    team.api.call("PATCH", path_of("Service", "kong", service_of(team, gateway)["metadata"]["name"]), patch, MERGE)


def assign_address(team: GatewayTeam, address: str, gateway: str = "main") -> None:
    team.api.set_status("Service", "kong", service_of(team, gateway)["metadata"]["name"], {"loadBalancer": {"ingress": [{"ip": address}]}})


def apply_gateway(team: GatewayTeam, name: str = "main", **spec: object) -> None:
    team.apply("Gateway", name, spec={"gatewayClassName": "kong", "listeners": [HTTP], **spec})


def wait_until_programmed(team: GatewayTeam, status: str, gateway: str = "main", reason: str | None = None, message: str = "") -> None:
    def has_condition() -> bool:
        read = team.read("Gateway", gateway)
        wanted = {"type": "Programmed", "status": status, "observedGeneration": read["metadata"]["generation"]}
        found = [each for each in read["status"]["conditions"] if wanted.items() <= each.items()]
        return any(reason in {None, each["reason"]} and message in each["message"] for each in found)

    wait_for(f"{gateway} has Programmed={status} {reason} {message}", has_condition, 30)


def writes(team: GatewayTeam) -> list[str]:
    audited = team.api.audited("kong")
    return [verb for verb, plural, name in audited if plural == "services" and verb != "get" and f"-{team.namespace}-" in name]


def test_a_service_follows_its_gateway_and_keeps_what_others_have_added(gateway_team: GatewayTeam) -> None:
    team = gateway_team
    node = start(team)
    team.application()
    created = service_of(team)
    assert created["spec"]["selector"] == {"app": "kong"}
    assert [(port["port"], port["targetPort"]) for port in created["spec"]["ports"]] == [(80, team.door(node).port)]
    assert created["metadata"]["ownerReferences"][0]["uid"] == team.api.call("GET", path_of("Service", "kong", "proxy"))["metadata"]["uid"]

    wait_until_programmed(team, "False", reason="AddressNotAssigned")
    assign_address(team, "192.0.2.20")
    wait_until_programmed(team, "True")
    assert team.read("Gateway", "main")["status"]["addresses"] == [{"type": "IPAddress", "value": "192.0.2.20"}]

    # A cloud's load balancer breaks if a node port changes.
    patch_service(team, {"metadata": {"annotations": {"cloud.example/id": "7"}}})
    team.gateway_object("main", HTTP, {"name": "dns", "port": 80, "protocol": "UDP"})
    wait_until_programmed(team, "True")
    changed = service_of(team)
    assert [port["name"] for port in changed["spec"]["ports"]] == ["tcp-80", "udp-80"]
    assert changed["spec"]["ports"][0] == created["spec"]["ports"][0]
    assert changed["metadata"]["annotations"]["cloud.example/id"] == "7"

    patch_service(team, {"spec": {"selector": {"app": "other"}}})
    wait_for("the selector is restored", lambda: service_of(team)["spec"]["selector"] == {"app": "kong"}, 30)
    team.delete("Gateway", "main")
    wait_for("the Service is deleted", lambda: not find_service(team, "main"), 30)


def test_a_mistake_leaves_a_gateway_its_load_balancer(gateway_team: GatewayTeam) -> None:
    def apply_class(name: str, **fields: object) -> None:
        team.api.apply({"kind": "GatewayClass", "metadata": {"name": name}, "spec": {"controllerName": CONTROLLER, **fields}})
        team.lab.callback(team.api.request, "DELETE", path_of("GatewayClass", name=name))

    def correct() -> None:
        apply_class(team.namespace)
        team.apply("Gateway", "main", spec=spec)

    team = gateway_team
    node = start(team)
    second = {"name": "second", "port": 81, "protocol": "HTTP"}
    spec = {"gatewayClassName": team.namespace, "listeners": [HTTP, second]}
    correct()
    assign_address(team, "192.0.2.26")
    wait_until_programmed(team, "True")
    before = service_of(team)

    for mistake in [
        lambda: team.apply("Gateway", "main", {"konghq.com/plugins": "keys"}, spec=spec),
        lambda: apply_gateway(team, **spec, addresses=[{"type": "Hostname", "value": "shop.test"}]),
        lambda: apply_gateway(team, gatewayClassName="misspelled"),
        lambda: apply_class(team.namespace, parametersRef={"group": "", "kind": "ConfigMap", "name": "options"}),
        lambda: team.api.call("DELETE", path_of("GatewayClass", name=team.namespace)),
    ]:
        mistake()
        wait_until_programmed(team, "False", reason="Invalid")
        assert node.admin("GET", "/listeners")["data"] == []
        assert team.read("Gateway", "main")["status"]["addresses"][0]["value"] == "192.0.2.26"
        correct()
        wait_until_programmed(team, "True")

    # A single refused listener keeps its node port.
    apply_gateway(team, listeners=[HTTP, second | {"protocol": "HTPP"}])
    wait_until_programmed(team, "True")
    assert service_of(team) == before

    apply_class(f"{team.namespace}-foreign", controllerName="example.com/other")
    apply_gateway(team, gatewayClassName=f"{team.namespace}-foreign")
    wait_for("the Service is deleted", lambda: not find_service(team, "main"), 30)


def test_a_new_leader_without_the_store_keeps_the_service_as_it_is(gateway_team: GatewayTeam) -> None:
    team = gateway_team
    first = start(team, listener_ports="31000-31001")
    team.application()
    port = team.door(first).port
    assign_address(team, "192.0.2.21")
    wait_until_programmed(team, "True")

    first.kill()
    team.api.call("DELETE", path_of("Lease", "kong", "kong-kong-ingress"))
    second = start(team)
    team.settle(second)
    assert team.door(second).port == port
    assert writes(team) == ["patch"]


def test_a_port_stays_unused_while_an_old_service_leads_to_it(gateway_team: GatewayTeam) -> None:
    team = gateway_team
    node = start(team, listener_ports="30500-30500")
    apply_gateway(team, "old")
    patch_service(team, {"metadata": {"finalizers": ["cloud.example/cleanup"]}}, "old")
    team.delete("Gateway", "old")
    wait_for("the deletion has begun", lambda: "deletionTimestamp" in service_of(team, "old")["metadata"], 30)

    apply_gateway(team, "new")
    wait_until_programmed(team, "False", "new")
    assert node.admin("GET", "/listeners")["data"] == []

    patch_service(team, {"metadata": {"finalizers": None}}, "old")
    assert service_of(team, "new")["spec"]["ports"][0]["targetPort"] == 30500


def test_a_gateway_only_gets_an_address_that_is_free(gateway_team: GatewayTeam) -> None:
    team = gateway_team
    start(team)
    apply_gateway(team, addresses=[{"value": "192.0.2.22"}])
    assert service_of(team)["spec"]["loadBalancerIP"] == "192.0.2.22"
    assign_address(team, "192.0.2.23")
    wait_until_programmed(team, "False", reason="AddressNotUsable")
    assign_address(team, "192.0.2.22")
    wait_until_programmed(team, "True")

    # The second address is that of the proxy's own Service.
    for addresses in ["192.0.2.22"], ["192.0.2.10"], ["192.0.2.24", "192.0.2.25"]:
        apply_gateway(team, "another", addresses=[{"value": address} for address in addresses])
        wait_until_programmed(team, "False", "another", "AddressNotUsable")
        assert not find_service(team, "another")


def test_labels_and_annotations_need_the_operators_consent(gateway_team: GatewayTeam) -> None:
    team = gateway_team
    start(team, ingress_gateway_metadata="cost-center, cloud.example/*")
    allowed = {"labels": {"cost-center": "7"}, "annotations": {"cloud.example/internal": "true"}}
    apply_gateway(team, infrastructure=allowed)
    metadata = service_of(team)["metadata"]
    assert (metadata["labels"]["cost-center"], metadata["annotations"]["cloud.example/internal"]) == ("7", "true")

    for name in "main", "new":
        apply_gateway(team, name, infrastructure={"annotations": {"metallb.io/loadBalancerIPs": "192.0.2.10"}})
        wait_until_programmed(team, "False", name, message="'metallb.io/loadBalancerIPs' is not allowed")
    wait_for("the label is removed", lambda: "cost-center" not in service_of(team)["metadata"]["labels"], 30)
    assert "metallb.io/loadBalancerIPs" not in service_of(team)["metadata"]["annotations"]
    assert not find_service(team, "new")


def test_a_gateway_is_not_programmed_while_its_port_is_in_use(gateway_team: GatewayTeam) -> None:
    team = gateway_team
    with socket.create_server(("127.0.0.1", 30501)):
        team.gateway(listener_ports="30501-30501")
        apply_gateway(team)
        wait_until_programmed(team, "False", message="cannot open port 30501")
    wait_until_programmed(team, "True")

"""Requests go to the pods that EndpointSlices list, and never to Troop's own ports."""

import pytest
from api_server import path_of
from harness import free_port, wait_for
from team import POD_PORT, Team, changes, get, traffic, wait_for_pods, wait_for_status


def test_requests_follow_the_pods_without_a_change_of_the_configuration(team):
    team.application()
    gateway = team.gateway()
    before = changes(gateway)

    with traffic([gateway]) as statuses:
        team.endpoints("10.1.0.2", "10.1.0.3", name="web-more")
        wait_for_pods(gateway, "10.1.0.1", "10.1.0.2", "10.1.0.3")

        starting = {"addresses": ["10.1.0.4"], "conditions": {"ready": False}}
        terminating = {"addresses": ["10.1.0.1"], "conditions": {"ready": True, "serving": True, "terminating": True}}
        team.endpoints(starting, terminating, "10.1.0.5")
        wait_for_pods(gateway, "10.1.0.2", "10.1.0.3", "10.1.0.5")

        team.delete("EndpointSlice", "web-more")
        wait_for_pods(gateway, "10.1.0.5")
    assert statuses == {200}
    assert changes(gateway) == before


def test_a_follower_gets_the_pods_from_its_member_and_uses_the_cluster_ip_without_one(team):
    team.application()
    listen, secret = f"127.0.0.1:{free_port()}", {"cluster_read_only_secret": "0123456789abcdef" * 4}
    member = team.gateway(cluster_listen=listen, **secret)
    dns = {name: value for name, value in team.settings().items() if name.startswith("dns_")}
    follower = team.lab.gateway(cluster_follow=listen, **secret, **dns)
    wait_for_pods(follower, "10.1.0.1")

    team.endpoints("10.1.0.2", "10.1.0.3")
    wait_for_pods(follower, "10.1.0.2", "10.1.0.3")

    member.kill()
    wait_for_pods(follower, "10.96.0.80")


def test_the_last_pod_of_a_service_is_forgotten_too(team):
    team.application()
    gateway = team.gateway()

    team.endpoints()
    wait_for_status(gateway, 503)
    team.endpoints("10.1.0.2")
    wait_for_pods(gateway, "10.1.0.2")


def test_a_terminating_pod_serves_while_no_other_is_ready(team: Team) -> None:
    team.application()
    gateway = team.gateway()
    starting = {"addresses": ["10.1.0.3"], "conditions": {"ready": False}}
    conditions = {"ready": False, "serving": True, "terminating": True}

    team.endpoints(starting, {"addresses": ["10.1.0.2"], "conditions": conditions})
    wait_for_pods(gateway, "10.1.0.2")
    team.endpoints(starting, {"addresses": ["10.1.0.2"], "conditions": conditions | {"serving": False}})
    wait_for_status(gateway, 503)


@pytest.mark.parametrize("pod", ["10.0.0.1", "10.2.0.1"], ids=["this pod", "another pod"])
@pytest.mark.parametrize("annotations", [{}, {"ingress.kubernetes.io/service-upstream": "true"}], ids=["endpoints", "cluster IP"])
def test_an_endpoint_slice_cannot_publish_the_admin_api(team, pod, annotations):
    own = {"namespace": "kong", "name": "proxy", "labels": {"kubernetes.io/service-name": "proxy"}}
    team.api.apply({"kind": "EndpointSlice", "metadata": own, "addressType": "IPv4", "endpoints": [{"addresses": ["10.2.0.1"]}]})
    team.lab.callback(team.api.request, "DELETE", path_of("EndpointSlice", "kong", "proxy"))
    team.application()
    team.service(annotations=annotations)
    port = free_port()
    gateway = team.gateway(admin_listen=f"0.0.0.0:{port}", enforce_rbac="off")
    assert get(gateway).status == 200

    with traffic([gateway]) as statuses:
        team.endpoints(pod, port=port)
        messages = wait_for("an Event", lambda: [event["message"] for event in team.events("web") if "own ports" in event["message"]], 30)
    assert "ingress_trusted_namespaces" in messages[0]
    # The Admin API would have responded to this path with 404.
    assert statuses <= {200, 503}
    assert get(gateway).status == 503


def test_a_trusted_namespace_can_publish_the_admin_api(team):
    port = free_port()
    team.service()
    team.endpoints("10.0.0.1", port=port)
    team.ingress("status")
    gateway = team.gateway(admin_listen=f"0.0.0.0:{port}", enforce_rbac="off", ingress_trusted_namespaces=team.namespace)
    wait_for_status(gateway, 200, "/status")
    assert "server" in get(gateway, "/status").json()


def test_external_names_and_plugins_cannot_reach_the_admin_api(team):
    gateway = team.gateway()
    team.application()
    team.apply("Service", "alias", spec={"type": "ExternalName", "externalName": "localhost", "ports": [{"port": gateway.admin_port}]})
    backend = {"service": {"name": "alias", "port": {"number": gateway.admin_port}}}
    team.ingress("status", rules=[{"http": {"paths": [{"path": "/status", "pathType": "Prefix", "backend": backend}]}}])
    team.apply("KongPlugin", "log", plugin="http-log", config={"http_endpoint": f"http://127.0.0.1:{gateway.admin_port}/consumers"})
    team.ingress("logged", plugins="log")

    assert team.wait_for_event("log")["reason"] == "NotAllowed"
    assert [get(gateway, path).status for path in ["/status", "/logged", "/web"]] == [503, 503, 200]


def test_nothing_reaches_the_admin_api_through_the_address_of_a_service(team):
    """No kube-proxy forwards the cluster IP here, so the test backend responds unless Troop refuses to connect."""

    def has_refused_the_plugin():
        get(gateway)
        return any("http-log" in line and f"{address}:80 leads to one of the gateway's own ports" in line for line in gateway.log().splitlines())

    team.service("detour")
    address, port = team.read("Service", "detour")["spec"]["clusterIP"], free_port()
    team.apply("Service", "web", spec={"type": "ExternalName", "externalName": address, "ports": [{"port": 80}]})
    team.apply("KongPlugin", "log", plugin="http-log", config={"http_endpoint": f"http://{address}/", "queue": {"max_retry_time": 0}})
    team.ingress(plugins="log")
    gateway = team.gateway(admin_listen=f"0.0.0.0:{port}", enforce_rbac="off")
    assert get(gateway).body == address.encode()

    team.endpoints("10.0.0.1", service="detour", port=port)
    wait_for_status(gateway, 502)
    wait_for("the plugin's connection is refused", has_refused_the_plugin, 30)

    team.delete("EndpointSlice", "detour")
    wait_for_status(gateway, 200)


def test_an_srv_record_cannot_lead_to_the_admin_api(team):
    dns, admin = free_port(), free_port()
    records = [f"--srv-host={name}.test,node.test,{port}" for name, port in [("good", POD_PORT), ("bad", admin)]]
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
    team.lab.start("dnsmasq", *options, f"--port={dns}", "--host-record=node.test,127.0.0.1", *records, port=dns)

    for name, path in [("good", "web"), ("bad", "status")]:
        team.apply("Service", name, spec={"type": "ExternalName", "externalName": f"{name}.test", "ports": [{"port": 80}]})
        team.ingress(path, service=name)
    gateway = team.gateway(admin_listen=f"127.0.0.1:{admin}", dns_resolver=f"127.0.0.1:{dns}")
    wait_for_status(gateway, 200)
    assert get(gateway, "/status").status == 503

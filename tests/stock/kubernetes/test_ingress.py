"""Objects become routes, with their plugins and Secrets, or are refused one by one."""

import itertools
import socket
import ssl
import uuid

from api_server import path_of
from harness import free_port, request, wait_for
from team import PROXY_ADDRESS, certificate_and_key, changes, get, metric, traffic, wait_for_pods, wait_for_status


def test_an_ingress_is_served_shows_its_address_and_goes_away(team):
    gateway = team.gateway()
    team.application()
    wait_for_pods(gateway, "10.1.0.1")
    team.wait_for_address()

    team.set_proxy_address({"hostname": "lb.example.com"})
    wait_for("the new address", lambda: team.addresses() == [{"hostname": "lb.example.com"}])

    team.delete("Ingress", "web")
    wait_for_status(gateway, 404)
    assert [gateway.admin("GET", f"/{entity}")["data"] for entity in ["routes", "services", "upstreams"]] == [[], [], []]


def test_a_new_gateway_is_only_ready_with_its_routes(team):
    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.consumer("anna", "first")
    team.application(plugins="keys")

    gateway = team.gateway()
    assert [get(gateway).status, get(gateway, apikey="first").status] == [401, 200]
    assert len(changes(gateway)) == 1


def test_no_request_fails_while_routes_are_added_and_changed(team):
    team.application()
    gateway = team.gateway()

    with traffic([gateway]) as statuses:
        for number in range(10):
            team.apply("KongPlugin", "mark", plugin="response-transformer", config={"add": {"headers": [f"x-round:{number}"]}})
            team.ingress(f"other-{number}")
            team.settle(gateway, f"other-{number}")
            team.ingress(plugins="mark")
            wait_for("the changed route", lambda number=number: get(gateway).headers["x-round"] == str(number))
    assert statuses == {200}


def test_a_route_is_never_served_without_its_plugin(team):
    gateway = team.gateway()

    with traffic([gateway]) as statuses:
        team.application(plugins="keys")
        wait_for_status(gateway, 503)
        event = team.wait_for_event("web")
        assert "konghq.com/plugins" in event["message"]
        assert event["involvedObject"]["uid"] == team.read("Ingress", "web")["metadata"]["uid"]
        assert metric(gateway, "problems") == 1

        for broken in [{"plugin": "key-auht"}, {"plugin": "key-auth", "config": {"key_names": 5}}]:
            team.apply("KongPlugin", "keys", plugin="key-auth")
            wait_for_status(gateway, 401)
            team.delete("KongPlugin", "keys")
            wait_for_status(gateway, 503)
            team.apply("KongPlugin", "keys", **broken)
            team.settle(gateway, f"marker-{len(broken)}")
            assert get(gateway).status == 503
            team.delete("KongPlugin", "keys")
    assert statuses <= {404, 401, 503}


def test_a_bad_plugin_leaves_a_new_gateway_with_all_other_routes_and_addresses(team):
    team.apply("KongPlugin", "typo", plugin="key-auht")
    team.application()
    team.ingress("bad", plugins="typo")

    gateway = team.gateway()
    assert [get(gateway).status, get(gateway, "/bad").status] == [200, 503]
    team.endpoints("10.1.0.2")
    wait_for_pods(gateway, "10.1.0.2")

    team.ingress("bad")
    wait_for_pods(gateway, "10.1.0.2", path="/bad")


def test_a_changed_key_takes_effect(team):
    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.consumer("anna", "first")
    team.application(plugins="keys")
    gateway = team.gateway()

    team.key("anna-key", "second")
    wait_for_status(gateway, 200, apikey="second")
    assert get(gateway, apikey="first").status == 401

    team.delete("Secret", "anna-key")
    wait_for_status(gateway, 401, apikey="second")
    team.key("anna-key", "third")
    wait_for_status(gateway, 200, apikey="third")


def test_a_renewed_certificate_takes_effect(team):
    def issue():
        certificate, key = certificate_and_key()
        team.apply("Secret", "tls", type="kubernetes.io/tls", stringData={"tls.crt": certificate, "tls.key": key})
        return ssl.PEM_cert_to_DER_cert(certificate)

    def presented():
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="shop.test") as connection:
            return connection.getpeercert(binary_form=True)

    port, first = free_port(), issue()
    team.service()
    team.ingress(host="shop.test", tls=[{"hosts": ["shop.test"], "secretName": "tls"}])
    team.gateway(more_listen=f", 127.0.0.1:{port} ssl")
    assert presented() == first

    renewed = issue()
    wait_for("the renewed certificate", lambda: presented() == renewed)


def test_a_labelled_ca_certificate_is_read_although_no_object_names_it(team):
    def authorities():
        return [authority["id"] for authority in gateway.admin("GET", "/ca_certificates")["data"]]

    team.application()
    gateway, identifier = team.gateway(), str(uuid.uuid4())
    data = {"id": identifier, "cert": certificate_and_key()[0]}
    team.apply("Secret", "ca", {"kubernetes.io/ingress.class": "kong"}, {"konghq.com/ca-cert": "true"}, stringData=data)
    wait_for("the authority", authorities)
    team.settle(gateway)
    assert authorities() == [identifier]

    team.delete("Secret", "ca")
    wait_for("the authority is deleted", lambda: not authorities())


def test_only_named_secrets_are_read(team):
    team.key("unnamed", "private")
    team.consumer("anna", "first")
    team.application()
    gateway = team.gateway()

    team.key("unnamed", "changed")
    team.settle(gateway)
    assert [name for verb, plural, name in team.api.audited(team.namespace) if (verb, plural) == ("get", "secrets")] == ["anna-key"]


def test_a_name_taken_through_the_admin_api_refuses_one_consumer(team):
    def programmed(name):
        return [condition["status"] for condition in team.read("KongConsumer", name).get("status", {}).get("conditions", [])]

    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.application(plugins="keys")
    gateway = team.gateway()
    gateway.admin("POST", "/consumers", {"username": "anna"})

    team.consumer("anna", "first")
    team.consumer("ben", "second")
    wait_for_status(gateway, 200, apikey="second")
    assert team.wait_for_event("anna")["reason"] == "Conflict"
    assert get(gateway, apikey="first").status == 401
    wait_for("both conditions", lambda: [programmed("anna"), programmed("ben")] == [["False"], ["True"]])

    gateway.admin("DELETE", "/consumers/anna")
    wait_for_status(gateway, 200, apikey="first")
    wait_for("the new condition", lambda: programmed("anna") == ["True"])


def test_the_admin_api_refuses_to_change_what_an_object_owns(team):
    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.application(plugins="keys")
    gateway = team.gateway()
    route, plugin = (gateway.admin("GET", f"/{entity}")["data"][0] for entity in ["routes", "plugins"])
    path = f"/routes/{route['id']}"

    for call in [
        ("PATCH", path, {"strip_path": not route["strip_path"]}),
        ("PATCH", path, {"tags": []}),
        ("PATCH", f"{path}?dry_run=true", {"tags": []}),
        ("DELETE", path),
        ("DELETE", f"/plugins/{plugin['id']}"),
        ("POST", "/batch", {"requests": [{"method": "DELETE", "path": path}]}),
    ]:
        response = request(gateway.admin_port, *call)
        assert response.status == 403, call
        assert f" {team.namespace}/" in response.body.decode(), call
    assert request(gateway.admin_port, "POST", "/consumers", {"username": "anna", "tags": route["tags"]}).status == 403

    empty = gateway.folder / "empty.yml"
    empty.write_text('_format_version: "3.0"\nconsumers: [{username: anna}]\n')
    synced = gateway.run("config", "sync", empty)
    assert synced.returncode != 0
    assert f" {team.namespace}/" in synced.stderr + synced.stdout
    assert get(gateway).status == 401


def test_explain_names_the_ingress(team):
    team.application()
    gateway = team.gateway()
    assert f" of Ingress {team.namespace}/web. " in gateway.run("explain", f"{gateway.url}/web").stdout


def test_the_history_and_alerts_name_the_ingress(team):
    def alerts():
        get(gateway)
        return [alert["entity"] for alert in gateway.admin("GET", "/alerts")["data"] if alert["entity"]["kind"] == "routes"]

    owner = f"Ingress {team.namespace}/web"
    team.service()
    team.endpoints("10.1.0.1", port=free_port())
    team.ingress()
    gateway = team.gateway()

    [change] = changes(gateway)
    assert [row["owner"] for row in gateway.admin("GET", f"/changes/{change}")["rows"] if row["entity"] == "routes"] == [owner]
    assert f" created ({owner})" in gateway.run("changes", "show", change).stdout
    assert wait_for("an alert about the route", alerts)[0]["owner"] == owner


def test_entities_of_the_admin_api_live_beside_those_of_objects(team):
    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.application()
    team.service(annotations={"konghq.com/plugins": "keys"})
    gateway = team.gateway()
    route = gateway.admin("GET", "/routes")["data"][0]
    attached = gateway.admin("POST", f"/routes/{route['id']}/plugins", {"name": "correlation-id"})
    gateway.admin("POST", "/routes", {"name": "manual", "paths": ["/manual"], "service": route["service"]})

    # The service stays for the other route, with its plugin, and doesn't hold up other changes.
    team.delete("Ingress", "web")
    wait_for_status(gateway, 404)
    assert request(gateway.admin_port, "GET", f"/plugins/{attached['id']}").status == 404
    team.service("other")
    team.ingress("other", service="other")
    team.wait_for_address("other")
    assert get(gateway, "/manual").status == 401

    gateway.admin("DELETE", "/routes/manual")
    wait_for("the service is deleted", lambda: request(gateway.admin_port, "GET", f"/services/{route['service']['id']}").status == 404)


def test_objects_of_other_controllers_are_left_alone(team):
    theirs = {"loadBalancer": {"ingress": [{"ip": "192.0.2.99"}]}}
    team.application()
    gateway = team.gateway()
    team.wait_for_address()

    team.ingress("theirs", service="missing", ingressClassName="nginx")
    team.api.set_status("Ingress", team.namespace, "theirs", theirs)
    team.settle(gateway)
    assert get(gateway, "/theirs").status == 404

    # An Ingress that moves to another class loses Troop's address once.
    team.ingress(ingressClassName="nginx")
    wait_for("the address is removed", lambda: team.addresses() == [])
    team.api.set_status("Ingress", team.namespace, "web", theirs)
    team.settle(gateway, "last")
    assert sorted(name for _, _, name in team.writes()) == ["last", "marker", "web", "web"]


def test_a_controller_that_claims_the_same_ingress_causes_no_loop(team):
    team.application()
    gateway = team.gateway()
    team.wait_for_address()

    for number in range(3):
        team.api.set_status("Ingress", team.namespace, "web", {"loadBalancer": {"ingress": [{"ip": "192.0.2.99"}]}})
        team.settle(gateway, f"marker-{number}")
    assert team.writes().count(("patch", "ingresses", "web")) == 1


def test_the_class_of_another_controller_is_not_served(team):
    def give_class_to(controller):
        team.api.request("DELETE", path_of("IngressClass", name=team.namespace))
        team.api.apply({"kind": "IngressClass", "metadata": {"name": team.namespace}, "spec": {"controller": controller}})

    give_class_to("example.com/other")
    team.application()
    team.ingress(ingressClassName=team.namespace)
    gateway = team.gateway(ingress_class=team.namespace, ingress_watch_namespaces="")
    assert get(gateway).status == 404
    assert team.writes() == []

    give_class_to("troop.internal/kong/kong-kong")
    wait_for_pods(gateway, "10.1.0.1")


def test_status_is_written_for_300_ingresses_that_keep_changing(team):
    def without_address():
        team.ingress("busy", host=f"host-{next(numbers)}.test")
        listed = team.api.call("GET", path_of("Ingress", team.namespace))["items"]
        return [each for each in listed if each["status"]["loadBalancer"].get("ingress") != [{"ip": PROXY_ADDRESS}]]

    numbers = itertools.count()
    team.application()
    for number in range(300):
        team.ingress(f"route-{number}")
    gateway = team.gateway()

    assert get(gateway, "/route-299").status == 200
    wait_for("all but the busy one have their address", lambda: all(each["metadata"]["name"] == "busy" for each in without_address()))
    team.wait_for_address("busy")

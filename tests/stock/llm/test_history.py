"""GET /model-usage."""

from urllib.parse import parse_qs

import pytest
from clients import HELLO, NewProvider, NewRoute, Route, new_consumer
from harness import Gateway, Lab, request, wait_for
from mock_server import MockServer, Received, Reply


def test_the_calls_of_all_nodes_add_up(lab: Lab, new_provider: NewProvider) -> None:
    nodes, provider = lab.cluster(2), new_provider("openai")
    targets = [provider.target(name="small", input_cost=1, output_cost=4), provider.target(name="large", input_cost=10, output_cost=40)]
    route = Route(nodes[0], {"key-auth": {}, "ai-proxy-advanced": {"targets": targets}})
    anna, ben = new_consumer(nodes[0]), new_consumer(nodes[0])
    wait_for("the other node has the keys", lambda: nodes[1].request("GET", f"/{route.name}/v1/models", headers=ben).status == 200)

    for node, consumer, model in [(nodes[0], anna, "small"), (nodes[1], anna, "large"), (nodes[1], ben, "small")]:
        body, headers = {"model": model, "messages": HELLO}, consumer | {"Content-Type": "application/json"}
        assert node.request("POST", f"/{route.name}", body, headers).status == 200

    for node in nodes:
        found = node.admin("GET", f"/model-usage?service={route.name}")
        assert found["total"] == pytest.approx(
            {"calls": 3, "estimated_calls": 0, "prompt_tokens": 90, "completion_tokens": 36, "cost": 936e-6}
        )
        assert [(each["model"]["name"], each["usage"]["calls"]) for each in found["models"]] == [("large", 1), ("small", 2)]
        assert [(each["consumer"]["name"], each["usage"]["calls"]) for each in found["consumers"]] == [
            (anna["apikey"], 2),
            (ben["apikey"], 1),
        ]
    assert nodes[0].admin("GET", f"/model-usage?consumer={ben['apikey']}")["total"]["calls"] == 1
    assert request(nodes[0].admin_port, "GET", "/model-usage?consumer=nobody").status == 404


def test_failures_count_nothing_and_estimates_are_marked(gateway: Gateway, new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    route = new_route({"ai-proxy": provider.target() | {"logging": {}}})
    route.ask()
    # Without statistics or a budget, a stream isn't asked for its usage.
    assert "".join(route.stream()) == "Hello, world"
    provider.status = 500
    assert route.post({"messages": HELLO}).status == 500

    [entry] = gateway.admin("GET", f"/model-usage?service={route.name}")["consumers"]
    assert (entry["consumer"], entry["usage"]["calls"], entry["usage"]["estimated_calls"]) == (None, 2, 1)


def test_users_without_a_consumer_are_told_apart(gateway: Gateway, new_route: NewRoute, new_provider: NewProvider, lab: Lab) -> None:
    def introspect(request: Received) -> Reply:
        """The token is the user's name. Other requests get the discovery document."""
        token = parse_qs(request.body.decode()).get("token")
        return Reply({"active": True, "sub": token[0], "aud": "troop"} if token else {"issuer": issuer.url})

    issuer = MockServer(lab, introspect)
    login = {"issuer": issuer.url, "introspection_endpoint": issuer.url, "auth_methods": ["introspection"]}
    login |= {"client_id": ["troop"], "client_secret": ["secret"]}
    route = new_route({"ai-proxy": new_provider("openai").target(), "openid-connect": login})
    for user in ["anna", "ben", "anna"]:
        assert route.post({"messages": HELLO}, Authorization=f"Bearer {user}").status == 200

    found = gateway.admin("GET", f"/model-usage?service={route.name}")
    assert [(each["consumer"], each["credential"], each["usage"]["calls"]) for each in found["callers"]] == [(None, "anna", 2), (None, "ben", 1)]
    assert [(each["consumer"], each["usage"]["calls"]) for each in found["consumers"]] == [(None, 3)]

"""Conversations of the Responses API, with two accounts behind ai-proxy-advanced."""

import json

import openai
import pytest
from clients import Clients, NewProvider, NewRoute, Route, new_consumer
from harness import Lab
from mock_server import MockServer, Reply
from openai.types.responses import Response
from providers import Provider

CRITERIA = ["error", "http_404", "http_429", "non_idempotent"]


@pytest.fixture
def accounts(new_provider: NewProvider) -> list[Provider]:
    return [new_provider("openai"), new_provider("openai")]


def balanced(accounts: list[Provider]) -> dict:
    targets = [account.target("responses") for account in accounts]
    return {"ai-proxy-advanced": {"targets": targets, "balancer": {"failover_criteria": CRITERIA, "max_fails": 1}}}


def respond(client: Clients, streams: bool = False, **options: object) -> Response:
    options = {"model": "m", "input": "Hello"} | options
    if not streams:
        return client.openai.responses.create(**options)

    events = list(client.openai.responses.create(stream=True, **options))
    whole = events[-1].response
    assert events[0].response.id == whole.id
    assert all(event.item_id == whole.output[event.output_index].id for event in events if hasattr(event, "item_id"))
    assert [event.item for event in events if event.type == "response.output_item.done"] == whole.output
    return whole


def follow_up(way: str, previous: Response) -> dict:
    reasoning = previous.output[0]
    return {
        "previous_response_id": {"previous_response_id": previous.id},
        "item_reference": {"input": [{"type": "item_reference", "id": item.id} for item in previous.output]},
        "encrypted_content": {"input": [reasoning.to_dict()], "store": False},
    }[way]


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("way", ["previous_response_id", "item_reference", "encrypted_content"])
def test_each_conversation_stays_with_its_account(new_route: NewRoute, accounts: list[Provider], way: str, streams: bool) -> None:
    route = new_route(balanced(accounts))
    for response in [respond(route, streams) for _ in range(2)]:
        for _ in range(3):
            response = respond(route, streams, **follow_up(way, response))
    assert [(len(account.requests), account.rejections) for account in accounts] == [(4, [])] * 2


def test_any_node_continues_a_conversation(lab: Lab, accounts: list[Provider]) -> None:
    nodes = lab.cluster()
    route = Route(nodes[0], balanced(accounts))
    nodes[0].admin("POST", "/cluster/barrier", {})
    for response in [respond(route) for _ in range(2)]:
        for node in nodes:
            earlier, response = response, respond(Clients(f"{node.url}/{route.name}"), previous_response_id=response.id)
            assert response.previous_response_id == earlier.id
    assert [len(account.requests) for account in accounts] == [4, 4]


def test_a_consumer_cannot_use_the_conversation_of_another(new_route: NewRoute, accounts: list[Provider]) -> None:
    route = new_route(balanced(accounts) | {"key-auth": {}})
    anna, bob = new_consumer(route.gateway), new_consumer(route.gateway)
    first = respond(route, extra_headers=anna)
    assert not any(issued.split("_")[-1] in first.id for issued in accounts[0].answer.issued if issued.startswith("resp_"))

    for way in ["previous_response_id", "item_reference", "encrypted_content"]:
        with pytest.raises(openai.NotFoundError, match="for this client"):
            respond(route, extra_headers=bob, **follow_up(way, first))
    assert sum(len(account.requests) for account in accounts) == 1

    # Behind a response of his own, the item reaches the provider, but still sealed.
    with pytest.raises(openai.UnprocessableEntityError, match="not found"):
        own = [respond(route, extra_headers=bob) for _ in range(2)][-1]
        respond(route, extra_headers=bob, previous_response_id=own.id, **follow_up("item_reference", first))
    assert respond(route, extra_headers=anna, previous_response_id=first.id).output_text == "Hello, world"


@pytest.mark.parametrize("plugin", ["ai-proxy", "ai-proxy-advanced"])
def test_a_single_account_is_sealed_for_consumers(new_route: NewRoute, accounts: list[Provider], plugin: str) -> None:
    plugins = {plugin: accounts[0].target("responses")} if plugin == "ai-proxy" else balanced(accounts[:1])
    route = new_route(plugins | {"key-auth": {}})
    anna, bob = new_consumer(route.gateway), new_consumer(route.gateway)
    first = respond(route, streams=True, extra_headers=anna)

    for way in ["previous_response_id", "item_reference", "encrypted_content"]:
        with pytest.raises(openai.NotFoundError, match="for this client"):
            respond(route, extra_headers=bob, **follow_up(way, first))
        assert respond(route, extra_headers=anna, **follow_up(way, first)).output_text == "Hello, world"


def test_a_conversation_waits_for_its_account(new_route: NewRoute, accounts: list[Provider]) -> None:
    route = new_route(balanced(accounts))
    first = respond(route)
    accounts[0].status, accounts[0].response_headers = 429, {"Retry-After": "200"}
    for message in ["too busy", "rate limits"]:
        with pytest.raises(openai.RateLimitError, match=message):
            respond(route, previous_response_id=first.id)
    assert not accounts[1].requests

    # A history that has all its content can go anywhere.
    assert respond(route, input=[first.output[1].to_dict()]).output_text == "Hello, world"


def test_conversations_outlast_a_second_account_and_a_new_key(new_route: NewRoute, accounts: list[Provider]) -> None:
    route = new_route(balanced(accounts[:1]))
    [plugin] = [each for each in route.gateway.admin("GET", f"/services/{route.name}/plugins")["data"] if each["name"] != "file-log"]
    response = respond(route)
    assert response.id in accounts[0].answer.issued

    config = balanced(accounts)["ai-proxy-advanced"]
    for key in ["Bearer old", "Bearer new"]:
        config["targets"][0]["auth"]["header_value"] = key
        route.gateway.admin("PATCH", f"/plugins/{plugin['id']}", {"config": config})
        for _ in range(2):
            response = respond(route, previous_response_id=response.id)
    assert not accounts[1].requests


def test_hashing_keeps_conversations_without_seals(new_route: NewRoute, accounts: list[Provider]) -> None:
    plugins = balanced(accounts)
    plugins["ai-proxy-advanced"]["balancer"] = {"algorithm": "consistent-hashing", "hash_on_header": "Session"}
    route = new_route(plugins)
    session = 0
    while not all(account.requests for account in accounts):
        session += 1
        first = respond(route, extra_headers={"Session": str(session)})
        assert any(first.id in account.answer.issued for account in accounts)
        respond(route, extra_headers={"Session": str(session)}, previous_response_id=first.id)

    # A conversation that has started without the header stays with its account, whatever the header says later.
    for response in [respond(route) for _ in range(2)]:
        for _ in range(2):
            response = respond(route, extra_headers={"Session": "1"}, previous_response_id=response.id)


def test_a_preserving_route_opens_the_ids_of_its_client(new_route: NewRoute, accounts: list[Provider], lab: Lab) -> None:
    route, server = (new_route(balanced(accounts) | {"key-auth": {}}), MockServer(lab, lambda _: Reply({})))
    target = {"route_type": "preserve", "model": {"provider": "openai", "options": {"upstream_url": server.url}}}
    preserved = new_route({"ai-proxy": target, "key-auth": {}})
    anna, bob = new_consumer(route.gateway), new_consumer(route.gateway)
    sealed = respond(route, extra_headers=anna).id
    [issued] = [each for account in accounts for each in account.answer.issued if each.startswith("resp_")]

    for consumer, expected in [(anna, issued), (bob, sealed)]:
        for method, end in [("GET", ""), ("GET", "?stream=false"), ("GET", "/input_items"), ("POST", "/cancel")]:
            route.gateway.request(method, f"/{preserved.name}/v1/responses/{sealed}{end}", None, consumer)
            assert server.received[-1].path == f"/v1/responses/{expected}{end}"


def test_large_events_are_sealed_too(new_route: NewRoute, accounts: list[Provider]) -> None:
    for account in accounts:
        account.answer.pieces = ["Hello", "A" * 4_300_000]
    route = new_route(balanced(accounts))
    body = route.post({"input": "Hello", "stream": True}).body
    whole = json.loads(body.rsplit(b"data: ", 1)[1])["response"]
    assert whole["id"].startswith("resp_troop-") and len(whole["output"][1]["content"][0]["text"]) == 4_300_005
    assert not any(f'"{issued}"'.encode() in body for account in accounts for issued in account.answer.issued)

"""Operators can allow what a budget can't count, and fields that name other models than the configured one."""

import json
import threading
from collections.abc import Iterator

import anthropic
import openai
import pytest
from clients import HELLO, NewRoute, Route, budgeted, new_consumer, used
from harness import Lab
from mock_server import MockServer, Reply
from websockets.exceptions import InvalidStatus
from websockets.sync.server import ServerConnection, serve

KINDS = ["batches", "background", "websockets"]
BUDGET = 1000
Headers = dict[str, str]


@pytest.fixture
def queue(lab: Lab) -> MockServer:
    """A provider that accepts work for later."""
    return MockServer(lab, lambda _: Reply({"id": "job", "status": "queued", "usage": None}))


@pytest.fixture
def realtime_url() -> Iterator[str]:
    """A provider that confirms each event of a WebSocket."""

    def confirm(connection: ServerConnection) -> None:
        for message in connection:
            connection.send(json.dumps({"type": json.loads(message)["type"] + "ed", "event_id": "1"}))

    with serve(confirm, "127.0.0.1", 0) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.socket.getsockname()[1]}"


def allowing(new_route: NewRoute, url: str, kinds: list[str], route_type: str = "preserve") -> Route:
    model = {"provider": "openai", "options": {"upstream_url": url}}
    target = {"route_type": route_type, "model": model, "auth": {"header_name": "Authorization", "header_value": "Bearer key"}}
    return new_route(budgeted(target, BUDGET, allow_uncounted=kinds), strict=False)


def status_of(kind: str, route: Route, consumer: Headers) -> int:
    """Sends a request of this kind with OpenAI's SDK."""
    try:
        if kind == "batches":
            batch = route.openai.batches.create(input_file_id="f", endpoint="/v1/responses", completion_window="24h", extra_headers=consumer)
            assert batch.id == "job"
        elif kind == "background":
            response = route.openai.responses.create(model="m", input="Hello", background=True, max_output_tokens=500, extra_headers=consumer)
            # Only `preserve` passes the provider's ID on. The other route seals it for the consumer.
            assert response.id == "job" or response.id.startswith("troop-")
        else:
            client = route.openai.with_options(websocket_base_url=route.url.replace("http", "ws", 1) + "/v1")
            with client.realtime.connect(model="m", extra_headers=consumer, websocket_connection_options={"proxy": None}) as connection:
                connection.input_audio_buffer.clear()
                assert connection.recv().type == "input_audio_buffer.cleared"
    except (openai.APIStatusError, InvalidStatus) as error:
        return error.response.status_code
    return 200


@pytest.mark.parametrize("kind", KINDS)
def test_each_kind_needs_its_own_permission(new_route: NewRoute, queue: MockServer, realtime_url: str, kind: str) -> None:
    url, rejection = (realtime_url, 426) if kind == "websockets" else (queue.url, 400)
    allowed, forbidden = allowing(new_route, url, [kind]), allowing(new_route, url, [other for other in KINDS if other != kind])
    consumer = new_consumer(allowed.gateway)

    assert (status_of(kind, forbidden, consumer), status_of(kind, allowed, consumer)) == (rejection, 200)


@pytest.mark.parametrize("kind", KINDS)
def test_a_budget_that_is_used_up_rejects_what_it_allows(new_route: NewRoute, lab: Lab, kind: str) -> None:
    provider = MockServer(lab, lambda _: Reply({"usage": {"prompt_tokens": BUDGET, "completion_tokens": 0}}))
    route = allowing(new_route, provider.url, KINDS)
    consumer = new_consumer(route.gateway)
    assert route.post({"messages": HELLO}, **consumer).status == 200

    assert (status_of(kind, route, consumer), len(provider.received)) == (429, 1)


@pytest.mark.parametrize("route_type", ["preserve", "llm/v1/responses"])
def test_a_background_response_costs_its_reservation(new_route: NewRoute, queue: MockServer, route_type: str) -> None:
    route = allowing(new_route, queue.url, ["background"], route_type)
    consumer = new_consumer(route.gateway)

    assert [status_of("background", route, consumer) for _ in range(2)] == [200, 429]
    assert 500 < used(route, consumer) < 550


def test_a_budget_that_can_be_avoided_is_shown_as_partial(new_route: NewRoute, queue: MockServer) -> None:
    for kinds in ([], ["batches"]):
        route = allowing(new_route, queue.url, kinds)
        request = {"method": "POST", "url": f"{route.url}/v1/batches", "headers": new_consumer(route.gateway)}
        [limit] = route.gateway.admin("POST", "/explain", request)["rate_limits"]
        assert limit.get("partial", False) == bool(kinds)


@pytest.mark.parametrize("plugin", ["ai-proxy", "ai-proxy-advanced"])
def test_fallbacks_can_be_allowed_beside_a_fixed_model(new_route: NewRoute, lab: Lab, plugin: str) -> None:
    provider = MockServer(lab, lambda _: Reply({"model": "big", "content": [], "usage": {"input_tokens": 30, "output_tokens": 12}}))
    model = {"provider": "anthropic", "name": "m", "options": {"upstream_url": provider.url, "anthropic_version": "2023-06-01", "max_tokens": 50}}
    target = {"route_type": "llm/v1/chat", "model": model, "auth": {"header_name": "x-api-key", "header_value": "key"}}
    plugins = budgeted(target, BUDGET)
    del plugins["ai-proxy"]
    plugins[plugin] = (target if plugin == "ai-proxy" else {"targets": [target]}) | {"allow_other_models": True}
    route = new_route(plugins, strict=False)
    consumer, fallbacks = new_consumer(route.gateway), [{"model": "big"}]

    message = route.anthropic.beta.messages.create(model="m", messages=HELLO, max_tokens=9, fallbacks=fallbacks, extra_headers=consumer)
    assert json.loads(provider.received[0].body)["fallbacks"] == fallbacks
    assert (message.model, used(route, consumer)) == ("big", 42)

    with pytest.raises(anthropic.BadRequestError, match="cannot use own model"):
        route.ask("anthropic", model="big", extra_headers=consumer)

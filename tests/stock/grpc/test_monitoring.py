"""Series, recent requests and explanations say about calls what their clients have seen."""

import pytest
from echo_gateway import Chat, EchoGateway, Plugins, status
from echo_server import Note
from harness import free_port, wait_for

CALLS = 12
# This leaves a busy machine time to respond, and to notice that a deadline has passed.
DEADLINE = 4
METHOD = "/demo.Echo/Say"


def totals(echo: EchoGateway, route: str) -> dict[str, int]:
    """Waits until all calls are counted. Returns how many of them weren't successful."""

    def complete() -> list[dict[str, int]]:
        found = echo.node.admin("GET", f"/series?of=route&id={route}")["data"]
        return [series["total"] for series in found if series["total"]["requests"] == CALLS]

    (total,) = wait_for("all calls are counted", complete)
    return {name: total[name] for name in ("failed", "client_errors", "canceled") if total[name]}


def errors(echo: EchoGateway, route: str) -> set[tuple[str, str]]:
    """The outcomes and statuses of the route's recent errors."""
    found = echo.node.admin("GET", f"/requests?route={route}")["data"]
    return {(call["outcome"], call.get("grpc_status")) for call in found if call["outcome"] != "ok"}


def test_streams_that_are_read_and_canceled_are_successful(echo: EchoGateway) -> None:
    host = echo.publish()
    stub = echo.client(host)

    for _ in range(CALLS // 2):
        watch = stub.Repeat(Note(count=1, hang=True))
        next(watch)
        watch.cancel()

        chat = Chat(stub)
        chat.call.cancel()
        chat.notes.put(None)

    assert (totals(echo, host), errors(echo, host)) == ({}, set())


def test_calls_that_are_canceled_before_their_response_count_as_canceled(echo: EchoGateway) -> None:
    server = echo.new_server()
    host = echo.publish(port=server.port)
    stub = echo.client(host)

    calls = [stub.Say.future(Note(hang=True)) for _ in range(CALLS)]
    wait_for("the calls have arrived", lambda: len(server.calls) == CALLS)
    for call in calls:
        call.cancel()

    assert totals(echo, host) == {"client_errors": CALLS, "canceled": CALLS}
    assert errors(echo, host) == {("canceled", "CANCELLED")}


def test_calls_that_reach_their_deadline_only_fail_without_a_message(echo: EchoGateway) -> None:
    pool = echo.pool([echo.server.port], healthchecks={"passive": {"unhealthy": {"http_failures": 1, "timeouts": 1}}})
    breaker = {"circuit-breaker": {"error_threshold": 2, "window_size": 300, "retry_after": 300}}
    hanging, watched = echo.publish(breaker, host=pool), echo.publish()
    stub, watcher = echo.client(hanging), echo.client(watched)

    # With the metadata `head`, the server sends its headers before it hangs.
    calls = [stub.Say.future(Note(hang=True), metadata=metadata, timeout=DEADLINE) for metadata in ([], [("head", "1")]) * (CALLS // 2)]
    watches = [watcher.Repeat(Note(count=1, hang=True), timeout=DEADLINE) for _ in range(CALLS)]
    for watch in watches:
        next(watch)
    assert {call.code().name for call in calls + watches} == {"DEADLINE_EXCEEDED"}

    assert (totals(echo, hanging), errors(echo, hanging)) == ({"failed": CALLS}, {("failed", "DEADLINE_EXCEEDED")})
    assert (totals(echo, watched), errors(echo, watched)) == ({}, set())
    assert status(stub) == "OK", "the target is healthy, and the circuit is closed"


def test_very_short_deadlines_are_no_failures(echo: EchoGateway) -> None:
    host = echo.publish()
    stub = echo.client(host)

    def is_listed() -> bool:
        # On a busy machine, the deadline can pass before the call is sent.
        assert status(stub, timeout=0.03, hang=True) == "DEADLINE_EXCEEDED"
        return ("canceled", "DEADLINE_EXCEEDED") in errors(echo, host)

    wait_for("a call is listed", is_listed)
    assert {outcome for outcome, _ in errors(echo, host)} == {"canceled"}


def test_recent_errors_have_the_status_that_the_client_got(echo: EchoGateway) -> None:
    for host, fields, expected in [
        (echo.publish(port=free_port()), {}, ("failed", "UNAVAILABLE")),
        (echo.publish(), {"fail": 15}, ("failed", "DATA_LOSS")),
        (echo.publish({"key-auth": {}}), {}, ("rejected", "UNAUTHENTICATED")),
    ]:
        assert status(echo.client(host), **fields) == expected[1]
        assert wait_for("the call is listed", lambda host=host: errors(echo, host)) == {expected}


def test_a_grpc_url_is_explained_as_a_call(echo: EchoGateway) -> None:
    host = echo.publish(route={"protocols": ["grpc", "grpcs"]})
    for scheme in ("grpc", "grpcs"):
        explained = echo.node.admin("POST", "/explain", {"url": f"{scheme}://{host}{METHOD}"})
        assert (explained["route"]["name"], explained["request"]["method"], explained["response"]) == (host, "POST", None)

    assert echo.node.admin("POST", "/explain", {"url": f"http://{host}{METHOD}"})["response"]["status"] == 415


@pytest.mark.parametrize(
    ("plugins", "route", "expected"),
    [
        ({"key-auth": {}}, {}, "UNAUTHENTICATED"),
        ({"request-termination": {"status_code": 403}}, {}, "PERMISSION_DENIED"),
        ({}, {"paths": ["/other"]}, "NOT_FOUND"),
        ({}, {"protocols": ["grpcs"]}, "CANCELLED"),
    ],
)
def test_an_explanation_has_the_status_that_the_client_gets(
    echo: EchoGateway, plugins: Plugins, route: dict[str, object], expected: str
) -> None:
    host = echo.publish(plugins, route)
    explained = echo.node.admin("POST", "/explain", {"url": f"grpc://{host}{METHOD}"})

    assert (status(echo.client(host)), explained["response"]["grpc_status"]) == (expected, expected)
    assert expected in explained["summary"]


def test_a_blocked_route_is_listed_with_its_grpc_status(echo: EchoGateway) -> None:
    host = echo.publish({"request-termination": {"status_code": 403}})
    assert echo.node.admin("GET", f"/routes/{host}/effective")["access"]["summary"] == "blocked (PERMISSION_DENIED)"

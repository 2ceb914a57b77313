"""A processor that fails stops its own routes and no others, and no body gets around one."""

import gzip
import http.client

import grpc
import pytest
from envoy.service.ext_proc.v3.external_processor_pb2 import ProcessingResponse
from envoy_cases import ALL_MESSAGES
from harness import REPOSITORY, Lab, free_port, request, wait_for
from routes import ON_ALL_WORKERS, Route
from servers import CHUNKED, END, EVENTS, Answer, Gate, Instead, Processor, change, chunk, head, headers, respond, whole

MIB = 1 << 20
CERTIFICATES = REPOSITORY / "tests/conformance/tls"
INSPECTING = {"request_body": "buffered", "response_body": "buffered", "on_failure": "continue"}


@pytest.mark.parametrize("kind", ALL_MESSAGES)
@pytest.mark.parametrize(("instead", "status"), [(Instead.FAIL, 500), (Instead.HANG, 504)])
def test_a_failure_at_any_message_rejects_the_request(route: Route, kind: str, instead: Instead, status: int) -> None:
    route.processor.script = {kind: instead}
    route.process(request_body="buffered", response_body="buffered", timeout=100 if instead is Instead.HANG else 60_000)
    response = route.send(b"text")
    assert (response.status, b"hello" in response.body) == (status, False)
    assert kind.startswith("response") or route.service.received == []


@pytest.mark.parametrize("kind", ALL_MESSAGES)
def test_continue_keeps_the_bodies_and_none_of_an_invalid_answer(route: Route, kind: str) -> None:
    route.processor.script = {kind: change(kind, headers(("x-first", "1"), ("x-second", "\n")), b"changed")}
    route.process(**INSPECTING)
    response = route.send(b"text")
    assert (response.body, response.headers["X-First"]) == (b"hello", None)
    assert (route.received().body, route.received().all("x-first")) == (b"text", [])


@pytest.mark.parametrize(("on_failure", "status"), [("reject", 500), ("continue", 200)])
def test_a_processor_that_is_down(route: Route, on_failure: str, status: int) -> None:
    route.process(service=route.publish(free_port()), request_body="buffered", on_failure=on_failure)
    assert route.send(b"text").status == status
    assert [received.body for received in route.service.received] == ([b"text"] if status == 200 else [])


def test_a_service_that_is_disabled_or_not_grpc_is_no_processor(route: Route) -> None:
    route.process()
    for fields in ({"enabled": False}, {"enabled": True, "protocol": "http"}):
        route.gateway.admin("PATCH", f"/services/{route.scanner}", fields)
        assert route.send().status == 500
    assert (route.processor.streams, route.service.received) == ([], [])


def test_an_invalid_rejection_is_no_reason_to_continue(route: Route) -> None:
    route.processor.script = {"request_headers": respond(403, headers=headers(("x-rule", "a\nb")))}
    route.process(on_failure="continue")
    assert (route.send().status, route.service.received) == (500, [])


def test_unsupported_answers_are_rejected_by_name(route: Route) -> None:
    route.process()
    for name, answer in {
        "mode_override": ProcessingResponse(request_headers={}, mode_override={"response_body_mode": "FULL_DUPLEX_STREAMED"}),
        "override_message_timeout": ProcessingResponse(override_message_timeout={"seconds": 5}),
        "request_drain": ProcessingResponse(request_headers={}, request_drain=True),
        "the inference extension": ProcessingResponse(request_headers={}, dynamic_metadata={"envoy.lb": {"a": "b"}}),
        "trailers": ProcessingResponse(request_trailers={}),
        "streamed_response": change("request_headers", body_mutation={"streamed_response": {"body": b"a"}}),
        "streamed_immediate_response": ProcessingResponse(streamed_immediate_response={"headers_response": {}}),
    }.items():
        route.processor.script = {"request_headers": answer}
        assert route.send().status == 500
        route.gateway.wait_for_log(f"its answer uses {name}")

    harmless = ProcessingResponse(request_headers={}, mode_override={"response_header_mode": "SEND"}, dynamic_metadata={"a": "b"})
    route.processor.script = {"request_headers": harmless}
    assert route.send().status == 200


def test_unsupported_modes_are_rejected_by_name(route: Route) -> None:
    for field, mode in [("request_body", "streamed"), ("request_body", "buffered_partial"), ("response_body", "full_duplex_streamed")]:
        plugin = {"name": "ext-proc", "config": {"processors": [{"service": route.scanner, field: mode}]}}
        response = request(route.gateway.admin_port, "POST", f"/routes/{route.name}/plugins", plugin)
        assert (response.status, mode in response.json()["message"]) == (400, True)


def test_answers_have_limits(route: Route) -> None:
    route.process(request_body="buffered")
    many = headers(*((f"x-{number}", "1") for number in range(257)))
    long = headers(("x-a", "a" * 66_000))
    for changes in ({"mutation": many}, {"mutation": long}, {"body": bytes(8 * MIB + 1)}, {"body": bytes(9 * MIB)}):
        route.processor.script = {"request_body": change("request_body", **changes)}
        assert (route.send(b"text").status, route.service.received) == (500, [])


def test_no_size_or_encoding_of_a_request_gets_around_a_processor(route: Route) -> None:
    route.process(**INSPECTING)
    assert route.send(bytes(8 * MIB + 1)).status == 413
    assert route.send(iter([bytes(8 * MIB), b"x"])).status == 413
    assert route.send(gzip.compress(b"text"), {"Content-Encoding": "gzip"}).status == 415
    assert route.send(b"\x01\0\0\0\0", {"Grpc-Encoding": "gzip"}).status == 415
    assert route.send(b"AAAAAAA=", {"Content-Type": "application/grpc-web-text"}).headers["grpc-status"] not in (None, "0")
    assert route.send("text".encode("utf-16"), {"Content-Type": "text/plain; charset=utf-16"}).status == 415
    assert route.service.received == []

    assert route.send(iter([bytes(8 * MIB)]), {"Content-Type": "text/plain; charset=iso-8859-1"}).status == 200
    assert len(route.received().body) == len(route.processor.streams[0].of("request_body")[0].body) == 8 * MIB


def test_a_body_over_the_processors_own_limit_does_not_get_around_it(route: Route) -> None:
    route.process(service=route.publish(Processor(route.lab, max_message=MIB).port), **INSPECTING)
    assert (route.send(bytes(2 * MIB)).status, route.service.received) == (413, [])
    route.service.parts = [whole(bytes(2 * MIB))]
    assert route.send().status == 502


def test_bodies_over_that_limit_do_not_make_the_processor_unhealthy(route: Route) -> None:
    processor, pool = Processor(route.lab, max_message=MIB), f"/upstreams/{route.name}"
    route.gateway.admin("PUT", pool, {"healthchecks": {"passive": {"unhealthy": {"http_failures": 1}}}})
    route.gateway.admin("POST", f"{pool}/targets", {"target": f"127.0.0.1:{processor.port}"})
    route.process(service=route.publish(80, host=route.name), request_body="buffered")
    assert [route.send(bytes(size)).status for size in (2 * MIB, 2 * MIB, 2 * MIB, 1)] == [413, 413, 413, 200]


def test_a_cache_serves_no_response_that_the_processor_has_not_seen(route: Route) -> None:
    route.service.parts = [whole(b"hello", "Content-Type: text/plain")]
    route.add("proxy-cache", {"strategy": "memory"})
    assert [route.send().headers["X-Cache-Status"] for _ in range(2)] == ["Miss", "Hit"]

    route.processor.script = {"response_body": Instead.FAIL}
    route.process(**INSPECTING)
    assert route.send().headers["X-Cache-Status"] != "Hit"

    route.processor.script = {"response_body": change("response_body", body=b"masked")}
    assert [route.send().body for _ in range(2)] == [b"masked"] * 2


def test_a_response_in_utf_16_does_not_get_around_a_processor(route: Route) -> None:
    route.service.parts = [whole("hello".encode("utf-16"), "Content-Type: text/plain; charset=utf-16")]
    route.process(**INSPECTING)
    assert route.send().status == 502


def test_messages_count_toward_the_memory_for_bodies(lab: Lab) -> None:
    route = Route(lab, lab.gateway(request_buffer_memory="4m"))
    route.process(**INSPECTING)
    # This body fits, but not together with its message.
    assert (route.send(bytes(3 * MIB)).status, route.service.received) == (503, [])
    assert route.send(bytes(MIB)).status == 200


def test_no_size_or_encoding_of_a_response_gets_around_a_processor(route: Route) -> None:
    route.process(**INSPECTING)
    assert route.send(headers={"Accept-Encoding": "gzip", "Range": "bytes=0-1"}).status == 200
    assert route.received().all("accept-encoding") + route.received().all("range") == []

    for parts in (
        [whole(bytes(8 * MIB + 1))],
        [head(CHUNKED), chunk(bytes(8 * MIB + 1)), END],
        [whole(gzip.compress(b"text"), "Content-Encoding: gzip")],
        [EVENTS, Gate()],
    ):
        route.service.parts = parts
        assert route.send().status == 502


@pytest.mark.parametrize("answer", [Instead.FAIL, respond(403)], ids=["failure", "rejection"])
@ON_ALL_WORKERS
def test_a_failure_during_a_stream_aborts_it(route: Route, answer: Answer) -> None:
    gate = Gate()
    route.service.parts = [EVENTS + chunk(b"data: 1\n\n"), gate, chunk(b"data: secret\n\n") + END]
    route.processor.script = {"response_body": lambda it: answer if b"secret" in it.body else change("response_body")}
    route.process(response_body="streamed", on_failure="continue")

    response = route.begin().getresponse()
    assert response.read(9) == b"data: 1\n\n"
    gate.open()
    with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
        response.read(1)
    recorded = route.recorded()
    assert (recorded["plugin"], route.scanner in recorded["reason"]) == ("ext-proc", True)


def test_an_endless_event_aborts_its_stream(route: Route) -> None:
    route.service.parts = [EVENTS, chunk(b"data: " + bytes(8 * MIB)), Gate()]
    route.process(response_body="streamed")
    with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
        route.send()
    assert route.processor.streams[0].of("response_body") == []


@pytest.mark.parametrize("kind", ["request_headers", "response_headers", "response_body"])
@ON_ALL_WORKERS
def test_a_client_that_leaves_cancels_the_stream(route: Route, kind: str) -> None:
    route.processor.script = {kind: Instead.HANG}
    route.process(response_body="streamed", timeout=600_000)
    connection = route.begin()
    [stream] = wait_for("the message", lambda: [stream for stream in route.processor.streams if stream.is_hanging])
    connection.close()
    assert wait_for("the end of the stream", lambda: stream.end, 30) == "canceled"


def test_a_client_that_withholds_its_body_does_not_occupy_the_processor(route: Route) -> None:
    route.process(request_body="buffered")
    waiting = route.begin({"Content-Length": "4"})
    assert (route.send().status, len(route.processor.streams)) == (200, 1)
    waiting.send(b"text")
    assert waiting.getresponse().status == 200


def test_the_certificate_of_a_processor_is_verified(route: Route) -> None:
    key, chain, ca = ((CERTIFICATES / name).read_bytes() for name in ("upstream.key", "upstream.crt", "ca.crt"))
    secure = Processor(route.lab, grpc.ssl_server_credentials([(key, chain)]))
    service = route.publish(secure.port, protocol="grpcs")
    route.process(service=service)
    assert (route.send().status, secure.streams) == (500, [])

    trusted = route.gateway.admin("POST", "/ca_certificates", {"cert": ca.decode()})["id"]
    route.gateway.admin("PATCH", f"/services/{service}", {"ca_certificates": [trusted]})
    assert (route.send().status, len(secure.streams)) == (200, 1)


def test_processors_are_balanced_and_one_that_stops_or_hangs_is_left_out(route: Route) -> None:
    stopping, hanging = Processor(route.lab), Processor(route.lab)
    processors, pool = [route.processor, stopping, hanging], f"/upstreams/{route.name}"
    route.gateway.admin("PUT", pool, {"healthchecks": {"passive": {"unhealthy": {"timeouts": 1}}}})
    for processor in processors:
        route.gateway.admin("POST", f"{pool}/targets", {"target": f"127.0.0.1:{processor.port}"})
    route.process(service=route.publish(80, host=route.name), timeout=1000)
    assert {route.send().status for _ in range(6)} == {200}
    assert all(processor.streams for processor in processors)

    stopping.stop()
    assert {route.send().status for _ in range(6)} == {200}
    hanging.script = {"request_headers": Instead.HANG}
    assert [route.send().status for _ in range(8)].count(504) == 1


def test_explain_requests_and_alerts_name_the_processor(lab: Lab) -> None:
    route = Route(lab, lab.gateway())
    route.processor.script = {"request_headers": respond(403, details="rule 7")}
    route.process()
    assert f"processed by {route.scanner}" in route.gateway.run("explain", f"http://{route.name}:{route.gateway.port}/").stdout
    assert route.send().status == 403
    assert route.recorded()["reason"] == f"the processor {route.scanner} has responded: rule 7"

    # A processor that fails during streams raises an alert too, although their status is 200.
    streaming = Route(lab, route.gateway)
    streaming.processor.script = {"response_body": Instead.FAIL}
    streaming.process(response_body="streamed")
    route.processor.stop()

    # So does one that is skipped, even if its service was never there.
    skipping = Route(lab, route.gateway)
    skipping.process(service="typo", on_failure="continue")
    assert skipping.send().status == 200

    for _ in range(20):
        assert route.send().status == 500
        with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
            streaming.send()

    for name in (route.scanner, streaming.scanner):
        failed = f"the processor {name} has failed"
        wait_for("the requests", lambda failed=failed: failed in route.gateway.run("requests", "--limit", "100").stdout)
        wait_for("an alert", lambda failed=failed: failed in route.gateway.run("alerts").stdout)
    wait_for("an alert", lambda: "the processor typo has failed" in route.gateway.run("alerts").stdout)


def test_a_circuit_breaker_does_not_blame_the_service_for_its_processor(route: Route) -> None:
    route.add("circuit-breaker", {"error_threshold": 2, "window_size": 300, "retry_after": 300})
    route.process(response_body="streamed")
    for _ in range(3):
        route.processor.script = {"response_headers": Instead.FAIL}
        assert route.send().status == 500
        route.processor.script = {"response_body": Instead.FAIL}
        with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
            route.send()

    route.processor.script = {}
    assert route.send().status == 200

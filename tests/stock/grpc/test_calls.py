"""gRPC from grpcio and grpcurl to grpcio."""

import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from echo_gateway import CERTIFICATES, Chat, EchoGateway, Plugins, status
from echo_server import FAILURE, OPTIONS, Note, services
from harness import Lab, free_port, wait_for

Stub = services.EchoStub
# makes the server send headers first, so that the status is in trailers
HEADERS_FIRST = [("head", "1")]


@pytest.fixture(scope="module")
def stub(echo: EchoGateway) -> Stub:
    return echo.stub()


def test_all_kinds_of_calls(stub: Stub) -> None:
    assert stub.Say(Note(text="a")).text == "a"
    assert [note.text for note in stub.Repeat(Note(text="a", count=300))] == ["a"] * 300
    assert list(stub.Repeat(Note())) == []
    assert stub.Join(Note(text=text) for text in "abc").text == "abc"
    assert stub.Join(iter([])).text == ""
    chat = Chat(stub)
    chat.ping()
    chat.close()


def test_binary_and_repeated_metadata_passes_in_both_directions(stub: Stub) -> None:
    head, tail = ([(f"{name}-bin", bytes(range(256))), (f"{name}_id", "1"), (f"{name}_id", "2")] for name in ("head", "tail"))
    _, call = stub.Say.with_call(Note(), metadata=head + tail)
    assert [pair for pair in call.initial_metadata() if pair[0].startswith("head")] == head
    assert list(call.trailing_metadata()) == tail


@pytest.mark.parametrize("count", [0, 2])
def test_the_status_of_the_server_arrives(stub: Stub, count: int) -> None:
    call = stub.Repeat(Note(count=count, fail=9), metadata=[("tail-bin", b"\0")])
    received = []
    with pytest.raises(grpc.RpcError):
        received.extend(call)
    assert (len(received), call.code().name, call.details()) == (count, "FAILED_PRECONDITION", FAILURE)
    assert ("tail-bin", b"\0") in call.trailing_metadata()


def test_a_server_can_fail_while_the_client_still_sends(stub: Stub) -> None:
    for _ in range(10):
        endless = iter(lambda: Note(fail=7, data=bytes(50_000)), None)
        assert stub.Join.future(endless).code().name == "PERMISSION_DENIED"


def test_large_and_compressed_messages_pass(stub: Stub) -> None:
    note = Note(data=os.urandom(1000) * 20_000)
    assert stub.Say(note).data == note.data
    assert stub.Say(Note(text="a" * 9999), compression=grpc.Compression.Gzip).text == "a" * 9999


def test_the_server_gets_the_deadline(echo: EchoGateway, stub: Stub) -> None:
    stub.Say(Note(), timeout=100)
    assert 50 < echo.server.calls[-1].seconds_left < 102
    assert status(stub, timeout=0.3, hang=True) == "DEADLINE_EXCEEDED"


@pytest.mark.parametrize("count", [0, 1])
def test_the_server_learns_of_a_cancellation(echo: EchoGateway, count: int) -> None:
    server = echo.new_server()
    call = echo.stub(port=server.port).Repeat(Note(count=count, hang=True))
    wait_for("the call has arrived", lambda: server.calls and server.calls[0].sent == count)
    call.cancel()
    assert server.calls[0].ended.wait(30)


def stalled(progress: Callable[[], int]) -> int:
    """The value at which something stops."""
    last = 0
    while last != (last := wait_for("it has begun", progress)):
        time.sleep(0.5)
    return last


def memory(echo: EchoGateway) -> int:
    return int(re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{echo.node.child.pid}/status").read_text())[0]) * 1024


def test_a_slow_client_stops_only_its_own_call(echo: EchoGateway, stub: Stub) -> None:
    before = memory(echo)
    call = stub.Repeat(Note(count=2000, data=bytes(100_000)))
    next(call)
    sent = stalled(lambda: echo.server.calls[-1].sent)
    assert sent < 100
    assert memory(echo) - before < 20_000_000
    assert status(stub, data=bytes(1_000_000)) == "OK"
    assert all(next(call).data for _ in range(sent + 10))
    call.cancel()


def test_a_slow_server_stops_only_its_own_call(stub: Stub) -> None:
    taken = []

    def notes() -> Iterator[Note]:
        for number in range(2000):
            taken.append(number)
            yield Note(hang=True, data=bytes(100_000))

    call = stub.Join.future(notes())
    assert stalled(lambda: len(taken)) < 500
    assert status(stub, data=bytes(1_000_000)) == "OK"
    call.cancel()


def test_each_call_is_balanced_over_one_connection_per_server(echo: EchoGateway) -> None:
    servers = [echo.new_server(), echo.new_server()]
    stub = echo.stub(host=echo.pool(server.port for server in servers))
    for chat in [Chat(stub) for _ in range(20)]:
        chat.close()
    assert [(len(server.calls), len({call.peer for call in server.calls})) for server in servers] == [(10, 1)] * 2


def test_calls_beyond_the_limit_of_a_server_do_not_fail_or_wait(echo: EchoGateway) -> None:
    stub = echo.stub(port=echo.new_server(max_concurrent_streams=2).port)
    with ThreadPoolExecutor(12) as threads:
        for chat in list(threads.map(Chat, [stub] * 12)):
            chat.close()


def test_pings_find_a_frozen_server(lab: Lab) -> None:
    port = free_port()
    server = lab.start(sys.executable, Path(__file__).with_name("echo_server.py"), port, port=port)
    stub = EchoGateway(lab, upstream_http2_ping_interval="2s").stub(port=port, read_timeout=600_000)
    chat = Chat(stub)
    server.child.send_signal(signal.SIGSTOP)
    assert chat.call.code().name == "UNAVAILABLE"
    server.child.send_signal(signal.SIGCONT)
    assert status(stub) == "OK"


def test_a_stream_survives_changes_and_reloads_and_drains_at_a_stop(lab: Lab) -> None:
    echo = EchoGateway(lab)
    host = echo.publish()
    chat = Chat(echo.client(host))
    echo.node.admin("DELETE", f"/routes/{host}")
    assert echo.node.run("reload").returncode == 0
    assert status(echo.stub()) == "OK"
    chat.ping()
    echo.node.child.send_signal(signal.SIGQUIT)
    chat.ping()
    chat.close()
    assert echo.node.child.wait(60) == 0


def test_tls_on_both_sides(echo: EchoGateway) -> None:
    key, chain, ca = ((CERTIFICATES / name).read_bytes() for name in ("upstream.key", "upstream.crt", "ca.crt"))
    server = echo.new_server(credentials=grpc.ssl_server_credentials([(key, chain)]))
    service = {"protocol": "grpcs", "port": server.port, "tls_verify": True}
    trusted = echo.node.admin("POST", "/ca_certificates", {"cert": ca.decode()})["id"]
    echo.publish(route={"protocols": ["grpcs"], "hosts": ["localhost"]}, ca_certificates=[trusted], **service)
    with grpc.secure_channel(f"localhost:{echo.tls_port}", grpc.ssl_channel_credentials(ca), OPTIONS) as channel:
        Chat(Stub(channel)).close()
    assert status(echo.stub(**service)) == "UNAVAILABLE"


@pytest.mark.parametrize(
    ("plugins", "expected"),
    [
        ({"jwt": {}}, "UNAUTHENTICATED"),
        ({"basic-auth": {}}, "UNAUTHENTICATED"),
        ({"ip-restriction": {"deny": ["127.0.0.1"]}}, "PERMISSION_DENIED"),
        ({"request-termination": {}}, "UNAVAILABLE"),
        ({"request-size-limiting": {"allowed_payload_size": 10, "size_unit": "bytes"}}, "RESOURCE_EXHAUSTED"),
    ],
)
def test_rejections_are_statuses(echo: EchoGateway, plugins: Plugins, expected: str) -> None:
    assert status(echo.stub(plugins), data=bytes(100_000)) == expected


def test_failures_are_statuses(echo: EchoGateway) -> None:
    assert status(echo.client("unknown.test")) == "NOT_FOUND"
    assert status(echo.stub(port=free_port())) == "UNAVAILABLE"
    impatient = echo.stub(read_timeout=200)
    for metadata in ([], HEADERS_FIRST):
        assert impatient.Say.future(Note(hang=True), metadata=metadata).code().name == "DEADLINE_EXCEEDED"


@pytest.mark.parametrize("plugin", ["request-size-limiting", "request-transformer", "response-transformer", "correlation-id", "cors"])
def test_plugins_do_not_hold_up_streams(echo: EchoGateway, plugin: str) -> None:
    Chat(echo.stub({plugin: {}})).close()


def test_keys_and_limits(echo: EchoGateway) -> None:
    stub = echo.stub({"key-auth": {}, "rate-limiting": {"year": 2, "policy": "local"}})
    echo.node.admin("PUT", "/consumers/caller", {})
    key = echo.node.admin("POST", "/consumers/caller/key-auth", {})["key"]
    assert status(stub) == "UNAUTHENTICATED"
    assert [status(stub, [("apikey", key)]) for _ in range(3)] == ["OK", "OK", "RESOURCE_EXHAUSTED"]
    assert echo.server.calls[-1].metadata["x-consumer-username"] == "caller"


def test_logs_and_metrics_have_the_status(echo: EchoGateway, tmp_path: Path) -> None:
    log = tmp_path / "log"
    host = echo.publish({"file-log": {"path": str(log)}, "prometheus": {}})
    assert status(echo.client(host), HEADERS_FIRST, fail=15) == "DATA_LOSS"
    record = json.loads(wait_for("a record", lambda: log.exists() and log.read_text()))
    assert (record["request"]["uri"], record["response"]["grpc_status"]) == ("/demo.Echo/Say", 15)
    assert 'troop_grpc_calls_total{status="DATA_LOSS"} 1\n' in echo.node.metrics()
    assert f'kong_http_requests_total{{service="{host}"' in echo.node.metrics()


def test_a_trace_continues_and_has_the_status(echo: EchoGateway) -> None:
    with socket.create_server(("127.0.0.1", free_port())) as collector:
        stub = echo.stub({"opentelemetry": {"traces_endpoint": f"http://127.0.0.1:{collector.getsockname()[1]}/"}})
        parent = f"00-{'a' * 32}-{'b' * 16}-01"
        assert status(stub, [("traceparent", parent)], fail=13) == "INTERNAL"
        received = echo.server.calls[-1].metadata["traceparent"]
        assert received != parent and received[:35] == parent[:35]
        with collector.accept()[0] as connection, connection.makefile("rb") as sent:
            sent.readline()
            spans = sent.read(int(http.client.parse_headers(sent)["content-length"]))
            connection.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
    assert b"\xaa" * 16 in spans and b"rpc.grpc.status_code" in spans


def test_passive_checks_and_circuits_only_count_failures_of_the_server(echo: EchoGateway) -> None:
    pool = echo.pool([echo.server.port], healthchecks={"passive": {"unhealthy": {"http_failures": 2}}})
    breaker = {"circuit-breaker": {"error_threshold": 2, "window_size": 300, "retry_after": 300}}
    for stub in (echo.stub(host=pool), echo.stub(breaker)):
        assert {status(stub, HEADERS_FIRST, fail=5) for _ in range(4)} == {"NOT_FOUND"}
        assert {status(stub, HEADERS_FIRST, fail=13) for _ in range(2)} == {"INTERNAL"}
        wait_for("calls are rejected", lambda stub=stub: status(stub) == "UNAVAILABLE", 30)


def test_failed_calls_raise_an_alert(echo: EchoGateway) -> None:
    host = echo.publish()
    stub = echo.client(host)
    assert {status(stub, HEADERS_FIRST, fail=13) for _ in range(20)} == {"INTERNAL"}
    message = f"{host} is failing for 100% of calls"
    wait_for("an alert", lambda: message in json.dumps(echo.node.admin("GET", "/alerts")))


def test_grpcurl_asking_for_an_unknown_version_of_reflection_is_no_failure(echo: EchoGateway) -> None:
    host = echo.publish()
    for _ in range(5):
        subprocess.check_output(["grpcurl", "-plaintext", "-authority", host, f"127.0.0.1:{echo.node.port}", "list"])

    query = f"/series?of=route&id={echo.node.admin('GET', f'/routes/{host}')['id']}"

    def totals() -> list[dict[str, int]]:
        return [series["total"] for series in echo.node.admin("GET", query)["data"] if series["total"]["requests"] >= 10]

    (total,) = wait_for("both attempts of each command are counted", totals)
    assert (total["failed"], total["client_errors"] >= 5) == (0, True)


def test_grpcurl_with_reflection(echo: EchoGateway) -> None:
    command, address = ["grpcurl", "-plaintext", "-authority", echo.publish()], f"127.0.0.1:{echo.node.port}"
    assert subprocess.check_output([*command, address, "list"]) == b"demo.Echo\n"
    joined = subprocess.check_output([*command, "-d", '{"text": "a"} {"text": "b"}', address, "demo.Echo/Join"])
    assert json.loads(joined) == {"text": "ab"}


def test_a_small_size_limit_lets_a_stream_run_until_it_is_reached(echo: EchoGateway) -> None:
    chat = Chat(echo.stub({"request-size-limiting": {"allowed_payload_size": 1}}))
    chat.notes.put(Note(data=bytes(1 << 20)))
    assert chat.call.code().name == "RESOURCE_EXHAUSTED"
    chat.notes.put(None)


def test_a_cache_for_posts_does_not_hold_up_streams(echo: EchoGateway) -> None:
    Chat(echo.stub({"proxy-cache": {"strategy": "memory", "request_method": ["POST"]}})).close()

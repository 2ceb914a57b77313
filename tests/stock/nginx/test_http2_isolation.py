"""What one HTTP/2 stream does, from a client or from an upstream, ends at most that stream."""

import contextlib
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import ConnectionTerminated, Event, InformationalResponseReceived, ResponseReceived, StreamReset
from h2.settings import SettingCodes
from harness import Gateway, Lab, free_port, request, wait_for
from servers import DATA, MB, Peer, curl, digest, script, service


@pytest.fixture(scope="module")
def tls_port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def gateway(shared_lab: Lab, urls: dict[str, str], tls_port: int) -> Gateway:
    port = free_port()
    shared_lab.start("node", Path(__file__).with_name("http2_server.mjs"), port, port=port)
    unbuffered = {"request_buffering": False, "response_buffering": False}
    services = [service("plain", urls["plain"]), service("node", f"http://127.0.0.1:{port}", unbuffered, tags=["troop:http2"], retries=0)]
    return shared_lab.gateway({"services": services}, more_listen=f" http2, 127.0.0.1:{tls_port} http2 ssl")


class Client:
    """A connection that sends any fields, valid or not."""

    def __init__(self, lab: Lab, gateway: Gateway) -> None:
        self.socket = lab.enter_context(socket.create_connection(("127.0.0.1", gateway.port), timeout=30))
        self.h2 = H2Connection(H2Configuration(validate_outbound_headers=False, normalize_outbound_headers=False))
        self.h2.initiate_connection()
        self.events: list[Event] = []

    def send(self, path: str, *fields: tuple[str, str], method: str = "GET") -> int:
        stream = self.h2.get_next_available_stream_id()
        pseudo = [(":method", method), (":scheme", "http"), (":authority", "a.test"), (":path", path)]
        self.h2.send_headers(stream, [*pseudo, *fields], end_stream=method == "GET")
        self.socket.sendall(self.h2.data_to_send())
        return stream

    def outcome(self, stream: int) -> int | str:
        """The next status of a stream, or the name of the error with which it was reset."""
        while True:
            for event in self.events:
                assert not isinstance(event, ConnectionTerminated), event
                if isinstance(event, ResponseReceived | InformationalResponseReceived | StreamReset) and event.stream_id == stream:
                    self.events.remove(event)
                    return ErrorCodes(event.error_code).name if isinstance(event, StreamReset) else int(dict(event.headers)[b":status"])
            self.socket.sendall(self.h2.data_to_send())
            data = self.socket.recv(65536)
            assert data, "the connection was closed"
            self.events += self.h2.receive_data(data)


class Held:
    """A path whose requests get their response when the test says so."""

    def __init__(self, lab: Lab) -> None:
        self.arrived: list[Peer] = []
        self.released = threading.Event()
        self.path = script(self.respond)
        lab.callback(self.released.set)

    def respond(self, peer: Peer) -> None:
        self.arrived.append(peer)
        self.released.wait()
        peer.reply(200)


@pytest.mark.parametrize("options", [[], ["--tls", "--insecure"]], ids=["clear", "tls"])
def test_h2spec(gateway: Gateway, tls_port: int, options: list[str]) -> None:
    port = tls_port if options else gateway.port
    path = script(lambda peer: peer.reply(200, body=b"a body"))
    command = ["h2spec", "--strict", "--timeout", "30", "--port", str(port), "--path", path, *options]
    report = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    assert " passed, 0 skipped, 0 failed" in report, report.partition("Failures:")[2] or report


@pytest.mark.parametrize("field", [("x-a", "\x01"), ("X-A", "1"), ("x a", "1"), (":unknown", "1")], ids=repr)
def test_an_invalid_field_resets_only_its_stream(lab: Lab, gateway: Gateway, field: tuple[str, str]) -> None:
    client, held = Client(lab, gateway), Held(lab)
    healthy = client.send(held.path)
    # The second request only refers to the field, in the compression table.
    assert [client.outcome(client.send(held.path, field)) for _ in range(2)] == ["PROTOCOL_ERROR"] * 2
    held.released.set()
    assert (client.outcome(healthy), len(held.arrived)) == (200, 1)


def test_an_invalid_field_harms_no_other_user_behind_haproxy(lab: Lab, gateway: Gateway) -> None:
    port, config, held = free_port(), lab.new_folder() / "haproxy.cfg", Held(lab)
    lines = ["global", "nbthread 1", "maxconn 100", "listen all", "mode http", "http-reuse always", f"bind 127.0.0.1:{port}"]
    lines += [f"timeout {side} 60s" for side in ("client", "connect", "server")]
    config.write_text("\n".join([*lines, f"server troop 127.0.0.1:{gateway.port} proto h2", ""]))
    lab.start("haproxy", "-db", "-f", config, port=port)

    with ThreadPoolExecutor(10) as threads:
        posts = []
        for number in range(10):
            posts.append(threads.submit(request, port, "POST", held.path, b"a"))
            wait_for("the request has arrived", lambda number=number: len(held.arrived) > number)
        with contextlib.suppress(ConnectionError):
            assert request(port, "GET", held.path, headers={"X-A": "\x01"}).status >= 400
        held.released.set()
    assert ([post.result().status for post in posts], len(held.arrived)) == ([200] * 10, 10)


@pytest.mark.parametrize("query", ['filter={"a":1}', "where=a>=1&b<2", "q=`a`|[^b]"])
def test_a_query_is_the_same_with_each_protocol(gateway: Gateway, query: str) -> None:
    path = script(lambda peer: peer.reply(200, body=peer.path.encode()))
    for protocol in ("--http1.1", "--http2-prior-knowledge"):
        for target in (path, "/node/target"):
            assert curl(protocol, "--globoff", f"{gateway.url}{target}?{query}").decode().partition("?")[2] == query


def test_a_client_is_asked_for_its_body_only_if_that_is_needed(lab: Lab, gateway: Gateway) -> None:
    client = Client(lab, gateway)
    assert client.outcome(client.send("/unknown", ("expect", "100-continue"), method="POST")) == 404
    stream = client.send(script(lambda peer: peer.reply(201)), ("expect", "100-continue"), method="POST")
    assert client.outcome(stream) == 100
    client.h2.send_data(stream, b"a", end_stream=True)
    assert client.outcome(stream) == 201


def test_all_streams_can_have_a_large_token(lab: Lab, gateway: Gateway) -> None:
    client, held = Client(lab, gateway), Held(lab)
    streams = [client.send(held.path, ("authorization", "0" * 12_000)) for _ in range(128)]
    wait_for("all requests have arrived", lambda: len(held.arrived) == 128, 30)
    held.released.set()
    assert {client.outcome(stream) for stream in streams} == {200}


def test_a_client_gets_no_headers_above_its_limit(lab: Lab, gateway: Gateway) -> None:
    client = Client(lab, gateway)
    client.h2.update_settings({SettingCodes.MAX_HEADER_LIST_SIZE: 2000})
    paths = [script(lambda peer, size=size: peer.reply(200, f"X-A: {'a' * size}")) for size in (3000, 1000)]
    assert [client.outcome(client.send(path)) for path in paths] == ["INTERNAL_ERROR", 200]


def test_node_echoes_bodies_of_any_size(gateway: Gateway) -> None:
    with ThreadPoolExecutor(4) as threads:
        echoes = threads.map(lambda size: gateway.request("POST", "/node/echo", DATA[:size]).body, [0, 1, 40_000, MB // 4])
        assert [digest(echo) for echo in echoes] == [digest(DATA[:size]) for size in (0, 1, 40_000, MB // 4)]
    assert digest(curl("--http2-prior-knowledge", "--data-binary", "@-", f"{gateway.url}/node/echo", body=DATA[: 5 * MB])) == digest(
        DATA[: 5 * MB]
    )


@contextlib.contextmanager
def same_upstream_connection(gateway: Gateway) -> Iterator[None]:
    before = gateway.request("GET", "/node/connection").body
    yield
    assert gateway.request("GET", "/node/connection").body == before


@pytest.mark.parametrize(("path", "status"), [("large-header", 502), ("reset", 502), ("early-hints", 200), ("early-response", 413)])
def test_unusual_responses_leave_the_upstream_connection_open(gateway: Gateway, path: str, status: int) -> None:
    with same_upstream_connection(gateway):
        assert gateway.request("POST", f"/node/{path}", DATA[:100_000]).status == status


def test_a_large_token_reaches_node(gateway: Gateway) -> None:
    with same_upstream_connection(gateway):
        assert curl("--http2-prior-knowledge", "-H", f"Authorization: {'a' * 14_000}", f"{gateway.url}/node/target") == b"/target"


def test_a_large_trailer_fails_only_its_response(gateway: Gateway) -> None:
    with same_upstream_connection(gateway), pytest.raises(subprocess.CalledProcessError):
        curl("--http2-prior-knowledge", f"{gateway.url}/node/large-trailer")

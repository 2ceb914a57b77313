"""HTTP/2 to nginx, and to a server that sends the frames that a test chooses."""

import contextlib
import http.client
import socketserver
import threading
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import DataReceived, PingReceived, StreamEnded, StreamReset
from h2.exceptions import ProtocolError
from harness import Gateway, Lab, free_port, wait_for
from servers import DATA, MB, Server, curl, digest, script, service, start_nginx

HTTP2 = {"tags": ["troop:http2"]}
GRPC = ["--http2-prior-knowledge", "--include", "-H", "Content-Type: application/grpc", "-H", "TE: trailers", "--data-binary", "@-"]
MESSAGE = b"\0\0\0\0\2hi"


@pytest.fixture(scope="module")
def to_nginx(shared_lab: Lab, urls: dict[str, str], certificate: Path) -> Gateway:
    clear, tls, old, brief = (free_port() for _ in range(4))
    locations = 'location / { return 200 "$server_protocol $connection $request_uri $http_x_forwarded_for"; }'
    locations += "".join(f"location /{name}/ {{ proxy_pass {url}/; }}" for name, url in urls.items())
    directives = f"""
        ssl_certificate {certificate}; ssl_certificate_key {certificate};
        server {{ listen 127.0.0.1:{clear} http2; listen 127.0.0.1:{tls} ssl http2; listen 127.0.0.1:{old} ssl; {locations} }}
        server {{ listen 127.0.0.1:{brief} http2; keepalive_requests 7; http2_max_concurrent_streams 3; {locations} }}
    """
    start_nginx(shared_lab, brief, directives)
    services = [
        service("clear", f"http://127.0.0.1:{clear}", {"request_buffering": False, "response_buffering": False}, **HTTP2),
        service("tls", f"https://127.0.0.1:{tls}", **HTTP2),
        service("old", f"https://127.0.0.1:{old}", **HTTP2),
        service("untagged", f"https://127.0.0.1:{tls}"),
        service("brief", f"http://127.0.0.1:{brief}", **HTTP2),
        service("mistaken", urls["django"], **HTTP2),
    ]
    return shared_lab.gateway({"services": services}, more_listen=" http2")


@pytest.mark.parametrize(("name", "protocol"), [("clear", "2.0"), ("tls", "2.0"), ("old", "1.1"), ("untagged", "1.1")])
def test_the_protocol_is_chosen_and_the_connection_reused(to_nginx: Gateway, name: str, protocol: str) -> None:
    first, second = (to_nginx.request("GET", f"/{name}/a?b=1,2").body.decode().split() for _ in range(2))
    assert first == second == [f"HTTP/{protocol}", first[1], "/a?b=1,2", "127.0.0.1"]
    assert int(to_nginx.request("HEAD", f"/{name}/").headers["Content-Length"]) > 0


@pytest.mark.parametrize("name", ["clear", "tls"])
def test_large_bodies_pass_in_both_directions(to_nginx: Gateway, name: str) -> None:
    path = script(lambda peer: peer.reply(200, body=peer.body))
    assert digest(to_nginx.request("POST", f"/{name}{path}", iter([DATA[: 5 * MB]])).body) == digest(DATA[: 5 * MB])


def test_a_paused_download_holds_up_no_other_stream(to_nginx: Gateway) -> None:
    path = "/clear" + script(lambda peer: peer.reply(200, body=DATA[: 12 * MB]))
    client = http.client.HTTPConnection("127.0.0.1", to_nginx.port, timeout=60)
    client.request("GET", path)
    paused = client.getresponse()
    assert digest(to_nginx.request("GET", path).body) == digest(paused.read()) == digest(DATA[: 12 * MB])


@pytest.mark.parametrize("sizes", [[14_000], [7000] * 4], ids=["one field", "several fields"])
def test_large_headers_end_no_other_download(to_nginx: Gateway, sizes: list[int]) -> None:
    path = "/clear" + script(lambda peer: peer.reply(200, body=DATA[: 12 * MB]))
    client = http.client.HTTPConnection("127.0.0.1", to_nginx.port, timeout=60)
    client.request("GET", path)
    paused = client.getresponse()
    shared = to_nginx.request("GET", "/clear/").body

    # nginx announces no limit. It closes the connection if one field exceeds 8 KiB, and accepts these smaller ones.
    headers = [f"-HX-{n}: {'~' * size}" for n, size in enumerate(sizes)]
    response = curl("--http2-prior-knowledge", "--include", *headers, f"{to_nginx.url}/clear/")
    assert response.startswith(b"HTTP/2 502" if max(sizes) > 8192 else b"HTTP/2 200")
    assert not response.endswith(shared)
    assert to_nginx.request("GET", "/clear/").body == shared
    assert digest(paused.read()) == digest(DATA[: 12 * MB])


def test_no_request_fails_while_nginx_replaces_connections(to_nginx: Gateway) -> None:
    received = []
    path = "/brief" + script(lambda peer: received.append(int(peer.body)) or peer.reply(200))
    with ThreadPoolExecutor(12) as threads:
        assert set(threads.map(lambda n: to_nginx.request("POST", path, str(n)).status, range(100))) == {200}
    assert sorted(received) == list(range(100))


def test_the_log_says_if_the_upstream_lacks_http2(to_nginx: Gateway) -> None:
    assert to_nginx.request("GET", "/mistaken/").status == 502
    wait_for("the reason", lambda: "the upstream did not start HTTP/2" in to_nginx.log())


class Frames(socketserver.BaseRequestHandler):
    """Takes the server's next step for each complete request."""

    server: "Scripted"

    def handle(self) -> None:
        self.h2, self.is_frozen, self.is_open = H2Connection(H2Configuration(client_side=False)), False, True
        self.bodies: defaultdict[int, bytes] = defaultdict(bytes)
        self.h2.initiate_connection()
        with contextlib.suppress(OSError, ProtocolError):
            while self.is_open and (data := self.request.recv(65536)):
                if not self.is_frozen:
                    self.receive(data)
                    self.request.sendall(self.h2.data_to_send())

    def receive(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            match event:
                case DataReceived():
                    self.bodies[event.stream_id] += event.data
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                case StreamEnded():
                    self.server.steps.pop(0)(self, event.stream_id)
                case StreamReset():
                    self.server.was_reset.set()
                case PingReceived():
                    self.server.pings += 1

    def respond(self, stream: int) -> None:
        self.h2.send_headers(stream, [(":status", "200")])
        self.h2.send_data(stream, digest(self.bodies[stream]), end_stream=True)

    def refuse(self, stream: int) -> None:
        self.h2.reset_stream(stream, ErrorCodes.REFUSED_STREAM)

    def fail(self, stream: int) -> None:
        self.h2.reset_stream(stream, ErrorCodes.INTERNAL_ERROR)

    def go_away_before(self, stream: int) -> None:
        self.h2.close_connection(last_stream_id=max(stream - 2, 0))

    def go_away_after(self, stream: int) -> None:
        self.h2.close_connection(last_stream_id=stream)
        self.is_open = False

    def freeze(self, _: int) -> None:
        self.is_frozen = True

    def ignore(self, _: int) -> None:
        pass

    def send_message(self, stream: int) -> None:
        self.h2.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
        self.h2.send_data(stream, MESSAGE)

    def crash_after_message(self, stream: int) -> None:
        self.send_message(stream)
        self.fail(stream)


Step = Callable[[Frames, int], None]


class Scripted(Server):
    """A server with a route of its own."""

    def __init__(self, lab: Lab, gateway: Gateway, *steps: Step, **fields: object) -> None:
        self.steps, self.pings, self.was_reset = list(steps), 0, threading.Event()
        super().__init__(lab, Frames)
        self.path = f"/{self.server_address[1]}/"
        added = gateway.admin("POST", "/services", {"url": f"http://{self.address}", "retries": 0, **HTTP2, **fields})
        gateway.admin("POST", f"/services/{added['id']}/routes", {"paths": [self.path], "request_buffering": False})


@pytest.fixture(scope="module")
def gateway(shared_lab: Lab) -> Gateway:
    return shared_lab.gateway(more_listen=" http2", upstream_http2_ping_interval="1s")


@pytest.mark.parametrize("step", [Frames.refuse, Frames.go_away_before])
@pytest.mark.parametrize("size", [10, 300_000])
def test_a_post_that_was_not_processed_is_sent_again(lab: Lab, gateway: Gateway, step: Step, size: int) -> None:
    server = Scripted(lab, gateway, step, step, Frames.respond)
    assert gateway.request("POST", server.path, iter([DATA[:size]])).body == digest(DATA[:size])


@pytest.mark.parametrize(("step", "size"), [(Frames.fail, 1), (Frames.go_away_after, 1), (Frames.refuse, MB + 1)])
def test_other_posts_are_sent_only_once(lab: Lab, gateway: Gateway, step: Step, size: int) -> None:
    server = Scripted(lab, gateway, step, Frames.respond, retries=5)
    assert gateway.request("POST", server.path, DATA[:size]).status == 502
    assert server.steps == [Frames.respond]


def test_refusals_are_limited(lab: Lab, gateway: Gateway) -> None:
    server = Scripted(lab, gateway, *[Frames.refuse] * 7, retries=1)
    assert (gateway.request("POST", server.path, b"a").status, len(server.steps)) == (502, 1)


def test_a_ping_finds_a_dead_connection(lab: Lab, gateway: Gateway) -> None:
    server = Scripted(lab, gateway, Frames.freeze, Frames.respond, retries=1, read_timeout=600_000)
    assert gateway.request("GET", server.path).status == 200


def test_a_slow_server_gets_one_ping_and_learns_of_the_timeout(lab: Lab, gateway: Gateway) -> None:
    server = Scripted(lab, gateway, Frames.ignore, read_timeout=4000)
    assert gateway.request("GET", server.path).status == 504
    assert server.was_reset.wait(60)
    assert server.pings == 1


@pytest.mark.parametrize(
    ("step", "timeout", "status"),
    [(Frames.ignore, "500m", 4), (Frames.send_message, "500m", 4), (Frames.fail, "1H", 14), (Frames.crash_after_message, "1H", 14)],
)
def test_calls_end_with_a_status_if_the_server_sends_none(lab: Lab, gateway: Gateway, step: Step, timeout: str, status: int) -> None:
    server = Scripted(lab, gateway, step)
    output = curl(*GRPC, "-H", f"grpc-timeout: {timeout}", gateway.url + server.path, body=MESSAGE)
    assert f"grpc-status: {status}\r\n".encode() in output

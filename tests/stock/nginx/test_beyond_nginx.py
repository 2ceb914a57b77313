"""Limits, and what Troop does differently on purpose."""

import contextlib
import gzip
import http.client
import subprocess
import threading
import time
import zlib

import pytest
from harness import Gateway, Lab, Response, wait_for
from servers import DATA, MB, Peer, curl, digest, script, service, temp_file_bytes


@pytest.mark.parametrize(("media_type", "coding"), [("text/event-stream", None), ("application/x-ndjson", "gzip")])
def test_streams_are_not_held_back(troop: Gateway, media_type: str, coding: str | None) -> None:
    received = threading.Event()

    def respond(peer: Peer) -> None:
        peer.begin(200, f"Content-Type: {media_type}", "Connection: close")
        peer.wfile.write(b"first\n\n")
        received.wait()
        peer.wfile.write(b"last\n\n")

    client = http.client.HTTPConnection("127.0.0.1", troop.port, timeout=60)
    client.request("GET", script(respond), headers={"Accept-Encoding": "gzip"})
    response = client.getresponse()
    assert response.headers["Content-Encoding"] == coding
    decode = zlib.decompressobj(31).decompress if coding else bytes
    assert decode(response.read1()) == b"first\n\n"
    received.set()
    assert decode(response.read()) == b"last\n\n"


def test_cached_responses_are_compressed_for_each_client(troop: Gateway) -> None:
    body = b"[1]" * 50_000
    path = script(lambda peer: peer.reply(200, "Content-Type: application/json", body=body), "cached")
    assert gzip.decompress(troop.request("GET", path, headers={"Accept-Encoding": "gzip"}).body) == body
    hit = troop.request("GET", path)
    assert (hit.headers["X-Cache-Status"], hit.headers.get_all("X-Success"), digest(hit.body)) == ("Hit", ["yes"], digest(body))
    assert gzip.decompress(curl("--http2-prior-knowledge", "-H", "Accept-Encoding: gzip", troop.url + path)) == body


@pytest.mark.parametrize(("route", "protocol"), [("plain", "tcp"), ("upgrades", "h2c"), ("upgrades", "tcp, H2C"), ("upgrades", "TLS/1.2")])
def test_other_upgrades_are_not_forwarded(troop: Gateway, route: str, protocol: str) -> None:
    path = script(lambda peer: peer.reply(200, body=peer.headers.get("Upgrade", "none").encode()), route)
    assert troop.request("GET", path, headers={"Connection": "Upgrade", "Upgrade": protocol}).body == b"none"


def test_idle_connections_expire_before_the_timeout_of_the_upstream(troop: Gateway) -> None:
    path = script(lambda peer: peer.reply(200, "Keep-Alive: timeout=1", body=str(peer.client_address).encode()))
    first = troop.request("GET", path).body
    time.sleep(0.6)
    assert troop.request("GET", path).body != first


def test_a_paused_http2_download_is_buffered(troop: Gateway) -> None:
    url = troop.url + script(lambda peer: peer.reply(200, body=DATA))
    with subprocess.Popen(["curl", "--silent", "--noproxy", "*", "--http2-prior-knowledge", url], stdout=subprocess.PIPE) as client:
        wait_for("a temporary file", lambda: temp_file_bytes(troop) > 10 * MB)
        assert digest(client.communicate()[0]) == digest(DATA)
    wait_for("the file is gone", lambda: temp_file_bytes(troop) == 0)


def upload_chunked(gateway: Gateway, size: int) -> Response:
    client = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=60)
    with contextlib.suppress(ConnectionError):
        client.request("POST", "/django/", iter([DATA[:size]]))
    response = client.getresponse()
    return Response(response.status, response.headers, response.read())


@pytest.mark.parametrize(
    ("setting", "value", "status"),
    [("request_temp_file_size", "2m", 413), ("temp_file_space", "2m", 503), ("nginx_http_client_body_temp_path", "kong.yml/x", 507)],
)
def test_without_room_only_bodies_of_unknown_length_fail(lab: Lab, urls: dict[str, str], setting: str, value: str, status: int) -> None:
    gateway = lab.gateway({"services": [service("django", urls["django"])]}, {"TMPDIR": "kong.yml/x"}, **{setting: value})
    response = upload_chunked(gateway, 3 * MB)
    assert (response.status, b"Content-Length" in response.body) == (status, True)
    assert gateway.request("POST", "/django/", DATA[: 3 * MB]).body == digest(DATA[: 3 * MB])
    wait_for("the files are gone", lambda: temp_file_bytes(gateway) == 0)


def test_a_download_continues_when_its_file_is_full(lab: Lab, urls: dict[str, str]) -> None:
    gateway = lab.gateway({"services": [service("plain", urls["plain"])]}, nginx_proxy_proxy_max_temp_file_size="8m")
    client = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=60)
    client.request("GET", script(lambda peer: peer.reply(200, body=DATA)))
    wait_for("a full file", lambda: temp_file_bytes(gateway) > 7 * MB)
    response, received = client.getresponse(), []
    while chunk := response.read(MB):
        received.append(chunk)
        assert temp_file_bytes(gateway) <= 8 * MB
    assert digest(b"".join(received)) == digest(DATA)


def test_check_names_the_directives_without_effect(troop: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    ignored = ["nginx_proxy_gzip_disable", "nginx_http_tcp_nopush", "nginx_proxy_proxy_read_timeout", "nginx_location_expires"]
    for name in ignored:
        monkeypatch.setitem(troop.env, f"KONG_{name.upper()}", "x")
    monkeypatch.setitem(troop.env, "KONG_NGINX_PROXY_ADD_HEADER", "X-Origin $http_origin")
    output = troop.run("check").stderr
    assert [name for name in [*ignored, "nginx_proxy_gzip"] if f"{name} has no effect" in output] == ignored
    assert "X-Origin has an nginx variable" in output


def test_values_written_for_nginx_never_prevent_a_start(lab: Lab, urls: dict[str, str]) -> None:
    gateway = lab.gateway(
        {"services": [service(name, url) for name, url in urls.items()]},
        nginx_http_gzip='"ON"; gzip_types application/json',
        nginx_proxy_add_header="X-A 'a \"b\"'; proxy_pass_header X-Powered-By; add_header X-B: c",
        nginx_proxy_proxy_next_upstream_timeout="1m 30s",
        nginx_proxy_proxy_buffering="off",
        nginx_proxy_client_body_temp_path="missing/folder 1 2",
    )
    path = script(lambda peer: peer.reply(200, "Content-Type: application/json", body=b"[1]" * 99))
    headers = gateway.request("GET", path, headers={"Accept-Encoding": "gzip"}).headers
    assert (headers["Content-Encoding"], headers["X-A"]) == ("gzip", 'a "b"')
    assert upload_chunked(gateway, 2 * MB).body == digest(DATA[: 2 * MB])
    check = gateway.run("check")
    assert check.returncode == 0
    for part in "proxy_pass_header", "'X-B:'", "nginx_proxy_proxy_next_upstream_timeout has no effect", "response_buffering":
        assert part in check.stderr

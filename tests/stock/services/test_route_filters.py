"""Mirrors, deadlines, weights, filters and the names of TLS servers, without Kubernetes."""

import collections
import http.client
import socket
import ssl
import subprocess
import threading

import pytest
from harness import Gateway, Lab, free_port, request, wait_for
from mock_server import MockServer, Reply


def named(lab: Lab, name: str) -> MockServer:
    return MockServer(lab, lambda _: Reply(name.encode()))


def hanging(lab: Lab) -> MockServer:
    """A server that reads requests, and doesn't respond before the test ends."""
    ended = threading.Event()
    server = MockServer(lab, lambda _: Reply(ended.wait()))
    lab.callback(ended.set)
    return server


def with_plugins(lab: Lab, url: str, plugins: dict[str, object], *others: object, **service: object) -> Gateway:
    route = {"name": "all", "paths": ["/"], "plugins": [{"name": name, "config": config} for name, config in plugins.items()]}
    return lab.gateway({"services": [{"name": "main", "url": url, "routes": [route], **service}, *others]})


def copies(gateway: Gateway, result: str) -> int:
    start = f'troop_mirrored_requests_total{{result="{result}"}} '
    return next(int(line.removeprefix(start)) for line in gateway.metrics().splitlines() if line.startswith(start))


@pytest.mark.parametrize("size", [0, 10, 3_000_000])
def test_each_mirror_gets_the_request_with_its_changes(lab: Lab, size: int) -> None:
    main, one, two = (named(lab, name) for name in ("main", "one", "two"))
    plugins = {
        "request-mirror": {"mirrors": [{"service": "one"}, {"service": "two"}, {"service": "two", "percentage": 0}]},
        "route-filters": {"filters": [{"request_headers": {"set": [{"name": "X-Set", "value": "$(text)"}]}}]},
    }
    gateway = with_plugins(lab, main.url, plugins, {"name": "one", "url": one.url}, {"name": "two", "url": two.url})

    body = bytes(range(250)) * (size // 250) + b"x" * (size % 250)
    assert gateway.request("POST", "/orders?id=1", body).body == b"main"
    wait_for("both copies are sent", lambda: copies(gateway, "sent") == 2)

    for server in main, one, two:
        (received,) = server.received
        assert (received.method, received.path, received.headers["X-Set"]) == ("POST", "/orders?id=1", "$(text)")
        assert received.body == body


def test_mirrors_that_hang_are_down_or_missing_fail_no_request(lab: Lab) -> None:
    main, slow = named(lab, "main"), hanging(lab)
    config = {"mirrors": [{"service": name} for name in ("slow", "down", "missing")], "max_concurrent": 2, "timeout": 3_600_000}
    others = ({"name": "slow", "url": slow.url}, {"name": "down", "url": f"http://127.0.0.1:{free_port()}"})
    gateway = with_plugins(lab, main.url, {"request-mirror": config}, *others)

    for sent in range(1, 6):
        assert gateway.request("POST", "/", b"body").body == b"main"
        wait_for("the copy for the closed port has failed", lambda sent=sent: copies(gateway, "failed") == sent)

    wait_for("the slow mirror has its copies", lambda: len(slow.received) == 2)
    assert copies(gateway, "dropped") == 3 + 5


def test_a_rejected_request_is_not_mirrored(lab: Lab) -> None:
    main, mirror = named(lab, "main"), named(lab, "mirror")
    plugins = {"key-auth": {}, "request-mirror": {"mirrors": [{"service": "mirror"}]}}
    gateway = with_plugins(lab, main.url, plugins, {"name": "mirror", "url": mirror.url})
    assert gateway.request("GET", "/").status == 401
    assert (copies(gateway, "sent"), mirror.received) == (0, [])


@pytest.mark.parametrize("timeout", ["request_timeout", "attempt_timeout"])
def test_a_deadline_ends_a_request_without_a_retry(lab: Lab, timeout: str) -> None:
    server = hanging(lab)
    gateway = with_plugins(lab, server.url, {"request-deadline": {timeout: 500}})
    assert gateway.request("GET", "/").status == 504

    # The log is written in the background, and is only known to be complete when the gateway has stopped.
    gateway.child.terminate()
    assert gateway.child.wait(60) == 0
    assert gateway.log().count("took longer than its deadline of 500 ms") == 1


def test_a_deadline_aborts_a_response_that_never_pauses(lab: Lab) -> None:
    listener, ended = (lab.enter_context(socket.create_server(("127.0.0.1", free_port()))), threading.Event())
    lab.callback(ended.set)

    def trickle() -> None:
        with listener.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            while not ended.wait(0.02):
                try:
                    connection.sendall(b"1\r\nx\r\n")
                except OSError:
                    return

    threading.Thread(target=trickle, daemon=True).start()
    gateway = with_plugins(lab, f"http://127.0.0.1:{listener.getsockname()[1]}", {"request-deadline": {"request_timeout": 2000}})
    with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
        gateway.request("GET", "/")


def test_a_deadline_replaces_the_read_timeout(lab: Lab) -> None:
    server = MockServer(lab, lambda _: Reply(threading.Event().wait(0.2)))
    gateway = with_plugins(lab, server.url, {"request-deadline": {"request_timeout": 0}}, read_timeout=1)
    assert gateway.request("GET", "/").status == 200


def test_weighted_routes_keep_their_own_services_and_plugins(lab: Lab) -> None:
    gateway = lab.gateway()
    for name, weight in ("a", 3), ("b", 1), ("c", 0):
        gateway.admin("POST", "/services", {"name": name, "url": named(lab, name).url})
        gateway.admin("POST", f"/services/{name}/routes", {"name": name, "paths": ["/"], "tags": [f"troop:weight={weight}"]})
    gateway.admin("POST", "/services/b/plugins", {"name": "key-auth"})

    def outcomes(count: int) -> collections.Counter[object]:
        responses = (gateway.request("GET", "/") for _ in range(count))
        return collections.Counter(response.body if response.status == 200 else response.status for response in responses)

    # The bounds are six standard deviations from the mean of 100.
    seen = outcomes(400)
    assert set(seen) == {b"a", 401}
    assert 48 < seen[401] < 152

    gateway.admin("DELETE", "/routes/b")
    gateway.admin("PATCH", "/routes/a", {"tags": ["troop:weight=0"]})
    gateway.admin("PATCH", "/routes/c", {"tags": ["troop:weight=1"]})
    assert set(outcomes(20)) == {b"c"}


def test_a_rewrite_is_put_after_the_path_of_the_service(lab: Lab) -> None:
    server = named(lab, "main")
    rewrite = {"hostname": "inside.test", "path": {"prefix": "/shop/", "replacement": "/v2/"}}
    gateway = with_plugins(lab, f"{server.url}/base", {"route-filters": {"filters": [{"rewrite": rewrite}]}})
    gateway.request("GET", "/shop/a%20b?c=%2F")
    assert (server.received[0].path, server.received[0].headers["Host"]) == ("/base/v2/a%20b?c=%2F", "inside.test")


def test_a_preflight_request_needs_no_credential(lab: Lab) -> None:
    plugins = {"key-auth": {}, "cors-filter": {"origins": ["https://*.shop.test"], "methods": ["*"]}}
    gateway = with_plugins(lab, named(lab, "main").url, plugins)
    origin = {"Origin": "https://www.shop.test"}

    preflight = gateway.request("OPTIONS", "/", headers=origin | {"Access-Control-Request-Method": "PUT"})
    assert (preflight.status, preflight.headers["Access-Control-Allow-Methods"]) == (200, "PUT")
    rejected = gateway.request("PUT", "/", headers=origin)
    assert (rejected.status, rejected.headers["Access-Control-Allow-Origin"]) == (401, origin["Origin"])


def test_the_plugins_for_filters_cannot_be_global(lab: Lab) -> None:
    response = request(lab.gateway().admin_port, "POST", "/plugins", {"name": "cors-filter"})
    assert response.status == 400
    assert "'route'" in response.json()["message"]


def test_tags_name_the_server_and_what_its_certificate_must_have(lab: Lab) -> None:
    folder = lab.new_folder()

    def certificate(name: str, *options: str) -> str:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        subprocess.run(
            ["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-out", f"{name}.crt", *options],
            cwd=folder,
            check=True,
            capture_output=True,
        )
        return (folder / f"{name}.crt").read_text()

    gateway = lab.gateway()
    trusted, other = (gateway.admin("POST", "/ca_certificates", {"cert": certificate(name)})["id"] for name in ("ca", "other"))
    names = "subjectAltName=DNS:orders.inside.test,URI:spiffe://inside.test/orders"
    certificate("server", "-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE", "-addext", names)

    server_names = []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.crt", folder / "server.key")
    context.sni_callback = lambda _, name, __: server_names.append(name)
    server = named(lab, "orders")
    server.get_request = lambda: (context.wrap_socket((accepted := server.socket.accept())[0], server_side=True), accepted[1])

    gateway.admin("POST", "/services", {"name": "orders", "url": f"https://127.0.0.1:{server.port}", "tls_verify": True, "retries": 0})
    gateway.admin("POST", "/services/orders/routes", {"paths": ["/"], "preserve_host": True})

    uri = "troop:tls_uri=spiffe:%2F%2Finside.test%2Forders"
    for name, alternatives, authority, status in [
        ("orders.inside.test", [], trusted, 200),
        ("wrong.test", [], trusted, 502),
        ("wrong.test", ["troop:tls_san=orders.inside.test"], trusted, 200),
        ("wrong.test", ["troop:tls_san=*.inside.test"], trusted, 200),
        ("wrong.test", ["troop:tls_san=other.test", uri], trusted, 200),
        ("orders.inside.test", ["troop:tls_san=other.test", uri + "2"], trusted, 502),
        ("orders.inside.test", [uri], other, 502),
    ]:
        gateway.admin("PATCH", "/services/orders", {"tags": [f"troop:tls_name={name}", *alternatives], "ca_certificates": [authority]})
        assert gateway.request("GET", "/", headers={"Host": "shop.test"}).status == status, (name, alternatives)
        assert server_names.pop() == name
    assert {received.headers["Host"] for received in server.received} == {"shop.test"}

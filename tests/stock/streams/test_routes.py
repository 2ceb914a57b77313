"""Which route and plugins a session gets, and what the commands say about them."""

import json
from pathlib import Path

import pytest
from harness import Gateway, Lab, free_port, wait_for
from stream_gateway import StreamGateway, ask, read_all


def test_each_more_specific_route_takes_over(streams: StreamGateway) -> None:
    here = [{"ip": "127.0.2.1"}]
    for route in (
        {"destinations": [{"ip": "127.0.2.0/23"}]},
        {"destinations": [{"ip": "127.0.2.9/24"}]},
        {"destinations": [{"ip": "127.0.2.0/23", "port": streams.tcp}]},
        {"destinations": here},
        {"destinations": None, "sources": [{"ip": "127.0.4.0/24"}]},
        {"destinations": None, "sources": [{"ip": "127.0.4.1"}]},
        {"destinations": here, "sources": [{"ip": "127.0.4.0/24"}]},
        {"destinations": None, "expression": f'net.src.ip in 127.0.4.0/24 && net.dst.port == {streams.tcp} && net.protocol == "tcp"'},
    ):
        name = streams.publish(streams.says(str(route)), route=route)
        assert read_all(streams.connect("127.0.2.1", source="127.0.4.1")).decode() == str(route)
        explained = streams.node.admin("POST", "/explain", {"url": f"tcp://127.0.2.1:{streams.tcp}", "client_ip": "127.0.4.1"})
        assert (explained["route"]["name"], explained["response"]) == (name, None)


def test_server_names_choose_the_route(streams: StreamGateway) -> None:
    for pattern in ("*.shop.test", "*.eu.shop.test", "db.eu.shop.test"):
        streams.publish(streams.says(pattern), "tcp tls", {"snis": [pattern], "destinations": None})
    streams.publish(streams.says("expression"), "tls", {"expression": 'tls.sni ^= "x."', "destinations": None})
    found = [read_all(streams.connect_tls("127.0.0.1", f"{name}.shop.test")) for name in ("a", "a.eu", "DB.eu", "x")]
    assert found == [b"*.shop.test", b"*.eu.shop.test", b"db.eu.shop.test", b"expression"]
    assert read_all(streams.connect("127.0.0.1")) == b""
    for name in ("shop.test", None):
        with pytest.raises(OSError):
            streams.connect_tls("127.0.0.1", name)


def test_what_matches_no_route_is_closed_and_counted(streams: StreamGateway) -> None:
    port, before = streams.says("secret"), streams.rejected("no stream route")
    deleted = streams.publish(port)
    streams.node.admin("DELETE", f"/routes/{deleted}")
    for ip in (streams.publish(port, "tls"), streams.publish(port, "udp"), streams.publish(port, enabled=False), deleted):
        assert read_all(streams.connect(ip)) == b""
    streams.datagrams(streams.publish(port)).send(b"?")
    wait_for("all are counted", lambda: streams.rejected("no stream route") == before + 5, 30)


def test_ip_restriction_for_tcp_and_udp(streams: StreamGateway) -> None:
    tcp, udp = streams.publish(streams.says("hello")), streams.publish(streams.udp_echo(), "udp")
    for route in (tcp, udp):
        streams.plugin(route, "ip-restriction", allow=["127.0.0.2"])
        streams.plugin(route, "prometheus")
    assert [read_all(streams.connect(tcp, source=source)) for source in ("127.0.0.2", "127.0.0.3")] == [b"hello", b""]
    streams.datagrams(udp).send(b"?")
    for name in (tcp, udp):
        sample = f'kong_stream_sessions_total{{service="{name}",route="{name}",code="403",source="kong",workspace="default"}}'
        wait_for("it is counted", lambda sample=sample: streams.metric(sample) == 1, 30)


def test_logs_and_metrics_of_a_session(streams: StreamGateway, tmp_path: Path) -> None:
    log, port = tmp_path / "log", streams.serve(lambda server: server.sendall(server.recv(1) * 3))
    ip = streams.publish(port, "tls")
    streams.plugin(ip, "file-log", path=str(log), custom_fields_by_lua={"name": "return kong.router.get_route().name"})
    streams.plugin(ip, "prometheus", latency_metrics=True)
    assert ask(streams.connect_tls(ip, "log.test")) == b"???"
    record = json.loads(wait_for("a record", lambda: log.exists() and log.read_text()))
    assert record["session"].pop("tls")["version"] == "TLSv1.3"
    assert record["session"] == {"received": 1, "sent": 3, "status": 200, "server_port": streams.tls}
    assert (record["upstream"], record["latencies"].keys()) == ({"received": 3, "sent": 1}, {"kong", "session"})
    assert (record["name"], record["service"]["name"], record["tries"][0]["port"], "request" in record) == (ip, ip, port, False)
    assert streams.metric(f'kong_stream_sessions_total{{service="{ip}",route="{ip}",code="200",source="service"') == 1
    assert streams.metric(f'kong_bandwidth_bytes{{type="egress",service="{ip}"') == 3
    assert streams.metric(f'kong_session_duration_ms_count{{service="{ip}"') == 1
    assert streams.metric("kong_http_requests_total") == 0


def test_a_failed_session_is_listed_with_its_cause(streams: StreamGateway) -> None:
    ip = streams.publish(free_port(), retries=1)
    assert read_all(streams.connect(ip)) == b""
    [failed] = wait_for("it is listed", lambda: streams.node.admin("GET", f"/requests?route={ip}")["data"])
    assert (failed["status"], failed["reason"], len(failed["attempts"])) == (502, "connect: Connection refused", 2)


@pytest.fixture(scope="module")
def ports() -> dict[str, int]:
    return {name: free_port() for name in ("open", "keys", "lua", "unheard")}


@pytest.fixture(scope="module")
def declared(shared_lab: Lab, streams: StreamGateway, ports: dict[str, int]) -> Gateway:
    routes = {name: {"name": name, "protocols": ["tcp"], "destinations": [{"port": port}]} for name, port in ports.items()}
    routes["keys"]["plugins"] = [{"name": "key-auth"}]
    routes["lua"]["plugins"] = [{"name": "pre-function", "protocols": ["tcp"], "config": {"access": ["return"]}}]
    routes["twin"] = routes["unheard"] | {"name": "twin"}
    config = {
        "services": [{"name": "db", "url": f"tcp://127.0.0.1:{streams.says('hello')}", "routes": list(routes.values())}],
        "routes": [{"name": "web", "paths": ["/"], "plugins": [{"name": "request-termination", "config": {"status_code": 200}}]}],
        "plugins": [
            {"name": "rate-limiting", "config": {"minute": 100, "policy": "local"}},
            {"name": "ip-restriction", "protocols": ["tcp"], "config": {"deny": ["127.0.0.1"]}},
        ],
    }
    return shared_lab.gateway(config, stream_listen=", ".join(f"127.0.0.1:{ports[name]}" for name in ("open", "keys", "lua")))


def test_protocols_tell_requests_from_streams(streams: StreamGateway, declared: Gateway, ports: dict[str, int]) -> None:
    assert declared.request("GET", "/").status == 200
    assert [read_all(streams.connect("127.0.0.1", ports["open"], source)) for source in ("127.0.0.1", "127.0.0.2")] == [b"", b"hello"]


def test_a_guard_that_cannot_run_closes_its_route(streams: StreamGateway, declared: Gateway, ports: dict[str, int]) -> None:
    assert [read_all(streams.connect("127.0.0.1", ports[name], "127.0.0.2")) for name in ("keys", "lua")] == [b"", b""]
    assert declared.admin("GET", "/routes/keys/effective")["access"]["summary"] == "closed, key-auth can't run on streams"
    declared.wait_for_log("a plugin can't run on streams")
    declared.wait_for_log("a plugin doesn't protect a stream route")


def test_explain(declared: Gateway, ports: dict[str, int]) -> None:
    for scheme, name, expected in (
        ("tcp", "open", ["The service db gets the session", "only run for requests: rate-limiting", "different destination"]),
        ("tcp", "keys", ["The plugin key-auth closes the session"]),
        ("udp", "open", ["no route matches", "different protocol", "stream_listen has no port"]),
    ):
        text = declared.run("explain", f"{scheme}://127.0.0.1:{ports[name]}", "--client-ip", "10.0.0.1").stdout
        assert all(part in text for part in expected), text
        assert ("stream_listen" in text) == (scheme == "udp")


def test_lint(declared: Gateway) -> None:
    done = declared.run("config", "lint", declared.folder / "kong.yml")
    for expected in (
        "route 'keys' has the plugin key-auth, which can't run on streams",
        "route 'unheard' has the same conditions as route 'twin'",
        "route 'open' is open to all addresses",
        "these plugins don't run on it: rate-limiting",
    ):
        assert expected in done.stdout + done.stderr


def test_check(declared: Gateway) -> None:
    done = declared.run("check")
    assert done.returncode == 0, done.stderr
    assert "route unheard gets no traffic" in done.stderr and "route keys is closed" in done.stderr and "route open" not in done.stderr

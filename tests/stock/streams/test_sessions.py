"""Relaying, balancing, limits, reloads and stops."""

import contextlib
import os
import queue
import re
import signal
import socket
import ssl
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import Lab, free_port, listens, wait_for
from stream_gateway import CERTIFICATES, StreamGateway, ask, echo, read_all, trusting_all


def test_concurrent_transfers_arrive_unchanged_beside_aborted_ones(streams: StreamGateway) -> None:
    ip = streams.publish(streams.serve(echo))

    def transfer(number: int) -> bool:
        data = os.urandom(100_003) * 120
        with streams.connect(ip) as client, ThreadPoolExecutor(1) as reader:
            if number % 2:
                # leaves bytes in the gateway's pipes
                client.settimeout(0.3)
                with contextlib.suppress(TimeoutError):
                    client.sendall(data * 3)
                return True
            received = reader.submit(read_all, client)
            client.sendall(data)
            client.shutdown(socket.SHUT_WR)
            return received.result() == data

    with ThreadPoolExecutor(3) as threads:
        assert all(threads.map(transfer, range(9)))


def test_the_client_can_send_after_the_server_has_finished(streams: StreamGateway) -> None:
    received: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    ip = streams.publish(streams.serve(lambda server: (server.shutdown(socket.SHUT_WR), received.put(read_all(server)))))
    with streams.connect(ip) as client:
        assert read_all(client) == b""
        client.sendall(b"late")
    assert received.get(timeout=30) == b"late"


def test_a_tls_client_can_receive_after_it_has_finished(streams: StreamGateway) -> None:
    ip = streams.publish(streams.serve(lambda server: server.sendall(read_all(server))), "tls")
    data = os.urandom(100_003) * 80
    with streams.connect_tls(ip, None) as client:
        client.sendall(data)
        socket.socket.shutdown(client, socket.SHUT_WR)
        assert read_all(client) == data


def test_a_reset_ends_the_other_side(streams: StreamGateway) -> None:
    ended: queue.SimpleQueue[None] = queue.SimpleQueue()
    with streams.connect(streams.publish(streams.serve(lambda server: ended.put(echo(server))))) as client:
        assert ask(client) == b"?"
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    ended.get(timeout=30)


def test_idle_connections_hold_no_buffers_or_pipes(streams: StreamGateway) -> None:
    process, ip = Path(f"/proc/{streams.node.child.pid}"), streams.publish(streams.serve(echo))

    def usage() -> tuple[int, int]:
        return int(re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())[0]), len(os.listdir(process / "fd"))

    kilobytes, descriptors = usage()
    with contextlib.ExitStack() as stack:
        for _ in range(300):
            client = stack.enter_context(streams.connect(ip))
            client.sendall(bytes(100_000))
            assert len(client.makefile("rb").read(100_000)) == 100_000
        assert usage()[0] - kilobytes < 300 * 16
        assert usage()[1] - descriptors < 300 * 2 + 30


def test_only_silence_in_both_directions_ends_a_connection(streams: StreamGateway) -> None:
    def tick(server: socket.socket) -> None:
        for _ in range(30):
            server.sendall(b".")
            time.sleep(0.1)
        read_all(server)

    assert read_all(streams.connect(streams.publish(streams.serve(tick), read_timeout=2000, write_timeout=1))) == b"." * 30


def test_connections_are_balanced_and_retried(streams: StreamGateway) -> None:
    pool = streams.pool([streams.says("a"), streams.says("b"), free_port()], healthchecks={"passive": {"unhealthy": {"tcp_failures": 1}}})
    ip = streams.publish(1, host=pool)
    assert {read_all(streams.connect(ip)) for _ in range(12)} == {b"a", b"b"}
    assert streams.health(pool) == ["HEALTHY", "HEALTHY", "UNHEALTHY"]


def test_active_checks_follow_a_server_without_http(streams: StreamGateway) -> None:
    port, active = free_port(), {"healthy": {"interval": 0.2, "successes": 1}, "unhealthy": {"interval": 0.2, "tcp_failures": 1}}
    pool = streams.pool([port], healthchecks={"active": active})
    ip = streams.publish(1, host=pool)
    wait_for("it is unhealthy", lambda: streams.health(pool) == ["UNHEALTHY"])
    streams.says("back", port)
    wait_for("it is used again", lambda: read_all(streams.connect(ip)) == b"back")


def test_least_connections_counts_open_sessions(streams: StreamGateway) -> None:
    ports = [streams.serve(lambda server: (server.sendall(b"slow"), read_all(server))), streams.says("fast")]
    ip, held = streams.publish(1, host=streams.pool(ports, algorithm="least-connections")), []
    for _ in range(30):
        client = streams.connect(ip)
        if client.recv(4) == b"slow":
            held.append(client)
        else:
            client.close()
    assert 1 <= len(held) <= 6


@pytest.mark.parametrize(("preserves", "expected"), [(True, b"client.test"), (False, b"pool.test")])
def test_the_server_name_for_a_tls_service(streams: StreamGateway, preserves: bool, expected: bytes) -> None:
    context, names = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    context.load_cert_chain(CERTIFICATES / "upstream.crt", CERTIFICATES / "upstream.key")
    context.sni_callback = lambda _socket, name, _context: names.append(name)
    port = streams.serve(lambda server: context.wrap_socket(server, server_side=True).sendall(names[0].encode()))
    pool = streams.pool([port], host_header="pool.test")
    ip = streams.publish(1, "tls", {"preserve_host": preserves}, protocol="tls", tls_verify=False, host=pool)
    assert read_all(streams.connect_tls(ip, "client.test")) == expected


def client_hello(name: str, protocols: int = 1, record_size: int = 16384) -> bytes:
    """The first flight of OpenSSL, in records of this size."""
    context, sent, message = trusting_all(), ssl.MemoryBIO(), b""
    context.set_alpn_protocols(["p" * 250] * protocols)
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    while header := sent.read(5):
        message += sent.read(int.from_bytes(header[3:]))
    parts = (message[at : at + record_size] for at in range(0, len(message), record_size))
    return b"".join(b"\x16\x03\x01" + len(part).to_bytes(2) + part for part in parts)


@pytest.mark.parametrize(("protocols", "record_size", "packet_size"), [(1, 16384, 9999), (1, 50, 7), (40, 16384, 1400), (40, 512, 99999)])
def test_a_split_hello_and_early_data_pass_unchanged(streams: StreamGateway, protocols: int, record_size: int, packet_size: int) -> None:
    ip = streams.publish(streams.serve(echo), "tls_passthrough", {"snis": ["split.test"]})
    flight = client_hello("Split.Test.", protocols, record_size) + b"\x14\x03\x03\x00\x01\x01" + b"\x17\x03\x03\x00\x20" + bytes(32)
    with streams.connect(ip, streams.tls) as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for at in range(0, len(flight), packet_size):
            client.sendall(flight[at : at + packet_size])
            time.sleep(0.001)
        client.shutdown(socket.SHUT_WR)
        assert read_all(client) == flight


def test_a_large_or_invalid_hello_is_rejected(streams: StreamGateway) -> None:
    ip, before = streams.publish(streams.says("hello"), "tls_passthrough", {"snis": ["big.test"]}), streams.rejected("no ClientHello")
    for flight in (client_hello("big.test", 70), b"GET / HTTP/1.1\r\n\r\n"):
        with streams.connect(ip, streams.tls) as client:
            client.sendall(flight)
            assert read_all(client) == b""
    assert streams.rejected("no ClientHello") == before + 2


def test_datagrams_keep_their_size_order_and_session(streams: StreamGateway) -> None:
    ip = streams.publish(streams.udp_echo(), "udp")
    first, second = streams.datagrams(ip), streams.datagrams(ip)
    sent = [b"", os.urandom(65507), *(b"%d" % number for number in range(40))]
    for datagram in sent:
        first.send(datagram)
    assert [first.recv(65536) for _ in sent] == sent
    assert ask(first, b"port") == ask(first, b"port") != ask(second, b"port")


def test_a_refused_datagram_makes_its_target_unhealthy(streams: StreamGateway) -> None:
    pool = streams.pool([streams.udp_echo(), free_port()], healthchecks={"passive": {"unhealthy": {"tcp_failures": 1}}})
    ip = streams.publish(1, "udp", host=pool)
    for _ in range(4):
        streams.datagrams(ip).send(b"?")
    wait_for("one is unhealthy", lambda: streams.health(pool) == ["HEALTHY", "UNHEALTHY"], 30)
    assert {ask(streams.datagrams(ip)) for _ in range(4)} == {b"?"}


@pytest.fixture(scope="module")
def limited(shared_lab: Lab) -> StreamGateway:
    return StreamGateway(shared_lab, stream_connection_limit=2, stream_udp_session_limit=1, nginx_stream_preread_timeout="200ms")


def test_a_silent_client_is_closed_before_it_is_routed(limited: StreamGateway) -> None:
    for port, reason in ((limited.tls, "no ClientHello"), (limited.proxied, "no PROXY header")):
        assert read_all(limited.connect("127.0.0.1", port)) == b""
        assert limited.rejected(reason) == 1


def test_connections_above_the_limit_are_closed(limited: StreamGateway) -> None:
    ip = limited.publish(limited.serve(echo))
    for rejected in (1, 2):
        with limited.connect(ip) as first, limited.connect(ip) as second:
            assert (ask(first), ask(second), read_all(limited.connect(ip))) == (b"?", b"?", b"")
        assert limited.rejected("too many streams") == rejected
        wait_for("both have ended", lambda: limited.metric('troop_stream_sessions{protocol="tcp"}') == 0)


def test_udp_sessions_above_the_limit_need_one_to_expire(limited: StreamGateway) -> None:
    ip = limited.publish(limited.udp_echo(), "udp", read_timeout=2000, write_timeout=2000)
    first, second = limited.datagrams(ip), limited.datagrams(ip)
    assert ask(first) == b"?"
    second.send(b"dropped")
    wait_for("the first has expired", lambda: limited.metric('troop_stream_sessions{protocol="udp"}') == 0)
    assert (ask(second), limited.rejected("too many UDP sessions")) == (b"?", 1)


@pytest.mark.parametrize("udp_flags", ["", "reuseport"])
def test_sessions_survive_changes_and_reloads_and_drain_at_a_stop(lab: Lab, udp_flags: str) -> None:
    streams = StreamGateway(lab, udp_flags, nginx_worker_processes=2)
    tcp, udp = streams.publish(streams.serve(echo)), streams.publish(streams.udp_echo(), "udp")
    client, senders = streams.connect(tcp), [streams.datagrams(udp) for _ in range(8)]
    ports = [ask(sender, b"port") for sender in senders]
    assert ask(client) == b"?"
    streams.node.admin("DELETE", f"/routes/{tcp}")
    idle = streams.connect("127.0.0.1", streams.node.port)
    assert streams.node.run("reload").returncode == 0
    read_all(idle)  # until the old workers' grace has ended
    assert ask(streams.connect(streams.publish(streams.serve(echo)))) == ask(streams.datagrams(udp)) == ask(client) == b"?"
    assert [ask(sender, b"port") for sender in senders] == ports
    streams.node.child.send_signal(signal.SIGQUIT)
    wait_for("the port is closed", lambda: not listens(streams.tcp))
    assert ask(client) == b"?"
    client.close()
    assert streams.node.child.wait(25) == 0


def test_a_session_that_is_cut_at_a_stop_is_logged(lab: Lab) -> None:
    streams = StreamGateway(lab, nginx_main_worker_shutdown_timeout="200ms", proxy_stream_access_log="logs/streams.log basic")
    client = streams.connect(streams.publish(streams.serve(lambda server: (server.sendall(server.recv(1) * 2), read_all(server)))))
    assert ask(client) == b"??"
    streams.node.child.send_signal(signal.SIGQUIT)
    assert (read_all(client), streams.node.child.wait(30)) == (b"", 0)
    assert re.fullmatch(r"127\.0\.0\.1 \[.+\] TCP 200 2 1 \d+\.\d{3}\n", (streams.node.folder / "logs/streams.log").read_text())


def test_the_server_learns_the_client_that_a_trusted_proxy_has_named(lab: Lab) -> None:
    streams = StreamGateway(lab, nginx_sproxy_proxy_protocol="on", trusted_ips="127.0.0.1")
    ip = streams.publish(streams.serve(echo))
    for source, expected in (("127.0.0.1", f"TCP6 2001:db8::1 ::ffff:{ip} 7"), ("127.0.0.2", f"TCP4 127.0.0.2 {ip} {{}}")):
        with streams.connect(ip, streams.proxied, source) as client:
            client.sendall(b"PROXY TCP6 2001:db8::1 ::1 7 8\r\ndata")
            client.shutdown(socket.SHUT_WR)
            assert read_all(client).decode() == f"PROXY {expected.format(client.getsockname()[1])} {streams.proxied}\r\ndata"


def test_an_ipv6_listener_can_serve_ipv4_clients(lab: Lab, streams: StreamGateway) -> None:
    port = free_port()
    route = {"sources": [{"ip": "127.0.0.0/8"}, {"ip": "::1"}], "destinations": [{"ip": "127.0.0.5"}, {"ip": "::1"}]}
    servers = {"tcp": streams.serve(echo), "udp": streams.udp_echo()}
    services = [{"url": f"{name}://127.0.0.1:{at}", "routes": [route | {"protocols": [name]}]} for name, at in servers.items()]
    lab.gateway({"services": services}, stream_listen=f"[::]:{port} ipv6only=off, [::]:{port} udp ipv6only=off")
    for family, ip in ((socket.AF_INET, "127.0.0.5"), (socket.AF_INET6, "::1")):
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(family, kind) as client:
                client.settimeout(30)
                client.connect((ip, port))
                assert ask(client) == b"?"

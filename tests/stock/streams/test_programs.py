"""PostgreSQL, Redis, dnsmasq and HAProxy with stream routes."""

import os
import shutil
import subprocess
from pathlib import Path

import dns.message
import dns.query
import pytest
from harness import Lab, free_port, wait_for
from stream_gateway import CERTIFICATES, StreamGateway, read_all


def run(*command: object) -> str:
    done = subprocess.run([str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return done.stdout.strip()


def test_psql_with_and_without_its_own_tls(lab: Lab, streams: StreamGateway) -> None:
    folder, port = lab.new_folder(), free_port()
    subprocess.run(["initdb", "--no-sync", "--no-locale", "-Atrust", "-Upostgres", folder], check=True)
    for ending in ("crt", "key"):
        copy = shutil.copy(CERTIFICATES / f"upstream.{ending}", folder / f"server.{ending}")
        os.chmod(copy, 0o600)
    server = lab.start("postgres", "-D", folder, "-p", port, "-k", "", "-l", "-F")
    lab.callback(lambda: (server.child.terminate(), server.child.wait()))
    wait_for("PostgreSQL is ready", lambda: subprocess.call(["pg_isready", "-qh127.0.0.1", f"-p{port}"]) == 0)
    target = f"hostaddr={streams.publish(port)} port={streams.tcp} host=up.test user=postgres sslrootcert={CERTIFICATES / 'ca.crt'}"
    for mode in ("disable", "verify-full"):
        rows = run("psql", f"{target} sslmode={mode}", "-XAtc", "select generate_series(1, 50000)")
        assert rows.split() == [str(number) for number in range(1, 50001)]


@pytest.fixture(scope="module")
def redis(shared_lab: Lab) -> tuple[int, int]:
    """The ports without and with TLS. The latter requires a client certificate."""
    plain, secure = free_port(), free_port()
    files = {"cert": "upstream.crt", "key": "upstream.key", "ca-cert": "ca.crt"}
    options = [word for kind, name in files.items() for word in (f"--tls-{kind}-file", CERTIFICATES / name)]
    shared_lab.start("redis-server", "--bind", "127.0.0.1", "--port", plain, "--tls-port", secure, *options, port=secure)
    return plain, secure


def add_certificate(streams: StreamGateway, name: str, **fields: object) -> str:
    pair = {"cert": (CERTIFICATES / f"{name}.crt").read_text(), "key": (CERTIFICATES / f"{name}.key").read_text()}
    return streams.node.admin("POST", "/certificates", pair | fields)["id"]


def test_redis_cli_with_tcp_and_terminated_tls(streams: StreamGateway, redis: tuple[int, int]) -> None:
    ip = streams.publish(redis[0], "tcp tls", {"snis": ["a.test"]})
    add_certificate(streams, "exact", snis=["a.test"])
    assert run("redis-cli", "-h", ip, "-p", streams.tcp, "set", "a", "1") == "OK"
    assert run("redis-cli", "-h", ip, "-p", streams.tls, "--tls", "--sni", "a.test", "--cacert", CERTIFICATES / "ca.crt", "get", "a") == "1"


def test_redis_cli_shows_its_certificate_to_the_server(streams: StreamGateway, redis: tuple[int, int]) -> None:
    ip = streams.publish(redis[1], "tls_passthrough", {"snis": ["up.test"]})
    files = ["--cacert", CERTIFICATES / "ca.crt", "--cert", CERTIFICATES / "client.crt", "--key", CERTIFICATES / "client.key"]
    assert run("redis-cli", "-h", ip, "-p", streams.tls, "--tls", "--sni", "up.test", *files, "ping") == "PONG"


def test_the_gateway_uses_mutual_tls_to_redis(streams: StreamGateway, redis: tuple[int, int]) -> None:
    service = {"protocol": "tls", "tls_verify": True, "client_certificate": {"id": add_certificate(streams, "client")}}
    for authority in ("ca", "otherca"):
        trusted = streams.node.admin("POST", "/ca_certificates", {"cert": (CERTIFICATES / f"{authority}.crt").read_text()})
        ip = streams.publish(redis[1], ca_certificates=[trusted["id"]], **service)
        assert (run("redis-cli", "-h", ip, "-p", streams.tcp, "ping") == "PONG") == (authority == "ca")


def test_dns_over_udp_and_tcp_on_one_port(lab: Lab, streams: StreamGateway) -> None:
    port = free_port()
    lab.start("dnsmasq", "-dzRh", "-C/dev/null", "-a127.0.0.1", f"-p{port}", "--address=/shop.test/192.0.2.7", port=port)
    ip = streams.publish(port, "tcp udp")
    for send in (dns.query.udp, dns.query.tcp):
        assert send(dns.message.make_query("shop.test", "A"), ip, 30, streams.udp).answer[0][0].address == "192.0.2.7"


@pytest.mark.parametrize("option", ["send-proxy", "send-proxy-v2"])
def test_haproxy_names_the_client(lab: Lab, streams: StreamGateway, tmp_path: Path, option: str) -> None:
    ip, port = streams.publish(streams.says("hello"), route={"sources": [{"ip": "127.0.0.9"}]}), free_port()
    server = f"server troop {ip}:{streams.proxied} source 127.0.0.1 {option}"
    (tmp_path / "config").write_text(f"global\nmaxconn 10\nlisten front\nbind 127.0.0.1:{port}\n{server}\n")
    lab.start("haproxy", "-f", tmp_path / "config", port=port)
    assert read_all(streams.connect("127.0.0.1", port, "127.0.0.9")) == b"hello"
    assert read_all(streams.connect("127.0.0.1", port, "127.0.0.8")) == b""

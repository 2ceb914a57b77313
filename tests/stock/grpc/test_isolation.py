"""Calls that are large, stalled or late harm no others, and other servers than grpcio work too."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import grpc
from echo_gateway import CERTIFICATES, Chat, EchoGateway, status
from echo_server import OPTIONS, Note, services
from harness import Lab, free_port, wait_for
from test_calls import stalled


def test_metadata_above_the_limit_of_the_server_is_not_sent(echo: EchoGateway) -> None:
    server = echo.new_server(max_metadata_size=8192, absolute_max_metadata_size=8192)
    stub = echo.stub(port=server.port)
    chat = Chat(stub)
    call = stub.Say.future(Note(), metadata=[("authorization", "a" * 14_000)])
    assert (call.code().name, call.details()) == ("INVALID_ARGUMENT", "Request header fields too large")
    assert status(stub, [("authorization", "a" * 6000)]) == "OK"
    chat.close()
    assert len({call.peer for call in server.calls}) == 1
    wait_for("the reason", lambda: "exceed the upstream's limit of 8192 bytes" in echo.node.log())


def test_uploads_that_the_server_does_not_read_hold_up_no_other_call(echo: EchoGateway) -> None:
    stub, taken = echo.stub(port=echo.new_server(**{"http2.bdp_probe": 0}).port), []

    def notes() -> Iterator[Note]:
        while True:
            taken.append(1)
            yield Note(hang=True, data=bytes(100_000))

    uploads = [stub.Join.future(notes()) for _ in range(12)]
    stalled(lambda: len(taken))
    assert status(stub, timeout=20, data=bytes(1_000_000)) == "OK"
    for upload in uploads:
        upload.cancel()


def test_timeouts_are_no_flood(echo: EchoGateway) -> None:
    # This server only knows that calls are open, so it needs no thread for each.
    port = free_port()
    script = f"require('http2').createServer().on('stream', (s) => s.on('error', () => {{}})).listen({port}, '127.0.0.1')"
    echo.lab.start("node", "-e", script, port=port)
    host = echo.publish()
    echo.publish(route={"hosts": [host], "paths": ["/demo.Echo/Say"], "strip_path": False}, port=port)
    stub = echo.client(host)

    chat = Chat(stub)
    for _ in range(25):
        calls = [stub.Say.future(Note(), timeout=0.3) for _ in range(100)]
        assert {call.code() for call in calls} == {grpc.StatusCode.DEADLINE_EXCEEDED}
    chat.ping()
    chat.close()


def test_responses_that_are_not_read_have_a_limit_for_the_node(lab: Lab) -> None:
    echo, port = EchoGateway(lab), free_port()
    # Each call gets one endless message, as fast as flow control allows.
    script = f"""
        const chunk = Buffer.alloc(65536);
        require('http2').createServer({{maxSessionMemory: 1000}}).on('stream', (stream) => {{
            stream.on('error', () => {{}}).respond({{':status': 200, 'content-type': 'application/grpc'}});
            const send = () => stream.write(chunk, (error) => error || send());
            stream.write(Buffer.from([0, 0, 0, 0, 0, 0, 127, 255, 255, 255]), send);
        }}).listen({port}, '127.0.0.1')
    """
    lab.start("node", "-e", script, port=port)

    def megabytes() -> int:
        return int(re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{echo.node.child.pid}/status").read_text())[0]) // 1024

    host, before = echo.publish(port=port), megabytes()
    calls = []
    for number in range(8):
        # Channels with equal options would share a connection.
        stub = echo.client(host, ("grpc.primary_user_agent", str(number)))
        calls += [stub.Repeat(Note()) for _ in range(120)]
    for call in calls:
        call.initial_metadata()
    # With a full window for each of these 960 calls, it would be over 240 MB.
    assert stalled(megabytes) - before < 180
    assert status(echo.stub(), data=bytes(1_000_000)) == "OK"


def test_a_success_of_the_gateway_has_a_status(echo: EchoGateway) -> None:
    call = echo.stub({"request-termination": {"status_code": 200}}).Repeat(Note())
    assert (list(call), call.code().name) == ([], "OK")


def test_calls_pass_through_a_tls_route(lab: Lab) -> None:
    port = free_port()
    echo = EchoGateway(lab, stream_listen=f"127.0.0.1:{port} ssl")
    echo.publish(route={"protocols": ["tls"], "hosts": None, "snis": ["localhost"]}, protocol="tcp")
    trusted = grpc.ssl_channel_credentials((CERTIFICATES / "ca.crt").read_bytes())
    with grpc.secure_channel(f"localhost:{port}", trusted, OPTIONS) as channel:
        assert status(services.EchoStub(channel)) == "OK"


def test_the_log_names_the_flag_that_a_port_lacks(lab: Lab) -> None:
    node = lab.gateway(log_level="info")
    with grpc.insecure_channel(f"127.0.0.1:{node.port}", OPTIONS) as channel:
        assert status(services.EchoStub(channel)) == "UNAVAILABLE"
    wait_for("the reason", lambda: "on a port without the flag http2" in node.log(), 30)


def test_etcd_and_its_client_use_grpc_go(lab: Lab, echo: EchoGateway) -> None:
    port = free_port()
    url, peers = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
    lab.start(
        "etcd", "--unsafe-no-fsync", "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peers, port=port
    )
    echo.publish(route={"hosts": None, "paths": ["/etcdserverpb."], "strip_path": False}, port=port)
    etcdctl = ["etcdctl", "--command-timeout=60s", "--dial-timeout=60s", f"--endpoints=127.0.0.1:{echo.node.port}"]

    value = b"0123456789" * 100_000
    subprocess.run([*etcdctl, "put", "key"], input=value, check=True)
    assert subprocess.check_output([*etcdctl, "get", "--print-value-only", "key"]) == value + b"\n"

    watch = lab.start(*etcdctl, "watch", "--rev=1", "other")
    subprocess.run([*etcdctl, "put", "other", "changed"], check=True)
    wait_for("the change is streamed", lambda: "changed" in watch.log())

    failed = subprocess.run([*etcdctl, "get", "--rev=99", "key"], capture_output=True, text=True, check=False)
    assert "required revision is a future revision" in failed.stderr

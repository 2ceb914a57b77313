"""nginx, and upstreams that do what a test tells them."""

import contextlib
import getpass
import hashlib
import http.server
import random
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

from harness import Gateway, Lab, Process

MB = 1 << 20
DATA = random.Random(1).randbytes(30 * MB)


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).hexdigest().encode()


def curl(*arguments: str, body: bytes = b"") -> bytes:
    command = ["curl", "--silent", "--noproxy", "*", "--max-time", "120", *arguments]
    return subprocess.run(command, input=body, capture_output=True, check=True).stdout


def service(name: str, url: str, route: dict[str, object] | None = None, **fields: object) -> dict[str, object]:
    """A service with a route. The servers of these tests have self-signed certificates, which nginx doesn't verify either."""
    if url.startswith("https:"):
        fields = {"tls_verify": False, **fields}
    return {"name": name, "url": url, "routes": [{"paths": [f"/{name}/"], **(route or {})}], **fields}


def temp_file_bytes(gateway: Gateway) -> int:
    return int(gateway.metrics().split("\ntroop_temp_file_bytes ")[1].split()[0])


def start_nginx(lab: Lab, port: int, directives: str) -> Process:
    folder = lab.new_folder()
    paths = "".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(
        f"daemon off; user {getpass.getuser()}; pid pid; error_log stderr; events {{}}"
        f"http {{ access_log off; client_max_body_size 0; {paths} {directives} }}"
    )
    return lab.start("nginx", "-e", "stderr", "-p", folder, "-c", "nginx.conf", port=port)


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, lab: Lab, handler: type[socketserver.BaseRequestHandler], certificate: Path | None = None) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()
        lab.callback(self.server_close)
        lab.callback(self.shutdown)


class Peer(http.server.BaseHTTPRequestHandler):
    """The upstream's side of an HTTP/1.1 request."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        SCRIPTS[int(self.path.split("?")[0][1:])](self)

    do_HEAD = do_POST = do_PUT = do_GET

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            super().handle()

    def begin(self, status: int, *headers: str) -> None:
        self.close_connection = "Connection: close" in headers
        self.wfile.write("\r\n".join([f"HTTP/1.1 {status} Status", *headers, "", ""]).encode())

    def reply(self, status: int, *headers: str, body: bytes = b"") -> None:
        self.begin(status, *headers, f"Content-Length: {len(body)}")
        if self.command != "HEAD":
            self.wfile.write(body)


SCRIPTS: list[Callable[[Peer], None]] = []


def script(respond: Callable[[Peer], None], route: str = "plain") -> str:
    """The path at which the upstream responds like this."""
    SCRIPTS.append(respond)
    return f"/{route}/{len(SCRIPTS) - 1}"

"""Starts gateways and other servers on free ports of 127.0.0.1."""

import contextlib
import http.client
import json
import os
import random
import secrets
import signal
import socket
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

TROOP = os.environ["TROOP"]
STOCK = Path(os.environ["STOCK"])
REPOSITORY = Path(__file__).parents[2]
# As in tests/support/command.rs, gateways don't get the certificate authorities of this machine.
SYSTEM_AUTHORITIES = {"SSL_CERT_FILE": REPOSITORY / "tests/support/ssl/system-authority.crt", "SSL_CERT_DIR": ""}


def reserved_ports():
    """Reserves blocks of ports with the locks of tests/support/ports.rs."""
    blocks = list(range(10_000, 30_000, 32))
    random.shuffle(blocks)
    for block in blocks:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as lock:
            try:
                lock.bind(f"\0troop-test-ports-{block}")
            except OSError:
                continue
            # The socket stays open until the process ends.
            lock.detach()
        yield from filter(is_free, range(block, block + 32))


def is_free(port):
    with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
        return True
    return False


free_port = reserved_ports().__next__


def listens(port):
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", port)) == 0


def wait_for(what, condition, seconds=90):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.05)
    return result


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self):
        return json.loads(self.body)


def request(port, method, path, body=None, headers=None, host="127.0.0.1"):
    """Sends a request on a new connection. A dict or list is sent as JSON."""
    headers = headers or {}
    if isinstance(body, dict | list):
        body, headers = json.dumps(body), {"Content-Type": "application/json", **headers}
    with contextlib.closing(http.client.HTTPConnection(host, port, timeout=60)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


class Process:
    def __init__(self, folder, command, port, env, **options):
        self.folder, self.command, self.port, self.options = folder, [str(word) for word in command], port, options
        # Some servers, such as Vault, write into the home folder.
        self.env = {**os.environ, "HOME": str(folder), **{name: str(value) for name, value in env.items()}}
        self.spawn()

    def spawn(self):
        with open(self.folder / "output", "ab") as output:
            options = {"cwd": self.folder, "stdin": subprocess.DEVNULL, "stdout": output, "stderr": output, **self.options}
            self.child = subprocess.Popen(self.command, env=self.env, start_new_session=True, **options)

    def is_ready(self):
        assert self.child.poll() is None, f"{self.command[0]} has ended:\n{self.log()}"
        return self.port is None or listens(self.port)

    def wait(self):
        wait_for(f"{self.command[0]} is ready", self.is_ready)
        return self

    def log(self):
        return (self.folder / "output").read_text(errors="replace")

    def wait_for_log(self, text: str) -> None:
        """A gateway writes its log in the background, so a line may appear after the response that it is about."""
        wait_for(f"the log has {text!r}", lambda: text in self.log())

    def kill(self):
        if self.child.returncode is None:
            os.killpg(self.child.pid, signal.SIGKILL)
            self.child.wait()

    def restart(self):
        self.kill()
        self.spawn()
        return self.wait()


class Gateway(Process):
    def __init__(self, folder, config, env, settings, launcher=()):
        port, self.admin_port, self.status_port = free_port(), free_port(), free_port()
        self.url = f"http://127.0.0.1:{port}"
        defaults = {
            "prefix": folder,
            # `more_listen` continues the setting: " http2", or ", 127.0.0.1:1234 ssl"
            "proxy_listen": f"127.0.0.1:{port}{settings.pop('more_listen', '')}",
            "admin_listen": f"127.0.0.1:{self.admin_port}",
            "status_listen": f"127.0.0.1:{self.status_port}",
            "admin_gui_listen": "off",
            "nginx_worker_processes": 1,
            "proxy_error_log": "/dev/stderr",
        }
        if config is not None:
            (folder / "kong.yml").write_text(config if isinstance(config, str) else json.dumps({"_format_version": "3.0", **config}))
            defaults |= {"database": "off", "declarative_config": folder / "kong.yml"}
        variables = {f"KONG_{name.upper()}": value for name, value in (defaults | settings).items()}
        super().__init__(folder, [*launcher, TROOP, "start"], port, SYSTEM_AUTHORITIES | variables | (env or {}))

    def is_ready(self):
        return super().is_ready() and listens(self.status_port) and request(self.status_port, "GET", "/status/ready").status == 200

    def request(self, method, path, body=None, headers=None):
        return request(self.port, method, path, body, headers)

    def admin(self, method, path, body=None):
        """Calls the Admin API, which must succeed."""
        response = request(self.admin_port, method, path, body)
        assert response.status < 300, f"{method} {path}: {response.status} {response.body}"
        return response.json() if response.body else None

    def metrics(self):
        return request(self.status_port, "GET", "/metrics").body.decode()

    def run(self, *arguments):
        """Runs a command, such as `reload`, with this node's settings."""
        return subprocess.run([TROOP, *arguments], env=self.env, capture_output=True, text=True, timeout=60, check=False)


class Lab(contextlib.ExitStack):
    """Owns processes. Each has a folder with its output."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder

    def new_folder(self):
        return Path(tempfile.mkdtemp(dir=self.folder))

    def own(self, process):
        self.callback(process.kill)
        return process

    def start(self, *command, port=None, env=None, **options):
        """Starts a program, and waits until it listens on `port`."""
        return self.own(Process(self.new_folder(), command, port, env or {}, **options)).wait()

    def gateway(self, config=None, env=None, launcher=(), **settings):
        """Starts Troop. With a declarative `config`, it has no database. `launcher` comes before its command."""
        return self.own(Gateway(self.new_folder(), config, env, settings, launcher)).wait()

    def cluster(self, size=3, own_settings=lambda _: {}, **settings):
        """Starts a cluster. `own_settings` returns further settings for the node with an index."""
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(size)]
        settings = {"cluster": "on", "cluster_secret": secrets.token_hex(32), "cluster_seeds": ",".join(addresses), **settings}
        each = [{"cluster_listen": address, **settings, **own_settings(index)} for index, address in enumerate(addresses)]
        nodes = [self.own(Gateway(self.new_folder(), None, None, own)) for own in each]
        for node in nodes:
            node.wait()
        wait_for("all nodes have met", lambda: all(f"\ntroop_cluster_members {size}\n" in node.metrics() for node in nodes))
        return nodes

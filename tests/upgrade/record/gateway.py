"""Runs any version of the program."""

import http.client
import json
import random
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

Json = dict[str, "Json"] | list["Json"] | str | float | bool | None
Strings = dict[str, str]

# Users, encryption, and a history that doesn't expire. Versions without a setting ignore it.
SETTINGS: Strings = json.loads(Path(__file__).with_name("settings.json").read_text())
TIMEOUT = 60


class StartError(Exception):
    """The program has ended before it was ready."""

    def __init__(self, exit_code: int, log: str) -> None:
        super().__init__(f"the gateway has ended with {exit_code}:\n{log}")
        self.exit_code, self.log = exit_code, log


@dataclass
class Response:
    status: int
    headers: list[str]
    text: str


def send(address: str, method: str, path: str, headers: Strings, body: Json = None) -> Response:
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT)
    try:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        names = sorted({name.lower() for name in response.headers})
        return Response(response.status, names, response.read().decode())
    finally:
        connection.close()


def loopback_address() -> str:
    """Returns a random address on loopback, whose ports nobody else uses. It always has the same length."""
    return f"127.{random.randrange(100, 255)}.{random.randrange(100, 255)}.{random.randrange(100, 255)}"


class Gateway:
    def __init__(self, program: Path, prefix: Path, settings: Strings) -> None:
        self.program, self.prefix = program, prefix
        self.settings = {"prefix": str(prefix), "nginx_worker_processes": "1", **settings}
        self.settings.setdefault("admin_gui_listen", "off")
        with ExitStack() as sockets:
            for name in ("admin_listen", "proxy_listen", "status_listen", "cluster_listen"):
                free = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
                self.settings.setdefault(name, f"127.0.0.1:{free.getsockname()[1]}")
        self.environment = {f"KONG_{name.upper()}": text for name, text in self.settings.items()}

    def command(self, *arguments: str) -> str:
        return subprocess.check_output([self.program, *arguments], env=self.environment, text=True)

    def send(self, method: str, path: str, body: Json = None) -> Response:
        headers = {"Content-Type": "application/json"}
        if "password" in self.settings:
            headers["Kong-Admin-Token"] = self.settings["password"]
        return send(self.settings["admin_listen"], method, path, headers, body)

    def call(self, method: str, path: str, body: Json = None) -> dict[str, Json]:
        response = self.send(method, path, body)
        if response.status >= 300:
            raise RuntimeError(f"{method} {path}: {response.status} {response.text}")
        return json.loads(response.text or "{}")

    def is_ready(self) -> bool:
        with suppress(OSError):
            return send(self.settings["status_listen"], "GET", "/status/ready", {}).status == 200
        return False

    @contextmanager
    def running(self, *arguments: str) -> Iterator["Gateway"]:
        log = self.prefix.with_suffix(".log")
        with log.open("a") as output:
            command = [self.program, "start", *arguments]
            process = subprocess.Popen(command, env=self.environment, stdout=output, stderr=output)
        try:
            deadline = time.monotonic() + TIMEOUT
            while not self.is_ready():
                if process.poll() is not None:
                    raise StartError(process.returncode, log.read_text())
                if time.monotonic() > deadline:
                    raise RuntimeError(f"the gateway doesn't start:\n{log.read_text()}")
                time.sleep(0.05)
            yield self
            process.terminate()
            process.wait(TIMEOUT)
        finally:
            process.kill()
            process.wait()

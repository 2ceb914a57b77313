"""A node with one worker and the embedded store, and the commands that talk to it."""

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path

from . import processes
from .client import TIMEOUT_SECONDS, Client, Json, OperationFailed, require

BATCH_SIZE = 1_000
POLL_SECONDS = 0.005


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class Node:
    process: subprocess.Popen[bytes]

    def __init__(self, program: Path, folder: Path, settings: Mapping[str, str]) -> None:
        self.program, self.folder = program, folder
        # What a scenario has started for this node. It ends together with the node.
        self.resources = ExitStack()
        # The most memory that a command has taken since this was last reset.
        self.command_peak_bytes = 0

        admin_port, proxy_port = free_ports(2)
        self.admin, self.proxy = Client(admin_port), Client(proxy_port)
        all_settings = {
            "prefix": str(folder / "node"),
            "admin_listen": f"127.0.0.1:{admin_port}",
            "proxy_listen": f"127.0.0.1:{proxy_port}",
            "admin_gui_listen": "off",
            "status_listen": "off",
            "proxy_access_log": "off",
            "nginx_worker_processes": "1",
            **settings,
        }
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("KONG_", "TROOP_", "DECK_"))}
        self.environment |= {f"KONG_{name.upper()}": value for name, value in all_settings.items()}

    def start(self) -> None:
        log = self.folder / "node.log"
        with log.open("wb") as output:
            self.process = subprocess.Popen([self.program, "start"], env=self.environment, stdout=output, stderr=output)

        deadline = time.monotonic() + TIMEOUT_SECONDS
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                self.admin.get("/status")
                return
            except OperationFailed:
                time.sleep(POLL_SECONDS)
        self.stop()
        raise OperationFailed(f"the node didn't start:\n{log.read_text()}")

    def stop(self) -> None:
        self.close_connections()
        self.process.terminate()
        self.process.wait()

    def restart(self, entity: str) -> None:
        """Fails unless the Admin API still has the entity with this path afterward."""
        self.stop()
        self.start()
        self.admin.get(entity)

    def close_connections(self) -> None:
        self.admin.close()
        self.proxy.close()

    def command(self, *arguments: str | Path, expect: str = "") -> None:
        """Runs the binary. Fails unless it succeeds and prints `expect`."""
        with tempfile.TemporaryFile() as output:
            process = subprocess.Popen([self.program, *arguments], env=self.environment, stdout=output, stderr=output)
            # The kernel's own figure for an ended child includes the memory of this process.
            while process.poll() is None:
                self.command_peak_bytes = max(self.command_peak_bytes, processes.peak_bytes(process.pid))
                time.sleep(POLL_SECONDS)
            output.seek(0)
            printed = output.read().decode()
        require(process.returncode == 0 and expect in printed, f"{arguments} didn't succeed with {expect!r}:\n{printed[-500:]}")

    def write(self, name: str, entities: Json) -> Path:
        """Writes a declarative configuration to a file."""
        file = self.folder / f"{name}.json"
        file.write_text(json.dumps({"_format_version": "3.0", **entities}))
        return file

    def load(self, **entities: list[Json]) -> None:
        self.command("config", "db_import", self.write("loaded", entities))

    def create_all(self, path: str, bodies: Iterable[Json]) -> None:
        """Creates entities through `/batch`."""
        requests = ({"method": "POST", "path": path, "body": body} for body in bodies)
        while batch := list(islice(requests, BATCH_SIZE)):
            self.admin.call("POST", "/batch", {"requests": batch, "results": False})

    def create_and_delete(self, path: str, body: Json) -> None:
        created = self.admin.call("POST", path, body, status=201).json()
        self.admin.call("DELETE", f"{path}/{created['id']}", status=204)

    def cpu_seconds(self) -> float:
        """Between two calls, this grows by the CPU time of the node and of the commands that have run."""
        return processes.cpu_seconds(self.process.pid) + processes.cpu_seconds_of_ended_children()


@contextmanager
def running(program: Path, settings: Mapping[str, str]) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as folder:
        node = Node(program, Path(folder), settings)
        node.start()
        with node.resources:
            try:
                yield node
            finally:
                node.stop()

"""Nodes as they run in production, for the long trials: behind HAProxy, configured from a file, and on a network that can split."""

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator, Sequence

from harness import Gateway, Lab, Process


def sync(lab: Lab, node: Gateway, configuration: dict[str, object]) -> None:
    file = lab.new_folder() / "troop.yml"
    file.write_text(json.dumps(configuration))
    synced = node.run("config", "sync", file)
    assert synced.returncode == 0, synced.stderr


def start_balancer(lab: Lab, nodes: Sequence[Gateway], port: int) -> Process:
    """Sends each request to the next node."""
    lines = ["global", "maxconn 500", "listen nodes", f"bind 127.0.0.1:{port}", "mode http", "balance roundrobin"]
    lines += ["log stdout format raw daemon", "option httplog", "capture request header User-Agent len 20"]
    lines += ["timeout connect 30s", "timeout client 10m", "timeout server 10m", "timeout check 30s", "option http-server-close"]
    lines += ["retries 3", "option redispatch 1", "option httpchk GET /status/ready", "default-server check inter 500 rise 1 fall 1"]
    lines += [f"server node-{node.port} 127.0.0.1:{node.port} port {node.status_port}" for node in nodes]
    file = lab.new_folder() / "haproxy.cfg"
    file.write_text("\n".join(lines) + "\n")
    return lab.start("haproxy", "-db", "-f", file, port=port)


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


class Network:
    """The loopback addresses of a network namespace that the trial has for itself."""

    def __init__(self) -> None:
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "this trial needs its own network; use ./test long"

        # Rules that drop packets must come before the one that delivers them.
        ip("rule add pref 100 lookup local")
        ip("rule del pref 0")

    @contextlib.contextmanager
    def partition(self, isolated: str, others: Sequence[str]) -> Iterator[None]:
        """Drops all packets between one address and the others. Members connect from the address on which they listen."""
        pairs = [pair for other in others for pair in [(isolated, other), (other, isolated)]]
        with contextlib.ExitStack() as rules:
            for source, destination in pairs:
                rule = f"pref 10 from {source} to {destination} blackhole"
                ip(f"rule add {rule}")
                rules.callback(ip, f"rule del {rule}")
            yield

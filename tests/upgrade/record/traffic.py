#!/usr/bin/env python3
"""Prints frames that three nodes of a cluster send each other, as hexadecimal lines.

The nodes join, replicate changes, share a rate limit, answer queries, restart and stop. Each one
advertises the address of a relay that copies what passes through it. See docs/internals/formats.md.
"""

import argparse
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from gateway import Gateway, send
from state import wait_for

# The first byte of a frame says what it contains. These are the values for `Frame` in `cluster`.
MESSAGE, GOSSIP = 3, 4
# The recording has the first and the last frames of each type, up to this number of each.
SAMPLES = 3


class Relay:
    """Passes connections on to a node, and keeps the bytes of each direction."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.streams: list[bytearray] = []

    def serve(self, node_address: str) -> None:
        host, _, port = node_address.partition(":")
        while True:
            client, _ = self.listener.accept()
            try:
                node = socket.create_connection((host, int(port)))
            except OSError:
                client.close()
                continue
            for ends in ((client, node), (node, client)):
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source: socket.socket, destination: socket.socket) -> None:
        stream = bytearray()
        self.streams.append(stream)
        with suppress(OSError):
            while data := source.recv(65536):
                stream.extend(data)
                destination.sendall(data)
        with suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)


def frames(stream: bytes) -> Iterator[bytes]:
    """Yields the complete frames of a connection, without the length that precedes each."""
    while 4 <= (end := 4 + int.from_bytes(stream[:4], "big")) <= len(stream):
        yield stream[4:end]
        stream = stream[end:]


def frame_type(frame: bytes) -> bytes:
    """Returns the tag of a frame, followed by that of its message or gossip."""
    if frame[0] not in (MESSAGE, GOSSIP):
        return frame[:1]
    # bincode writes a length in one byte, or else in two or four after a marker.
    body = frame[{251: 4, 252: 6}.get(frame[1], 2) :]
    return frame[:1] + (body[:1] if frame[0] == MESSAGE else body[3:4])


def add_limited_route(node: Gateway, name: str) -> None:
    node.call("POST", "/routes", {"name": name, "paths": [f"/{name}"]})
    node.call(
        "POST",
        f"/routes/{name}/plugins",
        {"name": "request-termination", "config": {"status_code": 200}},
    )
    node.call(
        "POST",
        f"/routes/{name}/plugins",
        {"name": "rate-limiting", "config": {"hour": 20, "policy": "cluster"}},
    )


def wait_for_route(node: Gateway, name: str) -> None:
    wait_for(
        f"the route {name} has arrived", lambda: f'"{name}"' in node.send("GET", "/routes").text
    )


def exercise(first: Gateway, second: Gateway, third: Gateway) -> None:
    with first.running():
        add_limited_route(first, "early")
        with second.running():
            with third.running():
                add_limited_route(second, "shared")
                for node in (first, second, third):
                    wait_for_route(node, "shared")
                    for _ in range(10):
                        send(node.settings["proxy_listen"], "GET", "/shared", {})
                for path in ("/cluster/nodes", "/cluster/status", "/alerts", "/requests"):
                    first.call("GET", path)
                first.call("DELETE", "/proxy-cache")

            # The third node misses this change, and has to catch up.
            add_limited_route(first, "missed")
            with third.running():
                wait_for_route(third, "missed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    program = parser.parse_args().program.resolve()

    relays = [Relay() for _ in range(3)]
    with tempfile.TemporaryDirectory() as work:
        nodes: list[Gateway] = []
        for number, relay in enumerate(relays):
            settings = {
                "cluster": "on",
                "cluster_insecure": "on",
                "cluster_advertise": relay.address,
            }
            if nodes:
                settings["cluster_seeds"] = relays[0].address
            nodes.append(Gateway(program, Path(work) / f"node-{number}", settings))
            threading.Thread(
                target=relay.serve, args=(nodes[-1].settings["cluster_listen"],), daemon=True
            ).start()
        exercise(*nodes)

    by_type: dict[bytes, list[bytes]] = {}
    for stream in (stream for relay in relays for stream in relay.streams):
        for frame in frames(bytes(stream)):
            by_type.setdefault(frame_type(frame), []).append(frame)
    for _, found in sorted(by_type.items()):
        for frame in dict.fromkeys(found[:SAMPLES] + found[-SAMPLES:]):
            print(frame.hex())


if __name__ == "__main__":
    main()

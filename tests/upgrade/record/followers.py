#!/usr/bin/env python3
"""Records the copy and the token of each kind of follower, or checks that a later program still uses them.

The member starts as the single node that `record.py --embedded` has recorded, so the copies have every plugin.
"""

import argparse
import json
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import scenario
from gateway import SETTINGS, Gateway, Strings, loopback_address, send
from record import Upstream, pack, unpack
from state import PORT, serving, wait_for

# For each kind of follower: the setting with its credential, and the options of `troop cluster token`.
KINDS = {"follower": ("cluster_follower_secret", []), "read-only-follower": ("cluster_read_only_secret", ["--read-only"])}
MEMBER_PORT = PORT + 1


def member(options: argparse.Namespace, work: Path, address: str) -> Gateway:
    secrets = {setting: f"a-secret-that-is-only-for-the-recorded-{kind}" for kind, (setting, _) in KINDS.items()}
    return Gateway(options.program.resolve(), work / "member", SETTINGS | secrets | {"cluster_listen": f"{address}:{MEMBER_PORT}"})


def follower(options: argparse.Namespace, work: Path, address: str, kind: str, token: str) -> Gateway:
    settings = {"cluster_follow": f"{address}:{MEMBER_PORT}", KINDS[kind][0]: token, "encryption_keys": SETTINGS["encryption_keys"]}
    return Gateway(options.program.resolve(), work / kind, settings)


def status_with_key(node: Gateway) -> int:
    return send(node.settings["proxy_listen"], "GET", "/key-auth", {"apikey": "key"}).status


def record(options: argparse.Namespace, work: Path) -> None:
    address = loopback_address()
    tokens: Strings = {}
    unpack(options.folder / "embedded.tar.gz", work / "member")
    with serving(address, Upstream), member(options, work, address).running() as node:
        node.call("PATCH", "/upstreams/pool/targets/127.0.0.1:9", {"target": f"{address}:{PORT}"})
        plugins = scenario.plugins(node)
        for kind, (_, arguments) in KINDS.items():
            tokens[kind] = node.command("cluster", "token", *arguments).strip()
            with follower(options, work, address, kind, tokens[kind]).running() as following:
                assert status_with_key(following) == 200
            pack(following, options.folder / f"{kind}.tar.gz")
    pack(node, options.folder / "member.tar.gz")

    # These are the responses after a restart without the member.
    recording: dict[str, Any] = {"address": address}
    for kind, token in tokens.items():
        with serving(address, Upstream), follower(options, work, address, kind, token).running() as following:
            recording[kind] = {"token": token, "requests": scenario.requests(following, plugins)}
    (options.folder / "followers.json").write_text(json.dumps(recording) + "\n")


def check_copy(node: Gateway, requests: list[Any]) -> None:
    for sent in requests:
        response = send(node.settings["proxy_listen"], "GET", sent["path"], sent["headers"])
        assert response.status == sent["status"] and set(sent["added"]) <= set(response.headers), f"{sent}: {response}"


def check(options: argparse.Namespace, work: Path) -> None:
    recording = json.loads((options.folder / "followers.json").read_text())
    address = recording["address"]
    with serving(address, Upstream), ExitStack() as running:
        nodes = []
        for kind in KINDS:
            unpack(options.folder / f"{kind}.tar.gz", work / kind)
            nodes.append(running.enter_context(follower(options, work, address, kind, recording[kind]["token"]).running()))
            check_copy(nodes[-1], recording[kind]["requests"])
            assert status_with_key(nodes[-1]) == 200

        unpack(options.folder / "member.tar.gz", work / "member")
        upgraded = running.enter_context(member(options, work, address).running())
        upgraded.call("DELETE", "/consumers/app/key-auth/key")
        wait_for("the followers reject a revoked key", lambda: all(status_with_key(node) == 401 for node in nodes))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("program", type=Path)
    parser.add_argument("folder", type=Path, help="a release's fixtures")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as work:
        action = record if options.action == "record" else check
        action(options, Path(work))


if __name__ == "__main__":
    main()

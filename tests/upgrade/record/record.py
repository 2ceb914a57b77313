#!/usr/bin/env python3
"""Records what a version of Troop writes, as fixtures for later ones. See docs/internals/formats.md."""

import argparse
import gzip
import json
import subprocess
import tarfile
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import interface
import scenario
from gateway import SETTINGS, Gateway, Json, Strings

CLUSTER = {"cluster": "on", "cluster_insecure": "on", "cluster_size_hint": "1"}


class Upstream(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


def use(node: Gateway) -> list[Json]:
    """Configures a node, and returns how it responds to requests."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Upstream) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        target = f"127.0.0.1:{server.server_port}"
        scenario.configure(node, target)
        sent = scenario.requests(node, scenario.plugins(node))
        server.shutdown()
    node.call("PATCH", f"/upstreams/pool/targets/{target}", {"target": "127.0.0.1:9"})
    # a command to all nodes
    node.call("DELETE", "/proxy-cache")
    return sent


def pack(node: Gateway, archive: Path) -> None:
    with tarfile.open(archive, "w:gz", compresslevel=6) as tar:
        for name in ("data", "declared", "postgres", "follower", "cache", "node.id"):
            if (node.prefix / name).exists():
                tar.add(node.prefix / name, name)


def unpack(archive: Path, prefix: Path) -> None:
    prefix.mkdir()
    subprocess.run(["tar", "-xzof", archive, "-C", prefix], check=True)


def compress(file: Path, text: str) -> None:
    file.write_bytes(gzip.compress(text.encode(), mtime=0))


def embedded(program: Path, work: Path, out: Path) -> None:
    export = work / "export.yml"
    with Gateway(program, work / "embedded", SETTINGS).running() as node:
        (out / "requests.jsonl").write_text("".join(json.dumps(sent) + "\n" for sent in use(node)))
    node.command("config", "db_export", str(export))
    pack(node, out / "embedded.tar.gz")
    compress(out / "export.yml.gz", export.read_text())


def cluster(program: Path, work: Path, out: Path, source: Path | None) -> None:
    with Gateway(program, work / "cluster", SETTINGS | CLUSTER).running() as node:
        use(node)
        if source:
            compress(out / "interface.txt.gz", "\n".join(interface.names(node, source)) + "\n")
    pack(node, out / "cluster.tar.gz")


def postgres_settings(address: str) -> Strings:
    url = urlsplit(address)
    parts = {"host": url.hostname, "port": url.port, "user": url.username, "password": url.password}
    settings = {f"pg_{name}": str(part) for name, part in parts.items() if part}
    return settings | {"database": "postgres", "pg_database": url.path[1:], "pg_timeout": "30000"}


def dump_database(address: str, file: Path) -> None:
    dump = subprocess.check_output(["pg_dump", "--no-owner", "--no-privileges", address], text=True)
    # without what only some versions of PostgreSQL know
    skipped = ("SET ", "\\restrict", "\\unrestrict", "--")
    compress(file, "".join(line for line in dump.splitlines(True) if not line.startswith(skipped)))


def postgres(program: Path, work: Path, out: Path, address: str) -> None:
    node = Gateway(program, work / "postgres", SETTINGS | postgres_settings(address))
    node.command("migrations", "bootstrap")
    with node.running():
        use(node)
    pack(node, out / "postgres.tar.gz")
    dump_database(address, out / "postgres.sql.gz")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("folder", type=Path, help="where to write the fixtures")
    parser.add_argument(
        "--embedded", action="store_true", help="a single node, its responses and its export"
    )
    parser.add_argument("--cluster", action="store_true", help="a node of a cluster")
    parser.add_argument(
        "--source", type=Path, help="the program's source: with --cluster, lists its interface"
    )
    parser.add_argument("--postgres", metavar="URL", help="a node with this empty database")
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as work:
        common = options.program.resolve(), Path(work), options.folder
        if options.embedded:
            embedded(*common)
        if options.cluster:
            cluster(*common, options.source)
        if options.postgres:
            postgres(*common, options.postgres)


if __name__ == "__main__":
    main()

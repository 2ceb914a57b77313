#!/usr/bin/env python3
"""Lets a release open and stop the stores of an older one, and records what it leaves behind.

A release doesn't rewrite all that it reads, so these are the stores of a long-lived installation.
"""

import argparse
import gzip
import shutil
import subprocess
import tempfile
from pathlib import Path

from gateway import SETTINGS, Gateway
from record import CLUSTER, dump_database, pack, postgres_settings, unpack


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("older", type=Path, help="the fixtures of the older release")
    parser.add_argument("folder", type=Path, help="where to write the aged fixtures")
    parser.add_argument("database", help="the URL of an empty database")
    options = parser.parse_args()

    options.folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(options.older / "requests.jsonl", options.folder)
    dump = gzip.decompress((options.older / "postgres.sql.gz").read_bytes())
    subprocess.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", options.database], input=dump, check=True)

    stores = {"embedded": {}, "cluster": CLUSTER, "postgres": postgres_settings(options.database)}
    with tempfile.TemporaryDirectory() as work:
        for store, settings in stores.items():
            node = Gateway(options.program.resolve(), Path(work) / store, SETTINGS | settings)
            unpack(options.older / f"{store}.tar.gz", node.prefix)
            node.command("migrations", "up")
            with node.running():
                if store == "embedded":
                    node.command("config", "db_export", str(Path(work) / "export.yml"))
            pack(node, options.folder / f"{store}.tar.gz")

        (options.folder / "export.yml.gz").write_bytes(gzip.compress((Path(work) / "export.yml").read_bytes(), mtime=0))
    dump_database(options.database, options.folder / "postgres.sql.gz")


if __name__ == "__main__":
    main()

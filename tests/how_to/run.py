#!/usr/bin/env python3
"""Runs the commands of the tutorial, the concepts and the how-tos, and compares what they print with what the pages show.

Usage: ./test with tests/how_to/run.py PROGRAM [PAGE.md...]

Each page gets one shell, with its own network, processes and directory. Every `sh` block must
succeed. A `text` block after it is its whole output, in which `...` stands for any text and
white space is ignored. Comments in the page say the rest:

    <!-- test: run COMMAND -->    does what the prose asks the reader to do; see surroundings.sh
    <!-- test: repeat -->         repeats the next block until it has its output
    <!-- test: skip REASON -->    doesn't run the next block
    <!-- test: needs Kubernetes -->    leaves the page to a scenario of tests/kubernetes
    <!-- test: needs Keycloak -->      only runs the page if it is named, as a long trial does
    <!-- test: none REASON -->    doesn't run the page, because it needs the reader's own systems or has other tests

`run` may provide what the page says that the reader has, wait for a server, or check a result.
Any other step belongs in an `sh` block, where the reader sees it.

The shell starts in a directory that stands for the reader's clone. A page must leave no keys there.
"""

import os
import re
import stat
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
PAGES = ["docs/how-to/*.md", "docs/tutorial.md", "docs/concepts/*.md", "examples/ext-proc/python/README.md"]
PART = re.compile(r"^<!-- test: (\w+) ?([^\n]*?) -->$|^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
SHELL = ["unshare", "--map-root-user", "--net", "--uts", "--pid", "--mount-proc", "--kill-child", "bash"]
PAGE_SECONDS = 150
KEYCLOAK_PAGE_SECONDS = 600
REPEAT_SECONDS = 60


@dataclass
class Step:
    commands: str
    repeats: bool = False
    shown: str | None = None

    def accepts(self, output: str) -> bool:
        if self.shown is None:
            return True
        parts = "".join(self.shown.split()).split("...")
        return bool(re.fullmatch(".*".join(map(re.escape, parts)), "".join(output.split())))


def read_steps(page: Path) -> list[Step]:
    steps = [Step('source "$PROJECT/tests/how_to/surroundings.sh"')]
    previous = ""
    for directive, argument, language, block in PART.findall(page.read_text()):
        kind = directive or language
        if kind == "run":
            steps.append(Step(argument))
        elif kind == "sh" and previous == "skip":
            kind = "skipped"
        elif kind == "sh":
            steps.append(Step(block, repeats=previous == "repeat"))
        elif kind == "text" and previous == "sh":
            steps[-1].shown = block
        elif kind not in ("repeat", "skip", "needs"):
            raise ValueError(f"{page}: nothing checks this `{kind}`: {argument}{block}")
        previous = kind
    if not any(step.shown for step in steps) or any(s.repeats and not s.shown for s in steps):
        raise ValueError(f"{page}: the page and each repeated block must show a result")
    return steps


def run_step(shell: subprocess.Popen[bytes], step: Step, script: Path) -> tuple[bool, str]:
    """Returns whether the step has worked, and its output."""
    assert shell.stdin and shell.stdout
    script.write_text(step.commands)
    log = script.with_suffix(".out")
    line = f"source '{script}' < /dev/null > '{log}' 2>&1"
    if step.repeats:
        line = f"({line}) || true"
    deadline = time.monotonic() + REPEAT_SECONDS
    while True:
        shell.stdin.write(f"{line}; echo\n".encode())
        if not shell.stdout.readline():
            shell.wait()
            return False, log.read_text() if log.exists() else ""
        output = log.read_text()
        if step.accepts(output) or not step.repeats or time.monotonic() > deadline:
            return step.accepts(output), output
        time.sleep(0.25)


def keys_in(clone: Path) -> list[str]:
    """Returns the files that have a private key, or that others may not read because they are secret."""
    found = []
    for folder, subfolders, names in os.walk(clone):
        subfolders[:] = [name for name in subfolders if name != "outside"]
        for path in (Path(folder, name) for name in names):
            # The files of the steps have the page's commands and what these have printed on the terminal.
            if path.is_symlink() or not path.is_file() or path.name.startswith("step-"):
                continue
            if not path.stat().st_mode & stat.S_IROTH or b"PRIVATE KEY-----" in path.read_bytes():
                found.append(str(path.relative_to(clone)))
    return found


def is_left_out(page: Path) -> bool:
    return "<!-- test: none " in page.read_text() or needs(page, "Kubernetes")


def needs(page: Path, what: str) -> bool:
    return f"<!-- test: needs {what} -->" in page.read_text()


def seconds_for(page: Path) -> int:
    return KEYCLOAK_PAGE_SECONDS if needs(page, "Keycloak") else PAGE_SECONDS


def run_steps(shell: subprocess.Popen[bytes], page: Path, directory: Path) -> bool:
    started = time.monotonic()
    for number, step in enumerate(read_steps(page)):
        worked, output = run_step(shell, step, directory / f"step-{number}.sh")
        if not worked:
            logs = (f"--- {log.name}\n{log.read_text()[-1500:]}" for log in directory.rglob("*.log"))
            print(
                f"FAIL: {page.name} after {time.monotonic() - started:.0f} of {seconds_for(page)} s\n"
                f"{step.commands}\n--- shown\n{step.shown or ''}"
                f"--- printed\n{output}\n{''.join(logs)}"
            )
            return False

    if keys := keys_in(directory):
        print(f"FAIL: {page.name} leaves keys in the clone; let it work in `mktemp -d` or below `~`: {keys}")
        return False
    print(f"ok: {page.name} ({time.monotonic() - started:.0f} s)")
    return True


def run_page(program: Path, page: Path) -> bool:
    environment = {name: os.environ[name] for name in ("PATH", "TOOLS", "TROOP_PROXY_WORKERS") if name in os.environ}
    environment |= {"PROGRAM": str(program), "PROJECT": str(PROJECT)}
    pipe = subprocess.PIPE
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory,
        subprocess.Popen(
            SHELL, bufsize=0, cwd=directory, env=environment, umask=0o022, stdin=pipe, stdout=pipe
        ) as shell,
    ):
        # All processes of the page end with its shell.
        watchdog = threading.Timer(seconds_for(page), shell.kill)
        watchdog.start()
        try:
            return run_steps(shell, page, Path(directory))
        finally:
            watchdog.cancel()


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    program, *pages = (Path(argument).resolve(strict=True) for argument in sys.argv[1:])
    everything = [page for pattern in PAGES for page in sorted(PROJECT.glob(pattern))]
    pages = pages or [page for page in everything if not needs(page, "Keycloak")]
    pages = [page for page in pages if not is_left_out(page)]
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda page: run_page(program, page), pages))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()

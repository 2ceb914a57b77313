"""Measures the controller beside Traefik. It only runs when it is named: see tests/kubernetes/README.md."""

import http.client
import itertools
import os
import re
import statistics
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from api_server import path_of
from gateways import HTTP, LISTENER_PORTS, Door, GatewayTeam
from harness import Process, free_port, wait_for
from team import POD_PORT, Backend, get, leader_of, wait_for_status

pytestmark = pytest.mark.timeout(0)

SIZES = [int(size) for size in os.environ.get("ROUTES", "1000,10000").split(",")]
SAMPLES = int(os.environ.get("SAMPLES", "15"))
# Seconds between new routes. The pause may matter, as Traefik applies at most one change in two seconds.
PAUSES = [1, 3]
IDLE_SECONDS = 20
REQUESTS_PER_BATCH = 200
NUMBERS = itertools.count()


def say(what: str, result: str) -> None:
    print(f"\n| {what} | {result} |", end="", flush=True)


def delay_of_a_new_route(team: GatewayTeam, doors: list[Door], pause: int) -> float:
    """The milliseconds from the API server's response until all doors serve the route."""
    time.sleep(pause)
    name = f"new-{next(NUMBERS)}"
    team.route(name)

    started = time.monotonic()
    for door in doors:
        while get(door, f"/{name}").status != 200:
            assert time.monotonic() - started < 120, f"{name} is not served"
            time.sleep(0.002)
    return (time.monotonic() - started) * 1000


def measure_delays(what: str, team: GatewayTeam, doors: list[Door]) -> None:
    for pause in PAUSES:
        delays = [delay_of_a_new_route(team, doors, pause) for _ in range(SAMPLES)]
        say(f"{what}: a new route every {pause} s is served after", f"{statistics.median(delays):.0f} ms, at most {max(delays):.0f} ms")


def megabytes(process: Process) -> float:
    """The memory that the process doesn't share with files."""
    status = Path(f"/proc/{process.child.pid}/status").read_text()
    return int(status.split("RssAnon:")[1].split()[0]) / 1000


def wait_for_all_statuses(team: GatewayTeam) -> None:
    def are_written() -> bool:
        time.sleep(3)
        return all(route.get("status", {}).get("parents") for route in team.api.call("GET", path_of("HTTPRoute", team.namespace))["items"])

    wait_for("all routes have a status", are_written, 1800)


def writes(team: GatewayTeam) -> Counter[str]:
    audited = itertools.chain(team.api.audited(team.namespace), team.api.audited("kong"))
    return Counter(plural for verb, plural, _ in audited if verb not in {"get", "list", "watch"})


def test_traefik(gateway_team: GatewayTeam) -> None:
    team, port = gateway_team, free_port()
    team.api.apply({"kind": "GatewayClass", "metadata": {"name": "traefik"}, "spec": {"controllerName": "traefik.io/gateway-controller"}})
    team.application()
    # Unlike Kubernetes, Traefik doesn't take an endpoint without conditions for ready.
    team.endpoints({"addresses": ["10.1.0.1"], "conditions": {"ready": True}})
    team.gateway_object("main", HTTP | {"port": port}, class_name="traefik")

    options = ["--global.checknewversion=false", "--global.sendanonymoususage=false", f"--entrypoints.web.address=127.0.0.1:{port}"]
    kubeconfig = team.settings(token=team.api.token)["ingress_kubeconfig"]
    watched = f"--providers.kubernetesgateway.namespaces={team.namespace}"
    traefik = team.lab.start(os.environ["TRAEFIK"], *options, watched, port=port, env={"KUBECONFIG": kubeconfig})
    door = Door("127.0.0.1", port)
    wait_for_status(door, 200)

    measure_delays("Traefik, one process without other routes", team, [door])
    say("Traefik's memory", f"{megabytes(traefik):.0f} MB")


def test_instructions(gateway_team: GatewayTeam, monkeypatch: pytest.MonkeyPatch) -> None:
    """Counts the worker's instructions as the load test does: on one connection, in the cheapest of several batches."""

    def tell(command: str) -> None:
        subprocess.run(["vgdb", pipes, "--max-invoke-ms=0", f"--pid={node.child.pid}", command], check=True, capture_output=True)

    def count(connection: http.client.HTTPConnection) -> float:
        for _ in range(REQUESTS_PER_BATCH):
            connection.request("GET", "/web")
            assert connection.getresponse().read() == b"10.1.0.1"
        tell("dump")

        threads = {file: file.read_text() for file in folder.glob("out.*")}
        for file in threads:
            file.unlink()
        [worker] = [text for text in threads.values() if "proxy::server::http1" in text]
        return int(re.findall(r"^totals: (\d+)", worker, re.MULTILINE)[0]) / REQUESTS_PER_BATCH

    # Connections to the backend must stay open, and each response must arrive in one piece.
    monkeypatch.setattr(Backend, "protocol_version", "HTTP/1.1")
    monkeypatch.setattr(Backend, "wbufsize", -1)

    team, folder = gateway_team, gateway_team.lab.new_folder()
    team.application()
    pipes = f"--vgdb-prefix={folder}/pipe"
    callgrind = ["valgrind", "--tool=callgrind", "--quiet", "--instr-atstart=no", "--separate-threads=yes", f"--callgrind-out-file={folder}/out", pipes]
    node = team.gateway(launcher=callgrind)
    door = team.door(node)
    wait_for_status(door, 200)

    node.admin("POST", "/upstreams", {"name": "ordinary"})
    node.admin("POST", "/upstreams/ordinary/targets", {"target": f"10.1.0.1:{POD_PORT}"})
    node.admin("POST", "/services", {"name": "ordinary", "host": "ordinary"})
    node.admin("POST", "/services/ordinary/routes", {"paths": ["/web"], "strip_path": False, "preserve_host": True})

    tell("instrumentation on")
    connections = [http.client.HTTPConnection("127.0.0.1", port) for port in [node.port, door.port]]
    ordinary, http_route = (min(count(connection) for _ in range(5)) for connection in connections)
    say("Instructions of a request through an HTTPRoute", f"{http_route:.0f}, {http_route / ordinary - 1:+.1%} of an ordinary route's")


def test_troop(gateway_team: GatewayTeam) -> None:
    team, created = gateway_team, 0
    team.application()
    doors = team.replicas()
    for door in doors.values():
        wait_for_status(door, 200)

    for size in SIZES:
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda number: team.route(f"route-{number}"), range(created, size)))
        created = size
        wait_for_all_statuses(team)
        measure_delays(f"Troop, three nodes with {size:,} routes", team, list(doors.values()))

    wait_for_all_statuses(team)
    before = writes(team)
    time.sleep(IDLE_SECONDS)
    say(f"Writes to the API server in {IDLE_SECONDS} s without changes", str(dict(writes(team) - before)))

    leader = leader_of(list(doors))
    follower = max(megabytes(node) for node in doors if node is not leader)
    say(f"Memory with {created:,} routes", f"{megabytes(leader):.0f} MB for the leader, {follower:.0f} MB for another node")

    exported = leader.run("config", "db_export", "-")
    assert exported.returncode == 0, exported.stderr
    from_file = team.lab.gateway(exported.stdout, listener_ports=LISTENER_PORTS, listener_addresses="127.0.0.9")
    time.sleep(IDLE_SECONDS)
    say("Memory with the same routes from a file", f"{megabytes(from_file):.0f} MB")

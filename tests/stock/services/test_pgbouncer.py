"""Nodes work through PgBouncer's session mode, and refuse the others."""

import signal
import subprocess

import pytest
from harness import TROOP, Lab, free_port, request, wait_for


def sql(port: int, query: str) -> str:
    command = ["psql", "-XAt", "-h", "127.0.0.1", "-p", str(port), "-U", "kong", "postgres", "-c", query]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def settings(port: int) -> dict[str, str]:
    return {"database": "postgres", "pg_host": "127.0.0.1", "pg_port": str(port), "pg_database": "postgres"}


def bootstrap(lab: Lab, port: int) -> subprocess.CompletedProcess[str]:
    env = {f"KONG_{name.upper()}": value for name, value in {**settings(port), "prefix": str(lab.new_folder())}.items()}
    return subprocess.run([TROOP, "migrations", "bootstrap"], env=env, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def postgres(shared_lab: Lab) -> int:
    data, port = shared_lab.new_folder(), free_port()
    subprocess.run(["initdb", "--no-sync", "-A", "trust", "-U", "kong", data], check=True)
    server = shared_lab.start("postgres", "-F", "-D", data, "-h", "127.0.0.1", "-k", "", "-p", port)
    # lets it free its shared memory
    shared_lab.callback(server.child.wait)
    shared_lab.callback(server.child.send_signal, signal.SIGQUIT)
    wait_for("PostgreSQL", lambda: sql(port, "SELECT 1"))
    assert bootstrap(shared_lab, port).returncode == 0
    return port


def pgbouncer(lab: Lab, postgres: int, options: str) -> int:
    folder, port = lab.new_folder(), free_port()
    (folder / "pgbouncer.ini").write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={postgres} user=kong\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
        f"unix_socket_dir =\nauth_type = any\n{options}\n"
    )
    lab.start("pgbouncer", folder / "pgbouncer.ini", port=port)
    return port


@pytest.mark.parametrize("mode", ["transaction", "transaction\nserver_round_robin = 1\nmin_pool_size = 2", "statement"])
def test_shared_sessions_are_refused_and_left_as_they_were(lab: Lab, postgres: int, mode: str) -> None:
    port = pgbouncer(lab, postgres, f"pool_mode = {mode}")
    assert "set pool_mode to session" in bootstrap(lab, port).stderr
    with pytest.raises(AssertionError, match="set pool_mode to session"):
        lab.gateway(**settings(port))
    assert sql(port, "SHOW statement_timeout") == "0"


def test_nodes_share_changes_and_purges_in_session_mode(lab: Lab, postgres: int) -> None:
    port = pgbouncer(lab, postgres, "pool_mode = session")
    first, purge = lab.gateway(**settings(port)), f"/proxy-cache/{'0' * 64}"
    assert request(first.admin_port, "DELETE", purge).status == 404
    second = lab.gateway(**settings(port))
    first.admin("POST", "/consumers", {"username": "anna"})
    wait_for("the change", lambda: second.admin("GET", "/consumers")["data"])
    wait_for("the other node may have the response", lambda: request(first.admin_port, "DELETE", purge).status == 204)

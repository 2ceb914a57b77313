"""The example, and the configurations in docs/how-to/mcp.md, do what their texts say."""

import json
import re
import secrets
import subprocess
import sys
from collections.abc import Callable

import pytest
from harness import REPOSITORY, Lab, free_port, listens
from sdks import TOOLS, Connect, Ports, Provider
from wire import MODERN, ScriptedServer, WireClient

Documented = Callable[[str], str]


@pytest.fixture
def documented(lab: Lab, servers: Ports, provider: Provider, scripted: ScriptedServer) -> Documented:
    """Loads the configuration below a heading, with local addresses. Returns the URL for clients."""
    gateway = lab.gateway({"routes": [{"paths": ["/until-loaded"]}]}, env={"MCP_SECRET": secrets.token_hex(32)})
    ports = {f"notes-{number}:8000": port for number, port in enumerate(servers["python1"], 1)}
    ports |= {"wiki:8000": servers["typescript2"][0], "shop:8080": scripted.port}

    def load(heading: str) -> str:
        text = re.search(rf"## {heading}\n.*?```yaml\n(.*?)```", (REPOSITORY / "docs/how-to/mcp.md").read_text(), re.DOTALL)[1]
        text = text.replace("https://mcp.example.com", gateway.url).replace("https://id.example.com/realms/staff", provider.url)
        for address, port in ports.items():
            text = text.replace(address, f"127.0.0.1:{port}")
        gateway.admin("POST", "/config", {"config": text})
        return f"{gateway.url}/mcp"

    return load


def test_replicas(documented: Documented, connect: Connect) -> None:
    url = documented("Run replicas of a server")
    assert len({connect("typescript1", url).call("count") for _ in range(3)}) == 3


def test_login(documented: Documented, connect: Connect) -> None:
    client = connect("python2", documented("Let users log in with OAuth"), user="staff-1")
    assert (client.names(), client.logins) == (TOOLS, 1)


def test_rights_and_limits(documented: Documented, connect: Connect) -> None:
    client = connect("typescript1", documented("Set permissions and rate limits"), key="replace-this-key")
    assert client.names() == ["ask", "count", "search"]
    # the window may end in between
    assert next(calls for calls in range(41) if client.result("search", text="a").get("isError")) >= 20


def test_rules_for_arguments(documented: Documented, connect: Connect) -> None:
    client = connect("typescript1", documented("Restrict a tool's arguments"), key="replace-this-key")
    assert [bool(client.result("search", text=text).get("isError")) for text in ("menu", "Salary", "a" * 101)] == [False, True, True]


def test_single_prompts_and_resources(documented: Documented, connect: Connect) -> None:
    client = connect("typescript1", documented("Hide single prompts and resources"), key="replace-this-key")
    assert (client.names("prompts"), client.names("resources")) == ([], ["about"])


def test_renaming(documented: Documented, connect: Connect) -> None:
    assert connect("typescript1", documented("Rename a tool")).call("find_notes", text="a") == "python1 found a"


def test_browsers(documented: Documented) -> None:
    url = documented("Serve clients in a browser")
    client = WireClient(url, Origin="https://app.example.com")
    response = client.send("initialize", protocolVersion=client.version, capabilities={}, clientInfo={"name": "a", "version": "1"})
    assert (response.status, "Mcp-Session-Id" in response.headers["Access-Control-Expose-Headers"]) == (200, True)
    with client.open("OPTIONS", headers={"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "mcp-session-id"}) as asked:
        assert asked.headers["Access-Control-Allow-Headers"] == "mcp-session-id"
    assert WireClient(url, Origin="https://other.example.com").send("ping").status == 403


def test_several_servers(documented: Documented, connect: Connect) -> None:
    client = connect("typescript2", documented("Offer several servers as one"))
    assert [client.call(name, text="a") for name in ("notes_search", "wiki_search")] == ["python1 found a", "typescript2 found a"]


def test_a_server_with_its_own_login(documented: Documented, connect: Connect) -> None:
    client = connect("typescript2", documented("Use a server that has its own authentication"), key="replace-this-key")
    assert client.call("wiki_search", text="a") == "typescript2 found a"


def test_rest_routes(documented: Documented, connect: Connect) -> None:
    client = connect("python1", documented("Offer REST routes as tools"))
    assert json.loads(client.call("get_order", path_id="7")) == {"path": "/orders/7"}


def test_the_example(lab: Lab, connect: Connect) -> None:
    folder, port, server_port = REPOSITORY / "examples/mcp", free_port(), free_port()
    address = f"127.0.0.1:{port}"
    env = {"PYTHON": sys.executable, "SERVER_PORT": server_port, "KONG_PROXY_LISTEN": address}
    example = lab.start(folder / "run", port=port, env=env | {f"KONG_{name}_LISTEN": "off" for name in ("ADMIN", "ADMIN_GUI", "STATUS")})
    curl = re.search(r"```sh\n(curl .*?)```", (folder / "README.md").read_text(), re.DOTALL)[1].replace("127.0.0.1:8000", address)
    assert b"This note came through Troop." in subprocess.check_output(["sh", "-c", curl], timeout=60)
    agent = connect("python2", f"http://{address}/mcp", key="agent-key")
    assert agent.names() == ["add_note", "search"]
    assert agent.call("add_note", title="a", text="b") == "Saved."
    assert any(agent.result("search", text="b").get("isError") for _ in range(11))
    assert b"Deleted." in WireClient(f"http://{address}/mcp", MODERN, apikey="admin-key").call("delete_note", title="a").body
    example.child.terminate()
    example.child.wait()
    assert (listens(port), listens(server_port)) == (False, False)


def test_the_types_of_the_example() -> None:
    subprocess.run(["ty", "check", "--python", sys.prefix, "--error-on-warning", "server.py"], cwd=REPOSITORY / "examples/mcp", check=True)

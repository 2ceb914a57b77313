"""The reference servers and Playwright's, from their makers' packages."""

import base64
import gzip
import os
import re
import secrets
import time
from pathlib import Path

import pytest
from harness import REPOSITORY, Lab, Process, free_port, wait_for
from routes import NewRoute, Route
from sdks import PROGRAMS, CallFailed, Connect, StockClient
from wire import LEGACY, ScriptedServer, WireClient

BIN = Path(__file__).parent / "node_modules/.bin"
NODE = ("node", "--import", PROGRAMS / "loopback.ts")
EXAMPLE = REPOSITORY / "examples/mcp-stdio"


@pytest.fixture(scope="module")
def bridge(shared_lab: Lab) -> int:
    """The port of the server `memory`, behind the bridge's command in the Compose file."""
    words, port = (re.findall(r"^    - (.*)$", (EXAMPLE / "compose.yml").read_text(), re.MULTILINE), free_port())
    options = [word.replace("8090", str(port)) for word in words[words.index("supergateway") + 1 :]]
    env = {"PATH": f"{BIN}:{os.environ['PATH']}", "MEMORY_FILE_PATH": shared_lab.new_folder() / "memory.jsonl"}
    shared_lab.start(*NODE, BIN / "supergateway", *options, port=port, env=env)
    return port


@pytest.fixture(scope="module")
def everything_server(shared_lab: Lab) -> Process:
    port = free_port()
    return shared_lab.start(*NODE, BIN / "mcp-server-everything", "streamableHttp", port=port, env={"PORT": port})


def test_the_configuration_for_compose(lab: Lab, bridge: int, connect: Connect) -> None:
    config = (EXAMPLE / "kong.yml").read_text().replace("memory:8090", f"127.0.0.1:{bridge}")
    gateway = lab.gateway(config, env={"MCP_SECRET": secrets.token_hex(32)})
    client = connect("typescript2", f"{gateway.url}/mcp", key="replace-this-key")
    assert client.result("memory_search_nodes", query="nothing")["structuredContent"] == {"entities": [], "relations": []}


def test_they_work_as_one_on_three_nodes(
    lab: Lab, bridge: int, everything_server: Process, scripted: ScriptedServer, connect: Connect
) -> None:
    ports = {"everything": everything_server.port, "browser": free_port(), "memory": bridge}
    options = ["--headless", "--isolated", "--no-sandbox", "--executable-path", os.environ["CHROMIUM"], "--allowed-hosts", "*"]
    lab.start("node", BIN / "playwright-mcp", *options, "--host", "127.0.0.1", "--port", ports["browser"], port=ports["browser"])

    nodes = lab.cluster()
    listener = Route(nodes[0]).listener({"timeout": 120_000}).plugin("key-auth")
    documents = "demo://resource/static/document"
    rules = {"everything": {"resources": [{"uri": f"{documents}/startup.md", "acl": {"allow": []}}]}}
    everything, browser, memory = (
        Route(nodes[0], [port], read_timeout=120_000).behind(listener, **rules.get(name, {})).name for name, port in ports.items()
    )
    listener.admin("PUT", "/consumers/agent", {})
    listener.admin("POST", "/consumers/agent/key-auth", {"key": "agent"})
    listener.admin("POST", "/cluster/barrier")
    first, second = (connect("python2", listener.url, key="agent", nodes=[node.url for node in nodes]) for _ in range(2))
    assert first.version == LEGACY

    # Some tools are only listed for clients that can answer questions.
    direct = connect("python2", f"http://127.0.0.1:{ports['everything']}/mcp").names()
    assert "trigger-elicitation-request" in direct
    assert [name for name in first.names() if name.startswith(everything)] == [f"{everything}_{name}" for name in direct]

    # Clients with one key have their own browser, through each node.
    first.call(f"{browser}_browser_navigate", url=f"{scripted.url}/page-of-the-first")
    for _ in nodes:
        assert "page-of-the-first" in first.call(f"{browser}_browser_snapshot")
    assert "page-of-the-first" not in second.call(f"{browser}_browser_snapshot")

    first.call(f"{memory}_create_entities", entities=[{"name": "troop", "entityType": "gateway", "observations": []}])
    assert "gateway" in second.call(f"{memory}_open_nodes", names=["troop"])

    # This link leads to a resource of the first client's session.
    link = first.result(f"{everything}_gzip-file-as-resource", name="a.gz", data="data:text/plain,hello")["content"][0]["uri"]
    for _ in nodes:
        assert gzip.decompress(base64.b64decode(first.send("read_resource", uri=link)["contents"][0]["blob"])) == b"hello"
    with pytest.raises(CallFailed, match="not found"):
        second.send("read_resource", uri=link)

    # The server itself resolves this spelling.
    denied = f"{documents}/other/../startup.md"
    assert WireClient(f"http://127.0.0.1:{ports['everything']}/mcp").initialize().result("resources/read", uri=denied)["contents"]
    client = WireClient(listener.url, apikey="agent").initialize()
    assert client.result("resources/read", uri=f"{documents}/features.md")["contents"]
    assert client.send("resources/read", uri=f"{documents}/startup.md").status == 403
    assert client.send("resources/read", uri=denied).json()["error"]["message"] == "Resource not found"


def test_a_clients_roots_work_as_they_do_directly(
    route: NewRoute, everything_server: Process, scripted: ScriptedServer, connect: Connect
) -> None:
    listener = route().listener({"timeout": 60_000, "preserve_upstream_tool_names": True})
    for port in (everything_server.port, scripted.port):
        route([port]).behind(listener)

    # The other server starts slowly. server-everything asks 350 ms after it has heard that its client is ready.
    greet, scripted.tools = scripted.results["initialize"], []
    scripted.results["initialize"] = lambda params: time.sleep(0.6) or greet(params)

    def start_clients() -> list[StockClient]:
        urls = (f"http://127.0.0.1:{everything_server.port}/mcp", listener.url)
        direct, merged = clients = [connect("typescript1", url, root="file:///project") for url in urls]
        wait_for("both are asked for their roots", lambda: all(each.send("count_root_requests")["count"] for each in clients))
        assert "get-roots-list" in direct.names()
        assert merged.names() == direct.names()
        assert all("file:///project" in each.call("get-roots-list") for each in clients)
        return clients

    direct, merged = start_clients()
    asked_before = merged.send("count_root_requests")["count"]
    everything_server.restart()
    with pytest.raises(CallFailed, match="(?i)session"):
        direct.call("echo", message="a")

    # Behind a listener, the client gets a new session, whose server asks for its roots again.
    assert "echo" in merged.names()
    assert "state that earlier calls created there is gone" in merged.result("echo", message="a")["content"][0]["text"]
    wait_for("it is asked for its roots", lambda: merged.send("count_root_requests")["count"] > asked_before)
    assert "file:///project" in merged.call("get-roots-list")
    start_clients()


@pytest.mark.parametrize("rule_on", ["passthrough", "listener", "source"])
def test_a_prompt_does_not_hand_out_a_denied_resource(route: NewRoute, everything_server: Process, connect: Connect, rule_on: str) -> None:
    rules = {"resources": [{"uri": "demo://resource/dynamic/text/{+p}", "acl": {"deny": ["staff-1"]}}]}
    if rule_on == "passthrough":
        front = route([everything_server.port]).mcp(**rules)
    else:
        front = route().listener({"timeout": 60_000, "preserve_upstream_tool_names": True}, **(rules if rule_on == "listener" else {}))
        route([everything_server.port]).behind(front, **(rules if rule_on == "source" else {}))
    front.plugin("key-auth")
    denied, allowed = (connect("typescript1", front.url, key=key) for key in ("staff-1", "staff-2"))

    def blocks(client: StockClient, kind: str) -> list[dict]:
        prompt = client.send("get_prompt", name="resource-prompt", arguments={"resourceType": kind, "resourceId": "1"})
        return [message["content"] for message in prompt["messages"]]

    introduction, embedded = blocks(allowed, "Text")
    assert embedded["resource"]["uri"] == "demo://resource/dynamic/text/1"
    assert blocks(denied, "Text") == [introduction, {"type": "text", "text": "You are not allowed to use this resource"}]
    assert blocks(denied, "Blob")[1]["resource"]["uri"] == "demo://resource/dynamic/blob/1"

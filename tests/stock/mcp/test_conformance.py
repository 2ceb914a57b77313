"""The official conformance suite scores through the gateway what it scores directly."""

import json
import re
from collections import Counter
from pathlib import Path

import pytest
from harness import Lab
from routes import NewRoute, limit, only_for
from sdks import Ports
from wire import LEGACY, MODERN

SUITE = Path(__file__).parent / "node_modules/@modelcontextprotocol/conformance/dist/index.js"


def passed(lab: Lab, url: str, revision: str) -> Counter[tuple[str, str]]:
    """The scenarios and checks that succeed."""
    suite = lab.start("node", SUITE, "server", "--url", url, "--requirements", revision, "--output-dir", "results")
    status = suite.child.wait()
    checks = [
        (re.sub(r"-\d{4}-\d\d-\d\dT.*", "", path.parent.name), check)
        for path in suite.folder.glob("results/*/checks.json")
        for check in json.loads(path.read_text())
    ]
    print(url, *(f"{scenario}: {check.get('errorMessage')}" for scenario, check in checks if check["status"] == "FAILURE"), sep="\n")
    assert status == 0, f"{url} fails a required scenario"
    return Counter((scenario, check["id"]) for scenario, check in checks if check["status"] == "SUCCESS")


@pytest.mark.parametrize("revision", [LEGACY, MODERN])
def test_the_same_checks_pass(lab: Lab, route: NewRoute, servers: Ports, revision: str) -> None:
    # A modern server's replicas would have to share their notifications.
    ports = servers["conformance"][: 1 if revision == MODERN else 3]
    direct = passed(lab, f"http://127.0.0.1:{ports[0]}/mcp", revision)
    assert direct.total() >= 40
    # With rules, the gateway also rewrites lists.
    notes = route(ports).mcp(tools=[only_for("other", "other")], rate_limiting={"limits": [limit("test_simple_text", 1000)]})
    listener = route().listener({"timeout": 60_000})
    route(ports).behind(listener, server={"preserve_upstream_tool_names": True})
    for mode, url in [("passthrough-listener", notes.url), ("listener", listener.url)]:
        through = passed(lab, url, revision)
        print(f"{revision}: {direct.total()} checks pass directly, and {through.total()} through a {mode}")
        # A listener sends its lists as JSON, which is allowed. The suite then skips this check.
        skipped = ["server-sse-streams-functional"] if mode == "listener" else []
        assert [check for _, check in direct - through if check not in skipped] == [], mode

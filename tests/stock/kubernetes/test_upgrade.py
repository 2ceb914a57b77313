"""The controller takes over the entities that a release has derived from the same objects.

If it replaced them, operators would lose what they have attached to them, and Gateways could get other ports.
With RECORD_RELEASE=VERSION and that release in TROOP, the test first records the store. See docs/internals/formats.md.
"""

import json
import os
import subprocess
from pathlib import Path

import pytest
from api_server import ApiServer
from gateways import GatewayTeam
from harness import REPOSITORY, Gateway, Lab
from team import SERVICE_PORT, get, wait_for_status

RELEASES = ["3338ef70", "8cc40bf3", "bd3dc140"]
COLLECTIONS = ["consumers", "key-auths", "listeners", "plugins", "routes", "services", "upstreams"]


def apply_objects(team: GatewayTeam) -> None:
    """Creates an Ingress that needs a key, and a Gateway whose HTTPRoute has two backends and a timeout."""
    for service, pod in [("web", "10.1.0.1"), ("next", "10.1.0.2")]:
        team.service(service)
        team.endpoints(pod, service=service)

    team.apply("KongPlugin", "keys", plugin="key-auth")
    team.consumer("app", "key-of-the-app")
    team.ingress("private", plugins="keys")

    team.gateway_object()
    backends = [{"name": service, "port": SERVICE_PORT, "weight": 1} for service in ["web", "next"]]
    team.route(backendRefs=backends, timeouts={"request": "60s"})


def wait_until_served(team: GatewayTeam, node: Gateway) -> None:
    wait_for_status(node, 200, "/private", apikey="key-of-the-app")
    wait_for_status(team.door(node), 200)


def entities(node: Gateway) -> list[str]:
    return [f"/{name}/{entity['id']}" for name in COLLECTIONS for entity in node.admin("GET", f"/{name}")["data"]]


def record(team: GatewayTeam, fixtures: Path) -> None:
    node = team.gateway()
    wait_until_served(team, node)

    plugin = {"name": "response-transformer", "config": {"add": {"headers": ["X-Operator:kept"]}}}
    for route in node.admin("GET", "/routes")["data"]:
        node.admin("POST", f"/routes/{route['id']}/plugins", plugin)
    recorded = {"port": team.door(node).port, "entities": entities(node)}
    (fixtures / "controller.json").write_text(json.dumps(recorded, indent=2) + "\n")

    node.child.terminate()
    node.child.wait(60)
    subprocess.run(["tar", "-czf", fixtures / "controller.tar.gz", "-C", node.folder, "data", "node.id"], check=True)


@pytest.mark.parametrize("release", RELEASES)
def test_the_entities_of_a_release_keep_their_ids_plugins_and_ports(gateway_api: ApiServer, lab: Lab, release: str) -> None:
    fixtures = REPOSITORY / "tests/upgrade/fixtures" / release
    team = GatewayTeam(gateway_api, lab, f"release-{release}")
    apply_objects(team)
    if os.environ.get("RECORD_RELEASE") == release:
        record(team, fixtures)

    prefix = lab.new_folder()
    subprocess.run(["tar", "-xzof", fixtures / "controller.tar.gz", "-C", prefix], check=True)
    node = team.gateway(prefix=prefix)
    team.settle(node)
    wait_until_served(team, node)

    recorded = json.loads((fixtures / "controller.json").read_text())
    assert set(recorded["entities"]) - set(entities(node)) == set()
    assert team.door(node).port == recorded["port"]
    assert get(team.door(node)).headers["X-Operator"] == "kept"
    assert get(node, "/private").status == 401

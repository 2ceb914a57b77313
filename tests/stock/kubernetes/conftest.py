"""One API server for all tests, and a namespace of Kubernetes for each.

The API server rejects loopback addresses as endpoints. So the tests run in a network namespace of their own, whose loopback
interface also has the addresses of pods and Services.
"""

import ctypes
import itertools
import os
import subprocess
from pathlib import Path

import pytest
from api_server import ApiServer
from gateways import GatewayTeam
from harness import Lab
from team import CONTROLLER, Backends, Team

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
NUMBERS = itertools.count(1)


@pytest.fixture(scope="session")
def network() -> None:
    user, group = os.getuid(), os.getgid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")

    for name, text in {"setgroups": "deny", "uid_map": f"0 {user} 1", "gid_map": f"0 {group} 1"}.items():
        Path("/proc/self", name).write_text(text)
    for command in ["link set lo up", "address add 10.0.0.1/8 dev lo"]:
        subprocess.run(["ip", *command.split()], check=True)


@pytest.fixture(scope="session")
def api(network: None, shared_lab: Lab) -> ApiServer:
    shared_lab.enter_context(Backends())
    return ApiServer(shared_lab)


@pytest.fixture
def team(api: ApiServer, lab: Lab) -> Team:
    return Team(api, lab, f"team-{next(NUMBERS)}")


@pytest.fixture(scope="session")
def gateway_api(api: ApiServer) -> ApiServer:
    """The API server with the CRDs of Gateway API, and with Troop's GatewayClass `kong`."""
    api.install_gateway_api()
    api.apply({"kind": "GatewayClass", "metadata": {"name": "kong"}, "spec": {"controllerName": CONTROLLER}})
    return api


@pytest.fixture
def gateway_team(gateway_api: ApiServer, lab: Lab) -> GatewayTeam:
    return GatewayTeam(gateway_api, lab, f"team-{next(NUMBERS)}")

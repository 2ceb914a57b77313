"""One gateway, and one process of each SDK, for all tests."""

import contextlib
from collections.abc import Iterator
from functools import partial

import pytest
from company import Company, User
from harness import Gateway, Lab
from routes import NewRoute, Route
from sdks import SDKS, Connect, Ports, Provider, StockClient, start_clients, start_servers
from wire import ScriptedServer


@pytest.fixture(scope="session")
def gateway(shared_lab: Lab) -> Gateway:
    """Each consumer's key is its name, which starts with its group."""
    node = shared_lab.gateway(tracing_instrumentations="all", tracing_sampling_rate=1)
    for group in ("staff", "admins", "guests"):
        node.admin("POST", "/consumer_groups", {"name": group})
    for name in ("staff-1", "staff-2", "admins-1", "guests-1"):
        node.admin("POST", "/consumers", {"username": name})
        node.admin("POST", f"/consumers/{name}/key-auth", {"key": name})
        node.admin("POST", f"/consumer_groups/{name[:-2]}/consumers", {"consumer": name})
    return node


@pytest.fixture(scope="session")
def route(gateway: Gateway) -> NewRoute:
    return partial(Route, gateway)


@pytest.fixture(scope="session")
def servers(shared_lab: Lab) -> Ports:
    return start_servers(shared_lab, [*SDKS, "conformance", "story", "tasks"])


@pytest.fixture(scope="session")
def provider(shared_lab: Lab) -> Provider:
    return Provider(shared_lab)


@pytest.fixture(scope="session")
def clients(shared_lab: Lab) -> dict[str, int]:
    return start_clients(shared_lab)


@pytest.fixture
def connect(clients: dict[str, int], lab: Lab) -> Connect:
    return lambda sdk, url, **options: lab.enter_context(contextlib.closing(StockClient(clients[sdk], sdk, url, **options)))


@pytest.fixture(params=SDKS)
def sdk(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="session")
def company(shared_lab: Lab) -> Company:
    return Company(shared_lab)


@pytest.fixture
def alice(company: Company) -> User:
    """A new user, who has connected nothing."""
    company.tracker_provider.reset()
    return User(company)


def scripted_server() -> Iterator[ScriptedServer]:
    server = ScriptedServer()
    yield server
    server.stop()


scripted = pytest.fixture(scripted_server, name="scripted")
second = pytest.fixture(scripted_server, name="second")

import os

import pytest
from harness import Gateway, Lab
from routes import Route


@pytest.fixture(scope="session")
def gateway(shared_lab: Lab, request: pytest.FixtureRequest) -> Gateway:
    workers = getattr(request, "param", os.environ.get("TROOP_PROXY_WORKERS", "builtin"))
    return shared_lab.gateway(env={"TROOP_PROXY_WORKERS": workers}, more_listen=" http2", nginx_http_client_max_body_size=0)


@pytest.fixture
def route(lab: Lab, gateway: Gateway) -> Route:
    return Route(lab, gateway)

import pytest
from harness import Gateway, Lab
from routes import Route


@pytest.fixture(scope="session", params=["builtin", "actix-web"])
def gateway(shared_lab: Lab, request: pytest.FixtureRequest) -> Gateway:
    return shared_lab.gateway(proxy_workers=request.param, more_listen=" http2", nginx_http_client_max_body_size=0)


@pytest.fixture
def route(lab: Lab, gateway: Gateway) -> Route:
    return Route(lab, gateway)

"""One gateway for all tests, and an identity provider for each."""

import secrets

import pytest
from harness import Gateway, Lab, Response
from issuer import RESOURCE, Issuer, Protect, Send


@pytest.fixture(scope="session")
def gateway(shared_lab: Lab) -> Gateway:
    return shared_lab.gateway()


@pytest.fixture
def issuer(shared_lab: Lab) -> Issuer:
    """Keeps its port until the end, as the gateway remembers keys by URL."""
    return shared_lab.enter_context(Issuer())


@pytest.fixture
def protect(gateway: Gateway, issuer: Issuer) -> Protect:
    required = {
        "openid-connect": {"issuer": issuer.url, "auth_methods": ["bearer"], "accept_any_audience": True, "display_errors": True},
        "ai-mcp-oauth2": {"resource": RESOURCE, "authorization_servers": [issuer.url]},
    }

    def add(plugin: str = "ai-mcp-oauth2", also: dict | None = None, **config: object) -> Send:
        name = f"r{secrets.token_hex(4)}"
        gateway.admin("POST", "/services", {"name": name, "url": f"{issuer.url}/echo"})
        gateway.admin("POST", f"/services/{name}/routes", {"paths": [f"/{name}"]})
        for each in filter(None, [{"name": plugin, "config": required.get(plugin, {}) | config}, also]):
            gateway.admin("POST", f"/services/{name}/plugins", each)

        def send(token: str = "", query: str = "", **headers: str) -> Response:
            return gateway.request("GET", f"/{name}{query}", headers=headers | ({"Authorization": f"Bearer {token}"} if token else {}))

        return send

    return add

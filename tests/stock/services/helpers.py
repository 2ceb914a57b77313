"""Routes that show what a plugin or a vault does."""

import secrets

from harness import Gateway

# The option `echo` of request-termination would hide secrets.
ECHO = "return kong.response.exit(200, { request = { headers = kong.request.get_headers() } })"


def add_route(gateway: Gateway, plugin: str, config: dict[str, object]) -> str:
    """Returns the path of a route with this plugin. Unless the plugin responds, the route echoes the headers."""
    name = f"r{secrets.token_hex(4)}"
    gateway.admin("POST", "/routes", {"name": name, "paths": [f"/{name}"]})
    gateway.admin("POST", f"/routes/{name}/plugins", {"name": "post-function", "config": {"access": [ECHO]}})
    gateway.admin("POST", f"/routes/{name}/plugins", {"name": plugin, "config": config})
    return f"/{name}"


def add_vault(gateway: Gateway, kind: str, config: dict[str, object]) -> str:
    return gateway.admin("POST", "/vaults", {"name": kind, "prefix": f"v{secrets.token_hex(4)}", "config": config})["prefix"]


class Secret:
    """A secret like `x-secret:VALUE`, as a plugin sees it."""

    def __init__(self, gateway: Gateway, reference: str) -> None:
        self.gateway = gateway
        self.path = add_route(gateway, "request-transformer-advanced", {"add": {"headers": [f"{{vault://{reference}}}"]}})

    def value(self) -> str | None:
        response = self.gateway.request("GET", self.path)
        return response.json()["request"]["headers"]["x-secret"] if response.status == 200 else None

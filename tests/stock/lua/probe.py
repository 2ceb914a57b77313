"""What the fixtures return."""

from dataclasses import dataclass
from pathlib import Path

from harness import Gateway


@dataclass
class Web:
    """nginx."""

    folder: Path
    url: str
    tls_url: str


@dataclass
class Probe:
    gateway: Gateway

    def __call__(self, code: str, **variables: object) -> list:
        """Runs code in a custom plugin. Returns its results, without nils at the end."""
        response = self.gateway.request("POST", "/run", {"code": code, "variables": variables})
        assert response.status == 200, response.body
        return response.json()["results"] or []


def add_route(gateway: Gateway, name: str, plugins: dict[str, dict]) -> None:
    gateway.admin("POST", "/services/web/routes", {"name": name, "paths": [f"/{name}"]})
    for plugin, config in plugins.items():
        gateway.admin("POST", f"/routes/{name}/plugins", {"name": plugin, "config": config})


def write_plugin(folder: Path, name: str, handler: str, schema: str) -> None:
    """Installs a custom plugin below a folder of `lua_package_path`."""
    own = folder / "kong/plugins" / name
    own.mkdir(parents=True)
    (own / "handler.lua").write_text(handler)
    (own / "schema.lua").write_text(schema)

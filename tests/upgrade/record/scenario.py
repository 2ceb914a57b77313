"""The configuration in all fixtures, and the requests that are sent to it. Nothing expires."""

import base64
import hmac
import subprocess
from pathlib import Path

import yaml
from gateway import Gateway, Json, Strings, send

PLUGINS: dict[str, Json] = yaml.safe_load(Path(__file__).with_name("plugins.yml").read_text())
CREDENTIALS: dict[str, tuple[str, Json]] = {
    "acl": ("acls", {"group": "staff"}),
    "basic-auth": ("basic-auth", {"username": "app", "password": "password"}),
    "header-cert-auth": ("header-cert-auth", {"subject_name": "app"}),
    "hmac-auth": ("hmac-auth", {"username": "app", "secret": "secret"}),
    "jwt": ("jwt", {"key": "app", "secret": "secret"}),
    "key-auth": ("key-auth", {"key": "key"}),
    "key-auth-enc": ("key-auth-enc", {"key": "hashed-key"}),
    "mtls-auth": ("mtls-auth", {"subject_name": "app"}),
    "oauth2": (
        "oauth2",
        {"name": "app", "client_id": "app", "client_secret": "secret", "hash_secret": True},
    ),
}


def plugins(node: Gateway) -> list[str]:
    return sorted(node.call("GET", "/plugins/enabled")["enabled_plugins"])


def add_certificates(node: Gateway) -> None:
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500"
    command += " -subj /CN=fixture.test -keyout - -out -"
    both = subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout
    start = both.index("-----BEGIN CERTIFICATE")
    key, cert = both[:start], both[start:]
    node.call("POST", "/certificates", {"cert": cert, "key": key, "snis": ["fixture.test"]})
    node.call(
        "POST", "/ca_certificates", {"id": PLUGINS["mtls-auth"]["ca_certificates"][0], "cert": cert}
    )
    node.call("POST", "/key-sets", {"name": "set"})
    node.call("POST", "/key-sets/set/keys", {"kid": "first", "pem": {"private_key": key}})


def configure(node: Gateway, upstream: str) -> None:
    """Gives each plugin a route with its name. All of them lead to the upstream `pool`."""
    add_certificates(node)
    node.call("POST", "/vaults", {"name": "env", "prefix": "own", "config": {"prefix": "OWN_"}})
    node.call("POST", "/upstreams", {"name": "pool"})
    node.call("POST", "/upstreams/pool/targets", {"target": upstream})
    node.call("POST", "/services", {"name": "shared", "host": "pool", "retries": 0})
    node.call("POST", "/consumers", {"username": "app"})
    node.call("POST", "/consumer_groups", {"name": "gold"})
    node.call("POST", "/consumer_groups/gold/consumers", {"consumer": "app"})
    names = plugins(node)
    for name in names:
        service, scope = "shared", "" if name == "acme" else f"/routes/{name}"
        if name in ("degraphql", "service-protection"):
            service, scope = name, f"/services/{name}"
            node.call("POST", "/services", {"name": name, "host": "pool"})
        node.call("POST", f"/services/{service}/routes", {"name": name, "paths": [f"/{name}"]})
        node.call(
            "POST",
            f"{scope}/plugins",
            {"name": name, "instance_name": name, "config": PLUGINS[name]},
        )
        if name in CREDENTIALS:
            path, credential = CREDENTIALS[name]
            node.call("POST", f"/consumers/app/{path}", credential)
    node.call("POST", "/routes/acl/plugins", {"name": "key-auth"})
    node.call("POST", "/consumers/app/key-auth", {"key": "revoked"})
    node.call("DELETE", "/consumers/app/key-auth/revoked")
    if "degraphql" in names:
        node.call("POST", "/services/degraphql/degraphql/routes", {"uri": "/me", "query": "{ me }"})
        node.call("POST", "/graphql-rate-limiting-advanced/costs", {"type_path": "Query.me"})
    if "oauth2" in names:
        client = {"id": node.call("GET", "/oauth2/app")["id"]}
        node.call(
            "POST",
            "/oauth2_tokens",
            {"credential": client, "access_token": "token", "expires_in": 0},
        )
    if node.send("GET", "/listeners").status == 200:
        # Without the setting `listener_ports`, it is stored and opens no port.
        node.call("POST", "/listeners", {"name": "partners", "port": 20000})
    if node.send("GET", "/rbac/users").status == 200:
        node.call("POST", "/rbac/roles", {"name": "viewer"})
        node.call(
            "POST", "/rbac/roles/viewer/endpoints", {"endpoint": "/services", "actions": ["read"]}
        )
        node.call("POST", "/rbac/users", {"name": "reader", "user_token": "token-of-the-reader"})
        node.call("POST", "/rbac/users/reader/roles", {"roles": "viewer"})


def jwt() -> str:
    def encoded(part: bytes) -> bytes:
        return base64.urlsafe_b64encode(part).rstrip(b"=")

    signed = encoded(b'{"alg":"HS256","typ":"JWT"}') + b"." + encoded(b'{"iss":"app"}')
    return (signed + b"." + encoded(hmac.digest(b"secret", signed, "sha256"))).decode()


def requests(node: Gateway, names: list[str]) -> list[Json]:
    """Calls the routes of these plugins without credentials, and some with them."""
    credentials: dict[str, list[Strings]] = {
        "acl": [{"apikey": "key"}],
        "basic-auth": [{"Authorization": "Basic " + base64.b64encode(b"app:password").decode()}],
        "jwt": [{"Authorization": f"Bearer {jwt()}"}],
        "key-auth": [{"apikey": "key"}, {"apikey": "revoked"}],
        "key-auth-enc": [{"apikey": "hashed-key"}],
        "oauth2": [{"Authorization": "Bearer token"}],
    }
    sent: list[Json] = []
    for name in names:
        for headers in [{}, *credentials.get(name, [])]:
            response = send(node.settings["proxy_listen"], "GET", f"/{name}", headers)
            usual = (
                "connection",
                "content-length",
                "content-type",
                "date",
                "server",
                "via",
                "x-kong-",
            )
            added = [header for header in response.headers if not header.startswith(usual)]
            sent.append(
                {"path": f"/{name}", "headers": headers, "status": response.status, "added": added}
            )
    return sent

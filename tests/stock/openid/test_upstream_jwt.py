"""A service verifies the tokens of upstream-jwt with PyJWT and the published keys, as the plugin's page shows."""

import json
import re
import secrets
from collections.abc import Callable

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from harness import REPOSITORY, Gateway, Lab, Response, wait_for
from mock_server import MockServer, Reply

KEYS: dict[str, Callable] = {
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "ES384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
}


def pem(algorithm: str = "ES256", form: PrivateFormat = PrivateFormat.PKCS8) -> str:
    return KEYS[algorithm]().private_bytes(Encoding.PEM, form, NoEncryption()).decode()


class Site:
    """A service with the plugin, a key set with the key `first`, and a route for its public keys. All have the same name."""

    def __init__(self, gateway: Gateway, server: MockServer) -> None:
        self.gateway, self.admin, self.server, self.name = gateway, gateway.admin, server, f"s{secrets.token_hex(4)}"
        name = self.name
        self.admin("POST", "/key-sets", {"name": name})
        self.put_key("first", pem={"private_key": pem()})

        self.admin("POST", "/services", {"name": name, "url": server.url})
        self.admin("POST", f"/services/{name}/routes", {"paths": [f"/{name}"]})
        self.plugin = self.add("upstream-jwt", key_set=name, kid="first")

        self.admin("POST", "/routes", {"name": name, "paths": [f"/keys/{name}"]})
        self.admin("POST", f"/routes/{name}/plugins", {"name": "upstream-jwt", "config": {"mode": "jwks", "key_set": name}})

    def add(self, plugin: str, **config: object) -> str:
        return self.admin("POST", f"/services/{self.name}/plugins", {"name": plugin, "config": config})["id"]

    def change(self, **config: object) -> None:
        self.admin("PATCH", f"/plugins/{self.plugin}", {"config": config})

    def put_key(self, kid: str, **key: object) -> None:
        self.admin("PUT", f"/key-sets/{self.name}/keys/{self.name}-{kid}", {"kid": kid, **key})

    def send(self, **headers: str) -> Response:
        return self.gateway.request("GET", f"/{self.name}", headers=headers)

    def token(self, **headers: str) -> str:
        assert self.send(**headers).status == 200
        return self.server.received[-1].headers["X-Troop-Jwt"]

    def published(self) -> list[dict]:
        return self.gateway.request("GET", f"/keys/{self.name}").json()["keys"]

    def verify(self, token: str, algorithm: str = "ES256") -> dict:
        """Runs the code on the plugin's page."""
        page = (REPOSITORY / "docs/plugins/upstream-jwt.md").read_text()
        code = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0]
        code = code.replace("http://localhost:8000/.well-known/jwks.json", f"{self.gateway.url}/keys/{self.name}")
        names: dict = {}
        exec(code.replace('"orders"', f'"{self.name}"').replace("ES256", algorithm), names)  # noqa: S102
        return names["caller"]({"X-Troop-Jwt": token})


@pytest.fixture(scope="module")
def server(shared_lab: Lab) -> MockServer:
    return MockServer(shared_lab, lambda _: Reply())


@pytest.fixture
def site(gateway: Gateway, server: MockServer) -> Site:
    return Site(gateway, server)


def test_the_token_names_the_consumer_and_its_groups(site: Site) -> None:
    name = site.name
    site.add("key-auth", anonymous=f"guest-{name}")
    guest = site.admin("POST", "/consumers", {"username": f"guest-{name}"})
    consumer = site.admin("POST", "/consumers", {"username": name, "custom_id": f"id-{name}"})
    credential = site.admin("POST", f"/consumers/{name}/key-auth", {"key": name})
    site.admin("POST", f"/consumers/{name}/acls", {"group": "readers"})

    claims = site.verify(site.token(apikey=name))
    assert claims.pop("exp") - claims.pop("iat") == 65
    identity = {"sub": consumer["id"], "username": name, "custom_id": f"id-{name}", "credential": credential["id"]}
    assert claims == {"iss": "troop", "aud": name, "acl_groups": ["readers"], **identity}

    site.admin("POST", "/consumer_groups", {"name": name})
    site.admin("POST", f"/consumer_groups/{name}/consumers", {"consumer": name})
    assert site.verify(site.token(apikey=name))["groups"] == [name]

    claims = site.verify(site.token())
    assert (claims["sub"], claims["anonymous"], "groups" in claims) == (guest["id"], True, False)


def test_a_client_can_neither_forge_nor_remove_the_token(site: Site) -> None:
    token = site.token(**{"X-Troop-Jwt": "forged", "X_Troop_Jwt": "forged", "Connection": "X-Troop-Jwt"})
    assert set(site.verify(token)) == {"iss", "aud", "iat", "exp"}
    assert "forged" not in str(site.server.received[-1].headers)


def test_the_token_of_one_service_fails_at_another(site: Site) -> None:
    other = Site(site.gateway, site.server)
    other.change(key_set=site.name)
    with pytest.raises(jwt.InvalidAudienceError):
        site.verify(other.token())


@pytest.mark.parametrize(
    ("algorithm", "form"), [(algorithm, form) for algorithm in KEYS for form in ("pkcs8", "jwk")] + [("ES256", "old"), ("RS256", "old")]
)
def test_each_kind_of_key_signs_and_only_its_public_half_is_published(site: Site, algorithm: str, form: str) -> None:
    if form == "jwk":
        jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(KEYS[algorithm](), as_dict=True)
        site.put_key("first", jwk=json.dumps(jwk | {"kid": "first"}))
    else:
        encoding = PrivateFormat.TraditionalOpenSSL if form == "old" else PrivateFormat.PKCS8
        site.put_key("first", pem={"private_key": pem(algorithm, encoding)})
    site.put_key("shared", jwk=json.dumps({"kid": "shared", "kty": "oct", "k": "c2VjcmV0"}))

    assert site.verify(site.token(), algorithm)["aud"] == site.name
    [published] = site.published()
    assert set(published) <= {"kid", "use", "alg", "kty", "crv", "x", "y", "n", "e"}


def test_no_token_of_a_replaced_key_is_sent_again(site: Site) -> None:
    site.change(ttl=3600)
    first = site.token()

    site.put_key("second", pem={"private_key": pem()})
    site.change(kid="second")
    assert jwt.get_unverified_header(site.token())["kid"] == "second"
    assert site.verify(first)["aud"] == site.name

    site.put_key("second", pem={"private_key": pem()})
    assert all(site.verify(site.token()) for _ in range(4))


def test_a_token_is_renewed_and_has_the_configured_values(site: Site) -> None:
    site.change(ttl=2, issuer="https://gateway.test", audience="shop", header_name="Authorization")

    def claims() -> dict:
        site.send()
        scheme, token = site.server.received[-1].headers["Authorization"].split()
        assert scheme == "Bearer"
        return jwt.decode(token, options={"verify_signature": False})

    first = claims()
    assert (first["iss"], first["aud"], first["exp"] - first["iat"]) == ("https://gateway.test", "shop", 7)
    wait_for("a later token", lambda: claims()["exp"] > first["exp"])


def test_without_its_key_no_request_passes(site: Site) -> None:
    before = len(site.server.received)
    site.admin("DELETE", f"/keys/{site.name}-first")
    assert site.send().status == 500
    assert len(site.server.received) == before
    wait_for("the reason is shown", lambda: "correct config.kid" in str(site.admin("GET", "/requests")))


def test_a_key_can_be_in_a_vault(lab: Lab, server: MockServer) -> None:
    site = Site(lab.gateway(env={"SIGNING_KEY": pem()}), server)
    site.put_key("first", pem={"private_key": "{vault://env/signing-key}"})
    assert site.verify(site.token())["aud"] == site.name

"""Requests of many clients with tokens, and the credentials that the gateway sends to services."""

import base64
import hmac
import json
import subprocess
from collections.abc import Iterator

from ..client import Json
from ..entities import KEY_AUTH, consumer, in_random_order, key_of, plugin, service_with, word
from ..node import Node
from ..scenario import CONSTANT, Row, Scenario
from ..services import http_service, json_reply

SECRET = "0123456789abcdef0123456789abcdef"


def signed_token(claims: Json) -> str:
    def encode(part: bytes) -> bytes:
        return base64.urlsafe_b64encode(part).rstrip(b"=")

    content = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return (content + b"." + encode(hmac.digest(SECRET.encode(), content, "sha256"))).decode()


def many_consumers(node: Node, count: int) -> Iterator[Row]:
    url = http_service(node)
    provider = http_service(node, lambda _headers, _body: json_reply({"access_token": "from-provider", "token_type": "Bearer"}))
    generate_key = ["openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"]
    private_key = subprocess.run(generate_key, capture_output=True, text=True, check=True).stdout

    node.admin.call("POST", "/key-sets", {"name": "gateway"})
    node.admin.call("POST", "/key-sets/gateway/keys", {"kid": "first", "pem": {"private_key": private_key}})
    oauth = {"token_endpoint": provider, "client_id": "gateway", "client_secret": SECRET}
    node.load(
        consumers=[
            consumer(number) | {"jwt_secrets": [{"key": word(number), "secret": SECRET}], "acls": [{"group": word(number // 10)}]}
            for number in range(count)
        ],
        services=[
            service_with("jwt", url, plugin("jwt")),
            service_with("acl", url, KEY_AUTH, plugin("acl", allow=[word(number) for number in range(count // 10 + 1)])),
            service_with("signed", url, KEY_AUTH, plugin("upstream-jwt", key_set="gateway", kid="first")),
            service_with("oauth", url, KEY_AUTH, plugin("upstream-oauth", oauth=oauth)),
        ],
    )
    numbers = in_random_order(count)

    def with_token() -> None:
        name = word(next(numbers))
        node.proxy.get("/jwt", name, {"Authorization": f"Bearer {signed_token({'iss': name})}"})

    yield Row("`jwt`", CONSTANT, with_token)
    yield Row("`key-auth` and `acl`", CONSTANT, lambda: node.proxy.get("/acl", "x-consumer-groups", key_of(next(numbers))))
    yield Row("`upstream-jwt`", CONSTANT, lambda: node.proxy.get("/signed", "x-troop-jwt", key_of(next(numbers))))
    yield Row("`upstream-oauth`", CONSTANT, lambda: node.proxy.get("/oauth", "Bearer from-provider", key_of(next(numbers))))


def many_tokens(node: Node, count: int) -> Iterator[Row]:
    oauth2 = plugin("oauth2", enable_client_credentials=True, global_credentials=True, accept_http_if_already_terminated=True)
    node.load(services=[service_with("api", http_service(node), oauth2)], consumers=[{"username": "anna"}])
    client = {"client_id": "app", "client_secret": SECRET}
    credential = node.admin.call("POST", "/consumers/anna/oauth2", {"name": "app", **client}).json()
    node.create_all("/oauth2_tokens", ({"credential": {"id": credential["id"]}, "expires_in": 7200} for _ in range(count)))

    def new_token() -> str:
        grant = {"grant_type": "client_credentials", **client}
        return str(node.proxy.call("POST", "/api/oauth2/token", grant, headers={"X-Forwarded-Proto": "https"}).json()["access_token"])

    # A node only checks the number of a client's tokens for every hundredth one.
    yield Row("100 new tokens for their client", CONSTANT, lambda: [new_token() for _ in range(100)])
    authorization = {"Authorization": f"Bearer {new_token()}"}
    yield Row("A request with a token", CONSTANT, lambda: node.proxy.get("/api", "anna", authorization))


SCENARIOS = [
    Scenario("credentials", 1_000, "consumers", many_consumers),
    Scenario("oauth2", 2_000, "tokens", many_tokens, {"trusted_ips": "127.0.0.1"}),
]

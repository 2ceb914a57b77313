"""The options of ai-mcp-oauth2. ../mcp has its tests with stock clients and a certified provider."""

import base64
import json
import ssl
import time
from pathlib import Path

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from harness import Gateway, Lab
from issuer import CERTIFICATE, DISCOVERY, RESOURCE, RSA, Issuer, Protect, jwk

CLIENT = {"client_id": "gateway", "client_secret": "secret"}
BASIC = f"Basic {base64.b64encode(b'gateway:secret').decode()}"


@pytest.mark.parametrize("introspects", [False, True])
def test_claims_are_checked(issuer: Issuer, protect: Protect, introspects: bool) -> None:
    options = {"introspection_endpoint": f"{issuer.url}/about", **CLIENT} if introspects else {}
    strict, lenient = protect(**options), protect(**options, jwt_claims_leeway=600, insecure_relaxed_audience_validation=True)
    for claims, expected in [
        ({}, [200, 200]),
        ({"aud": ["other", f"{RESOURCE}/"]}, [200, 200]),
        ({"aud": f"{RESOURCE}2"}, [401, 200]),
        ({"aud": None}, [401, 200]),
        ({"exp": time.time() - 1}, [401, 200]),
        ({"nbf": time.time() + 300}, [401, 200]),
        ({"exp": None}, [200, 200] if introspects else [401, 401]),
        ({"active": False}, [401, 401] if introspects else [200, 200]),
        ({"iss": f"{issuer.url}/other"}, [401, 401]),
        ({"typ": "Refresh"}, [401, 401]),
        ({"cnf": {"jkt": "key"}}, [401, 401]),
    ]:
        issuer.responses["/about"], token = {"active": True, **issuer.claims(**claims)}, issuer.token(**claims)
        # the second time, tokens are remembered
        assert [send(token).status for send in [strict, lenient] * 2] == expected * 2, claims


def test_only_a_signed_token_in_the_header_counts(issuer: Issuer, protect: Protect) -> None:
    send = protect()
    for token in (issuer.token(None, "none"), issuer.token(jwk()["n"], "HS256"), "opaque", ""):
        response = send(token, f"?access_token={issuer.token()}")
        assert response.status == 401
        assert ("invalid_token" in response.headers["WWW-Authenticate"]) == bool(token)


@pytest.mark.parametrize("path", [f"/t{DISCOVERY}", f"{DISCOVERY}/t", "/.well-known/oauth-authorization-server/t"])
def test_metadata_is_found_where_clients_look(issuer: Issuer, protect: Protect, path: str) -> None:
    issuer.responses[path] = {**issuer.responses.pop(DISCOVERY), "issuer": f"{issuer.url}/t"}
    assert protect(authorization_servers=[f"{issuer.url}/t"])(issuer.token(iss=f"{issuer.url}/t")).status == 200


def test_without_discovery_the_endpoints_must_be_configured(issuer: Issuer, protect: Protect) -> None:
    issuer.responses["/elsewhere"] = issuer.responses.pop(DISCOVERY)
    options = [{}, {"jwks_endpoint": f"{issuer.url}/keys"}, {"metadata_discovery_endpoint": f"{issuer.url}/elsewhere"}]
    assert [protect(**each)(issuer.token()).status for each in options] == [500, 200, 200]


def test_each_server_only_speaks_for_its_own_users(shared_lab: Lab, issuer: Issuer, protect: Protect) -> None:
    other, key = shared_lab.enter_context(Issuer()), ec.generate_private_key(ec.SECP256R1())
    other.responses["/keys"], other.document["issuer"] = {"keys": [jwk(key, "ES256")]}, issuer.url
    once = {"name": "rate-limiting", "config": {"year": 1, "limit_by": "credential"}}
    send = protect(authorization_servers=[other.url, issuer.url], also=once)
    tokens = [issuer.token(key, "ES256"), other.token(), issuer.token(), other.token(key, "ES256"), issuer.token()]
    assert [send(token).status for token in tokens] == [401, 401, 200, 200, 429]


@pytest.mark.parametrize("passes", [False, True])
def test_the_server_only_gets_what_was_verified(issuer: Issuer, protect: Protect, passes: bool) -> None:
    headers = [{"header": "X-Roles", "path": ["realm", "roles"]}, {"header": "X-Team", "path": ["team"]}]
    send = protect(upstream_headers=headers, passthrough_credentials=passes, credential_claim=["email"])
    token = issuer.token(realm={"roles": ["a", "b"]}, email="user@example.com")
    forged = dict.fromkeys(["X-Team", "X_Team", "X-Roles", "X-Consumer-Username"], "forged")
    seen = send(token, "?access_token=forged", **forged, Connection="X-Roles").json()
    assert "forged" not in str(seen)
    assert (seen["x-roles"], seen["x-credential-identifier"]) == ("a, b", "user@example.com")
    assert seen.get("authorization") == (f"Bearer {token}" if passes else None)


def test_consumers_and_groups_are_required_unless_optional(gateway: Gateway, issuer: Issuer, protect: Protect) -> None:
    gateway.admin("POST", "/consumers", {"username": "known", "custom_id": "user"})
    assert protect(consumer_claim=["sub"])(issuer.token()).json()["x-consumer-username"] == "known"
    for optional, status in [(False, 403), (True, 200)]:
        assert protect(consumer_claim=["sub"], consumer_by=["username"], consumer_optional=optional)(issuer.token()).status == status
        assert protect(consumer_groups_claim=["sub"], consumer_groups_optional=optional)(issuer.token()).status == status


def test_acl_denies_a_group_in_the_token_that_is_not_stored(gateway: Gateway, issuer: Issuer, protect: Protect) -> None:
    gateway.admin("POST", "/consumer_groups", {"name": "staff"})
    acl = {"name": "acl", "config": {"deny": ["contractors"], "include_consumer_groups": True}}
    send = protect(consumer_groups_claim=["groups"], also=acl)
    assert [send(issuer.token(groups=groups)).status for groups in (["staff"], ["staff", "contractors"])] == [200, 403]


def test_introspection_with_a_private_key(issuer: Issuer, protect: Protect) -> None:
    url, issuer.responses["/about"] = f"{issuer.url}/about", issuer.claims(active=True)
    client = {"client_id": "gateway", "client_jwk": jwt.algorithms.RSAAlgorithm.to_jwk(RSA), "client_alg": "PS256"}
    assert protect(introspection_endpoint=url, **client, args={"a": "b c"}, headers={"X-More": "d"})("opaque").status == 200
    ((form, headers),) = issuer.posts
    assert jwt.decode(form["client_assertion"], RSA.public_key(), ["PS256"], audience=url)["sub"] == "gateway"
    assert (form["token"], form["a"], headers["X-More"]) == ("opaque", "b c", "d")


def test_introspection_with_a_certificate(issuer: Issuer, protect: Protect, tmp_path: Path) -> None:
    certificate, key = CERTIFICATE.public_bytes(Encoding.PEM), RSA.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (tmp_path / "pem").write_bytes(certificate + key)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "pem")
    tls.load_cert_chain(tmp_path / "pem")
    tls.verify_mode = ssl.CERT_REQUIRED
    client = {"client_id": "gateway", "tls_client_auth_cert": certificate.decode(), "tls_client_auth_key": key.decode()}
    with Issuer(tls) as secure:
        secure.responses["/about"] = issuer.claims(active=True)
        for verifies, status in [(False, 200), (True, 500)]:
            send = protect(**client, mtls_introspection_endpoint=f"{secure.url}/about", tls_client_auth_ssl_verify=verifies)
            assert send("opaque").status == status


def exchange(issuer: Issuer, **options: object) -> dict:
    issuer.responses["/token"] = {"access_token": "for-the-server", "token_type": "Bearer"}
    return {"enabled": True, "token_endpoint": f"{issuer.url}/token", **options}


def test_a_token_is_exchanged(issuer: Issuer, protect: Protect) -> None:
    types = {"subject_token_type": "urn:a", "requested_token_type": "urn:b", "actor_token_type": "urn:c"}
    same, token = {**types, "resource": "https://notes.test", "actor_token": "actor"}, issuer.token()
    request = {**same, "audience": ["notes"], "scopes": ["a", "b"], "actor_token_source": "config"}
    send = protect(token_exchange=exchange(issuer, **CLIENT, request=request, cache=None))
    assert send(token).json()["authorization"] == "Bearer for-the-server"
    ((form, headers),) = issuer.posts
    grant = "urn:ietf:params:oauth:grant-type:token-exchange"
    assert form == {**same, "grant_type": grant, "subject_token": token, "audience": "notes", "scope": "a b"}
    assert headers["Authorization"] == BASIC
    for error, status in [("invalid_target", 403), ("invalid_client", 500)]:
        issuer.responses["/token"] = {"error": error}
        assert send(issuer.token(sub="other")).status == status


@pytest.mark.parametrize(
    ("cache", "lifetime", "count"), [({}, None, 2), ({"ttl": 0}, 600, 2), ({"ttl": 0}, None, 3), ({}, 2, 3), ({"enabled": False}, 600, 3)]
)
def test_exchanged_tokens_are_remembered_by_actor(issuer: Issuer, protect: Protect, cache: dict, lifetime: int | None, count: int) -> None:
    request, token = {"actor_token_source": "header", "actor_token_header": "Actor"}, issuer.token()
    send = protect(**CLIENT, token_exchange=exchange(issuer, client_auth="inherit", request=request, cache=cache))
    issuer.responses["/token"]["expires_in"] = lifetime
    assert [send(token, Actor=actor).json().get("actor") for actor in "aba"] == [None] * 3
    assert send(token).status == 400
    assert [(form["actor_token"], headers["Authorization"]) for form, headers in issuer.posts] == [
        (actor, BASIC) for actor in "aba"[:count]
    ]


@pytest.mark.parametrize("plugin", ["ai-mcp-oauth2", "openid-connect"])
def test_lint_warns_of_metadata_that_is_not_on_the_route(gateway: Gateway, issuer: Issuer, tmp_path: Path, plugin: str) -> None:
    for route, endpoint, warns in [
        ({"hosts": ["mcp.test"]}, None, False),
        ({}, "/about", True),
        ({"methods": ["POST"]}, None, True),
        ({"paths": ["/mcp"]}, None, True),
    ]:
        config = {"resource": RESOURCE, "authorization_servers": [issuer.url], "metadata_endpoint": endpoint}
        if plugin == "openid-connect":
            config = {"issuer": issuer.url, "protected_resource_metadata": config}
        routes = [{"paths": ["/mcp", "/.well-known/oauth-protected-resource/mcp"], **route, "plugins": [{"name": plugin, "config": config}]}]
        (tmp_path / "kong.json").write_text(json.dumps({"_format_version": "3.0", "services": [{"url": issuer.url, "routes": routes}]}))
        assert ("unrouted-url" in gateway.run("config", "lint", tmp_path / "kong.json").stdout) == warns, route

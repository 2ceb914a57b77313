#!/usr/bin/env python3
"""Records sessions of the console, or checks that a later program still honors them.

People sign in with a token or with an identity provider. One of each has signed out, and one login is still at the provider.
"""

import argparse
import base64
import http.client
import json
import subprocess
import tempfile
from contextlib import closing
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from gateway import SETTINGS, TIMEOUT, Gateway, Json, Strings, loopback_address
from record import pack, unpack
from sealed import JsonServer
from state import PORT, RECORDED_AT, serving, set_clock

# The provider confirms a session for five minutes. After that, it can be renewed for ten more.
STILL_VALID_AT, RENEWED_AT = RECORDED_AT + 60, RECORDED_AT + 600
CONSOLE_PORT = PORT + 1
SIGNING_KEY = Path(__file__).resolve().parents[2] / "support/ssl/default.key"
PERSON = "anna@example.com"


@dataclass
class Recording:
    """The address of the provider and the console, and the headers that browsers send next."""

    address: str
    with_token: Strings
    with_provider: Strings
    ended: list[Strings]
    unfinished_login: Strings


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def signed(claims: Json) -> str:
    text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "only"}, claims))
    return f"{text}.{encoded(subprocess.check_output(['openssl', 'dgst', '-sha256', '-sign', SIGNING_KEY], input=text.encode()))}"


class Provider(JsonServer):
    """An identity provider that keeps no state: the code of a login is its nonce."""

    def do_GET(self) -> None:
        issuer = f"http://{self.headers['Host']}"
        if self.path == "/keys":
            modulus = subprocess.check_output(["openssl", "rsa", "-in", SIGNING_KEY, "-noout", "-modulus"], text=True)
            self.respond({"keys": [{"kty": "RSA", "kid": "only", "e": "AQAB", "n": encoded(bytes.fromhex(modulus.partition("=")[2]))}]})
        else:
            endpoints = {"authorization_endpoint": f"{issuer}/login", "token_endpoint": f"{issuer}/token", "jwks_uri": f"{issuer}/keys"}
            self.respond({"issuer": issuer, **endpoints})

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        assert "code" in form or form["refresh_token"] == "provider-refresh", form

        claims: dict[str, Json] = {"iss": f"http://{self.headers['Host']}", "aud": "console", "iat": RECORDED_AT, "exp": RECORDED_AT + 3600}
        claims |= {"sub": "anna", "email": PERSON, "groups": ["developers"]}
        if "code" in form:
            claims["nonce"] = form["code"]
        tokens = {"id_token": signed(claims), "access_token": "provider-access", "refresh_token": "provider-refresh"}
        self.respond({"token_type": "Bearer", "expires_in": 3600, **tokens})


def gateway(program: Path, prefix: Path, address: str, unix_time: int) -> Gateway:
    provider = {
        "issuer": f"http://{address}:{PORT}",
        "client_id": ["console"],
        "client_secret": ["secret"],
        "redirect_uri": [f"http://{address}:{CONSOLE_PORT}/"],
        "group_roles": {"developers": ["viewer"]},
    }
    settings = {
        "admin_gui_listen": f"{address}:{CONSOLE_PORT}",
        "admin_gui_auth": "openid-connect",
        "admin_gui_auth_conf": json.dumps(provider),
        "admin_gui_session_conf": json.dumps({"secret": "a-secret-that-is-only-for-these-fixtures"}),
    }
    node = Gateway(program.resolve(), prefix, SETTINGS | settings)
    set_clock(node, unix_time)
    return node


def call_console(node: Gateway, method: str, path: str, headers: Strings) -> tuple[int, Any, str]:
    """Returns the status, the JSON and the new cookie."""
    with closing(http.client.HTTPConnection(node.settings["admin_gui_listen"], timeout=TIMEOUT)) as connection:
        connection.request(method, path, None, headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read() or "null"), response.headers.get("Set-Cookie", "").partition(";")[0]


def begin_login(node: Gateway) -> Strings:
    login = call_console(node, "POST", "/session/login", {})[1]
    asked = dict(parse_qsl(urlsplit(login["url"]).query))
    return {"X-Troop-Login": login["login"], "X-Troop-Login-Response": urlencode({"state": asked["state"], "code": asked["nonce"]})}


def sign_in(node: Gateway, headers: Strings) -> Strings:
    status, body, cookie = call_console(node, "POST", "/session", headers)
    assert status == 200, f"signing in has failed: {status} {body}"
    return {"Cookie": cookie, "X-Troop-Session": body["session"]}


def assert_signed_in(node: Gateway, session: Strings, user: str, role: str) -> None:
    body = call_console(node, "GET", "/session", session)[1]
    assert (body["user"], body.get("roles")) == (user, [role]), f"{user} isn't signed in as {role}: {body}"
    assert call_console(node, "GET", "/api/services", session)[0] == 200, f"{user} can't use the Admin API"


def record(options: argparse.Namespace, prefix: Path) -> None:
    address, token = loopback_address(), {"Authorization": f"Bearer {SETTINGS['password']}"}
    with serving(address, Provider), gateway(options.program, prefix, address, RECORDED_AT).running() as node:
        ended = [sign_in(node, token), sign_in(node, begin_login(node))]
        for session in ended:
            assert call_console(node, "DELETE", "/session", session)[0] == 204
        recording = Recording(address, sign_in(node, token), sign_in(node, begin_login(node)), ended, begin_login(node))

    (options.folder / "sessions.json").write_text(json.dumps(asdict(recording), indent=2) + "\n")
    pack(node, options.folder / "sessions.tar.gz")


def check(options: argparse.Namespace, prefix: Path) -> None:
    recording = Recording(**json.loads((options.folder / "sessions.json").read_text()))
    unpack(options.folder / "sessions.tar.gz", prefix)
    person = f"oidc:{PERSON}", "viewer"

    with serving(recording.address, Provider):
        with gateway(options.program, prefix, recording.address, STILL_VALID_AT).running() as node:
            assert_signed_in(node, recording.with_token, "kong_admin", "super-admin")
            assert_signed_in(node, recording.with_provider, *person)
            assert_signed_in(node, sign_in(node, recording.unfinished_login), *person)
            for session in recording.ended:
                assert call_console(node, "GET", "/api/services", session)[0] == 401, "a session that has ended works again"

        with gateway(options.program, prefix, recording.address, RENEWED_AT).running() as node:
            assert call_console(node, "GET", "/api/services", recording.with_provider)[0] == 401, "the session doesn't expire"
            status, body, cookie = call_console(node, "PUT", "/session", recording.with_provider)
            assert status == 204, f"the session can't be renewed: {status} {body}"
            assert_signed_in(node, recording.with_provider | {"Cookie": cookie}, *person)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("program", type=Path)
    parser.add_argument("folder", type=Path, help="the folder `state` in a release's fixtures")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as work:
        action = record if options.action == "record" else check
        action(options, Path(work) / "prefix")


if __name__ == "__main__":
    main()

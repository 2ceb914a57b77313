#!/usr/bin/env python3
"""Records sealed logins of MCP clients and sealed response IDs, or checks that a later program opens them.

One login is recorded at each of its steps, so the check continues logins that an upgrade has interrupted.
"""

import argparse
import base64
import hashlib
import http.client
import json
import random
import re
import tempfile
from contextlib import closing
from dataclasses import asdict, dataclass
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

from gateway import TIMEOUT, Gateway, Json, Strings
from record import pack, unpack
from state import PORT, RECORDED_AT, gateway, post, serving

# A code is only valid for five minutes.
CHECKED_AT = RECORDED_AT + 60
RESOURCE = "http://localhost/mcp"
VERIFIER = "a-code-verifier-that-is-only-for-these-fixtures"
ACCOUNTS = ["first", "second"]


@dataclass
class Recording:
    """The address of the servers, and what clients have received from the gateway."""

    address: str
    client_id: str
    # The browser's cookies, and the value that it sends next: at the consent page, and at the provider.
    consent: tuple[str, str]
    approval: tuple[str, str]
    code: str
    access_token: str
    refresh_token: str
    # The ID of a response from each account.
    response_ids: Strings


class JsonServer(BaseHTTPRequestHandler):
    def respond(self, body: Json) -> None:
        text = json.dumps(body).encode()
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


class Servers(JsonServer):
    """An identity provider, the MCP server that it protects, and a language model with two accounts."""

    def do_GET(self) -> None:
        issuer = f"http://{self.headers['Host']}"
        self.respond({"issuer": issuer, "authorization_endpoint": f"{issuer}/login", "token_endpoint": f"{issuer}/token"})

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        form = dict(parse_qsl(body))

        if self.path == "/token":
            assert form.get("code") == "provider-code" or form.get("refresh_token") == "provider-refresh", form
            self.respond({"token_type": "Bearer", "access_token": "provider-access", "refresh_token": "provider-refresh"})
        elif self.path == "/introspect":
            self.respond({"active": form["token"] == "provider-access", "aud": RESOURCE, "sub": "user", "scope": "notes"})
        elif self.path == "/responses":
            account = self.headers["Authorization"].removeprefix("Bearer ")
            seen: Json = {"account": account, "continued": json.loads(body).get("previous_response_id")}
            self.respond({"id": f"resp_{account}", "object": "response", "status": "completed", "output": [], "metadata": seen})
        else:
            self.respond({"jsonrpc": "2.0", "id": 1, "result": {}})


def configure(node: Gateway, origin: str) -> None:
    node.call("POST", "/services", {"name": "servers", "url": origin})
    for name in ("mcp", "responses"):
        node.call("POST", "/services/servers/routes", {"name": name, "paths": [f"/{name}"]})

    login: Json = {
        "resource": RESOURCE,
        "authorization_servers": [origin],
        "introspection_endpoint": f"{origin}/introspect",
        "scopes_supported": ["notes"],
        "client_id": "gateway",
        "client_secret": "secret",
        "authorization_proxy": {"secrets": ["a-secret-that-is-only-for-these-fixtures"]},
    }
    node.call("POST", "/routes/mcp/plugins", {"name": "ai-mcp-oauth2", "config": login})

    targets: list[Json] = []
    for account in ACCOUNTS:
        auth: Json = {"header_name": "Authorization", "header_value": f"Bearer {account}"}
        model: Json = {"provider": "openai", "name": "model", "options": {"upstream_url": f"{origin}/responses"}}
        targets.append({"route_type": "llm/v1/responses", "auth": auth, "model": model})
    node.call("POST", "/routes/responses/plugins", {"name": "ai-proxy-advanced", "config": {"targets": targets}})

    node.call("POST", "/routes/responses/plugins", {"name": "key-auth"})
    for name in ("app", "other"):
        node.call("POST", "/consumers", {"username": name})
        node.call("POST", f"/consumers/{name}/key-auth", {"key": name})


@dataclass
class Page:
    text: str
    cookies: str
    redirect_parameters: Strings


@dataclass
class Login:
    """The steps of a login, in their order. Each takes what the previous one has returned."""

    node: Gateway
    client_id: str

    def open_consent_page(self) -> tuple[str, str]:
        challenge = base64.urlsafe_b64encode(hashlib.sha256(VERIFIER.encode()).digest()).decode().rstrip("=")
        query = {"client_id": self.client_id, "response_type": "code", "code_challenge": challenge, "code_challenge_method": "S256"}
        page = self.send("GET", "authorize", query)
        return page.cookies, re.findall(r'name="request" value="([^"]+)"', page.text)[0]

    def allow(self, cookies: str, request: str) -> tuple[str, str]:
        page = self.send("POST", "authorize", {"request": request, "decision": "allow"}, cookies)
        return page.cookies, page.redirect_parameters["state"]

    def return_from_provider(self, cookies: str, state: str) -> str:
        return self.send("GET", "callback", {"state": state, "code": "provider-code"}, cookies).redirect_parameters["code"]

    def redeem(self, code: str) -> Strings:
        return self.request_tokens({"grant_type": "authorization_code", "code": code, "code_verifier": VERIFIER})

    def request_tokens(self, grant: Strings) -> Strings:
        return dict(json.loads(self.send("POST", "token", grant | {"client_id": self.client_id}).text))

    def send(self, method: str, endpoint: str, parameters: Strings, cookies: str = "") -> Page:
        headers = {"Cookie": cookies, "Content-Type": "application/x-www-form-urlencoded"}
        with closing(http.client.HTTPConnection(self.node.settings["proxy_listen"], timeout=TIMEOUT)) as connection:
            if method == "GET":
                connection.request(method, f"/mcp/oauth/{endpoint}?{urlencode(parameters)}", None, headers)
            else:
                connection.request(method, f"/mcp/oauth/{endpoint}", urlencode(parameters), headers)
            response = connection.getresponse()
            text = response.read().decode()

        assert response.status < 400, f"{method} {endpoint}: {response.status} {text}"
        received = "; ".join(cookie.partition(";")[0] for cookie in response.headers.get_all("Set-Cookie", []))
        return Page(text, received, dict(parse_qsl(urlsplit(response.headers.get("Location", "")).query)))


def use(node: Gateway, address: str) -> Recording:
    client: Json = {"redirect_uris": ["http://localhost/callback"], "grant_types": ["authorization_code", "refresh_token"]}
    login = Login(node, post(node, "/mcp/oauth/register", client, {})[2]["client_id"])
    consent = login.open_consent_page()
    approval = login.allow(*consent)
    code = login.return_from_provider(*approval)
    tokens = login.redeem(code)

    responses = [post(node, "/responses", {"input": "Hello"}, {})[2] for _ in ACCOUNTS]
    response_ids = {response["metadata"]["account"]: response["id"] for response in responses}
    return Recording(address, login.client_id, consent, approval, code, tokens["access_token"], tokens["refresh_token"], response_ids)


def check_logins(node: Gateway, recording: Recording) -> None:
    def status_with(token: str) -> int:
        return post(node, "/mcp", {"jsonrpc": "2.0", "id": 1, "method": "ping"}, {"Authorization": f"Bearer {token}"})[0]

    assert status_with(recording.access_token) == 200, "the access token was rejected"
    assert status_with(recording.access_token[:-4]) == 401, "a damaged access token was accepted"

    login = Login(node, recording.client_id)
    continued = {
        "consent page": login.redeem(login.return_from_provider(*login.allow(*recording.consent))),
        "approval": login.redeem(login.return_from_provider(*recording.approval)),
        "code": login.redeem(recording.code),
        "refresh token": login.request_tokens({"grant_type": "refresh_token", "refresh_token": recording.refresh_token}),
    }
    for step, tokens in continued.items():
        assert tokens["scope"] == "notes", f"the {step} has lost its scope"
        assert status_with(tokens["access_token"]) == 200, f"the {step} has led to an unusable token"


def check_response_ids(node: Gateway, recording: Recording) -> None:
    for account in ACCOUNTS:
        request: Json = {"input": "Go on", "previous_response_id": recording.response_ids[account]}

        # Without the seal, one of two requests in a row would go to the other account.
        for _ in ACCOUNTS:
            status, _, body = post(node, "/responses", request, {})
            assert body.get("metadata") == {"account": account, "continued": f"resp_{account}"}, f"{account}: {status} {body}"

        assert post(node, "/responses", request, {"apikey": "other"})[0] == 404, "another consumer can continue the conversation"


def record(options: argparse.Namespace, prefix: Path) -> None:
    address = f"127.{random.randrange(1, 255)}.{random.randrange(256)}.3"
    with serving(address, Servers), gateway(options, prefix, RECORDED_AT).running() as node:
        configure(node, f"http://{address}:{PORT}")
        recording = use(node, address)

    options.folder.mkdir(parents=True, exist_ok=True)
    (options.folder / "sealed.json").write_text(json.dumps(asdict(recording), indent=2) + "\n")
    pack(node, options.folder / "sealed.tar.gz")


def check(options: argparse.Namespace, prefix: Path) -> None:
    recording = Recording(**json.loads((options.folder / "sealed.json").read_text()))
    unpack(options.folder / "sealed.tar.gz", prefix)

    with serving(recording.address, Servers), gateway(options, prefix, CHECKED_AT).running() as node:
        check_logins(node, recording)
        check_response_ids(node, recording)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("program", type=Path)
    parser.add_argument("folder", type=Path, help="the folder `state` in a release's fixtures")
    # Nothing of a sealed value is stored, so one kind of store is enough.
    parser.set_defaults(store="embedded")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as work:
        action = record if options.action == "record" else check
        action(options, Path(work) / "prefix")


if __name__ == "__main__":
    main()

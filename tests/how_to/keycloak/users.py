"""What the users of the how-tos with Keycloak do in a browser, and what they see in their clients.

surroundings.sh calls the functions in COMMANDS.
"""

import base64
import hashlib
import html
import http.client
import json
import os
import re
import secrets
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urljoin, urlsplit

RESOURCE = "http://localhost:8000/mcp"
CALLBACK = "http://localhost:1/callback"
CONSOLE = "http://localhost:8002"
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
JSON = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}

Fields = dict[str, str]


def send(url: str, body: str | None, headers: Fields) -> http.client.HTTPResponse:
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=120)
    connection.request("GET" if body is None else "POST", f"{parts.path}?{parts.query}".rstrip("?"), body, headers)
    return connection.getresponse()


class Browser:
    """Keeps the cookies of each port in a file, as a browser does between visits."""

    def __init__(self, user: str, profile: str = "") -> None:
        self.user, self.file = user, Path(os.environ["HOME"], f"{user}{profile}.cookies")
        self.cookies: dict[str, Fields] = json.loads(self.file.read_text()) if self.file.exists() else {}

    def open(self, url: str, form: Fields | None = None) -> http.client.HTTPResponse:
        cookies = self.cookies.setdefault(urlsplit(url).netloc, {})
        header = "; ".join(f"{name}={value}" for name, value in cookies.items() if value)
        response = send(url, urlencode(form) if form else None, FORM | {"Cookie": header})

        for line in response.headers.get_all("Set-Cookie", []):
            name, _, value = line.split(";")[0].partition("=")
            cookies[name] = value
        self.file.write_text(json.dumps(self.cookies))
        return response

    def visit(self, url: str, form: Fields | None = None) -> tuple[int, str]:
        """Allows the client and logs in. Returns the last status and URL."""
        for _ in range(20):
            response = self.open(url, form)
            page, location = response.read().decode(), response.headers["Location"]
            action = re.search(r'<form [^>]*action="(.*?)"', page)
            consent = re.search(r'name="request" value="(.*?)"', page)

            if location and location.startswith((CALLBACK, CONSOLE)):
                return response.status, location
            if location:
                url, form = urljoin(url, location), None
            elif action and consent:
                url, form = html.unescape(action[1]), {"request": consent[1], "decision": "allow"}
            elif action and 'name="password"' in page:
                url, form = html.unescape(action[1]), {"username": self.user, "password": "replace-this-password"}
            else:
                return response.status, url
        raise AssertionError(f"the login doesn't end: {url}")


def browse(user: str, url: str) -> None:
    print(Browser(user).visit(url)[0])


def connect(user: str, url: str) -> None:
    """Signs in on the gateway's page of connections, and connects the account at its only server."""
    browser = Browser(user)
    browser.visit(url)
    fields = dict(re.findall(r'type="hidden" name="(\w+)" value="(.*?)"', browser.open(url).read().decode()))
    assert browser.visit(url, fields | {"action": "connect"}) == (200, url)


def is_sent_to_login(user: str, url: str) -> None:
    """Each of the three nodes gets one request with the user's session."""
    session = Browser(user).cookies[urlsplit(url).netloc]["session"]
    for _ in range(3):
        assert "/realms/demo/" in send(url, None, {"Cookie": f"session={session}"}).headers.get("Location", "")


def roles_in_console(user: str) -> None:
    """Takes the steps of the console's page, each on another node."""
    started = json.load(send(f"{CONSOLE}/session/login", "{}", JSON))
    _, location = Browser(user).visit(started["url"])

    headers = {"X-Troop-Login": started["login"], "X-Troop-Login-Response": urlsplit(location).query}
    response = send("http://localhost:8102/session", "", headers)
    body = json.load(response)
    assert response.status == 200, body

    headers = {"X-Troop-Session": body["session"], "Cookie": response.headers["Set-Cookie"].split(";")[0]}
    print(*json.load(send("http://localhost:8202/session", None, headers))["roles"])


def request_tokens(client_id: str, **form: str) -> Fields:
    return json.load(send(f"{RESOURCE}/oauth/token", urlencode({"client_id": client_id, **form}), FORM))


def log_in(user: str) -> tuple[str, Fields]:
    """Logs in like an MCP client. Returns its ID and its tokens."""
    client_id = json.load(send(f"{RESOURCE}/oauth/register", json.dumps({"redirect_uris": [CALLBACK]}), JSON))["client_id"]
    verifier = secrets.token_urlsafe(32)
    challenge = base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).decode().rstrip("=")
    query = {"response_type": "code", "client_id": client_id, "code_challenge": challenge, "code_challenge_method": "S256"}

    _, location = Browser(user, "-client").visit(f"{RESOURCE}/oauth/authorize?{urlencode(query)}")
    code = dict(parse_qsl(urlsplit(location).query))["code"]
    return client_id, request_tokens(client_id, grant_type="authorization_code", code=code, code_verifier=verifier)


def check_rotation() -> None:
    """Keycloak accepts a refresh token again and again. The nodes must count it as one use, within the grace period."""
    client_id, first = log_in("alice")
    for _ in range(3):
        tokens = request_tokens(client_id, grant_type="refresh_token", refresh_token=first["refresh_token"])
        assert "access_token" in tokens, tokens

    rows = json.load(send("http://localhost:8201/sessions", None, {}))["data"]
    assert [row["data"] for row in rows if row["session_id"].count(".") == 1] == ["1"], rows


def refresh(user: str) -> None:
    """Refreshes the tokens of a login that the first call starts. Prints the error, if there is one."""
    file = Path(os.environ["HOME"], f"{user}.tokens")
    client_id, old = json.loads(file.read_text()) if file.exists() else log_in(user)
    new = request_tokens(client_id, grant_type="refresh_token", refresh_token=old["refresh_token"])
    file.write_text(json.dumps([client_id, old | new]))
    print(new.get("error", "refreshed"))


def listen(user: str) -> None:
    """Returns when the gateway has ended the user's stream."""
    headers = JSON | {"Authorization": f"Bearer {log_in(user)[1]['access_token']}"}
    about = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    initialize = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": about})
    session = send(RESOURCE, initialize, headers).headers["Mcp-Session-Id"]

    stream = send(RESOURCE, None, headers | {"Mcp-Session-Id": session})
    assert stream.status == 200, stream.read()
    print("the stream is open", flush=True)

    # A silent stream gets a comment every 15 s, so it would get 20 before its token expires.
    comments = [line for line in stream.read().splitlines() if line.startswith(b":")]
    assert 0 < len(comments) < 8, comments


def tools_in_claude() -> None:
    """Claude Code reports its tools before it calls a model, which doesn't exist here."""
    command = ["claude", "--print", "--verbose", "--output-format", "stream-json", "Hello"]
    environment = os.environ | {"ANTHROPIC_API_KEY": "none", "ANTHROPIC_BASE_URL": "http://127.0.0.1:1"}
    with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as claude:
        assert claude.stdout
        tools = next(message["tools"] for message in map(json.loads, claude.stdout) if "tools" in message)
        claude.kill()
    print(*sorted(name.split("__", 2)[2] for name in tools if name.startswith("mcp__")))


def tools_in_codex() -> None:
    """Asks Codex as an editor does."""
    messages = [
        {"id": 1, "method": "initialize", "params": {"clientInfo": {"name": "test", "version": "1"}}},
        {"method": "initialized"},
        {"id": 2, "method": "mcpServerStatus/list", "params": {}},
    ]
    with subprocess.Popen(["codex", "app-server"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as codex:
        assert codex.stdin and codex.stdout
        print(*map(json.dumps, messages), sep="\n", file=codex.stdin, flush=True)
        response = next(message for message in map(json.loads, codex.stdout) if message.get("id") == 2)
    print(*sorted(response["result"]["data"][0]["tools"]))


COMMANDS: dict[str, Callable[..., None]] = {
    "browse": browse,
    "check-rotation": check_rotation,
    "connect": connect,
    "is-sent-to-login": is_sent_to_login,
    "listen": listen,
    "refresh": refresh,
    "roles-in-console": roles_in_console,
    "tools-in-claude": tools_in_claude,
    "tools-in-codex": tools_in_codex,
}

if __name__ == "__main__":
    COMMANDS[sys.argv[1]](*sys.argv[2:])

"""A company with mock providers and servers, on a cluster whose nodes take turns, and its users."""

import base64
import hashlib
import html
import re
import secrets
from urllib.parse import parse_qsl, urlencode

from harness import Lab, Response, free_port, wait_for
from mock_server import MockServer, Received, Reply
from oauth import Browser, Site, query
from sdks import CALLBACK
from wire import LEGACY, ScriptedServer, WireClient

SECRET = "1" * 32


class Provider:
    """Logs in whoever the browser names in `user`, and accepts each code and refresh token once."""

    def __init__(self, lab: Lab) -> None:
        self.grants: dict[str, dict] = {}
        self.tokens: dict[str, dict] = {}
        self.server = MockServer(lab, self.respond)
        self.url = self.server.url
        self.reset()

    def reset(self) -> None:
        self.lifetime, self.is_down = 3600, False
        # The fields that responses with tokens lack. A refresh token that gets no successor stays valid.
        self.omitted_fields: set[str] = set()

    def respond(self, received: Received) -> Reply:
        path, form = received.path.split("?")[0], dict(parse_qsl(received.body.decode()))
        if path == "/authorize":
            asked, code = query(received.path), secrets.token_hex(8)
            self.grants[code] = asked
            return Reply(status=303, headers={"Location": f"{asked['redirect_uri']}?{urlencode({'code': code, 'state': asked['state']})}"})
        if path == "/token":
            return self.issue(form)
        if path == "/introspect":
            grant = self.tokens[form["token"]]
            return Reply({"active": True, "sub": grant["user"], "aud": grant["resource"], "groups": [grant["user"].split("-")[0]]})
        endpoints = {"authorization_endpoint": f"{self.url}/authorize", "token_endpoint": f"{self.url}/token"}
        return Reply({"issuer": self.url, **endpoints})

    def issue(self, form: dict[str, str]) -> Reply:
        if self.is_down:
            return Reply(status=503)
        is_reusable = "refresh_token" in self.omitted_fields and "refresh_token" in form
        grant = self.grants.get(form["refresh_token"]) if is_reusable else self.grants.pop(form.get("code") or form["refresh_token"], None)
        challenge = base64.urlsafe_b64encode(hashlib.sha256(form.get("code_verifier", "").encode()).digest()).decode().rstrip("=")
        if not grant or "code" in form and grant["code_challenge"] != challenge:
            return Reply({"error": "invalid_grant"}, 400)

        access, refresh = f"{grant['user']}.{secrets.token_hex(8)}", secrets.token_hex(8)
        self.tokens[access] = self.grants[refresh] = grant
        fields = {"access_token": access, "refresh_token": refresh, "expires_in": self.lifetime}
        return Reply({name: value for name, value in fields.items() if name not in self.omitted_fields})

    def refreshes(self) -> int:
        return sum(b"grant_type=refresh_token" in each.body for each in self.server.received)


class Company:
    """A listener with a tracker, which has its own provider, and a shop, whose refunds need an approval."""

    def __init__(self, lab: Lab) -> None:
        self.staff, self.tracker_provider, self.webhook = Provider(lab), Provider(lab), MockServer(lab, lambda _: Reply())
        self.tracker, self.shop = ScriptedServer(), ScriptedServer()
        lab.callback(self.tracker.stop)
        lab.callback(self.shop.stop)
        self.nodes = lab.cluster()
        self.site = Site(f"http://127.0.0.1:{free_port()}", self.nodes)
        self.resource, self.admin = f"{self.site.url}/mcp", self.nodes[0].admin

        for name, server in [("tracker", self.tracker), ("shop", self.shop)]:
            self.admin("POST", "/services", {"name": name, "url": f"{server.url}/mcp"})
            self.admin("POST", f"/services/{name}/routes", {"name": name, "paths": [f"/{name}"]})
        self.admin("POST", "/routes", {"name": "mcp", "paths": ["/mcp"]})

        client = {"resource": self.resource, "client_id": "troop", "client_secret": "secret"}
        self.add("tracker", "user-login", issuer=self.tracker_provider.url, scopes=["issues"], secrets=[SECRET], **client)
        self.add("tracker", "ai-mcp-proxy", mode="upstream-server")
        tools = [{"name": "search", "rules": [{"action": "approve", "approvers": ["finance"]}]}]
        self.add("shop", "ai-mcp-proxy", mode="upstream-server", tools=tools, approvals={"ttl": 600, "webhook": self.webhook.url})
        self.add("mcp", "ai-mcp-proxy", mode="listener", server={"tag": "company"}, include_consumer_groups=True)
        self.add(
            "mcp",
            "ai-mcp-oauth2",
            authorization_servers=[self.staff.url],
            introspection_endpoint=f"{self.staff.url}/introspect",
            authorization_proxy={"secrets": [SECRET]},
            consumer_groups_claim=["groups"],
            consumer_groups_optional=True,
            **client,
        )
        for node in self.nodes:
            wait_for("the node has the plugins", lambda node=node: node.request("GET", "/mcp").status == 401)

    def add(self, route: str, name: str, **config: object) -> None:
        tags = ["company"] if config.get("mode") == "upstream-server" else []
        self.admin("POST", f"/routes/{route}/plugins", {"name": name, "tags": tags, "config": config})


class User:
    def __init__(self, company: Company, group: str = "staff") -> None:
        self.company, self.name = company, f"{group}-{secrets.token_hex(4)}"
        self.browser = Browser(company.site)
        self.token = secrets.token_hex(8)
        company.staff.tokens[self.token] = {"user": self.name, "resource": company.resource}

    def follow(self, page: Response) -> Response:
        while page.status == 303 and not page.headers["Location"].startswith(CALLBACK):
            url = page.headers["Location"]
            page = self.browser.open(url if url.startswith(self.company.site.url) else f"{url}&user={self.name}")
        return page

    def open(self, url: str) -> Response:
        return self.follow(self.browser.open(url))

    def press(self, page: Response, **button: str) -> Response:
        text = page.body.decode()
        fields = dict(re.findall(r'type="hidden" name="(\w+)" value="(.*?)"', text))
        return self.browser.open(html.unescape(re.search(r'action="(.*?)"', text)[1]), fields | button)

    def connections_page(self) -> Response:
        return self.open(f"{self.company.resource}/oauth/connections")

    def connect(self) -> None:
        page = self.follow(self.press(self.connections_page(), action="connect"))
        assert b"Disconnect" in page.body, page.body

    def client(self, version: str = LEGACY) -> WireClient:
        """A new client at the next node."""
        return WireClient(self.company.site.at_a_node(self.company.resource), version, Authorization=f"Bearer {self.token}").initialize()

    def text(self, tool: str, **arguments: object) -> str:
        return self.client().text(tool, **arguments)

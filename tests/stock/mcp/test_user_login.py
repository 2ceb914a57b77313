"""Users' own accounts and approvals, on a cluster whose nodes take turns. Codes and refresh tokens work only once."""

import base64
import hashlib
import html
import re
import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, urlencode

import pytest
from harness import Lab, Response, free_port, wait_for
from mock_server import MockServer, Received, Reply
from oauth import Browser, OAuthClient, Site, query
from sdks import CALLBACK, FORM
from wire import ScriptedServer, WireClient, answer

SECRET = "1" * 32


class Provider:
    """Logs in whoever the browser names in `user`, and accepts each code and refresh token once."""

    def __init__(self, lab: Lab) -> None:
        self.grants: dict[str, dict] = {}
        self.tokens: dict[str, dict] = {}
        self.lifetime, self.is_down = 3600, False
        self.server = MockServer(lab, self.respond)
        self.url = self.server.url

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
        grant = self.grants.pop(form.get("code") or form["refresh_token"], None)
        challenge = base64.urlsafe_b64encode(hashlib.sha256(form.get("code_verifier", "").encode()).digest()).decode().rstrip("=")
        if not grant or "code" in form and grant["code_challenge"] != challenge:
            return Reply({"error": "invalid_grant"}, 400)

        access, refresh = f"{grant['user']}.{secrets.token_hex(8)}", secrets.token_hex(8)
        self.tokens[access] = self.grants[refresh] = grant
        return Reply({"access_token": access, "refresh_token": refresh, "expires_in": self.lifetime})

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

    def connect(self) -> None:
        page = self.follow(self.press(self.open(f"{self.company.resource}/oauth/connections"), action="connect"))
        assert b"Disconnect" in page.body, page.body

    def client(self) -> WireClient:
        return WireClient(self.company.site.at_a_node(self.company.resource), Authorization=f"Bearer {self.token}").initialize()

    def text(self, tool: str, **arguments: object) -> str:
        return answer(self.client().call(tool, **arguments))["result"]["content"][0]["text"]


def link(text: str) -> str:
    return re.search(r"http://\S*[^.\s]", text)[0]


@pytest.fixture(scope="module")
def company(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Company]:
    with Lab(tmp_path_factory.mktemp("c")) as lab:
        yield Company(lab)


@pytest.fixture
def alice(company: Company) -> User:
    company.tracker_provider.lifetime, company.tracker_provider.is_down = 3600, False
    return User(company)


def last_token(server: ScriptedServer) -> str:
    return server.calls()[-1].headers["Authorization"].removeprefix("Bearer ")


def test_a_user_connects_once_and_only_their_server_gets_the_token(company: Company, alice: User) -> None:
    assert [name for name in alice.client().tools() if name.startswith("tracker")] == ["tracker_connect"]
    assert b"Not connected" in alice.open(link(alice.text("tracker_connect"))).body
    alice.connect()

    for _ in company.nodes:
        assert alice.text("tracker_search") == alice.text("shop_delete_note") == "done"
        assert last_token(company.tracker).startswith(alice.name)
        assert "Authorization" not in company.shop.calls()[-1].headers
    assert "must connect" in User(company).text("tracker_search")

    rows = company.admin("GET", "/user-connections")["data"]
    assert last_token(company.tracker) not in str(rows) + "".join(node.log() for node in company.nodes)
    [row] = [row for row in rows if row["user"].endswith(alice.name)]
    company.admin("DELETE", f"/user-connections/{row['id']}")
    assert all("must connect" in alice.text("tracker_search") for _ in company.nodes)


def test_one_user_cannot_finish_the_link_of_another(company: Company, alice: User) -> None:
    bob = User(company)
    assert bob.open(link(alice.text("tracker_connect"))).status == 403

    to_provider = alice.press(alice.open(f"{company.resource}/oauth/connections"), action="connect")
    assert bob.follow(to_provider).status == 403
    assert all("must connect" in user.text("tracker_search") for user in (alice, bob))


def test_fifty_parallel_calls_cause_one_refresh(company: Company, alice: User) -> None:
    provider = company.tracker_provider
    alice.connect()
    clients = [alice.client() for _ in range(50)]

    # The first token is as good as expired.
    provider.lifetime = 0
    alice.press(alice.open(f"{company.resource}/oauth/connections"), action="disconnect")
    alice.connect()
    provider.lifetime, before = 3600, provider.refreshes()

    with ThreadPoolExecutor(50) as pool:
        assert all(pool.map(lambda client: client.succeeds("tracker_search"), clients))
    assert provider.refreshes() == before + 1


def test_a_401_causes_one_refresh_and_reaches_no_client(company: Company, alice: User, monkeypatch: pytest.MonkeyPatch) -> None:
    alice.connect()
    client, statuses, done = alice.client(), [401], company.tracker.results["tools/call"]
    monkeypatch.setitem(company.tracker.results, "tools/call", lambda params: statuses.pop() if statuses else done(params))
    before = company.tracker_provider.refreshes()
    assert client.succeeds("tracker_search")

    statuses += [401, 401]
    response = client.call("tracker_search")
    assert response.status == 200 and b"must connect" in response.body
    assert company.tracker_provider.refreshes() == before + 2


def test_an_outage_keeps_the_connection_and_a_revoked_login_ends_it(company: Company, alice: User) -> None:
    provider = company.tracker_provider
    provider.lifetime = 0
    alice.connect()

    provider.is_down = True
    assert "try again later" in alice.text("tracker_search")
    provider.is_down = False
    provider.grants.clear()
    wait_for("the user is asked to connect", lambda: "must connect" in alice.text("tracker_search"))


def test_fifty_repeats_of_an_approved_call_run_once(company: Company, alice: User) -> None:
    before, arguments = len(company.shop.calls()), {"amount": 500, "note": "<script>"}
    url = link(alice.text("shop_search", **arguments))
    assert link(alice.text("shop_search", **dict(reversed(arguments.items())))) == url
    assert url.encode() in company.webhook.received[-1].body and b"script" not in company.webhook.received[-1].body
    assert [user.open(url).status for user in (alice, User(company))] == [404, 404]

    approver = User(company, "finance")
    page = approver.open(url)
    assert alice.name.encode() in page.body and b"&lt;script&gt;" in page.body
    assert approver.press(page, status="approved", token="forged").status == 403
    assert b"can now run once" in approver.follow(approver.press(page, status="approved")).body

    assert "must approve" in alice.text("shop_search", **arguments | {"amount": 501})
    assert "must approve" in User(company).text("shop_search", **arguments)
    clients = [alice.client() for _ in range(50)]
    with ThreadPoolExecutor(50) as pool:
        assert sum(pool.map(lambda client: client.succeeds("shop_search", **arguments), clients)) == 1
    assert len(company.shop.calls()) == before + 1


def test_an_approver_cannot_approve_their_own_call_and_an_operator_can_deny_it(company: Company) -> None:
    caller = User(company, "finance")
    url = link(caller.text("shop_search"))
    assert caller.open(url).status == 404

    company.admin("PATCH", f"/mcp-approvals/{query(url)['id']}", {"status": "denied"})
    assert "has denied it" in caller.text("shop_search")


def test_all_nodes_together_redeem_the_refresh_token_of_a_client_once(company: Company, alice: User) -> None:
    client = OAuthClient(company.site, "mcp", grant_types=["authorization_code", "refresh_token"])
    code = query(alice.follow(alice.browser.decide(alice.browser.open(client.authorization_url(scope=None)))).headers["Location"])["code"]

    def redeem(**grant: str) -> Response:
        form = urlencode({"client_id": client.registered["client_id"], **grant})
        return company.site.send("POST", f"{company.resource}/oauth/token", form, FORM)

    token = redeem(grant_type="authorization_code", code=code, code_verifier=client.verifier).json()["refresh_token"]
    with ThreadPoolExecutor(12) as pool:
        statuses = set(pool.map(lambda _: redeem(grant_type="refresh_token", refresh_token=token).status, range(12)))
    assert (statuses, company.staff.refreshes()) == ({200}, 1)

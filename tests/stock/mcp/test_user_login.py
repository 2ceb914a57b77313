"""Each user's own account at a server, on a cluster whose nodes take turns. Codes and refresh tokens work only once."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from company import Company, User
from harness import wait_for
from oauth import OAuthClient, link_in, query
from wire import LEGACY, MODERN, ScriptedServer, messages


@pytest.fixture
def rejections(company: Company, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The statuses with which the tracker responds to the next calls."""
    statuses: list[int] = []
    succeed = company.tracker.results["tools/call"]
    monkeypatch.setitem(company.tracker.results, "tools/call", lambda params: statuses.pop() if statuses else succeed(params))
    return statuses


def last_token(server: ScriptedServer) -> str:
    return server.calls()[-1].headers["Authorization"].removeprefix("Bearer ")


def test_a_user_connects_once_and_only_their_server_gets_the_token(company: Company, alice: User) -> None:
    assert [name for name in alice.client().tools() if name.startswith("tracker")] == ["tracker_connect"]
    assert b"Not connected" in alice.open(link_in(alice.text("tracker_connect"))).body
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
    assert bob.open(link_in(alice.text("tracker_connect"))).status == 403

    to_provider = alice.press(alice.connections_page(), action="connect")
    assert bob.follow(to_provider).status == 403
    assert all("must connect" in user.text("tracker_search") for user in (alice, bob))


def test_fifty_parallel_calls_cause_one_refresh(company: Company, alice: User) -> None:
    provider = company.tracker_provider
    alice.connect()
    clients = [alice.client() for _ in range(50)]

    # The first token is as good as expired.
    provider.lifetime = 0
    alice.press(alice.connections_page(), action="disconnect")
    alice.connect()
    provider.lifetime, before = 3600, provider.refreshes()

    with ThreadPoolExecutor(50) as pool:
        assert all(pool.map(lambda client: client.succeeds("tracker_search"), clients))
    assert provider.refreshes() == before + 1


def test_a_401_causes_one_refresh_and_reaches_no_client(company: Company, alice: User, rejections: list[int]) -> None:
    alice.connect()
    client, before = alice.client(), company.tracker_provider.refreshes()
    rejections.append(401)
    assert client.succeeds("tracker_search")

    rejections += [401, 401]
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


def test_clients_keep_their_tools_when_a_connection_ends_and_get_the_link(company: Company, alice: User) -> None:
    """BerriAI/litellm#33072 and BerriAI/litellm#37498."""
    alice.connect()
    clients = [alice.client() for _ in company.nodes]
    assert all("tracker_search" in client.tools() and client.succeeds("tracker_search") for client in clients)

    alice.press(alice.connections_page(), action="disconnect")
    for client in clients:
        assert alice.open(link_in(client.text("tracker_search"))).status == 200
        assert "tracker_search" in client.tools()


@pytest.mark.parametrize("version", [LEGACY, MODERN])
def test_a_client_from_before_the_login_needs_neither_elicitation_nor_a_new_list(company: Company, alice: User, version: str) -> None:
    """Some clients fail on the error -32042 (github/copilot-cli#4371), or ignore changed lists (openai/codex#37417)."""
    client = alice.client(version)
    assert "tracker_connect" in client.tools()
    assert alice.name not in link_in(client.text("tracker_connect"))

    alice.connect()
    assert "restart" in client.text("tracker_connect")
    assert client.text("tracker_search") == "done"
    assert [name for name in client.tools() if name.startswith("tracker")] == ["tracker_delete_note", "tracker_search"]


def test_a_client_that_can_open_links_is_asked_once_to_do_so(alice: User) -> None:
    client = alice.client(MODERN)
    meta = {"io.modelcontextprotocol/clientCapabilities": {"elicitation": {"url": {}}}}
    call = {"name": "tracker_search", "arguments": {}, "_meta": meta}
    [(key, asked)] = client.result("tools/call", **call)["inputRequests"].items()
    assert asked["params"]["mode"] == "url" and alice.open(asked["params"]["url"]).status == 200

    # A client's `accept` doesn't prove that the user has logged in.
    accepted = call | {"inputResponses": {key: {"action": "accept"}}}
    assert "must connect" in client.result("tools/call", **accepted)["content"][0]["text"]
    alice.connect()
    assert client.result("tools/call", **accepted)["content"][0]["text"] == "done"


def test_an_open_stream_announces_the_tools_of_a_new_connection(alice: User) -> None:
    client = alice.client()
    assert "tracker_connect" in client.tools()
    with client.open("GET") as stream:
        alice.connect()
        assert any(message["method"] == "notifications/tools/list_changed" for message in messages(stream))
    assert "tracker_search" in client.tools()


def test_open_clients_use_the_tokens_of_a_new_login_immediately(company: Company, alice: User) -> None:
    """BerriAI/litellm#32302 and sandialabs/atlas-ui-3#935."""
    alice.connect()
    clients = [alice.client() for _ in company.nodes]
    assert all(client.succeeds("tracker_search") for client in clients)

    alice.connect()
    newest = list(company.tracker_provider.tokens)[-1]
    for client in clients:
        assert client.succeeds("tracker_search") and last_token(company.tracker) == newest


def test_a_refresh_token_is_kept_if_the_provider_sends_no_new_one(company: Company, alice: User, rejections: list[int]) -> None:
    """Consensys/ask-o11y-plugin#187."""
    provider = company.tracker_provider
    alice.connect()
    provider.omitted_fields, before = {"refresh_token"}, provider.refreshes()

    for _ in range(2):
        rejections.append(401)
        assert alice.text("tracker_search") == "done"
    assert provider.refreshes() == before + 2


def test_a_token_without_expiry_and_refresh_token_works_until_it_is_rejected(company: Company, alice: User, rejections: list[int]) -> None:
    """GitHub's OAuth apps issue such tokens (PrefectHQ/fastmcp#2534)."""
    company.tracker_provider.omitted_fields = {"refresh_token", "expires_in"}
    alice.connect()
    assert all(alice.text("tracker_search") == "done" for _ in company.nodes)

    rejections.append(401)
    assert "must connect" in alice.text("tracker_search")


def test_the_page_shows_why_the_provider_has_rejected_a_login(company: Company, alice: User) -> None:
    """docker/sbx-releases#435."""
    asked = query(alice.press(alice.connections_page(), action="connect").headers["Location"])
    page = alice.open(f"{asked['redirect_uri']}?state={asked['state']}&error=unauthorized_client")
    assert page.status >= 400 and b"unauthorized_client" in page.body, page.body
    assert "must connect" in alice.text("tracker_search")


def test_a_server_at_a_new_url_gets_no_token_of_the_old_one(company: Company, alice: User, scripted: ScriptedServer) -> None:
    alice.connect()
    company.admin("PATCH", "/services/tracker", {"url": f"{scripted.url}/mcp"})
    try:
        assert all("must connect" in alice.text("tracker_search") for _ in company.nodes)
        assert not scripted.received
    finally:
        company.admin("PATCH", "/services/tracker", {"url": f"{company.tracker.url}/mcp"})


def test_all_nodes_together_redeem_the_refresh_token_of_a_client_once(company: Company, alice: User) -> None:
    client = OAuthClient(company.site, "mcp", grant_types=["authorization_code", "refresh_token"])
    consent = alice.browser.open(client.authorization_url())
    tokens = client.redeem(query(alice.follow(alice.browser.decide(consent)).headers["Location"])["code"]).json()

    with ThreadPoolExecutor(12) as pool:
        statuses = set(pool.map(lambda _: client.refresh(tokens).status, range(12)))
    assert (statuses, company.staff.refreshes()) == ({200}, 1)

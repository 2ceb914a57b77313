"""With `authorization_proxy`, clients log in at a real OpenID provider that lets nobody register. The three nodes share nothing."""

import base64
import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode, urlsplit

import pytest
from harness import REPOSITORY, Gateway, Lab, Response, free_port, request, wait_for
from oauth import Browser, OAuthClient, Site, query
from routes import only_for
from sdks import CALLBACK, FORM, PROGRAMS, REGISTRATION, SDKS, TOOLS, Connect, Ports, StockClient
from wire import ScriptedServer, WireClient

SECRET, NEXT_SECRET = "1" * 32, "2" * 32
ROUTES = ["notes", "groups", "brief", "opaque", "passing", "limited", "misconfigured", "wrong-secret", "unscoped", "mcp"]
WITH_REFRESH = REGISTRATION | {"grant_types": ["authorization_code", "refresh_token"]}
BY_SCOPE = {
    "acl_attribute_type": "oauth_access_token",
    "access_token_claim_field": "scope",
    "default_acl": [{"scope": "tools", "allow": ["notes.read"]}],
    "tools": [only_for("delete_note", "notes.write")],
}


@pytest.fixture(scope="module")
def module_lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    with Lab(tmp_path_factory.mktemp("m")) as lab:
        yield lab


@pytest.fixture(scope="module")
def address() -> str:
    return f"http://127.0.0.1:{free_port()}"


@pytest.fixture(scope="module")
def issuer(module_lab: Lab, address: str) -> str:
    port = free_port()
    module_lab.start("node", PROGRAMS / "closed_provider.ts", port, *(f"{address}/{name}/oauth/callback" for name in ROUTES), port=port)
    assert "registration_endpoint" not in request(port, "GET", "/.well-known/openid-configuration").json()
    return f"http://127.0.0.1:{port}"


@pytest.fixture(scope="module")
def recorder() -> Iterator[ScriptedServer]:
    server = ScriptedServer()
    yield server
    server.stop()


def service(address: str, issuer: str, name: str, port: int, rights: dict = BY_SCOPE, proxy: dict | None = None, **login: object) -> dict:
    login = {"client_id": "gateway", "client_secret": "secret", "authorization_proxy": {"secrets": [SECRET], **(proxy or {})}} | login
    login |= {"resource": f"{address}/{name}", "authorization_servers": [issuer], "scopes_supported": ["notes.read"]}
    mcp = {"mode": "passthrough-listener", "server": {"session": {"client": {"secrets": [NEXT_SECRET]}}}, **rights}
    plugins = [{"name": "ai-mcp-oauth2", "config": login}, {"name": "ai-mcp-proxy", "config": mcp}]
    return {"name": name, "url": f"http://127.0.0.1:{port}/mcp", "routes": [{"name": name, "paths": [f"/{name}"]}], "plugins": plugins}


@pytest.fixture(scope="module")
def site(module_lab: Lab, address: str, issuer: str, servers: Ports, recorder: ScriptedServer) -> Site:
    stock, by_group = (servers["typescript1"][0], {"include_consumer_groups": True, "tools": [only_for("delete_note", "admins")]})
    limited = {
        "allowed_redirect_uris": [CALLBACK, "cursor:"],
        "refresh_token_ttl": 1,
        "scopes": ["offline_access"],
        "authorization_args": {"prompt": "consent"},
    }
    services = [
        service(address, issuer, "notes", stock),
        service(address, issuer, "groups", stock, by_group, consumer_groups_claim=["groups"]),
        service(address, issuer, "brief", stock),
        service(
            address,
            issuer,
            "opaque",
            recorder.port,
            introspection_endpoint=f"{issuer}/token/introspection",
            claim_to_header=[{"claim": "sub", "header": "X-User"}],
        ),
        service(address, issuer, "passing", recorder.port, passthrough_credentials=True),
        service(address, issuer, "limited", stock, proxy=limited),
        service(address, issuer, "misconfigured", stock),
        service(address, issuer, "wrong-secret", stock, client_secret="wrong"),
        service("https://mcp.test", issuer, "secure", stock),
    ]
    config = {"services": services, "consumer_groups": [{"name": "staff"}, {"name": "admins"}]}
    return Site(address, [module_lab.gateway(config) for _ in range(3)])


def stock_client(connect: Connect, sdk: str, site: Site, route: str, user: str = "staff-7", **options: object) -> StockClient:
    browser = Browser(site, user)
    nodes = [node.url for node in site.nodes]
    return connect(
        sdk, f"{site.url}/{route}", user=user, nodes=nodes, browser=lambda url, _: urlsplit(browser.log_in(url)).query, **options
    )


def with_token(site: Site, route: str, token: str) -> WireClient:
    return WireClient(site.at_a_node(f"{site.url}/{route}"), Authorization=f"Bearer {token}")


def tools(site: Site, route: str, tokens: dict) -> list[str]:
    return sorted(with_token(site, route, tokens["access_token"]).initialize().tools())


def error(response: Response) -> tuple[int, str]:
    return response.status, response.json().get("error")


def assert_error_page(response: Response, status: int, text: str) -> None:
    assert (response.status, response.headers.get_content_type(), response.headers["Location"]) == (status, "text/html", None)
    assert text in response.body.decode()


def token_from_provider(issuer: str, client_id: str, **form: str) -> str:
    form |= {"grant_type": "client_credentials", "client_id": client_id, "client_secret": "secret"}
    return request(urlsplit(issuer).port, "POST", "/token", urlencode(form), FORM).json()["access_token"]


def test_a_user_gets_the_tools_of_their_group(site: Site, connect: Connect, sdk: str) -> None:
    for user, expected in [("admins-7", TOOLS), ("staff-7", ["ask", "count", "search"])]:
        client = stock_client(connect, sdk, site, "groups", user)
        assert (client.names(), client.call("search", text="a"), client.logins) == (expected, "typescript1 found a", 1)


def test_a_client_asks_for_a_missing_scope_and_keeps_its_session(site: Site, connect: Connect, sdk: str) -> None:
    client = stock_client(connect, sdk, site, "notes")
    assert client.call("count").endswith(" 1")
    assert client.call("delete_note") == "deleted"
    assert client.call("count").endswith(" 2")
    assert client.logins == 2


def test_stock_clients_refresh_their_tokens(site: Site, connect: Connect, clients: dict[str, int]) -> None:
    connected = [stock_client(connect, sdk, site, "brief", registration=WITH_REFRESH) for sdk in clients]
    later = OAuthClient(site, "brief").log_in()["access_token"]
    wait_for("the last token has expired", lambda: with_token(site, "brief", later).call("search").status == 401)
    assert [(client.call("search", text="a"), client.logins) for client in connected] == [("typescript1 found a", 1)] * len(clients)


def test_the_documented_configuration_for_entra_id(lab: Lab, address: str, issuer: str, servers: Ports, connect: Connect) -> None:
    """The provider only imitates Entra ID: see closed_provider.ts."""
    text = re.search(r"```yaml\n(.*?)```", (REPOSITORY / "docs/how-to/mcp-login.md").read_text(), re.DOTALL)[1]
    text = text.replace("https://mcp.example.com", address).replace("https://login.microsoftonline.com/TENANT_ID/v2.0", issuer)
    text = text.replace("CLIENT_ID", "entra").replace("notes:8000", f"127.0.0.1:{servers['typescript1'][0]}")
    site = Site(address, [lab.gateway(text, env={"CLIENT_SECRET": "secret", "LOGIN_SECRET": SECRET, "MCP_SECRET": NEXT_SECRET})])
    for sdk in SDKS:
        stock = stock_client(connect, sdk, site, "mcp", "editors-1", registration=WITH_REFRESH)
        assert (stock.call("search", text="a"), stock.call("delete_note"), stock.logins) == ("typescript1 found a", "deleted", 1)

    # All users have the same scopes, so only their roles tell them apart.
    assert stock_client(connect, "typescript1", site, "mcp", "readers-1").names() == ["ask", "count", "search"]
    assert with_token(site, "mcp", OAuthClient(site, "mcp").log_in()["access_token"]).call("search").status == 403

    sent = query(Browser(site).approve(OAuthClient(site, "mcp").authorization_url()))
    assert (sent["scope"], sent.get("resource")) == ("api://entra/notes.read offline_access", None)
    for path in ("oauth-protected-resource", "oauth-authorization-server"):
        assert site.send("GET", f"{address}/.well-known/{path}/mcp").status == 200


def test_only_named_applications_can_use_the_audience_of_logins(lab: Lab, address: str, issuer: str, servers: Ports) -> None:
    by_role = {"acl_attribute_type": "oauth_access_token", "access_token_claim_field": "roles", "default_acl": [{"allow": ["readers"]}]}
    services = [
        service(address, issuer, name, servers["typescript1"][0], by_role, {"audience": "entra", "applications": applications})
        for name, applications in [("named", ["reports"]), ("other", ["other"]), ("none", None)]
    ]
    site = Site(address, [lab.gateway({"services": services})])
    assert tools(site, "named", {"access_token": token_from_provider(issuer, "reports")}) == TOOLS

    # Like an ID token, a token of `entra` has the right audience for the gateway's own logins.
    for route, client_id in [("named", "entra"), ("other", "reports"), ("none", "reports"), ("none", "entra")]:
        refused = with_token(site, route, token_from_provider(issuer, client_id)).call("search")
        assert (refused.status, b"audience" in refused.body) == (401, True)


def test_a_client_only_gets_the_scopes_that_its_user_has_approved(lab: Lab, address: str, issuer: str, servers: Ports) -> None:
    """The provider's token also has notes.write."""
    proxy = {"audience": "entra", "scope_prefix": "api://entra/"}
    site = Site(address, [lab.gateway({"services": [service(address, issuer, "mcp", servers["typescript1"][0], proxy=proxy, client_id="entra")]})])
    client = OAuthClient(site, "mcp")
    first = client.log_in(scope="notes.read")
    for tokens in (first, client.refresh(first).json()):
        assert (tokens["scope"], tools(site, "mcp", tokens)) == ("notes.read", ["ask", "count", "search"])


def test_the_server_gets_claims_and_no_token(site: Site, recorder: ScriptedServer) -> None:
    assert with_token(site, "opaque", OAuthClient(site, "opaque").log_in()["access_token"]).initialize().succeeds("search")
    headers = recorder.calls()[-1].headers
    assert (headers["Authorization"], headers["X-User"]) == (None, "staff-1")


def test_a_server_can_get_the_token_of_the_provider(site: Site, recorder: ScriptedServer, issuer: str) -> None:
    assert with_token(site, "passing", OAuthClient(site, "passing").log_in()["access_token"]).initialize().succeeds("search")
    claims = json.loads(base64.urlsafe_b64decode(recorder.calls()[-1].headers["Authorization"].split(".")[1] + "=="))
    assert (claims["iss"], claims["sub"]) == (issuer, "staff-1")


def test_programs_still_use_tokens_of_the_provider(site: Site, issuer: str) -> None:
    token = token_from_provider(issuer, "gateway", resource=f"{site.url}/notes", scope="notes.read")
    assert tools(site, "notes", {"access_token": token}) == ["ask", "count", "search"]


def test_the_provider_accepts_nothing_that_a_client_has(site: Site, issuer: str) -> None:
    tokens = OAuthClient(site, "opaque").log_in()
    assert sorted(tokens) == ["access_token", "expires_in", "refresh_token", "scope", "token_type"]
    for name in ("access_token", "refresh_token"):
        form = urlencode({"client_id": "gateway", "client_secret": "secret", "token": tokens[name]})
        assert site.send("POST", f"{issuer}/token/introspection", form, FORM).json() == {"active": False}


def test_the_consent_page_shows_the_client_as_text(site: Site) -> None:
    uri = "https://app.test/back?a=1&b=2"
    client = OAuthClient(site, client_name='<script>"a"</script>\u202e' + "b" * 500, redirect_uris=[uri])
    page = Browser(site).open(client.authorization_url(redirect_uri=uri, scope="notes.read <i>"))
    text = page.body.decode()
    for shown in ("&lt;script&gt;&quot;a&quot;&lt;/script&gt;b", "The website app.test", "back?a=1&amp;b=2", "notes.read, &lt;i&gt;"):
        assert shown in text
    assert not any(hidden in text for hidden in ("<script", "<i>", "\u202e", "b" * 101))
    assert "frame-ancestors 'none'" in page.headers["Content-Security-Policy"]
    assert "form-action" not in page.headers["Content-Security-Policy"]
    assert (page.headers["X-Frame-Options"], page.headers["Cache-Control"]) == ("DENY", "no-store")


def test_with_https_only_the_host_can_set_the_cookies(site: Site) -> None:
    secure = Site("https://mcp.test", site.nodes)
    browser = Browser(secure)
    page = browser.open(OAuthClient(secure, "secure").authorization_url())
    for response in (page, browser.decide(page)):
        assert re.fullmatch(r"__Host-[^;]+; Path=/; SameSite=Lax; Secure; HttpOnly; .*Max-Age=600", response.headers["Set-Cookie"])


def test_each_login_asks_again_and_the_user_can_deny(site: Site) -> None:
    browser, first = Browser(site), OAuthClient(site)
    browser.log_in(first.authorization_url())
    for client in (first, OAuthClient(site)):
        location = browser.decide(browser.open(client.authorization_url()), "deny").headers["Location"]
        assert location.startswith(f"{CALLBACK}?")
        assert query(location) == {"error": "access_denied", "state": "a &=b", "iss": client.resource}


def test_the_form_only_works_in_its_browser(site: Site) -> None:
    url, owner, other = (OAuthClient(site).authorization_url(), Browser(site), Browser(site))
    page = owner.open(url)
    assert_error_page(other.decide(page), 403, "cookie")
    other.open(url)
    assert_error_page(other.decide(page), 403, "cookie")
    assert_error_page(owner.decide(page, **{"Sec-Fetch-Site": "same-site"}), 403, "another website")
    assert owner.decide(page, **{"Sec-Fetch-Site": "same-origin"}).status == 303


def test_consent_in_one_browser_gets_no_code_from_another(site: Site) -> None:
    """The confused deputy: the provider knows the user and the gateway, and so asks nothing."""
    user, stranger = Browser(site), OAuthClient(site)
    user.log_in(OAuthClient(site).authorization_url())
    user.open(stranger.authorization_url())
    callback = user.visit_provider(Browser(site).approve(stranger.authorization_url()))
    assert "code" in query(callback)
    assert_error_page(user.open(callback), 403, "approved in this browser")


def test_a_browser_logs_in_two_clients_at_once(site: Site) -> None:
    browser, clients = Browser(site), [OAuthClient(site), OAuthClient(site, "groups")]
    pages = [browser.open(client.authorization_url()) for client in clients]
    logins = [browser.decide(page).headers["Location"] for page in pages]
    for client, login in zip(clients, logins, strict=True):
        assert client.redeem(query(browser.open(browser.visit_provider(login)).headers["Location"])["code"]).status == 200


def test_the_callback_works_once_and_only_for_the_provider(site: Site) -> None:
    browser = Browser(site)
    callback = browser.visit_provider(browser.approve(OAuthClient(site).authorization_url()))
    for changed in (callback.replace("iss=http", "iss=other"), callback.replace("iss=", "other=")):
        assert_error_page(browser.open(changed), 400, "iss is not")
    assert browser.open(callback).status == 303
    assert_error_page(browser.open(callback), 403, "expired or ended")


def test_the_client_learns_that_the_user_has_canceled_at_the_provider(site: Site, issuer: str) -> None:
    browser = Browser(site)
    login_page = browser.open(browser.approve(OAuthClient(site).authorization_url())).headers["Location"]
    callback = browser.visit_provider(f"{issuer}{login_page}/abort")
    assert query(browser.open(callback).headers["Location"])["error"] == "access_denied"


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"client_id": "https://app.test/client.json"}, "invalid_client"),
        ({"redirect_uri": "https://app.test/callback"}, "not registered"),
        ({"redirect_uri": f"{CALLBACK}/more"}, "not registered"),
        ({"redirect_uri": "http://user@127.0.0.1/callback"}, "allowed_redirect_uris"),
        ({"redirect_uri": [CALLBACK, "https://app.test/"]}, "repeated"),
        ({"response_type": "token"}, "unsupported_response_type"),
        ({"code_challenge": None}, "code_challenge is missing"),
        ({"code_challenge": "short"}, "S256"),
        ({"code_challenge_method": None}, "code_challenge_method is missing"),
        ({"code_challenge_method": "plain"}, "S256"),
        ({"resource": "https://other.test/"}, "invalid_target"),
        ({"scope": 'a"b'}, "invalid_scope"),
        ({"scope": "a" * 1025}, "invalid_scope"),
        ({"state": "a" * 2049}, "2048"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_bad_authorization_request_is_redirected_nowhere(site: Site, changes: dict, text: str) -> None:
    assert_error_page(Browser(site).open(OAuthClient(site).authorization_url(**changes)), 400, text)


def test_the_longest_state_returns(site: Site) -> None:
    uri = "https://app.test/".ljust(512, "a")
    url = OAuthClient(site, redirect_uris=[uri]).authorization_url(redirect_uri=uri, state="s" * 2048, scope="notes.read ".ljust(1024, "a"))
    assert query(Browser(site).log_in(url))["state"] == "s" * 2048


def test_a_loopback_client_can_use_any_port(site: Site) -> None:
    client, uri = (OAuthClient(site, redirect_uris=["https://app.test/", "http://localhost:33418"]), "http://localhost:59656/")
    location = Browser(site).log_in(client.authorization_url(redirect_uri=uri))
    assert location.startswith(f"{uri}?")
    assert client.redeem(query(location)["code"], redirect_uri=uri).status == 200


def test_older_clients_can_leave_out_parameters(site: Site) -> None:
    client = OAuthClient(site)
    tokens = client.redeem(client.code(resource=None, redirect_uri=None, state=None), resource=None, redirect_uri=None).json()
    assert tokens["scope"] == "notes.read"


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("{}", (400, "invalid_redirect_uri")),
        ('{"redirect_uris": ["http://app.test/", "javascript:alert(1)"]}', (400, "invalid_redirect_uri")),
        ('{"redirect_uris": "https://app.test/"}', (400, "invalid_client_metadata")),
        ('{"redirect_uris": [], "redirect_uris": ["https://app.test/"]}', (400, "invalid_client_metadata")),
        ('{"redirect_uris": ["https://app.test/"], "grant_types": ["implicit"]}', (400, "invalid_client_metadata")),
        (json.dumps({"redirect_uris": ["https://app.test/"] * 100}), (400, "invalid_client_metadata")),
        (" " * 33_000, (413, "invalid_request")),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_bad_registration_is_rejected(site: Site, body: str, expected: tuple[int, str]) -> None:
    assert error(site.send("POST", f"{site.url}/notes/oauth/register", body, {"Content-Type": "application/json"})) == expected


def test_a_registration_says_what_was_accepted(site: Site) -> None:
    uris = ["https://app.test/", "cursor://editor/back"]
    registered = OAuthClient(site, "limited", redirect_uris=uris, token_endpoint_auth_method="client_secret_post").registered
    assert (registered["redirect_uris"], registered["token_endpoint_auth_method"]) == (uris[1:], "none")
    assert "client_secret" not in registered


def test_a_code_needs_its_client_verifier_and_uri(site: Site) -> None:
    client = OAuthClient(site)
    code = client.code()
    for changes, expected in [
        ({"client_id": OAuthClient(site).registered["client_id"]}, "invalid_grant"),
        ({"client_id": "gateway"}, "invalid_client"),
        ({"code_verifier": "a" * 43}, "invalid_grant"),
        ({"code_verifier": None}, "invalid_request"),
        ({"redirect_uri": "http://127.0.0.1:1/callback"}, "invalid_grant"),
        ({"resource": f"{site.url}/groups"}, "invalid_target"),
        ({"grant_type": "client_credentials"}, "unsupported_grant_type"),
    ]:
        assert error(client.redeem(code, **changes)) == (400, expected), changes
    assert client.redeem(code).status == 200


def test_a_code_works_once_on_all_nodes(site: Site) -> None:
    client = OAuthClient(site)
    code = client.code()
    assert [error(client.redeem(code)) for _ in range(4)] == [(200, None)] + [(400, "invalid_grant")] * 3


def test_wrong_codes_count_as_failures(lab: Lab, address: str, issuer: str, recorder: ScriptedServer) -> None:
    node = lab.gateway({"services": [service(address, issuer, "notes", recorder.port)]}, auth_failure_limit=1)
    client = OAuthClient(Site(address, [node]))
    code = client.code()
    # The limit is per minute, and a new one may begin in between.
    assert [error(client.redeem(code)) for _ in range(5)].count((429, "temporarily_unavailable")) >= 2


def test_tokens_only_work_for_their_purpose_client_and_resource(site: Site) -> None:
    client = OAuthClient(site)
    tokens = client.log_in()
    assert with_token(site, "groups", tokens["access_token"]).call("search").status == 401
    for wrong in (tokens["refresh_token"], f"troop_mcp_{tokens['refresh_token']}", tokens["access_token"][:-4]):
        assert with_token(site, "notes", wrong).call("search").status == 401
    for other in (OAuthClient(site), OAuthClient(site, "groups")):
        assert error(other.refresh(tokens)) == (400, "invalid_grant")
    assert error(client.refresh(tokens, scope="notes.write")) == (400, "invalid_scope")
    assert client.refresh(tokens).status == 200


def test_a_login_is_refreshed_at_a_provider_that_rejects_a_scope(lab: Lab, address: str, issuer: str, recorder: ScriptedServer) -> None:
    # The first attempt of each refresh must not count as a wrong credential.
    site = Site(address, [lab.gateway({"services": [service(address, issuer, "unscoped", recorder.port)]}, auth_failure_limit=1)])
    client = OAuthClient(site, "unscoped")
    tokens = client.log_in()
    for _ in range(4):
        response = client.refresh(tokens)
        assert response.status == 200, response.body
        tokens = response.json()
        assert tools(site, "unscoped", tokens) == ["search"]


def test_refresh_tokens_rotate_with_those_of_the_provider(site: Site) -> None:
    client = OAuthClient(site)
    tokens = client.log_in(scope="notes.read notes.write")
    for _ in site.nodes:
        tokens = client.refresh(tokens, scope="notes.read").json()
        assert tools(site, "notes", tokens) == ["ask", "count", "search"]
    assert tools(site, "notes", client.refresh(tokens).json()) == TOOLS


@pytest.fixture(scope="module")
def cluster(module_lab: Lab, address: str, issuer: str, recorder: ScriptedServer) -> Site:
    """The provider ends a login for `notes` if a refresh token is used twice, and never rotates those for `brief`."""
    nodes = module_lab.cluster()
    for name, proxy in [("notes", {}), ("brief", {"refresh_token_grace": 1})]:
        entity = service(address, issuer, name, recorder.port, proxy=proxy)
        routes, plugins = entity.pop("routes"), entity.pop("plugins")
        nodes[0].admin("POST", "/services", entity)
        for plugin in plugins:
            nodes[0].admin("POST", f"/services/{name}/plugins", plugin)
        nodes[0].admin("POST", f"/services/{name}/routes", routes[0])
    wait_for("all nodes have the routes", lambda: all(node.request("GET", "/brief").status == 401 for node in nodes))
    return Site(address, nodes)


def wait_for_replication(cluster: Site) -> None:
    def rows(node: Gateway) -> dict:
        return {row["session_id"]: row["data"] for row in node.admin("GET", "/sessions")["data"]}

    wait_for("all nodes have the same rows", lambda: rows(cluster.nodes[0]) == rows(cluster.nodes[1]) == rows(cluster.nodes[2]))


def test_a_repeated_refresh_works_on_all_nodes(cluster: Site) -> None:
    client = OAuthClient(cluster)
    first = client.log_in()
    results = [client.refresh(first)]
    wait_for_replication(cluster)
    results += [client.refresh(first) for _ in cluster.nodes]

    # The client may have kept any of the results.
    for result in results:
        assert tools(cluster, "notes", result.json()) == ["search"]
        assert client.refresh(result.json()).status == 200
        wait_for_replication(cluster)


def test_parallel_refreshes_on_a_node_share_one_result(site: Site) -> None:
    client = OAuthClient(Site(site.url, site.nodes[:1]))
    first = client.log_in()
    with ThreadPoolExecutor(8) as pool:
        assert [each.status for each in pool.map(client.refresh, [first] * 8)] == [200] * 8


def test_a_used_refresh_token_ends_its_login_on_all_nodes(cluster: Site) -> None:
    client = OAuthClient(cluster, "brief")
    first, other_login = client.log_in(), client.log_in()
    second = client.refresh(first).json()
    wait_for("the grace period is over", lambda: client.refresh(first).status == 400)

    wait_for_replication(cluster)
    for tokens in (first, second):
        assert [error(client.refresh(tokens)) for _ in cluster.nodes] == [(400, "invalid_grant")] * 3
    assert client.refresh(other_login).status == 200
    wait_for("the reuse is logged", lambda: any("has used a refresh token again" in node.log() for node in cluster.nodes))


@pytest.mark.parametrize("has_database", [False, True])
def test_a_single_node_remembers_used_tokens(lab: Lab, address: str, issuer: str, recorder: ScriptedServer, has_database: bool) -> None:
    config = {"_format_version": "3.0", "services": [service(address, issuer, "brief", recorder.port, proxy={"refresh_token_grace": 0})]}
    node = lab.gateway(None if has_database else config)
    (node.folder / "sync.json").write_text(json.dumps(config))
    sync = ["config", "sync", str(node.folder / "sync.json")]
    assert not has_database or node.run(*sync).returncode == 0

    client = OAuthClient(Site(address, [node]), "brief")
    first = client.log_in()
    second = client.refresh(first).json()
    if has_database:
        assert node.run(*sync).returncode == 0
        node.restart()
    assert [error(client.refresh(tokens)) for tokens in (second, first)] == [(200, None), (400, "invalid_grant")]


def test_clients_are_told_to_refresh_before_their_token_expires(site: Site) -> None:
    assert [OAuthClient(site, route).log_in()["expires_in"] for route in ("notes", "brief")] == [3570, 2]


def test_refreshing_does_not_extend_a_login(site: Site) -> None:
    client = OAuthClient(site, "limited")
    sent = query(Browser(site).approve(client.authorization_url()))
    assert (sent["scope"], sent["prompt"]) == ("notes.read offline_access", "consent")

    latest = client.log_in()

    def refusal() -> str | None:
        latest.update(client.refresh(latest).json())
        return latest.get("error_description")

    assert wait_for("refreshing fails", refusal) == "the refresh token has expired"


@pytest.mark.parametrize(("route", "cause"), [("misconfigured", "audience is not"), ("wrong-secret", "invalid_client")])
def test_a_wrong_configuration_fails_the_login_and_is_logged(site: Site, route: str, cause: str) -> None:
    client = OAuthClient(site, route)
    assert error(client.redeem(client.code())) == (500, "server_error")
    wait_for("the cause is logged", lambda: any(re.search(f"cannot log in an MCP client.*{cause}", node.log()) for node in site.nodes))


def test_the_secret_can_be_rotated(site: Site, lab: Lab, issuer: str, servers: Ports) -> None:
    def with_secrets(*secrets: str) -> Site:
        notes = service(site.url, issuer, "notes", servers["typescript1"][0], proxy={"secrets": secrets})
        return Site(site.url, [lab.gateway({"services": [notes]})])

    client = OAuthClient(site)
    old = client.log_in()

    client.site = with_secrets(NEXT_SECRET, SECRET)
    new = client.refresh(old).json()
    assert tools(client.site, "notes", old) == tools(client.site, "notes", new)

    client.site = with_secrets(NEXT_SECRET)
    assert "search" in tools(client.site, "notes", new)
    assert with_token(client.site, "notes", old["access_token"]).call("search").status == 401
    assert error(client.refresh(new)) == (400, "invalid_client")

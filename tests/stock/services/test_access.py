"""Lists, `/access`, explanations and `lint` say about a route what real requests to it get."""

import contextlib
import json
import socket
import uuid
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from harness import REPOSITORY, Gateway, Lab, Response, free_port, request, wait_for
from mock_server import MockServer, Received, Reply

Config = dict[str, object]

AUTHORITY = {"id": "2f1c4b0e-7a3d-4c59-9d6e-0b8a5f3e1c27", "cert": (REPOSITORY / "tests/support/ssl/system-authority.crt").read_text()}
CERTIFIED = {"ca_certificates": [AUTHORITY["id"]]}
# No request in these tests has a credential that would make a plugin call this address.
UNUSED = "https://127.0.0.1:1"
LDAP = {"ldap_host": "127.0.0.1", "ldap_port": 1, "base_dn": "dc=test", "attribute": "uid"}
YEAR = 31_536_000
ONCE = {"limit": [1], "window_size": [YEAR], "window_type": "fixed"}
CHAT = {"messages": [{"role": "user", "content": "a secret"}]}
CALL = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "search"}}
MCP_HEADERS = {"Accept": "application/json, text/event-stream"}
ONE_CALL = {"limit": 1, "window_size": YEAR, "identifier": "consumer"}
MCP_LIMIT = {"rate_limiting": {"limits": [ONE_CALL]}}
SEARCH = {"tools": [{"name": "search", "description": "Finds notes", "method": "GET", "path": "/source/search"}]}


@dataclass
class Case:
    """A plugin on a route, and a request without credentials."""

    plugin: str
    config: Config = field(default_factory=dict)
    body: object = None
    headers: dict[str, str] = field(default_factory=dict)
    calls_model: bool = False
    is_on_service: bool = False
    source: Config | None = None
    """The configuration of an MCP source for the plugin."""

    def __str__(self) -> str:
        return f"{self.plugin}-{self.config['mode']}" if "mode" in self.config else self.plugin


# No request without credentials gets through.
CLOSING = [
    Case("acl", {"allow": ["staff"]}),
    Case("ai-mcp-oauth2", {"resource": UNUSED, "authorization_servers": [UNUSED]}),
    Case("ai-mcp-proxy", {"mode": "upstream-server"}),
    Case("basic-auth"),
    Case("header-cert-auth", {"certificate_header_name": "X-Cert", "certificate_header_format": "url_encoded", **CERTIFIED}),
    Case("hmac-auth"),
    Case("jwt"),
    Case("key-auth"),
    Case("key-auth-enc"),
    Case("ldap-auth", LDAP),
    Case("ldap-auth-advanced", LDAP),
    Case("mtls-auth", CERTIFIED),
    Case("oauth2", {"enable_client_credentials": True}),
    Case("oauth2-introspection", {"introspection_url": UNUSED, "authorization_value": "Basic eDp5"}),
    Case("openid-connect", {"issuer": UNUSED, "auth_methods": ["bearer"]}),
    Case("request-termination", {"status_code": 403}),
    Case("standard-webhooks", {"secret_v1": "c2VjcmV0"}),
]

# The route needs no credentials, but this request is rejected.
RESTRICTING = [
    Case("ai-mcp-proxy", {"mode": "passthrough-listener", "default_acl": [{"allow": ["staff"]}]}, CALL, MCP_HEADERS),
    Case("ai-prompt-guard", {"deny_patterns": ["secret"]}, CHAT),
    Case("bot-detection", {"deny": ["crawler"]}, headers={"User-Agent": "crawler"}),
    Case("forward-auth"),
    Case("ip-restriction", {"deny": ["127.0.0.1"]}),
    Case("opa", {"opa_host": "127.0.0.1", "opa_path": "/v1/data/allow"}),
    Case("user-login", {"resource": UNUSED, "issuer": UNUSED, "client_id": "troop", "secrets": ["s" * 32]}),
]

# The first request gets through, and the second one doesn't.
LIMITING = [
    Case("ai-mcp-proxy", {"mode": "passthrough-listener", **MCP_LIMIT}, CALL, MCP_HEADERS),
    Case("ai-mcp-proxy", {"mode": "listener", "server": {"tag": "notes"}}, CALL, MCP_HEADERS, source=SEARCH | MCP_LIMIT),
    Case("ai-rate-limiting-advanced", {"policies": [{"limits": [{"limit": 100, "window_size": YEAR}]}]}, CHAT, calls_model=True),
    Case("graphql-rate-limiting-advanced", ONCE | {"limit": [2], "sync_rate": -1}, {"query": "{ a }"}),
    Case("rate-limiting", {"year": 1}),
    Case("rate-limiting-advanced", ONCE),
    Case("response-ratelimiting", {"limits": {"video": {"year": 1}}, "block_on_first_violation": True}),
    Case("service-protection", ONCE, is_on_service=True),
]

# These decide neither who can call a route nor how often, although some reject invalid requests. What Lua code decides is unknown.
OTHERS = """
    acme ai-prompt-decorator ai-prompt-template ai-proxy ai-proxy-advanced ai-request-transformer ai-response-transformer aws-lambda
    azure-functions canary circuit-breaker correlation-id cors cors-filter csrf datadog degraphql exit-transformer file-log forward-proxy
    graphql-proxy-cache-advanced grpc-gateway grpc-web http-log injection-protection jq json-threat-protection loggly mocking
    oas-validation opentelemetry post-function pre-function prometheus proxy-cache proxy-cache-advanced redirect request-callout
    request-deadline request-mirror request-size-limiting request-transformer request-transformer-advanced request-validator
    response-transformer response-transformer-advanced route-by-header route-filters route-transformer-advanced session statsd syslog
    concurrency-limiting ext-proc retry-budget usage usage-page
    tcp-log tls-handshake-modifier tls-metadata-headers udp-log upstream-jwt upstream-oauth upstream-timeout xml-threat-protection zipkin
"""


def respond(received: Received) -> Reply:
    """One server is the service, the model, the MCP server and the policy server."""
    if received.path == "/denied":
        return Reply(status=403)

    usage = {"choices": [], "usage": {"prompt_tokens": 10, "completion_tokens": 90}}
    body = {"jsonrpc": "2.0", "id": 1, "result": {"content": []}} if b"tools/call" in received.body else {"result": False, **usage}
    return Reply(body, headers={"Content-Type": "application/json", "X-Kong-Limit": "video=1"})


class Site:
    """A gateway whose configuration each test replaces."""

    def __init__(self, lab: Lab, has_store: bool = False) -> None:
        self.server, self.has_store = MockServer(lab, respond), has_store
        self.file = lab.new_folder() / "kong.json"
        self.gateway = lab.gateway(None if has_store else {"consumers": [{"username": "anna"}]})

    def serve(self, case: Case, *more: Config) -> None:
        config = case.config | ({"opa_port": self.server.port} if case.plugin == "opa" else {})
        config |= {"url": f"{self.server.url}/denied"} if case.plugin == "forward-auth" else {}
        plugins = [{"name": case.plugin, "config": config}, *more]
        if case.calls_model:
            plugins.append(self.model())

        # The name is new each time, and with it the counters of limits.
        self.route = f"{case}-{len(self.server.received)}"
        of_service, of_route = (plugins, []) if case.is_on_service else ([], plugins)
        routes = [{"name": self.route, "paths": ["/api"], "plugins": of_route}]
        if case.source:
            source = {"name": "ai-mcp-proxy", "tags": ["notes"], "config": {"mode": "conversion-only", **case.source}}
            routes.append({"name": f"source-{len(self.server.received)}", "paths": ["/source"], "plugins": [source]})

        consumers = [{"username": "anna"}, {"username": self.route, "keyauth_credentials": [{"key": self.route}]}]
        self.load(consumers, routes, of_service)

    def serve_plugins(self, plugins: list[Config], *sources: list[Config]) -> None:
        """One route with these plugins, and one for each MCP source. The keys of alice and bob are their names."""
        self.route = f"route-{uuid.uuid4()}"
        routes = [{"name": self.route, "paths": ["/api"], "plugins": plugins}]
        routes += [{"name": f"source-{uuid.uuid4()}", "paths": [f"/source{at}"], "plugins": own} for at, own in enumerate(sources)]
        consumers = [
            {"username": "alice", "keyauth_credentials": [{"key": "alice"}], "groups": [{"name": "gold"}]},
            {"username": "bob", "keyauth_credentials": [{"key": "bob"}]},
            {"username": "guest", "groups": [{"name": "guests"}]},
        ]
        self.load(consumers, routes, [])

    def model(self) -> Config:
        options = {"upstream_url": self.server.url, "max_tokens": 10, "input_cost": 0, "output_cost": 0}
        model = {"provider": "openai", "name": "small", "options": options}
        return {"name": "ai-proxy", "config": {"route_type": "llm/v1/chat", "auth": {}, "model": model}}

    def load(self, consumers: list, routes: list, of_service: list) -> None:
        document = {
            "_format_version": "3.0",
            "ca_certificates": [AUTHORITY],
            "consumer_groups": [{"name": "gold"}, {"name": "guests"}],
            "consumers": consumers,
            "services": [{"name": "api", "url": self.server.url, "routes": routes, "plugins": of_service}],
        }
        self.file.write_text(json.dumps(document))
        if self.has_store:
            done = self.gateway.run("config", "db_import", str(self.file))
            assert done.returncode == 0, done.stderr
        else:
            self.gateway.admin("POST", "/config", document)

    def send(self, case: Case, **headers: str) -> Response:
        return self.gateway.request("POST" if case.body else "GET", "/api", case.body, case.headers | headers)

    def details(self) -> dict:
        return self.gateway.admin("GET", f"/routes/{self.route}?details=1")["details"]

    def explain(self, case: Case) -> dict:
        sent = {"url": f"{self.gateway.url}/api", "method": "POST" if case.body else "GET", "headers": case.headers}
        return self.gateway.admin("POST", "/explain", sent)

    def access_of(self, consumer: str) -> dict:
        routes = self.gateway.admin("GET", f"/consumers/{consumer}/access")["data"]
        return next(entry for entry in routes if entry["route"]["name"] == self.route)

    def result_for_anna(self) -> str:
        return self.access_of("anna")["result"]

    def is_limited(self, case: Case, **headers: str) -> bool:
        """Whether the second request is rejected. The first one must get through."""
        first, second = self.send(case, **headers), self.send(case, **headers)
        assert first.status == 200 and not is_rejected(first), first.body
        return is_rejected(second)

    def open_route_finding(self) -> str:
        lines = lint(self.gateway, self.file).splitlines()
        return next((line for line in lines if self.route in line and line.endswith("[open-route]")), "")

    def is_open_for_lint(self) -> bool:
        return bool(self.open_route_finding())


def lint(gateway: Gateway, file: Path | None = None) -> str:
    """The findings in a file, or in the one that the gateway has started with."""
    done = gateway.run("config", "lint", str(file or gateway.folder / "kong.yml"))
    assert not done.stderr.startswith("Error:"), done.stderr
    return done.stdout + done.stderr


def is_rejected(response: Response) -> bool:
    """MCP reports a limit as the result of a tool."""
    return 400 <= response.status < 500 or "Retry-After" in response.headers


@pytest.fixture(scope="module")
def site(shared_lab: Lab) -> Site:
    return Site(shared_lab)


def test_each_plugin_is_in_a_list(site: Site) -> None:
    available = set(site.gateway.admin("GET", "/")["plugins"]["available_on_server"])
    assert available == {case.plugin for case in CLOSING + RESTRICTING + LIMITING} | set(OTHERS.split())


def test_a_route_without_such_plugins_is_open(site: Site) -> None:
    case = Case("correlation-id")
    site.serve(case)

    assert [site.send(case).status for _ in range(2)] == [200, 200]
    assert (site.details()["access"], site.details()["rate_limit"]) == ({"public": True, "summary": "public"}, None)
    assert site.gateway.admin("GET", "/access") == {"routes": 1, "public": 1, "public_without_rate_limit": 1}
    assert (site.explain(case)["response"], site.result_for_anna(), site.is_open_for_lint()) == (None, "allowed", True)


@pytest.mark.parametrize("case", CLOSING, ids=str)
def test_a_route_that_rejects_strangers_is_not_public(site: Site, case: Case) -> None:
    site.serve(case)
    response, explained = site.send(case), site.explain(case)

    assert is_rejected(response)
    assert not site.details()["access"]["public"]
    assert site.gateway.admin("GET", "/access")["public"] == 0
    assert site.result_for_anna() != "allowed"
    assert not site.is_open_for_lint()

    # An explanation runs no plugin that may call another server, and then says so.
    assert explained["access"] == site.details()["access"]
    if explained["response"]:
        assert explained["response"]["status"] == response.status
    else:
        assert case.plugin != "ai-mcp-proxy" and case.plugin in " ".join(explained["assumptions"])


@pytest.mark.parametrize("case", RESTRICTING, ids=str)
def test_a_restriction_is_named(site: Site, lab: Lab, case: Case) -> None:
    if case.plugin == "user-login":
        site = Site(lab, has_store=True)
    site.serve(case)
    response, explained = site.send(case), site.explain(case)

    assert is_rejected(response)
    assert site.details()["access"]["summary"].startswith("public; ")
    assert site.result_for_anna() == "conditional"

    assert explained["access"] == site.details()["access"]
    if explained["response"]:
        assert explained["response"]["status"] == response.status
    else:
        assert case.plugin in " ".join(explained["assumptions"])


@pytest.mark.parametrize("case", LIMITING, ids=str)
def test_a_limit_is_named_in_words(site: Site, case: Case) -> None:
    site.serve(case)

    assert [is_rejected(site.send(case)) for _ in range(2)] == [False, True]
    limit = site.details()["rate_limit"]
    assert limit and ":" not in limit and "per consumer" not in limit
    assert site.explain(case)["rate_limit"] == limit
    # The route of a REST source is public and has no limit of its own.
    assert site.gateway.admin("GET", "/access")["public_without_rate_limit"] == (1 if case.source else 0)
    assert not site.is_open_for_lint()


# service-protection counts the requests of a service, not those of a consumer.
@pytest.mark.parametrize("case", [case for case in LIMITING if not case.is_on_service], ids=str)
def test_a_consumer_that_has_used_up_a_limit_is_near_it(site: Site, case: Case) -> None:
    site.serve(case, {"name": "key-auth"})
    assert not is_rejected(site.send(case, apikey=site.route))

    (near,) = wait_for("the consumer is listed", lambda: site.gateway.admin("GET", "/near-limit")["data"], 30)
    assert (near["consumer"]["name"], near["percent"]) == (site.route, 100)


KEYS = {"name": "key-auth"}
OPTIONAL_KEYS = {"name": "key-auth", "config": {"anonymous": "guest"}}
PLAIN, PROMPT, TOOL_CALL = Case("plain"), Case("prompt", body=CHAT), Case("call", body=CALL, headers=MCP_HEADERS)
LISTENER = {"name": "ai-mcp-proxy", "config": {"mode": "listener", "server": {"tag": "notes"}}}
HUNDRED_TOKENS = "100 tokens/year"


def budget(*conditions: Config, unit: str = "total_tokens") -> Config:
    """A budget that one request uses up."""
    policy = {"match": list(conditions), "limits": [{"limit": 100, "window_size": YEAR, "tokens_count_strategy": unit}]}
    return {"name": "ai-rate-limiting-advanced", "config": {"policies": [policy]}}


def mcp_limit(**fields: str) -> Config:
    return {"name": "ai-mcp-proxy", "config": {"mode": "passthrough-listener", "rate_limiting": {"limits": [ONE_CALL | fields]}}}


def rest_source(at: int, tool: str, **config: object) -> Config:
    tools = [{"name": tool, "description": "Finds notes", "method": "GET", "path": f"/source{at}/{tool}"}]
    return {"name": "ai-mcp-proxy", "tags": ["notes"], "config": {"mode": "conversion-only", "tools": tools, **config}}


def per_year(count: int, **scope: str) -> Config:
    return {"name": "rate-limiting", "config": {"year": count, "policy": "local"}, **scope}


def allow(network: str, **scope: str) -> Config:
    return {"name": "ip-restriction", "config": {"allow": [network]}, **scope}


def partial_limits(details: dict) -> list[str]:
    return [limit["summary"] for limit in details["rate_limits"] if limit.get("partial")]


@pytest.mark.parametrize(
    ("plugin", "case"),
    [
        (budget({"type": "consumer", "values": ["alice"]}), PROMPT),
        (budget({"type": "consumer_group", "partition_by": True}), PROMPT),
        (mcp_limit(consumer_group="gold"), TOOL_CALL),
    ],
)
def test_a_limit_is_only_shown_for_the_consumers_that_have_it(site: Site, plugin: Config, case: Case) -> None:
    site.serve_plugins([KEYS, plugin, *([site.model()] if case is PROMPT else [])])
    assert [site.is_limited(case, apikey=name) for name in ("bob", "alice")] == [False, True]

    for name, has_limit in (("bob", False), ("alice", True)):
        explained = site.gateway.admin("POST", "/explain", {"url": f"{site.gateway.url}/api", "consumer": name})
        for shown in (explained, site.access_of(name)):
            assert (bool(shown["rate_limit"]), bool(shown["rate_limits"])) == (has_limit, has_limit), name

    assert site.details()["rate_limit"] is None
    assert len(partial_limits(site.details())) == 1


@pytest.mark.parametrize(
    ("plugin", "case", "partial"),
    [
        (budget({"type": "consumer", "values": ["alice"]}), PROMPT, []),
        (budget({"type": "provider", "values": ["anthropic"]}), PROMPT, []),
        (budget({"type": "model", "values": ["large"]}), PROMPT, []),
        (budget(unit="cost"), PROMPT, []),
        (budget({"type": "header", "key": "Team", "values": ["red"]}), PROMPT, [f"{HUNDRED_TOKENS} for some requests"]),
        (budget(), PLAIN, []),
        (mcp_limit(consumer_group="gold"), TOOL_CALL, []),
        (mcp_limit(tool="erase"), TOOL_CALL, ["1/year for erase"]),
    ],
)
def test_a_limit_that_a_client_can_avoid_does_not_count(site: Site, plugin: Config, case: Case, partial: list[str]) -> None:
    site.serve_plugins([plugin, *([site.model()] if case is PROMPT else [])])
    assert not site.is_limited(case)

    for shown in (site.details(), site.explain(case)):
        assert (shown["rate_limit"], partial_limits(shown)) == (None, partial)
    assert site.gateway.admin("GET", "/access")["public_without_rate_limit"] == 1
    assert site.is_open_for_lint()
    assert ("[budget-without-model]" in lint(site.gateway, site.file)) == (case is PLAIN)


@pytest.mark.parametrize("condition", [{"type": "provider", "values": ["openai"]}, {"type": "model", "values": ["Small"]}])
def test_a_budget_for_the_only_model_counts(site: Site, condition: Config) -> None:
    site.serve_plugins([budget(condition), site.model()])

    assert site.is_limited(PROMPT)
    assert site.details()["rate_limit"] == HUNDRED_TOKENS


def test_a_limit_for_tools_does_not_cover_rest_requests(site: Site) -> None:
    site.serve_plugins([{"name": "ai-mcp-proxy", "config": {"mode": "conversion-listener", **SEARCH, **MCP_LIMIT}}])

    assert [site.gateway.request("GET", "/api/notes").status for _ in range(2)] == [200, 200]
    assert (site.details()["rate_limit"], partial_limits(site.details())) == (None, ["1/year for all tools, but not for REST requests"])
    assert site.is_open_for_lint()


def test_a_listener_is_not_limited_by_one_of_two_sources(site: Site) -> None:
    site.serve_plugins([LISTENER], [rest_source(0, "search")], [rest_source(1, "erase", **MCP_LIMIT)])

    assert not site.is_limited(TOOL_CALL)
    assert (site.details()["rate_limit"], partial_limits(site.details())) == (None, ["1/year for all tools, on some sources only"])
    assert site.is_open_for_lint()


def test_a_listener_names_the_authentication_of_a_source(site: Site) -> None:
    site.serve_plugins([LISTENER], [rest_source(0, "search"), KEYS])
    received = len(site.server.received)
    site.send(TOOL_CALL)

    assert len(site.server.received) == received
    assert site.details()["access"]["summary"] == "public; a source decides who can use its tools"
    assert site.access_of("bob")["result"] == "conditional"
    assert "doesn't itself require credentials" in site.open_route_finding()


def test_a_listener_names_the_limit_on_the_route_of_a_source(site: Site) -> None:
    site.serve_plugins([LISTENER], [rest_source(0, "search"), per_year(1)])
    received = len(site.server.received)
    for _ in range(2):
        site.send(TOOL_CALL)

    assert len(site.server.received) == received + 1
    (limit,) = partial_limits(site.details())
    assert limit.startswith("1/year") and limit.endswith("on the route of a source")
    assert "no limit covers all its requests" in site.open_route_finding()


@pytest.mark.parametrize("scope", [{"consumer": "guest"}, {"consumer_group": "guests"}], ids=str)
def test_a_limit_of_the_anonymous_consumer_limits_a_public_route(site: Site, scope: dict[str, str]) -> None:
    site.serve_plugins([OPTIONAL_KEYS, per_year(1, **scope)])
    assert [site.is_limited(PLAIN), site.is_limited(PLAIN, apikey="bob")] == [True, False]

    assert site.details()["rate_limit"] == "1/year per consumer for anonymous clients"
    assert site.access_of("bob")["rate_limit"] is None
    assert site.gateway.admin("GET", "/access") == {"routes": 1, "public": 1, "public_without_rate_limit": 0}
    assert not site.is_open_for_lint()


def test_a_higher_limit_of_the_anonymous_consumer_replaces_that_of_the_route(site: Site) -> None:
    site.serve_plugins([OPTIONAL_KEYS, per_year(1), per_year(900, consumer="guest")])
    assert [site.is_limited(PLAIN), site.is_limited(PLAIN, apikey="bob")] == [False, True]

    assert site.details()["rate_limit"] == "900/year per consumer for anonymous clients"
    assert partial_limits(site.details()) == ["1/year per consumer for other clients"]


@pytest.mark.parametrize(
    ("plugins", "status", "restrictions"),
    [
        ([allow("10.0.0.0/8")], 403, "allow: 10.0.0.0/8"),
        ([allow("10.0.0.0/8", consumer="guest")], 403, "allow: 10.0.0.0/8 for anonymous clients"),
        (
            [allow("10.0.0.0/8"), allow("0.0.0.0/0", consumer="guest")],
            200,
            "allow: 0.0.0.0/0 for anonymous clients; allow: 10.0.0.0/8 for other clients",
        ),
    ],
)
def test_the_addresses_of_the_anonymous_consumer_count(site: Site, plugins: list[Config], status: int, restrictions: str) -> None:
    site.serve_plugins([OPTIONAL_KEYS, *plugins])

    assert site.send(PLAIN).status == status
    assert site.details()["access"]["summary"] == f"public, API key optional; {restrictions}"
    assert site.is_open_for_lint() == (status == 200)


def test_a_route_under_maintenance_is_not_public(site: Site) -> None:
    site.serve_plugins([{"name": "request-termination"}])

    assert site.send(PLAIN).status == 503
    assert site.details()["access"] == {"public": False, "summary": "blocked (503)"}


@pytest.mark.parametrize(
    ("network", "is_expression", "summary"),
    [
        ("10.0.0.0/8", False, "public; allow: 10.0.0.0/8"),
        ("0.0.0.0/0", False, "public"),
        ("10.0.0.0/8", True, "public; its expression checks the client's address"),
    ],
)
def test_the_sources_of_a_stream_route_restrict_it(lab: Lab, network: str, is_expression: bool, summary: str) -> None:
    port, server = free_port(), MockServer(lab, respond)
    conditions = {"expression": f"net.src.ip in {network}"} if is_expression else {"sources": [{"ip": network}]}
    service = {"name": "db", "url": f"tcp://127.0.0.1:{server.port}", "routes": [{"name": "db", "protocols": ["tcp"], **conditions}]}
    document = {"consumers": [{"username": "bob"}], "services": [service]}
    gateway = lab.gateway(document, stream_listen=f"127.0.0.1:{port}", router_flavor="expressions")

    is_open = summary == "public"
    with contextlib.suppress(ConnectionError):
        request(port, "GET", "/")
    assert bool(server.received) == is_open

    (shown,) = gateway.admin("GET", "/consumers/bob/access")["data"]
    assert (shown["access"]["summary"], shown["result"]) == (summary, "allowed" if is_open else "conditional")
    assert ("[open-stream]" in lint(gateway)) == is_open


def test_a_path_of_a_route_on_the_admin_port_gets_a_hint(site: Site) -> None:
    error = request(site.gateway.admin_port, "GET", "/demo/status").json()
    assert error["message"] == "Workspace 'demo' not found" and "the proxy's port" in error["hint"]


def test_an_mcp_listener_responds_itself(site: Site) -> None:
    case = Case("ai-mcp-proxy", {"mode": "listener", "server": {"tag": "notes"}}, CALL, MCP_HEADERS, source=SEARCH)
    site.serve(case)
    assert "The plugin ai-mcp-proxy responds itself" in site.explain(case)["summary"]


def with_listeners(lab: Lab, port: int, listener: Config, *routes: Config, protocol: str = "http") -> Gateway:
    server = MockServer(lab, respond)
    service = {"name": "api", "url": f"{protocol}://127.0.0.1:{server.port}", "routes": list(routes)}
    document = {"ca_certificates": [AUTHORITY], "listeners": [{"name": "own", "port": port, **listener}], "services": [service]}
    return lab.gateway(document, listener_ports=f"{port}-{port}", listener_addresses="127.0.0.1")


def test_a_route_is_explained_at_the_external_port_of_its_listener(lab: Lab) -> None:
    port = free_port()
    routes = [{"name": name, "paths": [f"/{name}"], "listeners": [name]} for name in ("own", "missing")]
    gateway = with_listeners(lab, port, {"external_port": 80}, *routes)

    assert [request(port, "GET", path).status for path in ("/own", "/missing")] == [200, 404]
    assert gateway.admin("POST", "/explain", {"url": "http://shop.test/own"})["route"]["name"] == "own"
    assert gateway.admin("GET", "/access")["public"] == 1
    assert "unserved" in gateway.admin("GET", "/routes/missing?details=1")["details"]
    assert lint(gateway).count("never gets traffic") == 1


def test_a_listener_that_needs_a_certificate_protects_its_routes(lab: Lab) -> None:
    route = {"name": "own", "paths": ["/"], "listeners": ["own"]}
    gateway = with_listeners(lab, free_port(), {"protocol": "https", **CERTIFIED}, route)

    assert gateway.admin("GET", "/routes/own?details=1")["details"]["access"] == {"public": False, "summary": "client certificate"}
    assert "is open to everybody" not in lint(gateway)


def test_stream_routes_that_split_a_listener_are_no_mistake(lab: Lab) -> None:
    port = free_port()
    shared = {"protocols": ["tcp"], "destinations": [{"port": port}], "listeners": ["own"], "tags": ["troop:weight=1"]}
    gateway = with_listeners(lab, port, {"protocol": "tcp"}, {"name": "a", **shared}, {"name": "b", **shared}, protocol="tcp")

    assert request(port, "GET", "/").status == 200
    explained = gateway.admin("POST", "/explain", {"url": f"tcp://127.0.0.1:{port}"})
    assert "gets the session" in explained["summary"] and "stream_listen" not in explained["summary"]
    assert "by weight" in " ".join(explained["assumptions"])
    assert "same conditions" not in lint(gateway)


def test_the_alert_of_a_tcp_route_has_no_status(lab: Lab) -> None:
    port = free_port()
    route = {"name": "db", "protocols": ["tcp"], "destinations": [{"port": port}]}
    service = {"name": "db", "url": f"tcp://127.0.0.1:{free_port()}", "retries": 0, "routes": [route]}
    gateway = lab.gateway({"services": [service]}, stream_listen=f"127.0.0.1:{port}")

    for _ in range(12):
        with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
            assert connection.recv(1) == b""

    (alert,) = wait_for("an alert", lambda: gateway.admin("GET", "/alerts")["data"])
    assert (alert["message"], alert["extent"].get("status")) == ("db is failing for 100% of connections", None)


def test_an_mcp_server_that_is_down_is_reported_as_unreachable(lab: Lab) -> None:
    plugin = {"name": "ai-mcp-proxy", "config": {"mode": "passthrough-listener"}}
    route = {"name": "notes", "paths": ["/"], "plugins": [plugin]}
    gateway = lab.gateway({"services": [{"name": "notes", "url": f"http://127.0.0.1:{free_port()}", "routes": [route]}]})

    assert gateway.request("POST", "/", CALL, MCP_HEADERS).status == 502
    assert gateway.admin("GET", "/routes/notes/mcp")["servers"][0]["error"] == "Can't connect to the server"

"""Users' own logins and approvals, with two realms of Keycloak, Chromium, agents and SDKs. `./test long user_login` runs this.

Three members and two followers are behind HAProxy. Their listener offers a tracker, which only accepts the vendor's tokens.
"""

import contextlib
import json
import os
import secrets
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from threading import Barrier
from typing import TypeVar
from urllib.parse import urlsplit

import pytest
from agents import AGENTS
from chromium import Person, start_chromium
from deployment import Network, start_balancer, sync
from harness import REPOSITORY, Gateway, Lab, free_port, request, wait_for
from mock_server import MockServer, Reply
from oauth import OAuthClient, Site, link_in, query
from sdks import CALLBACK, PROGRAMS, PYTHONS, SDKS, CallFailed, Connect
from wire import LEGACY, MODERN, WireClient

KEYCLOAK_FILES = REPOSITORY / "tests/how_to/keycloak"
sys.path.append(str(KEYCLOAK_FILES))
import realms

pytestmark = pytest.mark.timeout(900)

CLIENTS = os.environ.get("TRIAL_CLIENTS", " ".join([*AGENTS, *SDKS])).split()
# The realms know this address. It is on another site than Keycloak, so Chromium treats cookies as it does in production.
GATEWAY = "http://localhost:8000"
RESOURCE = f"{GATEWAY}/mcp"
CONNECTIONS = f"{RESOURCE}/oauth/connections"
STAFF, VENDOR = (f"{realms.KEYCLOAK}/realms/{name}" for name in ("staff", "vendor"))
MEMBER_ADDRESSES = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
CREATED = "Created."

Result = TypeVar("Result")
Call = Callable[..., str]


class Company:
    def __init__(self, lab: Lab) -> None:
        self.network = Network()
        keycloak = lab.start(KEYCLOAK_FILES / "start.sh")
        self.start_nodes(lab)
        wait_for("Keycloak has started", lambda: keycloak.is_ready() and "Listening on" in keycloak.log(), seconds=600)
        wait_for("Keycloak has its realm", lambda: request(8080, "GET", "/realms/master").status == 200)
        realms.create_realms(dict.fromkeys([*CLIENTS, "alice", "bob", "renewer", "writer"], "support") | {"lead": "leads"})

        port = free_port()
        self.tracker = lab.start(PYTHONS["python2"], PROGRAMS / "tracker.py", port, VENDOR, port=port)
        self.orders = MockServer(lab, lambda _: Reply())
        sync(lab, self.nodes[0], self.configuration())
        wait_for("all nodes have the routes", lambda: all(node.request("GET", "/mcp").status == 401 for node in self.nodes))
        start_balancer(lab, self.nodes, urlsplit(GATEWAY).port)

        # The browser needs a page at the redirect URI of the SDKs.
        MockServer(lab, lambda _: Reply(b"Logged in", headers={"Content-Type": "text/html"}), port=urlsplit(CALLBACK).port or 80)
        self.chromium = start_chromium(lab)

    def start_nodes(self, lab: Lab) -> None:
        seeds = [f"{address}:8005" for address in MEMBER_ADDRESSES]
        secret = {"cluster_follower_secret": secrets.token_hex(32)}
        self.members = lab.cluster(own_settings=lambda index: {"cluster_listen": seeds[index]}, cluster_seeds=",".join(seeds), **secret)
        followers = [lab.gateway(cluster_follow=seed, **secret) for seed in (seeds[0], seeds[-1])]
        self.nodes = [*self.members, *followers]
        # A partition cuts off the last member, and with it its follower.
        self.minority = [self.members[-1], followers[-1]]

    def configuration(self) -> dict[str, object]:
        vendor_client = {"client_id": "troop", "client_secret": "vendor-secret"}
        # Without `issuer`, the gateway asks the tracker for its provider.
        user_login = {"resource": RESOURCE, "allowed_private_networks": ["127.0.0.1"], "secrets": [secrets.token_hex(32)], **vendor_client}
        rules = [{"callers": ["support"], "action": "approve", "approvers": ["leads"]}]
        source = {"mode": "upstream-server", "tools": [{"name": "create_issue", "rules": rules}], "server": {"timeout": 60_000}}
        plugins = [{"name": "user-login", "config": user_login}, {"name": "ai-mcp-proxy", "tags": ["company"], "config": source}]
        tracker = {"name": "tracker", "url": f"http://127.0.0.1:{self.tracker.port}/mcp"}
        tracker["routes"] = [{"name": "tracker", "paths": ["/tracker"], "plugins": plugins}]

        oauth = {"token_endpoint": f"{VENDOR}/protocol/openid-connect/token", **vendor_client}
        orders = {"name": "orders", "url": self.orders.url, "routes": [{"name": "orders", "paths": ["/orders"]}]}
        orders["plugins"] = [{"name": "upstream-oauth", "config": {"oauth": oauth}}]

        login = {"resource": RESOURCE, "authorization_servers": [STAFF], "client_id": "troop", "client_secret": "staff-secret"}
        login |= {"authorization_proxy": {"secrets": [secrets.token_hex(32)], "audience": "troop"}}
        login |= {"credential_claim": ["preferred_username"], "consumer_groups_claim": ["groups"], "consumer_groups_optional": True}
        server = {"tag": "company", "timeout": 60_000, "session": {"client": {"secrets": [secrets.token_hex(32)]}}}
        listener = {"mode": "listener", "server": server, "include_consumer_groups": True}
        paths = ["/mcp", "/.well-known/oauth-protected-resource/mcp", "/.well-known/oauth-authorization-server/mcp"]
        plugins = [{"name": "ai-mcp-oauth2", "config": login}, {"name": "ai-mcp-proxy", "config": listener}]
        return {"_format_version": "3.0", "services": [tracker, orders], "routes": [{"name": "mcp", "paths": paths, "plugins": plugins}]}

    def wire_clients(self, person: Person, count: int) -> list[tuple[Gateway, WireClient]]:
        """Clients with one login, which are spread over all nodes and both eras of the protocol."""
        login = OAuthClient(Site(GATEWAY, self.nodes), "mcp")
        token = login.redeem(query(person.allow_client(login.authorization_url()))["code"]).json()["access_token"]
        places = islice(zip(cycle(self.nodes), cycle([LEGACY, MODERN])), count)
        return [(node, WireClient(f"{node.url}/mcp", version, Authorization=f"Bearer {token}").initialize()) for node, version in places]

    def writes(self, title: str) -> int:
        return self.tracker.log().count(f"created {title!a}\n")

    def wait_for_approval(self, link: str) -> None:
        def has_it(node: Gateway) -> bool:
            return request(node.admin_port, "GET", f"/mcp-approvals/{query(link)['id']}").json().get("status") == "approved"

        wait_for("all nodes have the approval", lambda: all(map(has_it, self.nodes)))

    def wait_for_reachable_members(self, counts: list[int]) -> None:
        def reachable(member: Gateway) -> int:
            return sum(node["alive"] for node in member.admin("GET", "/cluster/status")["nodes"])

        wait_for(f"the members reach {counts} members", lambda: list(map(reachable, self.members)) == counts, seconds=180)


@pytest.fixture(scope="module")
def company(shared_lab: Lab) -> Company:
    return Company(shared_lab)


@pytest.fixture
def person(company: Company, lab: Lab) -> Callable[[str], Person]:
    return lambda name: lab.enter_context(contextlib.closing(Person(company.chromium, name, realms.PASSWORD)))


def connect_account(person: Person, link: str = CONNECTIONS) -> None:
    is_connected = "Disconnect" in person.open(link).buttons
    page = person.press("Connect again" if is_connected else "Connect")
    assert "Disconnect" in page.buttons, page


def approve(company: Company, approver: Person, link: str, *shown: str) -> None:
    page = approver.open(link)
    assert all(text in page.text for text in shown), page
    page = approver.press("Approve")
    assert "can now run once" in page.text, page
    company.wait_for_approval(link)


def at_once(actions: Sequence[Callable[[], Result]]) -> list[Result]:
    start = Barrier(len(actions))

    def run(action: Callable[[], Result]) -> Result:
        start.wait()
        return action()

    with ThreadPoolExecutor(len(actions)) as pool:
        return list(pool.map(run, actions))


def call_at_once(clients: list[tuple[Gateway, WireClient]], tool: str, **arguments: str) -> list[str]:
    return at_once([lambda client=client: client.text(tool, **arguments) for _, client in clients])


def start_client(lab: Lab, connect: Connect, client: str, user: Person) -> Call:
    """Logs in with an agent or an SDK. The function calls a tool, and returns what the model or the application gets."""
    if client in AGENTS:
        agent = AGENTS[client](lab, {"company": RESOURCE}, user.allow_client)
        return lambda tool, **arguments: agent.call("company", tool, **arguments)

    sdk = connect(client, RESOURCE, user=user.name, browser=lambda url, _: urlsplit(user.allow_client(url)).query)

    def call(tool: str, **arguments: str) -> str:
        try:
            return json.dumps(sdk.result(tool, **arguments))
        except CallFailed as error:
            return str(error)

    return call


@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_gets_its_user_connected_and_a_write_approved(
    company: Company, lab: Lab, connect: Connect, person: Callable[[str], Person], client: str
) -> None:
    user, title = person(client), f"<b>Found by {client}</b>"
    call = start_client(lab, connect, client, user)
    connect_account(user, link_in(call("tracker_connect")))

    # An agent only knows the tools of its start, and the connection also serves the user's other clients.
    if client in AGENTS:
        call = start_client(lab, connect, client, user)
    for _ in company.nodes:
        assert f"You are {client} at the tracker" in call("tracker_whoami")

    link = link_in(call("tracker_create_issue", title=title))
    assert (user.open(link).status, company.writes(title)) == (404, 0)
    approve(company, person("lead"), link, client, "tracker_create_issue", title)
    assert CREATED in call("tracker_create_issue", title=title)
    assert "didn't run" in call("tracker_create_issue", title=title)
    assert company.writes(title) == 1


def test_fifty_parallel_calls_with_a_single_use_refresh_token_cause_one_refresh(company: Company, person: Callable[[str], Person]) -> None:
    user, seconds = person("renewer"), 2
    connect_account(user)
    clients = company.wire_clients(user, 50)

    realms.admin("PUT", "/vendor", {"accessTokenLifespan": seconds})
    connect_account(user)
    realms.admin("PUT", "/vendor", {"accessTokenLifespan": 3600})
    # Nothing but the clock shows that the token has expired.
    time.sleep(seconds)
    before = realms.count_vendor_events("REFRESH_TOKEN")

    assert set(call_at_once(clients, "tracker_whoami")) == {"You are renewer at the tracker."}
    refreshes = realms.count_vendor_events("REFRESH_TOKEN") - before
    assert (refreshes, realms.count_vendor_events("REFRESH_TOKEN_ERROR")) == (1, 0)
    print(f"50 calls on {len(company.nodes)} nodes: {refreshes} refresh", flush=True)


def test_one_user_cannot_finish_the_link_of_another(company: Company, person: Callable[[str], Person]) -> None:
    alice, bob = person("alice"), person("bob")
    [(_, of_alice)], [(_, of_bob)] = company.wire_clients(alice, 1), company.wire_clients(bob, 1)
    link = link_in(of_alice.text("tracker_connect"))

    page = bob.open(link)
    assert (page.status, page.buttons) == (403, []) and "another user" in page.text, page

    # Alice starts the login at the vendor, and Bob gets its URL and logs in there.
    alice.open(link)
    page = bob.open(alice.send(press="Connect")["url"])
    assert page.url.startswith(CONNECTIONS) and page.status == 403, page
    assert all("must connect" in client.text("tracker_whoami") for client in (of_alice, of_bob))

    connect_account(alice, link)
    assert of_alice.text("tracker_whoami") == "You are alice at the tracker."
    assert "must connect" in of_bob.text("tracker_whoami")


@contextlib.contextmanager
def network_in(company: Company, situation: str) -> Iterator[None]:
    if situation == "no partition":
        yield
        return

    with company.network.partition(MEMBER_ADDRESSES[-1], MEMBER_ADDRESSES[:-1]):
        if situation == "a noticed partition":
            company.wait_for_reachable_members([2, 2, 1])
        yield
    company.wait_for_reachable_members([3, 3, 3])


@pytest.mark.parametrize("situation", ["no partition", "a new partition", "a noticed partition"])
def test_fifty_repeats_of_an_approved_write_run_at_most_once(company: Company, person: Callable[[str], Person], situation: str) -> None:
    user, title, changed = person("writer"), f"During {situation}", f"During {situation}!"
    connect_account(user)
    clients = company.wire_clients(user, 50)
    first = clients[0][1]
    link = link_in(first.text("tracker_create_issue", title=title))
    approve(company, person("lead"), link, "writer", title)

    assert link_in(first.text("tracker_create_issue", title=changed)) != link
    with network_in(company, situation):
        results = call_at_once(clients, "tracker_create_issue", title=title)
    winners = [node for (node, _), result in zip(clients, results, strict=True) if result == CREATED]
    assert all(result == CREATED or "didn't run" in result for result in results), set(results)
    assert company.writes(title) == len(winners) <= 1

    # Until the members notice a partition, the majority may wait in vain for the member that is cut off.
    assert winners or situation == "a new partition", set(results)
    assert situation == "no partition" or not set(winners) & set(company.minority)

    # The side that was cut off still has the approval when the network heals.
    call_at_once(clients, "tracker_create_issue", title=title)
    assert company.writes(title) <= 1 and company.writes(changed) == 0
    print(f"100 repeats, half of them during {situation}: {company.writes(title)} write", flush=True)


def test_a_hundred_parallel_requests_fetch_one_upstream_token_for_each_node(company: Company) -> None:
    responses = at_once([lambda node=node: node.request("GET", "/orders") for node in islice(cycle(company.nodes), 100)])
    assert {response.status for response in responses} == {200}

    tokens = {received.headers["Authorization"] for received in company.orders.received}
    assert len(tokens) == realms.count_vendor_events("CLIENT_LOGIN") == len(company.nodes)
    print(f"100 requests on {len(company.nodes)} nodes: {len(tokens)} tokens", flush=True)

"""Clients whose ID is the URL of a metadata document. The only website is a server of these tests, on loopback."""

import json
import ssl
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from harness import Lab, Response, free_port, wait_for
from oauth import Browser, OAuthClient, Site, query
from sdks import CALLBACK, PROGRAMS, REGISTRATION, TOOLS, Connect, Ports

LOOPBACK = {"allowed_private_networks": ["127.0.0.1/32"]}
ROUTES = {
    "notes": LOOPBACK,
    "public-only": {},
    "other-network": {"allowed_private_networks": ["127.0.0.2"]},
    "listed": LOOPBACK | {"allowed_hosts": ["localhost"]},
    "disabled": LOOPBACK | {"enabled": False},
    "default": None,
}


class Website(ThreadingHTTPServer):
    """Its certificate is for `localhost` and 127.0.0.1."""

    def __init__(self, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), Documents)
        self.certificate, key = folder / "website.crt", folder / "website.key"
        options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=website -addext basicConstraints=CA:FALSE"
        names = ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
        subprocess.run(["openssl", "req", *options.split(), *names, "-out", self.certificate, "-keyout", key], capture_output=True, check=True)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(self.certificate, key)

        self.responses: dict[str, tuple[int, dict, bytes]] = {}
        self.requested: list[str] = []
        self.connections = 0
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def get_request(self) -> tuple[ssl.SSLSocket, object]:
        connection, address = super().get_request()
        self.connections += 1
        return self.tls.wrap_socket(connection, server_side=True), address

    def publish(self, host: str = "127.0.0.1", status: int = 200, headers: dict | None = None, **fields: object) -> str:
        """Returns the URL of a new document."""
        path = f"/client-{len(self.responses)}.json"
        url = f"https://{host}:{self.server_address[1]}{path}"
        document = {"client_id": url, "client_name": "Editor", "redirect_uris": [CALLBACK], **fields}
        self.responses[path] = (status, headers or {}, json.dumps(document).encode())
        return url

    def requests_for(self, url: str) -> int:
        return self.requested.count(urlsplit(url).path)


class Documents(BaseHTTPRequestHandler):
    server: Website

    def do_GET(self) -> None:
        self.server.requested.append(self.path)
        status, headers, body = self.server.responses[self.path]
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def website(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Website]:
    with Website(tmp_path_factory.mktemp("website")) as server:
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory, website: Website, servers: Ports) -> Iterator[Site]:
    address, port = f"http://127.0.0.1:{free_port()}", free_port()
    services = []
    for name, documents in ROUTES.items():
        login = {"resource": f"{address}/{name}", "authorization_servers": [f"http://127.0.0.1:{port}"], "scopes_supported": ["notes.read"]}
        login |= {"client_id": "gateway", "client_secret": "secret", "authorization_proxy": {"secrets": ["1" * 32], "metadata_documents": documents}}
        url, plugins = f"http://127.0.0.1:{servers['typescript1'][0]}/mcp", [{"name": "ai-mcp-oauth2", "config": login}]
        services.append({"url": url, "routes": [{"paths": [f"/{name}"]}], "plugins": plugins})

    with Lab(tmp_path_factory.mktemp("m")) as lab:
        lab.start("node", PROGRAMS / "closed_provider.ts", port, f"{address}/notes/oauth/callback", port=port)
        yield Site(address, [lab.gateway({"services": services}, lua_ssl_trusted_certificate=website.certificate)])


def consent_page(site: Site, url: str, route: str = "notes", **changes: str) -> Response:
    return Browser(site).open(OAuthClient(site, route, client_id=url).authorization_url(**changes))


def assert_rejected(page: Response, text: str) -> None:
    assert (page.status, page.headers["Location"]) == (400, None)
    assert text in page.body.decode()


def test_stock_clients_log_in_without_registering(site: Site, website: Website, connect: Connect, sdk: str) -> None:
    url, asked = website.publish(), []

    def log_in(page: str, _: str) -> str:
        asked.append(query(page)["client_id"])
        return urlsplit(Browser(site).log_in(page)).query

    options = {"nodes": [site.nodes[0].url], "registration": REGISTRATION | {"client_id": url}, "browser": log_in}
    assert connect(sdk, f"{site.url}/notes", user="staff-1", **options).names() == TOOLS
    assert (asked, website.requests_for(url)) == ([url], 1)


def test_clients_only_use_documents_if_the_operator_enables_them(site: Site, website: Website) -> None:
    url = website.publish()
    for route, expected in [("notes", True), ("disabled", None), ("default", None)]:
        metadata = site.send("GET", f"{site.url}/{route}/.well-known/openid-configuration").json()
        assert (metadata.get("client_id_metadata_document_supported"), "registration_endpoint" in metadata) == (expected, True)
    for route in ("disabled", "default"):
        assert_rejected(consent_page(site, url, route), "invalid_client")
    assert website.requests_for(url) == 0


@pytest.mark.parametrize("route", ["public-only", "other-network"])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"])
def test_a_private_address_gets_no_connection(site: Site, website: Website, route: str, host: str) -> None:
    url, before = website.publish(host), website.connections
    page = consent_page(site, url, route)
    assert_rejected(page, "cannot fetch")
    assert OAuthClient(site, route, client_id=url).redeem("code").json()["error"] == "invalid_client"
    assert website.connections == before

    # Only the operator learns why.
    assert b"allowed_private_networks" not in page.body
    wait_for("the cause is listed", lambda: "allowed_private_networks" in json.dumps(site.nodes[0].admin("GET", "/requests")))


def test_only_listed_hosts_are_asked(site: Site, website: Website) -> None:
    assert b"published by</dt><dd><strong>localhost<" in consent_page(site, website.publish("localhost"), "listed").body
    other = website.publish()
    assert_rejected(consent_page(site, other, "listed"), "allowed_hosts")
    assert website.requests_for(other) == 0


def test_a_redirect_is_not_followed(site: Site, website: Website) -> None:
    target = website.publish()
    assert_rejected(consent_page(site, website.publish(status=302, headers={"Location": target})), "cannot fetch")
    assert website.requests_for(target) == 0


def test_the_certificate_is_verified(site: Site, tmp_path: Path) -> None:
    with Website(tmp_path) as stranger:
        assert_rejected(consent_page(site, stranger.publish()), "cannot fetch")
        assert (stranger.connections, stranger.requested) == (1, [])
        stranger.shutdown()


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"status": 403}, "cannot fetch"),
        ({"padding": "a" * 8192}, "cannot fetch"),
        ({"client_id": "https://app.test/client.json"}, "not the URL of that document"),
        ({"token_endpoint_auth_method": "client_secret_basic"}, "token_endpoint_auth_method none"),
        ({"redirect_uris": ["https://app.test/callback"]}, "not registered"),
        ({"redirect_uris": ["http://app.test/callback"]}, "allowed_redirect_uris"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_bad_document_is_rejected(site: Site, website: Website, fields: dict, text: str) -> None:
    assert_rejected(consent_page(site, website.publish(**fields)), text)


def test_a_loopback_uri_in_a_document_has_any_port(site: Site, website: Website) -> None:
    """Claude Code's document has these URIs."""
    url = website.publish(redirect_uris=["http://localhost/callback", "http://127.0.0.1/callback"])
    assert consent_page(site, url, redirect_uri="http://localhost:58135/callback").status == 200


def test_failures_and_uncacheable_documents_are_not_remembered(site: Site, website: Website) -> None:
    for url in (website.publish(status=503), website.publish(headers={"Cache-Control": "no-store"})):
        for _ in range(2):
            consent_page(site, url)
        assert website.requests_for(url) == 2


def test_a_client_refreshes_while_its_website_is_down(site: Site, website: Website) -> None:
    url = website.publish(headers={"Cache-Control": "no-store"})
    client = OAuthClient(site, client_id=url)
    tokens = client.log_in()
    website.responses[urlsplit(url).path] = (503, {}, b"")

    assert OAuthClient(site, client_id=website.publish()).refresh(tokens).json()["error"] == "invalid_grant"
    assert client.refresh(tokens).status == 200

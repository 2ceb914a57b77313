"""A browser and an OAuth client without an SDK, which send each request for the gateway to the next node."""

import base64
import hashlib
import html
import itertools
import re
import secrets
from collections.abc import Sequence
from urllib.parse import parse_qsl, urlencode, urlsplit

from harness import Gateway, Response, request
from sdks import CALLBACK, FORM


def query(url: str) -> dict[str, str]:
    return dict(parse_qsl(urlsplit(url).query))


def link_in(result: str) -> str:
    """The link to one of the gateway's pages in a tool's result."""
    link = re.search(r"http://[\w.:/]+/oauth/\w+\?[\w.=%-]*[\w=-]", result)
    assert link, result
    return link[0]


def encoded(parameters: dict) -> str:
    """Leaves out None, and repeats the name for a list."""
    return urlencode({name: value for name, value in parameters.items() if value is not None}, doseq=True)


class Site:
    """Nodes behind one address. Nothing listens there: requests go straight to the nodes."""

    def __init__(self, url: str, nodes: Sequence[Gateway]) -> None:
        self.url, self.nodes, self.turns = url, nodes, itertools.cycle(nodes)

    def at_a_node(self, url: str) -> str:
        return url.replace(self.url, next(self.turns).url, 1) if url.startswith(self.url) else url

    def send(self, method: str, url: str, body: object = None, headers: dict | None = None) -> Response:
        parts = urlsplit(self.at_a_node(url))
        assert parts.hostname == "127.0.0.1", url
        return request(parts.port, method, parts.path + (f"?{parts.query}" if parts.query else ""), body, headers)


class Browser:
    def __init__(self, site: Site, user: str = "staff-1") -> None:
        self.site, self.user = site, user
        self.cookies: dict[str, str] = {}

    def open(self, url: str, form: dict | None = None, **headers: str) -> Response:
        headers["Cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items() if value)
        page = self.site.send("POST" if form else "GET", url, form and encoded(form), FORM | headers)
        self.cookies.update(cookie.split(";")[0].split("=", 1) for cookie in page.headers.get_all("Set-Cookie", []))
        return page

    def decide(self, page: Response, decision: str = "allow", **headers: str) -> Response:
        """Presses a button of the gateway's consent page."""
        assert page.status == 200, page.body
        action, sealed = (html.unescape(re.search(rf'{name}="(.*?)"', page.body.decode())[1]) for name in ("action", '"request" value'))
        return self.open(action, {"request": sealed, "decision": decision}, **headers)

    def approve(self, url: str) -> str:
        """Returns the URL of the provider's login page."""
        return self.decide(self.open(url)).headers["Location"]

    def visit_provider(self, url: str) -> str:
        """Fills in the provider's forms. Returns the URL of the gateway's callback."""
        provider, form = "http://" + urlsplit(url).netloc, None
        while not url.startswith(self.site.url):
            page = self.open(url if url.startswith("http") else provider + url, form)
            assert page.status < 400, page.body
            prompt = re.search(r'name="prompt" value="(\w+)"', page.body.decode())
            url, form = (page.headers.get("Location", url), prompt and {"prompt": prompt[1], "login": self.user, "password": "any"})
        return url

    def log_in(self, url: str) -> str:
        """Returns the URL at which the client gets its code."""
        response = self.open(self.visit_provider(self.approve(url)))
        assert "code=" in response.headers.get("Location", ""), (response.headers.get("Location"), response.body)
        return response.headers["Location"]


class OAuthClient:
    def __init__(self, site: Site, route: str = "notes", **metadata: object) -> None:
        self.site, self.resource, self.verifier = (site, f"{site.url}/{route}", secrets.token_urlsafe(32))
        if "client_id" in metadata:
            # The client has a metadata document at that URL.
            self.registered = metadata
            return

        response = site.send("POST", f"{self.resource}/oauth/register", {"redirect_uris": [CALLBACK], **metadata})
        assert response.status == 201, response.body
        self.registered = response.json()

    def authorization_url(self, **changes: object) -> str:
        challenge = base64.urlsafe_b64encode(hashlib.sha256(self.verifier.encode()).digest()).decode().rstrip("=")
        parameters = {"response_type": "code", "client_id": self.registered["client_id"], "redirect_uri": CALLBACK, "state": "a &=b"}
        parameters |= {"code_challenge": challenge, "code_challenge_method": "S256", "resource": self.resource}
        return f"{self.resource}/oauth/authorize?{encoded(parameters | changes)}"

    def code(self, **changes: object) -> str:
        return query(Browser(self.site).log_in(self.authorization_url(**changes)))["code"]

    def post(self, **form: object) -> Response:
        form = {"client_id": self.registered["client_id"], "resource": self.resource} | form
        return self.site.send("POST", f"{self.resource}/oauth/token", encoded(form), FORM)

    def redeem(self, code: str, **changes: object) -> Response:
        form = {"grant_type": "authorization_code", "code": code, "code_verifier": self.verifier, "redirect_uri": CALLBACK}
        return self.post(**form | changes)

    def refresh(self, tokens: dict, **changes: object) -> Response:
        return self.post(grant_type="refresh_token", refresh_token=tokens["refresh_token"], **changes)

    def log_in(self, **changes: object) -> dict:
        response = self.redeem(self.code(**changes))
        assert response.status == 200, response.body
        return response.json()

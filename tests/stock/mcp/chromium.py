"""People who use the pages of the gateway and of Keycloak in Chromium."""

from dataclasses import dataclass

from harness import Lab, free_port, request
from sdks import PROGRAMS


@dataclass
class Page:
    url: str
    status: int
    text: str
    buttons: list[str]


def start_chromium(lab: Lab) -> int:
    """Returns the port for `Person`."""
    port = free_port()
    lab.start("node", PROGRAMS / "chromium.ts", port, port=port)
    return port


class Person:
    """Has a browser profile of their own, and logs in whenever Keycloak asks for that.

    Each command is a POST with JSON: `open` a URL, or `fill` a form's fields and `press` a button. It returns the next page.
    """

    def __init__(self, port: int, name: str, password: str) -> None:
        self.port, self.name, self.password = port, name, password

    def send(self, **command: object) -> dict:
        response = request(self.port, "POST", "/", {"profile": self.name, **command})
        assert response.status == 200, response.body.decode()
        return response.json()

    def navigate(self, **command: object) -> Page:
        page = Page(**self.send(**command))
        if "Sign In" in page.buttons:
            return Page(**self.send(fill={"username": self.name, "password": self.password}, press="Sign In"))
        return page

    def open(self, url: str) -> Page:
        return self.navigate(open=url)

    def press(self, button: str) -> Page:
        return self.navigate(press=button)

    def allow_client(self, url: str) -> str:
        """Consents to a client's login. Returns the URL of the client's callback, which the browser has opened."""
        self.open(url)
        return self.press("Allow").url

    def close(self) -> None:
        self.send(close=True)

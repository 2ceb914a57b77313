"""`resty.session`, with a client that keeps cookies like a browser."""

import secrets

import pytest
from harness import Gateway

# lua-resty-session 4.0.5 made this cookie with the secret `s3cret`, for the subject `anna` and the data { cart = 3 }.
COOKIE_OF_KONG = "AQAAcCF6aDVCmokqzglm2c1fGKnilQgbrdMZY31s0ep6X-UA8VNlAAAAAAAqAACWA4tbMZbmekUThDJto5Q-AAAA-WxTpcdlkFP0IjCe6WWUEggHESwvGaxsGroMmhWbqskr-PEv1R93sSmTAX__qY7A"
NO_TIMEOUTS = {"idling_timeout": 0, "rolling_timeout": 0, "absolute_timeout": 0}
SAVE = "local s = session.start(options) s:set('text', text) s:set_subject('anna') assert(s:save())"
READ = "local s, problem, exists = session.start(options) return exists and s:get('text') or problem"


class Browser:
    def __init__(self, gateway: Gateway, **options: object):
        self.gateway, self.options = gateway, options
        self.cookies: dict[str, str] = {}
        self.received: list[str] = []

    def run(self, code: str, **variables: object) -> list:
        body = {"code": "local session = require 'resty.session' " + code, "variables": {"options": self.options, **variables}}
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        response = self.gateway.request("POST", "/run", body, {"Cookie": cookies} if cookies else {})
        assert response.status == 200, response.body

        self.received = response.headers.get_all("Set-Cookie") or []
        for line in self.received:
            name, value = line.split(";")[0].split("=", 1)
            self.cookies[name] = value
            if "Max-Age=0" in line:
                del self.cookies[name]
        return response.json()["results"] or []


def test_a_session_of_kong_stays_valid_also_with_a_new_secret(gateway: Gateway) -> None:
    browser = Browser(gateway, secret="new", secret_fallbacks=["s3cret"], **NO_TIMEOUTS)
    browser.cookies["session"] = COOKIE_OF_KONG
    assert browser.run("local s = session.start(options) return s:get('cart'), s:get_subject()") == [3, "anna"]


def test_an_old_session_has_expired(gateway: Gateway) -> None:
    browser = Browser(gateway, secret="s3cret")
    browser.cookies["session"] = COOKIE_OF_KONG
    assert browser.run(READ) == ["session absolute timeout exceeded"]


def test_all_workers_read_a_session_without_a_secret(gateway: Gateway) -> None:
    browser = Browser(gateway)
    assert browser.run(READ) == ["missing session cookie"]
    browser.run(SAVE, text="hello")
    assert browser.received[0].endswith("; Path=/; SameSite=Lax; HttpOnly")
    assert [browser.run(READ) for _ in range(20)] == [["hello"]] * 20


def test_a_changed_cookie_is_no_session(gateway: Gateway) -> None:
    browser = Browser(gateway, secret="s3cret")
    browser.run(SAVE, text="hello")
    valid = browser.cookies["session"]
    changed = [valid[:at] + ("A" if valid[at] != "A" else "w") + valid[at + 1 :] for at in range(0, len(valid) - 1, 7)]
    for cookie in [*changed, valid[:50], valid[:-4], "%" * 200]:
        browser.cookies["session"] = cookie
        assert browser.run("return (select(3, session.open(options)))") == [False], cookie


def test_a_large_session_is_split_and_its_cookies_are_removed_again(gateway: Gateway) -> None:
    browser, text = Browser(gateway, secret="s3cret"), secrets.token_hex(4000)
    browser.cookies["other"] = "1"
    browser.run(SAVE, text=text)
    assert browser.cookies.keys() == {"other", "session", "session2"}
    assert browser.run(READ) == [text]
    assert browser.run("session.open(options):clear_request_cookie() return ngx.var.http_cookie") == ["other=1"]

    browser.run(SAVE, text="short")
    assert browser.cookies.keys() == {"other", "session"}


@pytest.mark.parametrize("storage", ["shm", "redis"])
def test_a_stored_session_cannot_be_used_after_its_end(gateway: Gateway, redis: int, storage: str) -> None:
    browser = Browser(gateway, secret="s3cret", storage=storage, redis={"port": redis, "prefix": "own", "database": 2})
    browser.run(SAVE, text="first")
    browser.run(SAVE, text="x" * 5000)
    copied = dict(browser.cookies)
    assert len(copied["session"]) == 110
    assert browser.run(READ) == ["x" * 5000]

    assert browser.run("return (session.destroy(options))") == [True]
    assert browser.cookies == {}
    browser.cookies = copied
    assert browser.run(READ) == ["unable to load session"]


def test_audiences_share_a_cookie_and_log_out_separately(gateway: Gateway) -> None:
    browser = Browser(gateway, secret="s3cret")
    for audience in ["shop", "mail"]:
        browser.options["audience"] = audience
        browser.run(SAVE, text=audience)
    assert browser.run("return (session.logout(options))") == [True]
    assert browser.run(READ) == ["missing session audience"]
    browser.options["audience"] = "shop"
    assert browser.run(READ) == ["shop"]


def test_a_remembered_session_outlasts_the_browser_until_it_is_destroyed(gateway: Gateway) -> None:
    browser = Browser(gateway, secret="s3cret", remember=True, remember_safety="Low")
    browser.run(SAVE, text="hello")
    del browser.cookies["session"]
    assert browser.run(READ) == ["hello"]
    assert browser.cookies.keys() == {"session", "remember"}
    browser.run("session.destroy(options)")
    assert browser.cookies == {}


def test_another_storage_fails_by_name(gateway: Gateway) -> None:
    (error,) = Browser(gateway, storage="memcached").run("return (select(2, pcall(session.new, options)))")
    assert "the storage 'memcached' is not available in Troop" in error

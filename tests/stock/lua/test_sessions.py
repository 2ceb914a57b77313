"""`resty.session`, with a client that keeps cookies like a browser."""

import secrets
from pathlib import Path

import pytest
from harness import Gateway, Lab
from probe import Web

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


@pytest.mark.parametrize("function", ["new", "init"])
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"bind": "ip,user-agent"}, "the option bind is not available in Troop"),
        ({"revocation": "shm"}, "the option revocation is not available in Troop"),
        ({"store_metadata": True}, "the option store_metadata is not available in Troop"),
        ({"cookie_secur": True}, "the option cookie_secur is not available in Troop"),
        ({"storage": "redis", "redis": {"backlog": 1}}, "the option redis.backlog is not available in Troop"),
        ({"storage": "shm", "shm": {"name": "a"}}, "the option shm.name is not available in Troop"),
        ({"cookie_prefix": "__Host"}, "invalid cookie_prefix"),
    ],
)
def test_no_option_is_ignored(gateway: Gateway, function: str, options: dict, message: str) -> None:
    (error,) = Browser(gateway, **options).run(f"return tostring(select(2, pcall(session.{function}, options)))")
    assert message in error


def test_a_missing_feature_can_be_turned_off(gateway: Gateway) -> None:
    assert Browser(gateway, store_metadata=False, hash_subject=False).run(READ) == ["missing session cookie"]


# The sandbox


def node_with_sandbox(lab: Lab, web: Web, code: str, **settings: str) -> Gateway:
    """A node with one worker, on which `/sandbox` responds with the result or the error of the code."""
    access = f"""local session = require 'resty.session'
        local _, result = pcall(function() {code} end)
        kong.response.exit(200, {{ result = result }})"""
    routes = [
        {"paths": ["/run"], "plugins": [{"name": "probe"}]},
        {"paths": ["/sandbox"], "plugins": [{"name": "pre-function", "config": {"access": [access]}}]},
    ]
    return lab.gateway(
        {"services": [{"url": web.url, "routes": routes}]},
        plugins="pre-function,probe",
        lua_package_path=Path(__file__).parent / "?.lua",
        nginx_http_lua_shared_dict="notes 1m; lua_shared_dict sessions 1m",
        untrusted_lua_sandbox_requires="resty.session",
        **settings,
    )


def test_the_sandbox_cannot_read_keys(lab: Lab, web: Web) -> None:
    code = """local s = session.new()
        assert(s:save())
        local fields = {}
        for name in next, s do table.insert(fields, name) end
        for _, name in ipairs({ 'secrets', 'options', 'cookie' }) do fields[#fields + 1] = s[name] and name end
        return table.concat(fields, ' ')"""
    assert node_with_sandbox(lab, web, code).request("GET", "/sandbox").json() == {"result": "info"}


def test_the_sandbox_cannot_change_defaults(lab: Lab, web: Web) -> None:
    node = node_with_sandbox(lab, web, "session.init({ audience = 'changed' }) return 'done'")
    assert "init is not allowed within sandbox" in node.request("GET", "/sandbox").json()["result"]
    assert Browser(node).run("return session.new():get_audience()") == ["default"]


@pytest.mark.parametrize("defaults", [{}, {"secret": "of custom plugins"}])
def test_the_sandbox_cannot_forge_the_sessions_of_custom_plugins(lab: Lab, web: Web, defaults: dict) -> None:
    node = node_with_sandbox(lab, web, "local s, _, exists = session.open() s:set('text', 'forged') assert(s:save()) return exists")
    browser = Browser(node)
    browser.run("session.init(defaults)", defaults=defaults)

    cookie = node.request("GET", "/sandbox").headers["Set-Cookie"].split(";")[0]
    assert node.request("GET", "/sandbox", headers={"Cookie": cookie}).json() == {"result": True}
    browser.cookies["session"] = cookie.removeprefix("session=")
    assert browser.run(READ) == ["invalid session message authentication code"]


@pytest.mark.parametrize(("allowed", "storage", "denied"), [("ngx.socket", "redis", "shm"), ("ngx.shared", "shm", "redis")])
def test_a_storage_needs_its_permission(lab: Lab, web: Web, redis: int, allowed: str, storage: str, denied: str) -> None:
    code = f"return session.new({{ storage = kong.request.get_query_arg('storage'), redis = {{ port = {redis} }} }}):save()"
    node = node_with_sandbox(lab, web, code, untrusted_lua_sandbox_environment=allowed)
    assert node.request("GET", f"/sandbox?storage={storage}").json() == {"result": True}
    assert f"the storage '{denied}' is not allowed within sandbox" in str(
        node.request("GET", f"/sandbox?storage={denied}").json()["result"]
    )

"""Custom plugins that wrap the handler and the schema of a bundled plugin."""

from pathlib import Path

import pytest
from harness import Gateway, Lab, request, wait_for
from probe import Probe, Web, add_route, write_plugin
from test_files import troop


def schema_of(plugin: str) -> str:
    return f"return require 'kong.plugins.{plugin}.schema'"


def renamed(plugin: str, priority: int) -> tuple[str, str]:
    handler = f"return kong.table.merge(require('kong.plugins.{plugin}.handler'), {{ PRIORITY = {priority} }})"
    return handler, schema_of(plugin)


def own_handler(plugin: str, functions: str, priority: int = 2000) -> str:
    return f"""local bundled = require "kong.plugins.{plugin}.handler"
        local Own = {{ PRIORITY = {priority}, VERSION = bundled.VERSION }}
        {functions}
        return Own"""


def with_field(plugin: str, field: str) -> str:
    """The schema of a bundled plugin with another field."""
    return f"""local schema = require("kong.tools.table").deep_copy(require "kong.plugins.{plugin}.schema")
        table.insert(schema.fields[#schema.fields].config.fields, {{ {field} }})
        return schema"""


NO_CONFIG = "return { fields = {} }"
PLUGINS = {
    "rate-limiting_2000": renamed("rate-limiting", 2000),
    "request-transformer_999": renamed("request-transformer", 999),
    # Like the plugins that priority-updater generates, this copy gets the metatable of the original.
    "key-auth_5": (
        """local original = require "kong.plugins.key-auth.handler"
        local copy = setmetatable(require("table.clone")(original), getmetatable(original))
        copy.PRIORITY = nil
        copy.PRIORITY = 5
        return copy""",
        schema_of("key-auth"),
    ),
    "proxy-cache_50": renamed("proxy-cache", 50),
    "limit-some": (
        own_handler(
            "rate-limiting",
            """function Own:init_worker() bundled:init_worker() end
            function Own:access(conf)
              if kong.request.get_path() ~= conf.free_path then
                bundled:access(conf)
                kong.response.set_header("X-Counted", "yes")
              end
            end""",
        ),
        with_field("rate-limiting", "free_path = { type = 'string' }"),
    ),
    "stamp": (
        own_handler(
            "response-transformer",
            """local function built() return { add = { headers = { "X-Stamp:1" }, json = { "stamp:1" } }, remove = { json = {} } } end
            function Own:header_filter()
              kong.response.set_header("Content-Type", "application/json")
              bundled:header_filter(built())
            end
            function Own:body_filter()
              ngx.arg[1] = ngx.arg[2] and "{}" or ""
              bundled:body_filter(built())
            end""",
        ),
        NO_CONFIG,
    ),
    "nested": (
        own_handler(
            "pre-function",
            """function Own:access()
              kong.ctx.plugin.mine = "kept"
              bundled:access({ access = { "ngx.sleep(0.001) kong.ctx.shared.inner = 'ran'" } })
              kong.response.exit(200, kong.ctx.shared.inner .. " " .. kong.ctx.plugin.mine)
            end""",
        ),
        NO_CONFIG,
    ),
    "log-to": (own_handler("file-log", "function Own:log(conf) bundled.log(self, conf) end", 9), schema_of("file-log")),
    "misuse": (
        own_handler(
            "rate-limiting",
            """function Own:access()
              local _, invalid = pcall(bundled.access, bundled, { minute = -1 })
              local _, early = pcall(bundled.header_filter, bundled, { minute = 1 })
              kong.response.exit(200, { invalid = invalid, early = early })
            end""",
        ),
        NO_CONFIG,
    ),
}


@pytest.fixture(scope="module")
def node(shared_lab: Lab, web: Web) -> Gateway:
    folder = shared_lab.new_folder()
    for name, (handler, schema) in PLUGINS.items():
        write_plugin(folder, name, handler, schema)

    # The wrapper of proxy-cache must work although the original isn't enabled.
    enabled = ",".join(["key-auth", "acl", "request-transformer", "rate-limiting", *PLUGINS])
    started = shared_lab.gateway(plugins=enabled, lua_package_path=folder / "?.lua")
    started.admin("POST", "/services", {"name": "web", "url": web.url})
    started.admin("POST", "/consumers", {"username": "anna"})
    started.admin("POST", "/consumers/anna/key-auth", {"key": "secret"})
    return started


def test_a_limit_with_a_higher_priority_counts_requests_without_a_key(node: Gateway) -> None:
    add_route(node, "early", {"key-auth": {}, "rate-limiting_2000": {"year": 2, "limit_by": "ip", "policy": "local"}})
    assert [node.request("GET", "/early").status for _ in range(3)] == [401, 401, 429]
    # The row also has the deprecated names of its fields, such as `redis_port`.
    assert "a stored field is ignored" not in node.log()


def test_a_plugin_and_its_copy_both_run(node: Gateway) -> None:
    plugins = {
        "request-transformer_999": {"add": {"headers": ["Via:first"]}},
        "request-transformer": {"rename": {"headers": ["Via:X-Trace"]}},
    }
    add_route(node, "twice", plugins)
    assert node.request("GET", "/twice/seen").body.endswith(b"||first|")


def test_a_copy_uses_the_credentials_of_the_original(node: Gateway) -> None:
    add_route(node, "late", {"key-auth_5": {}})
    assert [node.request("GET", f"/late?apikey={key}").status for key in ["secret", "wrong"]] == [200, 401]


def test_a_copy_works_without_the_original_being_enabled(node: Gateway) -> None:
    add_route(node, "cached", {"proxy-cache_50": {"strategy": "memory", "content_type": ["text/plain"]}})
    assert [node.request("GET", "/cached/seen").headers["X-Cache-Status"] for _ in range(2)] == ["Miss", "Hit"]


def test_code_calls_a_phase_and_the_later_ones_follow(node: Gateway) -> None:
    add_route(node, "some", {"limit-some": {"year": 1, "policy": "local", "free_path": "/some/free"}})
    free, counted, rejected = (node.request("GET", path) for path in ["/some/free", "/some", "/some"])
    assert (free.status, free.headers["RateLimit-Limit"]) == (200, None)
    assert (counted.status, counted.headers["RateLimit-Remaining"], counted.headers["X-Counted"]) == (200, "0", "yes")
    assert (rejected.status, rejected.headers["RateLimit-Limit"], rejected.headers["X-Counted"]) == (429, "1", None)


@pytest.mark.parametrize("config", [{}, {"minute": -1}, {"minute": 1, "policy": "redis"}, {"minute": 1, "redis": {"port": 70000}}])
def test_a_changed_schema_keeps_the_rules_of_the_original(node: Gateway, config: dict) -> None:
    own, original = (
        request(node.admin_port, "POST", "/plugins", {"name": name, "config": config}) for name in ["limit-some", "rate-limiting"]
    )
    assert own.status == 400
    assert own.json()["fields"] == original.json()["fields"]


def test_code_calls_filters_with_a_configuration_that_it_builds(node: Gateway) -> None:
    add_route(node, "stamped", {"stamp": {}})
    response = node.request("GET", "/stamped")
    assert (response.headers.get_all("X-Stamp"), response.json()) == (["1"], {"stamp": "1"})


def test_the_called_plugin_can_run_lua_code_itself(node: Gateway) -> None:
    add_route(node, "nested", {"nested": {}})
    assert node.request("GET", "/nested").body == b"ran kept"


def test_code_calls_a_log_plugin(node: Gateway, tmp_path: Path) -> None:
    file = tmp_path / "log"
    add_route(node, "logged", {"log-to": {"path": str(file), "custom_fields_by_lua": {"own": "return 'field'"}}})
    node.request("GET", "/logged")
    assert wait_for("the record", lambda: file.exists() and file.read_text()).count('"own":"field"') == 1


def test_a_wrong_call_fails_with_its_reason(node: Gateway) -> None:
    add_route(node, "misuse", {"misuse": {}})
    errors = node.request("GET", "/misuse").json()
    assert "the configuration for rate-limiting is invalid" in errors["invalid"]
    assert "rate-limiting:header_filter can't be called in access" in errors["early"]


def test_the_schemas_of_all_bundled_plugins_can_be_changed(lab: Lab, gateway: Gateway, tmp_path: Path) -> None:
    names = [name for name in gateway.admin("GET", "/plugins/enabled")["enabled_plugins"] if name != "probe"]
    for name in names:
        write_plugin(tmp_path, f"own-{name}", own_handler(name, "Own.log = print"), with_field(name, "added = { type = 'string' }"))
    node = lab.gateway(plugins=",".join(["bundled", *(f"own-{name}" for name in names)]), lua_package_path=tmp_path / "?.lua")

    for name in names:
        own, original = (node.admin("GET", f"/schemas/plugins/{plugin}")["fields"][-1]["config"] for plugin in [f"own-{name}", name])
        assert "added" in own["fields"].pop()
        # Descriptions of deprecated fields contain the name of their plugin.
        assert str(own).replace(f"own-{name}", name).replace(".0", "") == str(original).replace(".0", ""), name


KEY_AUTH = "kong.plugins.key-auth.handler"


@pytest.mark.parametrize(
    ("patch", "message"),
    [
        (f"require('{KEY_AUTH}').access = print", f"handler.lua:1: changing 'access' of {KEY_AUTH}"),
        (f"require('{KEY_AUTH}').log = print", f"changing 'log' of {KEY_AUTH}"),
        (f"require('{KEY_AUTH}').PRIORITY = 3000", f"changing 'PRIORITY' of {KEY_AUTH}"),
        (f"rawset(require('{KEY_AUTH}'), 'access', print)", f"changing 'access' of {KEY_AUTH}"),
        (f"package.loaded['{KEY_AUTH}'] = {{ access = print }}", f"replacing {KEY_AUTH}"),
    ],
)
def test_a_plugin_that_patches_a_bundled_handler_does_not_load(tmp_path: Path, patch: str, message: str) -> None:
    write_plugin(tmp_path, "patch", patch + " return { PRIORITY = 1, VERSION = '1.0.0', log = print }", NO_CONFIG)
    assert f"{message} is not available in Troop" in troop(tmp_path, "check", {}, plugins="bundled,patch")


def test_a_later_patch_fails_too(lua: Probe) -> None:
    (error,) = lua(f"return tostring(select(2, pcall(function() require('{KEY_AUTH}').rewrite = print end)))")
    assert f"changing 'rewrite' of {KEY_AUTH} is not available in Troop" in error


def test_a_handler_can_be_inherited_from(lua: Probe) -> None:
    code = f"""local base = require '{KEY_AUTH}'
        base.__index = base
        local own = setmetatable({{}}, base)
        own.PRIORITY = 5
        return own.access == base.access, own.PRIORITY, base.PRIORITY"""
    assert lua(code) == [True, 5, 1250]


def test_lint_does_not_call_a_route_open_if_code_may_protect_it(tmp_path: Path) -> None:
    write_plugin(tmp_path, "own", own_handler("key-auth", "function Own:access(conf) bundled:access(conf) end"), schema_of("key-auth"))
    routes = "[{name: guarded, paths: [/a], plugins: [{name: own}]}, {name: bare, paths: [/b]}]"
    files = {"kong.yml": f"_format_version: '3.0'\nservices: [{{name: shop, host: shop.test, routes: {routes}}}]"}
    output = troop(tmp_path, "config lint kong.yml", files, plugins="bundled,own")
    assert "'guarded' leaves it up to Lua code" in output
    assert "'bare' is open to everybody" in output

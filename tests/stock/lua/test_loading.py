"""Custom plugins that Kong loads: where their files are, and what their schemas contain."""

from pathlib import Path

import pytest
from harness import Gateway, Lab, request
from probe import Web, add_route, write_plugin
from test_files import troop

HANDLER = "return { PRIORITY = 1, VERSION = '1.0.0', access = function() kong.response.exit(200, 'hello') end }"
WITHOUT_CONFIG = "return { name = 'hello', fields = {} }"
LENIENT = """
local typedefs = require "kong.db.schema.typedefs"
return {
  name = "lenient",
  transformations = {},
  fields = {
    { tags = typedefs.tags },
    { protocols = typedefs.protocols_of_a_later_version or typedefs.protocols_http },
    { config = {
        type = "record",
        fields = {
          { id = { type = "string", unique = true } },
          { size = { type = "number", between = { 0, math.huge } } },
          { call = { type = "string", match = "^%w+%b()$" } },
          { word = { type = "string", match_none = { { pattern = "%f[%a]no%f[%A]", err = "not this word" } } } },
          { extra = { type = "json", json_schema = { inline = { type = "object", required = { "a" } } } } },
          { lists = { type = "record", default = { allow = {} }, fields = {
              { allow = { type = "array", elements = { type = "string" } } },
            } } },
          { server = { type = "record", fields = { { host = typedefs.host }, { port = typedefs.port } } } },
        },
        shorthand_fields = {
          { address = { type = "string", func = function(text) return { server = { host = text:match("^[^:]*") } } end } },
        },
      } },
  },
}"""


def naming_handler(name: str, priority: str) -> str:
    return f"return {{ PRIORITY = {priority}, VERSION = 'v2.1-beta', access = function() kong.response.add_header('X-Ran', '{name}') end }}"


@pytest.fixture(scope="module")
def node(shared_lab: Lab, web: Web) -> Gateway:
    folder = shared_lab.new_folder()
    write_plugin(folder, "hello", HANDLER, WITHOUT_CONFIG)
    write_plugin(folder, "lenient", HANDLER, LENIENT)
    for name, priority in {"tie-a": "1000", "tie-b": "1000", "huge": "1e12"}.items():
        write_plugin(folder, name, naming_handler(name, priority), WITHOUT_CONFIG)

    started = shared_lab.gateway(plugins="bundled,hello,lenient,tie-a,tie-b,huge", lua_package_path=folder / "?.lua")
    started.admin("POST", "/services", {"name": "web", "url": web.url})
    return started


@pytest.mark.parametrize(
    ("folder", "variables"), [(".", {}), ("mine", {"LUA_PATH": "mine/?.lua;;"}), ("home/.luarocks/share/lua/5.1", {"HOME": "home"})]
)
def test_default_folders_are_searched_after_lua_package_path(lab: Lab, tmp_path: Path, folder: str, variables: dict[str, str]) -> None:
    write_plugin(tmp_path / folder, "hello", HANDLER, WITHOUT_CONFIG)
    config = {"services": [{"host": "127.0.0.1", "routes": [{"paths": ["/"]}]}], "plugins": [{"name": "hello"}]}
    variables = {name: f"{tmp_path}/{value}" for name, value in variables.items()}
    launcher = ["env", "--chdir", tmp_path]
    gateway = lab.gateway(config, variables, launcher, plugins="bundled,hello", lua_package_path="/opt/other/?.lua;;")
    assert gateway.request("GET", "/").body == b"hello"


def test_a_schema_needs_no_config(node: Gateway) -> None:
    add_route(node, "hello", {"hello": {}})
    assert node.request("GET", "/hello").body == b"hello"
    assert request(node.admin_port, "POST", "/plugins", {"name": "hello", "config": {"a": 1}}).status == 400


def test_a_schema_can_have_what_kongs_metaschema_allows(node: Gateway) -> None:
    config = {"size": 1e300, "call": "f(g(1))", "word": "note", "extra": {"a": [1]}, "address": "a.test:1", "server": {"port": 80}}
    stored = node.admin("POST", "/plugins", {"name": "lenient", "enabled": False, "config": config})["config"]
    assert (stored["server"], stored["lists"], stored["extra"]) == ({"host": "a.test", "port": 80}, {"allow": []}, {"a": [1]})
    assert "address" not in stored
    node.wait_for_log("'tags' at the top of its schema.lua has no effect")


def test_the_rules_of_such_a_schema_apply(node: Gateway) -> None:
    config = {"size": -1, "call": "f(g(1)", "word": "a no", "extra": {}}
    errors = request(node.admin_port, "POST", "/plugins", {"name": "lenient", "config": config}).json()["fields"]["config"]
    assert errors.keys() == config.keys()
    assert (errors["call"], errors["word"]) == ("invalid value: f(g(1)", "not this word")


def test_plugins_with_the_same_priority_run_in_kongs_order(node: Gateway) -> None:
    add_route(node, "order", {"tie-a": {}, "tie-b": {}, "huge": {}})
    assert node.request("GET", "/order").headers.get_all("X-Ran") == ["huge", "tie-b", "tie-a"]
    assert node.admin("GET", "/")["plugins"]["available_on_server"]["huge"]["version"] == "2.1"


def test_a_field_with_an_unknown_typedef_is_not_dropped(tmp_path: Path) -> None:
    schema = "local typedefs = require 'kong.db.schema.typedefs'\nreturn { fields = { { consumer = typedefs.no_consumers } } }"
    write_plugin(tmp_path, "typo", HANDLER, schema)
    output = troop(tmp_path, "check", {}, plugins="typo")
    assert "schema.lua:2: typedefs.no_consumers is not available in Troop; did you mean 'no_consumer'?" in output


@pytest.mark.parametrize("name", ["geocode", "key-authx"])
def test_a_plugin_of_a_plugin_server_is_rejected_by_name(tmp_path: Path, name: str) -> None:
    servers = {"pluginserver_names": "python", "pluginserver_python_start_cmd": "/usr/local/bin/kong-python-pluginserver"}
    output = troop(tmp_path, "start", {}, plugins=f"bundled,{name}", **servers)
    assert f"'{name}' has no Lua files, and plugin servers (Go, Python, JavaScript) aren't supported" in output

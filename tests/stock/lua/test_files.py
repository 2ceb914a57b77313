"""Kong's files as people have them, and what `troop check` says about them."""

import json
import subprocess
from pathlib import Path

import pytest
from harness import TROOP, Gateway, free_port
from probe import add_route

YAML = "_format_version: '3.0'\nservices:\n- name: shop\n  host: shop.test\n"
SCHEMA = "return { fields = { { config = { type = 'record', fields = {} } } } }"


def troop(folder: Path, command: str, files: dict[str, str | bytes], **settings: str) -> str:
    """The output of a command in a folder with these files."""
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    settings |= {"prefix": "data", "proxy_listen": f"127.0.0.1:{free_port()}", "lua_ssl_trusted_certificate": ""}
    settings |= dict.fromkeys(["admin_listen", "admin_gui_listen", "status_listen"], "off")
    env = {f"KONG_{name.upper()}": value for name, value in settings.items()}
    done = subprocess.run([TROOP, *command.split()], cwd=folder, env=env, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("KONG.YML", YAML, "parse successful"),
        ("kong.yml", YAML.encode("utf-16"), "parse successful"),
        ("kong.yml", YAML + "  tags: [\n    a,\n  ]# as libyaml reads it", "parse successful"),
        ("kong.yml", (YAML + "# café").encode("latin-1"), "line 5 is not valid UTF-8"),
        ("kong.yml", f"```yaml\n{YAML}```\n", "Markdown fence"),
        ("kong.yml", YAML.replace("version: ", "version:\xa0"), "no-break space"),
        ("kong.yml", YAML.replace("host: ", "host:\xa0"), "no-break space"),
        ("kong.yml", YAML.replace("  host", "\xa0\xa0host"), "no-break space"),
        ("kong.json", '// shop\n{\n"_format_version": "3.0"\n}', "remove the comment"),
        ("kong.json", '{\n"_format_version": "3.0", // shop\n"services": []\n}', "remove the comment"),
        ("kong.yml", YAML + "  routes: [{paths: ['~/a/{id}']}]", "router_flavor = traditional"),
        ("kong.yml", YAML + "  routes: [{paths: ['~/(?!a)']}]", "router_flavor = traditional"),
    ],
)
def test_a_file_loads_or_the_error_names_the_cause(tmp_path: Path, name: str, content: str | bytes, message: str) -> None:
    assert message in troop(tmp_path, f"config parse {name}", {name: content})


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_plugin_servers_are_named_with_any_line_ends(tmp_path: Path, line_end: str) -> None:
    lines = ["# Go", "plugins = bundled,stamp", "pluginserver_names = stamp"]
    assert "plugin servers (Go, Python, JavaScript)" in troop(tmp_path, "check kong.conf", {"kong.conf": line_end.join(lines)})


def test_an_invalid_key_is_no_error_of_its_snis(tmp_path: Path) -> None:
    own = {"id": "c6ac927c-4f5a-4e88-8b5d-c7b01d0f43af"}
    certificate = {**own, "cert": "x", "key": "x", "snis": [{"name": "shop.test", "certificate": own}]}
    output = troop(tmp_path, "config parse kong.json", {"kong.json": json.dumps({"_format_version": "3.0", "certificates": [certificate]})})
    assert "invalid key" in output
    assert "parent entity" not in output


def test_check_names_what_a_request_would_fail_at(tmp_path: Path) -> None:
    handler = """local socket = require 'socket'
        return { PRIORITY = 1, VERSION = '1', access = function()
          require 'helper' pcall(require, 'optional') require('name.' .. socket.gettime())
          socket.bind() kong.db.consumers:insert({}) ngx.shared.tokens:get('a') ngx.thread.spawn(print)
          ngx.shared.kong:get('a') ngx.ctx.own() ngx.var.uri:lower() kong.tracing.start_span('a') ngx.socket.tcp()
        end }"""
    files = {
        "kong/plugins/own/handler.lua": handler,
        "kong/plugins/own/schema.lua": SCHEMA,
        "kong/plugins/own/daos.lua": "return {}",
        "helper.lua": "\nlocal ffi = require 'ffi'",
        "kong.yml": YAML + "plugins: [{name: pre-function, config: {access: ['ngx.socket.tcp() require \"cjson\"']}}]",
    }
    output = troop(tmp_path, "check", files, plugins="bundled,own", database="off", declarative_config="kong.yml")
    own = [f"'ffi' at {tmp_path}/helper.lua:2", "'bind' of socket", "consumers:insert", "ngx.shared.tokens", "ngx.thread.spawn", "daos.lua"]
    for message in [*own, "ngx.socket in untrusted_lua_sandbox_environment", "untrusted_lua_sandbox_requires"]:
        assert message in output
    assert output.count("'own' uses") == len(own), output


def test_a_dump_of_konnect_is_synchronized(tmp_path: Path, gateway: Gateway) -> None:
    dump = {"_konnect": {"control_plane_name": "a"}, "_info": {"select_tags": ["banks"]}, "consumer_groups": [{"name": "Partner Banks"}]}
    (tmp_path / "kong.json").write_text(json.dumps({"_format_version": "3.0", **dump}))
    done = gateway.run("config", "sync", tmp_path / "kong.json")
    assert done.returncode == 0, done.stderr
    assert "_konnect is ignored" in done.stderr
    assert gateway.admin("GET", "/consumer_groups/Partner%20Banks")["consumer_group"]["name"] == "Partner Banks"


def test_a_header_is_removed_despite_spaces_around_its_name(gateway: Gateway) -> None:
    add_route(gateway, "spaces", {"request-transformer-advanced": {"remove": {"headers": [" x-trace"]}}})
    assert gateway.request("GET", "/spaces/seen", headers={"X-Trace": "1"}).body.endswith(b"|||")


def test_the_traditional_router_has_pcres_patterns(gateway: Gateway) -> None:
    paths = [r"~/orders/{id}/(?<item>\d+)$", r"~/shop/(?!admin)(?<item>\w+)"]
    gateway.admin("POST", "/services/web/routes", {"name": "pcre", "paths": paths, "headers": {"x-app": ["~*^(?!old)"]}})
    gateway.admin("POST", "/routes/pcre/plugins", {"name": "request-transformer", "config": {"replace": {"uri": "/$(uri_captures.item)"}}})
    for path, body in [("/orders/{id}/7", b"GET /7"), ("/shop/hats", b"GET /hats")]:
        assert gateway.request("GET", path, headers={"X-App": "new"}).body == body
    for path, app in [("/orders/1/7", "new"), ("/shop/admin", "new"), ("/shop/hats", "OLD")]:
        assert gateway.request("GET", path, headers={"X-App": app}).status == 404


def test_a_path_that_takes_too_many_steps_reaches_no_other_route(gateway: Gateway) -> None:
    add_route(gateway, "slow", {})
    gateway.admin("POST", "/services/web/routes", {"paths": [r"~/slow/((?!b)a|a|aa)+\1c"]})
    assert gateway.request("GET", "/slow/aa").status == 200
    assert gateway.request("GET", "/slow/" + "a" * 60).status == 404

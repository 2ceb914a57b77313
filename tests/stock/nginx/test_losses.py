"""What Troop does with the nginx files and the changed Lua files of a Kong installation."""

import hashlib
import os
import subprocess
from pathlib import Path

import pytest
from harness import TROOP, Gateway, Lab, free_port, request
from servers import start_nginx

# Restrictions in places where a careless reader would miss them, and texts that only look like one.
RESTRICTIONS = [
    "deny all;",
    "'deny' \"all\" ;",
    "deny\n# ;\nall\n;",
    "# deny all;",
    "gzip on; # \\\ndeny all;",
    "set $a b#c; deny all;",
    "set $a 'b; deny all;';",
    'set $a "b\\"; deny all; #";',
    'set $a "b\\\\"; deny all; #";',
    "set $a b\\;deny;",
    "set $a b}; deny all;",
    "set $a it's; deny all; set $b it's;",
    "set $a '\n#'; deny all;",
    "types{a/b c;}deny all;",
    "location /{deny all;}",
    "if ($uri ~ '^/') { return 403; }",
]
MISTAKES = ["gzip on", "gzip on;;", "}", "types {", "set $a 'b;", "set $a 'b'c;", "set $a b; }"]
CONSTANTS = ["plain", "''", "'a b'", '"a;b#c"', "a\\;b", r"'a\'b\\c\d'", r'"a\tb\nc"', "a'b'", "ä€"]


def run(folder: Path, *arguments: object, **settings: object) -> subprocess.CompletedProcess[str]:
    """Runs a command that is expected to end by itself."""
    listeners = {"proxy_listen": f"127.0.0.1:{free_port()}", "admin_listen": "off", "admin_gui_listen": "off", "status_listen": "off"}
    variables = {f"KONG_{name.upper()}": str(value) for name, value in ({"prefix": folder / "prefix"} | listeners | settings).items()}
    command = [TROOP, *map(str, arguments)]
    return subprocess.run(command, env=os.environ | variables, cwd=folder, capture_output=True, text=True, timeout=60, check=False)


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def lost(result: subprocess.CompletedProcess[str]) -> list[str]:
    """The names of the losses that a command has refused."""
    return [line.split()[-3] for line in result.stderr.splitlines() if line.endswith(" to accept_losses")]


def with_code(lab: Lab, code: str, **settings: object) -> Gateway:
    route = {"paths": ["/"], "plugins": [{"name": "pre-function", "config": {"access": [code]}}]}
    return lab.gateway({"routes": [route]}, **settings)


def test_a_file_is_a_loss_exactly_if_nginx_rejects_requests_with_it(lab: Lab, tmp_path: Path) -> None:
    files = [write(tmp_path / f"{number}.conf", text) for number, text in enumerate(RESTRICTIONS)]
    port = free_port()
    start_nginx(lab, port, "".join(f"server {{ listen 127.0.0.1:{port}; server_name {file.name}; include {file}; }}" for file in files))
    rejecting = {str(file) for file in files if request(port, "GET", "/none", headers={"Host": file.name}).status == 403}

    names = lost(run(tmp_path, "check", nginx_proxy_include=tmp_path / "*.conf"))
    assert 0 < len(rejecting) < len(files)
    assert {name.split(":")[1] for name in names} == rejecting


@pytest.mark.parametrize("text", MISTAKES)
def test_a_file_that_nginx_cannot_parse_is_a_loss(tmp_path: Path, text: str) -> None:
    file = write(tmp_path / "broken.conf", text)
    write(tmp_path / "nginx.conf", f"events {{}} http {{ server {{ listen 127.0.0.1:{free_port()}; include {file}; }} }}")
    nginx = subprocess.run(["nginx", "-t", "-e", "stderr", "-p", tmp_path, "-c", "nginx.conf"], capture_output=True, text=True, check=False)
    assert f"in {file}:1" in nginx.stderr

    checked = run(tmp_path, "check", nginx_proxy_include=file)
    assert lost(checked) == [f"nginx:{file}"]
    assert f"{file}:1: " in checked.stderr


def test_lua_code_sees_the_constants_that_nginx_sees(lab: Lab, tmp_path: Path) -> None:
    names = [f"v{number}" for number in range(len(CONSTANTS))]
    file = write(tmp_path / "set.conf", "".join(f"set ${name} {value};\n" for name, value in zip(names, CONSTANTS, strict=True)))
    port = free_port()
    start_nginx(lab, port, f"server {{ listen 127.0.0.1:{port}; include {file}; return 200 '{'|'.join('$' + name for name in names)}'; }}")

    values = ", ".join(f"ngx.var.{name}" for name in names)
    gateway = with_code(lab, f"kong.response.exit(200, table.concat({{ {values} }}, '|'))", nginx_proxy_include=file)
    assert gateway.request("GET", "/").body == request(port, "GET", "/").body


def test_a_change_of_a_variable_lasts_for_one_request(lab: Lab, tmp_path: Path) -> None:
    handler = """return { PRIORITY = 1, VERSION = "1.0.0", access = function()
      local seen = ngx.var.tier
      ngx.var.tier = nil
      kong.response.exit(200, seen .. " " .. tostring(ngx.var.tier))
    end }"""
    write(tmp_path / "kong/plugins/tiers/handler.lua", handler)
    write(tmp_path / "kong/plugins/tiers/schema.lua", "return { fields = {} }")
    plugins = [{"name": "tiers"}, {"name": "pre-function", "config": {"access": ["ngx.var.tier = ngx.var.Tier .. '+'"]}}]
    config = {"routes": [{"paths": ["/"], "plugins": plugins}]}
    gateway = lab.gateway(config, plugins="bundled,tiers", lua_package_path=tmp_path / "?.lua", nginx_proxy_set="$tier gold")

    assert [gateway.request("GET", "/").body for _ in range(2)] == [b"gold+ nil"] * 2


def test_check_lists_all_losses_at_once_and_a_node_only_starts_when_all_are_accepted(lab: Lab, tmp_path: Path) -> None:
    admin = write(tmp_path / "admin.conf", "gzip on;\nauth_basic 'Admin';\nauth_basic_user_file users;")
    template = write(tmp_path / "nginx.template", "daemon ${{NGINX_DAEMON}};\nhttp {\n  include 'nginx-kong.conf';\n  deny all;\n}")
    handler = write(tmp_path / "kong/plugins/key-auth/handler.lua", "return {}")
    module = write(tmp_path / "kong/templates/nginx_kong.lua", "return [[\nauth_request /check;\n]]")
    settings = {"nginx_admin_include": admin, "nginx_proxy_modsecurity": "on", "fips": "on", "lua_package_path": tmp_path / "?.lua"}
    expected = [f"nginx:{admin}:auth_basic", f"nginx:{template}:deny", f"lua:{handler}", f"nginx:{module}:auth_request"]
    expected += ["setting:nginx_proxy_modsecurity", "setting:fips"]

    checked = run(tmp_path, "check", "--nginx-conf", template.name, **settings, log_level="loud")
    assert checked.returncode == 1
    assert sorted(lost(checked)) == sorted(expected)
    for part in f"{admin}:2: ", f"{template}:4: ", f"{module}:2: ", "log_level", "no effect: auth_basic_user_file, gzip":
        assert part in checked.stderr

    for command in "start", "prepare":
        refused = run(tmp_path, command, "--nginx-conf", template, **settings, accept_losses=",".join(expected[1:]))
        assert (refused.returncode, lost(refused)) == (1, expected[:1])
    assert not (tmp_path / "prefix").exists()

    gateway = lab.gateway(**settings, nginx_template=template, accept_losses=",".join(expected))
    gateway.wait_for_log("auth_basic_user_file, gzip")
    assert [name for name in expected if name not in gateway.log()] == []


def test_a_running_node_refuses_a_new_restriction_and_takes_a_new_constant(lab: Lab, tmp_path: Path) -> None:
    file = write(tmp_path / "proxy.conf", "set $tier free;")
    gateway = with_code(lab, "kong.response.exit(200, ngx.var.tier)", nginx_proxy_include=file)

    write(file, "set $tier gold; deny all;")
    for command in "reload", "restart":
        assert lost(gateway.run(command)) == [f"nginx:{file}:deny"]
    assert gateway.request("GET", "/").body == b"free"

    write(file, "set $tier gold;")
    template = write(tmp_path / "nginx.template", "http { deny all; }")
    assert lost(gateway.run("reload", "--nginx-conf", template)) == [f"nginx:{template}:deny"]
    assert gateway.run("reload").returncode == 0
    assert gateway.request("GET", "/").body == b"gold"


@pytest.mark.parametrize("folder", [".", "from-variable", "home/.luarocks/share/lua/5.1"])
def test_changed_files_are_found_wherever_kong_searches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str) -> None:
    monkeypatch.setenv("LUA_PATH", "from-variable/?.lua;;")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    kong = tmp_path / folder / "kong"
    changed = ["constants.lua", "runloop/handler.lua", "templates/kong_defaults.lua", "plugins/jwt/lib/parser.lua"]
    others = ["our_helpers.lua", "plugins/ours/handler.lua", "plugins/cors/handler.lua", "plugins/jwt/README", "plugins/jwt/..data/a.lua"]
    for name in changed + others:
        write(kong / name, "return {}")

    assert lost(run(tmp_path, "check", plugins="jwt")) == [f"lua:{kong / name}" for name in changed]


def test_of_an_installed_kong_only_changed_files_are_losses(tmp_path: Path) -> None:
    kong = tmp_path / "share/lua/5.1/kong"
    files = [write(kong / name, f"-- {name}") for name in ("init.lua", "meta.lua", "plugins/acl/handler.lua", "plugins/jwt/handler.lua")]
    paths = kong.parent / "?.lua"
    assert lost(run(tmp_path, "check", lua_package_path=paths)) == [f"lua:{kong}"]

    checksums = "".join(f'["{file.name}"] = "{hashlib.md5(file.read_bytes(), usedforsecurity=False).hexdigest()}",\n' for file in files)
    write(tmp_path / "lib/luarocks/rocks-5.1/kong/3.9.1-0/rock_manifest", f"rock_manifest = {{ {checksums} }}")
    assert run(tmp_path, "check", lua_package_path=paths).returncode == 0

    write(files[-1], "-- stricter")
    assert lost(run(tmp_path, "check", lua_package_path=paths)) == [f"lua:{files[-1]}"]

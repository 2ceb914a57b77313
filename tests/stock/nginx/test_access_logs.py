"""With the same `log_format`, Troop writes what nginx writes."""

import json
import socket
from pathlib import Path

import pytest
from harness import Lab, free_port, request, wait_for
from servers import script, service, start_nginx

VARIABLES = """remote_addr remote_user request request_method request_uri uri args is_args server_protocol scheme host status body_bytes_sent
    content_type http_user_agent http_x_two http_missing arg_page sent_http_x_colour upstream_http_x_colour upstream_addr upstream_status
    upstream_cache_status"""
EQUAL = VARIABLES.split()
TIMES = ["request_time", "upstream_connect_time", "upstream_header_time", "upstream_response_time", "msec"]
FORMATS = [
    "json escape=json '{" + ",' '".join(f'"{name}":"${name}"' for name in EQUAL + TIMES) + "}'",
    "tabs '" + r"\t".join(f"${{{name}}}" for name in EQUAL) + "'",
]


def first_line(path: Path) -> str:
    wait_for("a line", lambda: path.exists() and path.read_text().endswith("\n"))
    return path.read_text().splitlines()[0]


def lines_of_both(lab: Lab, urls: dict[str, str], name: str) -> list[str]:
    logs = [lab.new_folder() / "access.log" for _ in range(2)]
    formats = "; log_format ".join(FORMATS)
    server = f"listen 127.0.0.1:{(port := free_port())}; access_log {logs[0]} {name}; location /plain/ {{ proxy_pass {urls['plain']}/; }}"
    start_nginx(lab, port, f"log_format {formats}; server {{ {server} }}")
    config = {"services": [service("plain", urls["plain"], plugins=[{"name": "basic-auth"}])]}
    config["consumers"] = [{"username": "anna", "basicauth_credentials": [{"username": "anna", "password": "pass"}]}]
    gateway = lab.gateway(config, nginx_http_log_format=formats, proxy_access_log=f"{logs[1]} {name}")

    path = script(lambda peer: peer.reply(201, "X-Colour: red", body=b"hello")) + "?page=%222"
    headers = {"Host": "Shop.test:81", "User-Agent": 'a "b" \\ é'.encode(), "X-Two": "2", "Authorization": "Basic YW5uYTpwYXNz"}
    assert [request(each, "GET", path, headers=headers).status for each in (port, gateway.port)] == [201, 201]
    return [first_line(log) for log in logs]


def test_json(lab: Lab, urls: dict[str, str]) -> None:
    of_nginx, of_troop = map(json.loads, lines_of_both(lab, urls, "json"))
    for name in TIMES:
        assert len(of_nginx.pop(name).split(".")[1]) == len(of_troop.pop(name).split(".")[1]) == 3
    assert of_troop == of_nginx


def test_default_escaping(lab: Lab, urls: dict[str, str]) -> None:
    of_nginx, of_troop = lines_of_both(lab, urls, "tabs")
    assert of_troop.split("\t") == of_nginx.split("\t")


def test_combined(lab: Lab, urls: dict[str, str]) -> None:
    of_nginx, of_troop = [(line.split("[")[0], line.split("]")[1]) for line in lines_of_both(lab, urls, "combined")]
    assert of_troop == of_nginx


def test_check_names_what_is_unknown(lab: Lab) -> None:
    log = lab.new_folder() / "access.log"
    gateway = lab.gateway(nginx_http_log_format="a '$status $gzip_ratio'", proxy_access_log=f"{log} a if=$b", admin_access_log="x.log c")
    check = gateway.run("check")
    assert check.returncode == 0
    for part in "no variable $gzip_ratio", "'if=$b' has no effect", "admin_access_log: 'c' is not a format":
        assert part in check.stderr
    gateway.request("GET", "/")
    assert first_line(log) == "404 -"


@pytest.mark.parametrize("accept_first", [True, False])
def test_an_invalid_request_gets_its_format_of_errors_and_a_line(lab: Lab, accept_first: bool) -> None:
    log = lab.new_folder() / "access.log"
    gateway = lab.gateway(nginx_http_log_format=FORMATS[0], proxy_access_log=f"{log} json")
    accept, twice = "Accept: application/json\r\nUser-Agent: test\r\n", "Authorization: a\r\nAuthorization: b\r\n"
    with socket.create_connection(("127.0.0.1", gateway.port)) as client:
        client.sendall(f"GET /?apikey=secret HTTP/1.1\r\nHost: a\r\n{accept + twice if accept_first else twice + accept}\r\n".encode())
        head, body = client.makefile("rb").read().split(b"\r\n\r\n")
    assert (head.split()[1], json.loads(body)["message"]) == (b"400", "Bad request")

    line = json.loads(first_line(log))
    assert (line["status"], line["request"], line["http_user_agent"]) == ("400", "GET /?apikey=REDACTED HTTP/1.1", "test")


def test_the_admin_api_uses_the_format_too(lab: Lab) -> None:
    log = lab.new_folder() / "admin.log"
    gateway = lab.gateway(nginx_http_log_format="a '$request $status $http_x_id $http_kong_admin_token'", admin_access_log=f"{log} a")
    request(gateway.admin_port, "GET", "/key-auths/secret?a=1", headers={"X-Id": "7", "Kong-Admin-Token": "secret"})
    assert first_line(log) == "GET /key-auths/****** HTTP/1.1 404 7 REDACTED"

"""Ingresses for ingress-nginx, with real requests, and with a real oauth2-proxy behind forward-auth."""

import base64
import contextlib
import hashlib
import http.client
import secrets
import socket
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest
from harness import Gateway, free_port, wait_for
from mock_server import MockServer, Received, Reply
from team import SERVICE_PORT, Team, certificate_and_key, get, wait_for_status

POD = "10.1.0.1"
HOST = "shop.test"


def echo(received: Received) -> Reply:
    headers = {name.lower(): value for name, value in received.headers.items()}
    return Reply({"path": received.path, **headers}, headers={"X-Powered-By": "PHP"})


def add_ingress(team: Team, name: str, path: str, annotations: dict[str, str], port: int | None = None, **spec: object) -> None:
    """Adds an Ingress with its own Service. Without a port, its pod responds with what it has received."""
    team.service(name)
    team.endpoints(POD, service=name, port=port or MockServer(team.lab, echo, POD).port)

    backend = {"service": {"name": name, "port": {"number": SERVICE_PORT}}}
    rule = {"host": HOST, "http": {"paths": [{"path": path, "pathType": "ImplementationSpecific", "backend": backend}]}}
    prefixed = {f"nginx.ingress.kubernetes.io/{key}": value for key, value in annotations.items()}
    team.apply("Ingress", name, prefixed, spec={"ingressClassName": "kong", "rules": [rule], **spec})


def start_gateway(team: Team) -> Gateway:
    return team.gateway(ingress_nginx_annotations="on")


def start_oauth2_proxy(team: Team, *, uses_tls: bool = False) -> int:
    """Starts a server at which anna can log in with a form, and returns its port. Its provider is never called."""
    folder, port = team.lab.new_folder(), free_port()
    digest = hashlib.sha1(b"secret", usedforsecurity=False).digest()
    (folder / "users").write_text(f"anna:{{SHA}}{base64.b64encode(digest).decode()}\n")

    options: dict[str, str | Path] = {
        "provider": "keycloak",
        **dict.fromkeys(["login-url", "redeem-url", "validate-url"], "http://127.0.0.1:1"),
        **dict.fromkeys(["client-id", "client-secret", "cookie-secret"], secrets.token_hex(16)),
        "htpasswd-file": folder / "users",
        "cookie-secure": "false",
        "set-xauthrequest": "true",
        "whitelist-domain": HOST,
        "http-address": f":{port}",
    }
    if uses_tls:
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=login -keyout key -out cert"
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
        options |= {"https-address": f":{port}", "tls-cert-file": folder / "cert", "tls-key-file": folder / "key"}

    team.lab.start("oauth2-proxy", *(f"--{name}={value}" for name, value in options.items()), port=port)
    return port


def test_annotations_change_requests_and_responses(team: Team) -> None:
    snippet = 'more_set_headers "X-Frame-Options: DENY";\nproxy_hide_header X-Powered-By;\nproxy_set_header X-Asked $request_uri;'
    annotations = {
        "rewrite-target": "/$2",
        "upstream-vhost": "users.internal",
        "x-forwarded-prefix": "/users",
        "limit-rps": "1000",
        "limit-rpm": "10000",
        "configuration-snippet": snippet,
        "proxy-body-size": "1k",
        "affinity": "cookie",
        "enable-cors": "true",
        "cors-allow-origin": "https://*.shop.test",
        "whitelist-source-range": "127.0.0.0/8, 192.0.2.1",
        "limit-connections": "10",
        "ssl-redirect": "false",
    }
    add_ingress(team, "users", "/users(/|$)(.*)", annotations)
    add_ingress(team, "old", "/old", {"permanent-redirect": "https://new.test$request_uri", "ssl-redirect": "false"})
    add_ingress(team, "site", "/", {}, tls=[{"hosts": [HOST]}])
    gateway = start_gateway(team)
    wait_for_status(gateway, 200, "/users", Host=HOST)

    response = get(gateway, "/USERS/a%20b?c=1", Host=HOST, Origin="https://app.shop.test")
    assert [response.json()[name] for name in ["path", "host", "x-asked"]] == ["/a%20b?c=1", "users.internal", "/USERS/a%20b?c=1"]
    assert response.json()["x-forwarded-prefix"] == "/users"
    assert [response.headers[name] for name in ["X-Frame-Options", "X-Powered-By"]] == ["DENY", None]
    assert response.headers["Set-Cookie"].startswith("INGRESSCOOKIE=")
    assert response.headers["Access-Control-Allow-Origin"] == "https://app.shop.test"
    assert "Access-Control-Allow-Origin" not in get(gateway, "/users", Host=HOST, Origin="https://app-shop.test").headers
    assert [gateway.request("POST", "/users", b"x" * size, {"Host": HOST}).status for size in [1024, 1025]] == [200, 413]

    moved = get(gateway, "/old/a?b=1", Host=HOST)
    assert (moved.status, moved.headers["Location"]) == (301, "https://new.test/old/a?b=1")

    redirect = get(gateway, "/page?a=1", Host=HOST)
    assert (redirect.status, redirect.headers["Location"]) == (308, "https://shop.test/page?a=1")


def test_a_password_and_a_limit_guard_an_ingress(team: Team) -> None:
    hashed = subprocess.run(["openssl", "passwd", "-apr1", "secret"], check=True, capture_output=True, text=True).stdout
    team.apply("Secret", "users", stringData={"auth": f"anna:{hashed}"})
    add_ingress(team, "web", "/", {"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff only", "limit-rps": "1"})
    gateway = start_gateway(team)

    login = {"Host": HOST, "Authorization": f"Basic {base64.b64encode(b'anna:secret').decode()}"}
    wait_for_status(gateway, 200, "/", **login)
    assert get(gateway, Host=HOST).headers["WWW-Authenticate"] == 'Basic realm="Staff only"'
    wait_for("the limit is reached", lambda: b"rate limit" in get(gateway, "/", **login).body)


def test_a_user_logs_in_with_oauth2_proxy(team: Team) -> None:
    port = start_oauth2_proxy(team)
    annotations = {
        "auth-url": f"http://{POD}:{port}/oauth2/auth",
        "auth-signin": "http://$host/oauth2/sign_in",
        "auth-response-headers": "X-Auth-Request-User",
    }
    add_ingress(team, "web", "/", annotations)
    add_ingress(team, "login", "/oauth2", {}, port)
    gateway = start_gateway(team)
    wait_for_status(gateway, 200, "/oauth2/sign_in", Host=HOST)

    page = urlsplit(get(gateway, "/orders?a=1&b=2", Host=HOST).headers["Location"])
    form = urlencode({"username": "anna", "password": "secret", "rd": parse_qs(page.query)["rd"][0]})
    login = gateway.request("POST", page.path, form, {"Host": HOST, "Content-Type": "application/x-www-form-urlencoded"})
    assert login.headers["Location"] == "http://shop.test/orders?a=1&b=2"

    headers = {"Host": HOST, "Cookie": login.headers["Set-Cookie"].split(";")[0], "X-Auth-Request-User": "ben"}
    assert gateway.request("POST", "/orders", b"an order", headers).json()["x-auth-request-user"] == "anna"
    assert get(gateway, Host=HOST, Cookie="_oauth2_proxy=wrong").status == 302


def test_a_login_server_is_verified_and_a_pod_is_not(team: Team) -> None:
    port = start_oauth2_proxy(team, uses_tls=True)
    url = f"https://{POD}:{port}/oauth2/auth"
    add_ingress(team, "login", "/oauth2", {"backend-protocol": "HTTPS"}, port)
    add_ingress(team, "other", "/", {"auth-url": url})
    team.apply("KongPlugin", "login", plugin="forward-auth", config={"url": url})
    team.application(plugins="login")
    gateway = start_gateway(team)

    wait_for_status(gateway, 200, "/oauth2/sign_in", Host=HOST)
    assert [get(gateway, Host=HOST).status, get(gateway).status] == [500, 500]

    team.apply("KongPlugin", "login", plugin="forward-auth", config={"url": url, "ssl_verify": False})
    wait_for_status(gateway, 401)


def test_the_default_certificate_serves_hosts_without_a_secret_and_is_renewed(team: Team) -> None:
    def issue() -> bytes:
        certificate, key = certificate_and_key()
        team.apply("Secret", "all", type="kubernetes.io/tls", stringData={"tls.crt": certificate, "tls.key": key})
        return ssl.PEM_cert_to_DER_cert(certificate)

    def presented() -> bytes | None:
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname=HOST) as connection:
            return connection.getpeercert(binary_form=True)

    port = free_port()
    add_ingress(team, "web", "/", {}, tls=[{"hosts": [HOST]}])
    team.gateway(ingress_nginx_annotations="on", ingress_default_certificate=f"{team.namespace}/all", more_listen=f", 127.0.0.1:{port} ssl")
    assert HOST in team.wait_for_event("web")["message"]
    assert team.wait_for_event("all")["reason"] == "NotFound"

    first = issue()
    wait_for("the default certificate", lambda: presented() == first)
    renewed = issue()
    wait_for("the renewed certificate", lambda: presented() == renewed)


class UploadCounter(BaseHTTPRequestHandler):
    """Responds with the size of an upload, and says whether it had a Content-Length."""

    def do_PUT(self) -> None:
        length = self.headers["Content-Length"]
        size = len(self.rfile.read(int(length or 0)))
        while not length and (chunk := int(self.rfile.readline(), 16)):
            size += len(self.rfile.read(chunk))
            self.rfile.readline()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{size} {'buffered' if length else 'streamed'}".encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.mark.parametrize("setting", ["request_temp_file_size", "temp_file_space"])
def test_a_chunked_upload_that_the_ingress_allows_outgrows_its_temporary_file(team: Team, setting: str) -> None:
    def upload(path: str, megabytes: int) -> str:
        client = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=60)
        with contextlib.suppress(ConnectionError):
            client.request("PUT", path, iter([b"x" * 1_000_000] * megabytes), {"Host": HOST})
        response = client.getresponse()
        return response.read().decode() if response.status == 200 else str(response.status)

    server = team.lab.enter_context(ThreadingHTTPServer((POD, 0), UploadCounter))
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    team.lab.callback(server.shutdown)
    for name, size in {"any": "0", "large": "20m", "small": "3m"}.items():
        add_ingress(team, name, f"/{name}", {"proxy-body-size": size}, server.server_port)
    gateway = team.gateway(ingress_nginx_annotations="on", **{setting: "8m"})
    for path in ["/any", "/large", "/small"]:
        wait_for(f"{path} is served", lambda path=path: upload(path, 2) == "2000000 buffered", 30)

    assert [upload(path, 10) for path in ["/any", "/large"]] == ["10000000 streamed"] * 2
    assert upload("/small", 4) == "413"

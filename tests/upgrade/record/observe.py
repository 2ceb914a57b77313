"""Runs set-ups with any version of the program and the chart, and returns what users would see."""

import gzip
import http.client
import json
import re
import ssl
import subprocess
import tempfile
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

import yaml
from differences import STARTED
from gateway import TIMEOUT, Gateway, Json, StartError, Strings, loopback_address
from upstream import PORT, TLS_PORT, Upstream, upstreams

# Each run has its own address, so the ports can be the same in all recordings.
PORTS = {"proxy": 9460, "tls": 9461, "admin": 9462, "status": 9463}
# What `kong.yml` has unless a set-up replaces it.
USUAL_FILE: dict[str, Json] = {
    "_format_version": "3.0",
    "services": [{"name": "app", "url": "http://<upstream>", "routes": [{"name": "all", "paths": ["/"]}]}],
}
# Only the presence of these headers is compared.
VARYING_HEADERS = re.compile(r"date|age|retry-after|ratelimit-reset|x-cache-key|x-kong-.*-latency|mcp-session-id|content-length")
# How a response is framed depends on when its body arrives.
FRAMING_HEADERS = {"content-length", "transfer-encoding"}
VARYING_TEXTS = {
    r"\b[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}\b": "<random uuid>",
    r"\b[0-9a-f]{32}\b": "<request id>",
    # An MCP listener sends its own IDs and Troop's version. The quotes in a body are escaped.
    r'(?<="id\\":\\")[0-9a-f]+|(?<=troop\.)[0-9a-f]+(?=\.)': "<message id>",
    r'(?<="version\\":\\")\d+\.\d+\.\d+': "<version>",
    r"-prep-[0-9a-f]{7}\b": "-prep-<hash>",
}
# Longer texts in a chart are scripts, which have tests of their own.
MAX_CHART_TEXT = 1000


class RefusedError(Exception):
    """The program or the chart doesn't accept a set-up."""


def observe(program: Path, chart: Path, setups: dict[str, Any]) -> tuple[dict[str, Json], Strings]:
    """Returns the result of each set-up, and the messages for those that were refused."""
    results: dict[str, Json] = {}
    refusals: Strings = {}
    with tempfile.TemporaryDirectory() as work:
        sandbox = Sandbox(program.resolve(), Path(work))
        with upstreams(sandbox.address, sandbox.folder):
            for name, setup in setups.items():
                try:
                    seen = render(chart, setup) if "values" in setup else sandbox.run(name, setup)
                    results[name] = {"status": STARTED, **seen}
                except RefusedError as error:
                    results[name], refusals[name] = {"status": "refused"}, str(error)

    varying = {re.escape(sandbox.address): "<address>", **VARYING_TEXTS}
    text = json.dumps(results)
    for pattern, placeholder in varying.items():
        text = re.sub(pattern, placeholder, text)
    return json.loads(text), refusals


def render(chart: Path, setup: dict[str, Any]) -> dict[str, Json]:
    command = ["helm", "template", "kong", str(chart), "--namespace", "kong", "--kube-version", "1.33.0", "--values", "-"]
    command += [f"--api-versions={name}" for name in setup.get("api_versions", [])]
    helm = subprocess.run(command, input=json.dumps(setup["values"]), capture_output=True, text=True, check=False)
    if helm.returncode != 0:
        raise RefusedError(helm.stderr)

    version = yaml.safe_load((chart / "Chart.yaml").read_text())["appVersion"]
    objects = filter(None, yaml.safe_load_all(helm.stdout.replace(version, "<version>")))
    return {f"{found['kind']}/{found['metadata']['name']}": comparable(found) for found in objects}


def comparable(value: Any) -> Json:
    """Turns lists of named items, such as variables, into maps, so that a difference can name its item."""
    if isinstance(value, dict):
        return {name: comparable(inner) for name, inner in value.items()}
    if isinstance(value, list):
        named = {item["name"]: comparable(item) for item in value if isinstance(item, dict) and "name" in item}
        return named if value and len(named) == len(value) else [comparable(item) for item in value]
    return "<script>" if isinstance(value, str) and len(value) > MAX_CHART_TEXT else value


def header_map(headers: Iterable[tuple[str, str]]) -> Json:
    values: dict[str, list[str]] = {}
    for name, value in headers:
        values.setdefault(name, []).append("<varies>" if VARYING_HEADERS.fullmatch(name.lower()) else value)
    return {name: "\n".join(lines) for name, lines in values.items()}


class Sandbox:
    """An address on loopback, and a folder with certificates, in which set-ups run one after the other."""

    def __init__(self, program: Path, folder: Path) -> None:
        self.program, self.folder, self.address = program, folder, loopback_address()
        self.placeholders = {
            "<upstream>": f"{self.address}:{PORT}",
            "<tls upstream>": f"{self.address}:{TLS_PORT}",
            "<certificates>": str(folder),
        }
        self.certificate_names: dict[bytes, str] = {}
        for name in ("ca", "default", "site", "upstream", "client"):
            self.issue_certificate(name)

    def issue_certificate(self, name: str) -> None:
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
        command += f" -keyout {name}.key -out {name}.crt"
        if name != "ca":
            command += f" -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{name}.test"
            command += f",IP:{self.address}" if name == "upstream" else ""
        subprocess.run(command.split(), cwd=self.folder, check=True, capture_output=True)

        for file in (f"{name}.crt", f"{name}.key"):
            self.placeholders[f"<{file}>"] = (self.folder / file).read_text()
        self.certificate_names[ssl.PEM_cert_to_DER_cert(self.placeholders[f"<{name}.crt>"])] = name

    def filled_in(self, value: Any) -> Any:
        text = json.dumps(value)
        for placeholder, replacement in self.placeholders.items():
            text = text.replace(placeholder, json.dumps(replacement)[1:-1])
        return json.loads(text)

    def run(self, name: str, setup: dict[str, Any]) -> dict[str, Json]:
        folder = self.folder / name
        folder.mkdir(parents=True)
        self.placeholders["<folder>"] = str(folder)
        setup = self.filled_in(setup)

        files = {"kong.conf": "", "kong.yml": yaml.safe_dump(self.filled_in(USUAL_FILE) | setup.get("kong.yml", {}))}
        for file, text in (files | setup.get("files", {})).items():
            (folder / file).write_text(text)

        settings = {f"{listener}_listen": f"{self.address}:{PORTS[listener]}" for listener in ("proxy", "admin", "status")}
        settings["proxy_listen"] += f", {self.address}:{PORTS['tls']} ssl"
        # A node would otherwise generate a default certificate, which takes long.
        settings |= {"ssl_cert": f"{self.folder}/default.crt", "ssl_cert_key": f"{self.folder}/default.key"}
        if not setup.get("embedded"):
            settings |= {"database": "off", "declarative_config": str(folder / "kong.yml")}
        node = Gateway(self.program, folder / "prefix", settings)
        node.environment |= setup.get("environment", {})

        try:
            if "before" in setup:
                node.command(*setup["before"])
            with node.running("-c", str(folder / "kong.conf"), *setup.get("arguments", [])):
                return {step: self.send(self.filled_in(request)) for step, request in setup["requests"].items()}
        except StartError as error:
            # Any other exit code is a crash.
            if error.exit_code != 1:
                raise
            raise RefusedError(error.log) from error

    def send(self, request: dict[str, Any]) -> Json:
        """Returns the response to a request, and what upstreams have received because of it."""
        listener, body = request.get("to", "proxy"), request.get("body")
        headers = {"Host": "site.test"} if listener != "admin" else {}
        if "json" in request:
            headers["Content-Type"], body = "application/json", json.dumps(request["json"])
        if "body_size" in request:
            body = "x" * request["body_size"]

        seen: dict[str, Json] = {}
        Upstream.received.clear()
        with closing(http.client.HTTPConnection(self.address, PORTS[listener], timeout=TIMEOUT)) as connection:
            if listener == "tls":
                seen["certificate"] = self.start_tls(connection, request)
            method = request.get("method", "GET" if body is None else "POST")
            connection.request(method, request.get("path", "/"), body, headers | request.get("headers", {}))
            response = connection.getresponse()
            content = response.read()

        # The fields of the Admin API may grow, and other tests compare them.
        if listener == "admin":
            return {"status": response.status}
        if session := response.headers["Mcp-Session-Id"]:
            self.placeholders["<session>"] = session

        # Sorting makes the order of concurrent requests irrelevant.
        received = sorted(Upstream.received, key=lambda sent: (sent.line, sent.body))
        for number, sent in enumerate(received, 1):
            seen[f"upstream{number}"] = {"line": sent.line, "headers": header_map(sent.headers), "body": sent.body, "client": sent.client}

        unframed = [(name, value) for name, value in response.getheaders() if name.lower() not in FRAMING_HEADERS]
        text = gzip.decompress(content) if response.headers["Content-Encoding"] == "gzip" else content
        return seen | {"status": response.status, "headers": header_map(unframed), "body": text.decode()}

    def start_tls(self, connection: http.client.HTTPConnection, request: dict[str, Any]) -> str:
        """Returns the name of the certificate that the gateway presents."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if name := request.get("certificate"):
            context.load_cert_chain(self.folder / f"{name}.crt", self.folder / f"{name}.key")

        connection.connect()
        connection.sock = context.wrap_socket(connection.sock, server_hostname=request.get("server_name", "site.test"))
        return self.certificate_names[connection.sock.getpeercert(binary_form=True)]

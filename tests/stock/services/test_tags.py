"""The tags that start with `troop:`: splits and their limits, mistakes, and health checks."""

import collections
import ssl
import subprocess

import pytest
from harness import Gateway, Lab, wait_for
from mock_server import MockServer, Reply

Entity = dict[str, object]

SAN = "troop:tls_san=orders.test"
MISSPELT = "troop:tls-san=orders.test"
YEAR = 365 * 24 * 3600
LIMIT = {"name": "rate-limiting", "config": {"year": 10, "policy": "local"}}


def version(lab: Lab, name: str, weight: object = None, **route: object) -> Entity:
    """A service that responds with its name, and its route."""
    server = MockServer(lab, lambda _: Reply(name.encode()))
    tags = [] if weight is None else [f"troop:weight={weight}"]
    return {"name": name, "url": server.url, "routes": [{"name": name, "paths": ["/"], "tags": tags, **route}]}


def outcomes(gateway: Gateway, count: int) -> collections.Counter[object]:
    responses = (gateway.request("GET", "/", headers={"Host": "a.test"}) for _ in range(count))
    return collections.Counter(response.body.decode() if response.status == 200 else response.status for response in responses)


def lint(gateway: Gateway) -> str:
    done = gateway.run("config", "lint", str(gateway.folder / "kong.yml"))
    assert not done.stderr.startswith("Error:"), done.stderr
    return done.stdout + done.stderr


def tls_server(lab: Lab, name: str) -> tuple[MockServer, str]:
    """A server with a self-signed certificate for this name, and that certificate."""
    folder = lab.new_folder()
    command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout key -out cert"
    subprocess.run([*command.split(), "-addext", f"subjectAltName=DNS:{name}"], cwd=folder, check=True, capture_output=True)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "cert", folder / "key")
    server = MockServer(lab, lambda _: Reply(name.encode()))
    server.get_request = lambda: (context.wrap_socket((accepted := server.socket.accept())[0], server_side=True), accepted[1])
    return server, (folder / "cert").read_text()


def with_pool(lab: Lab, server: MockServer) -> tuple[Gateway, str]:
    """A gateway with two routes to a TLS server that one failure makes unhealthy, and the path of its target."""
    gateway = lab.gateway()
    gateway.admin("POST", "/upstreams", {"name": "pool", "healthchecks": {"passive": {"unhealthy": {"tcp_failures": 1}}}})
    target = gateway.admin("POST", "/upstreams/pool/targets", {"target": f"127.0.0.1:{server.port}"})
    gateway.admin("POST", "/services", {"name": "orders", "url": "https://pool", "tls_verify": False})
    for name in "one", "other":
        gateway.admin("POST", "/services/orders/routes", {"name": name, "paths": [f"/{name}"]})
    return gateway, f"/upstreams/pool/targets/{target['id']}"


@pytest.mark.parametrize(("field", "values"), [("methods", ["GET", "POST"]), ("hosts", ["a.test", "b.test"])])
def test_the_order_of_a_list_does_not_break_a_split(lab: Lab, field: str, values: list[str]) -> None:
    drained = version(lab, "drained", 0, created_at=1, **{field: values})
    gateway = lab.gateway({"services": [drained, version(lab, "live", 100, **{field: values[::-1]})]})

    assert outcomes(gateway, 20) == {"live": 20}
    findings = lint(gateway)
    assert "weight-alone" not in findings and "unreachable-route" not in findings


def test_the_order_of_a_list_does_not_break_a_canary(lab: Lab) -> None:
    canary = {"name": "canary", "config": {"percentage": 0}}
    new = version(lab, "new", created_at=1, methods=["GET", "POST"], plugins=[canary])
    gateway = lab.gateway({"services": [new, version(lab, "stable", methods=["POST", "GET"])]})
    assert outcomes(gateway, 20) == {"stable": 20}


def test_lint_reports_a_weight_without_a_partner(lab: Lab) -> None:
    gateway = lab.gateway({"services": [version(lab, "a", 0, methods=["GET"]), version(lab, "b", 100)]})
    assert lint(gateway).count("[weight-alone]") == 2


def test_lint_reports_a_split_behind_another_route(lab: Lab) -> None:
    gateway = lab.gateway({"services": [version(lab, "old", created_at=1), version(lab, "a", 1), version(lab, "b", 1)]})
    assert outcomes(gateway, 5) == {"old": 5}
    assert lint(gateway).count("[unreachable-route]") == 2


@pytest.mark.parametrize("weight", ["99.5", "90%"])
def test_a_malformed_weight_does_not_invert_a_split(lab: Lab, weight: str) -> None:
    gateway = lab.gateway({"services": [version(lab, "stable", weight), version(lab, "new", 1)]})
    assert outcomes(gateway, 40)["stable"] > 20


@pytest.mark.parametrize("limit", [LIMIT, {"name": "rate-limiting-advanced", "config": {"limit": [10], "window_size": [YEAR]}}])
def test_a_second_backend_does_not_double_a_limit(lab: Lab, limit: Entity) -> None:
    gateway = lab.gateway({"services": [version(lab, name, 1, plugins=[limit]) for name in "ab"]})
    assert outcomes(gateway, 60)[429] == 50


def test_different_limits_in_a_split_count_separately(lab: Lab) -> None:
    higher = {"name": "rate-limiting", "config": {"year": 15, "policy": "local"}}
    gateway = lab.gateway({"services": [version(lab, "a", 1, plugins=[LIMIT]), version(lab, "b", 1, plugins=[higher])]})
    assert outcomes(gateway, 120) == {"a": 10, "b": 15, 429: 95}


def test_counts_stay_with_a_route_when_another_joins_and_leaves(lab: Lab) -> None:
    gateway = lab.gateway()
    for name, path in ("a", "/"), ("b", "/b"):
        gateway.admin("POST", "/services", {"name": name, "url": version(lab, name)["url"]})
        gateway.admin("POST", f"/services/{name}/routes", {"name": name, "paths": [path]})
        gateway.admin("POST", f"/routes/{name}/plugins", LIMIT)
    assert outcomes(gateway, 6) == {"a": 6}

    gateway.admin("PATCH", "/routes/a", {"tags": ["troop:weight=0"]})
    gateway.admin("PATCH", "/routes/b", {"tags": ["troop:weight=1"], "paths": ["/"]})
    assert outcomes(gateway, 6) == {"b": 4, 429: 2}

    gateway.admin("PATCH", "/routes/b", {"paths": ["/b"]})
    assert [gateway.request("GET", path).status for path in ("/", "/b")] == [429, 200]


def test_a_file_with_invalid_tags_loads_and_each_is_named(lab: Lab) -> None:
    service = {**version(lab, "a", "90%"), "tags": ["troop:htp2"]}
    gateway = lab.gateway({"services": [service], "consumers": [{"username": "anna", "tags": ["troop:upgrades"]}]})
    assert outcomes(gateway, 1) == {"a": 1}

    checked = gateway.run("check")
    assert checked.returncode == 0, checked.stderr
    wait_for("the warnings", lambda: gateway.log().count("invalid tag") == 3)
    for report in lint(gateway), checked.stdout + checked.stderr, gateway.log():
        for tag in "troop:weight=90%", "troop:htp2", "troop:upgrades":
            assert report.count(f"has the tag '{tag}'") == 1, report


def test_dry_runs_and_forms_suggest_the_correct_tag(lab: Lab) -> None:
    gateway = lab.gateway()
    service = {"name": "orders", "url": "https://127.0.0.1", "tags": [MISSPELT]}

    [mistake] = gateway.admin("POST", "/services?dry_run=1", service)["invalid_tags"]
    assert MISSPELT in mistake and SAN in mistake

    [warning] = gateway.admin("POST", "/schemas/services/validate?details=1", service)["warnings"]
    assert warning["fix"]["value"] == SAN
    assert not gateway.admin("POST", "/schemas/services/validate?details=1", {**service, "tags": [SAN]})["warnings"]

    file = lab.new_folder() / "new.yml"
    file.write_text(f"{{_format_version: '3.0', services: [{service}]}}")
    assert mistake in gateway.run("config", "diff", str(file)).stderr


def test_a_mistake_in_a_tag_for_tls_closes_only_what_it_was_meant_for(lab: Lab) -> None:
    impostor, _ = tls_server(lab, "impostor.test")
    gateway, target = with_pool(lab, impostor)

    for entity, tag, expected in [
        ("/services/orders", MISSPELT, [503, 503]),
        ("/services/orders", "troop:tls_san:orders.test", [503, 503]),
        ("/services/orders", "troop-tls_san=orders.test", [503, 503]),
        ("/services/orders", "troop::tls_san=orders.test", [503, 503]),
        ("/services/orders", "troop:sans=orders.test", [503, 503]),
        ("/services/orders", "troop-tls-migration", [200, 200]),
        ("/upstreams/pool", SAN, [503, 503]),
        (target, SAN, [503, 503]),
        ("/routes/one", SAN, [503, 200]),
        ("/services/orders", "troop:team=shop", [200, 200]),
    ]:
        before = len(impostor.received)
        gateway.admin("PATCH", entity, {"tags": [tag]})
        assert [gateway.request("GET", path).status for path in ("/one", "/other")] == expected, (entity, tag)
        assert len(impostor.received) - before == expected.count(200)

        gateway.admin("PATCH", entity, {"tags": []})
        assert gateway.request("GET", "/one").status == 200, (entity, tag)


def test_a_mistake_closes_nothing_if_a_valid_tag_takes_its_place(lab: Lab) -> None:
    server, certificate = tls_server(lab, "orders.test")
    gateway, _ = with_pool(lab, server)
    trusted = gateway.admin("POST", "/ca_certificates", {"cert": certificate})["id"]

    for tags in [SAN, MISSPELT], ["troop:tls_name=orders.test"]:
        gateway.admin("PATCH", "/services/orders", {"tags": tags, "ca_certificates": [trusted], "tls_verify": None})
        gateway.admin("PATCH", "/routes/one", {"tags": tags})
        assert gateway.request("GET", "/one").status == 200, tags


@pytest.mark.parametrize(
    "services",
    [[[SAN]], [["troop:tls_name=orders.test"]], [[SAN, "troop:http2"]], [[SAN], [], [MISSPELT]], [[SAN], ["troop:tls_san=b.test"]]],
)
def test_health_checks_obey_the_tags_for_tls(lab: Lab, services: list[list[str]]) -> None:
    gateway = lab.gateway()
    (real, certificate), (impostor, other) = tls_server(lab, "orders.test"), tls_server(lab, "impostor.test")
    trusted = [gateway.admin("POST", "/ca_certificates", {"cert": each})["id"] for each in (certificate, other)]
    for tags in services:
        gateway.admin("POST", "/services", {"url": "https://pool", "tags": tags, "ca_certificates": trusted})

    active = {"type": "https", "healthy": {"interval": 0.2, "successes": 1}, "unhealthy": {"interval": 0.2, "tcp_failures": 1}}
    gateway.admin("POST", "/upstreams", {"name": "pool", "healthchecks": {"active": active}})
    for server in real, impostor:
        gateway.admin("POST", "/upstreams/pool/targets", {"target": f"127.0.0.1:{server.port}"})

    def unhealthy() -> list[str]:
        return [each["target"] for each in gateway.admin("GET", "/upstreams/pool/health")["data"] if each["health"] == "UNHEALTHY"]

    wait_for("only the real server passes", lambda: real.received and unhealthy() == [f"127.0.0.1:{impostor.port}"])
    assert not impostor.received

"""The alert rules and the dashboard, in a Prometheus that scrapes several clusters with the operator's labels."""

import itertools
import json
import re
from collections.abc import Callable
from urllib.parse import urlencode

import pytest
from harness import REPOSITORY, Gateway, Lab, free_port, request, wait_for
from mock_server import MockServer, Reply

ALERTS = REPOSITORY / "config/alerts.yml"
DASHBOARD = json.loads((REPOSITORY / "config/grafana/troop.json").read_text())
STAGING = {"namespace": "staging", "gateway": "public"}
PRODUCTION = {"namespace": "production", "gateway": "public"}
INTERNAL = {"namespace": "production", "gateway": "internal"}


class Prometheus:
    def __init__(self, lab: Lab, clusters: list[tuple[dict, list[int]]], honor_labels: bool):
        """Each cluster has its labels, and the ports with the metrics of its nodes."""
        folder, self.port = lab.new_folder(), free_port()
        # The rules fire at once, instead of after some minutes.
        (folder / "alerts.yml").write_text(re.sub(r"^ +for: .*\n", "", ALERTS.read_text(), flags=re.MULTILINE))
        targets = [
            {
                "targets": [f"127.0.0.1:{port}"],
                "labels": {**labels, "service": "troop-nodes", "endpoint": "status", "container": "proxy", "pod": f"troop-{index}"},
            }
            for labels, ports in clusters
            for index, port in enumerate(ports)
        ]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "troop", "honor_labels": honor_labels, "static_configs": targets}],
        }
        (folder / "prometheus.yml").write_text(json.dumps(config))
        lab.start("prometheus", f"--config.file={folder}/prometheus.yml", f"--web.listen-address=127.0.0.1:{self.port}", port=self.port)

    def get(self, path: str, **parameters):
        wait_for("Prometheus is ready", lambda: request(self.port, "GET", "/-/ready").status == 200)
        response = request(self.port, "GET", f"/api/v1/{path}?{urlencode(parameters)}")
        assert response.status == 200, response.body
        return response.json()["data"]

    def alerts(self, name: str) -> list[dict]:
        return [alert for alert in self.get("alerts")["alerts"] if alert["labels"]["alertname"] == name]

    def query(self, expression: str, cluster: dict) -> list[dict]:
        """Evaluates an expression of the dashboard. Grafana leaves a variable empty if no series has its label."""
        for name, value in {"cluster": "", "instance": ".*", "__rate_interval": "1m", **cluster}.items():
            expression = expression.replace(f"${name}", value)
        assert not re.search(r"\$[a-z_]", expression)
        return self.get("query", query=expression)["result"]

    def panel(self, title: str, cluster: dict) -> list[dict]:
        [panel] = [panel for panel in DASHBOARD["panels"] if panel["title"] == title]
        return [series for target in panel["targets"] for series in self.query(target["expr"], cluster)]


def values(series: list[dict]) -> list[float]:
    return [float(each["value"][1]) for each in series]


def add_service(node: Gateway, name: str, routes: dict[str, int]) -> None:
    """Adds a service whose routes respond with these statuses."""
    node.admin("POST", "/services", {"name": name, "host": "127.0.0.1"})
    for route, status in routes.items():
        node.admin("POST", f"/services/{name}/routes", {"name": route, "paths": [f"/{route}"]})
        node.admin("POST", f"/routes/{route}/plugins", {"name": "request-termination", "config": {"status_code": status}})


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """Three clusters with different numbers of entities. One target of production is down, and staging is draining."""
    with Lab(tmp_path_factory.mktemp("p")) as lab:
        production, staging, internal = lab.cluster(3), lab.cluster(2), lab.cluster(1)
        node = production[0]
        node.admin("POST", "/plugins", {"name": "prometheus", "config": {"upstream_health_metrics": True}})
        add_service(node, "shop", {"shop": 200})
        add_service(node, "reports", {"reports": 200, "broken": 500})
        checks = {"type": "tcp", "healthy": {"interval": 1, "successes": 1}, "unhealthy": {"interval": 1, "tcp_failures": 1}}
        node.admin("POST", "/upstreams", {"name": "pool", "healthchecks": {"active": checks}})
        for port in node.status_port, free_port():
            node.admin("POST", "/upstreams/pool/targets", {"target": f"127.0.0.1:{port}"})
        internal[0].admin("POST", "/consumers", {"username": "anna"})
        for each in staging:
            assert each.run("drain").returncode == 0

        all_nodes = [(PRODUCTION, production), (STAGING, staging), (INTERNAL, internal)]
        targets = [(labels, [each.status_port for each in nodes]) for labels, nodes in all_nodes]
        yield node, {honor_labels: Prometheus(lab, targets, honor_labels) for honor_labels in (True, False)}


@pytest.fixture
def prometheus(clusters) -> Prometheus:
    return clusters[1][True]


def test_a_failure_without_a_rule_of_its_own_names_its_cluster(prometheus: Prometheus) -> None:
    for alert in wait_for("the alert", lambda: prometheus.alerts("TroopFailing")):
        assert alert["labels"].items() >= {**STAGING, "rule": "draining", "severity": "critical"}.items()


def test_only_the_nodes_of_one_cluster_are_compared(prometheus: Prometheus) -> None:
    def entities() -> list[list[float]]:
        return [values(prometheus.panel("Entities", cluster)) for cluster in (PRODUCTION, STAGING, INTERNAL)]

    wait_for("the nodes of each cluster agree", lambda: all(len(set(counts)) == 1 for counts in entities()))
    assert len({counts[0] for counts in entities()}) > 1
    wait_for("all nodes are scraped", lambda: values(prometheus.panel("Nodes ready", PRODUCTION)) == [3, 3])

    # This alert shows that the rules are being evaluated.
    wait_for("the alert of staging", lambda: prometheus.alerts("TroopFailing"))
    wait_for("no cluster differs", lambda: prometheus.query('absent_over_time(ALERTS{alertname="TroopClusterDiffers"}[3s])', {}))


def test_a_target_is_counted_once_however_many_nodes_check_it(prometheus: Prometheus) -> None:
    unhealthy = 'sum(kong_upstream_target_health{state="unhealthy"})'
    wait_for("all nodes have checked it", lambda: values(prometheus.query(unhealthy, {})) == [3])
    assert values(prometheus.panel("Unhealthy targets", PRODUCTION)) == [1]


@pytest.mark.parametrize("honor_labels", [True, False])
def test_a_failing_service_is_named_although_targets_have_a_label_service(clusters, honor_labels: bool) -> None:
    node, prometheus = clusters[0], clusters[1][honor_labels]

    def send_and_look() -> list[dict]:
        # A fifth of the requests to "reports" fail, which is 2% of all.
        for path in ["/shop"] * 45 + ["/reports"] * 4 + ["/broken"]:
            node.request("GET", path)
        return prometheus.alerts("TroopServerErrors")

    [alert] = wait_for("the alert", send_and_look)
    assert alert["annotations"]["summary"].endswith("of requests to reports fail")
    assert alert["labels"].items() >= PRODUCTION.items()
    assert [series["metric"]["service"] for series in prometheus.panel("Server errors", PRODUCTION)] == ["reports"]


def test_all_rules_and_panels_can_be_evaluated(prometheus: Prometheus) -> None:
    def health() -> set[str]:
        return {rule["health"] for group in prometheus.get("rules")["groups"] for rule in group["rules"]}

    wait_for("all rules have been evaluated", lambda: "unknown" not in health())
    assert health() == {"ok"}
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", []):
            assert target["expr"].count('job="troop"') == target["expr"].count('gateway="$gateway"') > 0, panel["title"]
            prometheus.query(target["expr"], PRODUCTION)


def assert_critical_alerts(lab: Lab, series: Callable[[int], list[str]], labels: list[str], expected: list[tuple[str, ...]]) -> None:
    """Waits until invented series, which depend on the number of the scrape, raise exactly these critical alerts."""
    scrapes = itertools.count(1)
    server = MockServer(lab, lambda _: Reply("".join(f"{line}\n" for line in series(next(scrapes))).encode()))
    prometheus = Prometheus(lab, [({}, [server.port])], honor_labels=True)

    def raised() -> list[tuple[str, ...]]:
        alerts = [alert["labels"] for alert in prometheus.get("alerts")["alerts"]]
        return sorted(tuple(alert.get(label) for label in labels) for alert in alerts if alert["severity"] == "critical")

    wait_for("the alerts", lambda: set(raised()) >= set(expected))
    assert raised() == sorted(expected)


def test_each_failure_raises_one_alert_also_that_of_a_future_rule(lab: Lab) -> None:
    failures = [
        ("rejections", "routes", "shop", "TroopFailing"),
        ("invented", "plugins", "new", "TroopFailing"),
        ("rejections", "services", "slow", "TroopServiceOverloaded"),
        ("failures", "routes", "reports", "TroopRouteFails"),
        ("certificate", "certificates", "old", "TroopCertificateUnusable"),
        ("store", "nodes", "full", "TroopStoreUnusable"),
    ]
    alerts = [(rule, kind, name, "failing") for rule, kind, name, _ in failures]
    alerts += [("store", "nodes", "busy", "warning"), ("rejections", "routes", "login", "warning")]
    series = [
        f'troop_alerts{{instance="{instance}",rule="{rule}",kind="{kind}",name="{name}",severity="{severity}"}} 1'
        for rule, kind, name, severity in alerts
        for instance in "ab"
    ]
    assert_critical_alerts(lab, lambda _: series, ["alertname", "name"], [(alert, name) for _, _, name, alert in failures])


def test_a_healthy_cluster_does_not_hide_the_problems_of_another(lab: Lab) -> None:
    def series(scrape: int) -> list[str]:
        return [
            'troop_cluster_records_alive{cluster="east",instance="a"} 10',
            'troop_cluster_records_alive{cluster="east",instance="b"} 10',
            'troop_cluster_records_alive{cluster="west",instance="a"} 20',
            'troop_cluster_records_alive{cluster="west",instance="b"} 21',
            'troop_ingress_leader{cluster="east"} 1',
            'troop_ingress_leader{cluster="west"} 0',
            f'kong_http_requests_total{{cluster="east",service="s",code="200"}} {1000 * scrape}',
            f'kong_http_requests_total{{cluster="west",service="s",code="502"}} {10 * scrape}',
        ]

    names = ["TroopClusterDiffers", "TroopIngressHasNoLeader", "TroopServerErrors"]
    assert_critical_alerts(lab, series, ["alertname", "cluster"], [(name, "west") for name in names])

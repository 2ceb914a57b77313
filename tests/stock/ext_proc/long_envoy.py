"""Runs the processor of envoy_cases.py behind a real Envoy. `ENVOY` names its program."""

import json
import os

import pytest
from envoy_cases import CASES, HEADERS, Case, Outcome
from harness import Lab, free_port, request
from servers import Processor, Service

TYPES = "type.googleapis.com/envoy.extensions"
HTTP_OPTIONS = "upstreams.http.v3.HttpProtocolOptions"


def address(port: int) -> dict[str, object]:
    return {"socket_address": {"address": "127.0.0.1", "port_value": port}}


def cluster(name: str, port: int, protocol: str) -> dict[str, object]:
    options = {"@type": f"{TYPES}.{HTTP_OPTIONS}", "explicit_http_config": {f"{protocol}_protocol_options": {}}}
    return {
        "name": name,
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address(port)}}]}]},
        "typed_extension_protocol_options": {f"envoy.extensions.{HTTP_OPTIONS}": options},
    }


def start_envoy(lab: Lab, processor: Processor, service: Service, timeout: int) -> int:
    ext_proc = {
        "@type": f"{TYPES}.filters.http.ext_proc.v3.ExternalProcessor",
        "grpc_service": {"envoy_grpc": {"cluster_name": "processor"}},
        "processing_mode": {"request_body_mode": "BUFFERED", "response_body_mode": "STREAMED"},
        "message_timeout": f"{timeout / 1000}s",
    }
    router = {"@type": f"{TYPES}.filters.http.router.v3.Router"}
    routes = [{"match": {"prefix": "/"}, "route": {"cluster": "service"}}]
    manager = {
        "@type": f"{TYPES}.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "all",
        "http_filters": [{"name": "ext_proc", "typed_config": ext_proc}, {"name": "router", "typed_config": router}],
        "route_config": {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes}]},
    }

    port = free_port()
    listener = {"address": address(port), "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}]}
    clusters = [cluster("processor", processor.port, "http2"), cluster("service", service.port, "http")]
    config = json.dumps({"static_resources": {"listeners": [listener], "clusters": clusters}})
    lab.start(os.environ["ENVOY"], "--config-yaml", config, "--concurrency", 1, "--disable-hot-restart", port=port)
    return port


@pytest.mark.parametrize("case", CASES, ids=str)
def test_envoy_does_what_the_cases_say(lab: Lab, case: Case) -> None:
    processor, service = Processor(lab), Service(lab)
    processor.script = case.script
    port = start_envoy(lab, processor, service, case.timeout)

    response = request(port, "GET" if case.body is None else "POST", "/old", case.body, HEADERS)
    assert case.observe(Outcome(response, processor, service)) == (case.in_envoy or case.in_troop)

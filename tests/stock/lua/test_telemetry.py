"""What `opentelemetry` sends of Lua code, with the default settings."""

import http.server
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import Gateway, Lab, wait_for
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from probe import Web, write_plugin

HANDLER = """
local tracer = kong.tracing.new("own")
return { PRIORITY = 1000, VERSION = "1.0.0", access = function()
  local span = tracer.start_span("of-plugin")
  span.attributes = { direct = "yes" }
  ngx.ctx.KONG_SPANS[1].attributes.tenant = "a"
  tracer.start_span("unsendable"):set_attribute("code", print)
  tracer.start_span("huge"):set_attribute("text", ("x"):rep(2 ^ 20))
  for i = 1, 150 do
    kong.log.notice("line ", i)
  end
  kong.log.crit("grave")
  kong.log.debug("hidden")
end }"""
FUNCTION = "local span = kong.tracing.start_span('of-function') span:set_attribute('a', 1) span:finish()"


class Collector(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/traces":
            self.server.spans += ExportTraceServiceRequest.FromString(body).resource_spans[0].scope_spans[0].spans
        else:
            self.server.logs += ExportLogsServiceRequest.FromString(body).resource_logs[0].scope_logs[0].log_records
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


@pytest.fixture
def collector() -> Iterator[http.server.HTTPServer]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Collector) as server:
        server.spans, server.logs = [], []
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def node(lab: Lab, web: Web, collector: http.server.HTTPServer, tmp_path: Path) -> Gateway:
    write_plugin(tmp_path, "own", HANDLER, "return { fields = {} }")
    url = f"http://127.0.0.1:{collector.server_port}"
    exporter = {
        "traces_endpoint": url + "/traces",
        "logs_endpoint": url + "/logs",
        "queue": {"max_batch_size": 200, "max_coalescing_delay": 0.05},
    }
    plugins = [{"name": "own"}, {"name": "opentelemetry", "config": exporter}, {"name": "post-function", "config": {"access": [FUNCTION]}}]
    config = {"services": [{"url": web.url, "routes": [{"paths": ["/"]}]}], "plugins": plugins}
    return lab.gateway(config, plugins="bundled,own", lua_package_path=tmp_path / "?.lua")


def test_the_spans_of_plugins_and_functions_are_sent(node: Gateway, collector: http.server.HTTPServer) -> None:
    assert node.request("GET", "/").status == 200
    wait_for("the spans", lambda: {"kong", "of-plugin", "of-function"} <= {span.name for span in collector.spans})

    spans = {span.name: span for span in collector.spans}
    assert [attribute.key for attribute in spans["of-plugin"].attributes] == ["direct"]
    assert spans["of-function"].parent_span_id == spans["kong.access.plugin.post-function"].span_id
    assert "tenant" in [attribute.key for attribute in spans["kong"].attributes]


def test_all_messages_are_sent_once_with_their_level(node: Gateway, collector: http.server.HTTPServer) -> None:
    node.request("GET", "/")
    wait_for("the last message", lambda: "grave" in [record.body.string_value for record in collector.logs])

    sent = [(record.body.string_value, record.severity_text, record.severity_number) for record in collector.logs if record.trace_id]
    assert "cannot record the span 'unsendable'" in sent[0][0]
    assert "'huge'" in sent[1][0]
    assert "more than 1 MiB" in sent[1][0]
    assert sent[2:] == [*((f"line {number}", "NOTICE", 11) for number in range(1, 151)), ("grave", "CRIT", 19)]


def traced(lab: Lab, web: Web, endpoints: dict[str, str], phases: dict[str, list[str]], instrumentations: str) -> Gateway:
    exporter = endpoints | {"queue": {"max_batch_size": 200, "max_coalescing_delay": 0.05}}
    plugins = [{"name": "opentelemetry", "config": exporter}, {"name": "pre-function", "config": phases}]
    config = {"services": [{"url": web.url, "routes": [{"paths": ["/"]}]}], "plugins": plugins}
    return lab.gateway(config, tracing_instrumentations=instrumentations, tracing_sampling_rate=1)


@pytest.mark.parametrize(("instrumentations", "parent"), [("all", "kong.access.plugin.pre-function"), ("request", "kong")])
def test_a_span_belongs_to_that_of_its_plugin(
    lab: Lab, web: Web, collector: http.server.HTTPServer, instrumentations: str, parent: str
) -> None:
    endpoints = {"traces_endpoint": f"http://127.0.0.1:{collector.server_port}/traces"}
    traced(lab, web, endpoints, {"access": [FUNCTION]}, instrumentations).request("GET", "/")
    wait_for("the spans", lambda: {parent, "of-function"} <= {span.name for span in collector.spans})

    spans = {span.name: span for span in collector.spans}
    assert spans["of-function"].parent_span_id == spans[parent].span_id


def test_messages_of_all_phases_have_the_id_of_a_span(lab: Lab, web: Web, collector: http.server.HTTPServer) -> None:
    endpoints = {f"{kind}_endpoint": f"http://127.0.0.1:{collector.server_port}/{kind}" for kind in ("logs", "traces")}
    phases = {phase: [f"kong.log.notice('{phase}')"] for phase in ("access", "log")}
    traced(lab, web, endpoints, phases, "all").request("GET", "/")
    wait_for("the messages", lambda: set(phases) <= {record.body.string_value for record in collector.logs})

    assert [len(record.span_id) for record in collector.logs if record.body.string_value in phases] == [8, 8]

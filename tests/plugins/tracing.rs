//! Traces that are sent to other servers.

use serde_json::{Value, json};
use support::{Node, Upstream, wait_for};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

fn contains(body: &[u8], part: &[u8]) -> bool {
    body.windows(part.len()).any(|window| window == part)
}

#[test]
fn zipkin_connects_client_and_upstream() {
    let (upstream, zipkin) = (Upstream::start("ok"), Upstream::start(""));
    let (logs, node) = (Upstream::start(""), Node::with_route_to(&upstream, &[]));
    let endpoint = format!("{}/api/v2/spans", zipkin.url());
    let queue = json!({"max_batch_size": 3, "max_coalescing_delay": 60});
    node.add_plugin("zipkin", json!({"http_endpoint": endpoint, "queue": queue}));
    node.add_plugin("http-log", json!({"http_endpoint": logs.url()}));
    let traceparent = format!("00-{TRACE}-b7ad6b7169203331-01");
    let headers = [("traceparent", traceparent.as_str())];
    let response = node.proxy.send("GET", "/one", &headers, "");
    assert_eq!(response.status, 200);
    wait_for("the spans arrive", || zipkin.count() == 1);
    let spans: Value = serde_json::from_str(&zipkin.requests()[0].text()).expect("JSON");
    let names: Vec<&Value> = spans
        .as_array()
        .expect("a list")
        .iter()
        .map(|span| &span["name"])
        .collect();
    assert_eq!(names, ["GET (balancer try 1)", "GET (proxy)", "GET"]);
    let span = spans[1]["id"].as_str().expect("an ID");
    let expected = format!("00-{TRACE}-{span}-01");
    let request = &upstream.requests()[0];
    assert_eq!(request.header("traceparent"), Some(expected.as_str()));
    wait_for("the log record arrives", || logs.count() == 1);
    let record: Value = serde_json::from_str(&logs.requests()[0].text()).expect("JSON");
    assert_eq!(record["trace_id"], json!({"w3c": TRACE}));
}

#[test]
fn opentelemetry_sends_metrics_regularly() {
    let (upstream, collector) = (Upstream::start("ok"), Upstream::start(""));
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/upstreams", json!({"name": "pool"}));
    node.admin
        .add("/upstreams/pool/targets", json!({"target": "127.0.0.1:1"}));
    let metrics = json!({
        "endpoint": format!("{}/v1/metrics", collector.url()),
        "push_interval": 0.1,
        "enable_request_metrics": true,
        "enable_upstream_health_metrics": true,
    });
    node.add_plugin("opentelemetry", json!({"metrics": metrics}));
    assert_eq!(node.proxy.get("/").status, 200);
    for text in [
        "http.server.request.count",
        "kong.connection.state",
        "kong.db.connection.status",
        "kong.shared_dict.name",
        "kong.target.address",
    ] {
        wait_for(text, || {
            let requests = collector.requests();
            requests
                .iter()
                .any(|sent| sent.path == "/v1/metrics" && contains(&sent.body, text.as_bytes()))
        });
    }
}

#[test]
fn opentelemetry_sends_traces_and_log_messages() {
    let (upstream, collector) = (Upstream::start("ok"), Upstream::start(""));
    let settings = [
        ("tracing_instrumentations", "all"),
        ("tracing_sampling_rate", "1"),
    ];
    let node = Node::with_route_to(&upstream, &settings);
    // nothing listens on this port
    let broken = json!({"name": "broken", "url": "http://127.0.0.1:1", "retries": 0});
    node.admin.add("/services", broken);
    node.admin
        .add("/services/broken/routes", json!({"paths": ["/broken"]}));
    let config = json!({
        "traces_endpoint": format!("{}/v1/traces", collector.url()),
        "logs_endpoint": format!("{}/v1/logs", collector.url()),
        "http_response_header_for_traceid": "X-Trace",
        "headers": {"content-type": "application/x-protobuf"},
        "queue": {"max_batch_size": 100, "max_coalescing_delay": 0.1},
    });
    node.add_plugin("opentelemetry", config);
    let response = node.proxy.get("/broken");
    assert_eq!(response.status, 502);
    let id = response.header("X-Trace").expect("a trace ID").to_owned();
    let id = u128::from_str_radix(&id, 16)
        .expect("32 digits")
        .to_be_bytes();
    for (path, text) in [
        ("/v1/traces", "kong.access.plugin.opentelemetry"),
        ("/v1/logs", "upstream request failed"),
    ] {
        wait_for("the collector receives them", || {
            collector.requests().iter().any(|request| {
                request.path == path
                    && request.header_values("Content-Type") == ["application/x-protobuf"]
                    && contains(&request.body, &id)
                    && contains(&request.body, text.as_bytes())
            })
        });
    }
}

#[test]
fn without_traces_log_messages_belong_to_the_clients_span() {
    let (upstream, collector) = (Upstream::start("ok"), Upstream::start(""));
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"logs_endpoint": collector.url(), "queue": {"max_coalescing_delay": 0}});
    node.add_plugin("opentelemetry", config);
    node.add_plugin(
        "pre-function",
        json!({"access": ["kong.log.crit('noted')"]}),
    );
    let headers = [("X-B3-TraceId", TRACE), ("X-B3-SpanId", "b7ad6b7169203331")];
    assert_eq!(node.proxy.send("GET", "/", &headers, "").status, 200);

    let sent = || {
        let mut requests = collector.requests().into_iter();
        requests.find(|request| contains(&request.body, b"noted"))
    };
    wait_for("the message arrives", || sent().is_some());
    let body = sent().expect("a request").body;
    let trace = u128::from_str_radix(TRACE, 16).expect("a number");
    assert!(contains(&body, &trace.to_be_bytes()));
    assert!(contains(&body, &0xb7ad_6b71_6920_3331_u64.to_be_bytes()));
}

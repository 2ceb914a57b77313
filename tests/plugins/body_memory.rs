//! All bodies share one budget of memory, which no service can take from the others.

use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};
use support::http2::{self, DATA, Frames, HEADERS};
use support::{Folder, HTTP2, JSON, Node, Response, Upstream, wait_for};

const BUDGET: f64 = (4 << 20) as f64;
const USED: &str = "troop_request_buffer_bytes";
const REJECTED: &str = "troop_request_buffer_rejected_total";

/// Responds to `/N` with JSON that has a text of N bytes, and to `/N/chunked` without its length.
/// For a POST, it pauses before the last bytes, so that the responses of a burst overlap.
fn documents() -> Upstream {
    Upstream::serve(|request, connection| {
        let size = request.path.split('/').find_map(|part| part.parse().ok());
        let body = format!(r#"{{"secret":1,"text":"{}"}}"#, "x".repeat(size.unwrap()));
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n";
        let length = body.len();
        let response = if request.path.ends_with("/chunked") {
            format!("{head}Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n")
        } else {
            format!("{head}Content-Length: {length}\r\n\r\n{body}")
        };

        let (start, end) = response.as_bytes().split_at(response.len() - 10);
        connection.write_all(start)?;
        if request.method == "POST" {
            std::thread::sleep(Duration::from_millis(100));
        }
        connection.write_all(end)
    })
}

/// Adds a service with the route `/NAME`.
fn add_service(node: &Node, name: &str, upstream: &Upstream, plugin: Option<(&str, Value)>) {
    let service = json!({"name": name, "url": upstream.url(), "retries": 0});
    node.admin.add("/services", service);
    let route = json!({"paths": [format!("/{name}")]});
    node.admin.add(&format!("/services/{name}/routes"), route);

    if let Some((plugin, config)) = plugin {
        let plugin = json!({"name": plugin, "config": config});
        node.admin.add(&format!("/services/{name}/plugins"), plugin);
    }
}

/// Plugins that need a whole response, each in another way. All take away its field `secret`.
fn transformers() -> [(&'static str, Value); 5] {
    let filter = r#"local body = kong.response.get_raw_body()
        if body then kong.response.set_raw_body("{" .. body:sub(13)) end"#;
    let buffered = json!({
        "access": ["kong.service.request.enable_buffering()"],
        "header_filter": [r#"if kong.response.get_source() == "service" then
            return kong.response.exit(200, "{" .. kong.service.response.get_raw_body():sub(13))
        end"#],
    });
    [
        (
            "response-transformer",
            json!({"rename": {"json": ["secret:known"]}}),
        ),
        (
            "response-transformer",
            json!({"remove": {"json": ["secret"]}}),
        ),
        ("jq", json!({"response_jq_program": "del(.secret)"})),
        ("post-function", json!({"body_filter": [filter]})),
        ("post-function", buffered),
    ]
}

/// Gives each of these plugins a service, and returns the names of the services.
fn add_transformers(node: &Node, upstream: &Upstream) -> Vec<String> {
    let mut names = Vec::new();
    for plugin in transformers() {
        let name = format!("s{}", names.len());
        add_service(node, &name, upstream, Some(plugin));
        names.push(name);
    }
    names
}

fn assert_transformed(node: &Node, service: &str) {
    for framing in ["", "/chunked"] {
        let response = node.proxy.get(&format!("/{service}/20000{framing}"));
        let body = response.expect(200);
        assert!(body.get("secret").is_none(), "{service}{framing}");
        assert_eq!(body["text"].as_str().map(str::len), Some(20_000));
    }
}

/// Opens up to 30 downloads, until one fails. They stall at their window of HTTP/2, which unlike a
/// socket's buffer has the same size everywhere.
async fn stall_downloads(node: &Node, path: &str) -> Vec<Frames> {
    let mut stalled = Vec::new();
    while stalled.len() < 30 {
        let mut client = Frames::open(node.proxy.address).await;
        client.send(http2::get(1, path)).await;

        let status = client.until(|frame| frame.kind == HEADERS).await.status();
        if status != "200" {
            let has_run = !path.starts_with("/access");
            assert_eq!(status, if has_run { "500" } else { "503" }, "{path}");
            break;
        }
        stalled.push(client);
    }
    stalled
}

fn wait_until_free(node: &Node) {
    wait_for("the memory is free", || node.metric(USED) == 0.0);
}

#[test]
fn uploads_that_wait_for_one_service_do_not_affect_the_plugins_of_others() {
    let node = Node::start(&[("request_buffer_memory", "4m")]);
    let healthy = add_transformers(&node, &documents());

    for (name, count, size) in [("large", 12, 500_000), ("small", 80, 60_000)] {
        let (hanging, _unanswered) = Upstream::manual();
        add_service(&node, name, &hanging, None);
        let body = "x".repeat(size);
        let uploads = Vec::from_iter((0..count).map(|_| {
            let mut client = node.proxy.connect();
            client.send(format!(
                "POST /{name} HTTP/1.1\r\nHost: a\r\nContent-Length: {size}\r\n\r\n{body}"
            ));
            client
        }));
        wait_for("all uploads wait", || hanging.count() == count);
        assert!(hanging.requests().iter().all(|sent| sent.text() == body));

        for service in &healthy {
            assert_transformed(&node, service);
        }
        assert_eq!(node.metric(REJECTED), 0.0);

        drop(uploads);
        wait_until_free(&node);
    }
}

#[test]
fn a_plugin_without_memory_is_never_skipped_and_names_the_reason() {
    let node = Node::start(&[("request_buffer_memory", "64k")]);
    let mut rejected = 0;
    for service in add_transformers(&node, &documents()) {
        for framing in ["", "/chunked"] {
            let response = node.proxy.get(&format!("/{service}/400000{framing}"));
            // The upstream has run the request, so 503 would invite a wrong retry.
            assert_eq!(response.status, 500, "{service}{framing}");
            rejected += 1;
        }
    }

    assert_eq!(node.metric(REJECTED), rejected as f64);
    wait_for("each request has the reason", || {
        let recent = node.admin.get("/requests").text();
        recent.matches("request_buffer_memory").count() >= rejected
            && node.log().matches("no memory for a body").count() == rejected
    });
}

#[test]
fn a_plugin_cannot_ignore_that_a_fetched_body_had_no_memory() {
    let node = Node::start(&[("request_buffer_memory", "64k")]);
    let request = json!({"url": format!("{}/400000", documents().url()),
        "error": {"on_error": "continue"}});
    let config = json!({"callouts": [{"name": "a", "request": request}]});
    let upstream = Upstream::start("ok");
    add_service(&node, "s", &upstream, Some(("request-callout", config)));

    assert_eq!(node.proxy.get("/s").status, 503);
    assert_eq!((upstream.count(), node.metric(REJECTED)), (0, 1.0));
}

#[test]
fn a_burst_of_responses_waits_for_memory() {
    let node = Node::start(&[("request_buffer_memory", "2m")]);
    for service in add_transformers(&node, &documents()) {
        for framing in ["", "/chunked"] {
            let path = format!("/{service}/70000{framing}");
            let mut clients: Vec<_> = (0..24).map(|_| node.proxy.connect()).collect();
            for client in &mut clients {
                client.send(node.proxy.request("POST", &path, &[], b""));
            }

            for client in &mut clients {
                let response = client.response();
                assert_eq!(response.status, 200, "{path}");
                assert!(response.body.len() > 70_000 && !response.text().contains("secret"));
            }
        }
    }
    assert_eq!(node.metric(REJECTED), 0.0);
    wait_until_free(&node);
}

#[test]
fn a_burst_of_uploads_is_served_with_little_memory() {
    let transformer = ("request-transformer", json!({"add": {"body": ["added:1"]}}));
    let text: String = (0..14_000).map(|number| format!("{number:05}")).collect();
    let body = json!({"text": text}).to_string();
    let length = body.len();
    let with_length = format!("Content-Length: {length}\r\n\r\n{body}");
    let chunked = format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n");

    for plugin in [None, Some(transformer)] {
        let upstream = Upstream::start("ok");
        let node = Node::start(&[("request_buffer_memory", "2m")]);
        let uses_files = plugin.is_none();
        add_service(&node, "s", &upstream, plugin);

        for framed in [&with_length, &chunked] {
            let head = "POST /s HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n";
            let (start, end) = framed.split_at(framed.len() / 2);
            let mut clients: Vec<_> = (0..32).map(|_| node.proxy.connect()).collect();
            for client in &mut clients {
                client.send(format!("{head}{start}"));
            }
            let sign_of_shortage = if uses_files {
                "troop_temp_file_bytes"
            } else {
                USED
            };
            wait_for("memory is short", || {
                node.metric(sign_of_shortage) >= 900_000.0
            });

            for client in &mut clients {
                client.send(end);
            }
            for client in &mut clients {
                assert_eq!(client.response().status, 200);
            }
            wait_until_free(&node);
        }

        let requests = upstream.requests();
        assert_eq!(requests.len(), 64);
        assert!(requests.iter().all(|sent| sent.text().contains(&text)));
    }
}

#[test]
fn transformed_responses_for_slow_clients_go_to_temporary_files() {
    let node = Node::start(&[HTTP2, ("request_buffer_memory", "2m")]);
    let [transformer, ..] = transformers();
    add_service(&node, "s", &documents(), Some(transformer));

    http2::run(async {
        let stalled = stall_downloads(&node, "/s/300000").await;
        assert_eq!(stalled.len(), 30);
        assert!(node.metric("troop_temp_file_bytes") > 0.0);

        for mut client in stalled {
            for stream in [0, 1] {
                client.send(http2::window_update(stream, 1 << 20)).await;
            }
            let mut body = Vec::new();
            loop {
                let frame = client.until(|frame| frame.kind == DATA).await;
                body.extend_from_slice(&frame.payload);
                if frame.ends_stream() {
                    break;
                }
            }
            let body: Value = serde_json::from_slice(&body).expect("the whole document");
            assert!(body == json!({"known": 1, "text": "x".repeat(300_000)}));
        }
    });
    wait_until_free(&node);
}

#[test]
#[ignore = "slow"]
fn without_temporary_files_slow_clients_only_make_their_own_service_fail() {
    let upstream = documents();
    // The budget is a quarter of this.
    let no_files = ("nginx_proxy_proxy_max_temp_file_size", "0");
    let node = Node::start(&[HTTP2, ("memory_limit", "16m"), no_files]);
    let [healthy, ..] = transformers();
    add_service(&node, "healthy", &upstream, Some(healthy));

    let services = add_transformers(&node, &upstream);
    let mut paths = Vec::from_iter(services.iter().map(|name| format!("/{name}/300000")));
    paths.push("/s0/300000/chunked".to_owned());
    for (phase, code) in [
        (
            "access",
            "return kong.response.exit(200, ('x'):rep(300000))",
        ),
        (
            "body_filter",
            "kong.response.set_raw_body(('x'):rep(300000))",
        ),
    ] {
        let plugin = ("post-function", json!({phase: [code]}));
        add_service(&node, phase, &upstream, Some(plugin));
        paths.push(format!("/{phase}/1"));
    }

    http2::run(async {
        for path in paths {
            let stalled = stall_downloads(&node, &path).await;
            let used = node.metric(USED);
            assert!(used >= (stalled.len() * 300_000) as f64, "{path}: {used}");
            assert!((0.7 * BUDGET..BUDGET).contains(&used), "{path}: {used}");
            assert_transformed(&node, "healthy");

            drop(stalled);
            wait_until_free(&node);
        }
    });
}

#[test]
fn a_cached_response_does_not_count_for_each_of_its_clients() {
    let upstream =
        Upstream::respond(|_| Response::ok("x".repeat(300_000)).with("Content-Type", "text/plain"));
    let node = Node::with_route_to(&upstream, &[HTTP2, ("request_buffer_memory", "1m")]);
    node.add_plugin("proxy-cache", json!({"strategy": "memory"}));
    wait_for("the response is cached", || {
        let response = node.proxy.send("GET", "/", &[("Host", "a.test")], "");
        response.header("X-Cache-Status") == Some("Hit")
    });

    http2::run(async { assert_eq!(stall_downloads(&node, "/").await.len(), 30) });
    assert_eq!(upstream.count(), 1);
}

#[test]
fn the_memory_for_parsing_follows_the_limit() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[("memory_limit", "160m")]);
    let config = json!({"route_type": "llm/v1/chat", "max_request_body_size": 1 << 20,
        "auth": {"header_name": "Authorization", "header_value": "Bearer unused"},
        "model": {"provider": "openai", "name": "a", "options": {"upstream_url": upstream.url()}}});
    node.add_plugin("ai-proxy", config);

    let request = json!({"messages": [], "metadata": vec![json!({}); 40_000]});
    let error = node.proxy.post("/", request).expect(413).to_string();
    assert!(error.contains("20 MiB"), "{error}");
}

#[test]
fn json_for_grpc_counts_each_value_of_a_struct_as_a_message() {
    let folder = Folder::create();
    let proto = r#"syntax = "proto3";
        import "google/api/annotations.proto";
        import "google/protobuf/struct.proto";
        message Document { google.protobuf.Struct content = 1; }
        message Numbers { repeated int32 values = 1; }
        service Store {
          rpc Put(Document) returns (Numbers) {
            option (google.api.http) = { post: "/struct" body: "content" };
          }
          rpc Add(Numbers) returns (Numbers) {
            option (google.api.http) = { post: "/numbers" body: "*" };
          }
        }"#;
    let proto = folder.write("store.proto", proto);
    let node = Node::start(&[("json_parsing_memory", "32m")]);
    let service = json!({"name": "s", "url": "grpc://127.0.0.1:1", "retries": 0});
    node.admin.add("/services", service);
    (node.admin).add("/services/s/routes", json!({"paths": ["/"]}));
    node.add_plugin("grpc-gateway", json!({"proto": proto}));

    // As a `Struct`, these values take about 42 MB. A converted body finds no service.
    let body = json!({"values": vec![0; 50_000]}).to_string();
    for (path, status) in [("/struct", 413), ("/numbers", 502)] {
        assert_eq!(node.proxy.send("POST", path, JSON, &body).status, status);
    }
}

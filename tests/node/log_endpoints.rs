//! The URL to which `http-log` sends its records.

use serde_json::json;
use support::{Node, Upstream, free_ports, wait_for};

#[test]
fn the_query_is_sent_and_check_names_the_plugin() {
    let (upstream, collector) = (Upstream::start("hello"), Upstream::start(""));
    let node = Node::with_route_to(&upstream, &[]);
    let endpoint = format!("{}/in", collector.url());
    let plugin = node.add_plugin("http-log", json!({"http_endpoint": endpoint}));
    assert!(!node.check(&[]).stdout.contains("[log-endpoint-query]"));

    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    let config = json!({"http_endpoint": format!("{endpoint}?token=a%20b")});
    node.admin
        .patch(&path, json!({"config": config}))
        .expect(200);
    assert!(node.check(&[]).stdout.contains("[log-endpoint-query]"));

    node.proxy.get("/");
    wait_for("a record arrives", || collector.count() > 0);
    assert_eq!(collector.requests()[0].path, "/in?token=a%20b");
}

#[test]
fn a_failed_delivery_does_not_show_the_query() {
    let upstream = Upstream::start("hello");
    let [closed] = free_ports();
    let node = Node::with_route_to(&upstream, &[]);
    let endpoint = format!("http://{closed}/in?token=s3cret");
    let config = json!({"http_endpoint": endpoint, "queue": {"max_retry_time": 0.01}});
    node.add_plugin("http-log", config);

    node.proxy.get("/");
    wait_for("the failure is logged", || {
        node.log().contains(&closed.to_string())
    });
    assert!(!node.log().contains("s3cret"), "{}", node.log());
}

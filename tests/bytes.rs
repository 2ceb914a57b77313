//! The bytes that a node keeps allocated for each idle connection, route and consumer stay as they
//! are recorded. `UPDATE_GOLDEN=1 cargo test --test bytes` updates the record.
//!
//! The node runs in this process, whose allocator counts. Add no other test that starts one.

#[path = "parsers/memory.rs"]
mod memory;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use support::{Client, Connection, Folder, Node, PATIENCE, free_ports, root, wait_for};
use troop_bundled as _;
use troop_settings::Settings;

const RECORD: &str = "loadtest/bytes.json";
const TOLERANCE_PERCENT: isize = 10;
/// How many connections, routes and consumers are added.
const COUNT: isize = 1_000;
/// Longer than the intervals of the tasks that collect counts and evaluate alerts.
const QUIET_SECONDS: usize = 7;
/// By how much the memory of an idle node may vary in that time.
const QUIET_BYTES: usize = 32_000;

/// Starts a node that runs until the process ends. Returns clients of its proxy and Admin API.
fn start_node(folder: &Folder) -> [Client; 2] {
    let [proxy, admin] = free_ports();
    let settings = Settings::from_pairs(&[
        ("prefix", &folder.path("prefix")),
        ("proxy_listen", &proxy.to_string()),
        ("admin_listen", &admin.to_string()),
        ("admin_gui_listen", "off"),
        ("status_listen", "off"),
        ("database", "off"),
        // it would fill the cache of the store
        ("change_history_ttl", "0"),
        ("log_level", "error"),
        ("nginx_worker_processes", "1"),
        ("nginx_http_keepalive_timeout", "3600s"),
    ]);
    let settings = settings.expect("valid settings");
    let (started, has_started) = mpsc::sync_channel(1);
    // as large as that of a main thread
    let thread = thread::Builder::new().stack_size(8 << 20).spawn(move || {
        troop_node::run(settings, move || started.send(()).expect("the test waits"))
            .expect("the node starts");
    });
    thread.expect("a thread");
    has_started.recv_timeout(PATIENCE).expect("a running node");
    // or the node would turn a failed assertion into a log message
    drop(std::panic::take_hook());
    [proxy, admin].map(Client::to)
}

/// Routes `/0/`, `/1/`, ... with a service each, and consumers with the keys `key-0`, `key-1`, ...
/// The first route and the first consumer aren't counted.
fn configuration(upstream: &Node, routes: isize, consumers: isize) -> Value {
    let services = (0..=routes).map(|n| {
        let route = json!({"name": format!("route-{n}"), "paths": [format!("/{n}/")]});
        let url = format!("http://{}", upstream.proxy.address);
        json!({"name": format!("service-{n}"), "url": url, "routes": [route]})
    });
    let consumers = (0..=consumers).map(|n| {
        let key = json!({"key": format!("key-{n}")});
        json!({"username": format!("consumer-{n}"), "keyauth_credentials": [key]})
    });
    json!({
        "_format_version": "3.0",
        "services": Vec::from_iter(services),
        "consumers": Vec::from_iter(consumers),
        "plugins": [{"name": "key-auth"}],
    })
}

/// Sends a request on a new connection, which stays open until it is dropped.
fn call(proxy: &Client, route: isize, consumer: isize) -> Connection {
    let mut connection = proxy.connect();
    connection.send(format!(
        "GET /{route}/ HTTP/1.1\r\nHost: a\r\napikey: key-{consumer}\r\n\r\n"
    ));
    assert_eq!(connection.response().status, 200);
    connection
}

/// The minimum of the next second, which leaves out what background tasks use briefly.
fn lowest_bytes() -> isize {
    let samples = (0..20).map(|_| {
        thread::sleep(Duration::from_millis(50));
        memory::LIVE_BYTES.load(Ordering::Relaxed)
    });
    samples.min().expect("there are samples")
}

/// The allocated bytes, once they have stopped changing.
fn settled_bytes() -> isize {
    let (mut level, mut latest, mut seconds) = (0, 0, 0);
    wait_for("the node's memory is steady", || {
        latest = lowest_bytes();
        if isize::abs_diff(latest, level) > QUIET_BYTES {
            (level, seconds) = (latest, 0);
        }
        seconds += 1;
        seconds == QUIET_SECONDS
    });
    latest
}

/// The bytes of each connection, route and consumer, after it has had a request.
fn measure() -> BTreeMap<&'static str, isize> {
    // another process, so that its memory doesn't count
    let upstream = Node::start(&[]);
    upstream.admin.add("/routes", json!({"paths": ["/"]}));
    upstream.add_plugin("request-termination", json!({"status_code": 200}));
    let folder = Folder::create();
    let [proxy, admin] = start_node(&folder);
    let mut idle = Vec::with_capacity(COUNT as usize);

    admin.add("/config", configuration(&upstream, 0, 0));
    for _ in 0..COUNT {
        call(&proxy, 0, 0);
    }
    let empty = settled_bytes();

    idle.extend((0..COUNT).map(|_| call(&proxy, 0, 0).0.into_inner()));
    let with_connections = settled_bytes();

    admin.add("/config", configuration(&upstream, COUNT, 0));
    for route in 1..=COUNT {
        call(&proxy, route, 0);
    }
    let with_routes = settled_bytes();

    admin.add("/config", configuration(&upstream, COUNT, COUNT));
    for consumer in 1..=COUNT {
        call(&proxy, 0, consumer);
    }
    let with_consumers = settled_bytes();

    BTreeMap::from([
        ("idle connection", (with_connections - empty) / COUNT),
        (
            "route and service",
            (with_routes - with_connections) / COUNT,
        ),
        ("consumer and key", (with_consumers - with_routes) / COUNT),
    ])
}

#[test]
fn connections_routes_and_consumers_take_the_recorded_bytes() {
    let (path, measured) = (root().join(RECORD), measure());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, format!("{:#}\n", json!(measured))).expect("written");
    }
    let text = std::fs::read_to_string(path).expect("a record");
    let recorded: BTreeMap<&str, isize> = serde_json::from_str(&text).expect("numbers by name");
    for (name, bytes) in &measured {
        assert!(
            (bytes - recorded[name]).abs() * 100 <= recorded[name] * TOLERANCE_PERCENT,
            "{name}: measured {measured:?}, but {RECORD} has {recorded:?}. If this is intended, \
                run `UPDATE_GOLDEN=1 cargo test --test bytes`"
        );
    }
}

//! All troubles at once, for ten minutes or for `BAD_DAY_SECONDS`.
//!
//! The troubles come in waves, so that a leak adds up. Meanwhile, the configuration keeps changing,
//! an event stream and a WebSocket stay open from each version of it, a healthy service gets a
//! burst in each wave, and the node is upgraded three times.

#![allow(
    clippy::print_stdout,
    reason = "a long trial reports what it has measured"
)]

use std::io::{Read, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use support::{Client, Connection, Folder, HTTP2, Node, Response, Upstream, wait_for};

use super::memory;
use super::troubles::{Troubles, start_conversion};
use crate::handover::{EventStream, successors, wait_until_only_supervising};

/// The limit for all processes of the node together, in MiB.
const MEMORY_LIMIT: usize = 512;
/// What may remain at the end, in MiB: the history of traffic, Lua's states and partly used pages.
const MEMORY_TOLERANCE: usize = 24;
const ROUTES: usize = 5_000;
const WAVE: Duration = Duration::from_secs(20);
const UPGRADES: u64 = 3;
/// The number of requests in a healthy burst. It is twice the connections that are kept free.
const BURST: usize = 300;
const BURST_LATENCY: Duration = Duration::from_millis(200);
const CHANGE_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// An idle node returns free memory to the system twice in this time.
const SETTLING: Duration = Duration::from_secs(11);

#[test]
#[ignore = "takes minutes"]
fn a_healthy_route_does_not_notice_the_bad_day_of_all_others() {
    run_bad_day("-n 4096", &[]);
}

/// The cap ends a process that exceeds it. It also counts memory that is only reserved.
#[test]
#[ignore = "takes minutes"]
fn workers_of_actix_web_survive_the_bad_day_under_a_memory_cap() {
    let ulimit = format!("-n 4096 && ulimit -d {}", 2 * MEMORY_LIMIT * 1024);
    run_bad_day(&ulimit, &[("proxy_workers", "actix-web")]);
}

fn run_bad_day(ulimit: &str, settings: &[(&str, &str)]) {
    let seconds = std::env::var("BAD_DAY_SECONDS");
    let seconds: u64 = seconds.map_or(600, |text| text.parse().expect("a number of seconds"));
    let waves = seconds.div_ceil(WAVE.as_secs()).max(UPGRADES);

    // This process has both ends of the node's connections.
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    assert!(most >= 8_192, "the trial needs 8,192 file descriptors");
    setrlimit(Resource::RLIMIT_NOFILE, most, most).expect("the hard limit");

    let body = json!({"text": "x".repeat(20_000), "secret": 1}).to_string();
    let healthy = Upstream::respond(move |_| {
        Response::ok(body.clone()).with("Content-Type", "application/json")
    });
    let (troubles, (events, event_requests)) = (Troubles::start(), Upstream::manual());
    let limit = format!("{MEMORY_LIMIT}m");
    let settings = [settings, &[HTTP2, ("memory_limit", &limit)]].concat();
    let node = Node::start_limited(ulimit, &settings);
    configure(&node, &troubles, &healthy, &events);
    let restriction = node.add_plugin("ip-restriction", json!({"deny": ["10.0.0.0"]}));
    let restriction = format!("/plugins/{}", restriction["id"].as_str().expect("an ID"));

    let quiet = observe(&node, || sleep(SETTLING));
    let at_start = memory(&node);
    quiet.print("quiet");

    let (mut streams, mut websockets) = (Vec::new(), Vec::new());
    let mut refused = Vec::new();
    let troubled = observe(&node, || {
        for wave in 0..waves {
            let (started, _clients) = (Instant::now(), troubles.wave(&node));
            let mut conversion = Some(start_conversion(&node));
            let mut must_upgrade = (1..=UPGRADES).any(|nth| wave == waves * nth / (UPGRADES + 1));
            let mut must_burst = true;

            while started.elapsed() < WAVE {
                streams.push(EventStream::open(&node, &event_requests));
                websockets.push(open_websocket(node.proxy));
                let denied = format!("10.0.{}.{}", streams.len() / 256, streams.len() % 256);
                let change = json!({"config": {"deny": [denied]}});
                node.admin.patch(&restriction, change).expect(200);
                sleep(CHANGE_INTERVAL);
                drop(conversion.take());

                if started.elapsed() > WAVE / 4 && std::mem::take(&mut must_burst) {
                    refused.extend(burst(node.proxy));
                }
                if started.elapsed() > WAVE / 2 && std::mem::take(&mut must_upgrade) {
                    let done = node.run(&["upgrade"]);
                    assert!(done.success, "{}", done.stderr);
                }
            }

            streams.iter_mut().for_each(EventStream::check);
            websockets.iter_mut().for_each(check_websocket);
            println!("wave {} of {waves}: {} MiB", wave + 1, memory(&node));
        }
    });
    troubled.print("troubled");
    troubles.assert_reached();

    println!(
        "bursts: {} of {} requests refused",
        refused.len(),
        waves as usize * BURST
    );
    assert_eq!(successors(&node).len() as u64, UPGRADES);

    drop((streams, websockets));
    wait_until_only_supervising(&node);
    wait_for("no body is counted any more", || {
        node.metric("troop_request_buffer_bytes") == 0.0
    });
    let at_end = settled_memory(&node);
    println!("memory: {at_start} MiB at the start, {at_end} MiB at the end");

    assert!(quiet.wrong.is_empty() && troubled.wrong.is_empty());
    assert!(refused.is_empty(), "{refused:?}");
    assert!(troubled.peak_memory <= MEMORY_LIMIT);
    assert!(at_end <= at_start + MEMORY_TOLERANCE);
}

/// Sends many requests to a healthy service at once. Returns the statuses of those that fail.
fn burst(proxy: Client) -> Vec<u16> {
    let send = |_| {
        let mut client = proxy.connect();
        client.send("GET /burst HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        client
    };
    let clients: Vec<_> = (0..BURST).map(send).collect();

    let statuses = clients.into_iter().map(|mut it| it.response().status);
    statuses.filter(|status| *status != 200).collect()
}

/// A server that sends back the frames of WebSockets, without their masks of zeros.
fn echo_server() -> Upstream {
    Upstream::serve(|_, connection| {
        connection.stream().set_read_timeout(None)?;
        let head = "HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
        connection.write_all(head.as_bytes())?;
        loop {
            let mut frame = [0; 8];
            connection.0.read_exact(&mut frame)?;
            connection.write_all(&[0x81, 2, frame[6], frame[7]])?;
        }
    })
}

fn open_websocket(proxy: Client) -> Connection {
    let mut client = proxy.connect();
    let headers = "Host: a\r\nConnection: upgrade\r\nUpgrade: websocket";
    client.send(format!("GET /echo HTTP/1.1\r\n{headers}\r\n\r\n"));

    let head = client.read_until("\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    client
}

fn check_websocket(client: &mut Connection) {
    client.send(b"\x81\x82\0\0\0\0hi");
    client.expect(b"\x81\x02hi");
}

/// The node's memory once it has stopped shrinking, in MiB.
fn settled_memory(node: &Node) -> usize {
    let mut before = memory(node);
    loop {
        sleep(SETTLING);
        let now = memory(node);
        if now >= before {
            return before;
        }
        before = now;
    }
}

fn configure(node: &Node, troubles: &Troubles, healthy: &Upstream, events: &Upstream) {
    let transformer = json!({"add": {"json": ["added:yes"]}, "remove": {"json": ["secret"]}});
    let unused = (0..ROUTES)
        .map(|n| json!({"paths": [format!("/unused/{n}/")], "plugins": [{"name": "cors"}]}));
    let bursty = Upstream::respond(|_| {
        sleep(BURST_LATENCY);
        Response::ok("ok")
    });

    let mut services = troubles.services();
    services.extend([
        json!({
            "name": "healthy",
            "url": healthy.url(),
            "routes": [{"paths": ["/healthy"]}],
            "plugins": [{"name": "response-transformer", "config": transformer}],
        }),
        json!({"name": "events", "url": events.url(), "routes": [{"paths": ["/events"]}]}),
        json!({"name": "burst", "url": bursty.url(), "routes": [{"paths": ["/burst"]}]}),
        json!({"name": "echo", "url": echo_server().url(), "routes": [{"paths": ["/echo"]}]}),
        json!({"name": "unused", "url": healthy.url(), "routes": Value::from_iter(unused)}),
    ]);

    let folder = Folder::create();
    let document = json!({"_format_version": "3.0", "services": services});
    let file = folder.write("troop.json", document.to_string());
    let done = node.run(&["config", "db_import", &file]);
    assert!(done.success, "{}", done.stderr);
}

/// What the client of the healthy route has seen, and the most memory in that time, in MiB.
struct Observation {
    times: Vec<Duration>,
    wrong: Vec<String>,
    peak_memory: usize,
}

impl Observation {
    fn print(&self, title: &str) {
        let (requests, wrong, peak) = (self.times.len(), self.wrong.len(), self.peak_memory);
        let [median, p99] = [50, 99].map(|percent| self.times[requests * percent / 100]);
        println!(
            "{title}: {wrong} of {requests} wrong, median {median:?}, p99 {p99:?}, {peak} MiB"
        );

        for response in self.wrong.iter().take(10) {
            println!("  {response}");
        }
    }
}

fn observe(node: &Node, work: impl FnOnce()) -> Observation {
    std::thread::scope(|scope| {
        let ((calling, calls_end), (measuring, measuring_ends)) =
            (mpsc::channel(), mpsc::channel());
        let calls = scope.spawn(move || repeat(&calls_end, REQUEST_INTERVAL, || call(node.proxy)));
        let sizes =
            scope.spawn(move || repeat(&measuring_ends, 10 * REQUEST_INTERVAL, || memory(node)));
        work();
        drop((calling, measuring));

        let (mut times, wrong): (Vec<_>, Vec<_>) = calls.join().expect("calls").into_iter().unzip();
        times.sort();
        Observation {
            times,
            wrong: wrong.into_iter().flatten().collect(),
            peak_memory: sizes.join().expect("sizes").into_iter().max().unwrap_or(0),
        }
    })
}

/// Collects the results of `step` until the sender is dropped.
fn repeat<T>(end: &Receiver<()>, interval: Duration, step: impl Fn() -> T) -> Vec<T> {
    let mut results = Vec::new();
    while end.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        results.push(step());
    }
    results
}

/// Calls the healthy route on a new connection. Returns the time, and the response if it is wrong.
fn call(proxy: Client) -> (Duration, Option<String>) {
    let started = Instant::now();
    let response = proxy.try_get("/healthy");
    let time = started.elapsed();

    let expected = json!({"text": "x".repeat(20_000), "added": "yes"});
    let wrong = match response {
        Some(response) if response.status == 200 && response.json() == expected => None,
        Some(response) => Some(format!("{} {:.200}", response.status, response.text())),
        None => Some(format!("no response after {time:?}")),
    };
    (time, wrong)
}

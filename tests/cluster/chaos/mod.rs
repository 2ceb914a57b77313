//! Clusters under constant writes while nodes, their network, their disks or their clocks fail.
//! Measurements are written to standard error.

mod clock;
mod crash;
mod disk;
mod partition;
mod rolling;
mod scale;
mod unauthenticated_peers;

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use support::{Client, JSON, Node};

use super::Cluster;

/// Prints a result.
fn figure(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// A number from the environment.
pub fn number_of(variable: &str, default: u32) -> u32 {
    std::env::var(variable)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// The outcome of all writes. Consumers whose last write got no response are in neither set.
#[derive(Default)]
struct WriteLog {
    created: BTreeSet<String>,
    deleted: BTreeSet<String>,
    rejected: usize,
    unanswered: usize,
}

impl WriteLog {
    fn join(mut self, other: Self) -> Self {
        self.created.extend(other.created);
        self.deleted.extend(other.deleted);
        self.rejected += other.rejected;
        self.unanswered += other.unanswered;
        self
    }

    fn acknowledged(&self) -> usize {
        self.created.len() + 2 * self.deleted.len()
    }

    /// Checks that a node has all acknowledged writes.
    fn check(&self, node: &Node) {
        let all = consumers(node);
        let lost: Vec<_> = self.created.difference(&all).collect();
        assert!(
            lost.is_empty(),
            "{} acknowledged writes are lost: {lost:?}",
            lost.len()
        );
        let back: Vec<_> = self.deleted.intersection(&all).collect();
        assert!(
            back.is_empty(),
            "{} acknowledged deletes are undone: {back:?}",
            back.len()
        );
    }
}

/// The usernames of all consumers.
fn consumers(node: &Node) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    let mut next = "/consumers?size=1000".to_owned();
    loop {
        let page = node.admin.get(&next).expect(200);
        all.extend(
            page["data"]
                .as_array()
                .expect("a list")
                .iter()
                .filter_map(|row| row["username"].as_str())
                .map(str::to_owned),
        );
        match page["next"].as_str() {
            Some(path) => next = path.to_owned(),
            None => return all,
        }
    }
}

/// The current addresses of a cluster's nodes. They change when nodes are restarted.
struct Addresses(Mutex<Vec<Client>>);

impl Addresses {
    fn of(nodes: &[Node], which: impl Fn(&Node) -> Client) -> Self {
        Self(Mutex::new(nodes.iter().map(which).collect()))
    }

    fn get(&self, number: usize) -> Client {
        let all = self.0.lock().expect("no panic");
        all[number % all.len()]
    }

    fn set(&self, number: usize, address: Client) {
        self.0.lock().expect("no panic")[number] = address;
    }
}

/// Writers that run until they are stopped. Each uses its own names.
struct Writers {
    stop: AtomicBool,
    made: AtomicUsize,
    /// The time between two writes of a writer.
    pace: Duration,
}

impl Writers {
    fn every(pace: Duration) -> Self {
        Self {
            stop: AtomicBool::new(false),
            made: AtomicUsize::new(0),
            pace,
        }
    }

    fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    fn made(&self) -> usize {
        self.made.load(Ordering::Relaxed)
    }

    /// Creates consumers on the nodes in turn, and deletes some of them on the same node.
    fn run(&self, name: &str, admin: &Addresses) -> WriteLog {
        let mut ledger = WriteLog::default();
        let mut own: Vec<(String, usize)> = Vec::new();
        let begin = Instant::now();
        for number in 0.. {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            if number % 5 == 4 && !own.is_empty() {
                let (username, node) = own.swap_remove(number * 7 % own.len());
                // unknown until there is a response
                ledger.created.remove(&username);
                match admin
                    .get(node)
                    .try_send("DELETE", &format!("/consumers/{username}"), &[], "")
                {
                    Some(response) if response.status == 204 => {
                        ledger.deleted.insert(username);
                    }
                    Some(_) => ledger.rejected += 1,
                    None => ledger.unanswered += 1,
                }
            } else {
                let username = format!("{name}-{number}");
                let body = json!({"username": username}).to_string();
                match admin
                    .get(number)
                    .try_send("POST", "/consumers", JSON, body.as_bytes())
                {
                    Some(response) if response.status == 201 => {
                        own.push((username.clone(), number));
                        ledger.created.insert(username);
                    }
                    Some(_) => ledger.rejected += 1,
                    None => ledger.unanswered += 1,
                }
            }
            self.made.fetch_add(1, Ordering::Relaxed);
            let next = self.pace * u32::try_from(number + 1).expect("few writes");
            std::thread::sleep(next.saturating_sub(begin.elapsed()).min(self.pace));
        }
        ledger
    }
}

impl Cluster {
    /// Waits until all nodes agree. Returns how long that took.
    fn agreement(&self) -> Duration {
        let begin = Instant::now();
        self.meet();
        begin.elapsed()
    }

    /// Checks that all nodes have all acknowledged writes.
    fn check(&self, ledger: &WriteLog) {
        self.nodes.iter().for_each(|node| ledger.check(node));
    }
}

//! Followers of three members: how soon they get a change, what they cost, and whether they share a
//! limit exactly.

mod joining;
pub mod nodes;
mod sockets;

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use serde_json::{Value, json};

use crate::bench::say;
use crate::documents::{key, username};
use crate::measure::median_and_range;
use crate::members::Members;
use crate::peers::TestBed;
use crate::usage;
use nodes::{Follower, send, until_all_respond};
use sockets::TrafficReading;

const MEMBERS: usize = 3;
/// The number of keys that are revoked, one after the other. One more key stays valid.
const REVOCATIONS: usize = 20;
/// The number of requests whose messages are counted.
const REQUESTS: usize = 2_000;
/// This many clients try to exceed the limit, one after the other.
const GREEDY_CLIENTS: usize = 5;
const LIMIT: usize = 100;
/// How long after a change or request the nodes may still send messages about it.
const AFTERMATH: Duration = Duration::from_secs(2);
/// The number of consumers in one call of `/batch`.
const BATCH: usize = 5_000;

#[derive(Debug, Args)]
pub struct FollowerOptions {
    /// The numbers of followers. Each is measured with a new cluster.
    #[arg(long, value_delimiter = ',', default_value = "10,200")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    followers: Vec<u16>,
    /// The seconds for which idle traffic is measured.
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u64).range(1..))]
    idle_seconds: u64,
    /// The number of consumers with which a follower and a member join. 0 leaves that out.
    #[arg(long, default_value_t = 100_000)]
    consumers: usize,
}

/// Prints all figures. It fails if a limit wasn't exact.
pub async fn run(place: &TestBed, binary: &Path, options: &FollowerOptions) -> Result<()> {
    let idle_period = Duration::from_secs(options.idle_seconds);
    let mut is_exact = true;
    for count in &options.followers {
        is_exact &= measure(place, binary, usize::from(*count), idle_period).await?;
    }

    if options.consumers > 0 {
        joining::compare_with_a_member(place, binary, options.consumers).await?;
    }
    ensure!(is_exact, "a limit of {LIMIT} has allowed another number");
    Ok(())
}

/// Prints the figures for one number of followers, and returns whether the limit was exact.
async fn measure(
    place: &TestBed,
    binary: &Path,
    count: usize,
    idle_period: Duration,
) -> Result<bool> {
    let mut fleet = Fleet::without_followers(place, binary).await?;
    tokio::time::sleep(AFTERMATH).await;
    let memory_without = fleet.memory_of_members_kb();

    fleet.add_followers(place, binary, count).await?;
    say(&format!("{MEMBERS} members and {count} followers:"));
    let idle_messages = fleet.measure_idle_traffic(idle_period).await?;
    let memory_when_idle = fleet.memory_of_members_kb();

    fleet.measure_revocations(idle_messages).await?;
    for (what, path) in [
        ("key-auth", private_path(REVOCATIONS)),
        ("a shared limit", "/limited".to_owned()),
    ] {
        let messages = fleet.messages_per_request(&path, idle_messages).await?;
        say(&format!(
            "  messages per request with {what}: {messages:.2}"
        ));
    }
    let is_exact = fleet.use_up_limits().await?;

    let [idle, at_the_end] = [memory_when_idle, fleet.memory_of_members_kb()]
        .map(|memory| (memory - memory_without) / count as f64);
    say(&format!(
        "  the members' memory per follower: {idle:.0} kB when idle, and {at_the_end:.0} kB at the \
        end, which includes the changes and counters"
    ));
    Ok(is_exact)
}

/// The path at which this consumer's key is checked.
fn private_path(consumer: usize) -> String {
    format!("/private?apikey={}", key(consumer))
}

/// Creates consumers with a key each.
async fn add_consumers(members: &Members, numbers: Range<usize>) -> Result<()> {
    for first in numbers.clone().step_by(BATCH) {
        let mut requests = Vec::new();
        for number in first..numbers.end.min(first + BATCH) {
            let name = username(number);
            let keys = format!("/consumers/{name}/key-auth");
            requests.extend([
                json!({"method": "POST", "path": "/consumers", "body": {"username": name}}),
                json!({"method": "POST", "path": keys, "body": {"key": key(number)}}),
            ]);
        }

        let batch = json!({"requests": requests, "results": false});
        members.post("/batch", batch).await?;
    }
    Ok(())
}

struct Fleet {
    /// They stop before the members do.
    followers: Vec<Follower>,
    members: Members,
}

impl Fleet {
    async fn without_followers(place: &TestBed, binary: &Path) -> Result<Self> {
        let members = Members::start(place, binary, MEMBERS).await?;
        add_consumers(&members, 0..REVOCATIONS + 1).await?;

        let plugin = json!({"name": "key-auth"});
        members.add_route("private", plugin).await?;
        let config = json!({"year": LIMIT, "policy": "cluster"});
        members.add_limit("limited", config).await?;

        Ok(Self {
            followers: Vec::new(),
            members,
        })
    }

    /// Starts followers, and waits until they serve the configuration.
    async fn add_followers(&mut self, place: &TestBed, binary: &Path, count: usize) -> Result<()> {
        for _ in 0..count {
            let follower = Follower::start(place, binary, &self.members).await?;
            self.followers.push(follower);
        }

        until_all_respond(&self.all_proxies(), &private_path(REVOCATIONS), 200).await?;
        tokio::time::sleep(AFTERMATH).await;
        Ok(())
    }

    fn proxies_of_followers(&self) -> Vec<SocketAddr> {
        Vec::from_iter(self.followers.iter().map(|follower| follower.proxy))
    }

    fn all_proxies(&self) -> Vec<SocketAddr> {
        let mut proxies = self.proxies_of_followers();
        proxies.extend(self.members.nodes.iter().map(|member| member.proxy));
        proxies
    }

    fn memory_of_members_kb(&self) -> f64 {
        let processes = self.members.processes().into_iter();
        processes.map(usage::anonymous_mb).sum::<f64>() * 1e3
    }

    fn read_traffic(&self) -> Result<TrafficReading> {
        let followers = Vec::from_iter(self.followers.iter().map(|node| node.process.id()));
        let members = Vec::from_iter(self.members.nodes.iter().map(|node| node.cluster));
        TrafficReading::take(&followers, &members)
    }

    /// Prints the traffic of an idle follower, and returns the messages a second of all of them.
    async fn measure_idle_traffic(&self, period: Duration) -> Result<f64> {
        let before = self.read_traffic()?;
        tokio::time::sleep(period).await;
        let after = self.read_traffic()?;

        let seconds = (after.taken - before.taken).as_secs_f64();
        let bytes = (after.totals.bytes - before.totals.bytes) / seconds;
        let messages = (after.totals.messages - before.totals.messages) / seconds;
        let count = self.followers.len() as f64;
        say(&format!(
            "  an idle follower: {:.1} connections, {:.0} bytes and {:.2} messages a second",
            after.totals.connections / count,
            bytes / count,
            messages / count
        ));
        Ok(messages)
    }

    /// The messages of all followers since a reading, beyond the `idle` ones of each second.
    async fn messages_since(&self, before: &TrafficReading, idle: f64) -> Result<f64> {
        tokio::time::sleep(AFTERMATH).await;
        let after = self.read_traffic()?;

        let sent_anyway = idle * (after.taken - before.taken).as_secs_f64();
        Ok(after.totals.messages - before.totals.messages - sent_anyway)
    }

    /// Revokes keys on a member. Each time lasts from sending that call until the last node has
    /// rejected the key, so it includes a request to each node.
    async fn measure_revocations(&self, idle_messages: f64) -> Result<()> {
        let (proxies, mut admin) = (self.all_proxies(), self.members.admin());
        let before = self.read_traffic()?;

        let mut milliseconds = Vec::new();
        for consumer in 0..REVOCATIONS {
            let path = private_path(consumer);
            until_all_respond(&proxies, &path, 200).await?;

            let credential = format!(
                "/consumers/{}/key-auth/{}",
                username(consumer),
                key(consumer)
            );
            let began = Instant::now();
            let rejection = async {
                until_all_respond(&proxies, &path, 401).await?;
                anyhow::Ok(began.elapsed())
            };
            let revocation = admin.must("DELETE", &credential, &Value::Null);
            let (_, took) = tokio::try_join!(revocation, rejection)?;
            milliseconds.push(took.as_secs_f64() * 1e3);
        }

        let messages = self.messages_since(&before, idle_messages).await?;
        say(&format!(
            "  a revoked key fails on all nodes after {} ms",
            median_and_range(milliseconds.into_iter(), 0)
        ));
        say(&format!(
            "  messages per change and follower: {:.2}",
            messages / (REVOCATIONS * self.followers.len()) as f64
        ));
        Ok(())
    }

    /// Sends one request for each of many clients through the followers.
    async fn messages_per_request(&self, path: &str, idle_messages: f64) -> Result<f64> {
        let before = self.read_traffic()?;
        let statuses = send(&self.proxies_of_followers(), path, 0..REQUESTS).await?;
        ensure!(
            statuses.get(&200) == Some(&REQUESTS),
            "not all requests for {path} got 200: {statuses:?}"
        );

        Ok(self.messages_since(&before, idle_messages).await? / REQUESTS as f64)
    }

    /// Lets clients send too many requests through all nodes. Returns whether each got its limit.
    async fn use_up_limits(&self) -> Result<bool> {
        let proxies = self.all_proxies();
        let requests = (3 * LIMIT).max(3 * proxies.len());
        let expected = BTreeMap::from([(200, LIMIT), (429, requests - LIMIT)]);

        let mut results = Vec::new();
        for client in REQUESTS..REQUESTS + GREEDY_CLIENTS {
            results.push(send(&proxies, "/limited", repeat_n(client, requests)).await?);
        }

        say(&format!(
            "  statuses of {GREEDY_CLIENTS} clients with a limit of {LIMIT}: {results:?}"
        ));
        Ok(results.iter().all(|statuses| *statuses == expected))
    }
}

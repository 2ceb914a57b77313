//! What rate limits cost in a cluster: CPU beside Redis, and memory for many clients.

mod nodes;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use serde_json::json;

use crate::bench::say;
use crate::measure::median_and_range;
use crate::members::on_all_cpus;
use crate::peers::TestBed;
use crate::service::{ChildProcess, free_addresses, program};
use crate::usage::{self, CpuTimes};
use nodes::LimitedCluster;

const POLICIES: [&str; 3] = ["local", "redis", "cluster"];
const CLIENTS: u64 = 5_000;
/// How long after a request nodes may still copy and store its counts.
const AFTERMATH: Duration = Duration::from_secs(2);
/// A request waits for each question to an owner, and again if that owner has to ask others.
const ROUND_TRIPS: [&str; 2] = [
    "troop_cluster_limits_waited_total",
    "troop_cluster_limits_recalls_total",
];

#[derive(Debug, Args)]
pub struct LimitCostOptions {
    /// The sizes of the clusters.
    #[arg(long, value_delimiter = ',', default_value = "3,10,30")]
    nodes: Vec<usize>,
    /// Number of rounds. Each round measures all policies.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Number of requests for each policy in a round.
    #[arg(long, default_value_t = 30_000, value_parser = value_parser!(u64).range(1..))]
    requests: u64,
    /// Sends the requests to this many followers of the cluster, instead of its members.
    #[arg(long, default_value_t = 0)]
    followers: usize,
    /// Number of clients. Fewer clients get higher limits.
    #[arg(long, default_value_t = CLIENTS, value_parser = value_parser!(u64).range(1..=CLIENTS))]
    clients: u64,
}

/// What a request has cost with one policy, in one round.
#[derive(Clone, Copy, Default)]
struct RequestCost {
    cpu_us: f64,
    switches: f64,
    segments: f64,
}

/// The CPU times and the context switches of some processes so far, and the TCP segments of the
/// whole network namespace.
struct UsageReading {
    cpu: Vec<CpuTimes>,
    switches: u64,
    segments: u64,
}

fn sent_segments() -> Option<u64> {
    let statistics = std::fs::read_to_string("/proc/net/snmp").ok()?;
    let mut rows = statistics.lines().filter(|line| line.starts_with("Tcp:"));
    let mut columns = rows.next()?.split(' ').zip(rows.next()?.split(' '));
    columns.find(|(name, _)| *name == "OutSegs")?.1.parse().ok()
}

impl UsageReading {
    fn of(processes: &[u32]) -> Self {
        let pids = processes.iter().copied();
        Self {
            cpu: pids.clone().map(CpuTimes::of_tree).collect(),
            switches: pids.map(usage::context_switches).sum(),
            segments: sent_segments().unwrap_or(0),
        }
    }

    fn since(&self, before: &Self, requests: u64) -> RequestCost {
        let pairs = self.cpu.iter().zip(&before.cpu);
        let cpu: Duration = pairs.map(|(now, before)| now.since(before)).sum();
        RequestCost {
            cpu_us: cpu.as_secs_f64() * 1e6 / requests as f64,
            switches: self.switches.saturating_sub(before.switches) as f64 / requests as f64,
            segments: self.segments.saturating_sub(before.segments) as f64 / requests as f64,
        }
    }
}

/// Compares the policies on clusters of each size, with the limit of the guide.
pub async fn compare_with_redis(
    place: &TestBed,
    binary: &Path,
    options: &LimitCostOptions,
) -> Result<()> {
    for size in &options.nodes {
        let (redis, port) = start_redis(place).await?;
        let mut cluster = LimitedCluster::start(place, binary, *size, options.followers).await?;
        let processes = [cluster.processes(), vec![redis.id()]].concat();

        for policy in POLICIES {
            let server = json!({"host": "127.0.0.1", "port": port});
            let scale = CLIENTS / options.clients;
            let config = json!({"minute": 100 * scale, "hour": 5_000 * scale, "policy": policy,
                "redis": server});
            cluster.add_limit(policy, config).await?;
            cluster.send(policy, CLIENTS, options.clients).await?;
        }
        let trips_before = cluster.metrics(&ROUND_TRIPS).await?;
        tokio::time::sleep(AFTERMATH).await;

        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            rounds.push(measure_round(&mut cluster, &processes, options).await?);
        }

        let trips = cluster.metrics(&ROUND_TRIPS).await? - trips_before;
        say(&format!(
            "{size} members and {} followers, per request:",
            options.followers
        ));
        report(&rounds, trips / (options.rounds * options.requests) as f64);
    }
    Ok(())
}

async fn start_redis(place: &TestBed) -> Result<(ChildProcess, u16)> {
    let server =
        program("redis-server").context("Redis is needed: apt-get install redis-server")?;
    let ([address], folder) = (free_addresses()?, place.folder("redis")?);

    let mut command = on_all_cpus(&server)?;
    command.args(["--bind", "127.0.0.1", "--save", "", "--port"]);
    command.arg(address.port().to_string()).current_dir(&folder);
    let mut redis = ChildProcess::start("redis", &mut command, place.cpus.proxy, &folder)?;
    redis.listens(address).await?;
    Ok((redis, address.port()))
}

async fn measure_round(
    cluster: &mut LimitedCluster,
    processes: &[u32],
    options: &LimitCostOptions,
) -> Result<[RequestCost; 3]> {
    let requests = options.requests;

    // The work that follows the requests counts, but not what idle nodes do in that time.
    let before = UsageReading::of(processes);
    tokio::time::sleep(AFTERMATH).await;
    let idle = UsageReading::of(processes).since(&before, requests);

    let mut costs = [RequestCost::default(); 3];
    for (policy, cost) in POLICIES.into_iter().zip(&mut costs) {
        let before = UsageReading::of(processes);
        let statuses = cluster.send(policy, requests, options.clients).await?;
        ensure!(
            statuses.get(&200) == Some(&requests),
            "not all requests with the policy {policy} got 200: {statuses:?}"
        );
        tokio::time::sleep(AFTERMATH).await;

        *cost = UsageReading::of(processes).since(&before, requests);
        cost.cpu_us -= idle.cpu_us;
        cost.switches -= idle.switches;
        cost.segments -= idle.segments;
    }
    Ok(costs)
}

fn report(rounds: &[[RequestCost; 3]], round_trips: f64) {
    for (at, policy) in POLICIES.iter().enumerate() {
        let cpu = median_and_range(rounds.iter().map(|round| round[at].cpu_us), 0);
        let switches = median_and_range(rounds.iter().map(|round| round[at].switches), 2);
        let segments = median_and_range(rounds.iter().map(|round| round[at].segments), 2);
        say(&format!(
            "  {policy:<8} CPU µs {cpu}, context switches {switches}, TCP segments {segments}"
        ));
    }

    let ratios = rounds
        .iter()
        .map(|[_, redis, cluster]| cluster.cpu_us / redis.cpu_us);
    say(&format!(
        "  CPU of cluster / redis: {}",
        median_and_range(ratios, 2)
    ));
    say(&format!("  round trips of cluster: {round_trips:.2}"));
}

/// Lets each client use up a limit on three nodes, and checks that all of them are then rejected.
pub async fn count_many_clients(place: &TestBed, binary: &Path, clients: u64) -> Result<()> {
    let mut cluster = LimitedCluster::start(place, binary, 3, 0).await?;

    // Like the guide's limit, this takes a short counter and a stored one for each client.
    let config = json!({"minute": 1, "year": 1, "policy": "cluster"});
    cluster.members.add_limit("many", config).await?;

    let mut is_exact = true;
    for expected in [200, 429] {
        let began = Instant::now();
        let statuses = cluster.send("many", clients, clients).await?;
        is_exact &= statuses.get(&expected) == Some(&clients);

        let seconds = began.elapsed().as_secs();
        let owned = ["troop_cluster_limits_windows{role=\"owned\"}"];
        let counters = cluster.metrics(&owned).await? / 3.0;
        say(&format!(
            "expected {expected}, got {statuses:?} in {seconds} s; {counters:.0} counters a node"
        ));
    }

    let peaks = cluster
        .members
        .processes()
        .into_iter()
        .map(usage::peak_resident_mb);
    say(&format!(
        "peak resident MB of a node: {}",
        median_and_range(peaks, 0)
    ));

    let dropped = cluster
        .metrics(&["troop_cluster_limits_overflow_total"])
        .await?;
    ensure!(dropped == 0.0, "the nodes have dropped {dropped} counters");
    ensure!(is_exact, "not all of the {clients} limits were exact");
    Ok(())
}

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

/// The names of the routes, each with its policy. Like the cluster, the second Redis encrypts its
/// connections and keeps two copies of each count.
const ROUTES: [(&str, &str); 4] = [
    ("local", "local"),
    ("redis", "redis"),
    ("tls-replica", "redis"),
    ("cluster", "cluster"),
];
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
        let (plain, plain_port) = start_redis(place, "redis", false, None).await?;
        let (primary, tls_port) = start_redis(place, "primary", true, None).await?;
        let (replica, _) = start_redis(place, "replica", true, Some(tls_port)).await?;
        let mut cluster = LimitedCluster::start(place, binary, *size, options.followers).await?;
        let processes = [
            cluster.processes(),
            vec![plain.id(), primary.id(), replica.id()],
        ]
        .concat();

        for (route, policy) in ROUTES {
            let server = if route == "tls-replica" {
                json!({"host": "127.0.0.1", "port": tls_port, "ssl": true, "ssl_verify": false})
            } else {
                json!({"host": "127.0.0.1", "port": plain_port})
            };
            let scale = CLIENTS / options.clients;
            let config = json!({"minute": 100 * scale, "hour": 5_000 * scale, "policy": policy,
                "redis": server, "fault_tolerant": policy != "redis"});
            cluster.add_limit(route, config).await?;
            cluster.send(route, CLIENTS, options.clients).await?;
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

async fn start_redis(
    place: &TestBed,
    name: &'static str,
    has_tls: bool,
    primary: Option<u16>,
) -> Result<(ChildProcess, u16)> {
    let server =
        program("redis-server").context("Redis is needed: apt-get install redis-server")?;
    let ([address], folder) = (free_addresses()?, place.folder(name)?);
    let port = address.port().to_string();

    let mut command = on_all_cpus(&server)?;
    command.args(["--bind", "127.0.0.1", "--save", ""]);
    command.args(["--repl-diskless-sync-delay", "0"]);
    if has_tls {
        command.args(["--port", "0", "--tls-port", &port]);
        command.args(["--tls-auth-clients", "no", "--tls-replication", "yes"]);
        command.arg("--tls-cert-file").arg(&place.certificate);
        command.arg("--tls-ca-cert-file").arg(&place.certificate);
        command.arg("--tls-key-file").arg(&place.key);
    } else {
        command.args(["--port", &port]);
    }
    if let Some(primary) = primary {
        command.args(["--replicaof", "127.0.0.1", &primary.to_string()]);
    }

    command.current_dir(&folder);
    let mut redis = ChildProcess::start(name, &mut command, place.cpus.proxy, &folder)?;
    redis.listens(address).await?;
    Ok((redis, address.port()))
}

async fn measure_round(
    cluster: &mut LimitedCluster,
    processes: &[u32],
    options: &LimitCostOptions,
) -> Result<[RequestCost; 4]> {
    let requests = options.requests;

    // The work that follows the requests counts, but not what idle nodes do in that time.
    let before = UsageReading::of(processes);
    tokio::time::sleep(AFTERMATH).await;
    let idle = UsageReading::of(processes).since(&before, requests);

    let mut costs = [RequestCost::default(); 4];
    for ((route, _), cost) in ROUTES.into_iter().zip(&mut costs) {
        let before = UsageReading::of(processes);
        let statuses = cluster.send(route, requests, options.clients).await?;
        ensure!(
            statuses.get(&200) == Some(&requests),
            "not all requests to /{route} got 200: {statuses:?}"
        );
        tokio::time::sleep(AFTERMATH).await;

        *cost = UsageReading::of(processes).since(&before, requests);
        cost.cpu_us -= idle.cpu_us;
        cost.switches -= idle.switches;
        cost.segments -= idle.segments;
    }
    Ok(costs)
}

fn report(rounds: &[[RequestCost; 4]], round_trips: f64) {
    for (at, (route, _)) in ROUTES.iter().enumerate() {
        let cpu = median_and_range(rounds.iter().map(|round| round[at].cpu_us), 0);
        let switches = median_and_range(rounds.iter().map(|round| round[at].switches), 2);
        let segments = median_and_range(rounds.iter().map(|round| round[at].segments), 2);
        say(&format!(
            "  {route:<11} CPU µs {cpu}, context switches {switches}, TCP segments {segments}"
        ));
    }

    for at in [1, 2] {
        let ratios = rounds.iter().map(|it| it[3].cpu_us / it[at].cpu_us);
        let (route, ratio) = (ROUTES[at].0, median_and_range(ratios, 2));
        say(&format!("  CPU of cluster / {route}: {ratio}"));
    }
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

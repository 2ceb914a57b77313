//! Nodes that store consumers and get no requests: what the consumers cost, how fast the Admin API
//! lists them, and how fast a new one reaches the other nodes of a cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Bench, Notebook, REST, SETTLE, change_latencies, id, memory};
use crate::admin::Admin;
use crate::documents::{key, username};
use crate::measure::{Metric, Round, Sample};
use crate::scenarios::{IN_CLUSTER, SCENARIOS, Scenario, TROOP};
use crate::troop::{ConfigStore, LaunchCommand, ScenarioError, Troop};
use crate::usage::CpuTimes;

/// The number of consumers in a request to `/batch`.
const BATCH: usize = 1_000;
/// The number of consumers on a page, which is the maximum of the Admin API.
const PAGE_SIZE: usize = 1_000;
/// The filters of pages: none, one tag, both of two tags, and either of them.
const TAG_FILTERS: [&str; 4] = ["", "&tags=half", "&tags=all,half", "&tags=all/half"];
/// The number of writes to a cluster in a round.
const WRITES: usize = 100;
/// How long a write may take to reach all nodes before it counts as lost.
const REPLICATED_WITHIN: Duration = Duration::from_secs(30);
/// How often to ask a node that doesn't have a write yet.
const POLL_EVERY: Duration = Duration::from_millis(5);

impl Bench {
    pub(super) async fn stored(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut round = Round::new();
        for ((alone, launch), (together, _)) in self.builds(TROOP).zip(self.builds(IN_CLUSTER)) {
            let mut single = [self.node(launch, ConfigStore::Embedded).await?];
            let mut cluster = self.three_nodes(launch).await?;
            fill(&mut single, scenario.setup.consumers, with_key).await?;
            fill(&mut cluster, scenario.setup.consumers, with_key).await?;
            tokio::time::sleep(REST).await;
            let (single, cluster) = tokio::try_join!(at_rest(&single), at_rest(&cluster))?;
            round.extend([(alone, single), (together, cluster)]);
        }
        notebook.record(round);
        Ok(())
    }

    /// Measures how long the Admin API takes for a page of consumers, and for a search of them.
    pub(super) async fn listed(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut single = [self.node(&self.launch, ConfigStore::Embedded).await?];
        fill(&mut single, scenario.setup.consumers, with_tags).await?;
        let admin = &mut single[0].admin;
        let search = format!("/consumers?q={}&size=1", username(9_999));

        for _ in 0..self.effort.rounds_of(scenario) {
            let mut slowest_page_ms: f64 = 0.0;
            for filter in TAG_FILTERS {
                let path = format!("/consumers?size={PAGE_SIZE}{filter}");
                slowest_page_ms = slowest_page_ms.max(list_ms(admin, &path, PAGE_SIZE).await?);
            }
            let search_ms = list_ms(admin, &search, 1).await?;

            let figures = Sample::from([
                (Metric::PageMs, slowest_page_ms),
                (Metric::SearchMs, search_ms),
            ]);
            notebook.record(Round::from([(TROOP, figures)]));
        }
        Ok(())
    }

    /// Measures how long a write takes to be in effect on all nodes of a cluster.
    pub(super) async fn replicated(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut cluster = self.three_nodes(&self.launch).await?;
        // A write only waits for the nodes that gossip has already shown to be alive.
        tokio::time::sleep(REST).await;

        for round in 0..self.effort.rounds_of(scenario) {
            let mut times = Vec::new();
            for number in round * WRITES..(round + 1) * WRITES {
                times.push(replicate(&mut cluster, number).await?);
            }
            notebook.record(Round::from([(IN_CLUSTER, change_latencies(times))]));
        }
        Ok(())
    }

    /// Starts a node that has the plain routes, and may use two CPUs.
    async fn node(
        &self,
        launch: &LaunchCommand,
        store: ConfigStore,
    ) -> Result<Troop, ScenarioError> {
        let launch = launch.on_two_cpus(self.place.cpus, 1);
        launch.start(&self.place, &SCENARIOS[0].setup, store).await
    }

    /// Starts a cluster, and waits until all of its nodes have the configuration.
    async fn three_nodes(&self, launch: &LaunchCommand) -> Result<[Troop; 3], ScenarioError> {
        let first = self.node(launch, ConfigStore::Clustered).await?;
        let joining = ConfigStore::Joining(first.cluster);
        let second = self.node(launch, joining).await?;
        let third = self.node(launch, joining).await?;

        let mut cluster = [first, second, third];
        until_all_have(&mut cluster, "/routes/all").await?;
        Ok(cluster)
    }
}

/// A request in a batch.
fn post(path: &str, body: Value) -> Value {
    json!({"method": "POST", "path": path, "body": body})
}

/// The requests that create a consumer and its key.
fn with_key(number: usize) -> Vec<Value> {
    let keys = format!("/consumers/{}/key-auth", username(number));
    vec![
        post("/consumers", json!({"username": username(number)})),
        post(&keys, json!({"key": key(number)})),
    ]
}

/// The request that creates a consumer with the tags that [`TAG_FILTERS`] ask for.
fn with_tags(number: usize) -> Vec<Value> {
    let tags = if number.is_multiple_of(2) {
        json!(["all", "half"])
    } else {
        json!(["all"])
    };
    let consumer = json!({"username": username(number), "tags": tags});
    vec![post("/consumers", consumer)]
}

/// Sends consumers to the first node, and waits until all nodes have them.
async fn fill(
    nodes: &mut [Troop],
    consumers: usize,
    requests_of: fn(usize) -> Vec<Value>,
) -> Result<()> {
    for first in (0..consumers).step_by(BATCH) {
        let numbers = first..consumers.min(first + BATCH);
        let requests: Vec<Value> = numbers.flat_map(requests_of).collect();
        let batch = json!({"requests": requests, "results": false});
        nodes[0].admin.must("POST", "/batch", &batch).await?;
    }
    until_all_have(nodes, &format!("/consumers/{}", username(consumers - 1))).await
}

/// The milliseconds that it takes to get and parse a list, which must have this many rows.
async fn list_ms(admin: &mut Admin, path: &str, rows: usize) -> Result<f64> {
    let began = Instant::now();
    let list = admin.must("GET", path, &Value::Null).await?;
    let took = began.elapsed();

    let found = list["data"].as_array().map_or(0, Vec::len);
    ensure!(found == rows, "GET {path}: {found} rows instead of {rows}");
    Ok(took.as_secs_f64() * 1e3)
}

/// Creates a consumer on the node whose turn it is, and returns how long that took. Fails if a node
/// doesn't have the consumer afterwards.
async fn replicate(cluster: &mut [Troop], number: usize) -> Result<Duration> {
    let path = format!("/consumers/{}", username(number));
    let turn = number % cluster.len();

    let began = Instant::now();
    cluster[turn].admin.must("PUT", &path, &json!({})).await?;
    let mut took = began.elapsed();

    // The response only waits 500 ms for the other nodes. If one is slower, as on a busy machine,
    // the write counts until that node has it.
    for node in cluster {
        while let Err(error) = node.admin.must("GET", &path, &Value::Null).await {
            ensure!(began.elapsed() < REPLICATED_WITHIN, error);
            tokio::time::sleep(POLL_EVERY).await;
            took = began.elapsed();
        }
    }
    Ok(took)
}

async fn until_all_have(nodes: &mut [Troop], path: &str) -> Result<()> {
    for node in nodes {
        // after an error, the next call opens another connection
        while node.admin.must("GET", path, &Value::Null).await.is_err() {
            tokio::time::sleep(SETTLE).await;
        }
    }
    Ok(())
}

/// The highest figures of these nodes.
async fn at_rest(nodes: &[Troop]) -> Result<Sample> {
    let (mut before, began) = (Vec::new(), Instant::now());
    for node in nodes {
        let pid = id(node.running.pid)?;
        before.push((pid, CpuTimes::of_tree(pid)));
    }
    tokio::time::sleep(REST).await;

    let mut highest = Sample::new();
    for (pid, before) in before {
        let cpu = CpuTimes::of_tree(pid).since(&before);
        let share = cpu.div_duration_f64(began.elapsed()) * 100.0;
        for (metric, value) in memory(pid).into_iter().chain([(Metric::IdleCpu, share)]) {
            let so_far = highest.entry(metric).or_insert(value);
            *so_far = value.max(*so_far);
        }
    }
    Ok(highest)
}

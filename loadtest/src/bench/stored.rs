//! What stored consumers cost a node that gets no requests, alone and in a cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};

use super::{Bench, Notebook, REST, SETTLE, id};
use crate::documents::{key, username};
use crate::measure::{Metric, Round, Sample};
use crate::scenarios::{IN_CLUSTER, SCENARIOS, Scenario, TROOP};
use crate::troop::{ConfigStore, ScenarioError, Troop};
use crate::usage::{CpuTimes, resident_mb};

/// The number of consumers in a request to `/batch`.
const BATCH: usize = 1_000;

impl Bench {
    pub(super) async fn stored(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut round = Round::new();
        for ((alone, launch), (together, _)) in self.builds(TROOP).zip(self.builds(IN_CLUSTER)) {
            let launch = launch.on_two_cpus(self.place.cpus, 1);
            let start = |store| launch.start(&self.place, &SCENARIOS[0].setup, store);
            let mut single = [start(ConfigStore::Embedded).await?];
            let first = start(ConfigStore::Clustered).await?;
            let joining = ConfigStore::Joining(first.cluster);
            let mut cluster = [first, start(joining).await?, start(joining).await?];
            fill(&mut single, scenario.setup.consumers).await?;
            fill(&mut cluster, scenario.setup.consumers).await?;
            tokio::time::sleep(REST).await;
            let (single, cluster) = tokio::try_join!(at_rest(&single), at_rest(&cluster))?;
            round.extend([(alone, single), (together, cluster)]);
        }
        notebook.record(round);
        Ok(())
    }
}

/// Sends consumers to the first node, and waits until all nodes have them.
async fn fill(nodes: &mut [Troop], consumers: usize) -> Result<()> {
    until_all_have(nodes, "/routes/all").await?;
    let post = |path: &str, body: Value| json!({"method": "POST", "path": path, "body": body});
    for first in (0..consumers).step_by(BATCH) {
        let mut requests = Vec::new();
        for n in first..consumers.min(first + BATCH) {
            let keys = format!("/consumers/{}/key-auth", username(n));
            requests.push(post("/consumers", json!({"username": username(n)})));
            requests.push(post(&keys, json!({"key": key(n)})));
        }
        let batch = json!({"requests": requests, "results": false});
        nodes[0].admin.must("POST", "/batch", &batch).await?;
    }
    until_all_have(nodes, &format!("/consumers/{}", username(consumers - 1))).await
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
    let (mut cpu, mut memory) = (Duration::ZERO, 0.0);
    for (pid, before) in before {
        cpu = CpuTimes::of_tree(pid).since(&before).max(cpu);
        memory = resident_mb(pid).max(memory);
    }
    let share = cpu.div_duration_f64(began.elapsed()) * 100.0;
    Ok(Sample::from([
        (Metric::Rss, memory),
        (Metric::IdleCpu, share),
    ]))
}

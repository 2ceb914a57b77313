//! Open streams of server-sent events.

use std::time::Duration;

use anyhow::{Result, anyhow};

use super::{Bench, Notebook, SETTLE, id, memory, say};
use crate::documents::requests;
use crate::load::events::Streams;
use crate::measure::{Metric, Round, Sample};
use crate::peers::RunningGateway;
use crate::scenarios::{DIRECT, Scenario, TROOP};
use crate::troop::{ConfigStore, ScenarioError};
use crate::usage::{CpuTimes, anonymous_mb};

/// Memory hardly varies, and a round takes long.
const MAX_ROUNDS: usize = 3;
/// The longest time between two events of all streams.
const GAP: Duration = Duration::from_millis(2);
/// The longest time between two events of a stream.
const PERIOD: Duration = Duration::from_secs(1);
/// The maximum time to wait for the last events.
const ARRIVED: Duration = Duration::from_millis(500);

impl Bench {
    /// Each round starts new processes, since the memory of streams is not always returned to the
    /// system.
    pub(super) async fn events(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        for _ in 0..self.effort.rounds_of(scenario).min(MAX_ROUNDS) {
            let mut round = Round::new();
            let direct = self
                .streams(scenario, self.place.live.address, None)
                .await?;
            let first_byte = direct.get(&Metric::FirstByte).copied().unwrap_or_default();
            round.insert(DIRECT, direct);
            for peer in self
                .peers
                .iter()
                .filter(|peer| peer.gets_same_requests(scenario.beside))
            {
                let running = peer.start(&self.place).await?;
                round.insert(
                    peer.name(),
                    self.through(scenario, &running, first_byte).await?,
                );
            }
            let reference = scenario.reference.map(|run| (run.name, run.setup));
            for (name, setup) in [(TROOP, scenario.setup)].into_iter().chain(reference) {
                let troop = self
                    .launch
                    .start(&self.place, &setup, ConfigStore::Declared)
                    .await?;
                round.insert(
                    name,
                    self.through(scenario, &troop.running, first_byte).await?,
                );
            }
            notebook.record(round);
        }
        Ok(())
    }

    async fn through(
        &self,
        scenario: &Scenario,
        running: &RunningGateway,
        direct: f64,
    ) -> Result<Sample> {
        let mut sample = self
            .streams(scenario, running.listeners.http, Some(id(running.pid)?))
            .await?;
        if let Some(first) = sample.get(&Metric::FirstByte).copied() {
            sample.insert(Metric::FirstByteAdded, first - direct);
        }
        Ok(sample)
    }

    async fn streams(
        &self,
        scenario: &Scenario,
        address: std::net::SocketAddr,
        pid: Option<u32>,
    ) -> Result<Sample> {
        let live = &self.place.live;
        let count = scenario.asks.connections.min(self.effort.streams);
        let requests = requests(&scenario.asks, &scenario.setup, address).await?;
        let request = &requests.http1[0];
        // one stream allocates the shared buffers, which should not count
        Streams::open(address, request, 1, live).await.close().await;
        live.close();
        let before = pid.map(anonymous_mb);
        let streams = Streams::open(address, request, count, live).await;
        if !live.streams(count).await {
            let failed = streams.close().await.failed;
            return Err(anyhow!(
                "only {} of {count} streams are open, {failed} failed",
                live.open()
            ));
        }
        let period = PERIOD.min(GAP * u32::try_from(count)?);
        let rounds = self.effort.window.div_duration_f64(period).ceil() as u64;
        let cpu = || CpuTimes::of_tree(pid.unwrap_or(0));
        let cpu_before = cpu();
        live.emit(rounds, period).await?;
        tokio::time::sleep(ARRIVED).await;
        let cpu = cpu().since(&cpu_before);
        let after = pid.map(memory);
        let seen = streams.close().await;
        let refused = live.close();
        if refused > 0 {
            say(&format!("  {refused} events could not be sent at once"));
        }
        tokio::time::sleep(SETTLE).await;
        let mut sample = Sample::from([
            (Metric::FirstByte, seen.first.latency_us(0.5) / 1e3),
            (Metric::EventP50, seen.delays.latency_us(0.5) / 1e3),
            (Metric::EventP99, seen.delays.latency_us(0.99) / 1e3),
            (Metric::Joined, seen.joined as f64),
            (Metric::Delayed, seen.delayed as f64),
            (Metric::Failed, seen.failed as f64),
        ]);
        if let (Some(before), Some(after)) = (before, after) {
            let added_mb = after[&Metric::Anonymous] - before;
            sample.insert(Metric::StreamKb, added_mb * 1e3 / count as f64);
            sample.extend(after);
            sample.insert(Metric::CpuUs, cpu.as_secs_f64() * 1e6 / seen.events as f64);
        }
        Ok(sample)
    }
}

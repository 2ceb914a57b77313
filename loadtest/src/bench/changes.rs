//! Configuration changes: their effect on requests, their CPU time, and their effect on memory.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{Bench, Notebook, REST, change_latencies, id, memory, open_address, sample};
use crate::admin::Admin;
use crate::documents::{SERVICE, document, username};
use crate::load::schedule::{Pacer, Schedule};
use crate::load::{self, LoadPlan, Pace};
use crate::measure::{Metric, Round, Sample};
use crate::scenarios::{CHANGING, QUIET, Scenario, TROOP};
use crate::troop::{ConfigStore, ScenarioError};
use crate::usage::{CpuTimes, anonymous_mb};

/// Changes per second under load.
const RATE: f64 = 100.0;
/// The number of connections to the Admin API under load.
const WRITERS: usize = 4;

/// The subjects whose changes are compared when each route has a plugin.
pub const ROUTE_CHANGE: &str = "troop, a route";
pub const GLOBAL_CHANGE: &str = "troop, a global plugin";
pub const CONSUMER_CHANGE: &str = "troop, a consumer's plugin";
/// Each of these subjects makes this many changes in its turn.
const CHANGES_PER_TURN: usize = 50;

impl Bench {
    pub(super) async fn changing(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let troop = self
            .launch
            .start(&self.place, &scenario.setup, ConfigStore::Embedded)
            .await?;
        let pid = id(troop.running.pid)?;
        let plan = self
            .plan(
                &scenario.asks,
                &scenario.setup,
                open_address(&troop.running.listeners, scenario.asks.protocol)?,
            )
            .await?;
        let greatest = load::run(plan.clone(), pid).await?.rate();
        notebook.notes.push(format!(
            "greatest rate {greatest:.0}/s, measured at {:.0}/s",
            greatest / 2.0
        ));
        let plan = LoadPlan {
            pace: Pace::Open(greatest / 2.0),
            ..plan
        };
        for _ in 0..self.effort.rounds_of(scenario) {
            let quiet = load::run(plan.clone(), pid).await?;
            let (changing, written) = self
                .while_changing(plan.clone(), pid, troop.admin.address())
                .await?;
            let mut under = sample(&changing, pid);
            under.extend(written);
            notebook.record(Round::from([
                (QUIET, sample(&quiet, pid)),
                (CHANGING, under),
            ]));
        }
        Ok(())
    }

    /// Measures requests while the configuration changes constantly.
    async fn while_changing(
        &self,
        plan: LoadPlan,
        pid: u32,
        admin: SocketAddr,
    ) -> Result<(load::LoadResult, Sample)> {
        let count = ((plan.warm_up + plan.window).as_secs_f64() * RATE) as u64;
        let pacer = Rc::new(Pacer::new(Schedule::new(Instant::now(), RATE), count));
        let (done, failed) = (Rc::new(Cell::new(0_u64)), Rc::new(Cell::new(0_u64)));
        let began = Instant::now();
        let mut writers = JoinSet::new();
        for number in 0..WRITERS {
            let (pacer, done, failed) = (Rc::clone(&pacer), Rc::clone(&done), Rc::clone(&failed));
            writers.spawn_local(async move {
                let mut changes =
                    RouteChanges::new(Admin::new(admin), format!("changing-{number}"));
                while pacer.take().await.is_some() {
                    let counter = if changes.next().await.is_ok() {
                        &done
                    } else {
                        &failed
                    };
                    counter.set(counter.get() + 1);
                }
            });
        }
        let writing = async {
            pacer.run().await?;
            while writers.join_next().await.is_some() {}
            Ok::<_, anyhow::Error>(began.elapsed())
        };
        let (outcome, written) = tokio::join!(load::run(plan, pid), writing);
        let written = written?;
        let rate = done.get() as f64 / written.as_secs_f64();
        Ok((
            outcome?,
            Sample::from([
                (Metric::ChangeRate, rate),
                (Metric::ChangeFailed, failed.get() as f64),
            ]),
        ))
    }

    pub(super) async fn reconfigured(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let troop = self
            .launch
            .start(&self.place, &scenario.setup, ConfigStore::Embedded)
            .await?;
        let pid = id(troop.running.pid)?;
        self.warm(scenario, &troop.running.listeners, pid).await?;
        let mut changes = RouteChanges::new(troop.admin, "changing".to_owned());
        let mut costs = ChangeCosts::begin(pid, self.effort.changes);
        for _ in 0..self.effort.changes {
            let began = Instant::now();
            changes.next().await?;
            costs.made_one(began.elapsed());
        }
        notebook
            .notes
            .push(format!("{} changes", self.effort.changes));
        let mut round = Round::from([(TROOP, costs.end().await)]);

        round.extend(
            self.compare_changes(scenario, &mut changes.admin, pid)
                .await?,
        );
        notebook.record(round);
        Ok(())
    }

    /// Gives each route and consumer a plugin. Then measures the CPU time of changing a route, a
    /// global plugin and a consumer's plugin, in turns.
    async fn compare_changes(
        &self,
        scenario: &Scenario,
        admin: &mut Admin,
        pid: u32,
    ) -> Result<Round> {
        let restriction = |number: usize| {
            let address = format!("10.0.{}.{}", number / 256 % 256, number % 256);
            json!({"name": "ip-restriction", "config": {"deny": [address]}})
        };
        let of_routes = (0..scenario.setup.routes).map(|n| {
            let path = format!("/routes/route-{n}/plugins");
            json!({"method": "POST", "path": path, "body": {"name": "correlation-id"}})
        });
        let of_consumers = (1..scenario.setup.consumers).map(|n| {
            let path = format!("/consumers/{}/plugins", username(n));
            json!({"method": "POST", "path": path, "body": restriction(0)})
        });
        for requests in Vec::from_iter(of_routes.chain(of_consumers)).chunks(1_000) {
            let batch = json!({"requests": requests, "results": false});
            admin.must("POST", "/batch", &batch).await?;
        }

        let mut subjects = vec![(ROUTE_CHANGE, "/routes/route-0".to_owned(), Duration::ZERO)];
        for (subject, plugins) in [
            (GLOBAL_CHANGE, "/plugins".to_owned()),
            (
                CONSUMER_CHANGE,
                format!("/consumers/{}/plugins", username(0)),
            ),
        ] {
            let plugin = admin.must("POST", &plugins, &restriction(0)).await?;
            let id = plugin["id"].as_str().context("a plugin has no ID")?;
            subjects.push((subject, format!("/plugins/{id}"), Duration::ZERO));
        }
        tokio::time::sleep(REST).await;

        let numbers = Vec::from_iter(1..=self.effort.changes);
        for turn in numbers.chunks(CHANGES_PER_TURN) {
            for (subject, path, cpu) in &mut subjects {
                let before = CpuTimes::of_tree(pid);
                for &number in turn {
                    let change = match *subject {
                        ROUTE_CHANGE => json!({"paths": [format!("/compared/{number}")]}),
                        _ => restriction(number),
                    };
                    admin.must("PATCH", path, &change).await?;
                }
                *cpu += CpuTimes::of_tree(pid).since(&before);
            }
        }

        let samples = subjects.into_iter().map(|(subject, _, cpu)| {
            let cpu_ms = cpu.as_secs_f64() * 1e3 / numbers.len() as f64;
            (subject, Sample::from([(Metric::ChangeCpu, cpu_ms)]))
        });
        Ok(samples.collect())
    }

    pub(super) async fn reloaded(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut troop = self
            .launch
            .start(&self.place, &scenario.setup, ConfigStore::Declared)
            .await?;
        let pid = id(troop.running.pid)?;
        self.warm(scenario, &troop.running.listeners, pid).await?;
        let sinks = self.place.sinks(self.place.directory.path());
        let mut document = document(
            &scenario.setup,
            &troop.plugins,
            self.place.upstream,
            self.place.live.address,
            &sinks,
        );
        let mut costs = ChangeCosts::begin(pid, self.effort.changes);
        for number in 0..self.effort.changes {
            // an unchanged configuration could be skipped
            document["services"][0]["tags"] = json!([format!("version-{number}")]);
            let began = Instant::now();
            troop.admin.must("POST", "/config", &document).await?;
            costs.made_one(began.elapsed());
        }
        notebook
            .notes
            .push(format!("{} documents", self.effort.changes));
        notebook.record(Round::from([(TROOP, costs.end().await)]));
        Ok(())
    }

    /// Sends some requests, so that the buffers of connections are allocated before memory is
    /// measured.
    async fn warm(
        &self,
        scenario: &Scenario,
        listeners: &crate::peers::GatewayAddresses,
        pid: u32,
    ) -> Result<()> {
        load::run(
            self.plan(&scenario.asks, &scenario.setup, listeners.http)
                .await?,
            pid,
        )
        .await?;
        tokio::time::sleep(REST).await;
        Ok(())
    }
}

/// Measures changes, one after the other.
struct ChangeCosts {
    pid: u32,
    /// The total number of changes.
    count: usize,
    /// How long each of the changes so far took.
    times: Vec<Duration>,
    began: Instant,
    cpu: CpuTimes,
    /// Anonymous memory before the changes and after a tenth of them. This shows whether it keeps
    /// growing.
    before: f64,
    tenth: f64,
}

impl ChangeCosts {
    fn begin(pid: u32, count: usize) -> Self {
        let before = anonymous_mb(pid);
        Self {
            pid,
            count,
            times: Vec::with_capacity(count),
            began: Instant::now(),
            cpu: CpuTimes::of_tree(pid),
            before,
            tenth: before,
        }
    }

    fn made_one(&mut self, took: Duration) {
        self.times.push(took);
        if self.times.len() * 10 == self.count {
            self.tenth = anonymous_mb(self.pid);
        }
    }

    async fn end(self) -> Sample {
        let n = self.times.len() as f64;
        let cpu_ms = CpuTimes::of_tree(self.pid).since(&self.cpu).as_secs_f64() * 1e3 / n;
        let rate = n / self.began.elapsed().as_secs_f64();

        tokio::time::sleep(REST).await;
        let mut figures = memory(self.pid);
        let after = figures[&Metric::Anonymous];
        figures.extend([
            (Metric::MemoryBefore, self.before),
            (Metric::MemoryTenth, self.tenth),
            (Metric::MemoryRatio, after / self.before),
            (Metric::ChangeCpu, cpu_ms),
            (Metric::ChangeRate, rate),
        ]);
        figures.extend(change_latencies(self.times));
        figures
    }
}

/// The changes of one writer, which all affect the proxy: it creates, changes and deletes a route.
struct RouteChanges {
    admin: Admin,
    route: String,
    number: usize,
}

impl RouteChanges {
    fn new(admin: Admin, name: String) -> Self {
        Self {
            admin,
            route: format!("/routes/{name}"),
            number: 0,
        }
    }

    async fn next(&mut self) -> Result<()> {
        let (method, body) = match self.number % 3 {
            0 => (
                "PUT",
                json!({"paths": [format!("/changing/{}", self.number)],
                    "service": {"name": SERVICE}}),
            ),
            1 => (
                "PATCH",
                json!({"paths": [format!("/changed/{}", self.number)]}),
            ),
            _ => ("DELETE", Value::Null),
        };
        self.number += 1;
        self.admin
            .must(method, &self.route, &body)
            .await
            .map(drop)
            .context("a change was refused")
    }
}

//! Runs scenarios: starts the required processes, measures in interleaved rounds, and stops
//! everything.

pub mod changes;
mod events;
mod hanging;
mod overload;
mod requests;
mod stored;

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::load::{LoadPlan, LoadResult, Pace, Protocol};
use crate::measure::{Metric, Round, Sample};
use crate::peers::{GatewayAddresses, PeerGateway, TestBed};
use crate::scenarios::{NGINX, Scenario, ScenarioKind, TROOP, packaged};
use crate::troop::{ConfigStore, LaunchCommand, ScenarioError, facts};
use crate::usage::{anonymous_mb, resident_mb};

/// The maximum duration of a scenario.
const LONGEST: Duration = Duration::from_secs(20 * 60);
/// The pause before memory is measured.
const SETTLE: Duration = Duration::from_secs(1);
/// The pause after which Troop has returned its free memory.
const REST: Duration = Duration::from_secs(10);

/// The effort for a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    pub rounds: Option<usize>,
    /// The duration of one measurement.
    pub window: Duration,
    pub warm_up: Duration,
    /// The maximum number of open event streams.
    pub streams: usize,
    /// The number of configuration changes.
    pub changes: usize,
}

impl Effort {
    /// A figure in the summary needs a confidence interval, which takes more rounds than the rest.
    fn rounds_of(&self, scenario: &Scenario) -> usize {
        let usual = match scenario.figures {
            [] => 3,
            _ if scenario.needs_many_rounds => 45,
            _ => 15,
        };
        self.rounds.unwrap_or(usual).max(1)
    }
}

/// The result of a scenario.
pub struct Finding {
    pub scenario: &'static Scenario,
    pub state: FindingState,
    pub rounds: Vec<Round>,
    pub notes: Vec<String>,
    pub took: Duration,
}

pub enum FindingState {
    Measured,
    /// Troop does not support it.
    NotAvailable(String),
    Failed(String),
}

/// The setup of all measurements.
pub struct Bench {
    pub place: TestBed,
    pub launch: LaunchCommand,
    /// The profile-guided build.
    pub package: Option<LaunchCommand>,
    pub peers: Vec<PeerGateway>,
    pub effort: Effort,
}

/// The rounds and notes of the current scenario.
#[derive(Default)]
struct Notebook {
    rounds: Vec<Round>,
    notes: Vec<String>,
}

impl Bench {
    /// Runs a scenario.
    pub async fn measure(&self, scenario: &'static Scenario) -> Finding {
        say(&format!("{}: {}", scenario.name, scenario.title));
        let began = Instant::now();
        let mut notebook = Notebook::default();
        let measuring = async {
            match scenario.kind {
                ScenarioKind::Requests => self.requests(scenario, &mut notebook).await,
                ScenarioKind::FixedRate => self.fixed_rate(scenario, &mut notebook).await,
                ScenarioKind::LowRate => self.low_rate(scenario, &mut notebook).await,
                ScenarioKind::Events => self.events(scenario, &mut notebook).await,
                ScenarioKind::Changing => self.changing(scenario, &mut notebook).await,
                ScenarioKind::Reconfigured => self.reconfigured(scenario, &mut notebook).await,
                ScenarioKind::Reloaded => self.reloaded(scenario, &mut notebook).await,
                ScenarioKind::Workers => self.workers(scenario, &mut notebook).await,
                ScenarioKind::Stored => self.stored(scenario, &mut notebook).await,
                ScenarioKind::Listed => self.listed(scenario, &mut notebook).await,
                ScenarioKind::Replicated => self.replicated(scenario, &mut notebook).await,
                ScenarioKind::Hanging => self.hanging(scenario, &mut notebook).await,
                ScenarioKind::Overload(load) => self.overload(scenario, load, &mut notebook).await,
                ScenarioKind::Idle => self.idle(scenario, &mut notebook).await,
            }
        };
        let done = tokio::time::timeout(LONGEST, measuring).await;
        let state = match done {
            Ok(Ok(())) => FindingState::Measured,
            Ok(Err(ScenarioError::NotAvailable(why))) => FindingState::NotAvailable(why),
            Ok(Err(ScenarioError::Failed(error))) => FindingState::Failed(format!("{error:#}")),
            Err(_) => FindingState::Failed("took too long".to_owned()),
        };
        match &state {
            FindingState::Measured => {}
            FindingState::NotAvailable(why) => say(&format!("  not available: {why}")),
            FindingState::Failed(why) => say(&format!("  failed: {why}")),
        }
        Finding {
            scenario,
            state,
            rounds: notebook.rounds,
            notes: notebook.notes,
            took: began.elapsed(),
        }
    }

    /// The builds of Troop, each with its name for this subject.
    fn builds(&self, name: &'static str) -> impl Iterator<Item = (&'static str, &LaunchCommand)> {
        let package = self.package.as_ref().map(|launch| (packaged(name), launch));
        [(name, &self.launch)].into_iter().chain(package)
    }

    /// Measures the memory of gateways before their first request, and the size of Troop's binary.
    async fn idle(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut round = Round::new();
        for peer in self
            .peers
            .iter()
            .filter(|peer| peer.gets_same_requests(scenario.beside))
        {
            let running = peer.start(&self.place).await?;
            tokio::time::sleep(SETTLE).await;
            round.insert(peer.name(), running.pid.map(memory).unwrap_or_default());
        }
        for (name, launch) in self.builds(TROOP) {
            let troop = launch
                .start(&self.place, &scenario.setup, ConfigStore::Declared)
                .await?;
            tokio::time::sleep(SETTLE).await;
            let (_, size) = facts(&launch.binary)?;
            let mut figures = memory(id(troop.running.pid)?);
            figures.insert(Metric::BinaryMb, size);
            round.insert(name, figures);
        }
        notebook.record(round);
        Ok(())
    }

    /// Sends load directly to an nginx on the proxy's CPU, to measure the generator itself.
    pub async fn calibrate(&self) -> Result<Vec<(usize, Sample)>> {
        let mut samples = Vec::new();
        // a second upstream on the CPU of the proxy
        let cpus = crate::cpu::Cpus {
            upstream: self.place.cpus.proxy,
            ..self.place.cpus
        };
        let alone = TestBed::prepare(cpus).await?;
        for connections in [1, 64, 256] {
            let asks = crate::scenarios::RequestProfile {
                connections,
                ..crate::scenarios::SCENARIOS[0].asks
            };
            let plan = self
                .plan(&asks, &crate::scenarios::SCENARIOS[0].setup, alone.upstream)
                .await?;
            let pid = alone.upstream_id();
            samples.push((
                connections,
                sample(&crate::load::run(plan, pid).await?, pid),
            ));
        }
        Ok(samples)
    }

    async fn plan(
        &self,
        asks: &crate::scenarios::RequestProfile,
        setup: &crate::scenarios::GatewaySetup,
        address: SocketAddr,
    ) -> Result<LoadPlan> {
        Ok(LoadPlan {
            protocol: asks.protocol,
            address,
            connections: asks.connections,
            requests: crate::documents::requests(asks, setup, address)
                .await?
                .into(),
            pace: Pace::Closed,
            warm_up: self.effort.warm_up,
            window: self.effort.window,
        })
    }
}

impl Notebook {
    /// Adds a round and prints its results.
    fn record(&mut self, round: Round) {
        for (subject, sample) in &round {
            let mut figures = Vec::new();
            for (metric, value) in sample {
                if !metric.only_when_wrong() || *value > 0.0 {
                    figures.push(format!("{} {value:.*}", metric.label(), metric.digits()));
                }
            }
            let compared = round
                .get(NGINX)
                .and_then(|nginx| Some(sample.get(&Metric::CpuUs)? / nginx.get(&Metric::CpuUs)?));
            let compared = compared
                .map(|ratio| format!(" [{ratio:.2} of nginx]"))
                .unwrap_or_default();
            say(&format!(
                "  {}. {subject}: {}{compared}",
                self.rounds.len() + 1,
                figures.join(", ")
            ));
        }
        self.rounds.push(round);
    }
}

/// The address of a gateway for a protocol.
fn address(listeners: &GatewayAddresses, protocol: Protocol) -> Option<SocketAddr> {
    match protocol {
        Protocol::Http1 | Protocol::NewConnection | Protocol::WebSocket => Some(listeners.http),
        Protocol::Http2(_) | Protocol::Grpc(_) | Protocol::GrpcStream(_) => listeners.h2c,
        Protocol::Tcp => listeners.tcp,
        Protocol::Tls | Protocol::TlsHandshake | Protocol::Http2Tls(_) => listeners.https,
    }
}

/// The same, if the gateway listens there.
fn open_address(
    listeners: &GatewayAddresses,
    protocol: Protocol,
) -> Result<SocketAddr, ScenarioError> {
    let address =
        address(listeners, protocol).filter(|address| TcpStream::connect(address).is_ok());
    address.ok_or_else(|| ScenarioError::NotAvailable(format!("no listener for {protocol:?}")))
}

/// The metrics of a run.
fn sample(outcome: &LoadResult, pid: u32) -> Sample {
    let tally = &outcome.tally;
    let mut sample = Sample::from([
        (Metric::Rate, outcome.rate()),
        (Metric::P50, tally.latency_us(0.5) / 1e3),
        (Metric::P99, tally.latency_us(0.99) / 1e3),
        (Metric::P999, tally.latency_us(0.999) / 1e3),
        (Metric::LoadUs, outcome.own_cpu_us()),
        (Metric::Failed, tally.failed as f64),
        (Metric::Not2xx, tally.not_2xx as f64),
        (Metric::Wrong, tally.wrong as f64),
    ]);
    if pid > 0 {
        sample.insert(Metric::CpuUs, outcome.cpu_us());
        sample.insert(Metric::Capacity, 1e6 / outcome.cpu_us());
        sample.insert(Metric::Busy, outcome.busy() * 100.0);
        sample.extend(memory(pid));
    }
    sample
}

/// The resident and the anonymous memory of a gateway, with all of its processes.
fn memory(pid: u32) -> Sample {
    Sample::from([
        (Metric::Rss, resident_mb(pid)),
        (Metric::Anonymous, anonymous_mb(pid)),
    ])
}

/// The median and the 99th percentile of the times that changes took. There must be at least one.
fn change_latencies(mut times: Vec<Duration>) -> Sample {
    times.sort_unstable();
    let percentile_ms = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e3;
    Sample::from([
        (Metric::ChangeP50, percentile_ms(50)),
        (Metric::ChangeP99, percentile_ms(99)),
    ])
}

/// Prints a line to standard error.
pub fn say(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}

/// The ID of a process that this program has started.
fn id(pid: Option<u32>) -> Result<u32> {
    pid.context("its process is not known")
}

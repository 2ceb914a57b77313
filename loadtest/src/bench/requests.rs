//! Requests as fast as possible, or at a fixed rate. Each round measures all subjects.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::{Bench, Notebook, SETTLE, open_address, sample};
use crate::admin::Admin;
use crate::equal_work::format::check_record;
use crate::equal_work::{Job, PeerJob, budget, check_policies, processor};
use crate::load::turns::{self, Contender};
use crate::load::{LoadPlan, LoadResult, Pace, Protocol};
use crate::mcp;
use crate::measure::Round;
use crate::peers::{PeerCapacity, PeerGateway, RunningGateway};
use crate::scenarios::{
    GatewaySetup, PeerLoad, ReferenceRun, RequestPath, RequestProfile, SCENARIOS, Scenario, TROOP,
    TWO_PROCESSES,
};
use crate::troop::{ConfigStore, ScenarioError, chosen, load};

/// How long the responses of a subject are checked before it is measured.
const TRIAL: Duration = Duration::from_millis(100);
/// The requests per second of [`Bench::low_rate`].
const LOW_RATE: f64 = 30.0;
/// A shorter measurement at that rate would have too few requests, and miss periodic work.
const LOW_RATE_WINDOW: Duration = Duration::from_secs(2);

/// A gateway that is measured.
struct Subject {
    name: &'static str,
    running: RunningGateway,
    plan: LoadPlan,
}

impl Bench {
    pub(super) async fn requests(
        &self,
        scenario: &'static Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let subjects = self.subjects(scenario, notebook).await?;
        Ok(self.compare(scenario, &subjects, notebook).await?)
    }

    /// Sends requests to each subject at half of the slowest one's maximum rate.
    pub(super) async fn fixed_rate(
        &self,
        scenario: &'static Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut subjects = self.subjects(scenario, notebook).await?;

        let contenders = contenders(&subjects)?;
        turns::round(&contenders, self.effort.warm_up).await?;
        let results = turns::round(&contenders, self.effort.window * 3).await?;
        drop(contenders);
        let rates = results.iter().map(LoadResult::rate);
        let rate = rates.fold(f64::INFINITY, f64::min) / 2.0;
        notebook.notes.push(format!("measured at {rate:.0}/s"));

        for subject in &mut subjects {
            subject.plan.pace = Pace::Open(rate);
        }
        Ok(self.one_by_one(scenario, subjects, notebook).await?)
    }

    /// Sends so few requests that each one wakes the gateway. Its idle time counts, too.
    pub(super) async fn low_rate(
        &self,
        scenario: &'static Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let mut subjects = self.subjects(scenario, notebook).await?;
        for Subject { plan, .. } in &mut subjects {
            plan.pace = Pace::Open(LOW_RATE);
            plan.connections = 1;
            plan.window = plan.window.max(LOW_RATE_WINDOW);
        }
        Ok(self.one_by_one(scenario, subjects, notebook).await?)
    }

    /// Measures all rounds without turns, so that each subject keeps its pace.
    async fn one_by_one(
        &self,
        scenario: &Scenario,
        mut subjects: Vec<Subject>,
        notebook: &mut Notebook,
    ) -> Result<()> {
        for _ in 0..self.effort.rounds_of(scenario) {
            let mut round = Round::new();
            for subject in &subjects {
                let plan = subject.plan.clone();
                let pid = subject.running.pid.unwrap_or(0);
                round.insert(
                    subject.name,
                    sample(&crate::load::run(plan, pid).await?, pid),
                );
            }
            notebook.record(round);

            // No subject should always be the first.
            subjects.rotate_left(1);
        }
        Ok(())
    }

    /// Starts Troop and the peers of a scenario.
    async fn subjects(
        &self,
        scenario: &'static Scenario,
        notebook: &mut Notebook,
    ) -> Result<Vec<Subject>, ScenarioError> {
        let mut subjects = Vec::new();
        let own = ReferenceRun {
            name: TROOP,
            setup: scenario.setup,
            asks: scenario.asks,
        };
        for run in [own].iter().chain(&scenario.reference) {
            for (name, launch) in self.builds(run.name) {
                let troop = launch
                    .start(&self.place, &run.setup, ConfigStore::Declared)
                    .await?;
                if troop.plugins.len() < run.setup.plugins.len() {
                    let plugins = troop.plugins.join(", ");
                    notebook.notes.push(format!("{name} only has {plugins}"));
                }
                subjects.push(
                    self.subject(name, troop.running, &run.asks, &run.setup)
                        .await?,
                );
            }
        }

        let mut peers: Vec<_> = self.peers.iter().collect();
        if let PeerLoad::EqualWork(job) = scenario.beside {
            if job.writes_log() {
                self.add_peers_with_log(scenario, job, &mut subjects)
                    .await?;
                return Ok(subjects);
            }
            self.add_peers_without_log(scenario, job, &mut subjects)
                .await?;

            // Kong takes part if it has the plugins.
            peers.retain(|peer| matches!(peer, PeerGateway::Kong { .. }));
        }
        for peer in peers {
            match self.peer(peer, scenario, None).await {
                Ok(subject) => subjects.extend(subject),
                Err(ScenarioError::NotAvailable(why)) => {
                    notebook.notes.push(format!("{}: {why}", peer.name()))
                }
                Err(ScenarioError::Failed(error)) => {
                    notebook.notes.push(format!("{}: {error:#}", peer.name()))
                }
            }
        }
        Ok(subjects)
    }

    /// Starts the peers that can do a job without a log, and checks that they and Troop do it.
    async fn add_peers_without_log(
        &self,
        scenario: &Scenario,
        job: Job,
        subjects: &mut Vec<Subject>,
    ) -> Result<(), ScenarioError> {
        check_job(scenario, job, &subjects[0]).await?;

        let record = &serde_json::Value::Null;
        let can_do_it = |peer: &&PeerGateway| peer.gets_same_requests(scenario.beside);
        for peer in self.peers.iter().filter(can_do_it) {
            let started = self.peer(peer, scenario, Some(PeerJob { job, record }));
            if let Some(subject) = started.await? {
                check_job(scenario, job, &subject).await?;
                subjects.push(subject);
            }
        }
        Ok(())
    }

    /// Starts peers with the job of the first subject, and checks that all subjects do it. A peer
    /// that doesn't fails the scenario, as it might have been the fastest.
    async fn add_peers_with_log(
        &self,
        scenario: &Scenario,
        job: Job,
        subjects: &mut Vec<Subject>,
    ) -> Result<(), ScenarioError> {
        let log = subjects[0].running.log.as_ref();
        let log = log.context("the scenario has no file-log")?;
        let record = &log.first_record().await.context(TROOP)?;

        for peer in &self.peers {
            let job = PeerJob { job, record };
            subjects.extend(self.peer(peer, scenario, Some(job)).await?);
        }

        for subject in subjects {
            if let Some(log) = &subject.running.log {
                let written = log.first_record().await.context(subject.name)?;
                check_record(&written, record).context(subject.name)?;
            }
            check_job(scenario, job, subject).await?;
        }
        Ok(())
    }

    /// Two workers that share their memory, and two processes on the same CPUs that share nothing.
    pub(super) async fn workers(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let (mut subjects, setup) = (Vec::new(), &scenario.setup);
        for (name, workers) in [(TROOP, 2), (TWO_PROCESSES, 1), (TWO_PROCESSES, 1)] {
            let launch = self.launch.on_two_cpus(self.place.cpus, workers);
            let troop = launch
                .start(&self.place, setup, ConfigStore::Declared)
                .await?;
            let asks = RequestProfile {
                connections: scenario.asks.connections * workers,
                ..scenario.asks
            };
            subjects.push(self.subject(name, troop.running, &asks, setup).await?);
        }
        Ok(self.compare(scenario, &subjects, notebook).await?)
    }

    /// Measures all rounds. Subjects with the same name count as one, with the memory of the first.
    async fn compare(
        &self,
        scenario: &Scenario,
        subjects: &[Subject],
        notebook: &mut Notebook,
    ) -> Result<()> {
        let contenders = contenders(subjects)?;
        let warm_up = turns::round(&contenders, self.effort.warm_up).await?;
        let mut answers: Vec<u64> = warm_up.iter().map(|result| result.tally.answers).collect();

        for _ in 0..self.effort.rounds_of(scenario) {
            let results = turns::round(&contenders, self.effort.window).await?;
            let mut round = Round::new();
            for ((group, result), answers) in groups(subjects).zip(results).zip(&mut answers) {
                *answers += result.tally.answers;
                if let Some(log) = &group[0].running.log {
                    log.count_and_discard()?;
                }
                round.insert(
                    group[0].name,
                    sample(&result, group[0].running.pid.unwrap_or(0)),
                );
            }
            notebook.record(round);
        }

        // A gateway that drops records has done less than the others.
        for (group, answers) in groups(subjects).zip(answers) {
            if let Some(log) = &group[0].running.log {
                log.expect_records(answers).await.context(group[0].name)?;
            }
        }
        Ok(())
    }

    /// Another gateway, if it takes part in the scenario.
    async fn peer(
        &self,
        peer: &PeerGateway,
        scenario: &Scenario,
        job: Option<PeerJob<'_>>,
    ) -> Result<Option<Subject>, ScenarioError> {
        let plain = &SCENARIOS[0];
        let (asks, setup) = match (peer, scenario.beside) {
            (PeerGateway::Kong { admin: Some(_), .. }, _)
            | (PeerGateway::Kong { .. }, PeerLoad::Same) => (&scenario.asks, &scenario.setup),
            _ if peer.gets_same_requests(scenario.beside) => (&scenario.asks, &scenario.setup),
            (PeerGateway::Nginx, PeerLoad::Plain) => (&plain.asks, &plain.setup),
            _ => return Ok(None),
        };
        if let PeerGateway::Kong {
            admin: Some(address),
            ..
        } = peer
        {
            let mut admin = Admin::new(*address);
            let plugins = chosen(setup, &admin.plugins().await?)?;
            load(
                &mut admin,
                setup,
                &plugins,
                &self.place,
                &self.place.sinks(self.place.directory.path()),
            )
            .await?;
            // Kong's workers apply it a moment later
            tokio::time::sleep(SETTLE).await;
        }
        let running = peer
            .start_with(&self.place, PeerCapacity::USUAL, job)
            .await?;
        self.subject(peer.name(), running, asks, setup)
            .await
            .map(Some)
    }

    /// Checks that a subject responds correctly.
    async fn subject(
        &self,
        name: &'static str,
        running: RunningGateway,
        asks: &RequestProfile,
        setup: &GatewaySetup,
    ) -> Result<Subject, ScenarioError> {
        let address = open_address(&running.listeners, asks.protocol)?;
        let plan = self.plan(asks, setup, address).await.context(name)?;
        let mut trial = Contender::default();
        trial.add(
            LoadPlan {
                connections: 1,
                ..plan.clone()
            },
            None,
        )?;
        let tally = turns::round(&[trial], TRIAL).await?.remove(0).tally;
        if tally.answers == 0 && matches!(asks.protocol, Protocol::Http2(_) | Protocol::Http2Tls(_))
        {
            return Err(ScenarioError::NotAvailable(
                "no HTTP/2 on that listener".to_owned(),
            ));
        }
        if tally.answers == 0 || tally.failed + tally.not_2xx + tally.wrong > 0 {
            let (failed, not_2xx, wrong) = (tally.failed, tally.not_2xx, tally.wrong);
            return Err(anyhow!(
                "{name}: of {} answers {not_2xx} not 2xx, {wrong} of a wrong size; {failed} failed",
                tally.answers
            )
            .into());
        }
        Ok(Subject {
            name,
            running,
            plan,
        })
    }
}

/// Fails unless a subject does its job. Its log is checked separately.
async fn check_job(scenario: &Scenario, job: Job, subject: &Subject) -> Result<()> {
    let address = subject.plan.address;
    let checked = match job {
        Job::Log => Ok(()),
        Job::PoliciesAndLog => check_policies(address).await,
        Job::Processor => processor::check(address).await,
        Job::McpListener => mcp::check_listener(address).await,
        Job::TokenBudget => {
            let RequestPath::Messages(kilobytes) = scenario.asks.path else {
                bail!("the scenario has no requests to an LLM");
            };
            budget::check(subject.name, address, kilobytes).await
        }
    };
    checked.context(subject.name)
}

/// Subjects with the same name are processes of one gateway.
fn groups(subjects: &[Subject]) -> impl Iterator<Item = &[Subject]> {
    subjects.chunk_by(|one, other| one.name == other.name)
}

/// Connects to each gateway.
fn contenders(subjects: &[Subject]) -> Result<Vec<Contender>> {
    let mut contenders = Vec::new();
    for group in groups(subjects) {
        let mut contender = Contender::default();
        for subject in group {
            contender.add(subject.plan.clone(), subject.running.pid)?;
        }
        contenders.push(contender);
    }
    Ok(contenders)
}

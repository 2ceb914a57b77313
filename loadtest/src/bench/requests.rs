//! Requests as fast as possible. Each round measures all subjects.

use std::time::Duration;

use anyhow::{Result, anyhow};

use super::{Bench, Notebook, SETTLE, open_address, sample};
use crate::admin::Admin;
use crate::load::turns::{self, Contender};
use crate::load::{LoadPlan, Protocol};
use crate::measure::Round;
use crate::peers::{PeerGateway, RunningGateway};
use crate::scenarios::{
    GatewaySetup, PeerLoad, ReferenceRun, RequestProfile, SCENARIOS, Scenario, TROOP, TWO_PROCESSES,
};
use crate::troop::{ConfigStore, ScenarioError, chosen, load};

/// How long the responses of a subject are checked before it is measured.
const TRIAL: Duration = Duration::from_millis(100);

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
        let mut subjects = Vec::new();
        for peer in &self.peers {
            match self.peer(peer, scenario).await {
                Ok(Some(subject)) => subjects.push(subject),
                Ok(None) => {}
                Err(ScenarioError::NotAvailable(why)) => {
                    notebook.notes.push(format!("{}: {why}", peer.name()))
                }
                Err(ScenarioError::Failed(error)) => {
                    notebook.notes.push(format!("{}: {error:#}", peer.name()))
                }
            }
        }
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
        Ok(self.compare(scenario, &subjects, notebook).await?)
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
        let groups = || subjects.chunk_by(|one, other| one.name == other.name);
        let mut contenders = Vec::new();
        for group in groups() {
            let mut contender = Contender::default();
            for subject in group {
                contender.add(subject.plan.clone(), subject.running.pid)?;
            }
            contenders.push(contender);
        }
        turns::round(&contenders, self.effort.warm_up).await?;
        for _ in 0..self.effort.rounds_of(scenario) {
            let results = turns::round(&contenders, self.effort.window).await?;
            let mut round = Round::new();
            for (group, result) in groups().zip(results) {
                round.insert(
                    group[0].name,
                    sample(&result, group[0].running.pid.unwrap_or(0)),
                );
            }
            notebook.record(round);
        }
        Ok(())
    }

    /// Another gateway, if it takes part in the scenario.
    async fn peer(
        &self,
        peer: &PeerGateway,
        scenario: &Scenario,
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
        let running = peer.start(&self.place).await?;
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
        let plan = self.plan(asks, setup, address).await?;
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

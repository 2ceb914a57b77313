//! `cargo run --release -p loadtest -- ...` compares Troop with other gateways. README.md explains
//! how to use it.

mod admin;
mod args;
mod bench;
mod bills;
mod chart;
mod cpu;
mod documents;
mod equal_work;
mod followers;
mod instructions;
mod live;
mod llm;
mod load;
mod machine;
mod mcp;
mod mcp_login;
mod measure;
mod members;
mod peers;
mod report;
mod scenarios;
mod service;
mod shared_limits;
mod troop;
mod upstream_request;
mod usage;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use time::OffsetDateTime;
use time::macros::format_description;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;

use args::{LoadtestArgs, LoadtestCommand};
use bench::{Bench, Finding, FindingState, say};
use cpu::Cpus;
use instructions::{CountAction, CountOptions};
use measure::Metric;
use peers::{PeerGateway, TestBed};
use report::ReportHeader;
use scenarios::{SCENARIOS, Scenario};
use troop::LaunchCommand;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = LoadtestArgs::parse();
    // an interrupted run is dropped, which stops all processes that it started
    let tasks = LocalSet::new();
    let done = tokio::select! {
        done = tasks.run_until(run(&args)) => done,
        error = interrupted() => Err(error),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &LoadtestArgs) -> Result<()> {
    if args.list {
        return list();
    }
    raise_open_files()?;
    if let Some(LoadtestCommand::ClusterLimits(options)) = &args.command {
        let place = TestBed::prepare(Cpus::at_least_one()?).await?;
        return shared_limits::compare_with_redis(&place, &binary(args, "release")?, options).await;
    }
    if let Some(LoadtestCommand::ManyClients { clients }) = &args.command {
        let place = TestBed::prepare(Cpus::at_least_one()?).await?;
        return shared_limits::count_many_clients(&place, &binary(args, "release")?, *clients)
            .await;
    }
    if let Some(LoadtestCommand::UsageReport { consumers, nodes }) = &args.command {
        let place = TestBed::prepare(Cpus::at_least_one()?).await?;
        return bills::report_month(&place, &binary(args, "release")?, *consumers, *nodes).await;
    }
    if let Some(LoadtestCommand::Followers(options)) = &args.command {
        let place = TestBed::prepare(Cpus::at_least_one()?).await?;
        return followers::run(&place, &binary(args, "release")?, options).await;
    }
    if let Some(LoadtestCommand::Instructions {
        check,
        write,
        of,
        plugins,
        requests,
        profile,
        keep,
        misses,
    }) = &args.command
    {
        let binary = binary(args, profile)?;
        let cpus = Cpus::at_least_one()?;
        cpu::pin(cpus.load)?;
        let place = TestBed::prepare(cpus).await?;
        let then = match (check, write) {
            (true, _) => CountAction::Check,
            (_, true) => CountAction::Write,
            _ => CountAction::Say,
        };
        let ways = CountOptions {
            requests: *requests,
            keep: keep.as_deref(),
            misses: *misses,
        };
        if *plugins {
            return instructions::compare_plugins(&place, &binary, ways).await;
        }
        return instructions::run(&place, binary, profile, of, ways, then).await;
    }
    let cpus = Cpus::of_machine()?;
    let chosen = chosen(&args.scenario)?;
    let peers = present(
        args.peers
            .iter()
            .filter(|text| *text != "none")
            .map(|text| PeerGateway::parse(text))
            .collect::<Result<_>>()?,
    );
    let binary = if args.calibrate {
        PathBuf::new()
    } else {
        binary(args, "release")?
    };
    cpu::pin(cpus.load)?;
    let place = TestBed::prepare(cpus).await?;
    let package = args
        .package
        .as_deref()
        .map(Path::canonicalize)
        .transpose()
        .context("--package")?;
    let bench = Bench {
        place,
        launch: LaunchCommand::new(binary),
        package: package.map(LaunchCommand::new),
        peers,
        effort: args.effort(),
    };
    if args.calibrate {
        return calibrate(&bench).await;
    }
    let preface = preface(&bench)?;
    let folder = args
        .out
        .clone()
        .unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("results"));
    let mut findings: Vec<Finding> = Vec::new();
    for scenario in chosen {
        findings.push(bench.measure(scenario).await);
        // each time, so that an interrupted run keeps its results
        report::write(&folder, &preface.date, &preface, &findings)?;
    }
    say(&format!("report: {}/{}.md", folder.display(), preface.date));
    let has_failed = |finding: &Finding| matches!(finding.state, FindingState::Failed(_));
    anyhow::ensure!(!findings.iter().any(has_failed), "a scenario has failed");
    Ok(())
}

/// The peers that are installed.
fn present(peers: Vec<PeerGateway>) -> Vec<PeerGateway> {
    let (there, missing): (Vec<PeerGateway>, Vec<PeerGateway>) =
        peers.into_iter().partition(PeerGateway::installed);
    for peer in missing {
        say(&format!("{} is not installed and left out", peer.name()));
    }
    there
}

fn binary(args: &LoadtestArgs, profile: &str) -> Result<PathBuf> {
    match &args.troop {
        Some(path) => path
            .canonicalize()
            .with_context(|| path.display().to_string()),
        None => troop::build(profile),
    }
}

fn chosen(names: &[String]) -> Result<Vec<&'static Scenario>> {
    if names.is_empty() {
        return Ok(SCENARIOS.iter().collect());
    }
    let mut chosen = Vec::new();
    for name in names {
        let scenario = scenarios::scenario(name)
            .with_context(|| format!("no scenario {name}; --list names them"))?;
        chosen.push(scenario);
    }
    Ok(chosen)
}

fn list() -> Result<()> {
    let mut out = String::new();
    for scenario in SCENARIOS {
        let _ = writeln!(out, "{:<24} {}", scenario.name, scenario.title);
        for figure in scenario.figures {
            let _ = writeln!(out, "{:<24}   {}", "", figure.what);
        }
    }
    let _ = writeln!(
        out,
        "instructions             {} under callgrind",
        instructions::counted()
    );
    // ignore a closed pipe
    let _ = std::io::stdout().lock().write_all(out.as_bytes());
    Ok(())
}

async fn calibrate(bench: &Bench) -> Result<()> {
    say("nginx without a gateway, on the CPU of the proxy:");
    for (connections, sample) in bench.calibrate().await? {
        let [rate, own, nginx, busy] = [Metric::Rate, Metric::LoadUs, Metric::CpuUs, Metric::Busy]
            .map(|metric| sample.get(&metric).copied().unwrap_or_default());
        say(&format!(
            "{connections:>4} connections: {rate:.0} requests/s; generator {own:.2} µs a request, \
                {:.0} % of its CPU; nginx {nginx:.2} µs, {busy:.0} %",
            own * rate / 1e4
        ));
    }
    Ok(())
}

fn preface(bench: &Bench) -> Result<ReportHeader> {
    let (version, _) = troop::facts(&bench.launch.binary)?;
    let place = &bench.place;
    let mut facts = machine::facts();
    facts.push(format!(
        "commit: {}; {version}, one worker",
        machine::commit()
    ));
    let startable = bench
        .peers
        .iter()
        .filter(|peer| !matches!(peer, PeerGateway::Kong { .. }));
    facts.push(format!(
        "beside: {}",
        startable
            .map(PeerGateway::version)
            .collect::<Vec<_>>()
            .join("; ")
    ));
    facts.push(format!(
        "CPU {} for the gateway, {} for load, {} for the upstream",
        place.cpus.proxy, place.cpus.load, place.cpus.upstream
    ));
    let effort = bench.effort;
    facts.push(format!("rounds of {} s", effort.window.as_secs_f64()));
    let words: Vec<String> = std::env::args().skip(1).collect();
    let date = OffsetDateTime::now_utc().format(format_description!("[year]-[month]-[day]"))?;
    Ok(ReportHeader {
        date,
        facts,
        command: format!("loadtest {}", words.join(" ")).trim().to_owned(),
    })
}

/// Raises the limit of open files, which thousands of connections need.
fn raise_open_files() -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, most, most)?)
}

async fn interrupted() -> anyhow::Error {
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    let [Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)] = kinds.map(signal) else {
        return anyhow::anyhow!("cannot handle signals");
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    anyhow::anyhow!("interrupted")
}

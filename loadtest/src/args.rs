//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::bench::Effort;
use crate::followers::FollowerOptions;
use crate::shared_limits::LimitCostOptions;

/// Compares Troop with other gateways: CPU per request, requests per second, latency, memory.
///
/// nginx is required, as the upstream. HAProxy, Envoy and a running Kong are optional.
#[derive(Debug, Parser)]
#[command(name = "loadtest")]
pub struct LoadtestArgs {
    #[command(subcommand)]
    pub command: Option<LoadtestCommand>,
    /// Names of the scenarios to run. Default: all.
    #[arg(long, value_delimiter = ',')]
    pub scenario: Vec<String>,
    /// Number of rounds. Each round measures all gateways. Default: 15 if the scenario is in the
    /// report's summary, 45 if differences of a few percent matter in it, else 3.
    #[arg(long)]
    pub rounds: Option<usize>,
    /// Duration of a measurement in seconds.
    #[arg(long, default_value_t = 1.0)]
    pub seconds: f64,
    /// Runs two short rounds to check that everything works. The results are not accurate.
    #[arg(long)]
    pub quick: bool,
    /// Lists the scenarios and their figures in the report's summary.
    #[arg(long)]
    pub list: bool,
    /// Sends load directly to nginx, to measure the load generator itself.
    #[arg(long)]
    pub calibrate: bool,
    /// Gateways to compare with, or none. Also kong=PROXY_URL;ADMIN_URL;PID (a running Kong without
    /// a database; without ADMIN_URL it is not configured, without PID its CPU is not measured).
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "nginx,haproxy,envoy,mcpgateway,litellm"
    )]
    pub peers: Vec<String>,
    /// Path of a Troop binary. Default: build one with the release profile.
    #[arg(long, global = true)]
    pub troop: Option<PathBuf>,
    /// Path of the program that ./release has built, to measure it beside the other.
    #[arg(long)]
    pub package: Option<PathBuf>,
    /// Folder for the report.
    #[arg(long)]
    pub out: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum LoadtestCommand {
    /// Compares the CPU per request of a cluster's rate limits with that of limits in Redis.
    ClusterLimits(LimitCostOptions),
    /// Checks that three nodes limit many clients exactly, and measures their memory.
    ManyClients {
        /// Number of clients. Each sends two requests.
        #[arg(long, default_value_t = 1_000_000)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        clients: u64,
    },
    /// Measures a month's report of usage, and the memory of a node with 13 months of it.
    UsageReport {
        /// Number of consumers. Each uses ten routes on every day.
        #[arg(long, default_value_t = 100_000)]
        consumers: u32,
        /// Number of nodes on each of which they do so.
        #[arg(long, default_value_t = 1)]
        nodes: u8,
    },
    /// Measures what followers cost, how soon they get a change, and whether they share a limit.
    Followers(FollowerOptions),
    /// Counts the instructions per request with callgrind.
    Instructions {
        /// Fails if a count differs from the committed one by more than 3 %.
        #[arg(long, conflicts_with = "write")]
        check: bool,
        /// Updates the committed counts.
        #[arg(long)]
        write: bool,
        /// Names of the HTTP/1.1 or gRPC scenarios to count. Default: those with committed counts.
        #[arg(long, value_delimiter = ',', conflicts_with_all = ["check", "write"])]
        of: Vec<String>,
        /// Counts a plain request, and shows what each plugin adds to it.
        #[arg(long, conflicts_with_all = ["check", "write", "of"])]
        plugins: bool,
        /// Number of requests in each batch.
        #[arg(long, default_value_t = 200)]
        requests: usize,
        /// Cargo profile to build Troop with. The committed counts are for the default.
        #[arg(long, default_value = "optimized")]
        profile: String,
        /// Folder in which to keep callgrind's files, for callgrind_annotate.
        #[arg(long)]
        keep: Option<PathBuf>,
        /// Also simulates caches (32 KB first level, 1 MB second level) and counts their misses.
        #[arg(long, conflicts_with_all = ["check", "write"])]
        misses: bool,
    },
}

impl LoadtestArgs {
    pub fn effort(&self) -> Effort {
        if self.quick {
            let [window, warm_up] = [700, 200].map(Duration::from_millis);
            return Effort {
                rounds: Some(self.rounds.unwrap_or(2).min(2)),
                window,
                warm_up,
                streams: 200,
                changes: 100,
            };
        }
        Effort {
            rounds: self.rounds,
            window: Duration::from_secs_f64(self.seconds.clamp(0.1, 600.0)),
            warm_up: Duration::from_millis(500),
            streams: usize::MAX,
            changes: 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_parsed() {
        let args = LoadtestArgs::parse_from([
            "loadtest",
            "--scenario",
            "plain,tls",
            "--peers",
            "nginx,kong=http://127.0.0.1:8000;;1",
            "--quick",
        ]);
        assert_eq!(args.scenario, ["plain", "tls"]);
        assert_eq!(args.peers, ["nginx", "kong=http://127.0.0.1:8000;;1"]);
        assert_eq!(args.effort().rounds, Some(2));
        let args =
            LoadtestArgs::parse_from(["loadtest", "instructions", "--check", "--troop", "x"]);
        assert!(matches!(
            args.command,
            Some(LoadtestCommand::Instructions {
                check: true,
                write: false,
                ..
            })
        ));
        assert!(
            LoadtestArgs::try_parse_from(["loadtest", "instructions", "--check", "--write"])
                .is_err()
        );
    }
}

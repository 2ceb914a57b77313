//! What it costs to get a large configuration: for a follower, and for a member.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::json;

use super::nodes::{Follower, until_all_respond};
use super::{add_consumers, private_path};
use crate::bench::say;
use crate::members::Members;
use crate::peers::TestBed;
use crate::usage;

/// A node has finished its work if it uses at most this much CPU time in a second.
const IDLE_CPU: Duration = Duration::from_millis(30);
/// The seconds that it may take to get there.
const MAX_AFTERMATH: usize = 60;

/// Lets a follower and then a member get the configuration from a cluster of one node.
pub async fn compare_with_a_member(place: &TestBed, binary: &Path, consumers: usize) -> Result<()> {
    let mut members = Members::start(place, binary, 1).await?;
    let plugin = json!({"name": "key-auth"});
    members.add_route("private", plugin).await?;
    add_consumers(&members, 0..consumers).await?;

    let source = members.processes()[0];
    let last_key = private_path(consumers - 1);
    say(&format!(
        "joining with {consumers} consumers and their keys:"
    ));

    let join = Join::begin(source).await;
    let follower = Follower::start(place, binary, &members).await?;
    let (pid, proxy) = (follower.process.id(), follower.proxy);
    let follower_cpu = join.finish("a follower", pid, proxy, &last_key).await?;
    drop(follower);

    let join = Join::begin(source).await;
    let member = members.add(place, binary).await?;
    let (pid, proxy) = (member.process.id(), member.proxy);
    let member_cpu = join.finish("a member", pid, proxy, &last_key).await?;

    let ratio = follower_cpu.div_duration_f64(member_cpu);
    say(&format!("  CPU of follower / member: {ratio:.2}"));
    Ok(())
}

/// A measurement that begins just before a new node starts.
struct Join {
    /// The process of the member that has the configuration.
    source: u32,
    source_cpu: Duration,
    began: Instant,
}

impl Join {
    async fn begin(source: u32) -> Self {
        Self {
            source,
            source_cpu: cpu_once_idle(source).await,
            began: Instant::now(),
        }
    }

    /// Waits until the new node serves `path`, prints the costs, and returns its CPU time.
    async fn finish(self, what: &str, pid: u32, proxy: SocketAddr, path: &str) -> Result<Duration> {
        until_all_respond(&[proxy], path, 200).await?;
        let took = self.began.elapsed();

        // A node may still be writing its copy to the disk, which counts too.
        let cpu = cpu_once_idle(pid).await;
        let source_cpu = usage::of_process(self.source).saturating_sub(self.source_cpu);
        let peak = usage::peak_resident_mb(pid);
        say(&format!(
            "  {what} serves after {took:.1?}, with {cpu:.1?} of CPU and at most {peak:.0} MB; \
            its source uses {source_cpu:.1?} of CPU"
        ));
        Ok(cpu)
    }
}

/// Waits until a process is idle, and returns its CPU time so far.
async fn cpu_once_idle(pid: u32) -> Duration {
    let mut used = usage::of_process(pid);
    for _ in 0..MAX_AFTERMATH {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = std::mem::replace(&mut used, usage::of_process(pid));
        if used.saturating_sub(before) <= IDLE_CPU {
            break;
        }
    }
    used
}

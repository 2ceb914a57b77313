//! What followers exchange with their members, as the kernel has counted it. That includes TLS, and
//! doesn't depend on Troop's own metrics.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::service::program;

/// The totals of the followers' open connections to members, in both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkTraffic {
    pub connections: f64,
    pub bytes: f64,
    /// TCP segments with data. Messages that are written together count as one.
    pub messages: f64,
}

pub struct TrafficReading {
    pub totals: LinkTraffic,
    pub taken: Instant,
}

impl TrafficReading {
    /// Reads the counters of the connections from these processes to these addresses.
    pub fn take(followers: &[u32], members: &[SocketAddr]) -> Result<Self> {
        let ss = program("ss").context("ss is needed: apt-get install iproute2")?;
        let destinations = Vec::from_iter(members.iter().map(|member| format!("dst {member}")));

        let listed = Command::new(ss)
            .args(["--tcp", "--numeric", "--info", "--processes", "--oneline"])
            .args(["state", "established", &destinations.join(" or ")])
            .output()?;
        let errors = String::from_utf8_lossy(&listed.stderr);
        ensure!(listed.status.success(), "ss has failed: {errors}");

        Ok(Self {
            totals: add_up(&String::from_utf8_lossy(&listed.stdout), followers),
            taken: Instant::now(),
        })
    }
}

/// Adds up the lines of `ss` that are about these processes.
fn add_up(listing: &str, processes: &[u32]) -> LinkTraffic {
    let mut totals = LinkTraffic::default();
    for line in listing.lines() {
        let owner = line.split(',').find_map(|part| part.strip_prefix("pid="));
        let owner = owner.and_then(|pid| pid.parse().ok());
        if !owner.is_some_and(|pid| processes.contains(&pid)) {
            continue;
        }

        totals.connections += 1.0;
        let words = line.split_ascii_whitespace();
        for (name, value) in words.filter_map(|word| word.split_once(':')) {
            let value: f64 = value.parse().unwrap_or_default();
            match name {
                "bytes_sent" | "bytes_received" => totals.bytes += value,
                "data_segs_out" | "data_segs_in" => totals.messages += value,
                _ => {}
            }
        }
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_connections_of_followers_are_added_up() {
        let line = |pid: u32| {
            format!(
                "0 0 127.0.0.1:4000 127.0.0.1:8005 users:((\"troop\",pid={pid},fd=9)) cubic \
                bytes_sent:100 bytes_acked:101 bytes_received:20 segs_out:9 data_segs_out:3 \
                data_segs_in:2\n"
            )
        };
        let listing = [line(7), line(8), line(70)].concat();

        let expected = LinkTraffic {
            connections: 2.0,
            bytes: 240.0,
            messages: 10.0,
        };
        assert_eq!(add_up(&listing, &[7, 8]), expected);
    }
}

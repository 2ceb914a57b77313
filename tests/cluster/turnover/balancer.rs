//! Sends each request to the next node, as a round-robin load balancer does.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;
use support::Response;

use super::fleet::Fleet;
use super::machine::{Endpoints, Role};
use super::report::{note, until};

/// After this time, a node says 404 without a minority that hasn't responded. That only happens on
/// a very busy machine, or beside a frozen node.
const SILENT_AFTER: Duration = Duration::from_secs(1);

pub struct Target {
    pub name: String,
    pub endpoints: Endpoints,
    /// Whether the node stops or fails in this round, perhaps together with its disk.
    is_victim: bool,
    role: Role,
}

/// Has the nodes that were ready and connected when the round began. Like a real balancer, it
/// doesn't notice at once when one of them fails.
pub struct Balancer {
    pub targets: Vec<Target>,
    turn: AtomicUsize,
}

/// The response to a change.
pub struct Outcome {
    pub response: Response,
    /// Whether the first attempt has succeeded, and all live nodes have agreed to it in time.
    pub is_undisputed: bool,
}

impl Balancer {
    pub fn of(fleet: &Fleet, victims: &[&str]) -> Self {
        let targets = fleet.all().map(|machine| Target {
            name: machine.name.clone(),
            endpoints: machine.endpoints,
            is_victim: victims.contains(&machine.name.as_str()),
            role: machine.role,
        });
        Self {
            targets: targets.collect(),
            turn: AtomicUsize::new(fleet.starts),
        }
    }

    /// Takes a node out, as a health check does with one that hangs for seconds.
    pub fn without(mut self, name: Option<&str>) -> Self {
        self.targets.retain(|target| Some(&*target.name) != name);
        self
    }

    pub fn without_followers(mut self) -> Self {
        self.targets.retain(|target| !target.role.follows());
        self
    }

    fn pick(&self, is_suitable: fn(Role) -> bool) -> &Target {
        let targets = self.targets.iter();
        let targets: Vec<_> = targets.filter(|target| is_suitable(target.role)).collect();
        targets[self.turn.fetch_add(1, Ordering::Relaxed) % targets.len()]
    }

    pub fn next_admin(&self) -> &Target {
        self.pick(Role::has_admin_api)
    }

    pub fn next_proxy(&self) -> &Target {
        self.pick(Role::proxies)
    }

    /// Sends a change without any special header, until it is rejected or confirmed. It counts as
    /// confirmed if the response shows that a node has it whose disk the trial leaves alone.
    pub fn change(&self, method: &str, path: &str, body: &Value) -> Outcome {
        let victims = self
            .targets
            .iter()
            .filter(|target| target.is_victim)
            .count();
        let (mut attempts, mut last) = (0, None);

        until(&format!("a node accepts {method} {path}"), || {
            attempts += 1;
            let (target, sent) = (self.next_admin(), Instant::now());
            last = target.endpoints.call(method, path, &[], body);
            let Some(response) = &last else {
                note(format!("{method} {path} on {}: no response", target.name));
                return false;
            };

            let (status, copies) = (response.status, copies(response));
            note(format!(
                "{method} {path} on {}: {status}, {copies} copies",
                target.name
            ));
            match status {
                200..300 if victims == 0 => true,
                // A follower may have passed the change on to a victim.
                200..300 => !(target.is_victim || target.role.follows()) || copies > victims,
                404 => sent.elapsed() < SILENT_AFTER,
                // The follower's connection has ended during the change.
                502 => !target.role.follows(),
                _ => status != 503,
            }
        });

        let response = last.expect("the last attempt got a response");
        Outcome {
            is_undisputed: attempts == 1 && response.header("X-Cluster-Unconfirmed").is_none(),
            response,
        }
    }
}

/// On how many nodes a change was in effect when its response was sent.
pub fn copies(response: &Response) -> usize {
    let applied = response.header("X-Cluster-Applied");
    let copies = applied.and_then(|applied| applied.split_once('/')?.0.parse().ok());
    copies.unwrap_or(0)
}

//! Checks of the guarantees about changes, revocations and the Admin API. Their numbers are those
//! in [`super::faults`].

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::Response;

use super::balancer::{Balancer, copies};
use super::fleet::Fleet;
use super::machine::Machine;
use super::report::{note, until, violation};
use super::script::change;

/// A node that takes this long to say whether it can run a change isn't counted.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);
/// This long after a fault, a node may no longer be connected. A connection ends after ten seconds
/// of silence, and the last ping can be three seconds older than the fault.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(7);

/// A consumer whose key is replaced again and again. All but the last key are revoked.
pub struct RotatedKey {
    current: usize,
    /// How many responses have said that a change was in effect on all nodes.
    pub confirmed: usize,
}

fn status_with_key(machine: &Machine, number: usize) -> Option<u16> {
    let path = format!("/private?apikey=rotated-{number}");
    let response = machine.endpoints.proxy.try_get(&path);
    response.map(|response| response.status)
}

fn key_path(number: usize) -> String {
    format!("/consumers/rotating/key-auth/rotated-{number}")
}

/// Sends a change that waits for all nodes, until it is accepted.
fn write(admin: &Machine, method: &str, path: &str) -> Response {
    let mut last = Response::default();
    until(&format!("{} accepts {method} {path}", admin.name), || {
        let headers = [("X-Cluster-Wait", "all")];
        let response = admin.endpoints.call(method, path, &headers, &json!({}));
        last = response.unwrap_or_default();
        note(format!(
            "{method} {path} on {}: {}, applied {:?}, pending {:?}",
            admin.name,
            last.status,
            last.header("X-Cluster-Applied"),
            last.header("X-Cluster-Pending"),
        ));
        (200..300).contains(&last.status)
    });
    last
}

/// The number of each follower's connection, or null if it has none.
fn connections(fleet: &Fleet) -> Vec<Value> {
    let links = fleet.followers.iter().map(Machine::link);
    let number = |link: Value| json!(link["member"].as_str().map(|_| &link["connections"]));
    links.map(number).collect()
}

impl RotatedKey {
    pub fn begin(balancer: &Balancer) -> Self {
        change(balancer, "PUT", "/consumers/rotating", json!({}));
        change(balancer, "PUT", &key_path(0), json!({}));
        Self {
            current: 0,
            confirmed: 0,
        }
    }

    /// The changes that replace the key: a method, a key, and the status that the key then gets.
    fn next_changes(&mut self) -> [(&'static str, usize, u16); 2] {
        self.current += 1;
        [
            ("PUT", self.current, 200),
            ("DELETE", self.current - 1, 401),
        ]
    }

    /// Replaces the key while all nodes are connected (guarantee 1).
    pub fn rotate(&mut self, fleet: &Fleet, admin: &Machine) {
        for (method, key, wanted) in self.next_changes() {
            let before = connections(fleet);
            let response = write(admin, method, &key_path(key));
            let statuses = fleet
                .proxies()
                .map(|node| (node, status_with_key(node, key)));
            let statuses: Vec<_> = statuses.collect();

            // A response says nothing about a follower that was between two members.
            let is_confirmed = response.header("X-Cluster-Pending").is_none()
                && (!fleet.is_cluster() || copies(&response) >= fleet.machines.len())
                && !before.contains(&Value::Null)
                && before == connections(fleet);
            self.confirmed += usize::from(is_confirmed);

            for (node, status) in statuses {
                if is_confirmed && status != Some(wanted) {
                    violation(format!(
                        "guarantee 1: {} has confirmed {method} of key {key}, but {} says \
                        {status:?}",
                        admin.name, node.name
                    ));
                }
            }
        }
        self.until_current(fleet, None);
    }

    /// Replaces the key while a node hangs or is cut off, as it has been since `began`. No response
    /// may claim that it has the change, and all other nodes must get it (guarantees 1, 2 and 6).
    pub fn rotate_without(
        &mut self,
        fleet: &Fleet,
        admin: &Machine,
        absent: &Machine,
        began: Instant,
    ) {
        for (method, key, _) in self.next_changes() {
            let response = write(admin, method, &key_path(key));
            let is_truthful = if absent.role.follows() || !fleet.is_cluster() {
                let is_named = response.header("X-Cluster-Pending").is_some();
                is_named || began.elapsed() >= SILENCE_TIMEOUT
            } else {
                copies(&response) < fleet.machines.len()
            };

            if !is_truthful {
                let (name, elapsed) = (&absent.name, began.elapsed());
                violation(format!(
                    "guarantee 1: {elapsed:?} after the fault, the response to {method} hides \
                    that {name} lacks the change"
                ));
            }
        }
        self.until_current(fleet, Some(&absent.name));
    }

    /// Whether a node accepts the current key, and rejects the one before it.
    pub fn is_current_on(&self, node: &Machine) -> bool {
        let revoked = self.current.checked_sub(1);
        status_with_key(node, self.current) == Some(200)
            && revoked.is_none_or(|key| status_with_key(node, key) == Some(401))
    }

    /// Whether a member's configuration lacks the key that was revoked last.
    pub fn is_former_deleted_on(&self, member: &Machine) -> bool {
        let path = key_path(self.current - 1);
        let response = member.endpoints.call("GET", &path, &[], &json!({}));
        response.is_some_and(|response| response.status == 404)
    }

    pub fn until_current(&self, fleet: &Fleet, except: Option<&str>) {
        for node in fleet.proxies().filter(|node| Some(&*node.name) != except) {
            let what = format!("{} only has key {} (guarantee 2)", node.name, self.current);
            until(&what, || self.is_current_on(node));
        }
    }

    /// Checks that a node accepts none of the last keys that were revoked (guarantee 2).
    pub fn check_revoked(&self, node: &Machine) {
        for key in (0..self.current).rev().take(2) {
            if status_with_key(node, key) == Some(200) {
                let name = &node.name;
                violation(format!("guarantee 2: {name} accepts the revoked key {key}"));
            }
        }
    }

    /// Checks that a node with the configuration still serves it (guarantees 2 and 3).
    pub fn check_still_served(&self, node: &Machine) {
        if !node.is_ready() || !self.is_current_on(node) {
            let (name, status) = (&node.name, status_with_key(node, self.current));
            violation(format!(
                "guarantee 3: {name} has given up the configuration, and says {status:?}"
            ));
        }
        self.check_revoked(node);
    }

    /// Whether a node tells a load balancer to send it requests, although it lacks the route.
    pub fn is_ready_but_empty(&self, node: &Machine) -> bool {
        node.role.proxies() && node.is_ready() && status_with_key(node, self.current) == Some(404)
    }
}

/// Checks that plugins are rejected if only one member has their secret, unless the change is
/// forced (guarantee 6).
pub fn check_rejection(admin: &Machine, member: &Machine) {
    let reference = member.own_secret();
    let plugin = json!({"name": "session", "config": {"secret": reference}});
    let force = [("X-Cluster-Force", "true")];

    for (path, headers, wanted) in [
        ("/plugins", &[][..], 400),
        ("/routes/spare/plugins", &[][..], 400),
        ("/routes/spare/plugins", &force[..], 201),
    ] {
        let sent = Instant::now();
        let response = admin.endpoints.call("POST", path, headers, &plugin);
        let response = response.unwrap_or_default();
        let (status, text) = (response.status, response.text());

        let is_right = status == wanted && (status != 400 || text.contains(&reference));
        let has_timed_out = status == 201 && sent.elapsed() >= PROPOSAL_TIMEOUT;
        if !is_right && !has_timed_out {
            violation(format!(
                "guarantee 6: {} responds to {reference} at {path} with {status}, not {wanted}: \
                {text:.200}",
                admin.name
            ));
        }

        if status == 201 {
            let id = response.json()["id"].take();
            let path = format!("/plugins/{}", id.as_str().expect("an ID"));
            write(member, "DELETE", &path);
        }
    }
}

/// Checks that no call without a token succeeds on a node, whatever state it is in (guarantee 7).
pub fn check_protection(node: &Machine) {
    for (method, path) in [("GET", "/key-auths"), ("DELETE", "/consumers/nobody")] {
        let response = node.endpoints.admin.try_send(method, path, &[], "");
        let status = response.map(|response| response.status);
        if !matches!(status, None | Some(401 | 403 | 503)) {
            violation(format!(
                "guarantee 7: {} responds to {method} {path} without a token with {status:?}",
                node.name
            ));
        }
    }
}

//! A script that changes the configuration through the balancer, and knows what the nodes must have
//! as a result. In each step, it edits a service twice at once, issues a key, and revokes one.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use uuid::Uuid;

use super::balancer::{Balancer, Outcome};
use super::machine::Machine;
use super::report::{note, until, violation};

/// The key of a step is revoked this many steps later. That of step 0 stays.
const KEY_LASTS: usize = 3;
const FIELDS: [&str; 2] = ["read_timeout", "write_timeout"];

#[derive(Clone, Copy, Default)]
pub struct Script {
    /// The last step that is complete.
    step: usize,
    /// Whether both edits of that step must have counted.
    has_both_edits: bool,
    /// In how many steps that was so.
    pub undisputed_pairs: usize,
}

/// With fixed IDs, the script can repeat a call whose response was lost.
fn id(step: usize) -> Uuid {
    Uuid::from_u128(0x4000_8000_0000_0000_0000 + step as u128)
}

/// Sends a change that one server would accept.
pub fn change(balancer: &Balancer, method: &str, path: &str, body: Value) -> Outcome {
    let mut outcome = balancer.change(method, path, &body);
    if outcome.response.status >= 300 {
        let (status, text) = (outcome.response.status, outcome.response.text());
        violation(format!("rule 3: {method} {path} got {status}: {text}"));

        // The later steps depend on this one.
        until(&format!("{method} {path} succeeds"), || {
            outcome = balancer.change(method, path, &body);
            outcome.response.status < 300
        });
    }
    outcome
}

/// Adds a route that responds with 200 by itself, unless its plugin rejects the request.
pub fn add_route(balancer: &Balancer, name: &str, plugin: Value) {
    let route = format!("/routes/{name}");
    change(
        balancer,
        "PUT",
        &route,
        json!({"paths": [format!("/{name}")]}),
    );

    let responder = json!({"name": "request-termination", "config": {"status_code": 200}});
    for plugin in [plugin, responder] {
        change(balancer, "POST", &format!("{route}/plugins"), plugin);
    }
}

fn issue_key(balancer: &Balancer, step: usize) {
    let (id, name) = (id(step), format!("user-{step}"));
    change(
        balancer,
        "PUT",
        &format!("/consumers/{id}"),
        json!({"username": name}),
    );

    let path = format!("/consumers/{name}/key-auth/{id}");
    change(
        balancer,
        "PUT",
        &path,
        json!({"key": format!("key-{step}")}),
    );
}

impl Script {
    pub fn begin(balancer: &Balancer) -> Self {
        change(
            balancer,
            "PUT",
            "/services/edited",
            json!({"host": "127.0.0.1"}),
        );
        add_route(balancer, "private", json!({"name": "key-auth"}));
        issue_key(balancer, 0);
        Self::default()
    }

    pub fn take_step(&mut self, balancer: &Balancer) {
        let step = self.step + 1;
        let edit =
            |field: &str| change(balancer, "PATCH", "/services/edited", json!({field: step}));

        let edits = std::thread::scope(|threads| {
            let editing = FIELDS.map(|field| threads.spawn(move || edit(field)));
            issue_key(balancer, step);
            editing.map(|thread| thread.join().expect("the edit is made"))
        });
        if step > KEY_LASTS {
            let path = format!("/consumers/{}", id(step - KEY_LASTS));
            change(balancer, "DELETE", &path, json!({}));
        }

        self.step = step;
        self.has_both_edits = edits.iter().all(|edit| edit.is_undisputed);
        self.undisputed_pairs += usize::from(self.has_both_edits);
    }

    /// Checks a node at the moment when it has become ready. It must have a configuration, and
    /// unless it `may_be_behind`, that must include the last complete step.
    pub fn check_new_node(&self, machine: &Machine, may_be_behind: bool) {
        if !machine.role.proxies() {
            return;
        }

        let mut expected = vec![(0, 200)];
        if !may_be_behind {
            expected.push((self.step, 200));
            expected.extend((self.step > KEY_LASTS).then(|| (self.step - KEY_LASTS, 401)));
        }

        for (step, wanted) in expected {
            let path = format!("/private?apikey=key-{step}");
            let (name, status) = (&machine.name, machine.endpoints.proxy.get(&path).status);
            if status != wanted {
                violation(format!(
                    "rule 2: {name} is ready, but {path} gets {status} instead of {wanted}"
                ));
            }
        }
    }

    /// Waits until the node has exactly the keys that were issued and not revoked.
    pub fn until_applied(&self, machine: &Machine) {
        let valid = (0..=self.step).rev().take(KEY_LASTS).chain([0]);
        let expected = BTreeSet::from_iter(valid.map(|step| format!("key-{step}")));

        let what = format!("{} has the confirmed keys {expected:?}", machine.name);
        let mut last = expected.clone();
        until(&what, || {
            let list = machine.endpoints.read("/key-auths");
            let keys = list["data"].as_array().into_iter().flatten();
            let keys = keys.filter_map(|key| key["key"].as_str());
            let own = keys.filter(|key| key.starts_with("key-"));
            let keys: BTreeSet<String> = own.map(str::to_owned).collect();
            if keys != last {
                note(format!("{} has {keys:?}", machine.name));
                last = keys;
            }
            last == expected
        });
    }

    /// Waits until a follower accepts the last step's key, and rejects the one that it has revoked.
    /// Its Admin API would only show what its member has.
    pub fn until_served(&self, follower: &Machine) {
        let status = |step: usize| {
            let path = format!("/private?apikey=key-{step}");
            let response = follower.endpoints.proxy.try_get(&path);
            response.map(|response| response.status)
        };

        let what = format!("{} serves step {}", follower.name, self.step);
        until(&what, || {
            let is_revoked = self.step <= KEY_LASTS || status(self.step - KEY_LASTS) == Some(401);
            is_revoked && status(self.step) == Some(200)
        });
    }

    /// Checks the last step's edits. If a response has said that nodes were silent, one edit may
    /// have replaced the other.
    pub fn check_edits(&self, machines: &[Machine]) {
        let first = machines[0].endpoints;
        let required = if self.has_both_edits { 2 } else { 1 };
        let is_complete = || {
            let service = first.read("/services/edited");
            let edited = FIELDS.iter().filter(|field| service[field] == self.step);
            edited.count() >= required
        };

        if is_complete() {
            return;
        }

        for machine in machines {
            let what = format!("all nodes have the changes of {}", machine.name);
            until(&what, || {
                let barrier = machine
                    .endpoints
                    .call("POST", "/cluster/barrier", &[], &json!({}));
                barrier.is_some_and(|response| response.status == 200)
            });
        }
        if !is_complete() {
            let (step, service) = (self.step, first.read("/services/edited"));
            violation(format!("rule 3: an edit of step {step} is lost: {service}"));
        }
    }
}

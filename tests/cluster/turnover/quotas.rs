//! Clients that use up their quotas through the balancer, and keep trying afterwards.

use serde_json::json;

use super::balancer::Balancer;
use super::report::{note, until, violation};
use super::script::add_route;

/// The requests that each client has in a year.
const LIMIT: usize = 10;
/// The size of the nodes' tables of counters.
pub const MAX_COUNTERS: usize = 2_000;

pub struct Quotas {
    /// For each client, how many of its requests were allowed.
    used: Vec<usize>,
    /// How many requests of clients without any quota left were rejected.
    pub rejected: usize,
}

impl Quotas {
    pub fn begin(balancer: &Balancer) -> Self {
        for (route, limit) in [("limited", LIMIT), ("crowded", LIMIT + 1)] {
            let config = json!({"year": limit, "policy": "cluster", "fault_tolerant": false,
                "limit_by": "header", "header_name": "Client"});
            add_route(
                balancer,
                route,
                json!({"name": "rate-limiting", "config": config}),
            );
        }

        Self {
            used: Vec::new(),
            rejected: 0,
        }
    }

    /// Expects no count to exist anymore, because all disks that had one are lost.
    pub fn forget_counts(&mut self) {
        self.used.fill(0);
    }

    fn new_client(&mut self) -> usize {
        self.used.push(0);
        self.used.len() - 1
    }

    /// Sends a request, and returns its status.
    fn request(&mut self, balancer: &Balancer, client: usize) -> Option<u16> {
        let target = balancer.next_proxy();
        let headers = [("Client", &*client.to_string())];
        let response = target
            .endpoints
            .proxy
            .try_send("GET", "/limited", &headers, "")?;

        note(format!(
            "client {client} on {}: {}",
            target.name, response.status
        ));

        let used = &mut self.used[client];
        match response.status {
            200 if *used == LIMIT => {
                let remaining = response.header("RateLimit-Remaining").unwrap_or_default();
                violation(format!(
                    "rule 4: client {client} has used up its quota, but {} allows a request and \
                    says that {remaining} remain",
                    target.name
                ));

                // One lost count is only reported once.
                *used = 0;
            }
            200 => *used += 1,
            429 if *used == LIMIT => self.rejected += 1,
            _ => {}
        }
        Some(response.status)
    }

    /// Lets the three newest clients use their quotas. Two older ones try again, which have been
    /// silent while several nodes, or all of them, were replaced.
    pub fn take_step(&mut self, balancer: &Balancer) {
        let newest = self.new_client();
        let active = (0..=newest).rev().take(3).cycle().take(12);
        for client in active.chain([newest.saturating_sub(5), newest / 2]) {
            self.request(balancer, client);
        }
    }

    /// Adds a client that has used this many of its requests, and returns its number.
    fn client_after(&mut self, balancer: &Balancer, requests: usize) -> usize {
        let mut client = self.new_client();
        until(
            &format!("a new client gets {requests} requests (rule 4)"),
            || {
                // A request that has timed out on a busy machine may have been counted.
                let mut statuses = (0..requests).map(|_| self.request(balancer, client));
                let is_exact = statuses.all(|status| status == Some(200));
                if !is_exact {
                    client = self.new_client();
                }
                is_exact
            },
        );
        client
    }

    /// Adds a client that gets its whole quota.
    pub fn use_up(&mut self, balancer: &Balancer) {
        self.client_after(balancer, LIMIT);
    }

    /// Adds a client that has used more than the share of two of three nodes.
    pub fn use_most(&mut self, balancer: &Balancer) -> usize {
        self.client_after(balancer, LIMIT * 2 / 3 + 1)
    }

    /// Checks that a client gets some of its unused rest while a node is missing.
    pub fn check_rest(&mut self, balancer: &Balancer, client: usize) {
        if self.decision(balancer, client) != 200 {
            let used = self.used[client];
            violation(format!(
                "rule 4: while a node is missing, client {client} only gets {used} of {LIMIT}"
            ));
        }
    }

    fn decision(&mut self, balancer: &Balancer, client: usize) -> u16 {
        let mut status = 0;
        until(&format!("client {client} gets 200 or 429"), || {
            status = self.request(balancer, client).unwrap_or(0);
            matches!(status, 200 | 429)
        });
        status
    }

    /// Lets every client send requests until it is rejected, which must be within its quota.
    pub fn check_all(&mut self, balancer: &Balancer) {
        for client in 0..self.used.len() {
            for _ in self.used[client]..=LIMIT {
                if self.decision(balancer, client) == 429 {
                    break;
                }
            }
        }
    }
}

/// Fills the nodes' tables with clients of another limit, and waits for the alert about that.
pub fn fill_tables(balancer: &Balancer) {
    const CONNECTIONS: usize = 24;

    std::thread::scope(|threads| {
        for first in 0..CONNECTIONS {
            let proxy = balancer.next_proxy().endpoints.proxy;
            threads.spawn(move || {
                let mut connection = proxy.connect();
                for client in (first..2 * MAX_COUNTERS).step_by(CONNECTIONS) {
                    let client = format!("crowd-{client}");
                    let headers = [("Client", &*client), ("Connection", "keep-alive")];
                    connection.send(proxy.request("GET", "/crowded", &headers, b""));
                    connection.response();
                }
            });
        }
    });

    until("an alert says that a table is full (rule 5)", || {
        let alerts = balancer.next_admin().endpoints.read("/alerts");
        alerts.to_string().contains("too many rate-limit counters")
    });
}

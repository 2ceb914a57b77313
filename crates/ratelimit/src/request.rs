//! A request to count a cost in the windows of a client, and the rule that decides it.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// The minimum length of the windows that are announced and saved, in milliseconds. Shorter ones
/// end soon after a restart or an outage.
const MIN_LONG_WINDOW: u64 = 3_600_000;

/// One client's counter for one period of a limit. All of its numbers are equal on all nodes.
/// Followers save it as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Window {
    /// A hash of the plugin, the client and the period.
    #[serde(rename = "name")]
    pub id: u128,
    /// A hash of the plugin. A full table evicts counters of its largest group.
    pub group: u32,
    /// A hash of the client, which chooses the owner of all its windows. Versions up to 0.4.0 have
    /// stored some windows without one.
    pub client: Option<u32>,
    pub limit: u64,
    /// In milliseconds since the Unix epoch.
    #[serde(rename = "since")]
    pub start: u64,
    /// When the count is no longer needed. That of a sliding window is read in the next period too.
    #[serde(rename = "until")]
    pub end: u64,
}

/// The group and the client of a window.
pub type ClientKey = (u32, Option<u32>);

impl Window {
    pub fn client_key(&self) -> ClientKey {
        (self.group, self.client)
    }

    /// What is left of the limit if this much is used. It is negative if the limit was exceeded.
    pub fn rest(&self, used: i64) -> i64 {
        let limit = i64::try_from(self.limit).unwrap_or(i64::MAX);
        limit.saturating_sub(used)
    }

    /// Whether the count is worth announcing to all nodes, and saving on their disks.
    pub fn is_long(&self) -> bool {
        self.end.saturating_sub(self.start) >= MIN_LONG_WINDOW
    }
}

/// A window in which a request is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Limit {
    pub window: Window,
    /// The window before, if the limit slides.
    pub previous: Option<Window>,
}

/// How high the count of a window may get, if it still covers this `share` of the previous one.
pub fn room(limit: u64, previous: i64, share: f64) -> i64 {
    // A rounding error must not cost a request.
    let room = limit as f64 - previous as f64 * share + 1e-9;
    room.floor().max(0.0) as i64
}

impl Limit {
    pub fn fixed(window: Window) -> Self {
        Self {
            window,
            previous: None,
        }
    }

    /// What is left for requests at this time.
    pub fn left(&self, counts: Counts, at: u64) -> i64 {
        let Some(previous) = self.previous else {
            return self.window.rest(counts.unavailable());
        };

        let length = self.window.start.saturating_sub(previous.start).max(1);
        let elapsed = at.saturating_sub(self.window.start).min(length);
        let share = 1.0 - elapsed as f64 / length as f64;
        room(self.window.limit, counts.previous, share).saturating_sub(counts.unavailable())
    }
}

/// The state of a limit before a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counts {
    pub used: i64,
    /// What was used in the previous window, if the limit slides.
    pub previous: i64,
    /// The share of the nodes that are out of reach.
    pub held_back: i64,
}

impl Counts {
    /// The part of the current window that a request can't have.
    pub fn unavailable(self) -> i64 {
        self.used.saturating_add(self.held_back)
    }
}

/// Counts a cost in all windows of one client, or in none.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TakeRequest {
    pub limits: Vec<Limit>,
    /// A cost of 0 counts nothing, and is allowed if anything is left.
    pub cost: u64,
    /// When the client's request began, in milliseconds since the Unix epoch.
    pub at: u64,
    /// Whether the cost also counts if it is rejected.
    pub has_penalty: bool,
    /// Whether the cost is usually corrected once the response is known.
    pub is_estimate: bool,
}

/// The decision about a [`TakeRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TakeResponse {
    pub is_allowed: bool,
    /// The state of each limit before the request.
    pub counts: Vec<Counts>,
}

impl TakeRequest {
    /// The maximum size of a cost. It is above any budget, and sums of it don't overflow.
    pub const MAX_COST: i64 = 1 << 40;

    pub fn client_key(&self) -> ClientKey {
        let first = self.limits.first();
        first.map_or((0, None), |limit| limit.window.client_key())
    }

    /// The windows in which the cost counts.
    pub fn windows(&self) -> impl Iterator<Item = &Window> {
        self.limits.iter().map(|limit| &limit.window)
    }

    /// All windows that the decision depends on.
    pub fn read_windows(&self) -> impl Iterator<Item = &Window> {
        let previous = self.limits.iter().flat_map(|limit| &limit.previous);
        self.windows().chain(previous)
    }

    /// Whether the sender only wants to know the exact counts.
    pub fn is_read(&self) -> bool {
        self.cost == 0 && !self.is_estimate
    }

    /// The counts of the limits, given what is used of each window.
    pub fn counts(&self, mut used: impl FnMut(&Window) -> i64) -> Vec<Counts> {
        let counts = self.limits.iter().map(|limit| Counts {
            used: used(&limit.window),
            previous: limit.previous.as_ref().map_or(0, &mut used),
            held_back: 0,
        });
        counts.collect()
    }

    /// What the tightest limit would have left after the request. It is negative if the request
    /// doesn't fit.
    pub fn spare(&self, counts: &[Counts]) -> i64 {
        let limits = self.limits.iter().zip(counts);
        let left = limits.map(|(limit, counts)| limit.left(*counts, self.at));
        let needed = self.amount().max(1);
        left.min().unwrap_or(i64::MAX).saturating_sub(needed)
    }

    pub fn decide(&self, counts: Vec<Counts>) -> TakeResponse {
        TakeResponse {
            is_allowed: self.spare(&counts) >= 0,
            counts,
        }
    }

    /// What this response adds to each window.
    pub fn counted(&self, response: &TakeResponse) -> i64 {
        if response.is_allowed || self.has_penalty {
            self.amount()
        } else {
            0
        }
    }

    fn amount(&self) -> i64 {
        self.cost.min(Self::MAX_COST.cast_unsigned()).cast_signed()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn window(id: u128, limit: u64) -> Window {
        Window {
            id,
            group: 1,
            client: Some(1),
            limit,
            start: 60_000,
            end: u64::MAX,
        }
    }

    pub fn request(window: Window, cost: u64) -> TakeRequest {
        TakeRequest {
            limits: vec![Limit::fixed(window)],
            cost,
            at: 60_000,
            has_penalty: false,
            is_estimate: false,
        }
    }

    #[test]
    fn a_cost_must_fit_completely_and_a_cost_of_nothing_needs_a_rest() {
        for (used, cost, is_allowed) in [(6, 4, true), (7, 4, false), (9, 0, true), (10, 0, false)]
        {
            let request = request(window(1, 10), cost);
            let response = request.decide(request.counts(|_| used));
            assert_eq!(response.is_allowed, is_allowed, "{cost} after {used}");
        }
    }

    #[test]
    fn a_sliding_limit_covers_less_and_less_of_the_previous_window() {
        let limit = Limit {
            window: window(1, 10),
            previous: Some(Window {
                start: 0,
                ..window(2, 10)
            }),
        };
        let counts = Counts {
            used: 1,
            previous: 8,
            held_back: 0,
        };
        let left = [60_000, 90_000, 120_000].map(|at| limit.left(counts, at));
        assert_eq!(left, [1, 5, 9]);
    }
}

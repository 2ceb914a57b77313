//! The questions of a follower about shared limits, and its member's responses, in bincode.
//!
//! Another layout needs another [`TOPIC`], and members must keep responding to this one.

use bincode::{Decode, Encode, config};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use troop_runtime::services::counters::{Moment, Period};
use troop_runtime::services::quota::{LimitWindow, QuotaAction};

pub const TOPIC: &str = "limits";
/// The topic of a member's notices with a list of [`UsedQuota`], and of calls for a [`QuotaPage`].
pub const QUOTAS_TOPIC: &str = "quotas";
/// The maximum number of quotas in a notice or a page. Such a message is small enough to be sent
/// before a goodbye.
pub const MAX_QUOTAS: usize = 200;
/// The minimum length of the windows that are announced and saved, in milliseconds.
const MIN_LONG_WINDOW: u64 = 3_600_000;
/// The maximum number of questions in a batch, and also of charges.
pub const MAX_BATCH: usize = 64;
/// The maximum number of a follower's batches that have no response yet.
pub const MAX_OPEN_BATCHES: usize = 32;
/// The maximum size of a cost. It is above any budget, and sums of it don't overflow.
pub const MAX_COST: i64 = 1 << 40;
/// The maximum memory for a decoded message, in bytes.
const MAX_DECODED: usize = 128 << 10;

/// A window of a limit, as all nodes know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct NamedWindow {
    pub name: u128,
    /// The group of the limit's keys.
    pub group: u32,
    /// The hash by which members find the owner of the client's windows, if the limit has one.
    pub client: Option<u32>,
    pub limit: u64,
    /// In milliseconds since the Unix epoch.
    pub since: u64,
    pub until: u64,
}

impl NamedWindow {
    pub fn new(window: LimitWindow, group: u32, client: Option<u32>) -> Self {
        Self {
            name: window.name,
            group,
            client,
            limit: window.limit,
            since: window.since.0,
            until: window.until.0,
        }
    }

    pub fn window(&self) -> LimitWindow {
        LimitWindow {
            name: self.name,
            limit: self.limit,
            since: Moment(self.since),
            until: Moment(self.until),
        }
    }

    /// What is left of the window if nothing was counted.
    pub fn whole(&self) -> i64 {
        i64::try_from(self.limit).unwrap_or(i64::MAX)
    }

    pub fn is_long(&self) -> bool {
        self.until.saturating_sub(self.since) >= MIN_LONG_WINDOW
    }

    fn is_valid(&self) -> bool {
        self.since < self.until && self.limit <= 1 << 53
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Question {
    /// Counts a request in all of one client's windows, or in none.
    CountRequest(Vec<NamedWindow>),
    /// The other three are the cases of [`QuotaAction`].
    Spend(NamedWindow, i64),
    Check(NamedWindow),
    Read(NamedWindow),
}

impl Question {
    pub fn about(window: NamedWindow, action: QuotaAction) -> Self {
        match action {
            QuotaAction::Spend(cost) => Self::Spend(window, cost.clamp(1, MAX_COST)),
            QuotaAction::Check => Self::Check(window),
            QuotaAction::Count { .. } => Self::Read(window),
        }
    }

    pub fn windows(&self) -> &[NamedWindow] {
        match self {
            Self::CountRequest(windows) => windows,
            Self::Spend(window, _) | Self::Check(window) | Self::Read(window) => {
                std::slice::from_ref(window)
            }
        }
    }

    /// What the verdict says is left of each window. It omits those that seem to be unused, as a
    /// member that rejects a request doesn't look up the client's longer windows.
    pub fn rests(&self, verdict: &Verdict) -> impl Iterator<Item = (NamedWindow, i64)> {
        let left = match verdict {
            Verdict::Allowed(left) | Verdict::UsedUp(left) => left.as_slice(),
            Verdict::Unknown | Verdict::TooManyWindows => &[],
        };
        let rests = self.windows().iter().copied().zip(left.iter().copied());
        rests.filter(|(window, left)| *left < window.whole())
    }

    fn is_valid(&self) -> bool {
        match self {
            Self::CountRequest(windows) => {
                (1..=Period::ALL.len()).contains(&windows.len())
                    && windows.iter().all(NamedWindow::is_valid)
            }
            Self::Spend(window, cost) => window.is_valid() && (1..=MAX_COST).contains(cost),
            Self::Check(window) | Self::Read(window) => window.is_valid(),
        }
    }
}

/// The response to a question. The numbers say what is left of each of its windows afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Verdict {
    Allowed(Vec<i64>),
    UsedUp(Vec<i64>),
    /// The member that owns the counter has not responded.
    Unknown,
    TooManyWindows,
}

/// What a follower sends at once. The response has a [`Verdict`] for each question.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Batch {
    /// Costs that count before the questions, even if a limit is exceeded. They can be negative.
    pub charges: Vec<(NamedWindow, i64)>,
    pub questions: Vec<Question>,
}

impl Batch {
    pub fn is_valid(&self) -> bool {
        let is_valid_charge = |(window, cost): &(NamedWindow, i64)| {
            window.is_valid() && (-MAX_COST..=MAX_COST).contains(cost)
        };

        self.charges.len().max(self.questions.len()) <= MAX_BATCH
            && self.charges.iter().all(is_valid_charge)
            && self.questions.iter().all(Question::is_valid)
    }
}

/// How much all nodes had used of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct UsedQuota {
    pub window: NamedWindow,
    pub used: i64,
    /// When that was, in milliseconds since the Unix epoch.
    pub at: u64,
}

impl UsedQuota {
    /// The count of a window of which this much is left now.
    pub(super) fn new(window: NamedWindow, left: i64) -> Self {
        Self {
            window,
            used: window.whole().saturating_sub(left),
            at: super::now().0,
        }
    }
}

/// Asks for the quotas that have changed since a time, beginning with the name `first`.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct QuotaPageRequest {
    pub since: u64,
    pub first: u128,
}

#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct QuotaPage {
    pub quotas: Vec<UsedQuota>,
    /// The name with which the next page begins, if there is one.
    pub next: Option<u128>,
}

pub fn encode(message: &impl Encode) -> Bytes {
    let encoded = bincode::encode_to_vec(message, config::standard());
    encoded.expect("these types can always be encoded").into()
}

pub fn decode<T: Decode<()>>(body: &[u8]) -> Option<T> {
    let limited = config::standard().with_limit::<MAX_DECODED>();
    let (message, _) = bincode::decode_from_slice(body, limited).ok()?;
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: NamedWindow = NamedWindow {
        name: 1,
        group: 2,
        client: Some(3),
        limit: 4,
        since: 5,
        until: 6,
    };

    #[test]
    fn the_layout_stays_the_same() {
        let batch = Batch {
            charges: vec![(WINDOW, -1)],
            questions: vec![Question::Read(WINDOW)],
        };
        let window = [1, 2, 1, 3, 4, 5, 6];
        let expected = [&[1][..], &window, &[1, 1, 3], &window].concat();
        assert_eq!(encode(&batch), expected);

        let verdicts = vec![Verdict::UsedUp(vec![0]), Verdict::TooManyWindows];
        assert_eq!(encode(&verdicts), vec![2, 1, 1, 0, 3]);

        let (since, first) = (7, 8);
        assert_eq!(encode(&QuotaPageRequest { since, first }), vec![7, 8]);
        let quota = UsedQuota {
            window: WINDOW,
            used: 1,
            at: 7,
        };
        let page = QuotaPage {
            quotas: vec![quota],
            next: Some(8),
        };
        assert_eq!(encode(&page), [&[1][..], &window, &[2, 7, 1, 8]].concat());
    }

    #[test]
    fn the_largest_batch_can_be_decoded() {
        let batch = Batch {
            charges: vec![(WINDOW, MAX_COST); MAX_BATCH],
            questions: vec![Question::CountRequest(vec![WINDOW; 6]); MAX_BATCH],
        };
        assert!(batch.is_valid());
        assert_eq!(decode(&encode(&batch)), Some(batch));
    }

    #[test]
    fn questions_that_no_follower_asks_are_invalid() {
        let without_length = NamedWindow { until: 5, ..WINDOW };
        for questions in [
            vec![Question::Spend(WINDOW, -1)],
            vec![Question::Spend(WINDOW, i64::MAX)],
            vec![Question::CountRequest(Vec::new())],
            vec![Question::CountRequest(vec![WINDOW; 7])],
            vec![Question::Check(without_length)],
            vec![Question::Check(WINDOW); MAX_BATCH + 1],
        ] {
            let charges = Vec::new();
            assert!(!Batch { charges, questions }.is_valid());
        }
    }
}

//! Metrics, and their medians, confidence intervals and ratios over the rounds of a scenario.

use std::collections::BTreeMap;

use crate::scenarios::{CONTEXT_FORGE, ENVOY, FASTEST_PEER, HAPROXY, LITELLM, NGINX};

/// A figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Metric {
    CpuUs,
    Rate,
    Capacity,
    P50,
    P99,
    P999,
    P99OfQuiet,
    Succeeded,
    Rss,
    Anonymous,
    Busy,
    IdleCpu,
    LoadUs,
    Failed,
    Not2xx,
    Wrong,
    FirstByte,
    FirstByteAdded,
    EventP50,
    EventP99,
    Joined,
    Delayed,
    StreamKb,
    ChangeCpu,
    ChangeRate,
    ChangeFailed,
    ChangeP50,
    ChangeP99,
    PageMs,
    SearchMs,
    MemoryBefore,
    MemoryTenth,
    MemoryRatio,
    BinaryMb,
}

impl Metric {
    /// The header of its column.
    pub fn label(self) -> &'static str {
        match self {
            Self::CpuUs => "CPU µs",
            Self::Rate => "requests/s",
            Self::Capacity => "requests/CPU s",
            Self::P50 => "p50 ms",
            Self::P99 => "p99 ms",
            Self::P999 => "p99.9 ms",
            Self::P99OfQuiet => "p99 / quiet p99",
            Self::Succeeded => "succeeded %",
            Self::Rss => "resident MB",
            Self::Anonymous => "anonymous MB",
            Self::IdleCpu => "% of a core",
            Self::Busy => "CPU in use %",
            Self::LoadUs => "generator µs",
            Self::Failed => "failed",
            Self::Not2xx => "not 2xx",
            Self::Wrong => "wrong size",
            Self::FirstByte => "first byte ms",
            Self::FirstByteAdded => "first byte added ms",
            Self::EventP50 => "event p50 ms",
            Self::EventP99 => "event p99 ms",
            Self::Joined => "joined",
            Self::Delayed => "delayed",
            Self::StreamKb => "anonymous KB a stream",
            Self::ChangeCpu => "CPU ms a change",
            Self::ChangeRate => "changes/s",
            Self::ChangeFailed => "changes failed",
            Self::ChangeP50 => "change p50 ms",
            Self::ChangeP99 => "change p99 ms",
            Self::PageMs => "slowest page ms",
            Self::SearchMs => "search ms",
            Self::MemoryBefore => "anonymous MB before",
            Self::MemoryTenth => "anonymous MB after a tenth",
            Self::MemoryRatio => "anonymous after / before",
            Self::BinaryMb => "binary MB",
        }
    }

    /// The number of decimal places.
    pub fn digits(self) -> usize {
        match self {
            Self::Rate
            | Self::Capacity
            | Self::Busy
            | Self::Failed
            | Self::Not2xx
            | Self::Wrong
            | Self::Joined
            | Self::Delayed
            | Self::ChangeFailed => 0,
            Self::CpuUs
            | Self::LoadUs
            | Self::Rss
            | Self::Anonymous
            | Self::StreamKb
            | Self::MemoryBefore
            | Self::MemoryTenth => 1,
            Self::ChangeRate | Self::BinaryMb | Self::PageMs | Self::SearchMs => 1,
            Self::P50 | Self::P99 | Self::P999 | Self::ChangeCpu | Self::IdleCpu => 2,
            Self::ChangeP50 | Self::ChangeP99 | Self::P99OfQuiet | Self::Succeeded => 2,
            Self::FirstByte
            | Self::FirstByteAdded
            | Self::EventP50
            | Self::EventP99
            | Self::MemoryRatio => 3,
        }
    }

    /// Whether it counts faults. Its column has the worst round, and is left out if there are none.
    pub fn only_when_wrong(self) -> bool {
        matches!(
            self,
            Self::Failed
                | Self::Not2xx
                | Self::Wrong
                | Self::ChangeFailed
                | Self::Joined
                | Self::Delayed
        )
    }
}

/// The metrics of one subject in one round.
pub type Sample = BTreeMap<Metric, f64>;
/// The samples of a round, by subject.
pub type Round = BTreeMap<&'static str, Sample>;

/// A row of the report's summary. It shows a metric of one subject, or the ratio of that metric to
/// the one that another subject had in the same round.
#[derive(Clone, Copy, Debug)]
pub struct MainFigure {
    pub what: &'static str,
    pub metric: Metric,
    pub subject: &'static str,
    /// The subject whose metric is the divisor, if the figure is a ratio.
    pub over: Option<&'static str>,
}

/// The median and maximum of some values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub median: f64,
    /// Contains the true median with a confidence of 95%. That takes six values; with fewer, these
    /// are the minimum and maximum.
    pub interval: (f64, f64),
    pub max: f64,
}

impl Spread {
    /// `None` if there are no values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().filter(|v| v.is_finite()).collect();
        values.sort_by(f64::total_cmp);
        let max = *values.last()?;
        let outside = outside_of_interval(values.len());
        let interval = (values[outside], values[values.len() - 1 - outside]);
        let middle = values.len() / 2;
        let median = if values.len() % 2 == 1 {
            values[middle]
        } else {
            f64::midpoint(values[middle - 1], values[middle])
        };
        Some(Self {
            median,
            interval,
            max,
        })
    }
}

/// How many of these sorted values at each end are outside of the median's confidence interval.
/// Whatever their distribution, each is below the true median with a chance of one half.
fn outside_of_interval(count: usize) -> usize {
    let mut exactly = 0.5_f64.powf(count as f64);
    let mut at_most = exactly;
    for below in 1..count {
        exactly *= (count + 1 - below) as f64 / below as f64;
        at_most += exactly;
        if at_most > 0.025 {
            return below - 1;
        }
    }
    0
}

/// A metric of a subject in all rounds.
pub fn spread(rounds: &[Round], metric: Metric, subject: &str) -> Option<Spread> {
    Spread::of(
        rounds
            .iter()
            .filter_map(|round| round.get(subject)?.get(&metric).copied()),
    )
}

/// The ratio of a metric to that of another subject in each round. Rounds in which one of them is 0
/// don't count.
pub fn ratio(rounds: &[Round], metric: Metric, subject: &str, over: &str) -> Option<Spread> {
    let mut ratios = Vec::new();
    for round in rounds {
        let [figure, other] = [subject, over].map(|subject| {
            let figure = round.get(subject)?.get(&metric);
            figure.copied().filter(|figure| *figure > 0.0)
        });
        if let (Some(figure), Some(other)) = (figure, other) {
            ratios.push(figure / other);
        }
    }
    Spread::of(ratios)
}

impl MainFigure {
    /// The measured values of all rounds.
    pub fn measured(&self, rounds: &[Round]) -> Option<Spread> {
        match self.over {
            None => spread(rounds, self.metric, self.subject),
            Some(FASTEST_PEER) => [NGINX, HAPROXY, ENVOY, CONTEXT_FORGE, LITELLM]
                .into_iter()
                .filter_map(|peer| ratio(rounds, self.metric, self.subject, peer))
                .max_by(|one, other| one.median.total_cmp(&other.median)),
            Some(over) => ratio(rounds, self.metric, self.subject, over),
        }
    }
}

/// The median of at least one value, with the range of all.
pub fn median_and_range(values: impl Iterator<Item = f64>, digits: usize) -> String {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);

    let last = values.len() - 1;
    let median = values[last / 2].midpoint(values[last.div_ceil(2)]);
    format!(
        "{median:.digits$} ({:.digits$} to {:.digits$})",
        values[0], values[last]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(values: &[(f64, f64)]) -> Vec<Round> {
        let mut rounds = Vec::new();
        for (nginx, troop) in values {
            rounds.push(Round::from([
                ("nginx", Sample::from([(Metric::CpuUs, *nginx)])),
                ("troop", Sample::from([(Metric::CpuUs, *troop)])),
            ]));
        }
        rounds
    }

    const CPU_OF_NGINX: MainFigure = MainFigure {
        what: "x",
        metric: Metric::CpuUs,
        subject: "troop",
        over: Some("nginx"),
    };

    #[test]
    fn ratios_compare_subjects_in_the_same_round() {
        let rounds = rounds(&[(10.0, 9.0), (20.0, 16.0), (10.0, 30.0)]);
        let measured = CPU_OF_NGINX.measured(&rounds).expect("both are there");
        assert_eq!(
            measured,
            Spread {
                median: 0.9,
                interval: (0.8, 3.0),
                max: 3.0
            }
        );
        assert_eq!(
            MainFigure {
                over: Some("haproxy"),
                ..CPU_OF_NGINX
            }
            .measured(&rounds),
            None
        );
    }

    #[test]
    fn the_fastest_peer_is_the_one_with_the_least_cpu_time() {
        let mut rounds = rounds(&[(10.0, 4.0)]);
        rounds[0].insert(HAPROXY, Sample::from([(Metric::CpuUs, 8.0)]));
        let figure = MainFigure {
            over: Some(FASTEST_PEER),
            ..CPU_OF_NGINX
        };

        assert_eq!(figure.measured(&rounds).map(|s| s.median), Some(0.5));
    }

    #[test]
    fn intervals_have_the_ranks_of_the_sign_test() {
        for (count, low, high) in [(1, 1, 1), (8, 1, 8), (9, 2, 8), (15, 4, 12), (100, 40, 61)] {
            let spread = Spread::of((1..=count).map(f64::from)).expect("values");
            assert_eq!(spread.interval, (f64::from(low), f64::from(high)));
        }
    }

    #[test]
    fn the_spread_has_the_median_of_all_values() {
        assert_eq!(Spread::of([]), None);
        assert_eq!(
            Spread::of([4.0, 1.0, 3.0, 2.0]).map(|s| s.median),
            Some(2.5)
        );
    }
}

//! The health of an address: four counters and a state, packed into an atomic.

use std::fmt::{self, Display, Formatter};

use troop_model::Healthchecks;

/// The result of an attempt or a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthReport {
    /// A response with this status, before plugins change it; 0 if it is not HTTP.
    Status(u16),
    /// A connection was opened: the success of a TCP health check.
    Connected,
    /// The connection was refused, reset or interrupted. In a health check, also a failed TLS
    /// handshake.
    TcpFailure,
    Timeout,
}

impl HealthReport {
    /// Whether nothing has responded at the address.
    #[inline]
    pub fn is_unanswered(self) -> bool {
        matches!(self, Self::TcpFailure | Self::Timeout)
    }

    /// The result and its time, in milliseconds since the Unix epoch. The lowest 16 bits are the
    /// result.
    pub fn pack(self, at: u64) -> u64 {
        let code = match self {
            Self::Status(status) => status,
            Self::Connected => 0xfffd,
            Self::TcpFailure => 0xfffe,
            Self::Timeout => 0xffff,
        };
        at << 16 | u64::from(code)
    }

    /// `None` for 0.
    pub fn unpack(word: u64) -> Option<(u64, Self)> {
        let report = match word as u16 {
            0xfffd => Self::Connected,
            0xfffe => Self::TcpFailure,
            0xffff => Self::Timeout,
            status => Self::Status(status),
        };
        (word != 0).then_some((word >> 16, report))
    }
}

impl Display for HealthReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(0) => f.write_str("no HTTP response"),
            Self::Status(status) => status.fmt(f),
            Self::Connected => f.write_str("connected"),
            Self::TcpFailure => f.write_str("connection failed"),
            Self::Timeout => f.write_str("timeout"),
        }
    }
}

/// The state of an address. The first two get traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HealthState {
    #[default]
    Healthy,
    /// Healthy, with some failures below the limit.
    MostlyHealthy,
    /// Unhealthy, with some successes below the limit.
    MostlyUnhealthy,
    Unhealthy,
}

/// A state and its counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthCounters {
    pub state: HealthState,
    pub successes: u8,
    pub http_failures: u8,
    pub tcp_failures: u8,
    pub timeouts: u8,
    /// Whether an operator has set this state, so that a recovery check must not change it.
    pub is_manual: bool,
}

impl HealthState {
    pub fn available(self) -> bool {
        matches!(self, Self::Healthy | Self::MostlyHealthy)
    }
}

impl HealthCounters {
    pub fn of(healthy: bool) -> Self {
        Self {
            state: if healthy {
                HealthState::Healthy
            } else {
                HealthState::Unhealthy
            },
            ..Self::default()
        }
    }

    pub fn available(self) -> bool {
        self.state.available()
    }

    pub fn pack(self) -> u64 {
        u64::from_le_bytes([
            self.state as u8,
            self.successes,
            self.http_failures,
            self.tcp_failures,
            self.timeouts,
            self.is_manual.into(),
            0,
            0,
        ])
    }

    pub fn unpack(word: u64) -> Self {
        let [
            state,
            successes,
            http_failures,
            tcp_failures,
            timeouts,
            is_manual,
            ..,
        ] = word.to_le_bytes();
        let state = match state {
            0 => HealthState::Healthy,
            1 => HealthState::MostlyHealthy,
            2 => HealthState::MostlyUnhealthy,
            _ => HealthState::Unhealthy,
        };
        Self {
            state,
            successes,
            http_failures,
            tcp_failures,
            timeouts,
            is_manual: is_manual != 0,
        }
    }

    /// The health after a result. A limit of 0 disables its counter, so that such results have no
    /// effect.
    pub fn after(mut self, outcome: HealthReport, limits: &HealthThresholds) -> Self {
        let Some((counter, limit)) = limits.counter(outcome) else {
            return self;
        };
        let good = counter == HealthCounter::Successes;
        let settled = self.state
            == if good {
                HealthState::Healthy
            } else {
                HealthState::Unhealthy
            };
        if limit == 0 || settled {
            return self;
        }
        let count = match counter {
            HealthCounter::Successes => &mut self.successes,
            HealthCounter::HttpFailures => &mut self.http_failures,
            HealthCounter::TcpFailures => &mut self.tcp_failures,
            HealthCounter::Timeouts => &mut self.timeouts,
        };
        *count = count.saturating_add(1);
        if *count >= limit {
            return Self::of(good);
        }
        if good {
            (self.http_failures, self.tcp_failures, self.timeouts) = (0, 0, 0);
        } else {
            self.successes = 0;
        }
        match self.state {
            HealthState::Healthy => self.state = HealthState::MostlyHealthy,
            HealthState::Unhealthy => self.state = HealthState::MostlyUnhealthy,
            HealthState::MostlyHealthy | HealthState::MostlyUnhealthy => {}
        }
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HealthCounter {
    Successes,
    HttpFailures,
    TcpFailures,
    Timeouts,
}

/// The limits of active or passive health checks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HealthThresholds {
    pub successes: u8,
    pub http_failures: u8,
    pub tcp_failures: u8,
    pub timeouts: u8,
    healthy_statuses: Box<[u16]>,
    unhealthy_statuses: Box<[u16]>,
    /// Whether a 504 counts as a timeout: in traffic, but not in health checks.
    gateway_timeout: bool,
}

impl HealthThresholds {
    fn counter(&self, outcome: HealthReport) -> Option<(HealthCounter, u8)> {
        match outcome {
            HealthReport::Connected => Some((HealthCounter::Successes, self.successes)),
            HealthReport::TcpFailure => Some((HealthCounter::TcpFailures, self.tcp_failures)),
            HealthReport::Timeout => Some((HealthCounter::Timeouts, self.timeouts)),
            HealthReport::Status(504) if self.gateway_timeout => {
                Some((HealthCounter::Timeouts, self.timeouts))
            }
            HealthReport::Status(status)
                if self.healthy_statuses.binary_search(&status).is_ok() =>
            {
                Some((HealthCounter::Successes, self.successes))
            }
            HealthReport::Status(status)
                if status == 0 || self.unhealthy_statuses.binary_search(&status).is_ok() =>
            {
                Some((HealthCounter::HttpFailures, self.http_failures))
            }
            HealthReport::Status(_) => None,
        }
    }

    /// Whether a result is a success, even if successes are not counted.
    pub fn is_success(&self, outcome: HealthReport) -> bool {
        self.counter(outcome)
            .is_some_and(|(counter, _)| counter == HealthCounter::Successes)
    }

    /// Whether a result is a failure, even if its kind is not counted.
    pub fn is_failure(&self, outcome: HealthReport) -> bool {
        self.counter(outcome)
            .is_some_and(|(counter, _)| counter != HealthCounter::Successes)
    }

    /// Whether no failures are counted.
    fn idle(&self) -> bool {
        self.http_failures == 0 && self.tcp_failures == 0 && self.timeouts == 0
    }
}

/// The health checks of an upstream.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HealthChecks {
    pub active: HealthThresholds,
    pub passive: HealthThresholds,
    /// Whether there are health checks. Without them, all addresses are available and have the
    /// state `HEALTHCHECKS_OFF`.
    pub enabled: bool,
    /// Whether traffic is evaluated, for a quick check by requests.
    pub passive_enabled: bool,
    /// Whether an address that refuses connections becomes unhealthy.
    pub counts_tcp_failures: bool,
    /// Percentage of the weight that must be available.
    pub threshold: f64,
}

fn limit(value: u32) -> u8 {
    u8::try_from(value).unwrap_or(u8::MAX)
}

fn sorted(statuses: &[u16]) -> Box<[u16]> {
    let mut statuses = statuses.to_vec();
    statuses.sort_unstable();
    statuses.into()
}

impl From<&Healthchecks> for HealthChecks {
    fn from(checks: &Healthchecks) -> Self {
        let active = HealthThresholds {
            successes: limit(checks.active.healthy.successes),
            http_failures: limit(checks.active.unhealthy.http_failures),
            tcp_failures: limit(checks.active_tcp_failures()),
            timeouts: limit(checks.active.unhealthy.timeouts),
            healthy_statuses: sorted(&checks.active.healthy.http_statuses),
            unhealthy_statuses: sorted(&checks.active.unhealthy.http_statuses),
            gateway_timeout: false,
        };
        let passive = HealthThresholds {
            successes: limit(checks.passive.healthy.successes),
            http_failures: limit(checks.passive.unhealthy.http_failures),
            tcp_failures: limit(checks.passive_tcp_failures()),
            timeouts: limit(checks.passive.unhealthy.timeouts),
            healthy_statuses: sorted(&checks.passive.healthy.http_statuses),
            unhealthy_statuses: sorted(&checks.passive.unhealthy.http_statuses),
            gateway_timeout: true,
        };
        let on = checks.is_enabled();
        let listens = on && (!passive.idle() || passive.successes > 0);
        Self {
            counts_tcp_failures: checks.counts_tcp_failures(),
            active,
            passive,
            enabled: on,
            passive_enabled: listens,
            threshold: checks.threshold,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HealthCounters, HealthReport, HealthState, HealthThresholds};

    fn limits(
        successes: u8,
        http_failures: u8,
        tcp_failures: u8,
        timeouts: u8,
    ) -> HealthThresholds {
        HealthThresholds {
            successes,
            http_failures,
            tcp_failures,
            timeouts,
            healthy_statuses: [200, 302].into(),
            unhealthy_statuses: [429, 500, 503].into(),
            gateway_timeout: true,
        }
    }

    fn run(limits: &HealthThresholds, outcomes: &[HealthReport]) -> HealthCounters {
        outcomes
            .iter()
            .fold(HealthCounters::default(), |health, outcome| {
                health.after(*outcome, limits)
            })
    }

    const OK: HealthReport = HealthReport::Status(200);
    const BAD: HealthReport = HealthReport::Status(500);

    #[test]
    fn failures_below_the_limit_keep_traffic() {
        let limits = limits(2, 3, 1, 2);
        let health = run(&limits, &[BAD, BAD]);
        assert_eq!(
            (health.state, health.http_failures, health.available()),
            (HealthState::MostlyHealthy, 2, true)
        );
        let health = run(&limits, &[BAD, BAD, BAD]);
        assert_eq!(
            (health, health.available()),
            (HealthCounters::of(false), false)
        );
    }

    #[test]
    fn a_success_clears_failures_and_a_failure_successes() {
        let limits = limits(2, 3, 0, 0);
        assert_eq!(
            run(&limits, &[BAD, BAD, OK, BAD, BAD]).state,
            HealthState::MostlyHealthy
        );
        assert_eq!(run(&limits, &[BAD, BAD, OK, OK]), HealthCounters::default());
        let down = [BAD, BAD, BAD];
        let health = down
            .iter()
            .chain(&[OK, BAD, OK])
            .fold(HealthCounters::default(), |health, o| {
                health.after(*o, &limits)
            });
        assert_eq!(
            (health.state, health.successes, health.available()),
            (HealthState::MostlyUnhealthy, 1, false)
        );
        assert_eq!(health.after(OK, &limits), HealthCounters::default());
    }

    #[test]
    fn failure_counters_are_separate_and_accumulate() {
        let limits = limits(0, 3, 2, 2);
        assert_eq!(
            run(
                &limits,
                &[BAD, HealthReport::TcpFailure, HealthReport::Timeout, BAD]
            )
            .state,
            HealthState::MostlyHealthy
        );
        assert_eq!(
            run(
                &limits,
                &[BAD, HealthReport::TcpFailure, BAD, HealthReport::TcpFailure]
            )
            .state,
            HealthState::Unhealthy
        );
        assert_eq!(
            run(&limits, &[HealthReport::Status(504), HealthReport::Timeout]).state,
            HealthState::Unhealthy
        );
    }

    #[test]
    fn a_limit_of_zero_turns_a_counter_off() {
        let limits = limits(0, 2, 0, 0);
        assert_eq!(
            run(&limits, &[HealthReport::TcpFailure; 9]),
            HealthCounters::default()
        );
        // Successes that are not counted clear nothing.
        assert_eq!(
            run(&limits, &[BAD, OK, OK, BAD]).state,
            HealthState::Unhealthy
        );
        assert_eq!(
            run(&limits, &[BAD, BAD, OK, OK, OK]).state,
            HealthState::Unhealthy
        );
    }

    #[test]
    fn statuses_in_neither_list_do_not_count() {
        let limits = limits(1, 1, 1, 1);
        assert_eq!(
            run(&limits, &[HealthReport::Status(418)]),
            HealthCounters::default()
        );
        assert_eq!(
            run(&limits, &[HealthReport::Status(0)]).state,
            HealthState::Unhealthy
        );
    }

    #[test]
    fn packing_loses_nothing() {
        for state in [
            HealthState::Healthy,
            HealthState::MostlyHealthy,
            HealthState::MostlyUnhealthy,
            HealthState::Unhealthy,
        ] {
            let health = HealthCounters {
                state,
                successes: 1,
                http_failures: 255,
                tcp_failures: 3,
                timeouts: 77,
                is_manual: true,
            };
            assert_eq!(HealthCounters::unpack(health.pack()), health);
        }
    }
}

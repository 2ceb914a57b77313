//! Tests of the rules for failed, unanswered and rejected requests.

use super::*;
use crate::alerts::testing::{new_alert, row_of};

fn totals(rule: AlertRule, (requests, count): (u64, u64)) -> RequestTotals {
    let mut totals = RequestTotals {
        requests,
        ..RequestTotals::default()
    };
    match rule {
        AlertRule::Rejections => totals.rejected = count,
        AlertRule::Unanswered => totals.unanswered = count,
        _ => totals.failed = count,
    }
    totals
}

/// Whether a rule finds a problem, with 0.04% of usual failures.
fn finds(rule: AlertRule, window: (u64, u64), tail: (u64, u64), is_known: bool) -> bool {
    let traffic = RouteTraffic {
        window: totals(rule, window),
        tail: totals(rule, tail),
        usual: totals(rule, (100_000, 40)),
        ..RouteTraffic::default()
    };
    is_unusual(rule, &traffic, 0.0004, is_known)
}

#[test]
fn a_route_fails_if_more_requests_fail_than_usual() {
    let rule = AlertRule::Failures;
    assert!(finds(rule, (1000, 114), (250, 30), false));
    assert!(finds(rule, (10, 3), (1, 1), false), "little traffic");
    assert!(!finds(rule, (9, 9), (9, 9), false), "too few requests");
    assert!(!finds(rule, (20, 2), (5, 0), false), "too few failures");
    assert!(!finds(rule, (1000, 9), (250, 3), false), "below 1%");
    assert!(!finds(rule, (1000, 114), (250, 0), true), "it is over");
    assert!(finds(rule, (1000, 15), (250, 2), true), "it goes on");
}

#[test]
fn old_failures_keep_an_alert_open_but_open_none() {
    use AlertRule::{Failures, Rejections, Unanswered};
    for rule in [Failures, Unanswered, Rejections] {
        for tail in [(0, 0), (5, 0)] {
            assert!(!finds(rule, (540, 103), tail, false), "{rule:?}");
            assert!(finds(rule, (540, 103), tail, true), "{rule:?}");
        }
        assert!(finds(rule, (540, 103), (1, 1), false), "{rule:?}");
    }
}

#[test]
fn a_route_hangs_if_more_clients_give_up_than_usual() {
    let rule = AlertRule::Unanswered;
    assert!(finds(rule, (9000, 20), (22, 20), false), "just begun");
    assert!(finds(rule, (12, 11), (3, 3), false), "little traffic");
    assert!(finds(rule, (1000, 125), (240, 30), false), "1 of 8 targets");
    assert!(!finds(rule, (1000, 80), (250, 20), false), "below 10%");
    assert!(!finds(rule, (1000, 700), (250, 0), true), "it is over");
    let polling = RouteTraffic {
        window: totals(rule, (1000, 180)),
        tail: totals(rule, (250, 45)),
        ..RouteTraffic::default()
    };
    for is_known in [false, true] {
        assert!(!is_unusual(rule, &polling, 0.2, is_known), "as usual");
    }
}

#[test]
fn a_third_of_the_requests_is_a_problem_however_old_the_route_is() {
    for rule in [AlertRule::Failures, AlertRule::Unanswered] {
        for (steps, count) in [(0, 0), (60, 10), (60, 33)] {
            let traffic = RouteTraffic {
                window: totals(rule, (1200, 400)),
                tail: totals(rule, (300, 100)),
                usual: without_outages(vec![totals(rule, (100, count)); steps]),
                ..RouteTraffic::default()
            };
            let usual = usual_share(rule, &traffic.usual);
            assert!(is_unusual(rule, &traffic, usual, false), "{steps} {count}");
        }
    }
}

#[test]
fn an_earlier_outage_is_not_usual() {
    for rule in [AlertRule::Failures, AlertRule::Unanswered] {
        let usual = |counts: [u64; 5]| {
            let steps = counts.map(|count| totals(rule, (100, count)));
            usual_share(rule, &without_outages(steps.to_vec()))
        };
        assert_eq!(usual([0, 60, 100, 100, 0]), 0.0);
        assert_eq!(usual([8, 12, 100, 9, 11]), 0.1);
        assert_eq!(usual([30, 30, 100, 30, 30]), 0.3);
    }
}

#[test]
fn requests_before_a_problem_do_not_count() {
    let counts = |(requests, failed): (u64, u64)| TrafficCounts {
        requests,
        failed,
        ..TrafficCounts::default()
    };
    for (total, expected) in [((1000, 50), 100), ((1200, 250), 250), ((1200, 100), 400)] {
        let series = FoundSeries {
            total: counts(total),
            steps: BTreeMap::from([(7, counts((1000, 50)))]),
        };
        let found = since_start(AlertRule::Failures, &series, 0.1);
        assert_eq!((found.requests, found.failed), (expected, total.1));
    }
}

#[test]
fn requests_after_a_problem_do_not_count() {
    let (rule, mut series) = (AlertRule::Failures, FoundSeries::default());
    for (step, failed) in [(1, 50), (2, 100), (3, 20), (4, 0), (5, 0)] {
        let counts = series.steps.entry(step).or_default();
        (counts.requests, counts.failed) = (100, failed);
    }
    assert_eq!(cut_at_end(rule, 0.0, &mut series), Some(3));
    series.steps.remove(&2);
    let found = since_start(rule, &series, 0.5);
    assert_eq!((found.requests, found.failed), (170, 170));
}

#[test]
fn a_total_outage_is_never_usual() {
    let rule = AlertRule::Failures;
    for (earlier, expected) in [((1, 1), 0.0), ((1000, 1000), 1.0)] {
        let traffic = RouteTraffic {
            window: totals(rule, (50, 50)),
            tail: totals(rule, (50, 50)),
            usual: totals(rule, earlier),
            ..RouteTraffic::default()
        };
        let usual = usual_share(rule, &traffic.usual);
        assert_eq!(usual, expected);
        assert!(is_unusual(rule, &traffic, usual, false), "{earlier:?}");
    }
}

#[test]
fn a_flood_of_rejected_requests_does_not_hide_failures() {
    let flood = RequestTotals {
        requests: 100_000,
        rejected: 99_900,
        failed: 90,
        unanswered: 0,
    };
    let traffic = RouteTraffic {
        window: flood,
        tail: flood,
        ..RouteTraffic::default()
    };
    assert!(is_unusual(AlertRule::Failures, &traffic, 0.0, false));
    assert_eq!(share(AlertRule::Failures, &flood), 0.9);
}

#[test]
fn rejections_are_compared_with_the_usual_ones() {
    let rule = AlertRule::Rejections;
    assert!(finds(rule, (1000, 60), (250, 15), false));
    assert!(!finds(rule, (1000, 49), (250, 15), false));
    let mut restarted = RouteTraffic::default();
    restarted.window.add(totals(rule, (20, 20)));
    assert!(is_unusual(rule, &restarted, 0.0, true));
    assert_eq!(limit(rule, 0.1), 0.2);
    assert_eq!(limit(rule, 0.5), 0.75);
}

#[test]
fn messages_say_what_fails_how_and_whether_it_still_does() {
    let rule = AlertRule::Failures;
    let body = json!({"paths": ["/pay"]});
    let body = body.as_object().expect("an object");
    let row = Arc::new(Row::new(Route::entity(), uuid::Uuid::from_u128(1), body));
    let (bad, good, none) = ((10, 5), (10, 0), (0, 0));
    for (failures, [last, tail], had_ended, expected) in [
        ([1, 0, 0, 99], [bad, bad], true, "is returning 504"),
        ([0, 0, 0, 100], [good, bad], false, "was returning 504"),
        ([0, 40, 0, 60], [bad, bad], false, "is returning 502 or 504"),
        ([0, 0, 0, 60], [bad, bad], false, "is failing"),
        ([0, 0, 0, 60], [none, bad], false, "has been failing"),
        ([0, 0, 0, 60], [none, none], false, "has been failing"),
        ([0, 0, 0, 60], [none, good], false, "was failing"),
        ([0, 0, 0, 60], [none, none], true, "was failing"),
    ] {
        let route = UnusualRoute {
            is_unconfirmed: false,
            has_recovered: false,
            row: &row,
            rule,
            usual: 0.0,
            traffic: RouteTraffic {
                last_two_steps: totals(rule, last),
                tail: totals(rule, tail),
                window: totals(rule, (200, 100)),
                usual: totals(rule, (200, 0)),
            },
            alert: new_alert(rule, AlertEntity::of(&row)),
            is_new: true,
            had_ended,
        };
        let counts = TrafficCounts {
            requests: 200,
            failed: 100,
            failures,
            ..TrafficCounts::default()
        };
        let alert = describe(route, &counts, TrafficUnit::HttpRequest);
        let (message, detail) = (alert.message, alert.detail.expect("a detail"));
        assert!(detail.starts_with("100 of 200 requests failed (usually 0%)"));
        assert_eq!(message, format!("/pay {expected} for 50% of requests"));
    }
}

fn new_problem(row: &Arc<Row>, rule: AlertRule) -> UnusualRoute<'_> {
    UnusualRoute {
        is_unconfirmed: false,
        has_recovered: false,
        row,
        rule,
        usual: 0.0,
        traffic: RouteTraffic::default(),
        alert: new_alert(rule, AlertEntity::of(row)),
        is_new: true,
        had_ended: false,
    }
}

#[test]
fn rejecting_nearly_all_requests_since_a_change_is_failing() {
    let (rule, id) = (AlertRule::Rejections, uuid::Uuid::from_u128(1));
    let row = Arc::new(Row::new(Route::entity(), id, &schema::Object::new()));
    for (rejected, change, expected) in [
        (100, Some(json!({})), AlertSeverity::Failing),
        (60, Some(json!({})), AlertSeverity::Warning),
        (100, None, AlertSeverity::Warning),
    ] {
        let mut route = new_problem(&row, rule);
        route.alert.change = change;
        let counts = TrafficCounts {
            requests: 100,
            rejected,
            ..TrafficCounts::default()
        };
        assert_eq!(
            describe(route, &counts, TrafficUnit::HttpRequest).severity,
            expected
        );
    }
}

#[test]
fn an_alert_tells_accepted_requests_from_all() {
    let (rule, id) = (AlertRule::Failures, uuid::Uuid::from_u128(1));
    let row = Arc::new(Row::new(Route::entity(), id, &schema::Object::new()));
    let route = new_problem(&row, rule);
    let counts = TrafficCounts {
        requests: 72,
        rejected: 55,
        failed: 17,
        ..TrafficCounts::default()
    };
    let alert = describe(route, &counts, TrafficUnit::HttpRequest);
    assert!(alert.message.ends_with("23.6% of requests"));
    assert_eq!(alert.extent.percent, Some(100.0));
    let detail = alert.detail.expect("a detail");
    assert!(detail.starts_with("17 of 72") && detail.ends_with("Troop rejected 55 others"));
}

#[test]
fn numbers_are_readable() {
    assert_eq!(
        [7, 999, 72_190, 1_000_000].map(grouped),
        ["7", "999", "72,190", "1,000,000"]
    );
    assert_eq!([0.1139, 0.000_41, 1.0].map(percent), [11.4, 0.04, 100.0]);
}

#[test]
fn a_quiet_route_can_be_locked_out_unless_rejections_are_usual() {
    let totals = |requests, rejected| RequestTotals {
        requests,
        rejected,
        ..RequestTotals::default()
    };
    for (usual, expected) in [
        (totals(0, 0), true),
        (totals(500, 2), true),
        (totals(500, 200), false),
    ] {
        let traffic = RouteTraffic {
            window: totals(40, 10),
            tail: totals(10, 10),
            last_two_steps: totals(5, 5),
            usual,
        };
        assert_eq!(may_be_locked_out(&traffic), expected, "{usual:?}");
    }
}

#[test]
fn an_outage_in_the_only_earlier_step_is_not_usual() {
    let step = RequestTotals {
        requests: 300,
        failed: 100,
        ..RequestTotals::default()
    };
    assert_eq!(without_outages(vec![step]).failed, 0);
}

#[test]
fn each_message_has_a_past_tense() {
    use AlertRule::{Failures, Rejections, Unanswered};
    let row = Arc::new(row_of("routes", 1, &json!({"name": "pay"})));
    for rule in [Failures, Unanswered, Rejections] {
        for last in [(10, 5), (0, 0)] {
            let mut route = new_problem(&row, rule);
            route.traffic.tail = totals(rule, (10, 5));
            route.traffic.last_two_steps = totals(rule, last);
            let alert = describe(route, &TrafficCounts::default(), TrafficUnit::HttpRequest);
            let past = alert.past_message.expect("a past tense");
            assert!(past.starts_with("pay was "), "{past}");
        }
    }
}

//! Routes with too many failed, unanswered or rejected requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use schema::EntityType;
use serde_json::json;

use super::callers;
use super::cause::{self, RouteScope};
use super::escalation;
use super::onset::{self, Onset};
use super::pause::{self, Pause};
use super::report::{self, MIN_USUAL, NodeReport, RouteTraffic};
use super::{Alert, AlertEntity, AlertList, AlertRule, AlertSeverity, MAX_ALERTS, alert_id};
use crate::admin::all_nodes::NodeLabel;
use crate::admin::context::AdminContext;
use crate::admin::node::series::{self, FoundSeries, TrafficQuery, TrafficSubject};
use crate::catalog::{Catalog, Row, row};
use crate::model::{Route, grouped};
use crate::services::recent_requests::RequestOutcome;
use crate::services::traffic;
use crate::services::traffic::counts::{FAILURES, TrafficCounts};
use crate::services::traffic::series::{RESOLUTIONS, RequestTotals};

/// Fewer requests say nothing about a route, and neither do fewer failures.
const MIN_REQUESTS: u64 = 10;
pub const MIN_FAILED: u64 = 3;
/// Fewer rejections are often a coincidence.
const MIN_REJECTED: u64 = 50;
/// How many periods are looked at for the extent of problems.
const MAX_QUERIES: usize = 16;
/// How many of the last changes that affect a route are considered.
const MAX_CANDIDATES: usize = 100;
/// How many changes an alert names besides the likeliest one.
pub const MAX_OTHER_CHANGES: usize = 3;
/// A smaller part of all requests is never a problem.
const MIN_SHARE: f64 = 0.01;
/// The same for unanswered requests, which any client can cause on a slow route.
const MIN_UNANSWERED_SHARE: f64 = 0.1;
/// More failed or unanswered requests are a problem even if a route has always had them.
const MAX_FAILED_SHARE: f64 = 0.25;
/// More are an outage, which says nothing about what is usual.
const OUTAGE_SHARE: f64 = 0.9;
/// How much the clocks of nodes can differ, in milliseconds.
pub const CLOCK_TOLERANCE: u64 = 100;
/// Between how many of the last changes of a route pauses are looked for.
const MAX_PAUSES: usize = 4;
/// The field of an alert's extent with the usual part. It is read again while the alert is open.
pub const USUAL_PERCENT: &str = "usual_percent";

/// A route whose requests are failing or rejected more often than usual.
struct UnusualRoute<'a> {
    row: &'a Arc<Row>,
    rule: AlertRule,
    /// The usual part of requests that fail or are rejected.
    usual: f64,
    traffic: RouteTraffic,
    alert: Alert,
    is_new: bool,
    /// Whether the problem had ended when it was last looked at.
    had_ended: bool,
    /// A suspected lockout. It is dropped unless [`find_starts`] finds the change that caused it.
    is_unconfirmed: bool,
}

/// What the last requests of a route say about its problem.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProblemState {
    Ongoing,
    /// No request has finished lately, and those before had the problem.
    Idle,
    Ended,
}

impl UnusualRoute<'_> {
    /// A quiet period isn't a recovery: if an upstream hangs, requests finish in bursts.
    fn state(&self) -> ProblemState {
        let (rule, traffic) = (self.rule, &self.traffic);
        let has_requests = |all: &RequestTotals| relevant(rule, all.requests, all.rejected) > 0;
        let is_bad = |all: &RequestTotals| share(rule, all) > end_limit(rule, self.usual);
        if is_bad(&traffic.last_two_steps) {
            return ProblemState::Ongoing;
        }
        let earlier = [traffic.tail, traffic.window];
        let last = earlier.into_iter().find(has_requests);
        let was_bad = !self.had_ended && last.as_ref().is_some_and(is_bad);
        match was_bad && !has_requests(&traffic.last_two_steps) {
            true => ProblemState::Idle,
            false => ProblemState::Ended,
        }
    }
}

/// How many of these requests the rule is about.
pub fn counted(rule: AlertRule, totals: &RequestTotals) -> u64 {
    match rule {
        AlertRule::Rejections => totals.rejected,
        AlertRule::Unanswered => totals.unanswered,
        _ => totals.failed,
    }
}

/// How many requests a rule's count is compared with. Rejected requests can't fail, and are left
/// out for failed and unanswered ones, so that a flood of them doesn't hide failures.
pub fn relevant(rule: AlertRule, requests: u64, rejected: u64) -> u64 {
    match rule {
        AlertRule::Rejections => requests,
        _ => requests.saturating_sub(rejected),
    }
}

pub fn share(rule: AlertRule, totals: &RequestTotals) -> f64 {
    match relevant(rule, totals.requests, totals.rejected) {
        0 => 0.0,
        requests => counted(rule, totals) as f64 / requests as f64,
    }
}

/// The same for earlier requests. A route with only a few is judged like a new one.
fn usual_share(rule: AlertRule, totals: &RequestTotals) -> f64 {
    match relevant(rule, totals.requests, totals.rejected) {
        0..MIN_USUAL => 0.0,
        _ => share(rule, totals),
    }
}

/// The sum of earlier steps. Outages are left out, or the next one would seem usual.
pub fn without_outages(mut steps: Vec<RequestTotals>) -> RequestTotals {
    for rule in [AlertRule::Failures, AlertRule::Unanswered] {
        let is_enough = |step: &RequestTotals| counted(rule, step) >= MIN_FAILED;
        if steps.iter().any(is_enough) {
            // not the median, as a young route can have failed for most of its life
            let quartile = (steps.len() - 1) / 4;
            let order =
                |a: &RequestTotals, b: &RequestTotals| share(rule, a).total_cmp(&share(rule, b));
            steps.select_nth_unstable_by(quartile, order);
            let limit = relative_limit(rule, share(rule, &steps[quartile])).min(OUTAGE_SHARE);
            steps.retain(|step| !is_enough(step) || share(rule, step) <= limit);
        }
    }
    let mut sum = RequestTotals::default();
    for step in steps {
        sum.add(step);
    }
    sum
}

fn outcome(rule: AlertRule) -> RequestOutcome {
    match rule {
        AlertRule::Rejections => RequestOutcome::Rejected,
        AlertRule::Unanswered => RequestOutcome::Canceled,
        _ => RequestOutcome::Failed,
    }
}

/// The part of requests above which there is a problem.
fn limit(rule: AlertRule, usual: f64) -> f64 {
    match rule {
        AlertRule::Rejections => relative_limit(rule, usual),
        _ => relative_limit(rule, usual).min(MAX_FAILED_SHARE),
    }
}

/// The part of requests that is much more than usual.
fn relative_limit(rule: AlertRule, usual: f64) -> f64 {
    let (factor, min) = match rule {
        AlertRule::Rejections => (2.0, MIN_SHARE),
        AlertRule::Unanswered => (5.0, MIN_UNANSWERED_SHARE),
        _ => (5.0, MIN_SHARE),
    };
    // at most halfway from the usual part to 100%, so that the limit can be exceeded
    (usual * factor).min((1.0 + usual) / 2.0).max(min)
}

/// The part of requests above which a known problem goes on.
fn end_limit(rule: AlertRule, usual: f64) -> f64 {
    let limit = limit(rule, usual);
    usual.clamp(limit / 2.0, limit)
}

/// Whether there is a problem. `is_known` is true if there was one already.
fn is_unusual(rule: AlertRule, traffic: &RouteTraffic, usual: f64, is_known: bool) -> bool {
    let (window, tail) = (&traffic.window, &traffic.tail);
    let count = counted(rule, window);
    let is_enough = match rule == AlertRule::Rejections && !is_known {
        true => count >= MIN_REJECTED && traffic.usual.requests >= MIN_USUAL,
        false => count >= MIN_FAILED,
    };
    let limit = limit(rule, usual);
    // it may be over already, but must not come and go all the time
    let tail_limit = match is_known {
        true => end_limit(rule, usual),
        false => limit,
    };
    let has_tail = relevant(rule, tail.requests, tail.rejected) >= MIN_REQUESTS;
    // waiting clients send few requests, so older requests would hide the problem for too long
    let is_tail_enough = has_tail && rule == AlertRule::Unanswered;
    is_enough
        && relevant(rule, window.requests, window.rejected) >= MIN_REQUESTS
        && (is_tail_enough || share(rule, window) > limit)
        && (!has_tail || share(rule, tail) > tail_limit)
}

/// Whether a route that rarely rejects requests now rejects nearly all. This needs fewer requests
/// than [`is_unusual`], so it also works for new and quiet routes.
fn may_be_locked_out(traffic: &RouteTraffic) -> bool {
    usual_share(AlertRule::Rejections, &traffic.usual) < 1.0 - OUTAGE_SHARE
        && traffic.window.rejected >= MIN_REQUESTS
        && traffic.window.requests > traffic.window.rejected
        && share(AlertRule::Rejections, &traffic.last_two_steps) > OUTAGE_SHARE
}

pub async fn alerts(
    context: &Arc<AdminContext>,
    catalog: &Catalog,
    reports: &[(NodeLabel, NodeReport)],
    known: &AlertList,
) -> Vec<Alert> {
    let routes = report::of_routes(reports);
    let mut unusual = Vec::new();
    for (id, traffic) in &routes {
        let Some(row) = catalog.get(Route::entity().name, id) else {
            continue;
        };
        for rule in [
            AlertRule::Failures,
            AlertRule::Unanswered,
            AlertRule::Rejections,
        ] {
            if counted(rule, &traffic.window) == 0 {
                continue;
            }
            let before = known.find(&alert_id(rule, &id.to_string()));
            // the problem itself must not become usual
            let usual = before.and_then(|before| before.extent[USUAL_PERCENT].as_f64());
            let usual = match usual {
                Some(percent) => percent / 100.0,
                None => usual_share(rule, &traffic.usual),
            };
            let is_problem = is_unusual(rule, traffic, usual, before.is_some());
            let is_unconfirmed = rule == AlertRule::Rejections
                && before.is_none()
                && !is_problem
                && may_be_locked_out(traffic);
            if (is_problem || is_unconfirmed) && unusual.len() < MAX_ALERTS {
                unusual.push(UnusualRoute {
                    row,
                    rule,
                    usual,
                    traffic: *traffic,
                    alert: Alert::new(rule, AlertEntity::of(row), known),
                    is_new: before.is_none(),
                    had_ended: before.is_some_and(Alert::has_ended),
                    is_unconfirmed,
                });
            }
        }
    }
    find_starts(context, catalog, &mut unusual).await;
    unusual.retain(|route| !route.is_unconfirmed);
    let totals = totals(context, &unusual).await;
    let described = unusual.into_iter().map(|route| {
        let since = totals.get(&route.alert.id).copied();
        let counts = since.unwrap_or_else(|| TrafficCounts {
            requests: route.traffic.window.requests,
            rejected: route.traffic.window.rejected,
            failed: route.traffic.window.failed,
            unanswered: route.traffic.window.unanswered,
            ..TrafficCounts::default()
        });
        describe(route, &counts)
    });
    described.collect()
}

/// Finds out when problems began, and the change before. That confirms lockouts.
async fn find_starts(
    context: &Arc<AdminContext>,
    catalog: &Catalog,
    unusual: &mut [UnusualRoute<'_>],
) {
    // after a change, an open alert may be about another problem
    let has_changed =
        unusual.iter().any(|route| !route.is_new) && cause::has_recent_change(context).await;
    let is_examined = |route: &UnusualRoute<'_>| route.is_new || has_changed;
    let examined = unusual.iter().filter(|route| is_examined(route));
    let ids: BTreeSet<String> = examined.map(|route| route.row.id.to_string()).collect();
    if ids.is_empty() {
        return;
    }
    let step = RESOLUTIONS[0].step;
    let last = (traffic::now() / step) as u32;
    let first = last.saturating_sub(RESOLUTIONS[0].steps as u32);
    let query = TrafficQuery {
        of: TrafficSubject::Route,
        ids: Some(ids),
        upstream: None,
        resolution: 0,
        first,
        last,
        steps_before: u32::MAX,
    };
    let (series, coverage) = series::collect(context, query).await;
    let onset_after = |route: &UnusualRoute<'_>, changed: &[u64]| {
        let found = series.get(&route.row.id.to_string());
        let start = found.and_then(|series| start(series, route.rule, route.usual, changed));
        onset_of(route, start.unwrap_or(last), found)
    };
    let examined = unusual.iter().filter(|route| is_examined(route));
    let earliest = examined
        .clone()
        .map(|route| onset_after(route, &[]).period.start);
    // a bad fix can be undone much later
    let displaced = examined.clone().flat_map(|route| &route.alert.displaced);
    let earliest = earliest.chain(displaced.map(|cause| cause.displaced_at));
    let from = earliest.min().unwrap_or_default();
    let changes = cause::changes(context, from.saturating_sub(cause::MAX_DISTANCE), u64::MAX).await;
    let problems = examined
        .clone()
        .map(|route| (route.row.id, outcome(route.rule)));
    let problems: Vec<_> = problems.collect();
    let callers = callers::of_problems(context, catalog, problems).await;
    let (mut onsets, mut candidates, mut pauses) = (Vec::new(), Vec::new(), Vec::new());
    for (route, callers) in examined.zip(callers) {
        let mut scope = RouteScope::of(route.row, catalog);
        scope.callers = callers;
        if route.rule == AlertRule::Rejections {
            scope = scope.without_upstream(catalog);
        }
        let affecting = changes.iter().filter_map(|change| {
            let shown = change.affecting(&scope, catalog, &context.schemas)?;
            Some((change, (change.at(), shown, change.fits_reasons(&scope))))
        });
        let (own, affecting): (Vec<_>, Vec<_>) = affecting.take(MAX_CANDIDATES).unzip();
        let changed: Vec<u64> = affecting.iter().map(|(at, ..)| *at).collect();
        let onset = onset_after(route, &changed);
        pauses.extend(possible_pauses(route, &onset, &changed));
        onsets.push(onset);
        candidates.push((affecting, scope.callers.new_reasons, own));
    }
    let pauses = pause::confirmed(context, pauses).await;
    let last_pause = |onset: &Onset| {
        let mut pauses = pauses.iter();
        pauses.find(|pause| (pause.route, pause.outcome) == (onset.route, onset.outcome))
    };
    for onset in &mut onsets {
        if let Some(Pause { period, .. }) = last_pause(onset) {
            onset.period = period.end..row::now();
        }
    }
    let times = onset::times(context, &onsets).await;
    let examined = unusual.iter_mut().filter(|route| is_examined(route));
    let examined = examined.zip(&onsets).zip(times).zip(&candidates);
    for (((route, onset), time), (affecting, ..)) in examined {
        // without its first request, the problem can have begun anywhere in the step
        let (start, end) = match time {
            Some(time) => (time, time.saturating_add(CLOCK_TOLERANCE)),
            None => (onset.period.end - step * 1000, onset.period.end),
        };
        let period = start.saturating_sub(cause::MAX_DISTANCE)..end;
        let mut earlier = affecting.clone();
        earlier.retain(|(at, ..)| period.contains(at));
        let found = series.get(&route.row.id.to_string());
        let (known, began) = (route.alert.since, onset.period.start);
        let had_worked =
            found.is_some_and(|found| worked_before(found, route.rule, route.usual, began));
        // a problem also seems to begin with the oldest counts, or the first after a restart
        let is_counted =
            coverage.is_complete_since(known) && began > u64::from(first + 1) * step * 1000;
        let is_real_start = is_counted || last_pause(onset).is_some() || had_worked;
        // another problem: requests have succeeded in between, and there is another change
        let is_another =
            is_real_start && began > known && earlier.first().is_some_and(|(at, ..)| *at > known);
        if !route.is_new && !is_another {
            continue;
        }
        route.alert.since = start;
        route.alert.displaced.clear();
        // of the changes since requests last worked, one that fits the reason comes first
        let steps = found.into_iter().flat_map(|found| &found.steps);
        let steps = steps.filter(|(_, counts)| counts.requests > counts.rejected);
        let steps = steps.map(|(at, _)| u64::from(*at) * step * 1000);
        let steps = steps.filter(|at| at + step * 1000 <= start);
        let own = pauses.iter().filter(|pause| pause.route == onset.route);
        let worked = steps.chain(own.map(|pause| pause.period.end)).max();
        let is_suspect = |at: u64| at >= worked.unwrap_or(0);
        let delay = traffic::MAX_DELAY.as_millis() as u64;
        if had_worked && earlier.iter().any(|(at, ..)| is_suspect(at + delay)) {
            route.is_unconfirmed = false;
        }
        if let Some(best) = (earlier.iter()).position(|(at, _, fits)| *fits && is_suspect(*at)) {
            earlier[..=best].rotate_right(1);
        }
        let mut earlier = earlier.into_iter();
        if let Some((at, shown, _)) = earlier.next() {
            // a problem doesn't begin before its cause
            route.alert.since = start.max(at);
            route.alert.change = Some(shown);
            let others = earlier.take(MAX_OTHER_CHANGES);
            route.alert.other_changes = others.map(|(_, shown, _)| shown).collect();
        }
    }
    let examined = unusual.iter_mut().filter(|route| is_examined(route));
    for (route, (affecting, new_reasons, own)) in examined.zip(&candidates) {
        if let Some(found) = series.get(&route.row.id.to_string()) {
            let limit = limit(route.rule, route.usual);
            let undone = &escalation::undone(&route.alert, own);
            escalation::restore_cause(&mut route.alert, found, undone, limit);
            escalation::update_cause(&mut route.alert, found, new_reasons, affecting, undone);
        }
    }
}

/// Whether enough requests were counted without the problem just before `time`, in milliseconds.
fn worked_before(series: &FoundSeries, rule: AlertRule, usual: f64, time: u64) -> bool {
    let end = time.div_ceil(RESOLUTIONS[0].step * 1000) as u32;
    let steps = series.steps.range(..end).rev();
    let steps = steps.map(|(_, counts)| RequestTotals::from(counts));
    let good = steps.take_while(|step| share(rule, step) <= limit(rule, usual));
    let requests = good.map(|step| relevant(rule, step.requests, step.rejected));
    requests.sum::<u64>() >= MIN_REQUESTS
}

/// The periods between the changes since a problem began. `changed` has their times, newest first.
fn possible_pauses(route: &UnusualRoute<'_>, onset: &Onset, changed: &[u64]) -> Vec<Pause> {
    let since = match route.is_new {
        true => onset.period.start,
        false => onset.period.start.max(route.alert.since),
    };
    let pairs = changed.windows(2).filter(|pair| pair[1] > since);
    let pauses = pairs.take(MAX_PAUSES).map(|pair| Pause {
        route: onset.route,
        outcome: onset.outcome,
        period: pair[1]..pair[0],
    });
    pauses.collect()
}

/// Where to look for the first requests of a problem that began in this step.
fn onset_of(route: &UnusualRoute<'_>, step: u32, series: Option<&FoundSeries>) -> Onset {
    let length = RESOLUTIONS[0].step * 1000;
    let start = u64::from(step) * length;
    // requests are counted a little after they have ended
    let delay = traffic::MAX_DELAY.as_millis() as u64;
    let counts = series.and_then(|series| series.steps.get(&step));
    let requests = counts.map_or(0, |all| relevant(route.rule, all.requests, all.rejected));
    Onset {
        route: route.row.id,
        outcome: outcome(route.rule),
        period: start.saturating_sub(delay)..start + length,
        // twice the average, as their number varies
        usual: (2.0 * route.usual * requests as f64).ceil() as usize,
    }
}

/// The first step of the current problem. A single better step doesn't end it, unless the route was
/// changed between it and the problem. `changed` has the times of changes, in milliseconds.
fn start(series: &FoundSeries, rule: AlertRule, usual: f64, changed: &[u64]) -> Option<u32> {
    let limit = limit(rule, usual);
    let (mut start, mut better) = (None, 0);
    for (step, counts) in series.steps.iter().rev() {
        if share(rule, &RequestTotals::from(counts)) > limit {
            (start, better) = (Some(*step), 0);
        } else if let Some(bad) = start {
            better += 1;
            let [from, until] =
                [*step, bad + 1].map(|at| u64::from(at) * RESOLUTIONS[0].step * 1000);
            if better == 2 || changed.iter().any(|at| (from..until).contains(at)) {
                break;
            }
        }
    }
    start
}

/// The requests since each problem began, by alert. Some are missing if there are many problems.
async fn totals(
    context: &Arc<AdminContext>,
    unusual: &[UnusualRoute<'_>],
) -> BTreeMap<String, TrafficCounts> {
    let now = traffic::now();
    // problems that began at the same time are often the same one
    let mut groups = BTreeMap::<(usize, u32), Vec<&UnusualRoute>>::new();
    for route in unusual {
        let since = route.alert.since / 1000;
        let age = now.saturating_sub(since);
        let mut resolutions = RESOLUTIONS.iter();
        let found = resolutions.position(|kept| age < kept.step * kept.steps);
        let at = found.unwrap_or(RESOLUTIONS.len() - 1);
        let first = (since / RESOLUTIONS[at].step) as u32;
        groups.entry((at, first)).or_default().push(route);
    }
    // all at once, as each takes long if a node doesn't respond
    let queries = groups.into_iter().take(MAX_QUERIES);
    let queries = queries.map(|((resolution, first), routes)| async move {
        let step = RESOLUTIONS[resolution].step;
        // workers report their counts late, so the next step can include earlier requests
        let last_start = routes.iter().map(|route| route.alert.since / 1000).max();
        let counted_at = last_start.unwrap_or(now) + traffic::MAX_DELAY.as_secs();
        let whole = counted_at / step + 1;
        let begin = u64::from(first) * step * 1000;
        let end = row::now().min(whole * step * 1000);
        let ids = routes.iter().map(|route| route.row.id.to_string());
        let query = TrafficQuery {
            of: TrafficSubject::Route,
            ids: Some(ids.collect()),
            upstream: None,
            resolution,
            first,
            last: u32::MAX,
            steps_before: whole as u32,
        };
        let (series, _) = series::collect(context, query).await;
        let totals = routes.into_iter().filter_map(move |route| {
            let found = series.get(&route.row.id.to_string())?;
            let after = end.saturating_sub(route.alert.since) as f64;
            let part = after / end.saturating_sub(begin).max(1) as f64;
            let counts = since_start(route.rule, found, part);
            Some((route.alert.id.clone(), counts))
        });
        totals.collect::<Vec<_>>()
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// The total of a series, minus the estimated requests before the problem. Its `steps` are those
/// in which the problem began, and `part` is the fraction of their time after that.
fn since_start(rule: AlertRule, series: &FoundSeries, part: f64) -> TrafficCounts {
    let mut mixed = TrafficCounts::default();
    for counts in series.steps.values() {
        mixed.add(counts);
    }
    let [(count, requests), (all_count, all_requests)] = [&mixed, &series.total].map(|counts| {
        let requests = relevant(rule, counts.requests, counts.rejected);
        (counted(rule, &RequestTotals::from(counts)), requests)
    });
    let estimate = match all_count.saturating_sub(count) {
        0 => requests as f64 * part,
        // the same share as in later steps
        later => count as f64 * all_requests.saturating_sub(requests) as f64 / later as f64,
    };
    let earlier = requests.saturating_sub(count.max(estimate.round() as u64));
    TrafficCounts {
        requests: series.total.requests.saturating_sub(earlier),
        ..series.total
    }
}

fn describe(route: UnusualRoute<'_>, counts: &TrafficCounts) -> Alert {
    // an alert outlasts its problem, so that it doesn't come and go
    let state = route.state();
    let UnusualRoute {
        rule,
        usual,
        traffic,
        mut alert,
        ..
    } = route;
    let totals = RequestTotals::from(counts);
    let requests = relevant(rule, totals.requests, totals.rejected);
    let (count, percent) = (counted(rule, &totals), percent(share(rule, &totals)));
    let (tense, negated) = match state {
        ProblemState::Ongoing => ("is", "is not"),
        ProblemState::Idle => ("has been", "has not been"),
        ProblemState::Ended => ("was", "was not"),
    };
    let usual = self::percent(usual);
    let name = alert.entity.label();
    let (message, done) = match rule {
        AlertRule::Rejections => {
            let message = format!("{name} {tense} rejecting {percent}% of requests");
            if alert.change.is_some() && share(rule, &totals) > OUTAGE_SHARE {
                alert.severity = AlertSeverity::Failing;
            }
            alert.extent = json!({"rejected": count});
            (message, "rejected")
        }
        AlertRule::Unanswered => {
            let message = format!("{name} {negated} responding to {percent}% of requests");
            alert.severity = AlertSeverity::Failing;
            alert.extent = json!({"unanswered": count});
            (message, "canceled after waiting for the upstream")
        }
        _ => {
            let statuses = statuses(counts);
            let status = statuses.first().filter(|_| statuses.len() == 1);
            alert.severity = AlertSeverity::Failing;
            alert.extent = json!({"failed": count, "status": status});
            let problem = match statuses.as_slice() {
                [only] => format!("returning {only}"),
                [first, second] => format!("returning {first} or {second}"),
                _ => "failing".to_owned(),
            };
            let message = format!("{name} {tense} {problem} for {percent}% of requests");
            (message, "failed")
        }
    };
    alert.message = message;
    let [count, all] = [count, requests].map(grouped);
    let step = RESOLUTIONS[0].step;
    let last = &traffic.last_two_steps;
    let quiet = match (last.requests, counted(rule, last)) {
        (0, _) => format!(", no request has finished in the last {step} seconds"),
        (_, 0) => format!(", none in the last {step} seconds"),
        _ => String::new(),
    };
    let usually = match traffic.usual.requests {
        0 => String::new(),
        _ => format!("; usually {usual}%"),
    };
    alert.detail = Some(format!("{count} of {all} requests {done}{quiet}{usually}"));
    alert.extent["ongoing"] = (state != ProblemState::Ended).into();
    alert.extent["idle"] = (state == ProblemState::Idle).into();
    alert.extent["requests"] = requests.into();
    alert.extent["percent"] = percent.into();
    alert.extent[USUAL_PERCENT] = usual.into();
    alert
}

/// The statuses of at least 2% of the failures. Empty if many have one that isn't counted.
fn statuses(counts: &TrafficCounts) -> Vec<u16> {
    let all = FAILURES.into_iter().zip(counts.failures);
    let common = all.filter(|(_, count)| *count >= counts.failed.div_ceil(50).max(1));
    let (statuses, sizes): (Vec<u16>, Vec<u64>) = common.unzip();
    // the counts of statuses are rounded by up to 6%
    let known = sizes.into_iter().fold(0, u64::saturating_add);
    match known >= counts.failed - counts.failed / 10 {
        true => statuses,
        false => Vec::new(),
    }
}

/// Small numbers keep two decimals, others one.
pub fn percent(share: f64) -> f64 {
    let decimals = if share < 0.01 { 100.0 } else { 10.0 };
    (share * 100.0 * decimals).round() / decimals
}

#[cfg(test)]
mod tests;

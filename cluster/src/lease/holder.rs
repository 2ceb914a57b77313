//! Requests quota from owners, and returns it when it is recalled.

use std::collections::HashMap;
use std::sync::Arc;

use super::ledger::QuotaTotals;
use super::{
    Decision, Grant, LeaseAction, LeaseMessage, Leases, MAX_TOTALS, MAX_WAITING, PROBE_EVERY,
    QuotaWindow, RESEND_AFTER, SILENT_AFTER, SilentOwner, WindowId, WindowTotals, folding,
    has_passed, weight,
};
use crate::id::NodeId;

/// A request to an owner without a response.
#[derive(Debug)]
pub(super) struct PendingRequest {
    number: u64,
    need: u64,
    is_count: bool,
    at: u64,
}

impl PendingRequest {
    /// Whether it was sent for waiting requests, and not in advance.
    fn is_awaited(&self) -> bool {
        self.need > 0 || self.is_count
    }
}

/// A waiting request.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingRequest {
    ticket: u64,
    /// 0 if it waits for a count.
    cost: u64,
    /// Only ensures that there is enough quota, without using it.
    reserve_only: bool,
}

/// A window used by this node.
#[derive(Debug)]
pub(super) struct Lease {
    pub window: QuotaWindow,
    pub grant: Arc<Grant>,
    pub totals: QuotaTotals,
    /// Used or returned quota before the owner has reported what this node had before its restart.
    /// `None` afterwards, and for windows that started later.
    pub unreported: Option<QuotaTotals>,
    pub request: Option<PendingRequest>,
    /// Number of the last request with a response.
    last_response: u64,
    pub waiting: Vec<WaitingRequest>,
    /// Whether a review of its quota is pending.
    pub has_review: bool,
}

impl Lease {
    /// Rejects all waiting requests and returns their number.
    pub fn reject_waiting(&mut self, actions: &mut Vec<LeaseAction>) -> usize {
        let id = self.window.id;
        let rejected = self.waiting.drain(..).map(|waiting| LeaseAction::Decide {
            ticket: waiting.ticket,
            id,
            spent: 0,
            allowed: false,
        });
        let before = actions.len();
        actions.extend(rejected);
        actions.len() - before
    }

    /// Returns all unused quota.
    pub fn refund(&mut self) {
        self.refund_above(0);
    }

    /// Returns the unused quota that exceeds `kept`.
    pub fn refund_above(&mut self, kept: u64) {
        let taken = self.grant.take_above(kept);
        self.totals.returned = self.totals.returned.saturating_add(taken);
    }

    /// What the requests of this node have used.
    pub fn used(&self) -> i64 {
        self.totals
            .outstanding()
            .saturating_sub(self.grant.unused())
    }
}

impl Leases {
    /// The grant of a window, for using it without a call. `None` if there are too many windows.
    pub fn grant(&mut self, window: &QuotaWindow, now: u64) -> Option<Arc<Grant>> {
        if let Some(lease) = self.held.get_mut(&window.id) {
            if lease.window.limit != window.limit {
                // the configuration has changed: request quota again with the new limit
                lease.refund();
                let grant = Grant::new(window, 0);
                let counted = i64::try_from(lease.window.limit)
                    .unwrap_or(i64::MAX)
                    .saturating_sub(lease.grant.left());
                grant.adjust_left(counted.saturating_neg());
                lease.window.limit = window.limit;
                lease.grant = Arc::new(grant);
            }
            return Some(lease.grant.clone());
        }
        if self.held.len() >= self.max_windows {
            self.evict_leases(now);
            if self.held.len() >= self.max_windows {
                self.stats.overflow += 1;
                return None;
            }
        }
        // quota that this node received before its restart, or returned as the owner, is not
        // granted again
        let before = self
            .ledgers
            .get(&window.id)
            .and_then(|ledger| ledger.row(self.node));
        let part = window.initial_share(self.members.len());
        let older = self.is_older(window);
        // An owner that counts without leases wouldn't know that a share is in use.
        let has_shares = !self.placement.allows_counting(window.id);
        let share = if !has_shares || older || before.is_some() || self.leaving.is_some() {
            0
        } else {
            part
        };
        // before the restart, the initial share may have been used without notifying anyone
        let had_part = share > 0
            || (has_shares
                && !self.fully_restored
                && self.joined.is_some_and(|joined| joined <= window.start));
        let totals = before.unwrap_or(QuotaTotals {
            granted: part,
            returned: if had_part { 0 } else { part },
        });
        let grant = Arc::new(Grant::new(window, share));
        let unreported = older.then(QuotaTotals::default);
        let lease = Lease {
            window: *window,
            grant: grant.clone(),
            totals,
            unreported,
            request: None,
            last_response: 0,
            waiting: Vec::new(),
            has_review: false,
        };
        self.held.insert(window.id, lease);
        self.changed(window);
        Some(grant)
    }

    /// The grant of a window that this node uses.
    pub fn existing_grant(&self, id: WindowId) -> Option<Arc<Grant>> {
        self.held.get(&id).map(|lease| Arc::clone(&lease.grant))
    }

    /// Decides a request, locally or by asking the owner. With `reserve_only`, only
    /// ensures that there is enough quota.
    pub fn spend(
        &mut self,
        ticket: u64,
        window: &QuotaWindow,
        cost: u64,
        reserve_only: bool,
        now: u64,
    ) -> (Decision, Vec<LeaseAction>) {
        let Some(grant) = self.grant(window, now) else {
            return (Decision::Full, Vec::new());
        };
        let spent = if reserve_only {
            grant.has(cost).then_some(false)
        } else {
            grant.try_spend(cost)
        };
        if let Some(low) = spent {
            if low {
                self.request_quota(window.id, now);
            }
            return (Decision::Allowed, std::mem::take(&mut self.actions));
        }
        if grant.is_used_up(now) || cost > window.limit {
            return (Decision::Rejected, Vec::new());
        }
        let waiting = WaitingRequest {
            ticket,
            cost,
            reserve_only,
        };
        self.wait_for_owner(window, waiting, now)
    }

    /// Asks the owner how much all nodes have used. When this is allowed, the result is
    /// [`Grant::last_count`].
    pub fn count(
        &mut self,
        ticket: u64,
        window: &QuotaWindow,
        now: u64,
    ) -> (Decision, Vec<LeaseAction>) {
        if self.grant(window, now).is_none() {
            return (Decision::Full, Vec::new());
        }
        let waiting = WaitingRequest {
            ticket,
            cost: 0,
            reserve_only: true,
        };
        self.wait_for_owner(window, waiting, now)
    }

    fn wait_for_owner(
        &mut self,
        window: &QuotaWindow,
        waiting: WaitingRequest,
        now: u64,
    ) -> (Decision, Vec<LeaseAction>) {
        let owner = self.owners(window.id).0;
        if self.waiting >= MAX_WAITING || self.leaving.is_some() || self.is_silent(owner, now) {
            return (Decision::Unanswered, Vec::new());
        }
        let Some(lease) = self.held.get_mut(&window.id) else {
            return (Decision::Full, Vec::new());
        };
        self.waiting += 1;
        lease.waiting.push(waiting);
        self.request_quota(window.id, now);
        let mut actions = std::mem::take(&mut self.actions);
        let ticket = waiting.ticket;
        // if this node is the owner, the request may already be decided
        let here = actions.iter().position(
            |action| matches!(action, LeaseAction::Decide { ticket: of, .. } if *of == ticket),
        );
        match here.map(|at| actions.remove(at)) {
            Some(LeaseAction::Decide { allowed: true, .. }) => (Decision::Allowed, actions),
            Some(_) => (Decision::Rejected, actions),
            None => (Decision::Wait, actions),
        }
    }

    /// Whether requests don't wait for this owner, because it has not responded to earlier ones.
    pub(super) fn is_silent(&mut self, owner: Option<NodeId>, now: u64) -> bool {
        let Some(silence) = owner.and_then(|owner| self.silent_owners.get_mut(&owner)) else {
            return false;
        };
        if !has_passed(silence.since, SILENT_AFTER, now) {
            return false;
        }
        let probe = has_passed(silence.probed, PROBE_EVERY, now);
        if probe {
            silence.probed = now;
        }
        !probe
    }

    /// Adds what requests have charged to the totals, and requests more quota if it runs low.
    pub fn settle(&mut self, grant: &Grant, now: u64) -> Vec<LeaseAction> {
        let owed = grant.take_owed();
        if owed != 0 {
            self.count_owed(grant, owed, now);
        }
        if grant.wants_more() {
            self.request_quota(grant.window.id, now);
        }
        std::mem::take(&mut self.actions)
    }

    fn count_owed(&mut self, grant: &Grant, owed: i64, now: u64) {
        let id = grant.window.id;
        if !self.held.contains_key(&id) {
            // The window was evicted while a request was in progress.
            self.grant(&grant.window, now);
        }
        let Some(lease) = self.held.get_mut(&id) else {
            return;
        };

        let totals = lease.unreported.as_mut().unwrap_or(&mut lease.totals);
        let sum = match owed < 0 {
            true => &mut totals.returned,
            false => &mut totals.granted,
        };
        *sum = sum.saturating_add(owed.unsigned_abs());

        let was_used_up = grant.left().saturating_add(owed) <= 0;
        if lease.unreported.is_some() {
            self.request_quota(id, now);
        } else if was_used_up && owed > 0 {
            // A flood of rejected requests must not cause a flood of messages.
            self.to_report.insert(id);
        } else {
            self.report_overspent(id, now);
        }
        self.changed(&grant.window);
    }

    /// Tells the owner about quota that was used or returned without asking it.
    fn report_overspent(&mut self, id: WindowId, now: u64) {
        let Some(lease) = self.held.get(&id) else {
            return;
        };
        let message = LeaseMessage::Overspent {
            window: lease.window,
            totals: lease.totals,
        };
        let owner = self.owners(id).0.unwrap_or(self.node);
        self.send(owner, message, now);
    }

    /// Tells owners what was returned or counted above their limits, in few messages.
    pub(super) fn report_all_totals(&mut self, now: u64) {
        let mut reports: HashMap<NodeId, Vec<WindowTotals>> = HashMap::new();
        for id in std::mem::take(&mut self.to_report) {
            if let Some(lease) = self.held.get(&id) {
                let owner = self.owners(id).0.unwrap_or(self.node);
                let totals = (lease.window, vec![(self.node, lease.totals)]);
                reports.entry(owner).or_default().push(totals);
            }
        }
        for (owner, windows) in reports {
            for windows in windows.chunks(MAX_TOTALS) {
                self.send(owner, LeaseMessage::BulkTotals(windows.to_vec()), now);
            }
        }
    }

    /// Whether the window started before this node, which may have used some of it before its
    /// restart.
    pub(super) fn is_older(&self, window: &QuotaWindow) -> bool {
        window.start < self.started
    }

    /// Called when a request stops waiting for the decision.
    pub fn give_up(&mut self, id: WindowId, ticket: u64) {
        if let Some(lease) = self.held.get_mut(&id) {
            let before = lease.waiting.len();
            lease.waiting.retain(|waiting| waiting.ticket != ticket);
            self.waiting -= before - lease.waiting.len();
        }
    }

    /// Requests quota for all waiting requests, unless there is a pending request.
    fn request_quota(&mut self, id: WindowId, now: u64) {
        let members = self.members.len();
        let Some(lease) = self.held.get_mut(&id) else {
            return;
        };
        if lease.request.is_some() {
            return;
        }
        // for limits that are not divided, only request what is needed
        if lease.waiting.is_empty()
            && lease.unreported.is_none()
            && (lease.grant.is_used_up(now) || !lease.window.is_divided(members))
        {
            lease.grant.allow_request();
            return;
        }
        self.numbers += 1;
        let need = lease
            .waiting
            .iter()
            .map(|waiting| waiting.cost)
            .fold(0, u64::saturating_add);
        let is_count = lease.waiting.iter().any(|waiting| waiting.cost == 0);
        if is_count {
            lease.refund();
        }
        lease.request = Some(PendingRequest {
            number: self.numbers,
            need,
            is_count,
            at: now,
        });
        self.requested.insert(id);
        self.stats.asked += 1;
        self.send_request(id, now);
    }

    pub(super) fn is_due(&self, id: WindowId, now: u64) -> bool {
        let request = self.held.get(&id).and_then(|lease| lease.request.as_ref());
        request.is_none_or(|request| has_passed(request.at, RESEND_AFTER, now))
    }

    /// Repeats a request without a response, if it is still needed.
    pub(super) fn retry_request(&mut self, id: WindowId, now: u64) {
        let Some(lease) = self.held.get_mut(&id) else {
            self.requested.remove(&id);
            return;
        };
        let over = lease.window.is_over(now);
        let owes = lease
            .unreported
            .is_some_and(|unreported| unreported != QuotaTotals::default());
        match &mut lease.request {
            // quota that is no longer needed, or a window that has ended
            Some(request)
                if over || (request.is_awaited() && lease.waiting.is_empty() && !owes) =>
            {
                lease.request = None;
                lease.grant.allow_request();
                self.requested.remove(&id);
            }
            Some(request) => {
                request.at = now;
                self.send_request(id, now);
            }
            None => drop(self.requested.remove(&id)),
        }
    }

    /// Sends pending requests to the new owners with the next tick, as responses of old ones do not
    /// count.
    pub(super) fn redirect_requests(&mut self) {
        for id in &self.requested {
            if let Some(request) = self
                .held
                .get_mut(id)
                .and_then(|lease| lease.request.as_mut())
            {
                self.numbers += 1;
                request.number = self.numbers;
                request.at = 0;
            }
        }
    }

    /// Sends a request to the owner.
    fn send_request(&mut self, id: WindowId, now: u64) {
        let Some(lease) = self.held.get(&id) else {
            return;
        };
        let Some(request) = &lease.request else {
            return;
        };
        let message = LeaseMessage::Request {
            number: request.number,
            window: lease.window,
            need: request.need,
            is_count: request.is_count,
            totals: lease.totals,
        };
        let owner = self.owners(id).0.unwrap_or(self.node);
        if owner != self.node {
            self.silent_owners.entry(owner).or_insert(SilentOwner {
                since: now,
                probed: now,
            });
        }
        self.send(owner, message, now);
    }

    pub(super) fn handle_grant(&mut self, grant: LeaseMessage, now: u64) {
        let LeaseMessage::Grant {
            number,
            id,
            amount,
            left,
            outstanding,
            totals,
        } = grant
        else {
            return;
        };
        let Some(lease) = self.held.get_mut(&id) else {
            return;
        };
        // numbers increase, so this request already had a response
        if number <= lease.last_response {
            return;
        }
        lease.last_response = number;
        let window = lease.window;
        lease.totals.granted = lease
            .totals
            .granted
            .saturating_add(amount)
            .max(totals.granted);
        lease.totals.returned = lease.totals.returned.max(totals.returned);
        lease.grant.add(amount, left);
        let unreported = lease.unreported.take().unwrap_or_default();
        lease.totals.granted = lease.totals.granted.saturating_add(unreported.granted);
        lease.totals.returned = lease.totals.returned.saturating_add(unreported.returned);
        self.changed(&window);
        self.schedule_review(id, now);
        let Some(lease) = self.held.get_mut(&id) else {
            return;
        };
        if self.leaving.is_some() {
            return self.return_quota([id], now);
        }
        // the request may have timed out or been sent to another owner, but the quota is valid
        let request = lease.request.take_if(|request| request.number == number);
        let (need, is_count) =
            request.map_or((0, false), |request| (request.need, request.is_count));
        if is_count {
            lease.grant.set_count(outstanding, now);
        }
        if lease.request.is_none() {
            self.requested.remove(&id);
        }
        let rejected = amount < need;
        if amount == 0 && need > 0 && left <= 0 {
            lease.grant.mark_used_up(now);
        }
        let mut has_rejected = false;
        for waiting in std::mem::take(&mut lease.waiting) {
            let WaitingRequest {
                ticket,
                cost,
                reserve_only,
            } = waiting;
            let spent = if cost == 0 {
                is_count
            } else if reserve_only {
                lease.grant.has(cost)
            } else {
                lease.grant.try_spend(cost).is_some()
            };
            if spent {
                self.actions.push(LeaseAction::Decide {
                    ticket,
                    id,
                    spent: if reserve_only { 0 } else { cost },
                    allowed: true,
                });
            } else if rejected && cost > 0 {
                has_rejected = true;
                self.actions.push(LeaseAction::Decide {
                    ticket,
                    id,
                    spent: 0,
                    allowed: false,
                });
            } else {
                lease.waiting.push(waiting);
                continue;
            }
            self.waiting -= 1;
        }
        // allow the next request in advance, as none is pending
        lease.grant.allow_request();
        let waits = !lease.waiting.is_empty();

        // For a request that was too large, the owner has sent all that is left of the limit.
        let has_surplus = has_rejected && lease.grant.has(1);
        if has_surplus {
            lease.refund();
        }

        if has_surplus || unreported != QuotaTotals::default() {
            self.report_overspent(id, now);
        }
        if waits {
            self.request_quota(id, now);
        }
    }

    /// The owner asks for unused quota.
    pub(super) fn handle_recall(&mut self, from: NodeId, window: QuotaWindow, now: u64) {
        // also return the initial share, even if it was never used
        if window.initial_share(self.members.len()) > 0 {
            self.grant(&window, now);
        }
        let totals = self.held.get_mut(&window.id).map(|lease| {
            lease.refund();
            lease.totals
        });
        if totals.is_some() {
            self.changed(&window);
        }

        let mut rows = Vec::new();
        if let Some(ledger) = self.ledgers.get_mut(&window.id) {
            rows = ledger.rows();
            // Another node owns the window, but this one does not see it yet. Grant nothing until
            // then.
            let place = self.placement.place(window.id);
            if from != self.node && weight(place, from) > weight(place, self.node) {
                ledger.yielded_at = Some(now);
            }
        }
        folding::add_counted(&mut rows, self.counters.totals(&window));

        self.send(
            from,
            LeaseMessage::Return {
                id: window.id,
                totals: totals.unwrap_or_default(),
                rows,
            },
            now,
        );
    }
}

//! Grants quota of the windows that this node owns.

use std::collections::BTreeSet;

use super::holder::OwnerResponse;
use super::ledger::{Ledger, QuotaRequest, QuotaTotals};
use super::{
    ALONE_GRACE, LeaseMessage, Leases, MAX_TOTALS, QuotaWindow, RECALL_TIMEOUT, WindowId,
    WindowTotals, YIELD_FOR, has_passed, others,
};
use crate::id::NodeId;

/// The amount to grant: what the node needs now, and `spare` in advance. As the pool empties, the
/// node gets less in advance, so that little has to be recalled for others.
fn portion(pool: u64, need: u64, spare: u64, members: usize) -> u64 {
    let fair = (pool / (2 * members as u64)).max(1);
    need.saturating_add(spare).min(fair).max(need).min(pool)
}

impl Leases {
    /// Finds or creates the ledger of a window.
    fn ledger(&mut self, window: QuotaWindow, now: u64) -> &mut Ledger {
        if self.ledgers.len() >= self.max_windows && !self.ledgers.contains_key(&window.id) {
            self.evict_ledgers(now);
        }

        let ledger = self
            .ledgers
            .entry(window.id)
            .or_insert_with(|| Ledger::new(window));
        ledger.window.limit = window.limit;
        ledger
    }

    /// Records totals reported by other nodes.
    pub(super) fn update_totals(
        &mut self,
        window: QuotaWindow,
        rows: Vec<(NodeId, QuotaTotals)>,
        now: u64,
    ) {
        if window.is_over(now) {
            return;
        }
        self.ledger(window, now);
        let ledger = self.ledgers.get_mut(&window.id);
        if !ledger.is_some_and(|ledger| ledger.merge(rows, &self.live)) {
            return;
        }
        self.fold_former_members(window.id);
        self.changed(&window);

        // The successor must know what was returned or overspent, in case this node dies.
        if let (Some(owner), Some(_)) = self.owners(window.id)
            && owner == self.node
        {
            self.unsent_totals.insert(window.id);
        }
    }

    /// Keeps a ledger from growing with the nodes that have come and gone.
    pub(super) fn fold_former_members(&mut self, id: WindowId) {
        // Until this node has joined, it doesn't know who the members are.
        let Some(ledger) = self.ledgers.get_mut(&id).filter(|_| self.joined.is_some()) else {
            return;
        };

        let (window, had_folded) = (ledger.window, ledger.has_folded);
        let is_member = |node| self.members.contains(&node) || self.departed.contains_key(&node);
        if ledger.fold_former_members(is_member, !self.placement.is_by_client) {
            self.changed(&window);

            // Copies that haven't folded would hide the folded amount from an earlier version.
            if !had_folded && self.placement.is_by_client {
                self.unsent_to_all.insert(id);
                self.unsent_totals.insert(id);
            }
        }
    }

    pub(super) fn update_all_totals(&mut self, windows: Vec<WindowTotals>, now: u64) {
        windows
            .into_iter()
            .take(MAX_TOTALS)
            .for_each(|(window, rows)| self.update_totals(window, rows, now));
    }

    /// Whether other members may know more about a window, because this node was restarted and sees
    /// none of them yet.
    pub(super) fn is_alone(&self, window: &QuotaWindow, now: u64) -> bool {
        let waits = self
            .others_known_at
            .is_some_and(|known_at| !has_passed(known_at, ALONE_GRACE, now));
        waits && !self.has_met_others && self.is_older(window)
    }

    pub(super) fn handle_request(
        &mut self,
        request: QuotaRequest,
        window: QuotaWindow,
        totals: QuotaTotals,
        now: u64,
    ) {
        // the node may not know about recent changes; it will ask again
        if self.owners(window.id).0 != Some(self.node)
            || window.is_over(now)
            || self.leaving.is_some()
        {
            return;
        }
        let ledger = self.ledger(window, now);
        ledger.update_totals(request.from, totals);
        ledger.add_request(request);
        self.fold_former_members(window.id);
        self.grant_requests(window.id, now);
    }

    /// Responds to pending requests if there is quota, or if it is known to be used up.
    pub(super) fn grant_requests(&mut self, id: WindowId, now: u64) {
        if let Some(window) = self.ledgers.get(&id).map(|ledger| ledger.window) {
            self.update_counted(&window);
        }

        let (owner, successor) = self.owners(id);
        if self.leaving.is_some()
            || self
                .ledgers
                .get(&id)
                .is_some_and(|ledger| self.is_alone(&ledger.window, now))
        {
            return;
        }
        let Some(ledger) = self.ledgers.get_mut(&id) else {
            return;
        };
        if owner != Some(self.node)
            || ledger
                .yielded_at
                .is_some_and(|at| !has_passed(at, YIELD_FOR, now))
        {
            return;
        }
        let (me, members) = (self.node, self.members.len());
        let share = ledger.window.initial_share(members);
        let mut messages = Vec::new();
        let (mut collected, mut changed, mut has_granted) = (false, false, false);
        while let Some(mut request) = ledger.requests.front().copied() {
            if ledger.is_recalling() {
                if !ledger.is_recall_over(now) {
                    break;
                }
                self.stats.unresponsive_nodes += ledger.finish_recall() as u64;
                collected = true;
            }
            // other nodes may know more
            if ledger.needs_check(self.epoch, self.changed_at, self.evicted_at) {
                if let Some(lease) = self.held.get(&id) {
                    ledger.update_totals(me, lease.totals);
                }
                let window = ledger.window;
                let others: BTreeSet<NodeId> = others(&self.live, me).collect();
                messages.extend(
                    others
                        .iter()
                        .map(|to| (*to, LeaseMessage::Recall { window })),
                );
                ledger.start_recall(others, Some(self.epoch), now);
                self.recalled.insert(id);
                continue;
            }

            // A second portion for this node would replace the unconfirmed one, which would then be
            // lost. So that one is delivered first, and the node repeats its later request.
            if let Some((number, _)) = ledger.unconfirmed.filter(|_| request.from == me) {
                request.number = number;
            }

            let cap = ledger.cap(&self.members, &self.live);
            let before = ledger.previous_response(&request);
            let amount = match before {
                Some(amount) => amount,
                None => {
                    let need = i64::try_from(request.need).unwrap_or(i64::MAX);
                    if request.is_count
                        || cap.saturating_sub(ledger.outstanding(&self.members)) < need
                    {
                        if request.from != me {
                            let own = self.held.get_mut(&id).map(|lease| {
                                lease.refund();
                                lease.totals
                            });
                            // the unused part of this node's initial share is available again
                            ledger.update_totals(
                                me,
                                own.or(ledger.row(me)).unwrap_or(QuotaTotals {
                                    granted: share,
                                    returned: share,
                                }),
                            );
                        }
                        let among = others(&self.live, me)
                            .filter(|node| *node != request.from && !collected);
                        let holders = ledger.possible_holders(among, members);
                        if !holders.is_empty() {
                            self.stats.recalls += 1;
                            tracing::debug!(window = %id, ?holders, "recalling unused quota");
                            let window = ledger.window;
                            messages.extend(
                                holders
                                    .iter()
                                    .map(|to| (*to, LeaseMessage::Recall { window })),
                            );
                            ledger.start_recall(holders, None, now);
                            self.recalled.insert(id);
                            break;
                        }
                    }
                    let pool = cap.saturating_sub(ledger.outstanding(&self.members)).max(0) as u64;
                    let spare = match ledger.window.is_divided(members) && !request.is_count {
                        true => ledger.measure_demand(request.from, now).max(share),
                        false => 0,
                    };
                    let amount = portion(pool, request.need, spare, members);
                    let to = request.from;
                    tracing::debug!(window = %id, %to, need, amount, pool, cap, "granted quota");
                    ledger.record_grant(request.from, request.number, amount);
                    self.stats.granted += u64::from(amount > 0);
                    has_granted |= amount > 0;
                    amount
                }
            };
            ledger.requests.pop_front();
            if request.from == me && amount > 0 && before.is_none() && successor.is_some() {
                ledger.unconfirmed = Some((request.number, now));
            }
            // no other node would know about quota that this node grants to itself
            if let Some((number, since)) = ledger.unconfirmed.filter(|_| request.from == me) {
                if let Some(to) = successor.filter(|_| !has_passed(since, RECALL_TIMEOUT, now)) {
                    messages.push((
                        to,
                        LeaseMessage::ReplicateTotals {
                            number,
                            window: ledger.window,
                            rows: ledger.rows(),
                        },
                    ));
                    continue;
                }
                self.stats.unresponsive_nodes += u64::from(successor.is_some());
                ledger.unconfirmed = None;
            }
            let outstanding = ledger.outstanding(&self.members);
            let totals = ledger.row(request.from).unwrap_or_default();
            messages.push((
                request.from,
                LeaseMessage::Grant {
                    number: request.number,
                    id,
                    amount,
                    left: cap.saturating_sub(outstanding),
                    outstanding,
                    totals,
                },
            ));
            changed |= before.is_none() && amount > 0;
        }

        // Most windows are idle most of the time, so they keep no memory for requests.
        ledger.requests.shrink_to_fit();

        let window = ledger.window;
        if let (true, Some(to)) = (changed, successor) {
            messages.push((
                to,
                LeaseMessage::ReplicateTotals {
                    number: 0,
                    window: ledger.window,
                    rows: ledger.rows(),
                },
            ));
        }

        let used = ledger.outstanding(&self.members);
        if has_granted && self.concerns_all(&window, used) {
            self.unsent_to_all.insert(id);
            self.unsent_totals.insert(id);
        }
        if changed {
            self.changed(&window);
        }
        for (to, message) in messages {
            self.send(to, message, now);
        }
    }

    /// The successor has confirmed the quota that this node granted to itself, which can now be
    /// used.
    pub(super) fn handle_totals_ack(&mut self, id: WindowId, number: u64, now: u64) {
        let Some(ledger) = self.ledgers.get_mut(&id) else {
            return;
        };
        let request = QuotaRequest {
            from: self.node,
            number,
            need: 0,
            is_count: false,
        };
        if ledger
            .unconfirmed
            .take_if(|(of, _)| *of == number)
            .is_some()
            && let Some(amount) = ledger.previous_response(&request)
        {
            let cap = ledger.cap(&self.members, &self.live);
            let outstanding = ledger.outstanding(&self.members);
            let response = OwnerResponse {
                number,
                amount,
                left: cap.saturating_sub(outstanding),
                outstanding,
                totals: ledger.row(self.node).unwrap_or_default(),
            };
            self.handle_grant(id, response, now);
        }
    }

    pub(super) fn handle_return(
        &mut self,
        from: NodeId,
        id: WindowId,
        totals: QuotaTotals,
        rows: Vec<(NodeId, QuotaTotals)>,
        now: u64,
    ) {
        let Some(ledger) = self.ledgers.get_mut(&id) else {
            return;
        };
        ledger.merge(rows, &self.live);
        ledger.update_totals(from, totals);
        ledger.remove_missing(from);
        let is_complete = ledger.is_recalling() && ledger.is_recall_over(now);
        self.fold_former_members(id);

        if is_complete {
            self.recalled.remove(&id);
            self.grant_requests(id, now);
        }
    }
}

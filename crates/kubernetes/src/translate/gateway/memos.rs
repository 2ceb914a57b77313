//! Skips the routes whose inputs haven't changed, so that a new route doesn't wait for thousands of
//! others to be translated again.
//!
//! While a route is translated, its lookups of objects and all its results are noted in a memo. If
//! none of those objects has changed, the next translation only repeats the results. A route gets
//! no memo if it depends on anything else, such as a conflict with another route's row.

use std::mem;
use std::sync::Arc;

use ahash::{AHashMap, AHashSet, RandomState};

use super::routes::RouteVerdict;
use super::status::WantedStatus;
use crate::interner::Interner;
use crate::translate::claims::ClaimKey;
use crate::translate::lookups::Lookup;
use crate::translate::rows::RowReceipt;
use crate::translate::{Pass, oldest_first};
use crate::{Kind, Object, ObjectRef, Objects, Problem};

/// The memos of the previous translation, and the inputs that it had.
#[derive(Default)]
pub struct RouteMemos {
    by_route: AHashMap<ObjectRef, RouteMemo>,
    objects: Objects,
    /// For each Gateway and ListenerSet, the hash of the state that its routes depend on.
    parent_hashes: AHashMap<ObjectRef, u64>,
    /// The hash of the state that the plugins of all routes depend on.
    plugins_hash: u64,
    hasher: RandomState,
    /// Most routes of a Gateway have the same status.
    statuses: Interner<WantedStatus>,
}

struct RouteMemo {
    lookups: Box<[Lookup]>,
    rows: Box<[RowReceipt]>,
    claims: Box<[ClaimKey]>,
    problems: Box<[Problem]>,
    /// The objects that the route has added to `Translation::ours` and `Translation::secrets`.
    ours: Box<[ObjectRef]>,
    secrets: Box<[ObjectRef]>,
    /// `None` for a route of another controller.
    verdict: Option<RouteVerdict>,
}

impl<'a> Pass<'a> {
    pub(super) fn add_gateway_routes(&mut self, memos: &mut RouteMemos) {
        self.discard_outdated(memos);

        let objects = self.objects;
        let kinds = Kind::ALL.iter().filter(|kind| kind.is_route());
        for route in oldest_first(kinds.flat_map(|kind| objects.of_kind(*kind))) {
            if let Some(memo) = memos.by_route.get(&route.id) {
                if self.repeat(route, memo) {
                    continue;
                }
                memos.by_route.remove(&route.id);
            }
            if let Some(memo) = self.translate_route(route, &mut memos.statuses) {
                memos.by_route.insert(route.id.clone(), memo);
            }
        }
    }

    /// Removes the memos whose inputs have changed, and notes the current inputs.
    fn discard_outdated(&self, memos: &mut RouteMemos) {
        let plugins_hash = memos.hasher.hash_one(self.plugins.shared_inputs());
        if mem::replace(&mut memos.plugins_hash, plugins_hash) != plugins_hash {
            memos.by_route.clear();
        }

        let mut changed = AHashSet::new();
        let objects_before = mem::replace(&mut memos.objects, self.objects.all.clone());
        for id in self.objects.all.changes_since(&objects_before) {
            memos.by_route.remove(id);
            changed.extend(Lookup::affected_by(id));
        }

        // A Gateway also changes for its routes when its class or its certificate does.
        let mut hashes_before = mem::take(&mut memos.parent_hashes);
        for (&id, parent) in &self.gateways.parents {
            let hash = memos.hasher.hash_one(parent.inputs_of_routes());
            if hashes_before.remove(id) != Some(hash) {
                changed.extend(Lookup::affected_by(id));
            }
            memos.parent_hashes.insert(id.clone(), hash);
        }
        changed.extend(hashes_before.keys().flat_map(Lookup::affected_by));

        let is_current = |memo: &RouteMemo| !memo.lookups.iter().any(|key| changed.contains(key));
        memos.by_route.retain(|_, memo| is_current(memo));
    }

    /// Translates a route, and returns its memo if it can have one.
    fn translate_route(
        &mut self,
        route: &'a Object,
        statuses: &mut Interner<WantedStatus>,
    ) -> Option<RouteMemo> {
        self.result.translated_routes += 1;

        // The sets start empty, so that the memo also has the entries that others have added too.
        let all_ours = mem::take(&mut self.result.ours);
        let all_secrets = mem::take(&mut self.result.secrets);
        let (checkpoint, conflicts) = (self.rows.checkpoint(), self.rows.conflicts);
        let earlier_problems = self.result.problems.len();

        self.claims.of_route.clear();
        self.objects.start_noting();
        let mut verdict = self.add_gateway_route(route);
        let lookups = self.objects.stop_noting();
        if let Some(verdict) = &mut verdict {
            verdict.status = statuses.intern(Arc::clone(&verdict.status));
        }

        let ours = Box::from_iter(mem::replace(&mut self.result.ours, all_ours));
        let secrets = Box::from_iter(mem::replace(&mut self.result.secrets, all_secrets));
        self.add_to_result(route, &ours, &secrets, verdict.as_ref());

        let lookups = lookups.filter(|_| self.rows.conflicts == conflicts)?;
        Some(RouteMemo {
            lookups,
            rows: self.rows.receipts_since(checkpoint),
            claims: self.claims.of_route.as_slice().into(),
            problems: self.result.problems[earlier_problems..].into(),
            ours,
            secrets,
            verdict,
        })
    }

    /// Adds the results in a memo. Returns false, and adds nothing, if its rows can't be added or
    /// another namespace wants its requests.
    fn repeat(&mut self, route: &'a Object, memo: &RouteMemo) -> bool {
        let is_contested = (memo.claims.iter())
            .filter_map(|key| self.claims.winner(*key))
            .any(|winner| winner.namespace != route.id.namespace);
        if is_contested || !self.rows.add_again(&memo.rows) {
            return false;
        }

        for key in &memo.claims {
            self.claims.share(*key, &route.id);
        }
        self.result.problems.extend_from_slice(&memo.problems);
        self.add_to_result(route, &memo.ours, &memo.secrets, memo.verdict.as_ref());
        true
    }

    fn add_to_result(
        &mut self,
        route: &Object,
        ours: &[ObjectRef],
        secrets: &[ObjectRef],
        verdict: Option<&RouteVerdict>,
    ) {
        self.result.ours.extend(ours.iter().cloned());
        self.result.secrets.extend(secrets.iter().cloned());
        if let Some(verdict) = verdict {
            self.apply_verdict(&route.id, verdict);
        }
    }
}

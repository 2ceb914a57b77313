//! Lets the object that gets some requests keep them, whatever other objects ask for later.
//!
//! The routes of the present configuration record who holds what, so a new leader finds the same
//! holders. Reading them is costly and conflicts are rare, so each claim first goes to whoever asks
//! first. If a later claimant turns out to be the holder, the claim is reserved for it, and the
//! pass is repeated. The reservation then serves further translations, until its holder stops
//! asking.

use std::hash::Hash;

use ahash::{AHashMap, AHashSet, RandomState};
use troop_catalog::{Catalog, Row};

use super::present_routes::{PresentRoute, RoutesByOwner};
use crate::{ObjectRef, Objects};

/// The hash of something that only one object or namespace can have.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClaimKey(u64);

/// How well a present route shows that its object holds a claim.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    None,
    /// The route has the host. That of a refused rule may lack the rule's exact path.
    SameHost,
    SameRequests,
}

impl Evidence {
    pub fn exactly_if(has_same_requests: bool) -> Self {
        match has_same_requests {
            true => Self::SameRequests,
            false => Self::None,
        }
    }
}

/// Judges a present route for one claim.
pub type EvidenceOf<'e> = &'e dyn Fn(&PresentRoute) -> Evidence;

/// The holders that would lose a claim if age alone decided.
#[derive(Default)]
pub struct Reservations {
    holders: AHashMap<ClaimKey, ObjectRef>,
    /// The reservations that this translation has made. Making none twice bounds its passes.
    made: AHashSet<(ClaimKey, ObjectRef)>,
    hasher: RandomState,
}

impl Reservations {
    pub fn begin_translation(&mut self) {
        self.made.clear();
    }
}

/// The claims of one pass.
pub struct Claims<'a> {
    reservations: &'a mut Reservations,
    winners: AHashMap<ClaimKey, &'a ObjectRef>,
    /// The reservations whose holder hasn't asked yet.
    unused: AHashSet<ClaimKey>,
    /// The claims that this pass has reserved. Further challengers wait for the next pass.
    newly_reserved: AHashSet<ClaimKey>,
    present: RoutesByOwner<'a>,
    /// The routes of the objects that aren't translated, and so can't ask.
    frozen: Vec<(&'a ObjectRef, PresentRoute)>,
    /// What the current route of a Gateway has got, for its memo.
    pub of_route: Vec<ClaimKey>,
}

impl<'a> Claims<'a> {
    pub fn new(
        reservations: &'a mut Reservations,
        objects: &'a Objects,
        present: &'a Catalog,
    ) -> Self {
        let mut winners = AHashMap::new();
        reservations.holders.retain(|key, holder| {
            let holder = objects.get(holder);
            winners.extend(holder.map(|object| (*key, &object.id)));
            holder.is_some()
        });

        Self {
            reservations,
            unused: winners.keys().copied().collect(),
            winners,
            newly_reserved: AHashSet::new(),
            present: RoutesByOwner::new(present),
            frozen: Vec::new(),
            of_route: Vec::new(),
        }
    }

    pub fn key(&self, claim: impl Hash) -> ClaimKey {
        ClaimKey(self.reservations.hasher.hash_one(claim))
    }

    pub fn add_frozen_route(&mut self, owner: &'a ObjectRef, route: &Row) {
        self.frozen.push((owner, PresentRoute::of(route)));
    }

    /// The object that has got a claim so far.
    pub fn winner(&self, key: ClaimKey) -> Option<&'a ObjectRef> {
        self.winners.get(&key).copied()
    }

    /// Gives a claim to an object if it is free or reserved for it. Otherwise returns the winner,
    /// which is the same object if it has asked before.
    pub fn take(&mut self, key: ClaimKey, claimant: &'a ObjectRef) -> Result<(), &'a ObjectRef> {
        match self.winner(key) {
            None => {
                self.winners.insert(key, claimant);
                Ok(())
            }
            Some(winner) if winner == claimant && self.unused.remove(&key) => Ok(()),
            Some(winner) => Err(winner),
        }
    }

    /// Like [`Self::take`], for a claim that the objects of the winner's namespace share.
    pub fn share(&mut self, key: ClaimKey, claimant: &'a ObjectRef) {
        // An earlier winner keeps standing for the namespace.
        let _ = self.take(key, claimant);
    }

    /// The object of another namespace to which the claimant loses a claim in this pass.
    pub fn rival(
        &mut self,
        key: ClaimKey,
        claimant: &ObjectRef,
        evidence: EvidenceOf,
    ) -> Option<&'a ObjectRef> {
        let is_foreign = |other: &ObjectRef| other.namespace != claimant.namespace;
        if let Some(winner) = self.winner(key).filter(|winner| is_foreign(winner)) {
            self.challenge(key, claimant, winner, evidence);
            return Some(winner);
        }

        let mut frozen = self.frozen.iter();
        let holder = frozen
            .find(|(owner, route)| is_foreign(owner) && evidence(route) == Evidence::SameRequests)?
            .0;
        (self.evidence_for(claimant, evidence) != Evidence::SameRequests).then_some(holder)
    }

    /// Reserves a claim for its loser, if the present routes show that to be its holder.
    pub fn challenge(
        &mut self,
        key: ClaimKey,
        loser: &ObjectRef,
        winner: &ObjectRef,
        evidence: EvidenceOf,
    ) {
        if loser != winner
            && self.evidence_for(loser, evidence) > self.evidence_for(winner, evidence)
        {
            self.reserve(key, loser);
        }
    }

    /// The best evidence among the present routes of an object.
    pub fn evidence_for(&mut self, object: &ObjectRef, evidence: EvidenceOf) -> Evidence {
        let routes = self.present.of(object);
        routes.iter().map(evidence).max().unwrap_or(Evidence::None)
    }

    /// Gives a claim to an object from the next pass on.
    pub fn reserve(&mut self, key: ClaimKey, holder: &ObjectRef) {
        if !self.newly_reserved.contains(&key)
            && self.reservations.made.insert((key, holder.clone()))
        {
            tracing::debug!(%holder, "an object keeps requests that an older one asks for");
            self.reservations.holders.insert(key, holder.clone());
            self.newly_reserved.insert(key);
        }
    }

    /// Ends the reservations that were given up. Returns false if the pass must be repeated.
    pub fn settle(&mut self) -> bool {
        // A holder may only have failed to ask because it lacked one of the new reservations.
        if !self.newly_reserved.is_empty() {
            return false;
        }

        for key in &self.unused {
            let holder = self.reservations.holders.remove(key);
            tracing::debug!(?holder, "an object has given up contested requests");
        }
        self.unused.is_empty()
    }
}

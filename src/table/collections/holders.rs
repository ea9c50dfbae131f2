//! The claims that hold one lock. Running totals avoid a loop over ten thousand readers for each decision.
//!
//! A single holder needs no allocation.

use std::collections::BTreeMap;

use crate::claim::Mode;
use crate::collections::occupancy::{Occupancy, SemaphoreLimits};
use crate::id::{ClaimRef, Token};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    pub claim: ClaimRef,
    pub token: Token,
    pub mode: Mode,
    pub recall_state: RecallState,
}

/// Whether a holder is a delegation, and the state of its recall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecallState {
    #[default]
    NotDelegated,
    NotRecalled,
    /// The sidecar has a recall.
    Requested,
    /// The sidecar has a recall and must report whether a local claim uses the lock.
    UsageRequested,
    /// The sidecar has reported that a local claim uses the lock.
    InUse,
}

impl RecallState {
    /// Whether the holder is a delegation that may be idle.
    pub(crate) fn may_be_unused(self) -> bool {
        matches!(
            self,
            Self::NotRecalled | Self::Requested | Self::UsageRequested
        )
    }
}

/// A sorted set of holders. A million locks with one holder each do not need a tree each.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Holders(HolderSet);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum HolderSet {
    #[default]
    Empty,
    One(Holder),
    /// At least two holders. Boxed, because few locks have so many.
    Many(Box<ManyHolders>),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ManyHolders {
    holders: BTreeMap<ClaimRef, Holder>,
    occupancy: Occupancy,
    /// Only of holders that certainly use the lock.
    definite_occupancy: Occupancy,
    definite_limits: SemaphoreLimits,
    /// Only of delegations that may be idle.
    tentative_limits: SemaphoreLimits,
    not_recalled_count: usize,
    requested_count: usize,
    tentative_count: usize,
}

impl Holders {
    pub fn len(&self) -> usize {
        match &self.0 {
            HolderSet::Empty => 0,
            HolderSet::One(_) => 1,
            HolderSet::Many(many) => many.holders.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0 == HolderSet::Empty
    }

    /// The holder with the smallest claim reference.
    pub fn first(&self) -> Option<&ClaimRef> {
        self.claims().next()
    }

    pub fn contains(&self, claim: &ClaimRef) -> bool {
        self.get(claim).is_some()
    }

    pub(crate) fn get(&self, claim: &ClaimRef) -> Option<&Holder> {
        match &self.0 {
            HolderSet::Empty => None,
            HolderSet::One(one) => Some(one).filter(|one| one.claim == *claim),
            HolderSet::Many(many) => many.holders.get(claim),
        }
    }

    pub fn claims(&self) -> impl Iterator<Item = &ClaimRef> {
        self.entries().map(|holder| &holder.claim)
    }

    /// All holders, ordered by claim reference.
    pub fn entries(&self) -> impl Iterator<Item = &Holder> {
        let (one, many) = match &self.0 {
            HolderSet::Empty => (None, None),
            HolderSet::One(one) => (Some(one), None),
            HolderSet::Many(many) => (None, Some(many.holders.values())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// The holders with greater claim references than `claim`.
    pub(crate) fn after(&self, claim: Option<ClaimRef>) -> impl Iterator<Item = &Holder> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = claim.map_or(Unbounded, Excluded);
        let (one, many) = match &self.0 {
            HolderSet::Empty => (None, None),
            HolderSet::One(one) => (Some(one).filter(|one| Some(one.claim) > claim), None),
            HolderSet::Many(many) => (None, Some(many.holders.range((from, Unbounded)))),
        };
        let many = many.into_iter().flatten().map(|(_, holder)| holder);
        one.into_iter().chain(many)
    }

    /// Returns false if the claim already is a holder.
    pub(crate) fn insert(&mut self, holder: Holder) -> bool {
        match &mut self.0 {
            HolderSet::Empty => self.0 = HolderSet::One(holder),
            HolderSet::One(one) if one.claim == holder.claim => return false,
            HolderSet::One(one) => {
                let mut many = Box::<ManyHolders>::default();
                many.insert(*one);
                many.insert(holder);
                self.0 = HolderSet::Many(many);
            }
            HolderSet::Many(many) if many.holders.contains_key(&holder.claim) => return false,
            HolderSet::Many(many) => many.insert(holder),
        }
        true
    }

    pub(crate) fn remove(&mut self, claim: &ClaimRef) -> Option<Holder> {
        match &mut self.0 {
            HolderSet::One(one) if one.claim == *claim => {
                let one = *one;
                self.0 = HolderSet::Empty;
                Some(one)
            }
            HolderSet::Empty | HolderSet::One(_) => None,
            HolderSet::Many(many) => {
                let removed = many.remove(claim);
                if let (1, Some((_, last))) = (many.holders.len(), many.holders.first_key_value()) {
                    self.0 = HolderSet::One(*last);
                }
                removed
            }
        }
    }

    pub(crate) fn set_recall_state(&mut self, claim: &ClaimRef, delegation: RecallState) {
        if let Some(holder) = self.remove(claim) {
            self.insert(Holder {
                recall_state: delegation,
                ..holder
            });
        }
    }

    pub(crate) fn occupancy(&self) -> Occupancy {
        match &self.0 {
            HolderSet::Empty => Occupancy::default(),
            HolderSet::One(one) => Occupancy::of(one.mode),
            HolderSet::Many(many) => many.occupancy,
        }
    }

    /// The occupancy by holders that certainly use the lock.
    pub(crate) fn definite_occupancy(&self) -> Occupancy {
        match &self.0 {
            HolderSet::One(one) if !one.recall_state.may_be_unused() => Occupancy::of(one.mode),
            HolderSet::Empty | HolderSet::One(_) => Occupancy::default(),
            HolderSet::Many(many) => many.definite_occupancy,
        }
    }

    /// Whether any holder is a delegation that may be idle.
    pub(crate) fn may_be_unused(&self) -> bool {
        match &self.0 {
            HolderSet::Empty => false,
            HolderSet::One(one) => one.recall_state.may_be_unused(),
            HolderSet::Many(many) => many.tentative_count > 0,
        }
    }

    /// Whether any delegation needs a recall; see [`Holder::needs_recall`].
    pub(crate) fn any_needs_recall(&self, asks_for_usage: bool) -> bool {
        match &self.0 {
            HolderSet::Empty => false,
            HolderSet::One(one) => one.needs_recall(asks_for_usage),
            HolderSet::Many(many) => {
                many.not_recalled_count > 0 || (asks_for_usage && many.requested_count > 0)
            }
        }
    }

    /// A semaphore limit other than `own` that a holder states. `may_be_unused` selects delegations that may be idle;
    /// otherwise only holders that certainly use the lock count.
    pub(crate) fn other_limit(&self, own: u32, may_be_unused: bool) -> Option<u32> {
        match &self.0 {
            HolderSet::Empty => None,
            HolderSet::One(one) => {
                let limit = one.mode.limit().filter(|limit| *limit != own);
                limit.filter(|_| one.recall_state.may_be_unused() == may_be_unused)
            }
            HolderSet::Many(many) if may_be_unused => many.tentative_limits.other_than(own),
            HolderSet::Many(many) => many.definite_limits.other_than(own),
        }
    }
}

impl Holder {
    /// Whether the session of this holder has to get a recall. With `asks_for_usage`, the recall asks whether the lock
    /// is in use.
    pub(crate) fn needs_recall(&self, asks_for_usage: bool) -> bool {
        match self.recall_state {
            RecallState::NotRecalled => true,
            RecallState::Requested => asks_for_usage,
            RecallState::NotDelegated | RecallState::UsageRequested | RecallState::InUse => false,
        }
    }
}

impl ManyHolders {
    fn insert(&mut self, holder: Holder) {
        self.occupancy.add(holder.mode);
        if holder.recall_state.may_be_unused() {
            self.tentative_count += 1;
            self.tentative_limits.add(holder.mode);
        } else {
            self.definite_occupancy.add(holder.mode);
            self.definite_limits.add(holder.mode);
        }
        self.not_recalled_count += usize::from(holder.recall_state == RecallState::NotRecalled);
        self.requested_count += usize::from(holder.recall_state == RecallState::Requested);
        self.holders.insert(holder.claim, holder);
    }

    fn remove(&mut self, claim: &ClaimRef) -> Option<Holder> {
        let holder = self.holders.remove(claim)?;
        self.occupancy.remove(holder.mode);
        if holder.recall_state.may_be_unused() {
            self.tentative_count -= 1;
            self.tentative_limits.remove(holder.mode);
        } else {
            self.definite_occupancy.remove(holder.mode);
            self.definite_limits.remove(holder.mode);
        }
        self.not_recalled_count -= usize::from(holder.recall_state == RecallState::NotRecalled);
        self.requested_count -= usize::from(holder.recall_state == RecallState::Requested);
        Some(holder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Seq, SessionId};

    const RECALL_STATES: [RecallState; 5] = [
        RecallState::NotDelegated,
        RecallState::NotRecalled,
        RecallState::Requested,
        RecallState::UsageRequested,
        RecallState::InUse,
    ];

    fn claim(seq: u64) -> ClaimRef {
        ClaimRef {
            session: SessionId(1),
            seq: Seq(seq),
        }
    }

    fn holder(seq: u64) -> Holder {
        Holder {
            claim: claim(seq),
            token: Token::new(seq + 1).expect("small"),
            mode: Mode::Semaphore {
                permits: 1,
                limit: 5 + u32::try_from(seq % 2).expect("small"),
            },
            recall_state: RecallState::NotDelegated,
        }
    }

    #[test]
    fn holders_are_sorted_and_their_totals_follow_every_change() {
        let mut holders = Holders::default();
        let mut plain: BTreeMap<ClaimRef, Holder> = BTreeMap::new();
        for turn in 0..4_000_u64 {
            let seq = turn * 7 % 11;
            let delegation = RECALL_STATES[usize::try_from(turn % 5).expect("small")];
            match turn * 13 % 5 {
                0 | 1 => assert_eq!(holders.remove(&claim(seq)), plain.remove(&claim(seq))),
                2 => {
                    holders.set_recall_state(&claim(seq), delegation);
                    if let Some(holder) = plain.get_mut(&claim(seq)) {
                        holder.recall_state = delegation;
                    }
                }
                _ => {
                    let fresh = !plain.contains_key(&claim(seq));
                    assert_eq!(holders.insert(holder(seq)), fresh);
                    plain.entry(claim(seq)).or_insert_with(|| holder(seq));
                }
            }
            assert!(
                holders.entries().eq(plain.values()),
                "{holders:?} {plain:?}"
            );
            assert_eq!(holders.len(), plain.len());
            assert_eq!(holders.is_empty(), plain.is_empty());
            assert_eq!(holders.contains(&claim(3)), plain.contains_key(&claim(3)));
            let behind = plain.values().filter(|holder| holder.claim > claim(4));
            assert!(holders.after(Some(claim(4))).eq(behind));
            let (mut occupancy, mut definite) = (Occupancy::default(), Occupancy::default());
            for holder in plain.values() {
                occupancy.add(holder.mode);
                if !holder.recall_state.may_be_unused() {
                    definite.add(holder.mode);
                }
            }
            assert_eq!(
                (holders.occupancy(), holders.definite_occupancy()),
                (occupancy, definite)
            );
            let any = |is: &dyn Fn(&Holder) -> bool| plain.values().any(is);
            assert_eq!(
                holders.may_be_unused(),
                any(&|holder| holder.recall_state.may_be_unused())
            );
            for asks_for_usage in [false, true] {
                let due = any(&|holder| holder.needs_recall(asks_for_usage));
                assert_eq!(holders.any_needs_recall(asks_for_usage), due);
            }
            for may_be_unused in [false, true] {
                let besides = any(&|holder| {
                    holder.recall_state.may_be_unused() == may_be_unused
                        && holder.mode.limit() != Some(5)
                });
                assert_eq!(holders.other_limit(5, may_be_unused), besides.then_some(6));
            }
        }
        for seq in 0..11 {
            holders.remove(&claim(seq));
        }
        assert_eq!(holders, Holders::default(), "equal sets are equal values");
    }
}

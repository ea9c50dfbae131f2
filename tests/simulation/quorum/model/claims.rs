//! All claims of a run.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use sidelock::table::claim::ClaimInfo;
use sidelock::table::id::{ClaimId, LockName, Token};

use super::breaks::Breaks;
use super::claim::{Kind, ModelClaim, NEVER, Remainder};
use crate::invariants::belief::{Beliefs, SafeClaim};

/// Identifies a claim. It travels as the trace id, because teams use equal claim ids, and lists show only a part of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClaimNumber(usize);

impl ClaimNumber {
    pub fn trace_id(self) -> Arc<str> {
        format!("{:032}", self.0).into()
    }

    /// `None` for a probe, which no app follows.
    pub fn of(info: &ClaimInfo) -> Option<Self> {
        info.trace_id.parse().ok().map(Self)
    }

    /// The id of one of a Redis client's keys. As at the Redis port, it counts as random.
    pub fn key_id(self, index: usize) -> ClaimId {
        ClaimId::parse(&format!("{}.{index}", self.trace_id())).expect("an id")
    }

    pub fn of_key(id: &ClaimId) -> Option<Self> {
        id.as_str().split_once('.')?.0.parse().ok().map(Self)
    }
}

#[derive(Default)]
pub struct Model {
    claims: Vec<ModelClaim>,
    by_lock: BTreeMap<LockName, Vec<ClaimNumber>>,
    /// The claims that may exist, oldest first.
    live: Vec<ClaimNumber>,
    /// The claims that were safe at the last promise.
    safe: Vec<ClaimNumber>,
    /// In the order of the grants.
    granted: Vec<ClaimNumber>,
    beliefs: Beliefs,
    pub breaks: Breaks,
    /// Whether a policy may have given claims a maximum hold time that their apps do not know.
    pub has_hold_policy: bool,
}

impl Model {
    pub fn add(&mut self, mut claim: ModelClaim) -> ClaimNumber {
        self.breaks.expose(&mut claim);
        let number = ClaimNumber(self.claims.len());
        for lock in &claim.locks {
            self.by_lock
                .entry(lock.name.clone())
                .or_default()
                .push(number);
        }
        self.claims.push(claim);
        self.live.push(number);
        number
    }

    /// Gives a new claim the id that a running app of another team uses, preferably a holder. Returns whether there is one.
    pub fn borrow_id(&mut self, claim: &mut ModelClaim) -> bool {
        let can_share = |it: &ModelClaim| {
            it.kind != Kind::Key && it.abandoned.is_none() && it.id_shared_at_version.is_none()
        };
        let lender = self
            .live()
            .filter(|(_, it)| it.team != claim.team && it.kind == claim.kind && can_share(it))
            .max_by_key(|(_, it)| it.safe_until);
        let Some((lender, _)) = lender.filter(|_| can_share(claim)) else {
            return false;
        };
        let lender = &mut self[lender];
        claim.id = lender.id.clone();
        claim.id_shared_at_version = Some(claim.table_version.min(lender.table_version));
        lender.id_shared_at_version = claim.id_shared_at_version;
        true
    }

    /// Fails if an incompatible claim is safe too, or if the tokens have not risen. Only a promise can cause either.
    pub fn record_promise(
        &mut self,
        now: u64,
        number: ClaimNumber,
        tokens: &[Token],
        safe_until: u64,
    ) -> Result<(), String> {
        let claim = &mut self.claims[number.0];
        if claim.tokens.is_empty() {
            (claim.granted_at, claim.tokens) = (now, tokens.to_vec());
            self.granted.push(number);
        } else if claim.tokens != tokens {
            return Err(format!("the tokens of a claim have changed to {tokens:?}"));
        }
        if claim.may_lose_safe_time {
            return Ok(());
        }
        claim.safe_until = claim.safe_until.max(safe_until);
        self.safe
            .retain(|it| *it != number && self.claims[it.0].safe_until > now);
        self.safe.push(number);
        let safe = self.safe.iter().map(|it| as_safe(&self.claims[it.0]));
        self.beliefs.look_with(std::iter::empty(), safe).map(drop)
    }

    /// The durable claims and keys on which apps rely.
    pub fn safe_leases(&self, now: u64) -> impl Iterator<Item = SafeClaim<'_>> {
        let claims = self.safe.iter().map(|it| &self[*it]);
        claims
            .filter(move |it| it.kind != Kind::Session && it.safe_until > now)
            .map(as_safe)
    }

    /// The newest first.
    pub fn latest_grants(&self) -> impl Iterator<Item = (&LockName, Token)> {
        let claims = self.granted.iter().rev().map(|it| &self[*it]);
        claims.flat_map(|it| {
            it.locks
                .iter()
                .map(|lock| &lock.name)
                .zip(it.tokens.iter().copied())
        })
    }

    pub fn live(&self) -> impl Iterator<Item = (ClaimNumber, &ModelClaim)> {
        self.live.iter().map(|it| (*it, &self[*it]))
    }

    pub fn on_lock(&self, lock: &LockName) -> impl Iterator<Item = (ClaimNumber, &ModelClaim)> {
        self.by_lock
            .get(lock)
            .into_iter()
            .flatten()
            .map(|it| (*it, &self[*it]))
    }

    /// From now on, the claims for which `is_due` holds must be gone.
    pub fn expire(&mut self, now: u64, mut is_due: impl FnMut(&ModelClaim) -> bool) {
        self.live.retain(|number| {
            let claim = &mut self.claims[number.0];
            if claim.gone_at == NEVER && claim.is_known(now) && is_due(claim) {
                claim.gone_at = now;
            }
            claim.gone_at == NEVER && (claim.is_known(now) || claim.abandoned.is_none())
        });
    }

    /// The next process of a sidecar may have to request its waiters again. If the pod is replaced, its apps end too.
    pub fn record_restart(&mut self, now: u64, pod: usize, is_replaced: bool) {
        for number in &self.live {
            let claim = &mut self.claims[number.0];
            if claim.pod == pod {
                claim.queued_at = NEVER;
                if is_replaced {
                    (claim.has_lost_pod, claim.abandoned) = (true, None);
                    claim.abandon(now, Remainder::Lease);
                }
            }
        }
    }

    /// An operator sends a break. Returns its number.
    pub fn record_break(&mut self, now: u64, lock: &LockName, is_forced: bool) -> usize {
        for number in self.by_lock.get(lock).into_iter().flatten() {
            let claim = &mut self.claims[number.0];
            if claim.may_exist(now) {
                claim.expose_to_break(now, is_forced);
            }
        }
        self.breaks.add(now, lock.clone(), is_forced)
    }

    /// The response to a break has reported the lock as free, so the holders from before its request are gone.
    pub fn record_freed_lock(&mut self, now: u64, number: usize) {
        let broken = self.breaks.get_mut(number);
        for number in self.by_lock.get(&broken.lock).into_iter().flatten() {
            let claim = &mut self.claims[number.0];
            // The two keys of a Redis client are two claims of the table.
            let is_one_claim =
                !claim.has_earlier_request && (claim.kind != Kind::Key || claim.locks.len() == 1);
            if claim.granted_at <= broken.sent_at && is_one_claim {
                claim.gone_at = claim.gone_at.min(now);
            }
        }
    }

    /// Apps go on to rely on the promises of the old cluster.
    pub fn record_restore(&mut self, now: u64) {
        for claim in &mut self.claims {
            claim.unknown_from = claim.unknown_from.min(now);
        }
    }
}

fn as_safe(claim: &ModelClaim) -> SafeClaim<'_> {
    SafeClaim {
        pod: claim.pod,
        id: &claim.id,
        locks: &claim.locks,
        tokens: &claim.tokens,
    }
}

impl Index<ClaimNumber> for Model {
    type Output = ModelClaim;

    fn index(&self, number: ClaimNumber) -> &ModelClaim {
        &self.claims[number.0]
    }
}

impl IndexMut<ClaimNumber> for Model {
    fn index_mut(&mut self, number: ClaimNumber) -> &mut ModelClaim {
        &mut self.claims[number.0]
    }
}

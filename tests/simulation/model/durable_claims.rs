//! Durable claims and consent in the reference model, as `docs/internals/protocol.md` (D1 to D12), `docs/safety.md` and
//! `docs/reference/policies.md` describe them.

use std::sync::Arc;

use sidelock_table::claim::{ClaimSummary, EndCause};
use sidelock_table::command::{
    Acquire, ConsentRule, ConsentVote, DurableRelease, LeaseRenewal, Take,
};
use sidelock_table::durable::lease::CLOCK_STEP_MS;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::{
    ClaimId, ClaimRef, DURABLE_SEQS, OwnerId, RenewalNumber, Revision, Seq, Token,
};
use sidelock_table::reply::{DurableReply, OperationReply, Refusal, RenewedLease, VoteReply};

use super::outcome::{self, Outcome};
use super::reference_model::{Claim, ReferenceModel};

/// How long a grant to a waiter lasts if its sidecar does not confirm it, in milliseconds.
const CONFIRM_TIMEOUT_MS: u32 = 10_000;

/// The lease of a durable claim, which waits or holds.
#[derive(Clone, Debug)]
pub struct Lease {
    pub take: Take,
    pub ttl_ms: u32,
    /// The last renewal. 0 until the sidecar has confirmed the grant.
    pub number: u64,
    /// Whether a renewal other than the first and the sidecar's confirmations has shown that an app uses the claim.
    pub is_in_use: bool,
    /// Why the claim cannot be renewed any more.
    pub ending: Option<EndCause>,
    /// Whether the claim only ends because of its maximum hold time, and still takes values and breaks.
    pub is_last: bool,
    /// Whether the claim has ended for its app, and only the minimum hold keeps its locks closed.
    pub is_min_hold: bool,
    /// Whether a Redis client has made the claim.
    pub is_key: bool,
    /// The commands that granted and renewed the claim.
    pub granted_by: usize,
    pub renewed_by: usize,
    /// How much time was logged since the last renewal, in milliseconds.
    pub logged_ms: u64,
}

/// A claim that awaits consent.
#[derive(Clone, Debug)]
pub struct PendingClaim {
    pub name: ClaimRef,
    pub take: Take,
    pub rule: ConsentRule,
    pub given: Vec<Arc<str>>,
}

/// A claim that has ended, for those who ask for its id.
#[derive(Clone, Debug)]
pub struct EndedClaim {
    pub take: Take,
    pub summary: ClaimSummary,
    pub cause: EndCause,
    pub refusal: Option<Refusal>,
    /// Whether an app held the claim or has released it, so that no request can take it again.
    pub is_used_up: bool,
    /// The model learns this number from the table.
    pub revision: Option<Revision>,
}

/// The request with the part of the claim id that others may see: at most 8 characters, and at most half of it.
fn shown(take: &Take, name: ClaimRef) -> Acquire {
    let mut acquire = take.acquire.clone();
    let id = take.id().as_str();
    let beginning = &id[..(id.len() / 2).min(8)];
    let shown = format!("{beginning}~{}", name.seq.0 - DURABLE_SEQS);
    let shown = ClaimId::parse(&shown).expect("a part of an id is valid");
    if acquire.info.owner == OwnerId::of(take.id()) {
        acquire.info.owner = OwnerId::of(&shown);
    }
    acquire.info.claim_id = shown;
    acquire
}

impl PendingClaim {
    pub fn summary(&self) -> ClaimSummary {
        ClaimSummary {
            claim: self.name,
            info: shown(&self.take, self.name).info,
            identity: outcome::identity(),
        }
    }

    /// Why this identity cannot vote, if it cannot.
    pub fn refused_vote(&self, identity: &Arc<str>) -> Option<VoteReply> {
        let matches = |pattern: &Arc<str>| match pattern.strip_suffix('*') {
            Some(prefix) => identity.starts_with(prefix),
            None => pattern == identity,
        };
        if *identity == outcome::identity() {
            Some(VoteReply::OwnClaim)
        } else if !self.rule.validators.iter().any(matches) {
            Some(VoteReply::NotValidator)
        } else {
            let has_voted = self.given.contains(identity);
            has_voted.then_some(VoteReply::AlreadyVoted)
        }
    }
}

impl Lease {
    /// The length of the lease, and the command from which it counts.
    pub fn timer(&self) -> (u32, usize) {
        match (self.is_min_hold, self.number) {
            (true, _) => (self.take.min_hold_ms, self.granted_by),
            (false, 0) => (self.ttl_ms.min(CONFIRM_TIMEOUT_MS), self.renewed_by),
            (false, _) => (self.ttl_ms, self.renewed_by),
        }
    }

    /// How much of the lease has certainly passed. The first step of the logged time may have begun before the renewal.
    pub fn logged_age_ms(&self) -> u64 {
        self.logged_ms.saturating_sub(u64::from(CLOCK_STEP_MS))
    }
}

impl ReferenceModel {
    /// All durable claims that wait or hold, also those in their minimum hold.
    pub fn leases(&self) -> impl Iterator<Item = (&Claim, &Lease)> {
        let claims = self.claims.iter();
        claims.filter_map(|claim| Some((claim, claim.lease.as_ref()?)))
    }

    /// The requests of all durable claims that somebody can ask for by id.
    pub fn takes(&self) -> impl Iterator<Item = &Take> {
        let live = self.leases().filter(|(_, lease)| !lease.is_min_hold);
        let live = live.map(|(_, lease)| &lease.take);
        let pending = self.pending.iter().map(|pending| &pending.take);
        let ended = self.ended.iter().map(|ended| &ended.take);
        live.chain(pending).chain(ended)
    }

    /// The claim that waits or holds under this id.
    pub fn durable_claim(&self, id: &ClaimId) -> Option<(&Claim, &Lease)> {
        let is_meant = |(_, lease): &(&Claim, &Lease)| !lease.is_min_hold && lease.take.id() == id;
        self.leases().find(is_meant)
    }

    pub fn take(&mut self, take: &Take, outcome: &Outcome) -> DurableReply {
        if self.session(take.session).is_none() {
            return DurableReply::UnknownSession;
        }
        let id = take.id();
        let live = self.durable_claim(id).map(|(_, lease)| &lease.take);
        let mut pending = self.pending.iter().map(|pending| &pending.take);
        if let Some(known) = live.or_else(|| pending.find(|known| known.id() == id)) {
            let is_repeated =
                known.session == take.session && known.fingerprint == take.fingerprint;
            return match is_repeated || known.attempt == take.attempt {
                true => self.found(id),
                false => DurableReply::Conflict,
            };
        }
        let mut ended = self.ended.iter().filter(|ended| ended.take.id() == id);
        if ended.any(|ended| ended.is_used_up || ended.take.attempt == take.attempt) {
            return self.found(id);
        }
        let name = ClaimRef {
            session: take.session,
            seq: Seq(DURABLE_SEQS + self.next_revision().0),
        };
        let taken = match self.consent_rules(&take.acquire.locks).as_slice() {
            [] => self.take_locks(name, take, 1, outcome),
            rules => self.await_consent(name, take, rules),
        };
        match taken {
            Ok(()) => self.found(id),
            Err(refusal) => DurableReply::Refused(refusal),
        }
    }

    /// Puts a claim to its validators, or returns why it is refused.
    fn await_consent(
        &mut self,
        name: ClaimRef,
        take: &Take,
        rules: &[ConsentRule],
    ) -> Result<(), Refusal> {
        if rules.iter().any(|rule| *rule != rules[0]) {
            return Err(Refusal::Invalid("".into()));
        }
        if let Some(refusal) = self.closed_refusal(&take.acquire.locks) {
            return Err(refusal);
        }
        if self.table_version >= 5 {
            if let Some(refusal) = self.quota_refusal(name, &take.acquire.locks) {
                return Err(refusal);
            }
            self.count_claim(name, &take.acquire.locks);
        }
        self.pending.push(PendingClaim {
            name,
            take: take.clone(),
            rule: rules[0].clone(),
            given: Vec::new(),
        });
        Ok(())
    }

    /// Grants or queues a durable claim, or returns why it is refused. If it is granted at once, `number` is its first
    /// renewal.
    pub fn take_locks(
        &mut self,
        name: ClaimRef,
        take: &Take,
        number: u64,
        outcome: &Outcome,
    ) -> Result<(), Refusal> {
        let number = match self.acquire(name, &shown(take, name), outcome) {
            OperationReply::Refused(refusal) => return Err(refusal),
            OperationReply::Granted(_) => number,
            _queued => 0,
        };
        self.ended.retain(|ended| ended.take.id() != take.id());
        let command = self.revisions.len();
        let claim = self.claims.iter_mut().find(|claim| claim.name == name);
        claim.expect("the claim was accepted").lease = Some(Lease {
            take: take.clone(),
            ttl_ms: take.ttl_ms,
            number,
            is_in_use: false,
            ending: None,
            is_last: false,
            is_min_hold: false,
            is_key: false,
            granted_by: command,
            renewed_by: command,
            logged_ms: 0,
        });
        Ok(())
    }

    /// A claim that waits or awaits consent gets the lease and the value of its renewal.
    fn renew_waiter(&mut self, renewal: &LeaseRenewal) {
        let ttl_ms = |take: &Take| {
            let hold_max_ms = take.hold_max_ms.unwrap_or(u32::MAX);
            renewal.requested_ttl_ms.map(|ms| ms.min(hold_max_ms))
        };
        for PendingClaim { name, take, .. } in &mut self.pending {
            if *name == renewal.claim {
                take.ttl_ms = ttl_ms(take).unwrap_or(take.ttl_ms);
                take.acquire.value = renewal.value.clone().or(take.acquire.value.take());
            }
        }
        let mut claims = self.claims.iter_mut();
        if let Some(claim) = claims.find(|claim| claim.name == renewal.claim && claim.waits())
            && let Some(lease) = &mut claim.lease
        {
            lease.ttl_ms = ttl_ms(&lease.take).unwrap_or(lease.ttl_ms);
            claim.value = renewal.value.clone().or(claim.value.take());
        }
    }

    pub fn renew_lease(&mut self, renewal: &LeaseRenewal) -> Option<RenewedLease> {
        if self.table_version >= 5 {
            self.renew_waiter(renewal);
        }
        let is_confirmation = renewal.is_confirmation && self.table_version >= 5;
        let (command, has_last_leases) = (self.revisions.len(), self.table_version >= 4);
        let mut claims = self.claims.iter_mut();
        let claim = claims.find(|claim| claim.name == renewal.claim && !claim.waits())?;
        let lease = claim
            .lease
            .as_mut()
            .filter(|it| it.ending.is_none() || it.is_last)?;
        if lease.is_last && renewal.ttl_ms == 0 {
            claim.value = renewal.value.clone().or(claim.value.take());
            return None;
        }
        // Only a leader that knows the last renewal knows how much time is left.
        let is_informed = renewal.ttl_ms > 0 && renewal.based_on.0 == lease.number;
        lease.ttl_ms = match is_informed {
            true => renewal.ttl_ms,
            false => renewal.ttl_ms.max(lease.ttl_ms),
        };
        lease.is_in_use |= lease.number > 0 && !is_confirmation;
        lease.number += 1;
        lease.ending = renewal.is_last.then_some(EndCause::MaxHold);
        lease.is_last = renewal.is_last && has_last_leases;
        (lease.renewed_by, lease.logged_ms) = (command, 0);
        let renewed = RenewedLease {
            number: RenewalNumber(lease.number),
            ttl_ms: lease.ttl_ms,
            revision: Revision(0),
        };
        claim.value = renewal.value.clone().or(claim.value.take());
        Some(renewed)
    }

    pub fn release_durable(&mut self, release: &DurableRelease) -> DurableReply {
        let is_meant = |take: &Take| {
            take.id() == &release.id && release.attempt.is_none_or(|it| it == take.attempt)
        };
        let pending = self.pending.iter().find(|pending| is_meant(&pending.take));
        if let Some(name) = pending.map(|pending| pending.name) {
            self.end_consent(name, None);
        }
        if let Some((claim, lease)) = self.durable_claim(&release.id) {
            let (name, waits) = (claim.name, claim.waits());
            let is_unused = release.is_unused && self.table_version >= 3;
            // A sidecar gives back a grant only if nobody has learned of it, or if its app gives it up.
            let is_given_back = is_meant(&lease.take) && (!lease.is_in_use || is_unused);
            match release.attempt {
                None if waits => self.end_claim(name, EndCause::Cancelled),
                None if is_unused => self.end_claim(name, release.cause),
                None => self.end_lease(name, release.cause),
                Some(_) if is_given_back => {
                    self.end_claim(name, release.cause);
                    self.set_used_up(&release.id, is_unused);
                }
                Some(_) => {}
            }
        }
        if release.attempt.is_none() {
            self.set_used_up(&release.id, true);
        }
        self.found(&release.id)
    }

    pub fn expire_lease(&mut self, name: ClaimRef, number: RenewalNumber) {
        let lease = self.leases().find(|(claim, _)| claim.name == name);
        match lease {
            Some((_, lease)) if lease.number != number.0 => {}
            Some((_, lease)) => match (lease.ending, lease.number) {
                (None, 0) => self.end_claim(name, EndCause::GrantTooLate),
                (None, _)
                    if self.table_version >= 4
                        && lease.take.hold_max_ms.is_some_and(|it| it <= lease.ttl_ms) =>
                {
                    self.end_lease(name, EndCause::MaxHold)
                }
                (None, _) => self.end_lease(name, EndCause::LeaseExpired),
                (Some(cause), _) if lease.is_min_hold => self.end_claim(name, cause),
                (Some(cause), _) => self.end_lease(name, cause),
            },
            None => {}
        }
    }

    /// Ends a claim that holds. Its locks stay closed until the minimum hold is over, except if an operator has broken one.
    fn end_lease(&mut self, name: ClaimRef, cause: EndCause) {
        let index = self.claims.iter().position(|claim| claim.name == name);
        let claim = self.claims[index.expect("only live claims are ended")].clone();
        let lease = claim.lease.clone().expect("the claim is durable");
        if claim.break_requested || lease.number == 0 || lease.take.min_hold_ms == 0 {
            return self.end_claim(name, cause);
        }
        self.remember(&claim, &lease, cause);
        let claim = self.claims.iter_mut().find(|claim| claim.name == name);
        claim.expect("found above").lease = Some(Lease {
            number: lease.number + 1,
            ending: Some(cause),
            is_last: false,
            is_min_hold: true,
            ..lease
        });
    }

    /// Remembers the id of a claim that ends.
    pub fn remember(&mut self, claim: &Claim, lease: &Lease, cause: EndCause) {
        let deadlock = Refusal::Deadlock(Vec::new());
        self.insert_ended(EndedClaim {
            take: lease.take.clone(),
            summary: outcome::claim_summary(claim),
            cause,
            refusal: (cause == EndCause::Deadlock).then_some(deadlock),
            is_used_up: lease.number > 0,
            revision: None,
        });
    }

    fn insert_ended(&mut self, ended: EndedClaim) {
        self.ended.retain(|old| old.take.id() != ended.take.id());
        self.ended.push(ended);
    }

    fn set_used_up(&mut self, id: &ClaimId, is_used_up: bool) {
        let mut ended = self.ended.iter_mut();
        if let Some(ended) = ended.find(|ended| ended.take.id() == id) {
            ended.is_used_up = is_used_up;
        }
    }

    /// Counts a vote. With the last one that was needed, the claim queues.
    pub fn vote(&mut self, vote: &ConsentVote, outcome: &Outcome) -> VoteReply {
        let mut pending = self.pending.iter_mut();
        let is_meant =
            |pending: &&mut PendingClaim| pending.summary().info.claim_id == vote.claim_id;
        let Some(pending) = pending.find(is_meant) else {
            return VoteReply::UnknownClaim;
        };
        if let Some(refused) = pending.refused_vote(&vote.identity) {
            return refused;
        }
        let name = pending.name;
        if !vote.approves {
            let (by, reason) = (vote.identity.clone(), vote.reason.clone());
            self.end_consent(name, Some(Refusal::ConsentDenied { by, reason }));
            return VoteReply::Counted;
        }
        pending.given.push(vote.identity.clone());
        if pending.given.len() >= pending.rule.needed as usize {
            let take = pending.take.clone();
            // The sidecar has yet to learn of the grant.
            let refusal = self.take_locks(name, &take, 0, outcome).err();
            match refusal {
                Some(refusal) => self.end_consent(name, Some(refusal)),
                None => self.pending.retain(|pending| pending.name != name),
            }
        }
        VoteReply::Counted
    }

    /// Ends a claim that awaits consent. Without a refusal, the app has withdrawn it.
    pub fn end_consent(&mut self, name: ClaimRef, refusal: Option<Refusal>) {
        let index = self.pending.iter().position(|pending| pending.name == name);
        let Some(pending) = index.map(|index| self.pending.remove(index)) else {
            return;
        };
        self.insert_ended(EndedClaim {
            summary: pending.summary(),
            take: pending.take,
            cause: EndCause::Cancelled,
            refusal,
            is_used_up: false,
            revision: None,
        });
    }

    pub fn advance_clock(&mut self, since: Revision, ms: u32) {
        if since == self.clock_revision {
            self.clock_revision = self.next_revision();
            let leases = self.claims.iter_mut().filter_map(|it| it.lease.as_mut());
            leases.for_each(|lease| lease.logged_ms += u64::from(ms.min(CLOCK_STEP_MS)));
        }
    }

    fn found(&self, id: &ClaimId) -> DurableReply {
        self.view(id)
            .map_or(DurableReply::Unknown, DurableReply::Found)
    }

    fn live_view(&self, claim: &Claim, lease: &Lease) -> DurableView {
        let tokens = claim.tokens.iter().filter_map(|token| Token::new(*token));
        let stage = match claim.waits() {
            true => DurableStage::Waiting {
                ahead: self.waiters_ahead(claim),
                blocked_by: None,
            },
            false => DurableStage::Holding {
                tokens: tokens.collect(),
                granted_at: Revision(0),
                ending: lease.ending,
                leave_request: self.leave_request(&claim.locks),
                is_restored: false,
            },
        };
        DurableView {
            value: claim.value.clone(),
            ttl_ms: lease.ttl_ms,
            left_ms: lease.ttl_ms,
            number: RenewalNumber(lease.number),
            ..view_of(&lease.take, outcome::claim_summary(claim), stage)
        }
    }

    /// What somebody sees who knows the whole id.
    pub fn view(&self, id: &ClaimId) -> Option<DurableView> {
        if let Some((claim, lease)) = self.durable_claim(id) {
            return Some(self.live_view(claim, lease));
        }
        let mut pending = self.pending.iter();
        if let Some(pending) = pending.find(|pending| pending.take.id() == id) {
            let stage = DurableStage::AwaitingConsent {
                needed: pending.rule.needed,
                given: pending.given.clone(),
            };
            return Some(view_of(&pending.take, pending.summary(), stage));
        }
        let ended = self.ended.iter().find(|ended| ended.take.id() == id)?;
        let (cause, refusal) = (ended.cause, ended.refusal.clone());
        let stage = DurableStage::Ended {
            cause,
            refusal,
            is_used_up: ended.is_used_up,
        };
        Some(DurableView {
            metadata: [].into(),
            value: None,
            ttl_ms: 0,
            left_ms: 0,
            ..view_of(&ended.take, ended.summary.clone(), stage)
        })
    }
}

fn view_of(take: &Take, claim: ClaimSummary, stage: DurableStage) -> DurableView {
    DurableView {
        claim,
        attempt: take.attempt,
        locks: take.acquire.locks.as_slice().into(),
        metadata: take.acquire.metadata.clone(),
        value: take.acquire.value.clone(),
        ttl_ms: take.ttl_ms,
        left_ms: take.ttl_ms,
        waited_ms: 0,
        queued_ms: 0,
        number: RenewalNumber(0),
        revision: Revision(0),
        stage,
    }
}

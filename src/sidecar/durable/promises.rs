//! What the cluster has promised to this sidecar about durable claims. Only the sidecar that has sent the last renewal of a
//! claim knows for how long nobody else can get its locks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::session::safe_deadline::{ClockMargin, safe_deadline};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Priority, Reservation};
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimId, RenewalNumber};

/// Promises that are remembered, some 50 MB. The one that ends first is forgotten first, and its claim counts as unsafe.
const PROMISES_MAX: usize = 100_000;
/// Promises are also forgotten while the memory budget is full and they have more than this part of it. Those of the sidecar's own
/// claims stay below that.
const BUDGET_DIVISOR: usize = 3;
const PROMISE_BYTES: usize = 640;
const LOCK_BYTES: usize = 64;
/// The client protocol asks an app to read its claim after a renewal that took more than this part of the safe time.
const SLOW_RENEWAL_DIVISOR: u32 = 10;

/// The result of the last renewal that this sidecar has sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Promise {
    /// The claim right after the renewal.
    pub claim: DurableView,
    /// The cluster certainly keeps the claim until then.
    pub safe_until: Instant,
    /// The lease ends at this time, or a little later.
    pub expires_at: Instant,
    was_slow: bool,
}

impl Promise {
    /// Whether the app needs a read for its deadline: counted from its request, that deadline is much too early.
    pub fn needs_read(&self, now: Instant) -> bool {
        self.was_slow && self.safe_until > now
    }

    fn bytes(&self) -> usize {
        let names = self
            .claim
            .locks
            .iter()
            .map(|it| it.name.as_str().len() + LOCK_BYTES);
        PROMISE_BYTES + self.claim.claim.info.text_bytes() + names.sum::<usize>()
    }

    /// The claim as the renewal left it, with the rest of the grace if its lock was closed.
    pub fn claim_at(&self, now: Instant) -> DurableView {
        let mut claim = self.claim.clone();
        let left_ms = millis_u32(self.expires_at.since(now));
        let age_ms = claim.ttl_ms.saturating_sub(left_ms);
        if let DurableStage::Holding {
            leave_request: Some(request),
            ..
        } = &mut claim.stage
        {
            request.left_ms = request.left_ms.saturating_sub(age_ms);
        }
        claim
    }
}

/// The promises that have not ended.
#[derive(Debug)]
pub struct Promises {
    by_id: BTreeMap<ClaimId, Promise>,
    by_end: BTreeSet<(Instant, ClaimId)>,
    memory: Reservation,
    margin: ClockMargin,
}

impl Promises {
    pub fn new(memory: &MemoryBudget, margin: ClockMargin) -> Self {
        Self {
            by_id: BTreeMap::new(),
            by_end: BTreeSet::new(),
            memory: memory.charge(MemoryUse::Claims, 0),
            margin,
        }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.memory.budget(), self.margin);
    }

    /// The cluster has renewed a claim. `sent` must be read before the request is sent.
    pub fn record(&mut self, now: Instant, id: &ClaimId, claim: DurableView, sent: Instant) {
        // The leader's clock has measured both times, so the margin applies to their sum.
        let ttl = Duration::from_millis(u64::from(claim.queued_ms) + u64::from(claim.ttl_ms));
        let newest = self.by_id.get(id).map(|known| known.claim.number);
        if newest > Some(claim.number) {
            return; // the reply to an earlier renewal came late
        }
        self.forget(id);
        let safe_until = safe_deadline(sent, ttl, self.margin);
        let promise = Promise {
            safe_until,
            expires_at: sent + ttl,
            was_slow: now.since(sent) > safe_until.since(now) / SLOW_RENEWAL_DIVISOR,
            // No response to an app has these.
            claim: DurableView {
                metadata: BTreeMap::new(),
                value: None,
                ..claim
            },
        };
        self.memory.grow(promise.bytes());
        self.by_end.insert((promise.expires_at, id.clone()));
        self.by_id.insert(id.clone(), promise);
        self.forget_ended(sent);
        while let Some((_, first)) = self.by_end.first().filter(|_| self.are_too_many()) {
            self.forget(&first.clone());
        }
    }

    /// Frees the memory of promises that have ended by this time.
    pub fn forget_ended(&mut self, at: Instant) {
        while let Some((_, first)) = self.by_end.first().filter(|(end, _)| *end <= at) {
            self.forget(&first.clone());
        }
    }

    fn are_too_many(&self) -> bool {
        let budget = self.memory.budget();
        let are_large = self.memory.bytes() > budget.share(BUDGET_DIVISOR);
        self.by_id.len() > PROMISES_MAX
            || are_large && !budget.has_room(MemoryUse::Claims, 0, Priority::Normal)
    }

    /// The promise for a claim, whose last renewal has this number.
    pub fn of(&self, id: &ClaimId, number: RenewalNumber) -> Option<&Promise> {
        self.last(id).filter(|known| known.claim.number == number)
    }

    /// The last promise for a claim, whether or not another sidecar has renewed it since.
    pub fn last(&self, id: &ClaimId) -> Option<&Promise> {
        self.by_id.get(id)
    }

    /// The claim is about to be released. With an attempt, only a claim that this attempt made.
    pub fn withdraw(&mut self, id: &ClaimId, attempt: Option<u64>) {
        let is_meant = |promise: &Promise| attempt.is_none_or(|it| it == promise.claim.attempt);
        if self.last(id).is_some_and(is_meant) {
            self.forget(id);
        }
    }

    /// The cluster has shown the claim. If it has ended, perhaps through another sidecar, others may have its locks.
    pub fn compare(&mut self, id: &ClaimId, shown: &DurableView) {
        let has_ended = matches!(shown.stage, DurableStage::Ended { .. });
        // A later claim may use the id again.
        let is_newer = |promise: &Promise| shown.revision > promise.claim.revision;
        if has_ended && self.last(id).is_some_and(is_newer) {
            self.forget(id);
        }
    }

    fn forget(&mut self, id: &ClaimId) {
        if let Some(old) = self.by_id.remove(id) {
            self.by_end.remove(&(old.expires_at, id.clone()));
            self.memory.shrink(old.bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidelock_table::claim::{ClaimInfo, ClaimSummary};
    use sidelock_table::id::{ClaimRef, Revision, Seq, SessionId};

    const MARGIN: ClockMargin = ClockMargin {
        drift_max_ppm: 10_000,
        reserve: Duration::from_millis(100),
    };

    fn id(text: &str) -> ClaimId {
        ClaimId::parse(text).expect("valid")
    }

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    fn renewed(number: u64, ttl_ms: u32) -> DurableView {
        DurableView {
            claim: ClaimSummary {
                claim: ClaimRef {
                    session: SessionId(1),
                    seq: Seq(1),
                },
                info: ClaimInfo::new(id("a")),
                identity: "".into(),
            },
            attempt: 1,
            locks: Vec::new().into(),
            metadata: BTreeMap::new(),
            value: None,
            ttl_ms,
            left_ms: ttl_ms,
            waited_ms: 0,
            queued_ms: 0,
            number: RenewalNumber(number),
            revision: Revision(number),
            stage: DurableStage::Holding {
                tokens: Vec::new(),
                granted_at: Revision(1),
                ending: None,
                leave_request: None,
                is_restored: false,
            },
        }
    }

    #[test]
    fn a_promise_counts_from_the_sending_and_only_for_the_last_renewal() {
        let mut promises = Promises::new(&MemoryBudget::default(), MARGIN);
        promises.record(at(1_000), &id("a"), renewed(2, 10_000), at(1_000));
        let promise = promises.of(&id("a"), RenewalNumber(2)).expect("known");
        assert_eq!(promise.safe_until, at(1_000 + 9_900 - 100));
        assert_eq!(promises.of(&id("a"), RenewalNumber(3)), None);
        promises.record(at(500), &id("a"), renewed(1, 60_000), at(500));
        assert!(promises.of(&id("a"), RenewalNumber(2)).is_some());
    }

    #[test]
    fn a_release_withdraws_only_the_promise_that_it_ends() {
        let mut promises = Promises::new(&MemoryBudget::default(), MARGIN);
        for (number, attempt, is_kept) in [
            (1, Some(1), false),
            (1, Some(2), true),
            (2, Some(1), false),
            (2, None, false),
        ] {
            promises.record(at(0), &id("a"), renewed(number, 1_000), at(0));
            promises.withdraw(&id("a"), attempt);
            assert_eq!(
                promises.last(&id("a")).is_some(),
                is_kept,
                "{number} {attempt:?}"
            );
            promises.forget(&id("a"));
        }
    }

    #[test]
    fn promises_that_have_ended_are_forgotten() {
        let mut promises = Promises::new(&MemoryBudget::default(), MARGIN);
        promises.record(at(0), &id("a"), renewed(1, 1_000), at(0));
        promises.record(at(0), &id("b"), renewed(1, 5_000), at(0));
        promises.record(at(1_000), &id("c"), renewed(1, 5_000), at(1_000));
        assert_eq!(promises.last(&id("a")), None);
        assert!(promises.last(&id("b")).is_some());
    }
}

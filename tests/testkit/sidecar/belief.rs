//! Two apps never both believe that they hold incompatible claims, and fencing tokens only grow. The check reads what
//! the sidecars report to apps, not the lock table.

use std::collections::{BTreeMap, BTreeSet};

use sidelock_platform::clock::Instant;
use sidelock_sidecar::lock_manager::state::LockManager;
use sidelock_sidecar::service::{ClaimState, ClaimView};
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::{ClaimId, Token};

/// Stands for the pod of a durable claim, which belongs to none.
const ANY_POD: usize = usize::MAX;

#[derive(Debug, Default)]
pub struct Beliefs {
    /// The claims that were granted at an earlier check, by pod and id.
    known: BTreeSet<(usize, ClaimId)>,
    /// For each lock the greatest token, and the greatest token of an exclusive claim.
    tokens: BTreeMap<String, (u64, u64)>,
}

/// A claim that a sidecar reports as granted: pod, claim, mode and token.
type Holder = (usize, ClaimId, Mode, u64);

/// A claim on which an app relies.
pub struct SafeClaim<'a> {
    pub pod: usize,
    pub id: &'a ClaimId,
    pub locks: &'a [LockRequest],
    pub tokens: &'a [Token],
}

impl Beliefs {
    /// Checks all sidecars and the safe durable claims at one moment. Returns the other claims that were granted since the last
    /// check.
    pub fn look<'m>(
        &mut self,
        managers: impl Iterator<Item = (usize, &'m LockManager, Instant)>,
        durable: &BTreeMap<ClaimId, DurableView>,
    ) -> Result<Vec<(usize, ClaimView)>, String> {
        let durable = durable.iter().filter_map(|(id, claim)| match &claim.stage {
            DurableStage::Holding { tokens, .. } => Some(SafeClaim {
                pod: ANY_POD,
                id,
                locks: &claim.locks,
                tokens,
            }),
            _ => None,
        });
        self.look_with(managers, durable)
    }

    /// As [`Self::look`], with safe claims of any kind that are in no session of the `managers`.
    pub fn look_with<'m, 'c>(
        &mut self,
        managers: impl Iterator<Item = (usize, &'m LockManager, Instant)>,
        others: impl Iterator<Item = SafeClaim<'c>>,
    ) -> Result<Vec<(usize, ClaimView)>, String> {
        let mut held: BTreeMap<String, Vec<Holder>> = BTreeMap::new();
        let mut new = Vec::new();
        for (pod, manager, now) in managers {
            for view in manager.list_claims(now, 10_000, None).items {
                // A list cannot tell whether a durable claim was released through another sidecar.
                if view.state != ClaimState::Granted || view.is_durable {
                    continue;
                }
                for (request, token) in view.locks.iter().zip(&view.tokens) {
                    let holder = (pod, view.claim_id.clone(), request.mode, token.get());
                    held.entry(request.name.to_string())
                        .or_default()
                        .push(holder);
                }
                if self.known.insert((pod, view.claim_id.clone())) {
                    self.check_tokens(&view.claim_id, &view.locks, &view.tokens)?;
                    new.push((pod, view));
                }
            }
        }
        for SafeClaim {
            pod,
            id,
            locks,
            tokens,
        } in others
        {
            for (request, token) in locks.iter().zip(tokens) {
                let holder = (pod, id.clone(), request.mode, token.get());
                let holders = held.entry(request.name.to_string());
                holders.or_default().push(holder);
            }
            if self.known.insert((pod, id.clone())) {
                self.check_tokens(id, locks, tokens)?;
            }
        }
        let incompatible = held.iter().find(|(_, holders)| !compatible(holders));
        match incompatible {
            None => Ok(new),
            Some((lock, holders)) => Err(format!(
                "{lock} is held by incompatible claims: {holders:?}"
            )),
        }
    }

    /// The token of an exclusive claim must be greater than all earlier tokens of the lock. Other tokens must be greater
    /// than those of all earlier exclusive claims.
    fn check_tokens(
        &mut self,
        claim: &ClaimId,
        locks: &[LockRequest],
        tokens: &[Token],
    ) -> Result<(), String> {
        for (request, token) in locks.iter().zip(tokens) {
            let (any, exclusive) = self.tokens.entry(request.name.to_string()).or_default();
            let token = token.get();
            let greatest = match request.mode {
                Mode::Exclusive => *any,
                Mode::Shared | Mode::Semaphore { .. } => *exclusive,
            };
            if token <= greatest {
                let lock = &request.name;
                return Err(format!(
                    "{claim} got {lock} with token {token}, not above {greatest}"
                ));
            }
            *any = token.max(*any);
            if request.mode == Mode::Exclusive {
                *exclusive = token.max(*exclusive);
            }
        }
        Ok(())
    }
}

/// Whether these claims may hold the same lock at the same time.
fn compatible(holders: &[Holder]) -> bool {
    let single = holders.len() == 1;
    let shared = holders.iter().all(|(_, _, mode, _)| *mode == Mode::Shared);
    let limits = holders.iter().map(|(_, _, mode, _)| mode.limit());
    let limits: BTreeSet<_> = limits.collect();
    let permits = holders.iter().map(|(_, _, mode, _)| match mode {
        Mode::Semaphore { permits, .. } => *permits,
        Mode::Exclusive | Mode::Shared => 0,
    });
    let permits: u32 = permits.sum();
    let limit = limits.first().copied().flatten();
    single || shared || (limits.len() == 1 && limit.is_some_and(|limit| permits <= limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(modes: &[Mode]) -> Vec<Holder> {
        let id = ClaimId::parse("c").expect("an id");
        let holder = |(pod, mode): (usize, &Mode)| (pod, id.clone(), *mode, 1);
        modes.iter().enumerate().map(holder).collect()
    }

    #[test]
    fn only_shared_claims_and_enough_permits_are_compatible() {
        let permits = |permits, limit| Mode::Semaphore { permits, limit };
        let (exclusive, shared) = (Mode::Exclusive, Mode::Shared);
        for good in [
            &[exclusive][..],
            &[shared, shared],
            &[permits(1, 3), permits(2, 3)],
        ] {
            assert!(compatible(&holders(good)), "{good:?}");
        }
        let bad: [&[Mode]; 5] = [
            &[exclusive, exclusive],
            &[exclusive, shared],
            &[permits(2, 3), permits(2, 3)],
            &[permits(1, 3), permits(1, 5)],
            &[shared, permits(1, 3)],
        ];
        for bad in bad {
            assert!(!compatible(&holders(bad)), "{bad:?}");
        }
    }
}

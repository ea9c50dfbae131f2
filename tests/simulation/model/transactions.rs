//! Transactions of Redis clients in the reference model (R1 to R3 in `docs/internals/protocol.md`). The table checks all changes
//! before it applies one. The model applies them to a copy of itself, and drops the copy if one fails.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;

use sidelock_table::claim::EndCause;
use sidelock_table::command::{Change, Compare, LeaseRenewal, Take, Transaction};
use sidelock_table::durable::key_view::{KeyHolder, KeyView, KeysReply};
use sidelock_table::id::{
    ClaimId, ClaimRef, DURABLE_SEQS, LockName, RenewalNumber, Revision, Seq, Token,
};
use sidelock_table::reply::{DurableReply, Refusal};

use super::durable_claims::Lease;
use super::outcome::{Outcome, PastEvent};
use super::reference_model::{Claim, ReferenceModel};

#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// Each key after the last command. The model learns the versions from the table, and checks when they change.
    pub views: BTreeMap<LockName, KeyView>,
    /// All values that Redis clients have given each key.
    values: BTreeMap<LockName, Vec<Arc<str>>>,
    /// All transactions so far, for resends.
    pub sent: Vec<Transaction>,
}

impl Keys {
    pub fn version(&self, lock: &LockName) -> Revision {
        self.views
            .get(lock)
            .map_or(Revision(0), |view| view.version)
    }
}

/// Removes what the model does not compute.
pub fn plain_key(view: KeyView) -> KeyView {
    let holder = view.holder.map(|holder| KeyHolder {
        renewed_at: Revision(0),
        ..holder
    });
    KeyView {
        lock: view.lock,
        newest_token: 0,
        is_closed: false,
        version: Revision(0),
        holder,
    }
}

fn invalid() -> Refusal {
    Refusal::Invalid("".into())
}

impl ReferenceModel {
    pub fn transact(&mut self, transaction: &Transaction, outcome: &Outcome) -> DurableReply {
        self.keys.sent.push(transaction.clone());
        if self.session(transaction.session).is_none() {
            return DurableReply::UnknownSession;
        }
        let is_resend = self.has_applied(transaction);
        let is_current = transaction
            .compares
            .iter()
            .all(|it| self.keys.version(&it.lock) == it.version);
        if is_current && !is_resend {
            let mut copy = self.clone();
            let mut changes = transaction.changes.iter();
            if let Err(refusal) = changes.try_for_each(|it| copy.change(transaction, it, outcome)) {
                // The table names the holders from before the transaction.
                let reported = outcome
                    .refusal()
                    .filter(|it| discriminant(it) == discriminant(&refusal));
                return DurableReply::Refused(reported.unwrap_or(refusal));
            }
            *self = copy;
        }
        let keys = transaction
            .compares
            .iter()
            .map(|it| self.key_view(&it.lock));
        DurableReply::Keys(KeysReply {
            is_applied: is_current || is_resend,
            keys: keys.collect(),
        })
    }

    /// Whether a claim that is still remembered shows an effect of the transaction.
    pub fn has_applied(&self, transaction: &Transaction) -> bool {
        transaction.changes.iter().any(|change| match change {
            Change::Take(take) => self.view(take.id()).is_some(),
            Change::Release { id } | Change::Replace { id, .. } => self
                .view(id)
                .is_some_and(|view| view.attempt == transaction.attempt),
            Change::Renew { .. } => false,
        })
    }

    fn change(
        &mut self,
        transaction: &Transaction,
        change: &Change,
        outcome: &Outcome,
    ) -> Result<(), Refusal> {
        match change {
            Change::Take(take) => self.take_key(take, outcome)?,
            Change::Renew { id, ttl_ms } => {
                let name = self.key_claim(id, &transaction.compares)?;
                self.renew_key(name, *ttl_ms, None);
            }
            Change::Replace {
                id,
                value,
                ttl_ms,
                keeps_token,
            } => {
                let name = self.key_claim(id, &transaction.compares)?;
                if self.table_version < 2 || !self.renew_key(name, *ttl_ms, Some(value.clone())) {
                    return Err(invalid());
                }
                self.lease_mut(name).take.attempt = transaction.attempt;
                if *keeps_token {
                    return Ok(());
                }
                self.token += 1;
                let tokens = vec![self.token];
                let old = std::mem::replace(&mut self.claim_mut(name).tokens, tokens.clone());
                self.history.extend([
                    PastEvent::Ended(name, old, EndCause::Released),
                    PastEvent::Granted(name, tokens),
                ]);
                self.record_value(name);
            }
            Change::Release { id } => {
                let name = self.key_claim(id, &transaction.compares)?;
                self.lease_mut(name).take.attempt = transaction.attempt;
                self.end_claim(name, EndCause::Released);
            }
        }
        Ok(())
    }

    fn take_key(&mut self, take: &Take, outcome: &Outcome) -> Result<(), Refusal> {
        if !self.consent_rules(&take.acquire.locks).is_empty() {
            return Err(invalid());
        }
        // If the table has made no claim, the copy is dropped or the comparison fails. Any unused name will do.
        let unused = Seq(DURABLE_SEQS + self.next_revision().0 + self.arrival);
        let name = outcome.key_claims.get(take.id()).copied();
        let name = name.unwrap_or(ClaimRef {
            session: take.session,
            seq: unused,
        });
        self.take_locks(name, take, 1, outcome)?;
        self.lease_mut(name).is_key = true;
        self.record_value(name);
        Ok(())
    }

    /// Unlike other renewals, this one can shorten the lease. False if the lease is ending.
    fn renew_key(&mut self, claim: ClaimRef, ttl_ms: u32, value: Option<Arc<str>>) -> bool {
        let based_on = RenewalNumber(self.lease_mut(claim).number);
        let renewal = LeaseRenewal {
            claim,
            ttl_ms,
            based_on,
            value,
            is_last: false,
            requested_ttl_ms: None,
            is_confirmation: false,
        };
        self.renew_lease(&renewal).is_some()
    }

    fn record_value(&mut self, name: ClaimRef) {
        let claim = self.claim_mut(name);
        let (lock, value) = (claim.locks[0].name.clone(), claim.value.clone());
        self.keys.values.entry(lock).or_default().extend(value);
    }

    /// A transaction can change only claims of Redis clients, on keys that it compares.
    fn key_claim(&self, id: &ClaimId, compares: &[Compare]) -> Result<ClaimRef, Refusal> {
        let (claim, lease) = self.durable_claim(id).ok_or_else(invalid)?;
        let is_compared = compares.iter().any(|it| claim.mode(&it.lock).is_some());
        (lease.is_key && is_compared)
            .then_some(claim.name)
            .ok_or_else(invalid)
    }

    fn claim_mut(&mut self, name: ClaimRef) -> &mut Claim {
        self.claims
            .iter_mut()
            .find(|claim| claim.name == name)
            .expect("the claim is live")
    }

    fn lease_mut(&mut self, name: ClaimRef) -> &mut Lease {
        self.claim_mut(name)
            .lease
            .as_mut()
            .expect("the claim is durable")
    }

    pub fn key_view(&self, lock: &LockName) -> KeyView {
        let holders = self
            .claims
            .iter()
            .filter(|it| !it.waits() && it.mode(lock).is_some());
        let first = holders.min_by_key(|claim| claim.name);
        KeyView {
            lock: lock.clone(),
            newest_token: 0,
            is_closed: false,
            version: Revision(0),
            holder: first.and_then(|claim| self.key_holder(claim, lock)),
        }
    }

    fn key_holder(&self, claim: &Claim, lock: &LockName) -> Option<KeyHolder> {
        let place = claim.locks.iter().position(|it| it.name == *lock)?;
        let lease = claim.lease.as_ref();
        let key = lease.filter(|lease| lease.is_key);
        let values = self.keys.values.get(lock).map(Vec::as_slice);
        Some(KeyHolder {
            id: key.map(|lease| lease.take.id().clone()),
            value: claim.value.clone(),
            left_ms: lease.map_or(0, |lease| lease.ttl_ms),
            renewed_at: Revision(0),
            token: Token::new(claim.tokens[place])?,
            is_renewable: lease.is_some_and(|lease| lease.ending.is_none()),
            is_value_reused: key.is_some()
                && matches!(values, Some([.., before, last]) if before == last),
            is_delegated: false,
            is_replaceable: self.table_version >= 2,
            hold_left_ms: None,
        })
    }
}

//! Random transactions of Redis clients.

use std::sync::Arc;

use sidelock_table::claim::{ClaimInfo, LockRequest, Mode};
use sidelock_table::command::{Acquire, Change, Command, Compare, Take, Transaction};
use sidelock_table::id::{ClaimId, LockName, Revision, SessionId};

use super::durable_schedule::below;
use super::reference_model::ReferenceModel;
use super::schedule::{LOCKS, RandomNumbers};

pub fn command(model: &ReferenceModel, session: SessionId, random: &mut RandomNumbers) -> Command {
    if random.percent(4) {
        return Command::SetTableVersion(if random.percent(50) { 2 } else { 3 });
    }
    if let Some(sent) = random.pick(&model.keys.sent).filter(|_| random.percent(15)) {
        return Command::Transact(Box::new(sent.clone()));
    }
    let mut transaction = Transaction {
        session,
        attempt: random.next(),
        compares: Vec::new(),
        changes: Vec::new(),
    };
    for lock in LOCKS {
        if random.percent(30) {
            add_key(
                &mut transaction,
                model,
                LockName::parse(lock).expect("a name"),
                random,
            );
        }
    }
    // A claim that may be of another kind, on a lock that is not compared, or gone.
    let known: Vec<&Take> = model.takes().collect();
    if transaction.changes.is_empty()
        && let Some(take) = random.pick(&known).filter(|_| random.percent(30))
    {
        transaction.changes.push(Change::Release {
            id: take.id().clone(),
        });
    }
    Command::Transact(Box::new(transaction))
}

/// Compares a key, and usually changes it.
fn add_key(
    transaction: &mut Transaction,
    model: &ReferenceModel,
    lock: LockName,
    random: &mut RandomNumbers,
) {
    let current = model.keys.version(&lock);
    let version = match random.below(20) {
        0 => Revision(0),
        1 => Revision(current.0 + 1),
        _ => current,
    };
    let ttl_ms = 1 + below(random, 60_000);
    let value: Arc<str> = format!("value-{}", random.below(3)).into();
    let id = ClaimId::parse(&format!("key-{:016x}", random.next())).expect("an id");
    let take = Change::Take(Box::new(Take {
        session: transaction.session,
        attempt: transaction.attempt,
        fingerprint: 0,
        acquire: Acquire {
            info: ClaimInfo::new(id),
            locks: vec![LockRequest {
                name: lock.clone(),
                mode: Mode::Exclusive,
            }],
            wait: false,
            metadata: [].into(),
            value: Some(value.clone()),
            accepts_turn: false,
        },
        ttl_ms,
        min_hold_ms: 0,
        hold_max_ms: None,
    }));
    let holder = model.key_view(&lock).holder.map(|holder| holder.id);
    transaction
        .changes
        .extend(match (holder, random.below(10)) {
            (_, 0) | (None, 2..) => vec![take],
            (Some(Some(id)), 2..4) => vec![Change::Renew { id, ttl_ms }],
            (Some(Some(id)), 4..6) => vec![Change::Replace {
                id,
                value,
                ttl_ms,
                keeps_token: ttl_ms.is_multiple_of(3),
            }],
            (Some(Some(id)), 6) => vec![Change::Release { id }, take],
            (Some(Some(id)), 7..) => vec![Change::Release { id }],
            _ => Vec::new(),
        });
    transaction.compares.push(Compare::new(lock, version));
}

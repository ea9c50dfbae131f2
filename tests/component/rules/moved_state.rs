//! Compares what the table remembers with what a move carries.
//!
//! [`treatment`] names every kind of stored object, and every field of a lock and of the counters, without a wildcard. New
//! state therefore does not compile until it has a place here, and the test checks that the move treats it so.

use sidelock_table::Table;
use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::fleet::command::*;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::last_values::{LastValue, MOVED_VALUES_MAX, SLOT_VALUES_MAX};
use sidelock_table::fleet::placement::{Slot, SlotState};
use sidelock_table::id::*;
use sidelock_table::state::lock_table::{
    Counters, FreeLock, NewestTokens, StoredKey, StoredObject,
};

use super::delegations::delegate;
use super::durable_claims::{ID, request};
use super::fleets::{LOCK, close, fleet_of_two, open_command, slot, update};
use super::test_table::*;

/// What a move does about a stored object that concerns its slot.
#[derive(Debug, PartialEq, Eq)]
enum Treatment {
    /// The slot does not move while the object exists.
    Awaited,
    /// The next cluster continues from it. The field says whether it does.
    Carried(bool),
    /// Sidecars and commands ask all clusters for it.
    Stays,
    /// Operators set it in all clusters, and a move compares them first.
    Everywhere,
    /// It describes the cluster or a sidecar, not a lock.
    Unrelated,
}

fn treatment(key: &StoredKey, object: &StoredObject, next: &Table) -> Treatment {
    let counters = next.counters();
    match object {
        StoredObject::Counters(Counters {
            last_token,
            revision,
            newest_forgotten_token,
            // These number or time what is awaited, or configure the cluster.
            last_delay: _,
            last_arrival: _,
            clock_ms: _,
            clock_revision: _,
            missed_order_edges: _,
            // It is below `revision`.
            newest_forgotten_revision: _,
            history_limit: _,
            table_version: _,
            quota_bytes: _,
        }) => Treatment::Carried(
            counters.last_token >= *last_token
                && counters.revision >= *revision
                && counters.newest_forgotten_token >= *newest_forgotten_token,
        ),
        StoredObject::Lock { delay: Some(_), .. }
        | StoredObject::Lock {
            deferred: Some(_), ..
        } => Treatment::Awaited,
        StoredObject::Lock {
            delay: None,
            deferred: None,
            // The lock has no share in the next cluster until it is used.
            team: _,
            newest_tokens:
                NewestTokens {
                    any,
                    exclusive,
                    semaphore,
                },
            revision,
            // The value before the last one counts only while the last one holds.
            value_checksums: [last_value, _],
        } => {
            let StoredKey::Lock(lock) = key else {
                panic!("a lock has the key {key:?}");
            };
            let is_outdated = |token: &Token| token.get() <= counters.newest_forgotten_token;
            let are_tokens_outdated = [any, exclusive, semaphore]
                .into_iter()
                .flatten()
                .all(is_outdated);
            let is_value_known = *last_value == 0 || is_reused(next, lock.as_str(), VALUE);
            Treatment::Carried(
                are_tokens_outdated && counters.revision >= *revision && is_value_known,
            )
        }
        StoredObject::FreeLocks(locks) => Treatment::Carried(locks.iter().cloned().all(|lock| {
            let FreeLock {
                name,
                newest_tokens,
                revision,
                value_checksums,
                team,
            } = lock;
            let single = StoredObject::Lock {
                delay: None,
                deferred: None,
                newest_tokens,
                revision,
                value_checksums,
                team,
            };
            treatment(&StoredKey::Lock(name), &single, next) == Treatment::Carried(true)
        })),
        StoredObject::Slot(Slot {
            epoch,
            last_values,
            // The operator who moves the slot decides anew.
            is_pinned: _,
            state: _,
        }) => {
            let moved = next.placement().slot(slot());
            let has_value = |value| moved.last_values.values().contains(value);
            Treatment::Carried(moved.epoch > *epoch && last_values.values().iter().all(has_value))
        }
        StoredObject::Claim(_)
        | StoredObject::Lease(_)
        | StoredObject::Delegation(_)
        | StoredObject::PendingConsent(_)
        | StoredObject::PolicyReview(_)
        | StoredObject::Closure(_) => Treatment::Awaited,
        StoredObject::History(_)
        | StoredObject::HistoryChunk(_)
        | StoredObject::HistoryGap(_)
        | StoredObject::EndedId(_)
        | StoredObject::LockOrder(_)
        | StoredObject::JointClaim(_) => Treatment::Stays,
        StoredObject::Policy(_) | StoredObject::Fleet(_) => Treatment::Everywhere,
        StoredObject::Session(_) | StoredObject::Reply(_) | StoredObject::Origin(_) => {
            Treatment::Unrelated
        }
    }
}

const VALUE: &str = "host";

/// Whether the next Redis client with this value would be refused its token.
fn is_reused(table: &Table, lock: &str, value: &str) -> bool {
    // As after a restart.
    let table = Table::load(table.objects()).expect("valid objects");
    let mut test = TestTable {
        table,
        ..TestTable::default()
    };
    let session = test.open(99);
    assert!(test.set_key(session, "next-holder", lock, value));
    test.key_holder(lock).is_value_reused
}

fn set_and_delete(test: &mut TestTable, lock: &str, value: &str) {
    let (session, claim) = (test.open(1), format!("redis-{}", test.log.len()));
    assert!(test.set_key(session, &claim, lock, value));
    test.release_durable(&claim, None);
}

fn move_slot(from: &mut TestTable, to: &mut TestTable) {
    let name = to
        .table
        .placement()
        .fleet()
        .expect("a fleet")
        .own_name
        .clone();
    let close = FleetCommand::Close {
        slot: slot(),
        to: name,
        max_closed_ms: 500,
    };
    from.fleet(close).expect("closed");
    let handover = from.give_away().expect("not in use");
    assert_eq!(
        from.give_away().as_ref(),
        Ok(&handover),
        "a repeated command"
    );
    to.fleet(open_command(handover)).expect("opened");
}

#[test]
fn a_move_accounts_for_all_that_the_table_remembers() {
    let [mut one, mut two] = fleet_of_two();
    // The slot has values from an earlier move.
    set_and_delete(&mut one, "{a}/earlier", VALUE);
    move_slot(&mut one, &mut two);
    move_slot(&mut two, &mut one);
    let session = one.open(1);
    set_and_delete(&mut one, LOCK, VALUE);
    one.policy("{a}", Policy::default());
    one.take_durable(request(session, ID, "{a}/durable", 1));
    one.release_durable(ID, None);
    let (outer, _) = one.granted(session, &[("{a}/shared", S)], owned("job"));
    let (inner, _) = one.granted(
        session,
        &[("{a}/pool", permits(1, 2)), ("{a}x/2", X)],
        owned("job"),
    );
    for claim in [inner, outer] {
        one.release(claim, EndCause::Released);
    }

    let before: Vec<_> = one.table.objects().collect();
    move_slot(&mut one, &mut two);
    for (key, object) in before {
        match treatment(&key, &object, &two.table) {
            Treatment::Awaited => panic!("the slot has moved without {key:?}"),
            Treatment::Carried(is_carried) => assert!(is_carried, "{key:?}: {object:?}"),
            Treatment::Stays => assert_eq!(one.table.object(&key), Some(object)),
            Treatment::Everywhere | Treatment::Unrelated => {}
        }
    }
}

#[test]
fn a_slot_waits_for_all_that_no_move_carries() {
    let uses: [fn(&mut TestTable, SessionId); 5] = [
        |test, session| drop(test.granted(session, &[(LOCK, X)], TRY)),
        |test, session| _ = delegate(test, session, LOCK, X),
        |test, session| drop(test.take_durable(request(session, ID, LOCK, 1))),
        |test, session| {
            test.require_consent("{a}");
            test.take_durable(request(session, ID, LOCK, 1));
        },
        |test, session| {
            let min_hold_ms = 60_000;
            test.take_durable(Take {
                min_hold_ms,
                ..request(session, ID, LOCK, 1)
            });
            test.release_durable(ID, None);
        },
    ];
    for (number, use_slot) in uses.into_iter().enumerate() {
        let [mut one, two] = fleet_of_two();
        let session = one.open(1);
        use_slot(&mut one, session);
        let is_awaited = |(key, object)| treatment(&key, &object, &two.table) == Treatment::Awaited;
        assert!(one.table.objects().any(is_awaited), "{number}");
        one.fleet(close(500)).expect("closed");
        assert_eq!(one.give_away(), Err(FleetError::InUse(slot())), "{number}");
    }
}

#[test]
fn only_the_last_value_of_a_lock_counts_after_moves() {
    let [mut one, mut two] = fleet_of_two();
    set_and_delete(&mut one, LOCK, "first");
    move_slot(&mut one, &mut two);
    let session = two.open(1);
    let (claim, _) = two.granted(session, &[(LOCK, X)], TRY);
    two.release(claim, EndCause::Released);
    assert!(
        is_reused(&two.table, LOCK, "first"),
        "other claims change nothing"
    );
    assert!(!is_reused(&two.table, LOCK, "second"));
    assert!(!is_reused(&two.table, "{a}/2", "first"));
    set_and_delete(&mut two, LOCK, "second");
    assert!(!is_reused(&two.table, LOCK, "first"));
    move_slot(&mut two, &mut one);
    assert!(is_reused(&one.table, LOCK, "second"));
    assert!(!is_reused(&one.table, LOCK, "first"));
}

#[test]
fn table_version_2_neither_sends_nor_keeps_last_values() {
    for versions in [[2, 3], [3, 2]] {
        let [mut one, mut two] = versions.map(|version| {
            let mut test = TestTable::default();
            test.apply(Command::SetTableVersion(version));
            test
        });
        two.fleet(update("two", true, &[("one", 0)]))
            .expect("joins");
        one.fleet(update("one", false, &[])).expect("is the first");
        set_and_delete(&mut one, LOCK, VALUE);
        move_slot(&mut one, &mut two);
        assert!(!is_reused(&two.table, LOCK, VALUE), "{versions:?}");
    }
}

#[test]
fn the_slots_that_arrived_first_lose_their_values_first() {
    let [_, mut two] = fleet_of_two();
    let fitting = MOVED_VALUES_MAX / SLOT_VALUES_MAX;
    let mut slots: Vec<HashSlot> = HashSlot::all().take(fitting + 2).collect();
    slots.reverse();
    for slot in &slots {
        let handover = Handover {
            owner: SlotOwner {
                slot: *slot,
                cluster: "two".into(),
                epoch: 1,
            },
            last_token: 0,
            revision: Revision(0),
            refused_claims: 0,
            last_values: (0..=SLOT_VALUES_MAX as u64).map(LastValue).collect(),
        };
        two.fleet(open_command(handover)).expect("opened");
    }
    for (age, slot) in slots.into_iter().rev().enumerate() {
        let slot = two.table.placement().slot(slot);
        let expected = if age < fitting { SLOT_VALUES_MAX } else { 0 };
        assert_eq!(
            (slot.last_values.values().len(), slot.state),
            (expected, SlotState::Open)
        );
    }
}

//! Several clusters that share one namespace: each hash slot is open at one of them at most.

use std::collections::BTreeMap;
use std::sync::Arc;

use sidelock_table::apply::restore::RestorePoint;
use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::effect::Effect;
use sidelock_table::fleet::command::FleetCluster;
use sidelock_table::fleet::command::*;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::{JOINT_CLAIMS_MAX, MovedSlot};
use sidelock_table::id::*;
use sidelock_table::reply::*;
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::version;
use sidelock_testkit::table::large_table::{self, LargeTable};

use super::delegations::delegate;
use super::durable_claims::{self, ID};
use super::test_table::*;

pub const LOCK: &str = "{a}/1";

pub fn slot() -> HashSlot {
    HashSlot::of(LOCK)
}

pub fn update(name: &str, joins: bool, epochs: &[(&str, u64)]) -> FleetCommand {
    let cluster = |name: &&str| (Arc::from(*name), FleetCluster::default());
    let owners = epochs.iter().flat_map(|(cluster, epoch)| {
        HashSlot::all().map(|slot| SlotOwner {
            slot,
            cluster: Arc::from(*cluster),
            epoch: *epoch,
        })
    });
    FleetCommand::Update(FleetUpdate {
        name: name.into(),
        joins,
        version: 1,
        clusters: ["one", "two"]
            .iter()
            .map(cluster)
            .collect::<BTreeMap<_, _>>(),
        slots: owners.collect(),
    })
}

pub fn close(max_closed_ms: u32) -> FleetCommand {
    let to = "two".into();
    FleetCommand::Close {
        slot: slot(),
        to,
        max_closed_ms,
    }
}

pub fn open_command(handover: Handover) -> FleetCommand {
    FleetCommand::Open(OpenSlot {
        owner: handover.owner,
        cluster_id: "present".into(),
        last_token: handover.last_token,
        revision: handover.revision,
        is_pinned: false,
        last_values: handover.last_values,
    })
}

impl TestTable {
    fn new_version() -> Self {
        let mut test = Self::default();
        test.apply(Command::SetTableVersion(version::NEWEST));
        test
    }

    pub fn fleet(&mut self, command: FleetCommand) -> Result<FleetReply, FleetError> {
        match self.apply(Command::Fleet(Box::new(command))).0 {
            Reply::Fleet(reply) => reply,
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    pub fn give_away(&mut self) -> Result<Handover, FleetError> {
        match self.fleet(FleetCommand::GiveAway { slot: slot() })? {
            FleetReply::GivenAway(handover) => Ok(handover),
            FleetReply::Done => panic!("a slot that is given away has a handover"),
        }
    }

    /// The refusal of a claim on [`LOCK`].
    fn place(&mut self, session: SessionId) -> MovedSlot {
        match self.refused(session, &[(LOCK, X)], WAIT) {
            Refusal::Moved { slot, .. } => slot,
            other => panic!("refused for another reason: {other:?}"),
        }
    }
}

/// The first cluster has all slots, the second one has none.
pub fn fleet_of_two() -> [TestTable; 2] {
    let mut clusters = [TestTable::new_version(), TestTable::new_version()];
    let [one, two] = &mut clusters;
    two.fleet(update("two", true, &[("one", 0)]))
        .expect("joins");
    one.fleet(update("one", false, &[])).expect("is the first");
    clusters
}

#[test]
fn only_the_cluster_with_the_open_slot_grants() {
    let [mut one, mut two] = fleet_of_two();
    let (here, there) = (one.open(1), two.open(1));
    let moved = |epoch, to: Option<&str>| MovedSlot {
        slot: slot(),
        epoch,
        to: to.map(Into::into),
    };
    let (holder, _) = one.granted(here, &[(LOCK, X)], TRY);
    assert_eq!(two.place(there), moved(0, Some("one")));
    one.fleet(close(2_000)).expect("closed");
    assert_eq!(one.place(here), moved(0, None), "it may also stay");
    one.release(holder, EndCause::Released);
    let handover = one.give_away().expect("it is not in use");
    assert_eq!((handover.owner.epoch, handover.refused_claims), (1, 1));
    assert_eq!(one.place(here), moved(1, Some("two")));
    two.fleet(open_command(handover)).expect("opened");
    two.granted(there, &[(LOCK, X)], TRY);
    one.granted(here, &[("other", X)], TRY);
}

#[test]
fn a_slot_in_use_is_not_given_away() {
    let [mut one, _] = fleet_of_two();
    let session = one.open(1);
    let (holder, _) = one.granted(session, &[(LOCK, X)], TRY);
    assert_eq!(one.give_away(), Err(FleetError::NotClosed(slot())));
    let (_, effects) = one.apply(Command::Fleet(Box::new(close(500))));
    let is_asked = |effect: &Effect| matches!(effect, Effect::LeaveRequested { claim, grace_ms: 500, .. } if *claim == holder);
    assert!(effects.iter().any(is_asked), "{effects:?}");
    assert_eq!(one.give_away(), Err(FleetError::InUse(slot())));
    one.policy(
        "{a}",
        Policy {
            lock_delay_ms: 1_000,
            ..Policy::default()
        },
    );
    one.expire(session, 0);
    assert_eq!(
        one.give_away(),
        Err(FleetError::InUse(slot())),
        "a lock-delay is in force"
    );
    let delay = one.table.lock(&name(LOCK)).and_then(|lock| *lock.delay);
    let number = delay.expect("the holder has died").number;
    let lock = name(LOCK);
    let (_, effects) = one.apply(Command::EndLockDelay { lock, number });
    assert!(effects.contains(&Effect::ClosingSlotChanged(slot())));
    one.give_away().expect("nobody uses it any more");
}

#[test]
fn table_version_1_refuses_the_waiting_claims_of_a_closing_slot() {
    let mut one = TestTable::default();
    one.apply(Command::SetTableVersion(1));
    one.fleet(update("one", false, &[])).expect("is the first");
    let session = one.open(1);
    let (holder, _) = one.granted(session, &[("other", X)], TRY);
    let waiter = one.queued(session, &[("other", X), (LOCK, X)], WAIT);
    let (_, effects) = one.apply(Command::Fleet(Box::new(close(500))));
    let is_refused = |effect: &Effect| matches!(effect, Effect::Refused { claim, refusal: Refusal::Moved { .. }, .. } if *claim == waiter);
    assert!(effects.iter().any(is_refused), "{effects:?}");
    one.give_away().expect("only a waiting claim has used it");
    one.release(holder, EndCause::Released);
}

#[test]
fn a_closing_slot_serves_its_queue_in_order() {
    let [mut one, _] = fleet_of_two();
    let (here, there) = (one.open(1), one.open(2));
    let (mut holder, _) = delegate(&mut one, here, LOCK, X);
    let last = one.queued(there, &[(LOCK, X)], WAIT);
    one.fleet(close(500)).expect("closed");
    // This claim has waited at its sidecar, ahead of the other one.
    let Operation::Acquire(acquire) = acquire(99, &[(LOCK, X)], WAIT) else {
        panic!("another operation");
    };
    one.operate(
        here,
        Operation::AcquireReserved {
            acquire,
            request: holder.seq,
            waited_ms: 0,
        },
    );
    let reserved = ClaimRef {
        seq: Seq(holder.seq.0 + 1),
        ..holder
    };
    assert_eq!(one.place(there).to, None, "new claims are turned away");
    for next in [reserved, last] {
        assert_eq!(one.release(holder, EndCause::Released), [next]);
        let (_, newest) = one.table.history().next().expect("a record");
        assert!(
            newest.claim == next && matches!(newest.event, HistoryEvent::BreakRequested { .. })
        );
        assert_eq!(one.give_away(), Err(FleetError::InUse(slot())));
        holder = next;
    }
    one.release(holder, EndCause::Released);
    one.give_away().expect("the queue is empty");
}

#[test]
fn a_claim_that_awaits_consent_keeps_its_slot() {
    let [mut one, _] = fleet_of_two();
    let session = one.open(1);
    one.require_consent("{a}");
    one.take_durable(durable_claims::request(session, ID, LOCK, 1));
    one.fleet(close(500)).expect("closed");
    assert_eq!(one.give_away(), Err(FleetError::InUse(slot())));
    let (_, user) = one.table.slot_users(slot()).next().expect("it is named");
    one.apply(Command::Vote(ConsentVote {
        claim_id: user.info.claim_id,
        identity: "ops/1".into(),
        approves: true,
        reason: "".into(),
    }));
    assert!(one.is_held(LOCK));
}

#[test]
fn free_locks_keep_their_tokens_until_the_slot_leaves() {
    let [mut one, _] = fleet_of_two();
    let session = one.open(1);
    let (holder, _) = one.granted(session, &[("{a}/2", X)], TRY);
    let (claim, tokens) = one.granted(session, &[(LOCK, X)], TRY);
    one.release(claim, EndCause::Released);
    one.fleet(close(500)).expect("closed");
    assert_eq!(one.give_away(), Err(FleetError::InUse(slot())));
    assert_eq!(one.verify(LOCK, tokens[0]), (true, false));
    one.release(holder, EndCause::Released);
    one.give_away().expect("not in use");
    assert_eq!(one.table.sizes().locks, 0);
}

#[test]
fn a_delegation_is_recalled_before_its_slot_moves() {
    let [mut one, _] = fleet_of_two();
    let session = one.open(1);
    let (delegation, _) = delegate(&mut one, session, LOCK, X);
    let (_, effects) = one.apply(Command::Fleet(Box::new(close(500))));
    let is_recalled =
        |effect: &Effect| matches!(effect, Effect::Recalled { claim, .. } if *claim == delegation);
    assert!(effects.iter().any(is_recalled), "{effects:?}");
    assert_eq!(one.give_away(), Err(FleetError::InUse(slot())));
    one.operate(
        session,
        Operation::ReturnDelegation(DelegationReturn {
            delegation: delegation.seq,
            newest_token: None,
            newest_exclusive_token: None,
            grant_count: 0,
            retained: Vec::new(),
            ended: Vec::new(),
            has_more: false,
            sent_at_ms: 0,
        }),
    );
    one.give_away().expect("the delegation is back");
}

#[test]
fn a_slot_that_is_closed_for_too_long_opens_again() {
    let [mut one, _] = fleet_of_two();
    let session = one.open(1);
    one.granted(session, &[(LOCK, S)], TRY);
    one.fleet(close(500)).expect("closed");
    let closing = one.table.placement().closing_slots().next();
    let closing = closing.map(|(_, slot)| slot.state.clone());
    let Some(sidelock_table::fleet::placement::SlotState::Closing { since, .. }) = closing else {
        panic!("the slot is closing");
    };
    let reopen = |since| FleetCommand::Reopen {
        slot: slot(),
        since,
    };
    one.fleet(reopen(Revision(since.0 - 1))).expect("no effect");
    one.place(session);
    one.fleet(reopen(since)).expect("opened");
    one.granted(session, &[(LOCK, S)], TRY);
    assert_eq!(one.give_away(), Err(FleetError::NotClosed(slot())));
}

#[test]
fn a_move_gets_no_handover_for_another_destination() {
    let [mut one, _] = fleet_of_two();
    one.fleet(close(500)).expect("closed");
    let handover = one.give_away().expect("not in use");
    assert_eq!(handover.check_destination("two"), Ok(()));
    let (slot, to) = (slot(), "two".into());
    assert_eq!(
        handover.check_destination("three"),
        Err(FleetError::Moving { slot, to })
    );
}

#[test]
fn a_slot_opens_only_at_a_greater_epoch() {
    let [mut one, mut two] = fleet_of_two();
    one.fleet(close(500)).expect("closed");
    let first = one.give_away().expect("not in use");
    assert_eq!(
        one.give_away(),
        Ok(first.clone()),
        "a repeated command returns the first answer"
    );
    two.fleet(open_command(first.clone())).expect("opened");
    let FleetCommand::Open(again) = open_command(first.clone()) else {
        panic!("another command");
    };
    let is_pinned = true;
    let pin = FleetCommand::Open(OpenSlot { is_pinned, ..again });
    two.fleet(pin).expect("repeated");
    assert!(two.table.placement().slot(slot()).is_pinned);
    let back = FleetCommand::Close {
        slot: slot(),
        to: "one".into(),
        max_closed_ms: 500,
    };
    two.fleet(back).expect("closed");
    let second = two.give_away().expect("not in use");
    let old_epoch = |epoch| {
        Err(FleetError::OldEpoch {
            slot: slot(),
            epoch,
        })
    };
    assert_eq!(two.fleet(open_command(first.clone())), old_epoch(2));
    one.fleet(open_command(second)).expect("opened");
    let elsewhere = open_command(first);
    assert_eq!(
        one.fleet(elsewhere),
        Err(FleetError::OtherName("one".into()))
    );
}

#[test]
fn tokens_increase_across_moves() {
    let [mut one, mut two] = fleet_of_two();
    let (here, there) = (one.open(1), two.open(1));
    let mut newest = 0;
    for _ in 0..10 {
        let (claim, tokens) = one.granted(here, &[(LOCK, X)], TRY);
        newest = tokens[0];
        one.release(claim, EndCause::Released);
    }
    let revision = one.table.counters().revision;
    one.fleet(close(500)).expect("closed");
    let handover = one.give_away().expect("not in use");
    two.fleet(open_command(handover)).expect("opened");
    let (_, tokens) = two.granted(there, &[(LOCK, X)], TRY);
    assert!(tokens[0] > newest, "{tokens:?} after {newest}");
    assert!(two.table.counters().revision > revision);
    assert_eq!(two.verify(LOCK, newest), (false, false));
}

#[test]
fn a_cluster_that_has_granted_cannot_join() {
    let mut used = TestTable::new_version();
    let session = used.open(1);
    let (claim, _) = used.granted(session, &[("a", X)], TRY);
    used.release(claim, EndCause::Released);
    let joins = update("two", true, &[("one", 0)]);
    assert_eq!(used.fleet(joins), Err(FleetError::HasGranted));
    let mut old = TestTable::default();
    let joins = update("two", true, &[("one", 0)]);
    assert_eq!(old.fleet(joins), Err(FleetError::NotFinalized));
}

#[test]
fn a_cluster_belongs_to_one_fleet() {
    let [_, mut two] = fleet_of_two();
    let FleetCommand::Update(known) = update("two", true, &[]) else {
        panic!("another command");
    };
    let with_ids = |version: u64, ids: [&str; 2]| {
        let mut changed = known.clone();
        changed.version = version;
        for (cluster, id) in changed.clusters.values_mut().zip(ids) {
            cluster.id = id.into();
        }
        FleetCommand::Update(changed)
    };
    two.fleet(FleetCommand::Update(known.clone()))
        .expect("repeated");
    assert_eq!(
        two.fleet(with_ids(2, ["other", "own"])),
        Err(FleetError::OtherFleet)
    );
    assert_eq!(
        two.fleet(with_ids(1, ["", "own"])),
        Err(FleetError::Outdated)
    );
    two.fleet(with_ids(2, ["", "own"])).expect("newer");
}

#[test]
fn closed_locks_do_not_move() {
    let [mut one, _] = fleet_of_two();
    let set = |closure| Command::SetClosure {
        prefix: "other/".into(),
        closure,
    };
    let closure = Closure {
        reason: "maintenance".into(),
        operator: "ops".into(),
        ..Closure::default()
    };
    one.apply(set(Some(closure.clone())));
    let closed = Err(FleetError::LocksClosed("other/".into()));
    assert_eq!(one.fleet(close(500)), closed);
    one.apply(set(None));
    one.fleet(close(500)).expect("nothing is closed");
    one.apply(set(Some(closure)));
    assert_eq!(one.give_away(), Err(FleetError::InUse(slot())));
}

#[test]
fn a_removed_cluster_never_serves_again() {
    let [mut one, mut two] = fleet_of_two();
    assert!(matches!(
        one.fleet(FleetCommand::Retire),
        Err(FleetError::HasSlots(_))
    ));
    two.fleet(FleetCommand::Retire).expect("it has no slots");
    one.fleet(close(500)).expect("closed");
    let handover = one.give_away().expect("not in use");
    assert_eq!(two.fleet(open_command(handover)), Err(FleetError::Retired));
    let joins = update("two", true, &[("one", 5)]);
    assert_eq!(two.fleet(joins), Err(FleetError::Retired));
}

#[test]
fn a_restored_cluster_serves_no_slot_at_first() {
    let [mut one, _] = fleet_of_two();
    let session = one.open(1);
    one.granted(session, &[(LOCK, X)], TRY);
    one.table.restore(&RestorePoint {
        predecessor: "old".into(),
        floor: 1 << 41,
        clock_lead: 0,
        quarantine_ms: 0,
    });
    one.seqs.clear();
    let session = one.open(2);
    assert_eq!(one.place(session).to.as_deref(), Some("one"));
    // Another cluster got the slot after the backup.
    one.fleet(update("one", false, &[("two", 3)]))
        .expect("learns");
    assert_eq!(one.place(session).to.as_deref(), Some("two"));
}

#[test]
fn a_restored_cluster_opens_no_slot_that_was_meant_for_the_lost_one() {
    let [mut one, mut two] = fleet_of_two();
    one.fleet(close(500)).expect("closed");
    let handover = one.give_away().expect("not in use");
    two.table.restore(&RestorePoint {
        predecessor: "lost".into(),
        floor: 1 << 41,
        clock_lead: 0,
        quarantine_ms: 0,
    });
    let open = |id: &str| {
        let FleetCommand::Open(open) = open_command(handover.clone()) else {
            panic!("another command");
        };
        let cluster_id = id.into();
        FleetCommand::Open(OpenSlot { cluster_id, ..open })
    };
    assert_eq!(two.fleet(open("lost")), Err(FleetError::Restored));
    two.fleet(open("present")).expect("opened");
}

#[test]
fn a_cluster_can_still_open_a_slot_that_others_know_to_be_its_own() {
    let [mut one, mut two] = fleet_of_two();
    one.fleet(close(500)).expect("closed");
    let handover = one.give_away().expect("not in use");
    let published = update("two", false, &[("two", 1)]);
    two.fleet(published).expect("learns");
    two.fleet(open_command(handover)).expect("opened");
}

#[test]
fn durable_claims_of_a_backup_end_when_their_slot_comes_back_from_another_cluster() {
    let restored = || {
        let [mut one, _] = fleet_of_two();
        let session = one.open(1);
        one.take_durable(durable_claims::request(session, ID, LOCK, 1));
        one.renew_durable(ID, 60_000).expect("the claim holds");
        one.table.restore(&RestorePoint {
            predecessor: "lost".into(),
            floor: 1 << 41,
            clock_lead: 0,
            quarantine_ms: 0,
        });
        one
    };
    let open = |epoch| {
        FleetCommand::Open(OpenSlot {
            owner: SlotOwner {
                slot: slot(),
                cluster: "one".into(),
                epoch,
            },
            cluster_id: "present".into(),
            last_token: 1 << 42,
            revision: Revision(0),
            is_pinned: false,
            last_values: Vec::new(),
        })
    };
    let (mut kept, mut one, mut released) = (restored(), restored(), restored());
    kept.fleet(open(1)).expect("nobody else has had the slot");
    assert_eq!(kept.table.sizes().claims, 1);
    one.fleet(update("one", false, &[("two", 1)]))
        .expect("learns");
    one.fleet(open(2)).expect("the slot comes back");
    assert_eq!(one.table.sizes().claims, 0);
    assert_eq!(one.table.sizes().locks, 0, "its tokens are outdated");

    released.release_durable(ID, None);
    assert_eq!(released.table.sizes().locks, 1);
    let learn = update("one", false, &[("two", 1)]);
    released.fleet(learn).expect("learns");
    released.fleet(open(2)).expect("the slot comes back");
    assert_eq!(released.table.sizes().locks, 0, "its tokens are outdated");
}

#[test]
fn only_the_cluster_that_had_a_slot_hands_it_over() {
    let [mut one, mut two] = fleet_of_two();
    one.fleet(close(500)).expect("closed");
    one.give_away().expect("not in use");
    two.fleet(update("two", false, &[("one", 1)]))
        .expect("learns");
    assert_eq!(two.give_away(), Err(FleetError::NotClosed(slot())));
    assert!(one.give_away().is_ok(), "the first answer again");
}

#[test]
fn claims_over_two_slots_are_remembered() {
    let [mut one, _] = fleet_of_two();
    let session = one.open(1);
    one.granted(session, &[("{a}/1", X), ("{a}/2", X)], TRY);
    assert_eq!(one.table.placement().joint_claims().count(), 0);
    one.granted(session, &[("{a}/3", X), ("b", X)], TRY);
    let joint = one.table.placement().joint_claims().next();
    let locks = joint.map(|(_, joint)| joint.locks.clone());
    assert_eq!(locks, Some([name("{a}/3"), name("b")]));
}

#[test]
fn a_new_pair_of_slots_replaces_the_oldest_after_the_upgrade() {
    for (version, expected) in [(4, [true, false]), (version::NEWEST, [false, true])] {
        let mut test = LargeTable::default();
        test.apply(&Command::SetTableVersion(version));
        let session = test.open(1);
        let mut grant = |class: &str, count| {
            test.granted(
                session,
                large_table::waits(&large_table::locks(class, count, X)),
            );
        };
        grant("first", 2);
        (0..100).for_each(|at| grant(&format!("many-{at}"), 64));
        grant("last", 64);
        let joint = Vec::from_iter(test.table.placement().joint_claims());
        let has = |class| {
            joint
                .iter()
                .any(|(_, it)| it.locks[0].as_str().starts_with(class))
        };
        assert_eq!(joint.len(), JOINT_CLAIMS_MAX);
        assert_eq!(["first", "last"].map(has), expected);
    }
}

#[test]
fn a_fleet_survives_a_restart() {
    let [mut one, mut two] = fleet_of_two();
    let session = one.open(1);
    one.granted(session, &[("{a}/3", X), ("b", X)], TRY);
    one.fleet(close(500)).expect("closed");
    for test in [&mut one, &mut two] {
        let loaded = sidelock_table::Table::load(test.table.objects()).expect("valid objects");
        assert_eq!(loaded, test.table);
    }
}

#[test]
fn a_vote_id_refers_to_one_claim_in_the_whole_fleet() {
    // Both claims have the same id and revision, so their shown ids are equal.
    let [(one, first), (two, second)] = [("one", "{a}/1"), ("two", "{b}/1")].map(|(own, lock)| {
        let mut test = TestTable::new_version();
        test.fleet(update(own, false, &[])).expect("has all slots");
        let consent = Some(ConsentRule {
            validators: vec!["ops".into()],
            needed: 1,
            within_ms: 60_000,
        });
        test.policy(
            "",
            Policy {
                consent,
                ..Policy::default()
            },
        );
        let session = test.open(1);
        test.take_durable(durable_claims::request(session, ID, lock, 1));
        let pending = test.table.pending_consents().next().expect("it waits");
        let id = test.table.consent_for_validators(pending).take.id().clone();
        (test.table, id)
    });
    let shown = one.resolve_vote_id(&first).expect("its own claim");
    assert_eq!(two.resolve_vote_id(&second), Some(shown.clone()));
    assert_eq!(two.resolve_vote_id(&first), None);
    let mistyped = durable_claims::id(&format!("x{first}"));
    for other in [second, shown, mistyped] {
        assert_eq!(one.resolve_vote_id(&other), None, "{other}");
    }
}

//! The commands of a fleet at their largest size, for [`super::largest_commands`].

use std::sync::Arc;

use sidelock_table::claim::Mode;
use sidelock_table::command::Command;
use sidelock_table::fleet::command::*;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::last_values::{LastValue, SLOT_VALUES_MAX};
use sidelock_table::fleet::placement::CLUSTERS_MAX;
use sidelock_table::id::{Revision, SessionId};
use sidelock_table::reply::Reply;
use sidelock_table::views::verify_token::FREE_LOCKS_MAX;

use super::large_table::*;
use super::largest_setup::{LargestCommand, crowded_table, read_by_many};

/// All locks with this prefix are in one slot.
const TAG: &str = "{busy}";
const OWN_NAME: &str = "cluster-0";

/// A crowded cluster learns of the largest fleet.
pub(super) fn update() -> LargestCommand {
    let (mut test, [session, _]) = crowded_table();
    contend(&mut test, session);
    LargestCommand::new(test, largest_update())
}

/// A slot closes while each of its locks has a hundred readers.
pub(super) fn close() -> LargestCommand {
    let (mut test, session) = fleet_table();
    read_by_many(&mut test, session, TAG);
    LargestCommand::new(test, close_command())
}

/// A closed slot has as many free locks as a table keeps.
pub(super) fn give_away() -> LargestCommand {
    let (mut test, session) = fleet_table();
    for lock in locks(TAG, FREE_LOCKS_MAX, Mode::Exclusive) {
        let claim = test.granted(session, waits(&[lock]));
        test.release(claim);
    }
    apply_completely(&mut test, &close_command());
    let slot = HashSlot::of(TAG);
    LargestCommand::new(test, fleet(FleetCommand::GiveAway { slot }))
}

/// A slot arrives at a cluster that still has claims in it, as after a restore.
pub(super) fn open() -> LargestCommand {
    let (mut test, session) = fleet_table();
    contend(&mut test, session);
    apply_completely(&mut test, &close_command());
    let open = OpenSlot {
        owner: SlotOwner {
            slot: HashSlot::of(TAG),
            cluster: OWN_NAME.into(),
            epoch: 2,
        },
        cluster_id: "present".into(),
        last_token: 0,
        revision: Revision(0),
        is_pinned: false,
        last_values: (0..SLOT_VALUES_MAX as u64).map(LastValue).collect(),
    };
    LargestCommand::new(test, fleet(FleetCommand::Open(open)))
}

fn fleet_table() -> (LargeTable, SessionId) {
    let (mut test, [session, _]) = crowded_table();
    apply_completely(&mut test, &largest_update());
    (test, session)
}

/// Each group of 64 locks in the slot gets a holder and a waiter.
fn contend(test: &mut LargeTable, session: SessionId) {
    for group in locks(TAG, 256 * LOCKS, Mode::Exclusive).chunks(LOCKS) {
        test.granted(session, waits(group));
        test.queued(session, waits(group));
    }
}

fn apply_completely(test: &mut LargeTable, command: &Command) {
    assert_eq!(test.apply(command).0, Reply::Fleet(Ok(FleetReply::Done)));
    test.serve_deferred_queues();
}

fn largest_update() -> Command {
    let names = (0..CLUSTERS_MAX).map(|number| Arc::from(format!("cluster-{number}")));
    let owners = HashSlot::all().map(|slot| SlotOwner {
        slot,
        cluster: OWN_NAME.into(),
        epoch: 0,
    });
    fleet(FleetCommand::Update(FleetUpdate {
        name: OWN_NAME.into(),
        joins: false,
        version: 1,
        clusters: names.map(|name| (name, FleetCluster::default())).collect(),
        slots: owners.collect(),
    }))
}

fn close_command() -> Command {
    fleet(FleetCommand::Close {
        slot: HashSlot::of(TAG),
        to: "cluster-1".into(),
        max_closed_ms: 1_000,
    })
}

fn fleet(command: FleetCommand) -> Command {
    Command::Fleet(Box::new(command))
}

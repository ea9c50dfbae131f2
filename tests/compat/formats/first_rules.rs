//! Migrated commands that are too large for a fixture. The first release did all of their work at once.

use sidelock::table::claim::{ClaimInfo, LockRequest, Mode};
use sidelock::table::command::{Acquire, BreakLock, OpenSession, Operation, SequencedOperation};
use sidelock::table::id::{ClaimId, Generation, LockName, Revision, Seq, SessionId, SessionKey};
use sidelock::table::{Command, Table};

const READERS: usize = 5_000;

fn lock() -> LockName {
    LockName::parse("popular").expect("is valid")
}

fn operate(seq: usize, operation: Operation) -> Command {
    let (seq, acked) = (Seq(seq as u64), Seq(0));
    Command::Operate(SequencedOperation {
        session: SessionId(1),
        generation: Generation(1),
        seq,
        acked,
        operation,
    })
}

fn readers_behind_a_writer() -> Table {
    let mut table = Table::default();
    let open = OpenSession {
        key: SessionKey(1),
        ttl_ms: 10_000,
        identity: "pod".into(),
        generation: Generation(1),
        principal: None,
        name_prefix: "".into(),
    };
    table.apply(0, &Command::OpenSession(open));
    for seq in 1..=READERS + 1 {
        let mode = if seq == 1 {
            Mode::Exclusive
        } else {
            Mode::Shared
        };
        let acquire = Acquire {
            info: ClaimInfo::new(ClaimId::parse(&format!("claim-{seq}")).expect("is valid")),
            locks: vec![LockRequest { name: lock(), mode }],
            wait: true,
            metadata: Default::default(),
            value: None,
            accepts_turn: false,
        };
        table.apply(1, &operate(seq, Operation::Acquire(acquire)));
    }
    table
}

#[test]
fn only_migrated_commands_have_no_bounds() {
    let free = Command::Break(BreakLock {
        lock: lock(),
        reason: "stuck".into(),
        force: true,
        operator: "operator".into(),
    });
    let finishes = |table: &mut Table, command: &Command, left: fn(&Table) -> usize| {
        let mut bounded = table.clone();
        bounded.apply(2, command);
        table.apply(2, &Command::FirstFormat(Box::new(command.clone())));
        assert!(left(&bounded) > 0 && left(table) == 0, "{command:?}");
    };
    let mut table = readers_behind_a_writer();
    finishes(
        &mut table.clone(),
        &operate(READERS + 2, Operation::CloseSession),
        |it| it.sizes().sessions,
    );
    finishes(&mut table, &free, |it| it.sizes().waiting);
    finishes(&mut table, &free, |it| it.sizes().claims);
    finishes(
        &mut table,
        &Command::TrimHistory {
            up_to: Revision(1 << 20),
        },
        Table::history_len,
    );
}

//! The background search for deadlocks, with real gRPC, Raft and RocksDB.

use prost::Message;
use sidelock::core::raft_types::CommandBatch;
use sidelock::table::command::{Command, CycleEdge, EndDeadlock};
use sidelock::table::id::{ClaimRef, LockName, Seq, SessionId};
use sidelock::wire::convert::disk::encode_batch;
use sidelock::wire::v1;
use sidelock::wire::v1::event::Event;
use sidelock::wire::v1::operation::Operation;

use crate::client::{Client, acquire_operation, cluster, release_operation};

/// Too many for the search within a command.
const OWNERS: u64 = 3_000;

#[tokio::test]
async fn a_long_cycle_ends_while_other_sessions_keep_the_log_busy() {
    let cluster = cluster().await;
    let (mut ring, _) = Client::open(&cluster, 1, 300_000).await;
    let (mut other, _) = Client::open(&cluster, 2, 300_000).await;
    // In the first round each owner takes its lock, and in the second it waits for the next one.
    let operations = (0..2 * OWNERS).map(|at| {
        let lock = format!("ring/{}", (at + at / OWNERS) % OWNERS);
        let mut operation = acquire_operation(at + 1, &lock, true);
        if let Operation::Acquire(acquire) = &mut operation {
            acquire.info.as_mut().unwrap().owner = format!("owner-{}", at % OWNERS);
        }
        ring.operation(at + 1, operation)
    });
    ring.operate(operations.collect()).await;

    let busy = async {
        for seq in (1..).step_by(2) {
            let acquire = other.operation(seq, acquire_operation(seq, "busy", false));
            let release = other.operation(seq + 1, release_operation(seq));
            let mut operations = vec![acquire, release];
            operations.iter_mut().for_each(|it| it.acked = seq - 1);
            other.operate(operations).await;
            other.renew(seq).await;
        }
    };
    let event = tokio::select! {
        event = ring.event() => event,
        () = busy => unreachable!("it has no end"),
    };
    let Event::ClaimEnded(ended) = event else {
        panic!("no claim has ended: {event:?}");
    };
    assert_eq!(ended.cause(), v1::EndCause::Deadlock);
    assert_eq!((ended.claim, ended.cycle.len()), (2 * OWNERS, 32));
}

#[test]
fn followers_read_the_end_of_a_deadlock_as_the_leader_has_written_it() {
    let claim = |number| ClaimRef {
        session: SessionId(number),
        seq: Seq(number + 1),
    };
    let edge = CycleEdge {
        lock: LockName::parse("a").unwrap(),
        waiter: claim(10),
        blocker: claim(20),
    };
    for (edges, is_valid) in [(0, false), (1, true), (32, true), (33, false)] {
        let commands = vec![Command::EndDeadlock(EndDeadlock {
            log_index: 7,
            victim: claim(30),
            cycle: vec![edge.clone(); edges],
        })];
        let read = CommandBatch::decode(encode_batch(&commands).encode_to_vec().into());
        let read = read.ok().map(|batch| batch.commands().to_vec());
        assert_eq!(read, is_valid.then_some(commands), "{edges} edges");
    }
}

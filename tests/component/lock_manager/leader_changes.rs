//! Another node leads, while the stream to the old leader stays open and silent.

use sidelock_queries::ListedQuery;
use sidelock_queries::locks::GetLock;
use sidelock_sidecar::cluster_client::frame::{CallRequest, IncomingFrame, LeaderStatus, Slowness};
use sidelock_sidecar::ids::StreamRef;
use sidelock_sidecar::service::{Consistency, SidecarMode};
use sidelock_table::id::{LockName, Revision};
use sidelock_table::reply::DurableReply;
use sidelock_wire::convert::durable::DurableRequest;

use crate::durable::{respond, sent};
use crate::durable_waiters::enqueue;
use crate::test_bench::{Bench, NO_QUORUM_AFTER, ms, waiting};

fn elect_other_node(bench: &mut Bench) {
    let stream = StreamRef { node: 1, number: 2 };
    bench.stream = stream;
    bench.step(|manager, now| manager.add_stream(now, stream));
    bench.receive(IncomingFrame {
        leader_status: Some(LeaderStatus {
            slowness: None,
            term: 2,
            is_leader: true,
            no_quorum_for: ms(0),
            has_open_failed: false,
        }),
        ..IncomingFrame::default()
    });
}

fn lock() -> LockName {
    LockName::parse("a").expect("valid")
}

#[test]
fn a_durable_waiter_learns_of_its_grant_from_the_new_leader() {
    let mut bench = Bench::open();
    let waiter = enqueue(&mut bench, waiting("a", 60_000));
    elect_other_node(&mut bench);
    let (poll, request) = sent(&mut bench);
    assert!(
        matches!(request, DurableRequest::Get { wait_ms: 0, .. }),
        "a second full wait would outlast the call's deadline: {request:?}"
    );
    respond(&mut bench, poll, Ok(DurableReply::Found(waiter.queued)));
    let (poll, request) = sent(&mut bench);
    assert!(matches!(request, DurableRequest::Get { wait_ms: 1.., .. }));
    respond(
        &mut bench,
        poll,
        Ok(DurableReply::Found(waiter.unconfirmed)),
    );
    assert!(matches!(sent(&mut bench).1, DurableRequest::Renew { .. }));
}

#[test]
fn long_polls_of_locks_follow_the_leader_unless_they_are_cached() {
    for (consistency, expected) in [
        (Consistency::Linearizable, vec![ms(0)]),
        (Consistency::Available, vec![ms(0)]),
        (Consistency::Cached, vec![]),
    ] {
        let mut bench = Bench::open();
        let poll = GetLock {
            name: lock(),
            after: Some(Revision(1)),
            wait: ms(30_000),
        };
        bench.step(|manager, now| manager.read(now, poll.erase(), consistency));
        let waits = |bench: &mut Bench| {
            let queries = bench.send().into_iter().flat_map(|it| it.queries);
            queries.map(|it| it.query.wait()).collect::<Vec<_>>()
        };
        assert_eq!(waits(&mut bench), [ms(30_000)]);
        elect_other_node(&mut bench);
        assert_eq!(waits(&mut bench), expected, "{consistency:?}");
    }
}

#[test]
fn a_break_is_not_sent_again_because_it_could_hit_the_next_holder() {
    let mut bench = Bench::open();
    let request = CallRequest::Break {
        name: lock(),
        reason: "stuck".into(),
        force: true,
    };
    bench.step(|manager, now| manager.call(now, request));
    let calls = |bench: &mut Bench| bench.send().iter().map(|it| it.calls.len()).sum::<usize>();
    assert_eq!(calls(&mut bench), 1);
    elect_other_node(&mut bench);
    assert_eq!(calls(&mut bench), 0);
}

#[test]
fn the_end_of_a_long_poll_at_a_deposed_leader_does_not_count_as_a_quorum() {
    let mut bench = Bench::open();
    let waiter = enqueue(&mut bench, waiting("a", 60_000));
    bench.leader(false);
    bench.pass(NO_QUORUM_AFTER - 500);
    respond(
        &mut bench,
        waiter.poll,
        Ok(DurableReply::Found(waiter.queued)),
    );
    bench.pass(600);
    let mode = bench.step(|manager, now| manager.mode_view(now).status.mode);
    assert_eq!(mode, SidecarMode::ReadOnly);
}

#[test]
fn only_a_reported_failure_repeats_the_request_for_a_session() {
    for has_open_failed in [false, true] {
        let mut bench = Bench::disconnected();
        let opens = |bench: &mut Bench| bench.send().iter().any(|it| it.open_session.is_some());
        bench.connect();
        assert!(opens(&mut bench));
        bench.receive(IncomingFrame {
            leader_status: Some(LeaderStatus {
                slowness: Some(Slowness::Commits),
                term: 1,
                is_leader: true,
                no_quorum_for: ms(0),
                has_open_failed,
            }),
            ..IncomingFrame::default()
        });
        bench.now_ms += 200;
        assert_eq!(opens(&mut bench), has_open_failed);
    }
}

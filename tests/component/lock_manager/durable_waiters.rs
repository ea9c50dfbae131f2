//! Durable claims between their place in the queue and their confirmed grant.

use sidelock_sidecar::cluster_client::frame::NodeRefusal;
use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{ClaimError, ClaimReason, ClaimRequest, ClaimState, Unavailable};
use sidelock_table::claim::EndCause;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::{RenewalNumber, Revision};
use sidelock_table::reply::{DurableReply, Refusal};
use sidelock_wire::convert::durable::DurableRequest;

use crate::durable::{durable, granted, respond, sent};
use crate::test_bench::{Bench, NO_QUORUM_AFTER, id, ms, queueing, waiting};

const ID: &str = "the-secret-id";

/// A durable claim that the cluster has queued.
pub struct Waiter {
    pub caller: CallerId,
    /// The id of its long poll.
    pub poll: u64,
    pub queued: DurableView,
    /// As the cluster shows the claim between its grant and the confirmation.
    pub unconfirmed: DurableView,
}

pub fn enqueue(bench: &mut Bench, request: ClaimRequest) -> Waiter {
    let caller = bench.claim_later(ID, durable(request));
    let (call, DurableRequest::Take(take)) = sent(bench) else {
        panic!("expected the request for a claim");
    };
    let DurableReply::Found(holding) = granted(*take, 0) else {
        panic!("expected a claim");
    };
    let unconfirmed = DurableView {
        number: RenewalNumber(0),
        revision: Revision(5),
        ..holding
    };
    let queued = DurableView {
        revision: Revision(1),
        stage: DurableStage::Waiting {
            ahead: 0,
            blocked_by: None,
        },
        ..unconfirmed.clone()
    };
    respond(bench, call, Ok(DurableReply::Found(queued.clone())));
    Waiter {
        caller,
        poll: sent(bench).0,
        queued,
        unconfirmed,
    }
}

fn confirmation(ttl_ms: u32, value: Option<&str>) -> DurableRequest {
    DurableRequest::Renew {
        id: id(ID),
        ttl_ms,
        value: value.map(Into::into),
        is_confirmation: true,
    }
}

#[test]
fn a_waiter_that_times_out_during_its_second_confirmation_is_given_back() {
    let mut bench = Bench::open();
    let waiter = enqueue(&mut bench, waiting("a", 2_000));
    let confirmed = DurableView {
        number: RenewalNumber(1),
        ..waiter.unconfirmed
    };
    respond(&mut bench, waiter.poll, Ok(DurableReply::Found(confirmed)));
    assert_eq!(sent(&mut bench).1, confirmation(0, None));
    bench.pass(2_200);
    let result = bench.claim_result(waiter.caller);
    assert!(
        matches!(result, Err(ClaimError::WaitTimeout { .. })),
        "{result:?}"
    );
    let (_, DurableRequest::Release(release)) = sent(&mut bench) else {
        panic!("expected a give-back");
    };
    assert_eq!(release.attempt, Some(waiter.queued.attempt));
}

#[test]
fn the_confirmation_carries_the_terms_of_a_renewal_that_the_cluster_lacks() {
    type Reply = fn(DurableView) -> Result<DurableReply, NodeRefusal>;
    let recorded: Reply = |queued| {
        Ok(DurableReply::Found(DurableView {
            ttl_ms: 60_000,
            value: Some("new".into()),
            ..queued
        }))
    };
    let cases: [(&str, Reply, _); 3] = [
        ("recorded", recorded, confirmation(0, None)),
        (
            "an upgrade that is not finalized",
            |queued| Ok(DurableReply::Found(queued)),
            confirmation(60_000, Some("new")),
        ),
        (
            "an overloaded leader",
            |_| Err(NodeRefusal::Overloaded),
            confirmation(60_000, Some("new")),
        ),
    ];
    for (case, reply, expected) in cases {
        let mut bench = Bench::open();
        let waiter = enqueue(&mut bench, queueing("a", 60_000));
        let (ttl, value) = (Some(ms(60_000)), Some("new".into()));
        let Completion::Pending(renewer) =
            bench.step(|manager, now| manager.renew_by_id(now, &id(ID), ttl, value))
        else {
            panic!("the cluster renews durable claims");
        };
        let (renewal, _) = sent(&mut bench);
        respond(&mut bench, renewal, reply(waiter.queued));
        let renewed = bench.response_to(renewer);
        assert!(
            matches!(renewed, Some(CallerResponse::Renew(Ok(_)))),
            "{case}: {renewed:?}"
        );
        let grant = DurableReply::Found(waiter.unconfirmed);
        respond(&mut bench, waiter.poll, Ok(grant));
        assert_eq!(sent(&mut bench).1, expected, "{case}");
    }
}

#[test]
fn a_waiter_ends_if_its_id_belongs_to_somebody_else_by_now() {
    let mut bench = Bench::open();
    let waiter = enqueue(&mut bench, waiting("a", 60_000));
    respond(&mut bench, waiter.poll, Err(NodeRefusal::Forbidden));
    let result = bench.claim_result(waiter.caller);
    assert!(
        matches!(result, Err(ClaimError::Unavailable(_))),
        "{result:?}"
    );
}

#[test]
fn a_renewal_that_crosses_the_grant_is_repeated_if_the_cluster_has_dropped_it() {
    // A renewal that shares an entry with the grant reports the holder.
    for shares_entry in [false, true] {
        let mut bench = Bench::open();
        let waiter = enqueue(&mut bench, queueing("a", 60_000));
        let value = Some("new".into());
        let Completion::Pending(renewer) =
            bench.step(|manager, now| manager.renew_by_id(now, &id(ID), None, value))
        else {
            panic!("the cluster renews durable claims");
        };
        let (call, renewal) = sent(&mut bench);
        respond(
            &mut bench,
            waiter.poll,
            Ok(DurableReply::Found(waiter.unconfirmed.clone())),
        );
        assert_eq!(sent(&mut bench).1, confirmation(0, None));
        let report = match shares_entry {
            true => waiter.unconfirmed,
            false => waiter.queued,
        };
        respond(&mut bench, call, Ok(DurableReply::Found(report)));
        assert!(bench.response_to(renewer).is_none());
        assert_eq!(sent(&mut bench).1, renewal);
    }
}

#[test]
fn a_grant_that_is_broken_before_its_confirmation_is_given_back() {
    let mut bench = Bench::open();
    let mut waiter = enqueue(&mut bench, waiting("a", 60_000));
    if let DurableStage::Holding { ending, .. } = &mut waiter.unconfirmed.stage {
        *ending = Some(EndCause::Broken);
    }
    respond(
        &mut bench,
        waiter.poll,
        Ok(DurableReply::Found(waiter.unconfirmed)),
    );
    let result = bench.claim_result(waiter.caller);
    assert!(
        matches!(&result, Err(ClaimError::Ended(it)) if it.reason == Some(ClaimReason::Broken)),
        "{result:?}"
    );
    assert!(matches!(sent(&mut bench).1, DurableRequest::Release(_)));
}

#[test]
fn a_waiter_learns_why_the_cluster_has_ended_it() {
    for cause in [
        None,
        Some(EndCause::ClusterRestored),
        Some(EndCause::Deadlock),
    ] {
        let mut bench = Bench::open();
        let waiter = enqueue(&mut bench, waiting("a", 60_000));
        let reply = cause.map_or(DurableReply::Unknown, |cause| {
            let stage = DurableStage::Ended {
                cause,
                refusal: None,
                is_used_up: false,
            };
            DurableReply::Found(DurableView {
                stage,
                ..waiter.unconfirmed
            })
        });
        respond(&mut bench, waiter.poll, Ok(reply));
        match bench.claim_result(waiter.caller) {
            Err(ClaimError::Deadlock(_)) => assert_eq!(cause, Some(EndCause::Deadlock)),
            Err(ClaimError::Unavailable(Unavailable::SessionLost { .. })) => {
                assert_ne!(cause, Some(EndCause::Deadlock))
            }
            other => panic!("{cause:?}: {other:?}"),
        }
    }
}

fn renew_with_value(bench: &mut Bench) -> CallerId {
    match bench.step(|manager, now| manager.renew_by_id(now, &id(ID), None, Some("new".into()))) {
        Completion::Pending(caller) => caller,
        Completion::Ready(result) => panic!("the cluster renews durable claims: {result:?}"),
    }
}

#[test]
fn a_failed_confirmation_is_repeated_with_its_value_and_a_refused_one_without() {
    let refused = DurableReply::Refused(Refusal::Invalid("no room".into()));
    for (reply, value) in [
        (Err(NodeRefusal::Overloaded), Some("new")),
        (Ok(refused), None),
    ] {
        let mut bench = Bench::open();
        let waiter = enqueue(&mut bench, queueing("a", 60_000));
        renew_with_value(&mut bench);
        let (renewal, _) = sent(&mut bench);
        respond(&mut bench, renewal, Ok(DurableReply::Found(waiter.queued)));
        let grant = DurableReply::Found(waiter.unconfirmed);
        respond(&mut bench, waiter.poll, Ok(grant.clone()));
        let (call, first) = sent(&mut bench);
        assert_eq!(first, confirmation(10_000, Some("new")));
        respond(&mut bench, call, reply);
        if value.is_some() {
            bench.pass(250);
            let (poll, _) = sent(&mut bench);
            respond(&mut bench, poll, Ok(grant));
        }
        assert_eq!(
            sent(&mut bench).1,
            confirmation(value.map_or(0, |_| 10_000), value)
        );
    }
}

#[test]
fn a_refused_renewal_reports_the_refusal_and_keeps_the_claim() {
    let mut bench = Bench::open();
    enqueue(&mut bench, queueing("a", 60_000));
    let renewer = renew_with_value(&mut bench);
    let (call, _) = sent(&mut bench);
    respond(
        &mut bench,
        call,
        Ok(DurableReply::Refused(Refusal::Invalid("no room".into()))),
    );
    assert_eq!(
        bench.response_to(renewer),
        Some(CallerResponse::Renew(Err(ClaimError::Invalid(
            "no room".into()
        ))))
    );
    assert_eq!(bench.state(ID).0, ClaimState::Queued);
}

#[test]
fn a_renewal_at_another_sidecar_puts_the_grant_in_use_and_reserves_its_id() {
    let grant = enqueue(&mut Bench::open(), queueing("a", 60_000)).unconfirmed;
    let mut other = Bench::open();
    let renewer = renew_with_value(&mut other);
    // After the first renewal, the claim's own sidecar could still give it back.
    for number in [1, 2].map(RenewalNumber) {
        assert_eq!(other.response_to(renewer), None);
        let (call, _) = sent(&mut other);
        respond(
            &mut other,
            call,
            Ok(DurableReply::Renewed(DurableView {
                number,
                ..grant.clone()
            })),
        );
    }
    assert!(matches!(
        other.response_to(renewer),
        Some(CallerResponse::Renew(Ok(_)))
    ));
    assert_eq!(
        other.claim_now(ID, waiting("b", 1_000)),
        Err(ClaimError::Conflict(id(ID)))
    );
}

#[test]
fn without_a_quorum_a_failed_attempt_answers_for_its_id_only_if_it_was_queued() {
    for request in [waiting("a", 60_000), queueing("a", 60_000)] {
        let mut bench = Bench::open();
        let waiter = enqueue(&mut bench, request.clone());
        let stage = DurableStage::Ended {
            cause: EndCause::Deadlock,
            refusal: None,
            is_used_up: false,
        };
        respond(
            &mut bench,
            waiter.poll,
            Ok(DurableReply::Found(DurableView {
                stage,
                ..waiter.unconfirmed
            })),
        );
        bench.disconnect();
        let Completion::Pending(reader) =
            bench.step(|manager, now| manager.poll_claim(now, &id(ID), None, ms(0)))
        else {
            panic!("the cluster answers for durable claims");
        };
        bench.pass(NO_QUORUM_AFTER + 1);
        match bench.response_to(reader) {
            Some(CallerResponse::View(Ok(view))) => assert!(request.queue && view.is_id_free),
            Some(CallerResponse::View(Err(ClaimError::Unavailable(_)))) => assert!(!request.queue),
            other => panic!("{other:?}"),
        }
    }
}

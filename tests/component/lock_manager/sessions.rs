//! The session with the cluster: safe deadline, jeopardy, lost sessions, and operations that are sent again.

use sidelock_sidecar::cluster_client::frame::{IncomingFrame, OperationResponse, RenewalOutcome};
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimEventKind, ClaimReason, ClaimState, ReleaseAnswer, Unavailable,
};
use sidelock_table::Effect;
use sidelock_table::claim::EndCause;
use sidelock_table::id::{Revision, Seq, SessionId};
use sidelock_table::reply::{OperationReply, SequencedReply};

use crate::test_bench::{
    Bench, RENEW_EVERY, SESSION_SAFE, SESSION_TTL, claim_ref, id, ms, queueing, request, waiting,
};

#[test]
fn the_deadline_counts_from_when_the_acknowledged_renewal_was_sent() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.renewals.clear();
    bench.pass(RENEW_EVERY);
    bench.send();
    let (number, sent) = bench.renewals[0];
    bench.pass(1_000);
    bench.renewed(number, RenewalOutcome::Renewed(ms(SESSION_TTL)));
    bench.renew("c").expect("it holds");
    let until = bench.view("c").safe_until.expect("granted");
    let lease_end = bench.now() + bench.view("c").expires_in.expect("held");
    let deadline = sidelock_platform::clock::Instant::from_boot(ms(sent + SESSION_SAFE));
    assert_eq!(until, deadline.min(lease_end));
}

#[test]
fn a_later_unacknowledged_renewal_does_not_move_the_deadline() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.renewals.clear();
    for _ in 0..2 {
        bench.pass(RENEW_EVERY);
        bench.send();
        bench.renew("c").expect("it holds");
    }
    let [(first, sent), .., (_, later)] = bench.renewals[..] else {
        panic!("two renewals are open: {:?}", bench.renewals);
    };
    assert!(sent < later, "{sent} and {later}");
    bench.renewed(first, RenewalOutcome::Renewed(ms(SESSION_TTL)));
    let lease_end = bench.now() + bench.view("c").expires_in.expect("held");
    let deadline = sidelock_platform::clock::Instant::from_boot(ms(sent + SESSION_SAFE));
    let until = bench.view("c").safe_until.expect("granted");
    assert_eq!(until, deadline.min(lease_end));
}

#[test]
fn acknowledgements_of_unknown_or_outdated_renewals_are_ignored() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.renew("c").expect("it holds");
    let before = bench.view("c").safe_until;
    bench.pass(RENEW_EVERY);
    bench.send();
    let (number, _) = bench.renewals[0];
    // A number that was never sent, and one of a replaced stream.
    let unsent = sidelock_table::id::RenewalNumber(number.0 + 10);
    bench.renewed(unsent, RenewalOutcome::Renewed(ms(SESSION_TTL)));
    bench.disconnect();
    bench.connect();
    bench.attach(&[(1, &[42])]);
    bench.renewed(number, RenewalOutcome::Renewed(ms(SESSION_TTL)));
    bench.renew("c").expect("it holds");
    assert_eq!(bench.view("c").safe_until, before);
}

#[test]
fn the_deadline_uses_the_ttl_of_the_acknowledgement() {
    let mut bench = Bench::open();
    bench.pass(RENEW_EVERY);
    bench.send();
    bench.pass_renewed(0);
    bench.claim_granted("c", request("a"), 42);
    let before = bench.view("c").safe_until;
    bench.pass(RENEW_EVERY);
    bench.send();
    let (number, _) = *bench.renewals.last().expect("a renewal is due");
    bench.renewed(number, RenewalOutcome::Renewed(ms(1_000)));
    assert_eq!(
        bench.view("c").safe_until,
        before,
        "a shorter TTL must not move the deadline back"
    );
}

#[test]
fn a_new_stream_sends_a_new_renewal_at_once() {
    let mut bench = Bench::open();
    bench.renewals.clear();
    bench.disconnect();
    bench.connect();
    bench.attach(&[]);
    bench.send();
    assert_eq!(bench.renewals.len(), 1);
}

#[test]
fn no_grant_is_reported_before_the_first_acknowledged_renewal() {
    let mut bench = Bench::disconnected();
    let caller = bench.claim_later("c", request("a"));
    bench.connect();
    bench.attach(&[]);
    bench.grant(42);
    assert!(
        bench.response_to(caller).is_none(),
        "the grant is not safe yet"
    );
    bench.acknowledge();
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Granted(_))
    ));
}

#[test]
fn past_the_deadline_all_claims_are_in_jeopardy() {
    let mut bench = Bench::open();
    let mut long = request("a");
    long.ttl = ms(60_000);
    bench.claim_granted("c", long.clone(), 42);
    bench.disconnect();
    bench.pass(SESSION_SAFE + 1);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Jeopardy, Some(ClaimReason::DeadlinePassed))
    );
    assert!(bench.view("c").safe_for.is_none());
    assert!(matches!(bench.renew("c"), Err(ClaimError::Jeopardy(_))));
    assert!(matches!(
        bench.claim_now("c", long),
        Err(ClaimError::Jeopardy(_))
    ));
    let events = bench
        .step(|manager, now| manager.claim_events(now, &id("c"), Some(2)))
        .expect("known");
    let kinds: Vec<_> = events.iter().map(|event| event.kind).collect();
    assert_eq!(kinds, [ClaimEventKind::Jeopardy]);
}

#[test]
fn every_decision_checks_the_deadline_at_that_moment() {
    let mut bench = Bench::open();
    let mut long = request("a");
    long.ttl = ms(60_000);
    bench.claim_granted("c", long, 42);
    bench.now_ms += SESSION_SAFE;
    let now = bench.now();
    // Without `advance`, so no timer has fired.
    let view = bench.manager.read_claim(now, &id("c")).expect("known");
    assert_eq!(view.state, ClaimState::Jeopardy);
    assert_eq!(view.renew_in().map(|it| it.as_millis()), Some(50));
}

fn in_jeopardy() -> Bench {
    let mut bench = Bench::open();
    let mut long = request("a");
    long.ttl = ms(60_000);
    bench.claim_granted("c", long, 42);
    bench.disconnect();
    bench.pass(SESSION_SAFE + 1_000);
    assert_eq!(bench.view("c").state, ClaimState::Jeopardy);
    bench.connect();
    bench
}

#[test]
fn claims_can_leave_jeopardy_with_the_same_token() {
    let mut bench = in_jeopardy();
    bench.attach(&[(1, &[42])]);
    assert_eq!(
        bench.view("c").state,
        ClaimState::Jeopardy,
        "without an acknowledged renewal there is no new deadline"
    );
    bench.acknowledge();
    let view = bench.view("c");
    assert_eq!(view.state, ClaimState::Granted);
    assert_eq!(view.tokens[0].get(), 42);
    let events = bench
        .step(|manager, now| manager.claim_events(now, &id("c"), Some(2)))
        .expect("known");
    let kinds: Vec<_> = events.iter().map(|event| event.kind).collect();
    assert_eq!(kinds, [ClaimEventKind::Jeopardy, ClaimEventKind::Safe]);
}

#[test]
fn an_acknowledgement_with_a_past_deadline_does_not_end_jeopardy() {
    let mut bench = in_jeopardy();
    bench.attach(&[(1, &[42])]);
    bench.renewals.clear();
    bench.send();
    let (number, _) = bench.renewals[0];
    bench.now_ms += SESSION_SAFE + 1;
    bench.renewed(number, RenewalOutcome::Renewed(ms(SESSION_TTL)));
    assert_eq!(bench.view("c").state, ClaimState::Jeopardy);
}

#[test]
fn claims_are_lost_if_the_cluster_opened_a_new_session() {
    let mut bench = in_jeopardy();
    bench.session = SessionId(8);
    bench.operations.clear();
    bench.attach(&[]);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Lost, Some(ClaimReason::SessionLost))
    );
    assert_eq!(bench.view("c").tokens[0].get(), 42);
    bench.acknowledge();
    bench.claim_granted("next", request("a"), 43);
    assert_eq!(bench.operations[0].0, Seq(1), "the numbers start again");
}

#[test]
fn claims_are_lost_if_the_cluster_reports_the_session_ended() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    let session = bench.session;
    bench.event(Effect::SessionEnded {
        session,
        cause: EndCause::SessionExpired,
    });
    assert_eq!(
        bench.state("c"),
        (ClaimState::Lost, Some(ClaimReason::SessionExpired))
    );
    assert!(matches!(
        bench.claim_now("c", request("a")),
        Err(ClaimError::Ended(_))
    ));
    // The next session is opened on the same stream, with another key.
    bench.operations.clear();
    bench.session = SessionId(9);
    bench.attach(&[]);
    bench.acknowledge();
    bench.claim_granted("d", request("a"), 43);
}

#[test]
fn claims_are_lost_if_a_renewal_finds_no_session() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.pass(RENEW_EVERY);
    bench.send();
    let (number, _) = *bench.renewals.last().expect("a renewal is due");
    bench.renewed(number, RenewalOutcome::UnknownSession);
    assert_eq!(bench.view("c").state, ClaimState::Lost);
}

#[test]
fn a_grant_in_jeopardy_is_reported_only_once_it_is_safe() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 60_000));
    bench.enqueue();
    bench.disconnect();
    bench.pass(SESSION_SAFE + 1_000);
    bench.connect();
    bench.attach(&[(1, &[42])]);
    assert!(bench.response_to(caller).is_none());
    assert_eq!(bench.view("c").state, ClaimState::Queued);
    bench.acknowledge();
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Granted(view)) if view.tokens[0].get() == 42
    ));
}

#[test]
fn a_grant_that_stays_in_jeopardy_beyond_the_wait_is_returned() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 12_000));
    let seq = bench.enqueue();
    bench.disconnect();
    bench.pass(SESSION_SAFE + 1_000);
    bench.connect();
    bench.attach(&[(1, &[42])]);
    bench.pass(2_000);
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Unavailable(Unavailable::Jeopardy { .. }))
    ));
    assert_eq!(bench.releases(), [(seq, EndCause::GrantTooLate)]);
}

#[test]
fn delete_in_jeopardy_is_accepted_and_delivered() {
    let mut bench = in_jeopardy();
    assert_eq!(
        bench.release("c"),
        Completion::Ready(Ok(ReleaseAnswer::Accepted))
    );
    bench.attach_after(&[(1, &[42])], Seq(1));
    bench.acknowledge();
    assert_eq!(bench.releases(), [(Seq(1), EndCause::Released)]);
    assert_eq!(bench.view("c").state, ClaimState::Released);
}

#[test]
fn unanswered_operations_are_sent_again_with_the_same_seq_on_the_next_stream() {
    let mut bench = Bench::open();
    let first = bench.claim_later("c", request("a"));
    let second = bench.claim_later("d", request("b"));
    bench.send();
    let before = std::mem::take(&mut bench.operations);
    bench.disconnect();
    bench.connect();
    // The first operation was applied, but its reply was lost.
    bench.attach_after(&[(1, &[42])], Seq(1));
    bench.send();
    assert_eq!(bench.operations, before);
    assert!(
        matches!(bench.claim_result(first), Ok(ClaimAnswer::Granted(view)) if view.tokens[0].get() == 42)
    );
    bench.grant(43);
    assert!(matches!(
        bench.claim_result(second),
        Ok(ClaimAnswer::Granted(_))
    ));
}

#[test]
fn unanswered_operations_are_sent_again_if_the_stream_is_attached_twice() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    bench.send();
    let before = std::mem::take(&mut bench.operations);
    bench.receive_attached(&[], Seq(0));
    bench.send();
    assert_eq!(bench.operations, before);
    bench.grant(42);
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Granted(_))
    ));
}

#[test]
fn an_operation_with_an_unknown_outcome_is_sent_again() {
    let mut bench = Bench::open();
    bench.claim_later("c", request("a"));
    let (seq, _) = bench.last_acquire();
    bench.operations.clear();
    let replies = vec![OperationResponse {
        seq,
        reply: None,
        earns_delegation: false,
    }];
    bench.receive(IncomingFrame {
        operation_responses: replies,
        ..IncomingFrame::default()
    });
    bench.pass(200);
    assert_eq!(bench.last_acquire().0, seq);
}

#[test]
fn messages_of_a_replaced_stream_are_ignored() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    bench.send();
    let old = bench.stream;
    bench.disconnect();
    bench.connect();
    bench.attach_after(&[], Seq(0));
    let current = bench.stream;
    bench.stream = old;
    bench.grant(42);
    bench.stream = current;
    assert!(bench.response_to(caller).is_none());
}

#[test]
fn a_stored_reply_that_is_older_than_the_attach_does_not_grant_an_ended_claim() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    let (seq, _) = bench.last_acquire();
    bench.disconnect();
    bench.connect();
    // The claim was granted and broken by force while the stream was down.
    bench.attach_after(&[], Seq(1));
    let stored = sidelock_table::reply::Grant {
        claim: sidelock_table::id::ClaimRef {
            session: bench.session,
            seq,
        },
        revision: Revision(50),
        tokens: vec![crate::test_bench::token(42)],
    };
    bench.reply(seq, OperationReply::Granted(stored));
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Ended(_))
    ));
}

#[test]
fn a_granted_claim_that_the_cluster_does_not_list_is_revoked() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.disconnect();
    bench.connect();
    bench.attach(&[]);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Revoked, Some(ClaimReason::Broken))
    );
}

#[test]
fn an_unknown_claim_in_the_list_is_released() {
    let mut bench = Bench::open();
    bench.disconnect();
    bench.connect();
    bench.attach(&[(5, &[42])]);
    assert_eq!(bench.releases(), [(Seq(5), EndCause::GrantTooLate)]);
}

#[test]
fn a_grant_while_the_stream_was_down_is_reported_after_the_attach() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 60_000));
    bench.enqueue();
    bench.disconnect();
    bench.connect();
    bench.attach(&[(1, &[42])]);
    bench.acknowledge();
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Granted(_))
    ));
}

#[test]
fn waiting_claims_of_a_lost_session_end_with_an_error() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 60_000));
    bench.enqueue();
    bench.claim_later("q", queueing("a", 0));
    bench.enqueue();
    let session = bench.session;
    bench.event(Effect::SessionEnded {
        session,
        cause: EndCause::SessionExpired,
    });
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Unavailable(Unavailable::SessionLost { .. }))
    ));
    assert_eq!(
        bench.state("q"),
        (ClaimState::Lost, Some(ClaimReason::SessionExpired))
    );
}

#[test]
fn a_release_succeeds_if_the_session_is_lost() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    let Completion::Pending(caller) = bench.release("c") else {
        panic!("the cluster must apply the release first");
    };
    let (seq, _) = {
        bench.send();
        bench.operations[1].clone()
    };
    let reply = Some(SequencedReply::UnknownSession);
    bench.receive(IncomingFrame {
        operation_responses: vec![OperationResponse {
            seq,
            reply,
            earns_delegation: false,
        }],
        ..IncomingFrame::default()
    });
    assert!(matches!(
        bench.response_to(caller),
        Some(CallerResponse::Release(Ok(ReleaseAnswer::Released)))
    ));
}

#[test]
fn a_broken_claim_is_revoked_and_released() {
    let mut bench = Bench::open();
    let (claim, _) = bench.claim_granted("c", request("a"), 42);
    bench.revision += 1;
    let revision = Revision(bench.revision);
    bench.event(Effect::BreakRequested {
        claim: claim_ref(claim),
        revision,
    });
    assert_eq!(
        bench.state("c"),
        (ClaimState::Revoked, Some(ClaimReason::Broken))
    );
    assert_eq!(bench.releases(), [(claim, EndCause::Broken)]);
}

#[test]
fn releases_are_sent_before_earlier_claims() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.operations.clear();
    bench.claim_later("d", request("b"));
    bench.release("c");
    bench.send();
    let kinds: Vec<bool> = bench
        .operations
        .iter()
        .map(|(_, operation)| matches!(operation, sidelock_table::command::Operation::Release(_)))
        .collect();
    assert_eq!(kinds, [true, false]);
    assert_eq!(bench.operations[0].0, Seq(2));
}

#[test]
fn acknowledged_replies_may_be_forgotten() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.claim_later("d", request("b"));
    let frames = bench.send();
    assert_eq!(frames[0].operations[0].acked, Seq(1));
}

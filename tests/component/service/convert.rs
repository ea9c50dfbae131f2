//! Every message is decoded as it was encoded, and an error names the invalid field.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use prost::Message;
use sidelock::queries::deadlocks::ListDeadlocks;
use sidelock::queries::explanation::ExplainLock;
use sidelock::queries::lock_order::GetLockOrder;
use sidelock::queries::sessions::ListSessions;
use sidelock::queries::waits::GetWaits;
use sidelock::queries::{AnyOutput, AnyQuery, ListedQuery, decode_output, decode_query};
use sidelock::table::id::*;
use sidelock::table::lock_class::{LockClass, LockOrderEdge, LockOrderSample};
use sidelock::table::state::lock_table::{HistoryEvent, HistoryRecord};
use sidelock::table::team::Team;
use sidelock::table::views::diagnostics::{
    DeadlockPage, DeadlockView, DeclaredOrder, HolderDetails, LockExplanation, LockOrderView,
    SessionSummary, SessionsView, WaitGraphView, WaiterDetails,
};
use sidelock::table::views::locks::{HistoryView, HolderView, LockView, WaiterView};
use sidelock::table::views::session_snapshot::{ClaimSnapshot, SessionSnapshot};
use sidelock::table::{claim::*, command::*, effect::*, reply::*};
use sidelock::wire::convert::{self, ConvertError, FieldProblem, NodeAnswer};
use sidelock::wire::v1;

/// Encodes a message to bytes and decodes it again.
fn through_bytes<M: Message + Default>(message: M) -> M {
    M::decode(message.encode_to_vec().as_slice()).expect("just encoded")
}

fn lock_name() -> impl Strategy<Value = LockName> {
    "[a-zA-Z0-9/äöü ]{1,20}".prop_map(|text| LockName::parse(&text).expect("valid"))
}

fn claim_id() -> impl Strategy<Value = ClaimId> {
    "[a-z0-9_~-]{1,20}".prop_map(|text| ClaimId::parse(&text).expect("valid"))
}

fn owner_id() -> impl Strategy<Value = OwnerId> {
    "[a-z0-9_~-]{1,20}".prop_map(|text| OwnerId::parse(&text).expect("valid"))
}

fn text() -> impl Strategy<Value = Arc<str>> {
    ".{0,12}".prop_map(Into::into)
}

fn token() -> impl Strategy<Value = Token> {
    (1..=TOKEN_MAX).prop_map(|value| Token::new(value).expect("in range"))
}

fn tokens() -> impl Strategy<Value = Vec<Token>> {
    prop::collection::vec(token(), 0..4)
}

fn mode() -> impl Strategy<Value = Mode> {
    prop_oneof![
        Just(Mode::Exclusive),
        Just(Mode::Shared),
        any::<(u32, u32)>().prop_map(|(permits, limit)| Mode::Semaphore { permits, limit }),
    ]
}

fn lock_request() -> impl Strategy<Value = LockRequest> {
    (lock_name(), mode()).prop_map(|(name, mode)| LockRequest { name, mode })
}

fn metadata() -> impl Strategy<Value = BTreeMap<String, String>> {
    prop::collection::btree_map(".{0,5}", ".{0,5}", 0..3)
}

fn end_cause() -> impl Strategy<Value = EndCause> {
    prop::sample::select(vec![
        EndCause::Released,
        EndCause::Cancelled,
        EndCause::LeaseExpired,
        EndCause::StreamClosed,
        EndCause::GrantTooLate,
        EndCause::SessionExpired,
        EndCause::SessionClosed,
        EndCause::Broken,
        EndCause::Deadlock,
    ])
}

fn acquire() -> impl Strategy<Value = Acquire> {
    (
        claim_info(),
        prop::collection::vec(lock_request(), 0..4),
        any::<bool>(),
        metadata(),
        prop::option::of(text()),
    )
        .prop_map(|(info, locks, wait, metadata, value)| Acquire {
            info,
            locks,
            wait,
            metadata,
            value,
            accepts_turn: wait,
        })
}

fn claim_info() -> impl Strategy<Value = ClaimInfo> {
    let own_owner = claim_id().prop_map(ClaimInfo::new);
    let all = (claim_id(), owner_id(), 0..=PRIORITY_MAX, text());
    let all = all.prop_map(|(claim_id, owner, priority, trace_id)| ClaimInfo {
        owner,
        priority,
        trace_id,
        ..ClaimInfo::new(claim_id)
    });
    prop_oneof![own_owner, all]
}

fn local_mode() -> impl Strategy<Value = Mode> {
    prop_oneof![Just(Mode::Exclusive), Just(Mode::Shared)]
}

fn retained_claim() -> impl Strategy<Value = RetainedClaim> {
    let details = (metadata(), any::<u64>());
    (claim_info(), local_mode(), token(), details).prop_map(
        |(info, mode, token, (metadata, held_ms))| RetainedClaim {
            info,
            mode,
            token,
            metadata,
            held_ms,
            granted_at_ms: 0,
            waited_ms: 0,
        },
    )
}

fn ended_claim() -> impl Strategy<Value = EndedClaim> {
    let times = any::<(u64, u64)>();
    (claim_info(), local_mode(), token(), end_cause(), times).prop_map(
        |(info, mode, token, cause, (waited_ms, held_ms))| EndedClaim {
            info,
            mode,
            token,
            cause,
            waited_ms,
            held_ms,
            granted_at_ms: 0,
        },
    )
}

fn delegation_return() -> impl Strategy<Value = DelegationReturn> {
    let newest = || proptest::option::of(token());
    let retained = proptest::collection::vec(retained_claim(), 0..3);
    let ended = proptest::collection::vec(ended_claim(), 0..3);
    (
        any::<(u64, u64, bool)>(),
        newest(),
        newest(),
        retained,
        ended,
    )
        .prop_map(
            |((delegation, grant_count, has_more), newest, newest_exclusive, retained, ended)| {
                DelegationReturn {
                    delegation: Seq(delegation),
                    newest_token: newest,
                    newest_exclusive_token: newest_exclusive,
                    grant_count,
                    retained,
                    ended,
                    has_more,
                    sent_at_ms: 0,
                }
            },
        )
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        acquire().prop_map(Operation::Acquire),
        (any::<u64>(), end_cause(), any::<u64>(), any::<u64>()).prop_map(
            |(claim, cause, waited_ms, held_ms)| Operation::Release(Release {
                claim: Seq(claim),
                cause,
                waited_ms,
                held_ms,
                keeps_turn: held_ms % 2 == 0
            })
        ),
        (any::<u64>(), text()).prop_map(|(claim, value)| Operation::SetValue {
            claim: Seq(claim),
            value,
        }),
        (1_u64.., any::<u32>(), any::<u64>()).prop_map(|(claim, left_ms, held_ms)| {
            Operation::KeepMinHold(sidelock::table::command::KeepMinHold {
                claim: Seq(claim),
                left_ms,
                held_ms,
            })
        }),
        delegation_return().prop_map(Operation::ReturnDelegation),
        (1_u64.., any::<u64>()).prop_map(|(claim, waited_ms)| Operation::Withdraw {
            claim: Seq(claim),
            waited_ms
        }),
        (
            any::<[u64; 4]>(),
            prop::option::of(ended_claim()),
            prop::option::of(token())
        )
            .prop_map(|([turn, turn_age_ms, claim, waited_ms], ended, token)| {
                use sidelock::table::command::{ServedWaiter, TurnReport};
                let (turn, claim) = (Seq(turn), Seq(claim));
                let next = token.map(|token| ServedWaiter {
                    claim,
                    token,
                    waited_ms,
                });
                Operation::ReportTurn(TurnReport {
                    turn,
                    turn_age_ms,
                    ended,
                    next,
                })
            }),
        Just(Operation::CloseSession),
        lock_name().prop_map(Operation::Denied),
    ]
}

fn sequenced_operation() -> impl Strategy<Value = SequencedOperation> {
    (
        any::<u64>(),
        any::<u32>(),
        any::<u64>(),
        any::<u64>(),
        operation(),
    )
        .prop_map(
            |(session, generation, seq, acked, operation)| SequencedOperation {
                session: SessionId(session),
                generation: Generation(generation),
                seq: Seq(seq),
                acked: Seq(acked),
                operation,
            },
        )
}

fn claim_ref() -> impl Strategy<Value = ClaimRef> {
    any::<(u64, u64)>().prop_map(|(session, seq)| ClaimRef {
        session: SessionId(session),
        seq: Seq(seq),
    })
}

fn claim_summary() -> impl Strategy<Value = ClaimSummary> {
    (claim_ref(), claim_info(), text()).prop_map(|(claim, info, identity)| ClaimSummary {
        claim,
        info,
        identity,
    })
}

fn edge() -> impl Strategy<Value = WaitEdge> {
    (lock_name(), claim_summary(), claim_summary(), any::<bool>()).prop_map(
        |(lock, waiter, blocker, held)| WaitEdge {
            lock,
            waiter,
            blocker,
            blocker_holds: held,
        },
    )
}

fn refusal() -> impl Strategy<Value = Refusal> {
    prop_oneof![
        (lock_name(), claim_summary(), any::<u32>(), any::<u32>()).prop_map(
            |(lock, holder, holders, waiters)| Refusal::Held {
                lock,
                holder: Box::new(holder),
                holder_count: holders,
                waiter_count: waiters,
                lease_left_ms: holders.checked_sub(waiters)
            }
        ),
        (lock_name(), any::<u32>())
            .prop_map(|(lock, delay_ms)| Refusal::LockDelay { lock, delay_ms }),
        prop::collection::vec(edge(), 0..3).prop_map(Refusal::Deadlock),
        (lock_name(), any::<u32>())
            .prop_map(|(lock, limit)| Refusal::SemaphoreLimit { lock, limit }),
        (lock_name(), any::<u32>(), text()).prop_map(|(lock, waiters_max, policy)| {
            Refusal::QueueFull {
                lock,
                waiters_max,
                policy_prefix: policy,
            }
        }),
        (lock_name(), any::<u32>())
            .prop_map(|(lock, consents_max)| Refusal::TooManyConsents { lock, consents_max }),
        any::<(u64, u64, u32)>().prop_map(|(quota_bytes, own_bytes, own_claims)| {
            Refusal::TableFull {
                quota_bytes,
                own_bytes,
                own_claims,
            }
        }),
        text().prop_map(Refusal::Invalid),
        lock_name().prop_map(|lock| Refusal::Denied { lock }),
    ]
}

const SESSION: SessionId = SessionId(42);

fn own_claim() -> impl Strategy<Value = ClaimRef> {
    // No session receives events of durable claims.
    (0..DURABLE_SEQS).prop_map(|seq| ClaimRef {
        session: SESSION,
        seq: Seq(seq),
    })
}

fn grant() -> impl Strategy<Value = Grant> {
    (own_claim(), any::<u64>(), tokens()).prop_map(|(claim, revision, tokens)| Grant {
        claim,
        revision: Revision(revision),
        tokens,
    })
}

fn sequenced_reply() -> impl Strategy<Value = SequencedReply> {
    let previous_state = prop::sample::select(vec![
        PreviousState::Held,
        PreviousState::Waiting,
        PreviousState::Gone,
    ]);
    let applied = prop_oneof![
        grant().prop_map(OperationReply::Granted),
        any::<(u64, u32)>().prop_map(|(revision, ahead)| OperationReply::Queued {
            revision: Revision(revision),
            ahead,
            blocked_by: None,
        }),
        refusal().prop_map(OperationReply::Refused),
        (any::<u64>(), previous_state).prop_map(|(revision, previous_state)| {
            OperationReply::Ended {
                revision: Revision(revision),
                previous_state,
            }
        }),
        any::<bool>().prop_map(OperationReply::ValueSet),
        Just(OperationReply::SessionClosed),
    ];
    prop_oneof![
        applied.prop_map(SequencedReply::Applied),
        Just(SequencedReply::Forgotten),
        any::<u64>().prop_map(|expected| SequencedReply::Gap {
            expected: Seq(expected),
        }),
        Just(SequencedReply::UnknownSession),
        Just(SequencedReply::Superseded),
    ]
}

fn effect() -> impl Strategy<Value = Effect> {
    prop_oneof![
        grant().prop_map(Effect::Granted),
        (
            own_claim(),
            any::<u64>(),
            end_cause(),
            prop::collection::vec(edge(), 0..3)
        )
            .prop_map(|(claim, revision, cause, cycle)| Effect::ClaimEnded {
                claim,
                revision: Revision(revision),
                cause,
                cycle,
            }),
        (
            own_claim(),
            any::<u64>(),
            any::<bool>(),
            prop::option::of(claim_summary())
        )
            .prop_map(|(claim, revision, usage_requested, requested_by)| {
                Effect::Recalled {
                    claim,
                    revision: Revision(revision),
                    usage_requested,
                    requested_by,
                }
            }),
        (own_claim(), any::<u64>()).prop_map(|(claim, revision)| Effect::BreakRequested {
            claim,
            revision: Revision(revision),
        }),
        end_cause().prop_map(|cause| Effect::SessionEnded {
            session: SESSION,
            cause,
        }),
    ]
}

fn session_snapshot() -> impl Strategy<Value = SessionSnapshot> {
    let claim = (own_claim(), claim_id(), tokens(), any::<bool>()).prop_map(
        |(claim, claim_id, tokens, break_requested)| ClaimSnapshot {
            claim,
            claim_id,
            tokens,
            break_requested,
            delegation: None,
        },
    );
    (
        any::<(u32, u32, u64, u64, u64)>(),
        prop::collection::vec(claim, 0..4),
    )
        .prop_map(
            |((generation, ttl_ms, seq, renewal, revision), claims)| SessionSnapshot {
                session: SESSION,
                generation: Generation(generation),
                ttl_ms,
                last_seq: Seq(seq),
                last_renewal: RenewalNumber(renewal),
                revision: Revision(revision),
                claims,
            },
        )
}

fn holder() -> impl Strategy<Value = HolderView> {
    (
        claim_summary(),
        mode(),
        token(),
        metadata(),
        prop::option::of(text()),
        any::<bool>(),
    )
        .prop_map(
            |(summary, mode, token, metadata, value, break_requested)| HolderView {
                is_delegated: value.is_none(),
                lease_left_ms: None,
                claim: summary.claim,
                info: summary.info,
                identity: summary.identity,
                mode,
                token,
                metadata,
                value,
                break_requested,
            },
        )
}

fn waiter() -> impl Strategy<Value = WaiterView> {
    (claim_summary(), mode()).prop_map(|(summary, mode)| WaiterView {
        claim: summary.claim,
        info: summary.info,
        identity: summary.identity,
        mode,
    })
}

fn lock_view() -> impl Strategy<Value = LockView> {
    (
        lock_name(),
        prop::collection::vec(holder(), 0..3),
        prop::collection::vec(waiter(), 0..3),
        any::<(u32, u32, Option<u32>, u64)>(),
    )
        .prop_map(
            |(name, holders, queue, (holder_count, waiters, lock_delay_ms, revision))| LockView {
                name,
                holders,
                holder_count,
                queue,
                waiter_count: waiters,
                lock_delay_ms,
                revision: Revision(revision),
            },
        )
}

fn cycle() -> impl Strategy<Value = Arc<[WaitEdge]>> {
    prop::collection::vec(edge(), 0..3).prop_map(Into::into)
}

fn history_view() -> impl Strategy<Value = HistoryView> {
    let event = prop_oneof![
        Just(HistoryEvent::Queued),
        tokens().prop_map(|tokens| HistoryEvent::Granted {
            tokens: tokens.into()
        }),
        (
            tokens(),
            end_cause(),
            any::<(Option<u64>, Option<u64>)>(),
            text()
        )
            .prop_map(
                |(tokens, cause, (waited_ms, held_ms), note)| HistoryEvent::Ended {
                    tokens: tokens.into(),
                    cause,
                    waited_ms,
                    held_ms,
                    note,
                }
            ),
        (end_cause(), cycle()).prop_map(|(cause, cycle)| HistoryEvent::LeftQueue { cause, cycle }),
        cycle().prop_map(|cycle| HistoryEvent::Deadlocked { cycle }),
        text().prop_map(|note| HistoryEvent::BreakRequested { note }),
    ];
    (
        any::<(u64, u64, u32, u64)>(),
        event,
        prop::collection::vec(lock_request(), 0..3),
        claim_summary(),
    )
        .prop_map(
            |((revision, index, hidden, unix_ms), event, locks, summary)| HistoryView {
                revision: Revision(revision),
                hidden_lock_count: hidden,
                unix_ms: Some(unix_ms).filter(|at| *at > 0),
                record: HistoryRecord {
                    team: Team("shop/".into()),
                    log_index: index,
                    event,
                    locks: locks.into(),
                    claim: summary.claim,
                    info: summary.info,
                    identity: summary.identity,
                    details: Default::default(),
                },
            },
        )
}

fn order_edge() -> impl Strategy<Value = (LockClass, LockClass, LockOrderEdge)> {
    let names = (lock_name(), lock_name(), any::<bool>());
    (names, claim_summary(), any::<(u64, u64)>()).prop_map(
        |((held, taken, closes), summary, (count, revision))| {
            let classes = [LockClass::of(&held), LockClass::of(&taken)];
            let edge = LockOrderEdge {
                team: Team("shop/".into()),
                count,
                last_seen: Revision(!revision),
                sample: LockOrderSample {
                    held,
                    taken,
                    claim_id: summary.info.claim_id,
                    owner: summary.info.owner,
                    identity: summary.identity,
                    revision: Revision(revision),
                },
                closed_cycle: classes.iter().filter(|_| closes).cloned().collect(),
            };
            let [before, after] = classes;
            (before, after, edge)
        },
    )
}

fn lock_explanation() -> impl Strategy<Value = LockExplanation> {
    let holder = (
        holder(),
        any::<(u32, bool)>(),
        prop::option::of(claim_summary()),
    );
    let holder = holder.prop_map(
        |(holder, (held_ms, is_delegated), local_holder)| HolderDetails {
            holder,
            held_for: Duration::from_millis(held_ms.into()),
            is_delegated,
            local_holder,
        },
    );
    let blockers = prop::collection::vec(claim_id(), 0..3);
    let other_locks = prop::collection::vec(lock_name(), 0..3);
    let waiter = (waiter(), blockers, other_locks, any::<(u32, bool, u32)>());
    let waiter = waiter.prop_map(
        |(waiter, blockers, other_blocked_locks, (blocker_count, is_try, hidden_lock_count))| {
            WaiterDetails {
                waiter,
                blockers,
                blocker_count,
                other_blocked_locks,
                hidden_lock_count,
                is_try,
            }
        },
    );
    (
        lock_name(),
        prop::collection::vec(holder, 0..3),
        prop::collection::vec(waiter, 0..3),
        any::<(u32, u32, Option<u32>)>(),
        prop::collection::vec(history_view(), 0..3),
        (cycle(), any::<bool>()),
    )
        .prop_map(
            |(
                name,
                holders,
                queue,
                (holder_count, waiters, lock_delay_ms),
                history,
                (chain, has_hidden_chain),
            )| {
                LockExplanation {
                    chain: chain.to_vec(),
                    has_hidden_chain,
                    dropped_up_to: Revision(holder_count.into()),
                    unsearched_before: None,
                    name,
                    holders,
                    holder_count,
                    queue,
                    waiter_count: waiters,
                    lock_delay_ms,
                    history,
                }
            },
        )
}

fn answered<Q: ListedQuery>(query: Q, output: Q::Output) -> (AnyQuery, AnyOutput) {
    (query.erase(), AnyOutput::new::<Q>(output))
}

fn diagnostic_result() -> impl Strategy<Value = (AnyQuery, AnyOutput)> {
    let deadlock = (
        any::<u64>(),
        claim_id(),
        cycle(),
        any::<(Option<u64>, u32)>(),
    );
    let deadlock =
        deadlock.prop_map(
            |(revision, victim, edges, (unix_ms, repeats))| DeadlockView {
                unix_ms,
                repeats,
                revision: Revision(revision),
                victim,
                edges,
            },
        );
    let session = (any::<u64>(), text(), any::<(u32, u32, u32, u32)>());
    let session = session.prop_map(
        |(session, identity, (ttl_ms, claims, waiting, delegations))| SessionSummary {
            session: SessionId(session),
            identity,
            ttl_ms,
            claims,
            waiting,
            delegations,
            sidecar_version: (claims > waiting).then(|| "1.2.3".into()),
        },
    );
    prop_oneof![
        prop::collection::vec(deadlock, 0..3).prop_map(|deadlocks| answered(
            ListDeadlocks::new(3),
            DeadlockPage {
                deadlocks,
                rest: None
            }
        )),
        (prop::collection::vec(order_edge(), 0..3), any::<u64>()).prop_map(
            |(edges, missed_edges)| {
                let violated = edges.iter().take(1);
                let violated = violated.map(|(before, after, _)| {
                    ((before.clone(), after.clone()), Arc::from("policy/"))
                });
                let declared = edges.iter().map(|(_, _, edge)| DeclaredOrder {
                    before: edge.sample.taken.as_str().into(),
                    after: edge.sample.held.as_str().into(),
                    is_enforced: edge.count % 2 == 0,
                });
                answered(
                    GetLockOrder,
                    LockOrderView {
                        missed_edges,
                        declared: declared.collect(),
                        violated_policies: violated.collect(),
                        edges,
                    },
                )
            }
        ),
        (prop::collection::vec(edge(), 0..3), any::<bool>()).prop_map(|(edges, truncated)| {
            answered(GetWaits::default(), WaitGraphView { edges, truncated })
        }),
        (prop::collection::vec(session, 0..3), any::<bool>()).prop_map(|(sessions, truncated)| {
            answered(
                ListSessions,
                SessionsView {
                    sessions,
                    truncated,
                },
            )
        }),
        lock_explanation().prop_map(|it| answered(ExplainLock::new(it.name.clone()), it)),
    ]
}

/// Each run has the same cases, unless `PROPTEST_RNG_SEED` chooses others.
fn config() -> ProptestConfig {
    let mut config = ProptestConfig::default();
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn opens_are_decoded_as_encoded(key in any::<u128>(), ttl_ms in 1..u32::MAX, identity in text(), generation in 1..u32::MAX) {
        let generation = Generation(generation);
        let open = OpenSession { key: SessionKey(key), ttl_ms, identity, generation, principal: None, name_prefix: "".into() };
        prop_assert_eq!(OpenSession::try_from(through_bytes(v1::OpenSession::from(&open))), Ok(open));
    }

    #[test]
    fn operations_are_decoded_as_encoded(operate in sequenced_operation()) {
        prop_assert_eq!(SequencedOperation::try_from(through_bytes(v1::Operation::from(&operate))), Ok(operate));
    }

    #[test]
    fn operation_replies_are_decoded_as_encoded(seq in any::<u64>(), reply in sequenced_reply()) {
        let wire = through_bytes(convert::encode_operation_reply(Seq(seq), &reply));
        prop_assert_eq!(
            convert::decode_operation_reply(SESSION, wire),
            Ok((Seq(seq), NodeAnswer::Decided(reply)))
        );
    }

    #[test]
    fn renewals_and_their_replies_are_decoded_as_encoded(
        session: u64, generation: u32, number: u64, acked: u64, ttl_ms: u32, kind in 0..3,
    ) {
        let (session, number) = (SessionId(session), RenewalNumber(number));
        let renewal = Renewal { session, generation: Generation(generation), number, acked: RenewalNumber(acked), requests_rest: acked % 2 == 1 };
        prop_assert_eq!(Renewal::from(through_bytes(v1::Renewal::from(&renewal))), renewal);
        let reply = match kind {
            0 => RenewalReply::Renewed { number, ttl_ms },
            1 => RenewalReply::UnknownSession,
            _ => RenewalReply::Superseded,
        };
        let wire = through_bytes(convert::encode_renewal_reply(session, number, &reply));
        prop_assert_eq!(
            convert::decode_renewal_reply(wire),
            Ok((session, number, NodeAnswer::Decided(reply)))
        );
    }

    #[test]
    fn events_are_decoded_as_encoded(effect in effect()) {
        let (session, event) = convert::encode_event(&effect).expect("an event for a session");
        prop_assert_eq!(session, SESSION);
        prop_assert_eq!(convert::decode_event(SESSION, through_bytes(event)), Ok(effect));
    }

    #[test]
    fn session_snapshots_are_decoded_as_encoded(snapshot in session_snapshot()) {
        let wire = through_bytes(v1::Attached::from(&snapshot));
        prop_assert_eq!(SessionSnapshot::try_from(wire), Ok(snapshot));
    }

    #[test]
    fn views_are_decoded_as_encoded(lock in lock_view(), record in history_view()) {
        prop_assert_eq!(LockView::try_from(through_bytes(v1::Lock::from(&lock))), Ok(lock));
        let wire = through_bytes(v1::HistoryRecord::from(&record));
        prop_assert_eq!(HistoryView::try_from(wire), Ok(record));
    }

    #[test]
    fn diagnostics_are_decoded_as_encoded(name in lock_name(), limit in any::<u32>(), (asked, found) in diagnostic_result()) {
        for query in [
            ListDeadlocks::new(limit).erase(),
            GetLockOrder.erase(),
            GetWaits::default().erase(),
GetWaits::with_local_waiters().erase(),
            ListSessions.erase(),
            ExplainLock::new(name).erase(),
        ] {
            let message = through_bytes(v1::Query { query: Some(query.encode()), ..Default::default() });
            prop_assert_eq!(decode_query(message.query.unwrap()), Ok(Some(query)));
        }
        let message = through_bytes(v1::QueryReply { reply: Some(asked.encode_output(&found)), ..Default::default() });
        prop_assert_eq!(decode_output(message.reply.unwrap()), Ok(Some(found)));
    }

    #[test]
    fn no_frame_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(operation) = v1::Operation::decode(bytes.as_slice())
            && let Ok(operate) = SequencedOperation::try_from(operation)
        {
            prop_assert_eq!(SequencedOperation::try_from(v1::Operation::from(&operate)), Ok(operate));
        }
    }
}

#[test]
fn not_leader_is_decoded_as_encoded() {
    let seq = Seq(3);
    let wire = through_bytes(convert::operation_not_leader(seq));
    assert_eq!(
        convert::decode_operation_reply(SESSION, wire),
        Ok((seq, NodeAnswer::NotLeader))
    );
    let number = RenewalNumber(9);
    let wire = through_bytes(convert::renewal_not_leader(SESSION, number));
    assert_eq!(
        convert::decode_renewal_reply(wire),
        Ok((SESSION, number, NodeAnswer::NotLeader))
    );
}

#[test]
fn an_error_names_the_invalid_field() {
    let info = |damage: fn(&mut v1::ClaimInfo)| {
        let mut info = v1::ClaimInfo {
            claim_id: "c".into(),
            owner: "o".into(),
            ..v1::ClaimInfo::default()
        };
        damage(&mut info);
        Some(info)
    };
    let valid = || v1::Acquire {
        info: info(|_| {}),
        locks: vec![v1::LockRequest {
            name: "a".into(),
            mode: v1::Mode::Exclusive.into(),
            ..v1::LockRequest::default()
        }],
        ..v1::Acquire::default()
    };
    type InfoDamage = fn(&mut v1::ClaimInfo);
    let infos: [(&str, InfoDamage, FieldProblem); 3] = [
        (
            "ClaimInfo.claim_id",
            |info| info.claim_id.clear(),
            FieldProblem::Id(IdError::Empty),
        ),
        (
            "ClaimInfo.owner",
            |info| info.owner = "a b".into(),
            FieldProblem::Id(IdError::InvalidCharacter(0x20)),
        ),
        (
            "ClaimInfo.priority",
            |info| info.priority = 10,
            FieldProblem::Range,
        ),
    ];
    for (field, damage, problem) in infos {
        let damaged = info(damage).expect("just made");
        assert_eq!(
            ClaimInfo::try_from(damaged),
            Err(ConvertError { field, problem })
        );
    }
    type Damage = fn(&mut v1::Acquire);
    let cases: [(&str, Damage, FieldProblem); 4] = [
        ("Acquire.info", |a| a.info = None, FieldProblem::Missing),
        (
            "LockRequest.name",
            |a| a.locks[0].name = "..".into(),
            FieldProblem::Id(IdError::DotSegment),
        ),
        (
            "LockRequest.mode",
            |a| a.locks[0].mode = 0,
            FieldProblem::Missing,
        ),
        (
            "LockRequest.mode",
            |a| a.locks[0].mode = 99,
            FieldProblem::Missing,
        ),
    ];
    assert!(Acquire::try_from(valid()).is_ok());
    for (field, damage, problem) in cases {
        let mut acquire = valid();
        damage(&mut acquire);
        assert_eq!(
            Acquire::try_from(acquire),
            Err(ConvertError { field, problem })
        );
    }
    let open = v1::OpenSession {
        key: vec![0; 15],
        ttl_ms: 1,
        identity: String::new(),
        generation: 1,
        principal: String::new(),
        name_prefix: "".into(),
    };
    let problem = FieldProblem::Length;
    let field = "OpenSession.key";
    assert_eq!(
        OpenSession::try_from(open),
        Err(ConvertError { field, problem })
    );
    let empty = v1::Operation::default();
    let (field, problem) = ("Operation.operation", FieldProblem::Missing);
    assert_eq!(
        SequencedOperation::try_from(empty),
        Err(ConvertError { field, problem })
    );
    let zero = v1::Granted {
        tokens: vec![0],
        ..v1::Granted::default()
    };
    let event = v1::Event {
        event: Some(v1::event::Event::Granted(zero)),
    };
    let (field, problem) = ("Granted.tokens", FieldProblem::Range);
    assert_eq!(
        convert::decode_event(SESSION, event),
        Err(ConvertError { field, problem })
    );
}

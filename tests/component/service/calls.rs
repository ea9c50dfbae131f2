//! The steps that the pure leader plans for a call, while other entries are applied in between.

use std::sync::Arc;
use std::time::Duration;

use sidelock::leader::proposals::next_entry::{Proposal, Proposals};
use sidelock::leader::proposals::proposal_queue::ReplyReceiver;
use sidelock::leader::requests::call::{Call, Caller, Progress, Step};
use sidelock::leader::requests::rights::ClaimRights;
use sidelock::leader::requests::wait::WaitEnd;
use sidelock::leader::{Leader, NextEntry};
use sidelock::platform::clock::Instant;
use sidelock::table::Table;
use sidelock::table::command::{Command, DurableRelease, OpenSession};
use sidelock::table::id::{Generation, LockName, Revision, SessionId, SessionKey};
use sidelock::table::reply::{DurableReply, Reply};
use sidelock::table::team::Team;
use sidelock::table::version::NEWEST;
use sidelock::wire::convert::durable::DurableRequest;
use sidelock::wire::v1::QueryError;

use sidelock_testkit::sidecar::test_bench::ms;

use crate::overload::{release, take};

/// The prefix of the allowed locks.
struct MayClaim(&'static str);

impl ClaimRights for MayClaim {
    fn may_claim(&self, lock: &LockName) -> bool {
        lock.as_str().starts_with(self.0)
    }

    fn identity(&self) -> Option<&Arc<str>> {
        None
    }

    fn is_lapsed(&self) -> bool {
        false
    }
}

fn table_with_session(table_version: u32) -> (Table, SessionId) {
    let mut table = Table::default();
    table.apply(1, &Command::SetTableVersion(table_version));
    let session = open_session(&mut table, 1, "");
    (table, session)
}

fn open_session(table: &mut Table, key: u8, name_prefix: &str) -> SessionId {
    let open = Command::OpenSession(OpenSession {
        key: SessionKey(key.into()),
        ttl_ms: 10_000,
        identity: "pod".into(),
        generation: Generation(1),
        principal: None,
        name_prefix: name_prefix.into(),
    });
    match table.apply(1 + u64::from(key), &open).0 {
        Reply::SessionOpened { session, .. } => session,
        other => panic!("no session: {other:?}"),
    }
}

fn caller(session: Option<SessionId>, rights: MayClaim) -> Caller<MayClaim> {
    Caller {
        name: "pod".into(),
        team: Some(Team::default()),
        session,
        rights,
    }
}

/// Another sidecar's claim with the same id is being committed.
fn release_during_take(table_version: u32, rights: MayClaim) -> (Option<QueryError>, usize) {
    let (mut table, session) = table_with_session(table_version);
    let mut take = take("a");
    take.session = session;
    release_behind(
        &mut table,
        vec![Command::Take(take)],
        &caller(None, rights),
        release("a"),
    )
}

#[derive(Default, PartialEq)]
enum Receiver {
    #[default]
    Other,
    Call,
}

impl ReplyReceiver for Receiver {
    fn is_waiting(&self) -> bool {
        true
    }
}

fn release_behind(
    table: &mut Table,
    in_flight: Vec<Command>,
    caller: &Caller,
    release: DurableRelease,
) -> (Option<QueryError>, usize) {
    release_in_queue(table, in_flight, Vec::new(), caller, release)
}

/// Applies `in_flight` just before the call's first proposal, whose entry also gets `queued`. Returns the call's error, and the
/// number of claims that are left.
fn release_in_queue(
    table: &mut Table,
    mut in_flight: Vec<Command>,
    mut queued: Vec<Command>,
    caller: &Caller,
    release: DurableRelease,
) -> (Option<QueryError>, usize) {
    let (mut leader, now) = (Leader::default(), Instant::default());
    let mut call = Call::new(now, DurableRequest::Release(release));
    let mut progress = Progress::Arrived;
    for index in 10..20 {
        progress = match leader.plan(now, table, caller, &mut call, progress) {
            Step::ConfirmLeadership => Progress::LeadershipConfirmed,
            Step::Propose(Proposal::Command(command)) => {
                for earlier in in_flight.drain(..) {
                    table.apply(index, &earlier);
                }
                let mut proposals = Proposals::default();
                let others = queued.drain(..).map(|it| (it, Receiver::Other));
                for (command, receiver) in others.chain([(command, Receiver::Call)]) {
                    assert!(
                        proposals
                            .push(None, Proposal::Command(command), receiver)
                            .is_ok()
                    );
                }
                let next = leader.next_entry(now, (table, index), &mut proposals, &|_, _| vec![]);
                let NextEntry::Propose(entry) = next else {
                    panic!("a release does not wait");
                };
                let mut replies: Vec<_> = entry
                    .commands
                    .iter()
                    .map(|it| table.apply(index, it).0)
                    .collect();
                let own = entry
                    .receivers
                    .iter()
                    .position(|it| *it == Receiver::Call)
                    .expect("it is proposed");
                assert!(matches!(entry.commands[own], Command::ReleaseDurable(_)));
                Progress::Applied(replies.remove(own), Duration::ZERO)
            }
            Step::Reply(_) => return (None, table.durable_claims().count()),
            Step::Fail(error) => return (Some(error), table.durable_claims().count()),
            Step::Propose(_) | Step::Wait(_) => panic!("a release neither renews nor waits"),
        };
    }
    panic!("the call does not end");
}

#[test]
fn a_release_needs_the_rights_to_a_claim_that_is_still_being_committed() {
    for version in 3..=NEWEST {
        let denied = (Some(QueryError::Forbidden), 1);
        assert_eq!(release_during_take(version, MayClaim("other/")), denied);
        assert_eq!(release_during_take(version, MayClaim("")), (None, 0));
    }
}

#[test]
fn a_queued_release_does_not_end_the_next_claim_with_its_id() {
    for version in 3..=NEWEST {
        // How many of the other commands are in an earlier entry than the release.
        for earlier in 0..=2 {
            let (mut table, session) = table_with_session(version);
            let [ours, theirs] = [(1, "shop/a"), (2, "bank/a")].map(|(attempt, lock)| {
                let mut take = take("nightly");
                (take.session, take.attempt) = (session, attempt);
                take.acquire.locks[0].name = LockName::parse(lock).unwrap();
                Command::Take(take)
            });
            table.apply(5, &ours);
            let give_back = Command::ReleaseDurable(DurableRelease {
                attempt: Some(1),
                ..release("nightly")
            });
            let mut in_flight = vec![give_back, theirs];
            let queued = in_flight.split_off(earlier);
            let shop = caller(None, MayClaim("shop/"));
            let outcome =
                release_in_queue(&mut table, in_flight, queued, &shop, release("nightly"));
            let was_granted = table.lock(&LockName::parse("bank/a").unwrap()).is_some();
            let expected = match earlier {
                2 => ((Some(QueryError::Forbidden), 1), true),
                _ => ((None, 0), false),
            };
            assert_eq!(
                (outcome, was_granted),
                expected,
                "version {version}, {earlier} earlier"
            );
        }
    }
}

#[test]
fn a_release_that_passes_a_repeated_request_stays_behind_its_give_back() {
    let (mut table, session) = table_with_session(NEWEST);
    let mut take = take("nightly");
    (take.session, take.attempt, take.min_hold_ms) = (session, 1, 60_000);
    let take = Command::Take(take);
    table.apply(5, &take);
    let give_back = Command::ReleaseDurable(DurableRelease {
        attempt: Some(1),
        ..release("nightly")
    });
    let (queued, app) = (vec![take, give_back], caller(None, MayClaim("")));
    let outcome = release_in_queue(&mut table, Vec::new(), queued, &app, release("nightly"));
    assert_eq!(outcome, (None, 0), "no minimum hold begins");
}

#[test]
fn a_give_back_follows_its_request_while_another_team_has_the_id() {
    // Only such an id reaches the claim of another team.
    const ID: &str = "7f3a9c1e5b2d4f608a7c3e9b1d5f2a46";
    let give_back = |team: &str, attempt| DurableRelease {
        team: Team(team.into()),
        attempt: Some(attempt),
        ..release(ID)
    };
    for version in 3..=NEWEST {
        let (mut table, _) = table_with_session(version);
        let [theirs, ours] = [(2, "bank/"), (3, "shop/")].map(|(key, team)| {
            let mut take = take(ID);
            (take.session, take.attempt) = (open_session(&mut table, key, team), key.into());
            take.acquire.locks[0].name = LockName::parse(&format!("{team}a")).unwrap();
            Command::Take(take)
        });
        table.apply(5, &theirs);
        let shop = Caller {
            team: Some(Team("shop/".into())),
            ..caller(None, MayClaim("shop/"))
        };
        // The other team's claim is neither ended nor shown.
        let denied = Some(QueryError::Forbidden);
        let ended = release_behind(&mut table, Vec::new(), &shop, give_back("", 2));
        assert_eq!(ended, (denied, 1), "version {version}");
        let shown = release_behind(&mut table, Vec::new(), &shop, give_back("", 9));
        assert_eq!(
            shown,
            (denied.filter(|_| version < 4), 1),
            "version {version}"
        );

        let in_flight = vec![Command::ReleaseDurable(give_back("bank/", 2)), ours];
        let result = release_behind(&mut table, in_flight, &shop, give_back("", 3));
        assert_eq!(result, (None, 0), "version {version}");
    }
}

/// While it waited, its give-back would overtake it, and the claim would be held by nobody.
#[test]
fn a_claim_that_needs_a_newer_table_does_not_wait_for_it() {
    let first_step = |session| {
        let caller = caller(session, MayClaim(""));
        let (mut limited, now) = (take("a"), Instant::default());
        limited.hold_max_ms = Some(1_000);
        let mut call = Call::new(now, DurableRequest::Take(limited));
        Leader::default().plan(
            now,
            &Table::default(),
            &caller,
            &mut call,
            Progress::Arrived,
        )
    };
    let step = first_step(Some(SessionId(1)));
    assert!(matches!(step, Step::Reply(DurableReply::Refused(_))));
    // The sidecar of a new cluster asks again once it has its session.
    assert!(matches!(
        first_step(None),
        Step::Fail(QueryError::NotLeader)
    ));
}

const HOLD_MS: u32 = 5_000;
const COMMIT_MS: u32 = 200;

/// The replies to short renewals at these times. The claim's first lease ends 100 ms before its maximum hold time.
fn renew_limited_claim(times_ms: impl IntoIterator<Item = u32>) -> Vec<(u32, DurableReply)> {
    let at = |time_ms: u32| Instant::default() + ms(time_ms.into());
    let (mut table, session) = table_with_session(NEWEST);
    let (mut leader, caller) = (Leader::default(), caller(Some(session), MayClaim("")));
    let mut take = take("a");
    (take.session, take.ttl_ms, take.hold_max_ms) = (session, HOLD_MS - 100, Some(HOLD_MS));
    table.apply(3, &Command::Take(take.clone()));
    leader.on_reloaded(at(0), &table);
    let renew = |sent_ms| {
        let request = DurableRequest::Renew {
            id: take.id().clone(),
            ttl_ms: 500,
            value: None,
            is_confirmation: false,
        };
        let mut call = Call::new(at(sent_ms), request);
        let step = leader.plan(at(sent_ms), &table, &caller, &mut call, Progress::Arrived);
        let Step::Propose(Proposal::LeaseRenewal(renewal, _)) = step else {
            panic!("no renewal is proposed");
        };
        let now = at(sent_ms + COMMIT_MS);
        let (reply, effects) = table.apply(sent_ms.into(), &Command::RenewLeases(vec![renewal]));
        leader.on_applied(now, &table, &effects, None);
        let applied = Progress::Applied(reply, Duration::ZERO);
        match leader.plan(now, &table, &caller, &mut call, applied) {
            Step::Reply(reply) => (sent_ms, reply),
            _ => panic!("the renewal at {sent_ms} has failed"),
        }
    };
    times_ms.into_iter().map(renew).collect()
}

/// Each renewal keeps the rest of the first lease, which then counts from the commit.
#[test]
fn short_renewals_promise_nothing_beyond_the_maximum_hold_time() {
    let mut lease_end_ms = 0;
    for (sent_ms, reply) in renew_limited_claim((300..HOLD_MS).step_by(300)) {
        match reply {
            DurableReply::Renewed(view) => assert!(sent_ms + view.ttl_ms <= HOLD_MS, "{view:?}"),
            DurableReply::Found(view) => lease_end_ms = sent_ms + COMMIT_MS + view.left_ms,
            other => panic!("{other:?}"),
        }
    }
    // The lease has slipped by two commits, and later replies show its rest.
    assert_eq!(lease_end_ms, HOLD_MS - 100 + 2 * COMMIT_MS);
}

#[test]
fn a_renewal_that_an_outage_delays_beyond_the_maximum_hold_time_gets_no_empty_lease() {
    let (_, reply) = &renew_limited_claim([HOLD_MS + 300])[0];
    assert!(
        matches!(reply, DurableReply::Renewed(view) if view.left_ms == 1),
        "{reply:?}"
    );
}

/// The last step of a call about a claim on `shop/a`. Just before, that claim is given back, and one on `next_lock` takes its id.
fn answer_after_the_id_has_passed(version: u32, request: DurableRequest, next_lock: &str) -> Step {
    let (mut table, session) = table_with_session(version);
    let [first, next] = [(1, "shop/a"), (2, next_lock)].map(|(attempt, lock)| {
        let mut take = take("nightly");
        (take.session, take.attempt) = (session, attempt);
        take.acquire.locks[0].name = LockName::parse(lock).expect("a name");
        Command::Take(take)
    });
    table.apply(5, &first);
    let (mut leader, now) = (Leader::default(), Instant::default());
    let (shop, mut call) = (caller(None, MayClaim("shop/")), Call::new(now, request));
    let progress = match leader.plan(now, &table, &shop, &mut call, Progress::LeadershipConfirmed) {
        Step::Propose(Proposal::LeaseRenewal(renewal, _)) => {
            let (reply, _) = table.apply(6, &Command::RenewLeases(vec![renewal]));
            assert!(matches!(&reply, Reply::LeasesRenewed(all) if all[0].is_some()));
            Progress::Applied(reply, Duration::ZERO)
        }
        Step::Wait(_) => Progress::Waited(WaitEnd::Unchanged),
        _ => panic!("the call neither renews nor waits"),
    };
    let give_back = DurableRelease {
        attempt: Some(1),
        ..release("nightly")
    };
    table.apply(6, &Command::ReleaseDurable(give_back));
    table.apply(6, &next);
    leader.plan(now, &table, &shop, &mut call, progress)
}

fn confirmation() -> DurableRequest {
    DurableRequest::Renew {
        id: release("nightly").id,
        ttl_ms: 60_000,
        value: None,
        is_confirmation: true,
    }
}

#[test]
fn no_reply_shows_a_forbidden_claim_that_has_taken_the_id_meanwhile() {
    let poll = || DurableRequest::Get {
        id: release("nightly").id,
        after_revision: Revision(u64::MAX),
        wait_ms: 1_000,
    };
    for (version, request) in [(3, poll()), (NEWEST, poll()), (NEWEST, confirmation())] {
        let step = answer_after_the_id_has_passed(version, request, "bank/a");
        assert!(matches!(step, Step::Fail(QueryError::Forbidden)));
    }
}

#[test]
fn a_renewal_promises_nothing_for_the_next_claim_with_its_id() {
    let step = answer_after_the_id_has_passed(NEWEST, confirmation(), "shop/b");
    assert!(matches!(step, Step::Reply(DurableReply::Found(it)) if it.attempt == 2));
}

#[test]
fn an_id_that_a_forbidden_claim_has_used_up_is_a_conflict() {
    let (mut table, session) = table_with_session(NEWEST);
    let [theirs, ours] = [(1, "bank/a"), (2, "shop/a")].map(|(attempt, lock)| {
        let mut take = take("nightly");
        (take.session, take.attempt) = (session, attempt);
        take.acquire.locks[0].name = LockName::parse(lock).unwrap();
        take
    });
    table.apply(5, &Command::Take(theirs));
    table.apply(6, &Command::ReleaseDurable(release("nightly")));
    let (mut leader, now) = (Leader::default(), Instant::default());
    let shop = caller(Some(session), MayClaim("shop/"));
    let mut call = Call::new(now, DurableRequest::Take(ours));
    let Step::Propose(Proposal::Command(command)) =
        leader.plan(now, &table, &shop, &mut call, Progress::Arrived)
    else {
        panic!("the request is not proposed");
    };
    let applied = Progress::Applied(table.apply(7, &command).0, Duration::ZERO);
    let step = leader.plan(now, &table, &shop, &mut call, applied);
    assert!(matches!(step, Step::Reply(DurableReply::Conflict)));
}

#[test]
fn a_reply_reports_the_time_in_the_leaders_queue() {
    let (mut table, session) = table_with_session(NEWEST);
    let (mut leader, caller) = (Leader::default(), caller(Some(session), MayClaim("")));
    let (mut take, now) = (take("a"), Instant::default());
    take.session = session;
    let renewal = DurableRequest::Renew {
        id: take.id().clone(),
        ttl_ms: 0,
        value: None,
        is_confirmation: false,
    };
    for (index, request) in [(3, DurableRequest::Take(take)), (4, renewal)] {
        let mut call = Call::new(now, request);
        let command = match leader.plan(now, &table, &caller, &mut call, Progress::Arrived) {
            Step::Propose(Proposal::Command(command)) => command,
            Step::Propose(Proposal::LeaseRenewal(it, _)) => Command::RenewLeases(vec![it]),
            _ => panic!("entry {index} is not proposed"),
        };
        let (reply, effects) = table.apply(index, &command);
        leader.on_applied(now, &table, &effects, None);
        let applied = Progress::Applied(reply, ms(1_500));
        match leader.plan(now, &table, &caller, &mut call, applied) {
            Step::Reply(DurableReply::Found(view) | DurableReply::Renewed(view)) => {
                assert_eq!(view.queued_ms, 1_500, "entry {index}");
            }
            _ => panic!("the request of entry {index} has failed"),
        }
    }
}

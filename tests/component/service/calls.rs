//! The steps that the pure leader plans for a call, while other entries are applied in between.

use std::sync::Arc;
use std::time::Duration;

use sidelock::leader::Leader;
use sidelock::leader::proposals::next_entry::Proposal;
use sidelock::leader::requests::call::{Call, Caller, Progress, Step};
use sidelock::leader::requests::rights::ClaimRights;
use sidelock::platform::clock::Instant;
use sidelock::table::Table;
use sidelock::table::command::{Command, OpenSession};
use sidelock::table::id::{Generation, LockName, SessionId, SessionKey};
use sidelock::table::reply::{DurableReply, Reply};
use sidelock::table::team::Team;
use sidelock::table::version::NEWEST;
use sidelock::wire::convert::durable::DurableRequest;
use sidelock::wire::v1::QueryError;

use crate::overload::{release, take};

struct MayClaim(bool);

impl ClaimRights for MayClaim {
    fn may_claim(&self, _lock: &LockName) -> bool {
        self.0
    }

    fn identity(&self) -> Option<&Arc<str>> {
        None
    }

    fn is_lapsed(&self) -> bool {
        false
    }
}

/// Another sidecar's claim with the same id is applied just before the call's first proposal. Returns the call's error, and the
/// number of claims that are left.
fn release_during_take(table_version: u32, rights: MayClaim) -> (Option<QueryError>, usize) {
    let (mut table, mut leader, now) = (Table::default(), Leader::default(), Instant::default());
    table.apply(1, &Command::SetTableVersion(table_version));
    let open = Command::OpenSession(OpenSession {
        key: SessionKey(1),
        ttl_ms: 10_000,
        identity: "pod".into(),
        generation: Generation(1),
        principal: None,
        name_prefix: "".into(),
    });
    let Reply::SessionOpened { session, .. } = table.apply(2, &open).0 else {
        panic!("no session");
    };
    let mut in_flight = Some(take("a"));
    let caller = Caller {
        name: "other".into(),
        team: Some(Team::default()),
        session: None,
        rights,
    };
    let mut call = Call::new(now, DurableRequest::Release(release("a")));
    let mut progress = Progress::Arrived;
    for index in 3..10 {
        progress = match leader.plan(now, &table, &caller, &mut call, progress) {
            Step::ConfirmLeadership => Progress::LeadershipConfirmed,
            Step::Propose(Proposal::Command(command)) => {
                if let Some(mut take) = in_flight.take() {
                    take.session = session;
                    table.apply(index, &Command::Take(take));
                }
                Progress::Applied(table.apply(index, &command).0, Duration::ZERO)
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
        assert_eq!(release_during_take(version, MayClaim(false)), denied);
        assert_eq!(release_during_take(version, MayClaim(true)), (None, 0));
    }
}

/// While it waited, its give-back would overtake it, and the claim would be held by nobody.
#[test]
fn a_claim_that_needs_a_newer_table_does_not_wait_for_it() {
    let first_step = |session| {
        let caller = Caller {
            name: "pod".into(),
            team: Some(Team::default()),
            session,
            rights: MayClaim(true),
        };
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

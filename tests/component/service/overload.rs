//! What the leader puts into its next entry, and whom it refuses, when more requests wait than fit.

use std::collections::BTreeMap;
use std::time::Duration;

use sidelock::leader::proposals::entry_limit::{
    ENTRY_COMMANDS_MAX, ENTRY_COMMANDS_MIN, EntryLimit,
};
use sidelock::leader::proposals::proposal_queue::{
    EntryContents, ProposalQueue, QUEUED_CLAIMS_MAX, ReplyReceiver, SidecarKey,
};
use sidelock::table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock::table::command::{
    Acquire, Change, Command, DurableRelease, LeaseRenewal, OpenSession, Operation, Release,
    Renewal, SequencedOperation, Take, Transaction,
};
use sidelock::table::id::{
    ClaimId, ClaimRef, Generation, LockName, RenewalNumber, Seq, SessionId, SessionKey,
};
use sidelock::table::team::Team;
use sidelock::wire::convert::durable::DurableRequest;
use sidelock::wire::query_class::QueryClass;
use sidelock::wire::v1;
use sidelock::wire::v1::query::Query;
use sidelock::wire::v1::query_reply::Reply;

use crate::client::{Client, cluster};

const ROOM: usize = ENTRY_COMMANDS_MIN;
const BUSY: SidecarKey = Some(SessionKey(1));
const QUIET: SidecarKey = Some(SessionKey(2));
const CLAIM: ClaimRef = ClaimRef {
    session: SessionId(1),
    seq: Seq(1),
};

/// A receiver by which a test recognises its request.
#[derive(Debug)]
struct Label(&'static str);

impl ReplyReceiver for Label {
    fn is_waiting(&self) -> bool {
        self.0 != "gone"
    }
}

#[derive(Default)]
struct Leader(ProposalQueue<Label>);

impl Leader {
    fn push(&mut self, sidecar: SidecarKey, label: &'static str, command: Command) {
        let queued = self.0.push_command(sidecar, command, Label(label));
        queued.expect("there is room");
    }

    fn flood(&mut self, sidecar: SidecarKey, count: usize, command: &Command) {
        (0..count).for_each(|_| self.push(sidecar, "flood", command.clone()));
    }

    fn renew_lease(&mut self, sidecar: SidecarKey, label: &'static str, value: Option<&str>) {
        let renewal = LeaseRenewal {
            claim: CLAIM,
            ttl_ms: 0,
            based_on: RenewalNumber(1),
            value: value.map(Into::into),
            is_last: false,
            requested_ttl_ms: None,
            is_confirmation: false,
        };
        let queued = self.0.push_lease_renewal(sidecar, renewal, Label(label));
        queued.expect("there is room");
    }

    fn renew_session(&mut self, label: &'static str) {
        let renewal = Renewal {
            session: SessionId(1),
            generation: Generation(1),
            number: RenewalNumber(1),
            acked: RenewalNumber(0),
            requests_rest: false,
        };
        self.0.push_renewal(renewal, Label(label));
    }

    fn push_timer_command(&mut self, label: &'static str, command: Command) {
        let queued = self.0.push_timer_command(command, Label(label));
        queued.expect("there is room");
    }

    fn take_entry(&mut self, room: usize) -> EntryContents<Label> {
        let mut entry = EntryContents::default();
        self.0.fill_entry(&mut entry, room);
        entry
    }

    fn next_entry(&mut self) -> Vec<&'static str> {
        let receivers = self.take_entry(ROOM).receivers;
        receivers.into_iter().map(|label| label.0).collect()
    }

    /// All remaining requests in the order of the log.
    fn log(&mut self) -> Vec<&'static str> {
        let entries = std::iter::repeat_with(|| self.next_entry());
        entries.take_while(|it| !it.is_empty()).flatten().collect()
    }
}

fn without_flood(mut labels: Vec<&'static str>) -> Vec<&'static str> {
    labels.retain(|label| *label != "flood");
    labels
}

fn id(text: &str) -> ClaimId {
    ClaimId::parse(&format!("{text}-0123456789abcdef")).expect("valid")
}

fn acquire(name: &str) -> Acquire {
    Acquire {
        info: ClaimInfo::new(id(name)),
        locks: vec![LockRequest {
            name: LockName::parse(name).expect("valid"),
            mode: Mode::Exclusive,
        }],
        wait: false,
        metadata: BTreeMap::new(),
        value: None,
        accepts_turn: false,
    }
}

fn operate(operation: Operation) -> Command {
    Command::Operate(SequencedOperation {
        session: SessionId(1),
        generation: Generation(1),
        seq: Seq(1),
        acked: Seq(0),
        operation,
    })
}

fn session_claim() -> Command {
    operate(Operation::Acquire(acquire("a")))
}

fn session_release() -> Command {
    operate(Operation::Release(Release {
        claim: Seq(1),
        cause: EndCause::Released,
        waited_ms: 0,
        held_ms: 0,
        keeps_turn: false,
    }))
}

pub fn take(name: &str) -> Box<Take> {
    Box::new(Take {
        session: SessionId(1),
        attempt: 1,
        fingerprint: 1,
        acquire: acquire(name),
        ttl_ms: 60_000,
        min_hold_ms: 0,
        hold_max_ms: None,
    })
}

pub fn release(name: &str) -> DurableRelease {
    DurableRelease {
        team: Team::default(),
        id: id(name),
        attempt: None,
        cause: EndCause::Released,
        is_unused: false,
        checked_claim: None,
    }
}

fn transaction(changes: Vec<Change>) -> Box<Transaction> {
    Box::new(Transaction {
        session: SessionId(1),
        attempt: 1,
        compares: Vec::new(),
        changes,
    })
}

fn key_renewal() -> Change {
    Change::Renew {
        id: id("key"),
        ttl_ms: 1_000,
    }
}

fn renew_key() -> Command {
    Command::Transact(transaction(vec![key_renewal()]))
}

fn expiry() -> Command {
    Command::ExpireLeases(vec![(CLAIM, RenewalNumber(1))])
}

#[test]
fn a_quiet_sidecar_gets_into_the_next_entry() {
    let floods = [
        session_claim(),
        session_release(),
        Command::Take(take("a")),
        renew_key(),
    ];
    for flood in floods {
        let mut leader = Leader::default();
        leader.flood(BUSY, 1_000, &flood);
        (0..1_000).for_each(|_| leader.renew_lease(BUSY, "flood", None));
        leader.push(QUIET, "claim", session_claim());
        leader.push(QUIET, "key", renew_key());
        leader.renew_lease(QUIET, "lease", None);
        leader.renew_session("session");
        let entry = leader.next_entry();
        assert_eq!(entry.len(), ROOM + 1);
        assert_eq!(without_flood(entry), ["session", "lease", "key", "claim"]);
    }
}

#[test]
fn renewals_and_releases_pass_claims() {
    let mut leader = Leader::default();
    for sidecar in 10..1_000 {
        leader.flood(Some(SessionKey(sidecar)), 2, &session_claim());
    }
    leader.flood(BUSY, 1_000, &Command::Take(take("a")));
    leader.push(BUSY, "key", renew_key());
    leader.push(BUSY, "durable", Command::ReleaseDurable(release("b")));
    leader.push(QUIET, "session", session_release());
    assert_eq!(leader.next_entry()[..3], ["key", "session", "durable"]);
}

#[test]
fn within_an_entry_the_claims_of_all_sidecars_are_in_order_of_arrival() {
    let mut leader = Leader::default();
    leader.push(BUSY, "first", session_claim());
    leader.push(BUSY, "its release", session_release());
    leader.push(BUSY, "second", Command::Take(take("a")));
    leader.push(QUIET, "release", session_release());
    leader.push(QUIET, "third", session_claim());
    assert_eq!(
        leader.next_entry(),
        ["release", "first", "its release", "second", "third"]
    );
}

#[test]
fn within_an_entry_the_transactions_of_a_sidecar_keep_their_order() {
    let set_key = Command::Transact(transaction(vec![Change::Take(take("a"))]));
    let delete_key = Command::Transact(transaction(vec![Change::Release { id: id("b") }]));
    let mut leader = Leader::default();
    leader.push(BUSY, "set", set_key.clone());
    leader.push(BUSY, "delete", delete_key);
    leader.push(QUIET, "other", session_release());
    assert_eq!(leader.next_entry(), ["other", "set", "delete"]);
    // A renewal still passes the takes that do not fit.
    leader.flood(BUSY, 2 * ROOM, &set_key);
    leader.push(BUSY, "renew", renew_key());
    assert!(leader.next_entry().contains(&"renew"));
}

#[test]
fn a_session_keeps_its_order_and_a_new_stream_follows_the_older_ones() {
    let mut leader = Leader::default();
    leader.flood(BUSY, 100, &session_claim());
    leader.push(BUSY, "claim", session_claim());
    leader.push(BUSY, "gone", session_claim());
    leader.push(BUSY, "release", session_release());
    let open = Command::OpenSession(OpenSession {
        key: SessionKey(1),
        ttl_ms: 10_000,
        identity: "pod".into(),
        generation: Generation(1),
        principal: None,
        name_prefix: "".into(),
    });
    leader.push(BUSY, "open", open);
    assert_eq!(leader.log()[100..], ["claim", "release", "open"]);
}

#[test]
fn a_release_stays_behind_the_request_for_its_claim() {
    let set_key = Command::Transact(transaction(vec![Change::Take(take("b"))]));
    // The release has another key if the sidecar has opened a new session meanwhile.
    for (request, releasing) in [(Command::Take(take("b")), BUSY), (set_key, QUIET)] {
        let mut leader = Leader::default();
        leader.flood(BUSY, 100, &session_claim());
        leader.push(BUSY, "request", request);
        leader.push(releasing, "release", Command::ReleaseDurable(release("b")));
        assert_eq!(leader.log()[100..], ["request", "release"]);
        // Afterwards, a release of this claim passes again.
        leader.flood(BUSY, 100, &session_claim());
        leader.push(BUSY, "release", Command::ReleaseDurable(release("b")));
        assert_eq!(leader.next_entry()[0], "release");
    }
}

#[test]
fn an_expiry_waits_for_earlier_renewals_of_every_kind() {
    let renewals: [fn(&mut Leader); 4] = [
        |leader| leader.renew_session("renewal"),
        |leader| leader.renew_lease(BUSY, "renewal", None),
        |leader| leader.push(BUSY, "renewal", renew_key()),
        |leader| {
            let changes = vec![key_renewal(), Change::Take(take("b"))];
            leader.push(BUSY, "renewal", Command::Transact(transaction(changes)));
        },
    ];
    for renew in renewals {
        let mut leader = Leader::default();
        (0..10_000).for_each(|_| renew(&mut leader));
        let (session, renewal) = (SessionId(1), RenewalNumber(1));
        leader.push_timer_command("session", Command::Expire { session, renewal });
        leader.push_timer_command("lease", expiry());
        leader.push(QUIET, "overdue key", expiry());
        assert_eq!(leader.log()[10_000..], ["session", "lease", "overdue key"]);
    }
}

#[test]
fn floods_do_not_starve_the_timers_nor_the_reverse() {
    let mut leader = Leader::default();
    leader.flood(BUSY, 1_000, &session_claim());
    leader.push_timer_command("expiry", expiry());
    (0..1_000).for_each(|_| leader.renew_lease(BUSY, "flood", None));
    leader.flood(BUSY, 1_000, &renew_key());
    assert_eq!(without_flood(leader.next_entry()), ["expiry"]);

    let mut leader = Leader::default();
    (0..1_000).for_each(|_| leader.push_timer_command("flood", expiry()));
    leader.push(QUIET, "claim", session_claim());
    assert_eq!(leader.next_entry()[0], "claim");
}

#[test]
fn a_full_queue_refuses_only_claims_of_the_busiest_sidecars() {
    let mut leader = Leader::default();
    leader.flood(BUSY, QUEUED_CLAIMS_MAX, &session_claim());
    for claim in [session_claim(), Command::Take(take("b"))] {
        assert!(leader.0.push_command(BUSY, claim, Label("")).is_err());
    }
    leader.flood(QUIET, 1_000, &session_claim());
    leader.push(BUSY, "", session_release());
    leader.push(BUSY, "", renew_key());
    leader.renew_lease(BUSY, "", None);
    assert_eq!(leader.0.take_receivers().count(), QUEUED_CLAIMS_MAX + 1_003);
}

#[test]
fn renewals_beyond_a_limit_go_into_the_next_command() {
    let command_sizes = |count: usize, value_every: usize| {
        let mut leader = Leader::default();
        for number in 1..=count {
            leader.renew_lease(BUSY, "", (number % value_every == 0).then_some("value"));
        }
        let entries = std::iter::repeat_with(|| leader.take_entry(ENTRY_COMMANDS_MAX).commands);
        let commands = entries.take_while(|it| !it.is_empty()).flatten();
        let sizes = commands.map(|command| match command {
            Command::RenewLeases(renewals) => renewals.len(),
            other => panic!("not renewals: {other:?}"),
        });
        sizes.collect::<Vec<_>>()
    };
    assert_eq!(command_sizes(300, 1), [128, 128, 44]);
    assert_eq!(command_sizes(300, 2), [256, 44]);
    assert_eq!(command_sizes(1_500, 100), [1_024, 476]);
}

/// The limits for the last ten of 40 full entries. A command takes 5 µs, and the process is stopped for `stop_ms` after every 5 ms.
fn settled_limits(limit: &mut EntryLimit, stop_ms: u64) -> Vec<usize> {
    let mut run_us = 0;
    let limits = (0..40).map(|_| {
        let commands = limit.commands_max();
        let work_us = 5 * commands as u64;
        let stops = (run_us + work_us) / 5_000 - run_us / 5_000;
        run_us += work_us;
        let work = Duration::from_micros(work_us) + Duration::from_millis(stops * stop_ms);
        limit.record(commands, work);
        commands
    });
    limits.collect::<Vec<_>>().split_off(30)
}

#[test]
fn entries_shrink_while_the_leader_is_slow() {
    let mut limit = EntryLimit::default();
    assert_eq!(settled_limits(&mut limit, 0), [ENTRY_COMMANDS_MAX; 10]);
    let throttled = settled_limits(&mut limit, 95);
    let is_short = |commands: &usize| (300..1_000).contains(commands);
    assert!(throttled.iter().all(is_short), "{throttled:?}");
    limit.record(1, Duration::from_secs(3_600));
    assert!(limit.commands_max() < 2 * ENTRY_COMMANDS_MIN);
    assert_eq!(settled_limits(&mut limit, 0), [ENTRY_COMMANDS_MAX; 10]);
}

fn requests_by_class() -> Vec<(DurableRequest, QueryClass)> {
    let get = |wait_ms| DurableRequest::Get {
        id: id("a"),
        after_revision: Default::default(),
        wait_ms,
    };
    let renew = DurableRequest::Renew {
        id: id("a"),
        ttl_ms: 0,
        value: None,
        is_confirmation: false,
    };
    let transact = |changes| DurableRequest::Transact(transaction(changes));
    vec![
        (DurableRequest::Take(take("a")), QueryClass::Claim),
        (renew, QueryClass::Upkeep),
        (get(0), QueryClass::Lookup),
        (get(1), QueryClass::GrantWait),
        (transact(Vec::new()), QueryClass::Lookup),
        (transact(vec![key_renewal()]), QueryClass::Upkeep),
        (transact(vec![Change::Take(take("b"))]), QueryClass::Claim),
        (DurableRequest::Release(release("a")), QueryClass::Upkeep),
        (DurableRequest::ListConsents, QueryClass::Read),
    ]
}

#[test]
fn sidecars_and_nodes_agree_on_the_class_of_a_request() {
    for (request, class) in requests_by_class() {
        let query = v1::Query {
            query: Some(Query::Durable((&request).into())),
            ..v1::Query::default()
        };
        let classes = [
            QueryClass::of_request(&request),
            QueryClass::of_query(&query),
        ];
        assert_eq!(classes, [class; 2], "{request:?}");
    }
}

#[tokio::test]
async fn a_node_that_refuses_reads_of_a_sidecar_serves_its_durable_claims() {
    const FIRST_POLL: u64 = 1 << 32;
    const LAST_POLL: u64 = FIRST_POLL + 17_000;
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, 300_000).await;
    let poll = |id| v1::Query {
        id,
        linearizable: false,
        query: Some(Query::GetLock(v1::GetLock {
            name: "watched".into(),
            after_revision: u64::MAX,
            wait_ms: 60_000,
        })),
    };
    one.send(v1::SidecarFrame {
        queries: (FIRST_POLL..=LAST_POLL).map(poll).collect(),
        ..v1::SidecarFrame::default()
    })
    .await;
    let overloaded = Some(Reply::Error(v1::QueryError::Overloaded.into()));
    assert_eq!(one.answer(LAST_POLL).await.reply, overloaded);
    for (request, class) in requests_by_class() {
        let query = one.query(true, Query::Durable((&request).into())).await;
        let is_refused = one.answer(query).await.reply == overloaded;
        assert_eq!(is_refused, class == QueryClass::Read, "{request:?}");
    }
}

#[test]
fn an_expiry_for_a_wanted_lock_passes_claims_but_no_renewal() {
    let mut leader = Leader::default();
    leader.renew_session("session");
    leader.renew_lease(BUSY, "lease", None);
    leader.renew_lease(BUSY, "lease", None);
    leader.push(QUIET, "claim", session_claim());
    leader.push(BUSY, "key", renew_key());
    let mut entry = leader.take_entry(ROOM);
    leader.0.insert_early(&mut entry, expiry(), Label("expiry"));
    leader.renew_lease(BUSY, "waiting", None);
    leader
        .0
        .insert_early(&mut entry, expiry(), Label("dropped"));
    let labels: Vec<_> = entry.receivers.iter().map(|label| label.0).collect();
    assert_eq!(
        labels,
        ["session", "lease", "lease", "key", "expiry", "claim"]
    );
    assert_eq!(entry.commands[3], expiry());
}

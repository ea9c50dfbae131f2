//! When the pure leader proposes an entry, and which hints the entry gets.

use std::time::Duration;

use sidelock_leader::proposals::next_entry::{Proposal, Proposals};
use sidelock_leader::proposals::proposal_queue::ReplyReceiver;
use sidelock_leader::{Leader, NextEntry};
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock_table::command::{
    Acquire, Command, OpenSession, Operation, Release, SequencedOperation,
};
use sidelock_table::id::{ClaimId, Generation, LockName, Seq, SessionId, SessionKey};
use sidelock_table::reply::Reply;
use sidelock_table::version::NEWEST;
use sidelock_table::views::name_filter::NameFilter;

#[derive(Default)]
struct Receiver;

impl ReplyReceiver for Receiver {
    fn is_waiting(&self) -> bool {
        true
    }
}

/// A leader whose entries commit at once, with one session.
struct Cluster {
    leader: Leader,
    proposals: Proposals<Receiver>,
    table: Table,
    index: u64,
    now: Instant,
    session: SessionId,
    seq: u64,
}

fn name(lock: &str) -> LockName {
    LockName::parse(lock).expect("a name")
}

impl Cluster {
    fn of_version(version: u32) -> Self {
        let mut table = Table::default();
        table.apply(1, &Command::SetTableVersion(version));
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
        Self {
            leader: Leader::default(),
            proposals: Proposals::default(),
            table,
            index: 2,
            now: Instant::default() + Duration::from_secs(1),
            session,
            seq: 0,
        }
    }

    fn push(&mut self, operation: Operation, is_async: bool) -> Seq {
        self.seq += 1;
        let operation = SequencedOperation {
            session: self.session,
            generation: Generation(1),
            seq: Seq(self.seq),
            acked: Seq(0),
            operation,
        };
        let proposal = Proposal::of_operation(operation, is_async);
        assert!(self.proposals.push(None, proposal, Receiver).is_ok());
        Seq(self.seq)
    }

    fn request(&self, lock: &str) -> Acquire {
        let (name, mode) = (name(lock), Mode::Exclusive);
        Acquire {
            info: ClaimInfo::new(ClaimId::parse(&format!("c{}", self.seq)).expect("an id")),
            locks: [LockRequest { name, mode }].into(),
            wait: true,
            metadata: [].into(),
            value: None,
        }
    }

    fn acquire(&mut self, lock: &str) -> Seq {
        self.push(Operation::Acquire(self.request(lock)), false)
    }

    fn delegate(&mut self, lock: &str) {
        let (acquire, block_size) = (self.request(lock), 100);
        self.push(
            Operation::Delegate {
                acquire,
                block_size,
            },
            false,
        );
        self.commit();
    }

    /// Takes and releases a lock twice, so that the next claim earns its delegation.
    fn use_twice(&mut self, lock: &str) {
        for _ in 0..2 {
            let claim = self.acquire(lock);
            self.release(claim, false);
            self.commit();
        }
    }

    fn release(&mut self, claim: Seq, is_async: bool) {
        let release = Release {
            claim,
            cause: EndCause::Released,
            waited_ms: 0,
            held_ms: 0,
        };
        self.push(Operation::Release(release), is_async);
    }

    /// Applies the next entry, and returns the number of its commands. 0 if the leader waits.
    fn commit(&mut self) -> usize {
        let (leader, table) = (&mut self.leader, (&self.table, self.index));
        let next = leader.next_entry(self.now, table, &mut self.proposals, &|_, _| Vec::new());
        let NextEntry::Propose(entry) = next else {
            return 0;
        };
        self.index += 1;
        let apply = |command| self.table.apply(self.index, command).1;
        let effects: Vec<_> = entry.commands.iter().flat_map(apply).collect();
        leader.on_applied(self.now, &self.table, &effects, None);
        entry.commands.len()
    }

    fn is_delegated(&self, lock: &str) -> bool {
        let held = self.table.lock(&name(lock)).expect("the lock is held");
        assert!(!held.holders.is_empty() && held.queue.is_empty());
        !self.table.delegations_of(&name(lock)).is_empty()
    }
}

/// The lock `a` has just changed hands, and its last holder has released it asynchronously.
fn cluster_with_waiting_release() -> Cluster {
    let mut cluster = Cluster::of_version(NEWEST);
    let claims = [cluster.acquire("a"), cluster.acquire("a")];
    cluster.commit();
    cluster.release(claims[0], true);
    assert_eq!(cluster.commit(), 1, "a waiter needs this release");
    cluster.release(claims[1], true);
    assert_eq!(cluster.commit(), 0);
    cluster
}

#[test]
fn an_asynchronous_release_shares_the_next_entry() {
    for lock in ["a", "b"] {
        let mut cluster = cluster_with_waiting_release();
        let claim = cluster.acquire(lock);
        assert_eq!(cluster.commit(), 2);
        cluster.release(claim, false);
        assert_eq!(cluster.commit(), 1, "the caller waits for this release");
    }
}

#[test]
fn an_asynchronous_release_gets_its_own_entry_after_a_flush_or_a_short_time() {
    let mut cluster = cluster_with_waiting_release();
    cluster.proposals.flush_releases();
    assert_eq!(cluster.commit(), 1);
    let mut cluster = cluster_with_waiting_release();
    cluster.now = cluster.now + Duration::from_millis(1);
    assert_eq!(cluster.commit(), 1);
}

#[test]
fn no_lock_is_delegated_while_a_list_covers_it() {
    for (version, pauses_queued) in [(NEWEST, true), (4, false)] {
        let (mut cluster, listed) = (Cluster::of_version(version), NameFilter::new(["shop/"]));
        let locks = ["shop/queued", "shop/new", "bank/new", "shop/later"];
        locks.iter().for_each(|it| cluster.use_twice(it));
        let holder = cluster.acquire("shop/queued");
        cluster.delegate("shop/queued");
        // Of two lists, one still runs.
        cluster.leader.delegation_pauses().begin(&listed);
        cluster.leader.delegation_pauses().begin(&listed);
        cluster.leader.delegation_pauses().end(&listed);
        cluster.release(holder, false);
        cluster.delegate("shop/new");
        cluster.delegate("bank/new");
        cluster.leader.delegation_pauses().end(&listed);
        cluster.delegate("shop/later");
        assert_eq!(
            locks.map(|it| cluster.is_delegated(it)),
            [!pauses_queued, false, true, true]
        );
    }
}

/// A sidecar before 0.6.0 asks at its second use, whatever the leader has replied.
#[test]
fn only_the_third_claim_in_a_row_gets_a_delegation_at_every_table_version() {
    for version in 0..=NEWEST {
        let mut cluster = Cluster::of_version(version);
        cluster.use_twice("rested");
        cluster.now = cluster.now + Duration::from_secs(2);
        cluster.use_twice("third");
        let once = cluster.acquire("second");
        cluster.release(once, false);
        let locks = ["second", "third", "rested"];
        locks.iter().for_each(|it| cluster.delegate(it));
        assert_eq!(
            locks.map(|it| cluster.is_delegated(it)),
            [false, true, false]
        );
    }
}

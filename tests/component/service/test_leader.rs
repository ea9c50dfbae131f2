//! Drives the pure leader and a table by hand.

use std::collections::VecDeque;
use std::time::Duration;

use sidelock_leader::proposals::next_entry::{Proposal, Proposals};
use sidelock_leader::proposals::proposal_queue::{EntryContents, ReplyReceiver};
use sidelock_leader::{Leader, NextEntry};
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock_table::command::{
    Acquire, Command, OpenSession, Operation, Release, SequencedOperation,
};
use sidelock_table::id::{ClaimId, Generation, LockName, Seq, SessionId, SessionKey};
use sidelock_table::reply::Reply;

#[derive(Default)]
pub struct Receiver {
    pub gets_reply: bool,
}

const CALLER: Receiver = Receiver { gets_reply: true };

impl ReplyReceiver for Receiver {
    fn is_waiting(&self) -> bool {
        true
    }
}

/// Operations belong to the newest session.
pub struct Cluster {
    pub leader: Leader,
    pub proposals: Proposals<Receiver>,
    pub table: Table,
    index: u64,
    /// Each with the time of its proposal.
    pub in_flight: VecDeque<(Instant, EntryContents<Receiver>)>,
    pub now: Instant,
    pub session: SessionId,
    pub seq: u64,
}

pub fn name(lock: &str) -> LockName {
    LockName::parse(lock).expect("a name")
}

impl Cluster {
    pub fn of_version(version: u32) -> Self {
        let mut table = Table::default();
        table.apply(1, &Command::SetTableVersion(version));
        let mut cluster = Self {
            leader: Leader::default(),
            proposals: Proposals::default(),
            table,
            index: 1,
            in_flight: VecDeque::new(),
            now: Instant::default() + Duration::from_secs(1),
            session: SessionId(0),
            seq: 0,
        };
        cluster.open_session(1);
        cluster
    }

    pub fn open_session(&mut self, key: u8) {
        self.index += 1;
        let open = Command::OpenSession(OpenSession {
            key: SessionKey(key.into()),
            ttl_ms: 10_000,
            identity: "pod".into(),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        });
        let Reply::SessionOpened { session, .. } = self.table.apply(self.index, &open).0 else {
            panic!("no session");
        };
        (self.session, self.seq) = (session, 0);
    }

    pub fn pass(&mut self, ms: u64) {
        self.now = self.now + Duration::from_millis(ms);
    }

    pub fn push_command(&mut self, command: Command) {
        assert!(
            self.proposals
                .push(None, Proposal::Command(command), CALLER)
                .is_ok()
        );
    }

    pub fn push(&mut self, operation: Operation, is_async: bool) -> Seq {
        self.seq += 1;
        let operation = SequencedOperation {
            session: self.session,
            generation: Generation(1),
            seq: Seq(self.seq),
            acked: Seq(0),
            operation,
        };
        let proposal = Proposal::of_operation(operation, is_async);
        assert!(self.proposals.push(None, proposal, CALLER).is_ok());
        Seq(self.seq)
    }

    pub fn request(&self, lock: &str) -> Acquire {
        let (name, mode) = (name(lock), Mode::Exclusive);
        Acquire {
            info: ClaimInfo::new(ClaimId::parse(&format!("c{}", self.seq)).expect("an id")),
            locks: [LockRequest { name, mode }].into(),
            wait: true,
            metadata: [].into(),
            value: None,
            accepts_turn: false,
        }
    }

    pub fn acquire(&mut self, lock: &str) -> Seq {
        self.push(Operation::Acquire(self.request(lock)), false)
    }

    pub fn delegate(&mut self, lock: &str) {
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
    pub fn use_twice(&mut self, lock: &str) {
        for _ in 0..2 {
            let claim = self.acquire(lock);
            self.release(claim, false);
            self.commit();
        }
    }

    pub fn release(&mut self, claim: Seq, is_async: bool) {
        let release = Release {
            claim,
            cause: EndCause::Released,
            waited_ms: 0,
            held_ms: 0,
            keeps_turn: false,
        };
        self.push(Operation::Release(release), is_async);
    }

    /// Applies the next entry, and returns the number of its commands. 0 if the leader waits.
    pub fn commit(&mut self) -> usize {
        let count = self.propose();
        if count > 0 {
            self.apply();
        }
        count
    }

    pub fn propose(&mut self) -> usize {
        let (leader, table) = (&mut self.leader, (&self.table, self.index));
        let next = leader.next_entry(self.now, table, &mut self.proposals, &|_, _| Vec::new());
        let NextEntry::Propose(entry) = next else {
            return 0;
        };
        let count = entry.commands.len();
        self.in_flight.push_back((self.now, entry));
        count
    }

    /// The leader's disk has all entries.
    pub fn sync(&mut self) {
        for (_, entry) in &mut self.in_flight {
            if let Some(number) = entry.awaited_sync.take() {
                self.proposals.record_sync(number);
            }
        }
    }

    /// Applies the oldest entry in flight.
    pub fn apply(&mut self) {
        let proposed_at = self.apply_unnoticed();
        self.proposals.finish_entry(self.now, true);
        self.leader.on_committed(self.now, proposed_at);
    }

    /// The same for an entry that the proposer has given up on. Returns the time of its proposal.
    pub fn apply_unnoticed(&mut self) -> Instant {
        let (proposed_at, entry) = self.in_flight.pop_front().expect("an entry");
        self.index += 1;
        let apply = |command| self.table.apply(self.index, command).1;
        let effects: Vec<_> = entry.commands.iter().flat_map(apply).collect();
        self.leader
            .on_applied(self.now, &self.table, &effects, None);
        proposed_at
    }

    pub fn is_delegated(&self, lock: &str) -> bool {
        let held = self.table.lock(&name(lock)).expect("the lock is held");
        assert!(!held.holders.is_empty() && held.queue.is_empty());
        !self.table.delegations_of(&name(lock)).is_empty()
    }
}

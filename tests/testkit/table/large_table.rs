//! A lock table with as many claims as the API allows: ten thousand in a queue, with 64 locks each.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::deadlock::background_search::BackgroundSearch;
use sidelock_table::deadlock::found_deadlock::FoundDeadlock;
use sidelock_table::id::*;
use sidelock_table::team::TeamClaimId;
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

/// The greatest number of claims that wait for one lock.
pub const WAITERS: usize = 10_000;
/// The greatest number of locks of one claim.
pub const LOCKS: usize = 64;

/// A lock table that measures the work of its commands.
#[derive(Clone, Default)]
pub struct LargeTable {
    pub table: Table,
    /// The most steps that a command took, and that command.
    pub longest_command: (usize, String),
    index: u64,
    seqs: BTreeMap<SessionId, u64>,
}

/// A request for some locks.
#[derive(Clone)]
pub struct ClaimRequest {
    pub locks: Vec<LockRequest>,
    pub owner: Option<String>,
    pub priority: u8,
    pub wait: bool,
}

/// Requests `count` locks with names under `prefix`.
pub fn locks(prefix: &str, count: usize, mode: Mode) -> Vec<LockRequest> {
    let name = |at| LockName::parse(&format!("{prefix}/{at}")).expect("a lock's name");
    let requests = (0..count).map(|at| LockRequest {
        name: name(at),
        mode,
    });
    requests.collect()
}

pub fn waits(locks: &[LockRequest]) -> ClaimRequest {
    ClaimRequest {
        locks: locks.to_vec(),
        owner: None,
        priority: 0,
        wait: true,
    }
}

impl ClaimRequest {
    pub fn of(self, owner: &str) -> Self {
        let owner = Some(owner.to_owned());
        Self { owner, ..self }
    }

    pub fn acquire(self, seq: u64) -> Acquire {
        let id = ClaimId::parse(&format!("c{seq}")).expect("a claim id");
        let mut info = ClaimInfo::new(id);
        info.priority = self.priority;
        if let Some(owner) = self.owner {
            info.owner = OwnerId::parse(&owner).expect("an owner");
        }
        Acquire {
            info,
            locks: self.locks,
            wait: self.wait,
            metadata: BTreeMap::new(),
            value: None,
            accepts_turn: false,
        }
    }
}

impl LargeTable {
    pub fn with_sessions(count: u128) -> (Self, Vec<SessionId>) {
        let mut test = Self::default();
        test.apply(&Command::SetTableVersion(sidelock_table::version::NEWEST));
        let sessions = (1..=count).map(|key| test.open(key)).collect();
        (test, sessions)
    }

    pub fn open(&mut self, key: u128) -> SessionId {
        let open = OpenSession {
            key: SessionKey(key),
            ttl_ms: 10_000,
            identity: format!("pod-{key}").into(),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        };
        match self.apply(&Command::OpenSession(open)).0 {
            Reply::SessionOpened { session, .. } => session,
            other => panic!("no session: {other:?}"),
        }
    }

    pub fn apply(&mut self, command: &Command) -> (Reply, Vec<Effect>) {
        self.index += 1;
        let result = self.table.apply(self.index, command);
        let steps = self.table.last_command_steps();
        if steps > self.longest_command.0 {
            self.longest_command = (steps, format!("{command:?}").chars().take(300).collect());
        }
        if self.table.unstored_percent() >= 100 {
            self.table.take_changes(); // as the storage does
        }
        result
    }

    pub fn operation(&mut self, session: SessionId, operation: Operation) -> Command {
        let seq = self.seqs.entry(session).or_insert(0);
        *seq += 1;
        Command::Operate(SequencedOperation {
            session,
            generation: Generation(1),
            seq: Seq(*seq),
            acked: Seq(*seq - 1),
            operation,
        })
    }

    pub fn operate(
        &mut self,
        session: SessionId,
        operation: Operation,
    ) -> (OperationReply, Vec<Effect>) {
        let command = self.operation(session, operation);
        match self.apply(&command) {
            (Reply::Operated(SequencedReply::Applied(reply)), effects) => (reply, effects),
            other => panic!("not applied: {other:?}"),
        }
    }

    pub fn next(&self, session: SessionId) -> ClaimRef {
        let seq = Seq(self.seqs.get(&session).copied().unwrap_or(0) + 1);
        ClaimRef { session, seq }
    }

    /// Requests locks. Returns the reference of the claim with the reply.
    pub fn take(
        &mut self,
        session: SessionId,
        request: ClaimRequest,
    ) -> (ClaimRef, OperationReply) {
        let name = self.next(session);
        let acquire = Operation::Acquire(request.acquire(name.seq.0));
        (name, self.operate(session, acquire).0)
    }

    /// Requests a lock as a delegation.
    pub fn delegate(
        &mut self,
        session: SessionId,
        request: ClaimRequest,
    ) -> (ClaimRef, OperationReply) {
        let name = self.next(session);
        let (acquire, block) = (request.acquire(name.seq.0), 16);
        let delegate = Operation::Delegate {
            acquire,
            block_size: block,
        };
        (name, self.operate(session, delegate).0)
    }

    pub fn granted(&mut self, session: SessionId, request: ClaimRequest) -> ClaimRef {
        match self.take(session, request) {
            (name, OperationReply::Granted(_)) => name,
            other => panic!("not granted: {other:?}"),
        }
    }

    pub fn queued(&mut self, session: SessionId, request: ClaimRequest) -> ClaimRef {
        match self.take(session, request) {
            (name, OperationReply::Queued { .. }) => name,
            other => panic!("not queued: {other:?}"),
        }
    }

    pub fn release(&mut self, claim: ClaimRef) -> Vec<Effect> {
        self.operate(claim.session, release(claim)).1
    }

    /// Serves the deferred queues, as the leader does. Returns the effects.
    pub fn serve_deferred_queues(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        while self.table.has_deferred_queues() {
            effects.extend(self.apply(&Command::ServeQueues).1);
        }
        effects
    }

    /// Runs the background search for deadlocks, as the leader does. Returns the effects.
    pub fn search_deadlocks(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        loop {
            let found = self.find_deadlocks();
            if found.is_empty() {
                return effects;
            }
            for deadlock in found {
                if let Some(command) = self.command_for(deadlock) {
                    effects.extend(self.apply(&command).1);
                }
            }
        }
    }

    /// The results of one background search.
    pub fn find_deadlocks(&self) -> Vec<FoundDeadlock> {
        let mut search = BackgroundSearch::begin(&self.table);
        while !search.copy(&self.table, 1_000) {}
        loop {
            if let Some(found) = search.search(1_000) {
                return found;
            }
        }
    }

    /// The command that the leader would propose next to end this deadlock.
    pub fn command_for(&self, deadlock: FoundDeadlock) -> Option<Command> {
        deadlock.into_command(&self.table, self.index)
    }

    /// Takes a durable claim with this id.
    pub fn durable(&mut self, session: SessionId, id: &str, request: ClaimRequest) -> ClaimRef {
        let take = durable_request(session, id, request);
        let id = take.id().clone();
        self.apply(&Command::Take(take));
        self.table
            .durable_claim(&TeamClaimId::without_team(&id))
            .expect("it holds or waits")
    }

    /// Panics if any command took more than `limit` steps.
    pub fn assert_steps_below(&self, limit: usize) {
        let (steps, command) = &self.longest_command;
        assert!(*steps <= limit, "{steps} steps for {command}");
    }
}

pub fn durable_request(session: SessionId, id: &str, request: ClaimRequest) -> Box<Take> {
    let mut acquire = request.acquire(0);
    acquire.info.claim_id = ClaimId::parse(id).expect("a claim id");
    Box::new(Take {
        session,
        attempt: 1,
        fingerprint: 1,
        acquire,
        ttl_ms: 60_000,
        min_hold_ms: 0,
        hold_max_ms: None,
    })
}

pub fn release(claim: ClaimRef) -> Operation {
    Operation::Release(Release {
        claim: claim.seq,
        cause: EndCause::Released,
        waited_ms: 0,
        held_ms: 0,
        keeps_turn: false,
    })
}

/// The number of granted claims.
pub fn grants(effects: &[Effect]) -> usize {
    let granted = effects.iter();
    granted
        .filter(|effect| matches!(effect, Effect::Granted(_)))
        .count()
}

//! A lock table with sessions that number their operations. Every invariant is checked after each command.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::id::*;
use sidelock_table::invariants::checker;
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

pub const X: Mode = Mode::Exclusive;
pub const S: Mode = Mode::Shared;

pub fn permits(permits: u32, limit: u32) -> Mode {
    Mode::Semaphore { permits, limit }
}

#[derive(Default)]
pub struct TestTable {
    pub table: Table,
    pub log: Vec<Command>,
    pub seqs: BTreeMap<SessionId, u64>,
}

/// The options of a claim, except its locks.
#[derive(Clone, Copy)]
pub struct ClaimOptions {
    pub wait: bool,
    pub priority: u8,
    pub owner: Option<&'static str>,
}

pub const TRY: ClaimOptions = ClaimOptions {
    wait: false,
    priority: 0,
    owner: None,
};
pub const WAIT: ClaimOptions = ClaimOptions { wait: true, ..TRY };

pub fn owned(owner: &'static str) -> ClaimOptions {
    ClaimOptions {
        owner: Some(owner),
        ..WAIT
    }
}

impl TestTable {
    pub fn with_sessions(count: u128) -> (Self, Vec<SessionId>) {
        let mut test = Self::default();
        let sessions = (1..=count).map(|key| test.open(key)).collect();
        (test, sessions)
    }

    /// A table of this version, with one session.
    pub fn of_version(version: u32) -> (Self, SessionId) {
        let (mut test, sessions) = Self::with_sessions(1);
        test.apply(Command::SetTableVersion(version));
        (test, sessions[0])
    }

    /// Puts hints into the entry of the next command.
    pub fn hint(&mut self, hints: GrantHints) {
        self.table
            .apply(self.log.len() as u64 + 1, &Command::Hint(hints));
    }

    pub fn apply(&mut self, command: Command) -> (Reply, Vec<Effect>) {
        let result = self.table.apply(self.log.len() as u64 + 1, &command);
        self.log.push(command);
        checker::check(&self.table).expect("every invariant holds after every command");
        result
    }

    pub fn open(&mut self, key: u128) -> SessionId {
        self.open_under(key, "")
    }

    pub fn open_under(&mut self, key: u128, name_prefix: &str) -> SessionId {
        let open = OpenSession {
            key: SessionKey(key),
            ttl_ms: 10_000,
            identity: format!("pod-{key}").into(),
            generation: Generation(1),
            principal: None,
            name_prefix: name_prefix.into(),
        };
        match self.apply(Command::OpenSession(open)).0 {
            Reply::SessionOpened { session, .. } => session,
            other => panic!("no session: {other:?}"),
        }
    }

    pub fn operate(
        &mut self,
        session: SessionId,
        operation: Operation,
    ) -> (OperationReply, Vec<Effect>) {
        let seq = self.seqs.entry(session).or_insert(0);
        *seq += 1;
        let operate = operate(session, *seq, operation);
        match self.apply(Command::Operate(operate)) {
            (Reply::Operated(SequencedReply::Applied(reply)), effects) => (reply, effects),
            other => panic!("not applied: {other:?}"),
        }
    }

    /// Requests locks. Returns the reference of the claim with the reply.
    pub fn take(
        &mut self,
        session: SessionId,
        requests: &[(&str, Mode)],
        options: ClaimOptions,
    ) -> (ClaimRef, OperationReply) {
        let seq = self.seqs.get(&session).copied().unwrap_or(0) + 1;
        let name = ClaimRef {
            session,
            seq: Seq(seq),
        };
        (
            name,
            self.operate(session, acquire(seq, requests, options)).0,
        )
    }

    /// Requests locks that must be granted at once. Returns their tokens.
    pub fn granted(
        &mut self,
        session: SessionId,
        requests: &[(&str, Mode)],
        options: ClaimOptions,
    ) -> (ClaimRef, Vec<u64>) {
        match self.take(session, requests, options) {
            (name, OperationReply::Granted(grant)) => (name, numbers(&grant)),
            other => panic!("not granted: {other:?}"),
        }
    }

    /// Requests locks for which the claim must wait.
    pub fn queued(
        &mut self,
        session: SessionId,
        requests: &[(&str, Mode)],
        options: ClaimOptions,
    ) -> ClaimRef {
        match self.take(session, requests, options) {
            (name, OperationReply::Queued { .. }) => name,
            other => panic!("not queued: {other:?}"),
        }
    }

    pub fn refused(
        &mut self,
        session: SessionId,
        requests: &[(&str, Mode)],
        options: ClaimOptions,
    ) -> Refusal {
        match self.take(session, requests, options) {
            (_, OperationReply::Refused(refusal)) => refusal,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// Ends a claim. Returns the claims that were granted in the same log entry.
    pub fn release(&mut self, claim: ClaimRef, cause: EndCause) -> Vec<ClaimRef> {
        let release = Operation::Release(Release {
            claim: claim.seq,
            cause,
            waited_ms: 0,
            held_ms: 0,
            keeps_turn: false,
        });
        grants(&self.operate(claim.session, release).1)
    }

    pub fn expire(&mut self, session: SessionId, number: u64) -> (bool, Vec<Effect>) {
        let number = RenewalNumber(number);
        match self.apply(Command::Expire {
            session,
            renewal: number,
        }) {
            (Reply::Expired(expired), effects) => (expired, effects),
            other => panic!("unexpected reply to an expiry: {other:?}"),
        }
    }

    pub fn renew(&mut self, session: SessionId, number: u64) -> (RenewalReply, Vec<Effect>) {
        let renewal = Renewal {
            session,
            generation: Generation(1),
            number: RenewalNumber(number),
            acked: RenewalNumber(0),
            requests_rest: false,
        };
        match self.apply(Command::Renew(vec![renewal])) {
            (Reply::Renewed(replies), effects) => (replies[0], effects),
            other => panic!("unexpected reply to a renewal: {other:?}"),
        }
    }

    pub fn policy(&mut self, prefix: &str, policy: Policy) {
        let prefix = prefix.into();
        let policy = Some(policy);
        self.apply(Command::SetPolicy { prefix, policy });
    }

    pub fn verify(&self, lock: &str, token: u64) -> (bool, bool) {
        let found = self
            .table
            .verify_token(&name(lock), Token::new(token).expect("a token"));
        (found.is_current, found.is_held)
    }
}

pub fn operate(session: SessionId, seq: u64, operation: Operation) -> SequencedOperation {
    SequencedOperation {
        session,
        generation: Generation(1),
        seq: Seq(seq),
        acked: Seq(0),
        operation,
    }
}

pub fn acquire(id: u64, requests: &[(&str, Mode)], options: ClaimOptions) -> Operation {
    let id = format!("c{id}");
    let request = |(lock, mode): &(&str, Mode)| LockRequest {
        name: name(lock),
        mode: *mode,
    };
    Operation::Acquire(Acquire {
        info: ClaimInfo {
            owner: OwnerId::parse(options.owner.unwrap_or(&id)).expect("an owner"),
            priority: options.priority,
            ..ClaimInfo::new(ClaimId::parse(&id).expect("a claim id"))
        },
        locks: requests.iter().map(request).collect(),
        wait: options.wait,
        metadata: BTreeMap::new(),
        value: None,
        accepts_turn: false,
    })
}

pub fn name(text: &str) -> LockName {
    LockName::parse(text).expect("a lock's name")
}

pub fn numbers(grant: &Grant) -> Vec<u64> {
    grant.tokens.iter().map(|token| token.get()).collect()
}

pub fn grants(effects: &[Effect]) -> Vec<ClaimRef> {
    let granted = effects.iter().filter_map(|effect| match effect {
        Effect::Granted(grant) => Some(grant.claim),
        _ => None,
    });
    granted.collect()
}

pub fn cycle_of(refusal: Refusal) -> Vec<WaitEdge> {
    match refusal {
        Refusal::Deadlock(cycle) => cycle,
        other => panic!("no deadlock: {other:?}"),
    }
}

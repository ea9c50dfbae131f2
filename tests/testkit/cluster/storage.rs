//! Helpers for tests of the storage: a deterministic workload, and functions that drive the log and the state machine.

use std::collections::BTreeMap;
use std::path::Path;

use futures::stream;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::vote::leader_id_std::CommittedLeaderId;
use sidelock_core::raft_types::{CommandBatch, LogEntry, LogId, TypeConfig, Vote};
use sidelock_core::storage::data_dir::Storage;
use sidelock_core::storage::error::StorageError;
use sidelock_core::storage::log_store::LogStore;
use sidelock_core::storage::state_machine::{AppliedTable, StateMachine};
use sidelock_table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock_table::command::{
    Acquire, OpenSession, Operation, Release, Renewal, SequencedOperation,
};
use sidelock_table::id::{
    ClaimId, Generation, LockName, OwnerId, RenewalNumber, Seq, SessionId, SessionKey,
};
use sidelock_table::state::lock_table::{StoredKey, StoredObject};
use sidelock_table::{Command, Reply, Table};

use super::wait::{WAIT_MAX, in_call_time, poll_blocking};

const SESSIONS: usize = 4;

/// The commands of an entry depend only on its index.
#[derive(Default)]
pub struct Workload {
    pub table: Table,
    pub next_index: u64,
    sessions: Vec<Session>,
    random: u64,
}

struct Session {
    id: SessionId,
    generation: Generation,
    seq: u64,
    renewal: u64,
    live: Vec<Seq>,
}

impl Workload {
    /// Generates this many entries.
    pub fn after(entries: u64) -> Self {
        let mut workload = Self::default();
        while workload.next_index < entries {
            workload.next();
        }
        workload
    }

    /// Returns the commands of the next entry, after applying them to `table`.
    #[expect(clippy::should_implement_trait, reason = "a workload never ends")]
    pub fn next(&mut self) -> Vec<Command> {
        let index = self.next_index;
        self.next_index += 1;
        if self.sessions.len() < SESSIONS {
            return vec![self.open(index)];
        }
        let commands: Vec<Command> = (0..3).map(|_| self.command()).collect();
        for command in &commands {
            self.table.apply(index, command);
        }
        commands
    }

    fn open(&mut self, index: u64) -> Command {
        let command = Command::OpenSession(OpenSession {
            key: SessionKey(u128::from(index) + 1),
            ttl_ms: 10_000,
            identity: format!("host-{index}").into(),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        });
        let (reply, _) = self.table.apply(index, &command);
        let Reply::SessionOpened {
            session,
            generation,
            ..
        } = reply
        else {
            panic!("an open is answered with {reply:?}");
        };
        self.sessions.push(Session {
            id: session,
            generation,
            seq: 0,
            renewal: 0,
            live: Vec::new(),
        });
        command
    }

    fn command(&mut self) -> Command {
        let which = self.roll(SESSIONS as u64) as usize;
        let dice = self.roll(10);
        let lock = LockName::parse(&format!("lock/{}", self.roll(20))).expect("a valid name");
        let session = &mut self.sessions[which];
        if dice == 0 {
            session.renewal += 1;
            return Command::Renew(vec![Renewal {
                session: session.id,
                generation: session.generation,
                number: RenewalNumber(session.renewal),
                acked: RenewalNumber(0),
                requests_rest: false,
            }]);
        }
        session.seq += 1;
        let seq = Seq(session.seq);
        let operation = match session.live.first().copied() {
            Some(claim) if session.live.len() > 3 || dice < 4 => {
                session.live.remove(0);
                Operation::Release(Release {
                    claim,
                    cause: EndCause::Released,
                    waited_ms: 1,
                    held_ms: 2,
                    keeps_turn: false,
                })
            }
            Some(_) | None => {
                session.live.push(seq);
                Operation::Acquire(acquire(which, seq, lock, dice.is_multiple_of(2)))
            }
        };
        Command::Operate(SequencedOperation {
            session: session.id,
            generation: session.generation,
            seq,
            acked: Seq(seq.0.saturating_sub(5)),
            operation,
        })
    }

    /// A pseudo-random number below `sides`, the same in every run.
    fn roll(&mut self, sides: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % sides
    }
}

fn acquire(which: usize, seq: Seq, name: LockName, shared: bool) -> Acquire {
    let mode = if shared {
        Mode::Shared
    } else {
        Mode::Exclusive
    };
    Acquire {
        info: ClaimInfo {
            owner: OwnerId::parse(&format!("owner-{seq}")).expect("a valid id"),
            ..ClaimInfo::new(ClaimId::parse(&format!("claim-{which}-{seq}")).expect("a valid id"))
        },
        locks: vec![LockRequest { name, mode }],
        wait: true,
        metadata: BTreeMap::from([("app".into(), "test".into())]),
        value: None,
        accepts_turn: false,
    }
}

/// A node's storage with its parts.
pub struct Opened {
    pub storage: Storage,
    pub log: LogStore,
    pub machine: StateMachine,
    pub view: AppliedTable,
}

pub fn open(dir: &Path) -> Result<Opened, StorageError> {
    opened(open_when_closed(|| Storage::open(dir))?)
}

/// The thread of a snapshot reports its result before it lets go of the database, so a directory can stay locked for a
/// moment after its storage was dropped.
pub fn open_when_closed<T>(open: impl Fn() -> Result<T, StorageError>) -> Result<T, StorageError> {
    let attempt = || Some(open()).filter(|it| !matches!(it, Err(StorageError::InUse { .. })));
    poll_blocking(WAIT_MAX, attempt).expect("the directory should be unlocked in time")
}

pub fn opened(storage: Storage) -> Result<Opened, StorageError> {
    let log = storage.log_store()?;
    let (machine, view) = storage.state_machine()?;
    Ok(Opened {
        storage,
        log,
        machine,
        view,
    })
}

pub fn entry(term: u64, index: u64, commands: Vec<Command>) -> LogEntry {
    LogEntry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(CommandBatch::new(commands)),
    }
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId {
        leader_id: CommittedLeaderId::new(term),
        index,
    }
}

pub fn vote(term: u64) -> Vote {
    Vote::new_committed(term, 1)
}

/// Appends entries and waits until they are durable.
pub async fn append(log: &mut LogStore, entries: Vec<LogEntry>) -> std::io::Result<()> {
    let (sender, durable) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await?;
    in_call_time(durable)
        .await
        .expect("every callback is called")
}

pub async fn apply(machine: &mut StateMachine, entries: Vec<LogEntry>) -> std::io::Result<()> {
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(stream::iter(entries)).await
}

pub async fn read_all(log: &mut LogStore) -> Vec<LogEntry> {
    log.try_get_log_entries(0..)
        .await
        .expect("the log is readable")
}

/// Applies all entries that the stored state lacks, as Raft does at a start.
pub async fn replay(opened: &mut Opened) {
    let (applied, _) = opened.machine.applied_state().await.expect("readable");
    let mut rest = read_all(&mut opened.log).await;
    rest.retain(|entry| applied.is_none_or(|applied| entry.log_id.index > applied.index));
    apply(&mut opened.machine, rest)
        .await
        .expect("the disk takes it");
}

/// The stored bytes of a table.
pub fn bytes(table: &Table) -> Vec<(StoredKey, Vec<u8>)> {
    let encode = |(key, object): (StoredKey, StoredObject)| {
        let bytes = sidelock_wire::convert::disk::encode_object(&key, &object);
        (key, bytes)
    };
    table.objects().map(encode).collect()
}

/// Appends and applies entries of the workload until the log has this many.
pub async fn run(opened: &mut Opened, workload: &mut Workload, entries: u64) {
    while workload.next_index < entries {
        let index = workload.next_index;
        let next = entry(1, index, workload.next());
        append(&mut opened.log, vec![next.clone()])
            .await
            .expect("the disk takes it");
        apply(&mut opened.machine, vec![next])
            .await
            .expect("the disk takes it");
    }
}

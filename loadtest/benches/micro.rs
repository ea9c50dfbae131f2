//! Benchmarks of single steps without sockets, disks or other processes: lock table, encoding, local grants.
//! `make micro` compares the results with the stored baseline.

use sidelock_testkit::sidecar::test_bench;

use sidelock_testkit::table::large_table;

use sidelock_testkit::table::largest_commands;

use std::collections::{BTreeMap, VecDeque};
use std::hint::black_box;
use std::time::Duration;

use criterion::{BatchSize, BenchmarkId, Criterion, criterion_group, criterion_main};
use sidelock::core::raft_types::CommandBatch;
use sidelock::sidecar::lock_manager::state::LockManagerConfig;
use sidelock::table::Table;
use sidelock::table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock::table::command::{
    Acquire, BreakLock, Command, OpenSession, Operation, Policy, Release, SequencedOperation,
};
use sidelock::table::id::TokenBlock;
use sidelock::table::id::{
    ClaimId, ClaimRef, Generation, LockName, RenewalNumber, Revision, Seq, SessionId, SessionKey,
};
use sidelock::table::reply::{DelegationGrant, Grant, OperationReply, PreviousState, Reply};

use large_table::{ClaimRequest, LOCKS, LargeTable, WAITERS, locks, waits};
use largest_commands::{LARGEST_COMMANDS, LargestCommand};
use test_bench::{Bench, config, request, token};

/// A lock table with one session.
struct TestTable {
    table: Table,
    session: SessionId,
    index: u64,
    seq: u64,
}

impl TestTable {
    fn new() -> Self {
        let mut table = Table::default();
        let open = Command::OpenSession(OpenSession {
            key: SessionKey(1),
            ttl_ms: 10_000,
            identity: "bench".into(),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        });
        let Reply::SessionOpened { session, .. } = table.apply(1, &open).0 else {
            unreachable!("the reply to `OpenSession` has a session");
        };
        Self {
            table,
            session,
            index: 1,
            seq: 0,
        }
    }

    fn command(&mut self, operation: Operation) -> Command {
        self.seq += 1;
        Command::Operate(SequencedOperation {
            session: self.session,
            generation: Generation(1),
            seq: Seq(self.seq),
            acked: Seq(self.seq - 1),
            operation,
        })
    }

    fn apply(&mut self, operation: Operation) -> Seq {
        let command = self.command(operation);
        self.index += 1;
        black_box(self.table.apply(self.index, &command));
        if self.table.unstored_percent() >= 100 {
            black_box(self.table.take_changes());
        }
        Seq(self.seq)
    }

    fn acquire(&mut self, lock: &str) -> Seq {
        let id = format!("{:032x}", self.seq);
        self.apply(acquire(&id, lock))
    }

    fn release(&mut self, claim: Seq) {
        self.apply(release(claim));
    }
}

fn acquire(id: &str, lock: &str) -> Operation {
    let claim_id = ClaimId::parse(id).expect("a valid id");
    Operation::Acquire(Acquire {
        info: ClaimInfo {
            trace_id: "0af7651916cd43dd8448eb211c80319c".into(),
            ..ClaimInfo::new(claim_id)
        },
        locks: vec![LockRequest {
            name: LockName::parse(lock).expect("a valid name"),
            mode: Mode::Exclusive,
        }],
        wait: true,
        metadata: BTreeMap::new(),
        value: None,
        accepts_turn: false,
    })
}

fn release(claim: Seq) -> Operation {
    Operation::Release(Release {
        claim,
        cause: EndCause::Released,
        waited_ms: 0,
        held_ms: 1,
        keeps_turn: false,
    })
}

/// The cost of a pair beside many held locks, and with many waiters.
fn table(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("table");
    for held in [0, 10_000, 1_000_000] {
        let mut test_table = TestTable::new();
        for lock in 0..held {
            test_table.acquire(&format!("held/{lock}"));
        }
        group.bench_function(BenchmarkId::new("pair_beside_held", held), |bencher| {
            bencher.iter(|| {
                let claim = test_table.acquire("orders/42");
                test_table.release(claim);
            });
        });
    }
    for waiters in [2_u64, 1_000] {
        let mut test_table = TestTable::new();
        let mut first = test_table.acquire("orders/42");
        let mut line: std::collections::VecDeque<Seq> = (0..waiters)
            .map(|_| test_table.acquire("orders/42"))
            .collect();
        group.bench_function(BenchmarkId::new("hand_over_waiters", waiters), |bencher| {
            bencher.iter(|| {
                line.push_back(test_table.acquire("orders/42"));
                test_table.release(first);
                first = line.pop_front().expect("somebody waits");
            });
        });
    }
    group.finish();
}

/// Every command beside a hundred thousand claims that wait, at the largest size that the API permits: over 64 locks, each
/// with a queue of ten thousand.
fn largest(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("largest");
    let (mut test, s) = LargeTable::with_sessions(2);
    let (greedy, other) = (s[0], s[1]);
    let many = locks("many", LOCKS, Mode::Exclusive);
    let mut line = VecDeque::from([test.granted(greedy, waits(&many))]);
    for _ in 0..WAITERS - 10 {
        line.push_back(test.queued(greedy, waits(&many)));
    }
    for lock in locks("single", 9, Mode::Exclusive) {
        let lock = [lock];
        test.granted(other, waits(&lock));
        (0..WAITERS).for_each(|_| _ = test.queued(other, waits(&lock)));
    }
    let own = locks("own", 1, Mode::Exclusive);
    test.granted(greedy, waits(&own).of("o"));
    test.queued(greedy, waits(&own));
    test.queued(greedy, waits(&many).of("o"));

    group.bench_function("wait_and_leave", |bencher| {
        bencher.iter(|| {
            let claim = test.queued(other, waits(&many));
            test.release(claim)
        });
    });
    group.bench_function("refuse_for_deadlock", |bencher| {
        bencher.iter(|| test.take(greedy, waits(&many).of("o")));
    });
    group.bench_function("refuse_try", |bencher| {
        let wait = false;
        let ask = ClaimRequest {
            wait,
            ..waits(&many)
        };
        bencher.iter(|| test.take(other, ask.clone()));
    });
    group.bench_function("hand_over", |bencher| {
        bencher.iter(|| {
            line.push_back(test.queued(greedy, waits(&many)));
            let first = line.pop_front().expect("somebody holds");
            test.release(first)
        });
    });
    group.bench_function("break", |bencher| {
        let order = Command::Break(BreakLock {
            lock: many[0].name.clone(),
            reason: "stuck".into(),
            force: true,
            operator: "ops".into(),
        });
        bencher.iter(|| {
            line.push_back(test.queued(greedy, waits(&many)));
            line.pop_front();
            test.apply(&order)
        });
    });
    group.bench_function("set_value", |bencher| {
        let claim = line.front().expect("somebody holds").seq;
        bencher.iter(|| {
            let value = "here".into();
            test.operate(greedy, Operation::SetValue { claim, value })
        });
    });
    group.bench_function("rename", |bencher| {
        let claim = line.back().expect("somebody waits").seq;
        let mut priority = 0;
        bencher.iter(|| {
            priority = 1 - priority;
            let info = ClaimInfo {
                priority,
                ..ClaimInfo::new(ClaimId::parse("renamed").expect("a claim id"))
            };
            let rename = Operation::ReassignWaiter { claim, info };
            test.operate(greedy, rename)
        });
    });
    group.bench_function("expire_4_waiting", |bencher| {
        let mut key = 10;
        bencher.iter(|| {
            key += 1;
            let session = test.open(key);
            for _ in 0..4 {
                test.queued(session, waits(&many));
            }
            let number = RenewalNumber(0);
            test.apply(&Command::Expire {
                session,
                renewal: number,
            })
        });
    });
    group.bench_function("set_policy", |bencher| {
        let mut limit = 5;
        bencher.iter(|| {
            limit = 11 - limit;
            let policy = Policy {
                semaphore_limit: Some(limit),
                ..Policy::default()
            };
            let (prefix, policy) = ("".into(), Some(policy));
            test.apply(&Command::SetPolicy { prefix, policy });
            test.serve_deferred_queues()
        });
    });
    group.bench_function("trim_history", |bencher| {
        bencher.iter(|| {
            let claim = test.queued(other, waits(&many));
            test.release(claim);
            let up_to = test.table.counters().revision;
            test.apply(&Command::TrimHistory { up_to })
        });
    });
    let delegation = test.delegate(other, waits(&locks("delegated", 1, Mode::Exclusive)));
    group.bench_function("refill_tokens", |bencher| {
        bencher.iter(|| {
            let (delegation, block_size) = (delegation.0.seq, 16);
            let refill = Operation::RefillTokens {
                delegation,
                block_size,
            };
            test.operate(other, refill)
        });
    });
    group.finish();
}

/// Work that the lock table does in parts: grants to a thousand readers, and a deadlock of three thousand owners.
fn parts(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("parts");
    group.sample_size(10);
    let (mut test, s) = LargeTable::with_sessions(2);
    let many = locks("many", LOCKS, Mode::Shared);
    let writer = waits(&locks("many", LOCKS, Mode::Exclusive));
    let mut holder = test.granted(s[0], writer.clone());
    group.bench_function("grant_1000_readers_of_64", |bencher| {
        bencher.iter(|| {
            let readers = (0..1_000).map(|_| test.queued(s[1], waits(&many)));
            let readers: Vec<ClaimRef> = readers.collect();
            let next = test.queued(s[0], writer.clone());
            test.release(holder);
            test.serve_deferred_queues();
            readers
                .into_iter()
                .for_each(|reader| _ = test.release(reader));
            holder = next;
        });
    });
    group.finish();
}

/// Single commands at the largest size. Each is applied to a new copy of its table, which takes longer than the command.
fn largest_commands(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("largest_command");
    group.sample_size(10);
    group.warm_up_time(Duration::from_millis(20));
    group.measurement_time(Duration::from_millis(100));
    for (name, prepare) in LARGEST_COMMANDS {
        let mut prepared: Option<LargestCommand> = None;
        group.bench_function(name, |bencher| {
            let largest = prepared.get_or_insert_with(prepare);
            bencher.iter_batched(
                || largest.table.clone(),
                |mut table| (largest.apply(&mut table), table),
                BatchSize::PerIteration,
            );
        });
    }
    group.finish();
}

/// An entry of 64 commands, as stored and as replicated.
fn entries(criterion: &mut Criterion) {
    let mut test_table = TestTable::new();
    let commands: Vec<Command> = (0..32)
        .flat_map(|pair| {
            let id = format!("{pair:032x}");
            let acquire = test_table.command(acquire(&id, "orders/42"));
            let claim = Seq(test_table.seq);
            [acquire, test_table.command(release(claim))]
        })
        .collect();
    let bytes = CommandBatch::new(commands.clone()).encoded();
    let mut group = criterion.benchmark_group("entry_of_64");
    group.bench_function("encode", |bencher| {
        bencher.iter_batched(
            || commands.clone(),
            |commands| CommandBatch::new(commands).encoded(),
            BatchSize::SmallInput,
        );
    });
    group.bench_function("decode", |bencher| {
        bencher.iter(|| CommandBatch::decode(black_box(bytes.clone())).expect("a batch"));
    });
    group.finish();
}

/// A lock manager with an exclusive delegation of `a` and more tokens than it needs.
fn with_delegation() -> Bench {
    let mut bench = Bench::with(LockManagerConfig {
        delegations_enabled: true,
        ..config()
    });
    bench.connect();
    bench.attach(&[]);
    bench.acknowledge();
    bench.claim_granted("once", request("a"), 1);
    bench.release("once");
    bench.applied_release(PreviousState::Held);
    bench.claim_later("first", request("a"));
    bench.send();
    let request_seq = bench.operations.iter().rev().find_map(|(seq, operation)| {
        matches!(operation, Operation::Delegate { .. }).then_some(*seq)
    });
    let seq = request_seq.expect("the second use requests a delegation");
    let grant = Grant {
        claim: ClaimRef {
            session: bench.session,
            seq,
        },
        revision: Revision(bench.revision + 1),
        tokens: vec![token(10)],
    };
    let block = TokenBlock::new(11, 1 << 40).expect("a block");
    bench.reply(
        seq,
        OperationReply::Delegated(DelegationGrant {
            grant,
            block,
            turn: Vec::new(),
        }),
    );
    bench.release("first");
    bench
}

/// Acquire and release of a delegated lock.
fn local(criterion: &mut Criterion) {
    let mut bench = with_delegation();
    let mut turn = 0_u64;
    criterion.bench_function("lock_manager/local_pair", |bencher| {
        bencher.iter(|| {
            turn += 1;
            // Let time pass, so that ended claims are forgotten as in production.
            bench.now_ms += 1;
            if turn.is_multiple_of(512) {
                bench.acknowledge();
                bench.operations.clear();
            }
            let id = format!("{turn:032x}");
            black_box(bench.claim(&id, request("a")));
            black_box(bench.release(&id));
        });
    });
}

criterion_group!(
    benches,
    table,
    largest,
    largest_commands,
    parts,
    entries,
    local
);
criterion_main!(benches);

//! The leader removes what dead holders have left in small steps, and wanted locks first (rule L9 of `docs/internals/protocol.md`).

use std::time::Duration;

use sidelock::platform::clock::Instant;
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::command::{Command, Operation, Policy, Renewal, Sweep};
use sidelock::table::effect::Effect;
use sidelock::table::id::{ClaimRef, Generation, LockName, RenewalNumber, SessionId};
use sidelock::table::invariants::checker;
use sidelock::table::state::lock_table::{ClaimStage, Table};
use sidelock::timers::expiry_timers::{ExpiryTimers, TICK_INTERVAL};
use sidelock::timers::lease_timers::LeaseTimers;
use sidelock::timers::revision_ages::RevisionAges;
use sidelock::timers::sweeper::{Backlog, STEP_LOCKS_MIN, Sweeper};
use sidelock_testkit::table::large_table::{ClaimRequest, LargeTable, locks, waits};

/// The sweep takes two seconds for so many locks.
const MANY: usize = 40_000;
/// Of [`LargeTable::open`]. A session ends up to a sixteenth later.
const SESSION_TTL_MS: u64 = 10_000;
const SESSION_END_MS: u64 = SESSION_TTL_MS + SESSION_TTL_MS / 16;
/// Of [`LargeTable::durable`].
const LEASE_MS: u64 = 60_000;
/// Ticks, commits and the precision of ages.
const SLACK_MS: u64 = 250;

/// A leader as `proposer.rs` and `effect_dispatcher.rs` make one. Only the session `alive` renews.
struct Leader {
    test: LargeTable,
    alive: SessionId,
    expiry: ExpiryTimers,
    leases: LeaseTimers,
    applied: RevisionAges,
    sweeper: Sweeper,
    now_ms: u64,
    next_tick_ms: u64,
    /// The time for an entry, and for each command of the sweep in it.
    commit_ms: u64,
    sweep_ms: u64,
    watched: Vec<LockName>,
    index: u64,
    /// The most locks that one entry has changed.
    largest_entry: usize,
}

impl Leader {
    /// Starts the timers of a prepared table at the time 0.
    fn new(mut test: LargeTable) -> Self {
        let mut leader = Self {
            alive: test.open(u128::MAX),
            test,
            expiry: ExpiryTimers::default(),
            leases: LeaseTimers::default(),
            applied: RevisionAges::default(),
            sweeper: Sweeper::default(),
            now_ms: 0,
            next_tick_ms: 0,
            commit_ms: 2,
            sweep_ms: 0,
            watched: Vec::new(),
            index: 1 << 32,
            largest_entry: 0,
        };
        leader.restart();
        leader
    }

    fn restart(&mut self) {
        let now = self.now();
        self.test.table = Table::load(self.test.table.objects()).expect("a valid table");
        let table = &self.test.table;
        self.applied.record(now, table.counters().revision);
        self.expiry.reload(now, table);
        self.expiry.age_delays(now, table, &self.applied);
        self.leases.reload(now, table, &self.applied);
        self.sweeper = Sweeper::default();
    }

    fn now(&self) -> Instant {
        Instant::from_boot(Duration::from_millis(self.now_ms))
    }

    fn commit(&mut self, request: Option<Command>) {
        let now = self.now();
        let mut due = Vec::new();
        if self.now_ms >= self.next_tick_ms {
            self.next_tick_ms = self.now_ms + TICK_INTERVAL.as_millis() as u64;
            due.push(Command::Renew(vec![Renewal {
                session: self.alive,
                generation: Generation(1),
                number: RenewalNumber(self.now_ms + 1),
                acked: RenewalNumber(self.now_ms),
                requests_rest: false,
            }]));
            due.extend(self.expiry.tick(now, Some(1)));
        }
        let mut backlog = Backlog {
            table: &self.test.table,
            expiry: &mut self.expiry,
            leases: &mut self.leases,
            applied: &self.applied,
            watched_after: &|_, _| self.watched.clone(),
        };
        due.extend(self.sweeper.step(now, &mut backlog));
        let names = request.iter().flat_map(Command::requested_locks);
        let first = self.sweeper.free_locks(now, &backlog, names);
        let sweeps = due.iter().filter(|it| matches!(it, Command::Sweep(_)));
        let took_ms = self.commit_ms + self.sweep_ms * sweeps.count() as u64;
        self.now_ms += took_ms;
        self.sweeper
            .record_commit(self.now(), Duration::from_millis(took_ms));
        self.apply(first.into_iter().chain(request).chain(due));
    }

    fn apply(&mut self, commands: impl Iterator<Item = Command>) {
        self.index += 1;
        let (now, table) = (self.now(), &mut self.test.table);
        let effects = commands.flat_map(|command| table.apply(self.index, &command).1);
        let effects: Vec<Effect> = effects.collect();
        self.expiry.apply_effects(now, table, &effects);
        self.applied.record(now, table.counters().revision);
        self.leases
            .apply_effects(now, table, &effects, &self.applied);
        let mut changed = 0;
        for effect in &effects {
            match effect {
                Effect::StartDelayTimer { lock, .. } => {
                    self.expiry.age_delay(now, table, lock, &self.applied);
                }
                Effect::LockChanged { .. } => changed += 1,
                _ => {}
            }
        }
        self.largest_entry = self.largest_entry.max(changed);
    }

    /// Returns the time.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> u64 {
        while !is_done(self) {
            assert!(self.now_ms < 100_000, "{:?}", self.test.table.sizes());
            self.commit(None);
        }
        self.now_ms
    }

    fn run_to(&mut self, ms: u64) {
        self.run_until(|it| it.now_ms >= ms);
    }

    fn claim(&mut self, locks: &[LockRequest], wait: bool) -> ClaimRef {
        let claim = self.test.next(self.alive);
        let request = ClaimRequest {
            wait,
            ..waits(locks)
        };
        let acquire = Operation::Acquire(request.acquire(claim.seq.0));
        let command = self.test.operation(self.alive, acquire);
        self.commit(Some(command));
        claim
    }

    fn holds(&self, claim: ClaimRef) -> bool {
        let claim = self.test.table.claim(claim);
        claim.is_some_and(|it| matches!(it.stage, ClaimStage::Holding { .. }))
    }

    fn tries(&mut self, locks: &[LockRequest]) -> bool {
        let claim = self.claim(locks, false);
        self.holds(claim)
    }

    fn run_until_ended(&mut self, session: SessionId) -> u64 {
        self.run_until(|it| it.test.table.session(session).is_none())
    }

    /// Returns the time at which only the living session and its locks are left.
    fn finish_sweep(&mut self) -> u64 {
        let done = self.run_until(|it| {
            let (table, sizes) = (&it.test.table, it.test.table.sizes());
            let own = table.claims_of(it.alive).count();
            sizes.sessions == 1 && sizes.locks - sizes.free_locks == own
        });
        checker::check(&self.test.table).expect("a valid table");
        done
    }
}

/// Sessions that share [`MANY`] locks under `jobs/`, which have this lock-delay. The last session has the last lock.
fn dying(sessions: usize, lock_delay_ms: u32) -> (Leader, Vec<SessionId>, Vec<LockRequest>) {
    let (mut test, ids) = LargeTable::with_sessions(sessions as u128);
    set_lock_delay(&mut test, lock_delay_ms);
    let jobs = locks("jobs", MANY, Mode::Exclusive);
    for (at, job) in jobs.chunks(1).enumerate() {
        test.granted(ids[at * sessions / MANY], waits(job));
    }
    (Leader::new(test), ids, jobs)
}

fn set_lock_delay(test: &mut LargeTable, lock_delay_ms: u32) {
    test.apply(&Command::SetPolicy {
        prefix: "jobs/".into(),
        policy: Some(Policy {
            lock_delay_ms,
            ..Policy::default()
        }),
    });
}

#[test]
fn a_waiter_gets_the_last_lock_of_a_dead_session_right_after_its_lock_delay() {
    for delay_ms in [0, 700, 5_000] {
        let (mut leader, ids, jobs) = dying(1, delay_ms);
        let waiter = leader.claim(&jobs[MANY - 1..], true);
        let opens_ms = leader.run_until_ended(ids[0]) + u64::from(delay_ms);
        let granted_ms = leader.run_until(|it| it.holds(waiter));
        assert!(
            (opens_ms..opens_ms + SLACK_MS).contains(&granted_ms),
            "{granted_ms} {opens_ms}"
        );
        leader.finish_sweep();
        assert!(
            leader.largest_entry <= 2 * STEP_LOCKS_MIN,
            "{}",
            leader.largest_entry
        );
    }
}

#[test]
fn a_try_gets_a_dead_sessions_lock_after_the_lock_delay_and_never_before() {
    for delay_ms in [700, 5_000] {
        let (mut leader, ids, jobs) = dying(1, delay_ms);
        let opens_ms = leader.run_until_ended(ids[0]) + u64::from(delay_ms);
        leader.run_to(opens_ms - 10);
        assert!(!leader.tries(&jobs[..1]) && !leader.tries(&jobs[MANY - 1..]));
        leader.run_to(opens_ms + SLACK_MS);
        for at in [0, MANY / 4, MANY - 2, MANY - 1] {
            assert!(leader.tries(&jobs[at..=at]), "lock {at}, {delay_ms} ms");
        }
        assert!(
            leader.test.table.sizes().locks > MANY / 2,
            "the sweep is still under way"
        );
    }
}

#[test]
fn a_second_dead_reader_does_not_restart_the_lock_delay_when_it_is_swept() {
    let (mut test, ids) = LargeTable::with_sessions(1);
    set_lock_delay(&mut test, 3_000);
    let read = locks("jobs/read", 1, Mode::Shared);
    test.granted(ids[0], waits(&read));
    for job in locks("jobs", MANY, Mode::Exclusive).chunks(1) {
        test.granted(ids[0], waits(job));
    }
    test.granted(ids[0], waits(&read));
    let mut leader = Leader::new(test);
    let opens_ms = leader.run_until_ended(ids[0]) + 3_000;
    leader.run_to(opens_ms - 10);
    assert!(!leader.tries(&read));
    leader.run_to(opens_ms + SLACK_MS);
    assert!(leader.tries(&locks("jobs/read", 1, Mode::Exclusive)));
}

#[test]
fn thousands_of_sessions_die_at_once_and_hold_up_nobody() {
    let (mut leader, _, jobs) = dying(5_000, 500);
    let waiters: Vec<_> = jobs
        .chunks(1)
        .step_by(401)
        .map(|it| leader.claim(it, true))
        .collect();
    let granted_ms = leader.run_until(|it| waiters.iter().all(|waiter| it.holds(*waiter)));
    assert!(granted_ms < SESSION_END_MS + 500 + SLACK_MS, "{granted_ms}");
    leader.finish_sweep();
    assert!(
        leader.largest_entry <= 3 * STEP_LOCKS_MIN,
        "{}",
        leader.largest_entry
    );
}

#[test]
fn a_waiter_behind_a_dead_waiter_does_not_wait_for_the_sweep() {
    let (mut test, ids) = LargeTable::with_sessions(1);
    let (gate, wanted) = (
        locks("gate", 8, Mode::Exclusive),
        locks("wanted", 1, Mode::Exclusive),
    );
    let keeper = test.open(2);
    test.durable(keeper, "keeper-0123456789", waits(&gate));
    for at in 0..MANY {
        test.queued(ids[0], waits(&gate[at % 8..=at % 8]));
    }
    test.queued(ids[0], waits(&[gate[0].clone(), wanted[0].clone()]));
    let mut leader = Leader::new(test);
    let ended_ms = leader.run_until_ended(ids[0]);
    assert!(leader.tries(&wanted), "{ended_ms}");
}

#[test]
fn wanted_locks_go_first_when_many_durable_claims_expire() {
    let (mut test, ids) = LargeTable::with_sessions(1);
    let jobs = locks("jobs", MANY, Mode::Exclusive);
    for (at, job) in jobs.chunks(1).enumerate() {
        test.durable(ids[0], &format!("durable-claim-{at:05}"), waits(job));
    }
    let mut leader = Leader::new(test);
    let waiter = leader.claim(&jobs[MANY - 1..], true);
    leader.run_to(LEASE_MS - 10);
    assert!(!leader.tries(&jobs[..1]) && !leader.holds(waiter));
    leader.run_to(LEASE_MS + SLACK_MS);
    assert!(leader.holds(waiter) && leader.tries(&jobs[MANY - 2..MANY - 1]));
    leader.finish_sweep();
    assert!(
        leader.largest_entry <= 2 * STEP_LOCKS_MIN,
        "{}",
        leader.largest_entry
    );
}

#[test]
fn the_sweep_keeps_its_rate_with_slow_commits() {
    for commit_ms in [1, 7, 40] {
        let (mut leader, ids, _) = dying(1, 0);
        leader.commit_ms = commit_ms;
        let ended_ms = leader.run_until_ended(ids[0]);
        let took_ms = leader.finish_sweep() - ended_ms;
        assert!(
            (1_800..2_300).contains(&took_ms),
            "{took_ms} ms with commits of {commit_ms} ms"
        );
    }
}

/// The orphans that the sweep removes in each of the next seconds, while an app tries a lock every 10 ms.
fn rates_beside_claims(leader: &mut Leader, dead: SessionId, seconds: usize) -> Vec<usize> {
    let other = locks("other", 1, Mode::Exclusive);
    let left = |it: &Leader| it.test.table.orphans_of(dead).count();
    let rate = |_| {
        let (before, began_ms) = (left(leader), leader.now_ms);
        for attempt in 1..=100 {
            leader.tries(&other);
            leader.run_to(began_ms + 10 * attempt);
        }
        before - left(leader)
    };
    (0..seconds).map(rate).collect()
}

#[test]
fn the_sweep_gives_way_to_claims_but_not_for_ever() {
    let (mut test, ids) = LargeTable::with_sessions(1);
    for job in locks("jobs", 200_000, Mode::Exclusive).chunks(8) {
        test.granted(ids[0], waits(job));
    }
    let mut leader = Leader::new(test);
    leader.run_until_ended(ids[0]);
    let rates = rates_beside_claims(&mut leader, ids[0], 32);
    let is_slow = |claims: &usize| (4_000..5_500).contains(&(claims * 8));
    assert!(rates[1..29].iter().all(is_slow), "{rates:?}");
    assert!(rates[31] * 8 >= 16_000, "{rates:?}");
}

#[test]
fn many_waiters_get_a_dead_sessions_locks_at_the_full_rate_beside_other_claims() {
    let (mut leader, ids, jobs) = dying(1, 0);
    let wanted = jobs.chunks(1).rev().take(5_000);
    let waiters: Vec<_> = wanted.map(|it| leader.claim(it, true)).collect();
    leader.run_until_ended(ids[0]);
    rates_beside_claims(&mut leader, ids[0], 1);
    assert!(waiters.iter().all(|waiter| leader.holds(*waiter)));
}

#[test]
fn without_enough_cpu_the_sweep_slows_down_and_keeps_its_steps_small() {
    let (mut leader, ids, _) = dying(1, 0);
    leader.sweep_ms = 10;
    let ended_ms = leader.run_until_ended(ids[0]);
    let took_ms = leader.finish_sweep() - ended_ms;
    let work_ms = (MANY / STEP_LOCKS_MIN) as u64 * leader.sweep_ms;
    assert!((3 * work_ms..5 * work_ms).contains(&took_ms), "{took_ms}");
    assert_eq!(leader.largest_entry, STEP_LOCKS_MIN);
}

#[test]
fn a_watched_lock_of_a_dead_session_goes_first() {
    let (mut leader, ids, jobs) = dying(1, 0);
    let name = &jobs[MANY - 1].name;
    leader.watched.push(name.clone());
    let ended_ms = leader.run_until_ended(ids[0]);
    let is_free = |it: &Leader| {
        it.test
            .table
            .lock(name)
            .is_none_or(|it| it.holders.is_empty())
    };
    assert!(leader.run_until(is_free) < ended_ms + SLACK_MS);
}

#[test]
fn a_restarted_leader_continues_the_sweep() {
    let (mut leader, ids, jobs) = dying(1, 1_000);
    let opens_ms = leader.run_until_ended(ids[0]) + 1_000;
    leader.run_to(opens_ms - 500);
    leader.restart();
    assert!(!leader.tries(&jobs[MANY - 1..]));
    leader.run_to(opens_ms + SLACK_MS);
    assert!(leader.tries(&jobs[MANY - 2..MANY - 1]));
    leader.finish_sweep();
}

#[test]
fn a_table_of_version_3_ends_claims_as_before_until_it_is_upgraded() {
    let mut test = LargeTable::default();
    test.apply(&Command::SetTableVersion(3));
    let session = test.open(1);
    let jobs = locks("jobs", 5_000, Mode::Exclusive);
    for job in jobs.chunks(1) {
        test.granted(session, waits(job));
    }
    let mut leader = Leader::new(test);
    leader.run_until_ended(session);
    assert_eq!(leader.test.table.sizes().claims, 5_000 - 1_024);
    assert!(!leader.tries(&jobs[4_999..]));
    leader.run_until(|it| it.test.table.sizes().claims == 5_000 - 2 * 1_024);
    assert_eq!(leader.test.table.session_ended_at(session), None);
    leader.commit(Some(Command::SetTableVersion(4)));
    assert!(leader.tries(&jobs[4_999..]));
    leader.finish_sweep();
}

#[test]
fn a_sweep_ends_only_orphans() {
    let (mut test, ids) = LargeTable::with_sessions(1);
    let (session, renewal) = (ids[0], RenewalNumber(0));
    let jobs = locks("jobs", 2 * STEP_LOCKS_MIN, Mode::Exclusive);
    let mut claims: Vec<_> = jobs
        .chunks(1)
        .map(|job| test.granted(session, waits(job)).seq)
        .collect();
    let kept = locks("kept", 1, Mode::Exclusive);
    let durable = test.durable(session, "durable-0123456789", waits(&kept));
    claims.push(durable.seq);
    let sweep = Command::Sweep(Sweep {
        session,
        ended_ms: 0,
        claims,
    });
    assert_eq!(test.apply(&sweep).1, [], "the session is alive");
    test.apply(&Command::Expire { session, renewal });
    test.apply(&sweep);
    assert!(test.table.is_session_gone(session) && test.table.claim(durable).is_some());
    assert_eq!(test.table.sizes().claims, 1);
}

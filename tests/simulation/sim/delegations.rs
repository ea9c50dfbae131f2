//! Delegations under jobs that arrive at random, whether or not the earlier ones are done: rules S22 to S25.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::lock_manager::responses::ClaimResult;
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{ClaimAnswer, ClaimError, ClaimRequest};
use sidelock_table::Effect;
use sidelock_table::claim::Mode;
use sidelock_table::id::ClaimId;
use sidelock_table::version::NEWEST;
use sidelock_testkit::sidecar::test_bench::{id, waiting};

use crate::number;
use crate::turns::grouping_policy;
use crate::world::{PODS, World};

const WAIT_MS: u64 = 1_000;

struct Job {
    pod: usize,
    request: ClaimRequest,
    hold_ms: u64,
}

fn job(pod: usize, lock: usize, mode: Mode) -> Job {
    let mut request = waiting(&format!("lock-{lock}"), WAIT_MS);
    request.locks[0].mode = mode;
    Job {
        pod,
        request,
        hold_ms: 0,
    }
}

#[derive(Debug, Default)]
struct Outcome {
    granted: u64,
    local: u64,
    failed: u64,
    waited_ms: u64,
    longest_wait_ms: u64,
}

struct Jobs {
    world: World,
    /// With the times of their requests.
    waiting: BTreeMap<(usize, CallerId), (u64, Job)>,
    releases: BTreeSet<(u64, usize, ClaimId)>,
    outcome: Outcome,
    /// Of several runs.
    total: Outcome,
}

impl Jobs {
    fn new(seed: u64) -> Self {
        Self::of_version(seed, NEWEST)
    }

    fn of_version(seed: u64, table_version: u32) -> Self {
        Self {
            world: World::for_load_at(seed, table_version),
            total: Outcome::default(),
            waiting: BTreeMap::new(),
            releases: BTreeSet::new(),
            outcome: Outcome::default(),
        }
    }

    fn run(
        &mut self,
        duration_ms: u64,
        per_second: u32,
        mut next: impl FnMut(&mut StdRng) -> Job,
    ) -> Outcome {
        for _ in 0..duration_ms {
            for _ in 0..4 {
                if self.world.rng.random_ratio(per_second, 4_000) {
                    let job = next(&mut self.world.rng);
                    self.start(job);
                }
                self.release_due_claims();
                self.take_responses();
            }
            self.world.step_under_load();
        }
        let outcome = std::mem::take(&mut self.outcome);
        self.total.granted += outcome.granted;
        self.total.failed += outcome.failed;
        self.total.longest_wait_ms = self.total.longest_wait_ms.max(outcome.longest_wait_ms);
        outcome
    }

    fn start(&mut self, job: Job) {
        let world = &mut self.world;
        world.next_claim += 1;
        let (time, now, id) = (
            world.now,
            world.clock(job.pod),
            id(&format!("c{}", world.next_claim)),
        );
        match world.pods[job.pod]
            .manager
            .claim(now, id, job.request.clone(), Arc::from(""))
        {
            Completion::Ready(result) => self.finish_wait(time, &job, result),
            Completion::Pending(caller) => _ = self.waiting.insert((job.pod, caller), (time, job)),
        }
    }

    fn release_due_claims(&mut self) {
        while self
            .releases
            .first()
            .is_some_and(|it| it.0 <= self.world.now)
        {
            let (_, pod, id) = self.releases.pop_first().expect("it is due");
            let now = self.world.clock(pod);
            self.world.pods[pod].manager.release_by_id(now, &id, false);
        }
    }

    fn take_responses(&mut self) {
        for pod in 0..PODS {
            for (caller, response) in self.world.pods[pod].manager.take_responses() {
                if let CallerResponse::Claim(result) = response {
                    let (since, job) = self.waiting.remove(&(pod, caller)).expect("it waits");
                    self.finish_wait(since, &job, result);
                }
            }
        }
    }

    fn finish_wait(&mut self, since: u64, job: &Job, result: ClaimResult) {
        let (time, now) = (self.world.now, self.world.clock(job.pod));
        match result.and_then(|it| self.world.pods[job.pod].manager.confirm_grant(now, it)) {
            Ok(ClaimAnswer::Granted(view)) => {
                self.outcome.granted += 1;
                self.outcome.local += u64::from(view.granted_locally);
                self.outcome.waited_ms += time - since;
                self.outcome.longest_wait_ms = self.outcome.longest_wait_ms.max(time - since);
                self.releases
                    .insert((time + job.hold_ms, job.pod, view.claim_id));
            }
            Err(ClaimError::WaitTimeout { .. }) => self.outcome.failed += 1,
            other => panic!("{other:?}"),
        }
    }

    /// As the leader does for a linearizable read of lock 0.
    fn resolve(&mut self) {
        let delegations = self
            .world
            .table
            .delegations_of(&job(0, 0, Mode::Shared).request.locks[0].name);
        assert!(
            !delegations.is_empty(),
            "the lock is delegated before each read"
        );
        for claim in delegations {
            self.world.send_effect(&Effect::ResolveRequested { claim });
        }
    }

    fn delegations(&self) -> usize {
        self.world.table.sizes().delegations
    }
}

/// The outcome after a warm-up.
fn steady(mut next: impl FnMut(&mut StdRng) -> Job) -> (Outcome, Jobs) {
    let mut jobs = Jobs::new(number("SIDELOCK_SEED", 0));
    jobs.run(3_000, 300, &mut next);
    let outcome = jobs.run(8_000, 300, &mut next);
    println!("{outcome:?}, {} delegations", jobs.delegations());
    assert_eq!(outcome.failed, 0);
    (outcome, jobs)
}

#[test]
fn behind_a_load_balancer_delegations_cost_almost_nothing() {
    for reads in [0.0, 0.75] {
        let [with, without] = [None, Some(Arc::<str>::from("v"))].map(|value| {
            steady(|rng| {
                let mode = if rng.random_bool(reads) {
                    Mode::Shared
                } else {
                    Mode::Exclusive
                };
                let mut job = job(rng.random_range(0..PODS), rng.random_range(0..100), mode);
                // No sidecar asks for the delegation of a claim with a value.
                job.request.value.clone_from(&value);
                job
            })
        });
        let mean = |it: &Outcome| it.waited_ms as f64 / it.granted as f64;
        assert!(mean(&with.0) <= 1.1 * mean(&without.0));
        assert!(with.1.delegations() <= 10 * PODS && without.0.local == 0);
    }
}

#[test]
fn a_lock_with_a_usual_pod_is_mostly_granted_there() {
    let (outcome, _) = steady(|rng| {
        let lock = rng.random_range(0..100);
        job(
            (lock + usize::from(rng.random_ratio(1, 10))) % PODS,
            lock,
            Mode::Exclusive,
        )
    });
    assert!(outcome.local * 100 >= outcome.granted * 70);
}

#[test]
fn locks_without_conflicts_between_pods_are_granted_locally_until_they_rest() {
    let permit = Mode::Semaphore {
        permits: 1,
        limit: 100,
    };
    for (pods, mode) in [(1, Mode::Exclusive), (PODS, Mode::Shared), (PODS, permit)] {
        let next = |rng: &mut StdRng| job(rng.random_range(0..pods), 0, mode);
        let (outcome, mut jobs) = steady(next);
        assert!(outcome.local * 100 >= outcome.granted * 98);
        jobs.run(2_100, 0, next);
        assert_eq!(jobs.delegations(), 0);
    }
}

/// The cluster alone serves 50 to 250 jobs a second, so the lock is overloaded whenever it is not delegated.
#[test]
fn a_busy_lock_returns_to_its_rate_after_an_interruption() {
    let (first, seeds) = (
        number("SIDELOCK_SEED", 0),
        number("SIDELOCK_SEEDS", crate::SEEDS).min(100),
    );
    // Without turns, only rule S23 brings the delegation back.
    for (seed, version) in (first..first + seeds).flat_map(|seed| [(seed, 6), (seed, NEWEST)]) {
        let mut jobs = Jobs::of_version(seed, version);
        let rng = &mut jobs.world.rng;
        let (commit_ms, overload) = (rng.random_range(4..=20), rng.random_range(2..=6));
        let (rate, hold_ms) = (overload * 1_000 / commit_ms, rng.random_range(1..3_000));
        let case = format!(
            "seed {seed}, table version {version}: {rate} jobs a second, commits of {commit_ms} ms, a hold of {hold_ms} ms"
        );
        jobs.world.log.commit_ms = Some(commit_ms.into());
        let run = |jobs: &mut Jobs, ms| {
            jobs.run(ms, rate, |_| Job {
                hold_ms: seed % 2 * 500 / u64::from(rate),
                ..job(0, 0, Mode::Exclusive)
            })
        };
        let expect_recovery = |jobs: &mut Jobs, after: &str| {
            let meanwhile = run(jobs, 2_000);
            let it = run(jobs, 300);
            assert!(
                it.failed == 0 && it.local == it.granted && it.local > 0,
                "{case}; after {after}: {it:?}"
            );
            meanwhile
        };
        expect_recovery(&mut jobs, "the start");
        // Each claim that waits at this moment, or arrives during the return, takes a commit.
        jobs.resolve();
        let read = expect_recovery(&mut jobs, "a read");
        assert!(
            read.failed == 0 && read.granted - read.local <= 20,
            "{case}: {read:?}"
        );
        jobs.start(Job {
            hold_ms,
            ..job(1, 0, Mode::Exclusive)
        });
        run(&mut jobs, hold_ms);
        expect_recovery(&mut jobs, "another pod's hold");
        // The leader fails while the lock is not delegated.
        jobs.resolve();
        run(&mut jobs, 2);
        jobs.world.elect();
        run(&mut jobs, hold_ms / 4);
        (0..PODS).for_each(|pod| jobs.world.connect(pod));
        expect_recovery(&mut jobs, "a failover");
    }
}

#[test]
fn a_burst_after_a_rest_starts_with_its_delegation() {
    let mut jobs = Jobs::new(number("SIDELOCK_SEED", 0));
    let next = |_: &mut StdRng| job(0, 0, Mode::Exclusive);
    jobs.run(1_000, 100, next);
    for (rest_ms, expected) in [(3_000, 199), (50_000, 199), (70_000, 0)] {
        jobs.run(rest_ms, 0, next);
        assert_eq!(jobs.delegations(), 0);
        (0..200).for_each(|_| jobs.start(job(0, 0, Mode::Exclusive)));
        let burst = jobs.run(500, 0, next);
        assert_eq!(
            (burst.granted, burst.local),
            (200, expected),
            "after {rest_ms} ms"
        );
    }
}

impl Jobs {
    /// Each worker claims lock 0 again as soon as it has released it. Calls `each_ms` before each step.
    fn run_workers(
        &mut self,
        pods: &[usize],
        hold_ms: u64,
        mut each_ms: impl FnMut(&mut Self),
    ) -> Outcome {
        for _ in 0..3_000 {
            for (pod, workers) in pods.iter().enumerate() {
                let waiting = self.waiting.keys().filter(|it| it.0 == pod).count();
                let holding = self.releases.iter().filter(|it| it.1 == pod).count();
                for _ in waiting + holding..*workers {
                    self.start(Job {
                        hold_ms,
                        ..job(pod, 0, Mode::Exclusive)
                    });
                }
            }
            each_ms(self);
            self.run(1, 0, |_| unreachable!("no job arrives"));
        }
        std::mem::take(&mut self.total)
    }
}

fn workers(version: u32, is_grouped: bool, pods: &[usize], hold_ms: u64) -> Outcome {
    let mut jobs = Jobs::of_version(number("SIDELOCK_SEED", 0), version);
    if is_grouped {
        jobs.world.apply(&grouping_policy("lock-"));
    }
    // At first, no two neighbours in the queue belong to one pod.
    for pod in (0..PODS).cycle().take(PODS * pods[PODS - 1]) {
        jobs.start(Job {
            hold_ms,
            ..job(pod, 0, Mode::Exclusive)
        });
        jobs.world.step_under_load();
    }
    let outcome = jobs.run_workers(pods, hold_ms, |_| ());
    println!("version {version}, grouped {is_grouped}, {pods:?}, {hold_ms} ms: {outcome:?}");
    assert_eq!(outcome.failed, 0);
    outcome
}

#[test]
fn the_waiters_of_one_pod_share_a_commit() {
    let [before, now] = [6, NEWEST].map(|version| workers(version, false, &[30, 1, 1], 1).granted);
    assert!(now >= 3 * before);
    let [before, now] = [6, NEWEST].map(|version| workers(version, false, &[1, 1, 1], 1).granted);
    assert!(now >= before);
}

#[test]
fn grouped_waiters_overtake_others_within_the_bounds() {
    let [strict, grouped] = [false, true].map(|it| workers(NEWEST, it, &[8, 8, 8], 1));
    assert!(
        grouped.granted >= 3 * strict.granted && grouped.longest_wait_ms <= strict.longest_wait_ms
    );

    // One waiter is ahead of another pod's, and 30 are behind it.
    let mut jobs = Jobs::new(0);
    jobs.world.apply(&grouping_policy("lock-"));
    for pod in [2, 0, 1].into_iter().chain([0; 30]) {
        let hold_ms = if pod == 2 { 60 } else { 20 };
        jobs.start(Job {
            hold_ms,
            ..job(pod, 0, Mode::Exclusive)
        });
        jobs.run(1, 0, |_| unreachable!("no job arrives"));
    }
    while jobs.waiting.keys().any(|it| it.0 == 1) {
        jobs.run(1, 0, |_| unreachable!("no job arrives"));
    }
    assert_eq!(
        jobs.total.granted,
        1 + 5 + 1,
        "a turn of 100 ms has five holds"
    );
}

/// The cluster alone serves 166 jobs a second.
#[test]
fn the_backlog_behind_another_pods_hold_clears_at_nearly_the_delegated_rate() {
    let mut jobs = Jobs::new(number("SIDELOCK_SEED", 0));
    let next = |_: &mut StdRng| Job {
        request: waiting("lock-0", 30_000),
        hold_ms: 1,
        pod: 0,
    };
    jobs.run(2_000, 300, next);
    jobs.start(Job {
        hold_ms: 1_000,
        ..job(1, 0, Mode::Exclusive)
    });
    jobs.run(1_700, 300, next);
    let after = jobs.run(300, 300, next);
    assert!(
        after.local == after.granted && after.longest_wait_ms < 20,
        "{after:?}"
    );
}

#[test]
fn a_backlog_of_readers_and_writers_shares_few_commits_and_has_its_whole_history() {
    let mut jobs = Jobs::new(number("SIDELOCK_SEED", 0));
    jobs.start(Job {
        hold_ms: 100,
        ..job(1, 0, Mode::Exclusive)
    });
    jobs.run(20, 0, |_| unreachable!("no job arrives"));
    for _ in 0..600 {
        let mode = [Mode::Exclusive, Mode::Shared][jobs.world.rng.random_range(0..2)];
        jobs.start(job(0, 0, mode));
    }
    let outcome = jobs.run(400, 0, |_| unreachable!("no job arrives"));
    assert_eq!(outcome.granted, 600);
    let mut events: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (_, record) in jobs.world.table.history() {
        let kind = std::mem::discriminant(&record.event);
        events.entry(&record.info.claim_id).or_default().push(kind);
    }
    events.remove(&id("c1"));
    let first = events.values().next().expect("a claim");
    assert!(events.len() == 600 && first.len() == 3 && events.values().all(|it| it == first));
}

#[test]
fn a_sidecar_without_a_stream_gets_no_turn() {
    let mut jobs = Jobs::new(0);
    for (pod, hold_ms) in [(1, 100), (0, 0), (0, 0)] {
        jobs.start(Job {
            hold_ms,
            ..job(pod, 0, Mode::Exclusive)
        });
        jobs.run(20, 0, |_| unreachable!("no job arrives"));
    }
    jobs.world.cut(0);
    jobs.run(200, 0, |_| unreachable!("no job arrives"));
    let lock = jobs
        .world
        .table
        .lock_view(&job(0, 0, Mode::Shared).request.locks[0].name);
    assert_eq!(
        (lock.holders[0].info.claim_id.as_str(), jobs.delegations()),
        ("c2", 0)
    );
}

#[test]
fn turns_pause_while_each_holder_is_read() {
    let mut jobs = Jobs::new(0);
    let name = job(0, 0, Mode::Exclusive).request.locks[0].name.clone();
    let mut turns = BTreeSet::new();
    let outcome = jobs.run_workers(&[30, 1, 1], 3, |jobs| {
        for claim in jobs.world.table.delegations_of(&name) {
            turns.insert(claim);
            jobs.world.send_effect(&Effect::ResolveRequested { claim });
        }
    });
    assert!(
        (1..outcome.granted / 15).contains(&(turns.len() as u64)),
        "{} turns, {outcome:?}",
        turns.len()
    );
    let outcome = jobs.run_workers(&[30, 1, 1], 1, |_| ());
    assert!(outcome.granted > 1_000, "turns come back: {outcome:?}");
}

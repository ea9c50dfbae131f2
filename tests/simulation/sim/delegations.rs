//! Delegations under jobs that arrive at random, whether or not the earlier ones are done: rules S22 and S23.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::Rng;
use rand::rngs::StdRng;
use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::lock_manager::responses::ClaimResult;
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{ClaimAnswer, ClaimError, ClaimRequest};
use sidelock_table::Effect;
use sidelock_table::claim::Mode;
use sidelock_table::id::ClaimId;
use sidelock_testkit::sidecar::test_bench::{id, waiting};

use crate::number;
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
}

struct Jobs {
    world: World,
    /// With the times of their requests.
    waiting: BTreeMap<(usize, CallerId), (u64, Job)>,
    releases: BTreeSet<(u64, usize, ClaimId)>,
    outcome: Outcome,
}

impl Jobs {
    fn new(seed: u64) -> Self {
        Self {
            world: World::for_load(seed),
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
        std::mem::take(&mut self.outcome)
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
    for seed in first..first + seeds {
        let mut jobs = Jobs::new(seed);
        let rng = &mut jobs.world.rng;
        let (commit_ms, overload) = (rng.random_range(4..=20), rng.random_range(2..=6));
        let (rate, hold_ms) = (overload * 1_000 / commit_ms, rng.random_range(1..3_000));
        let case = format!(
            "seed {seed}: {rate} jobs a second, commits of {commit_ms} ms, a hold of {hold_ms} ms"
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

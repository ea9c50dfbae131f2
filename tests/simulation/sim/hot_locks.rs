//! Useful work under overload: a hot lock keeps its rate for every kind of claim, however its waiters give up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt;
use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::lock_manager::responses::ClaimResult;
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{ClaimError, ClaimRequest};
use sidelock_table::claim::Mode;
use sidelock_table::invariants::checker;
use sidelock_testkit::sidecar::test_bench::{id, request, waiting};

use crate::load::COMMIT_MS;
use crate::world::{PODS, World};

const HOLD_MS: u64 = 3;
/// A response takes this long from the sidecar to the app's code.
const READ_MS: u64 = 2;
/// Every so many claims, one waits without a limit.
const PATIENT_EVERY: u64 = 41;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Session,
    /// A session claim with a value, for which no sidecar requests a delegation.
    WithValue,
    Delegated,
    Durable,
    Shared,
    Semaphore,
    SeveralLocks,
}
const KINDS: [Kind; 6] = [
    Kind::Session,
    Kind::Delegated,
    Kind::Durable,
    Kind::Shared,
    Kind::Semaphore,
    Kind::SeveralLocks,
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum GiveUp {
    Never,
    Timeout,
    HangUp,
    Delete,
}

#[derive(Debug, Clone, Copy)]
struct Load {
    kind: Kind,
    give_up: GiveUp,
    workers: u64,
    patience_ms: u64,
}

#[derive(Debug, Default, Clone, Copy)]
struct Outcome {
    holds: u64,
    give_ups: u64,
    entries: u64,
    /// Claims that the cluster got.
    joins: u64,
    lost_grants: u64,
    latest_timeout_ms: u64,
    /// How much later than a patient claim another one has arrived that was served first.
    overtaken_ms: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Claim,
    GiveUp,
    Read,
    Release,
}

struct Job {
    since: u64,
    /// `None` once the sidecar has sent the grant.
    caller: Option<CallerId>,
}

/// Workers that each claim the lock again and again. Claims are numbered.
struct Workers {
    load: Load,
    world: World,
    agenda: BTreeSet<(u64, Action, u64)>,
    waiting: BTreeMap<u64, Job>,
    callers: BTreeMap<(usize, CallerId), u64>,
    claims: u64,
    newest_served: u64,
    outcome: Outcome,
}

impl Workers {
    fn start(load: Load) -> Self {
        let mut workers = Self {
            load,
            world: World::for_load(crate::number("SIDELOCK_SEED", 0)),
            agenda: BTreeSet::new(),
            waiting: BTreeMap::new(),
            callers: BTreeMap::new(),
            claims: 0,
            newest_served: 0,
            outcome: Outcome::default(),
        };
        if load.kind == Kind::Delegated {
            workers.claim_within(0);
            workers.run(200);
        }
        (0..load.workers).for_each(|_| workers.claim_within(load.patience_ms));
        workers.run(load.patience_ms + 700);
        workers
    }

    fn run(&mut self, duration_ms: u64) -> Outcome {
        for _ in 0..duration_ms {
            while self.agenda.first().is_some_and(|it| it.0 <= self.world.now)
                && let Some((_, action, claim)) = self.agenda.pop_first()
            {
                self.act(&action, claim);
                self.take_responses();
            }
            self.world.step_under_load();
            self.take_responses();
        }
        // The check is quadratic in the length of the queue.
        if self.load.workers < 1_000 {
            checker::check(&self.world.table).expect("all invariants hold");
        }
        let counts = std::mem::take(&mut self.world.log.counts);
        Outcome {
            entries: counts.entries,
            joins: counts.joins,
            lost_grants: counts.lost_grants,
            ..std::mem::take(&mut self.outcome)
        }
    }

    fn claim_within(&mut self, pause_ms: u64) {
        let world = &mut self.world;
        self.claims += 1;
        self.agenda.insert((
            world.now + world.rng.random_range(0..=pause_ms),
            Action::Claim,
            self.claims,
        ));
    }

    fn give_up_of(&self, claim: u64) -> GiveUp {
        let every = PATIENT_EVERY * self.load.workers.div_ceil(self.load.patience_ms);
        if claim.is_multiple_of(every) {
            GiveUp::Never
        } else {
            self.load.give_up
        }
    }

    fn request(&mut self, claim: u64) -> ClaimRequest {
        let is_limited = self.give_up_of(claim) == GiveUp::Timeout;
        let mut wanted = waiting(
            "hot",
            if is_limited {
                self.load.patience_ms
            } else {
                600_000
            },
        );
        match self.load.kind {
            Kind::Session | Kind::Delegated => {}
            Kind::WithValue => wanted.value = Some("v".into()),
            Kind::Durable => wanted.is_durable = true,
            Kind::Shared if self.world.rng.random() => wanted.locks[0].mode = Mode::Shared,
            Kind::Shared => {}
            Kind::Semaphore => {
                wanted.locks[0].mode = Mode::Semaphore {
                    permits: 1,
                    limit: 3,
                }
            }
            Kind::SeveralLocks => wanted
                .locks
                .extend(request(&format!("account-{}", claim % 7)).locks),
        }
        wanted
    }

    fn act(&mut self, action: &Action, claim: u64) {
        let pod = if self.load.kind == Kind::Delegated {
            0
        } else {
            claim as usize % PODS
        };
        let (id, wanted, give_up) = (
            id(&format!("claim-{claim:016}")),
            self.request(claim),
            self.give_up_of(claim),
        );
        let world = &mut self.world;
        let (time, now) = (world.now, world.clock(pod));
        let manager = &mut world.pods[pod].manager;
        match (action, self.waiting.remove(&claim)) {
            (Action::Claim, _) => {
                let caller = match manager.claim(now, id, wanted, Arc::from("")) {
                    Completion::Pending(caller) => Some(caller),
                    Completion::Ready(result) => {
                        result.expect("a local grant");
                        self.agenda.insert((time + READ_MS, Action::Read, claim));
                        None
                    }
                };
                self.callers.extend(caller.map(|it| ((pod, it), claim)));
                self.waiting.insert(
                    claim,
                    Job {
                        since: time,
                        caller,
                    },
                );
                if matches!(give_up, GiveUp::HangUp | GiveUp::Delete) {
                    self.agenda
                        .insert((time + self.load.patience_ms, Action::GiveUp, claim));
                }
            }
            (Action::GiveUp, Some(job)) => {
                match (give_up, job.caller) {
                    (GiveUp::HangUp, Some(caller)) => manager.cancel_caller(now, caller, Some(&id)),
                    // A grant that was sent ends only with the `DELETE` that guarantee 7 asks for.
                    _ => manager.give_back(now, &id),
                }
                self.retry();
            }
            (Action::Read, Some(job)) => {
                if give_up == GiveUp::Never {
                    let overtaken_ms = self.newest_served.saturating_sub(job.since);
                    self.outcome.overtaken_ms = self.outcome.overtaken_ms.max(overtaken_ms);
                }
                self.newest_served = self.newest_served.max(job.since);
                self.outcome.holds += 1;
                self.agenda.insert((time + HOLD_MS, Action::Release, claim));
            }
            (Action::Release, _) => {
                manager.release_by_id(now, &id, false);
                self.claim_within(10);
            }
            (Action::GiveUp | Action::Read, None) => {}
        }
    }

    fn retry(&mut self) {
        self.outcome.give_ups += 1;
        self.claim_within(self.load.patience_ms / 5);
    }

    fn take_responses(&mut self) {
        for pod in 0..PODS {
            for (caller, response) in self.world.pods[pod].manager.take_responses() {
                if let (CallerResponse::Claim(result), Some(claim)) =
                    (response, self.callers.remove(&(pod, caller)))
                {
                    self.handle_result(pod, claim, result);
                }
            }
        }
    }

    fn handle_result(&mut self, pod: usize, claim: u64, result: ClaimResult) {
        let Some(job) = self.waiting.get_mut(&claim) else {
            return;
        };
        let world = &mut self.world;
        let now = world.clock(pod);
        match result.and_then(|it| world.pods[pod].manager.confirm_grant(now, it)) {
            Ok(_) => {
                job.caller = None;
                self.agenda
                    .insert((world.now + READ_MS, Action::Read, claim));
            }
            Err(ClaimError::WaitTimeout { .. }) => {
                let late = world
                    .now
                    .checked_sub(job.since + self.load.patience_ms)
                    .expect("no timeout is early");
                self.outcome.latest_timeout_ms = self.outcome.latest_timeout_ms.max(late);
                self.waiting.remove(&claim);
                self.retry();
            }
            Err(other) => panic!("{:?}: {other:?}", self.load),
        }
    }
}

fn overload(kind: Kind, give_up: GiveUp) -> Load {
    Load {
        kind,
        give_up,
        workers: 400,
        patience_ms: 400,
    }
}

/// Checks the guarantee, and that the load has overloaded the lock.
fn measure(load: Load) -> Outcome {
    let patient = Workers::start(Load {
        give_up: GiveUp::Never,
        workers: 50,
        ..load
    })
    .run(1_500);
    let outcome = Workers::start(load).run(1_500);
    println!("{load:?}: {outcome:?}, against {} holds", patient.holds);
    assert!(outcome.give_ups > outcome.holds);
    assert!(outcome.holds * 100 >= patient.holds * 80);
    outcome
}

#[test]
fn timeouts_cost_no_grants_and_keep_the_order() {
    for kind in KINDS {
        let outcome = measure(overload(kind, GiveUp::Timeout));
        assert_eq!(outcome.lost_grants, 0);
        assert!(outcome.latest_timeout_ms <= 10);
        // Readers and permits are granted together.
        assert!(outcome.overtaken_ms == 0 || matches!(kind, Kind::Shared | Kind::Semaphore));
    }
}

#[test]
fn a_lock_keeps_its_rate_while_waiters_hang_up() {
    for kind in KINDS {
        assert!(measure(overload(kind, GiveUp::HangUp)).overtaken_ms <= 100);
    }
}

#[test]
fn a_lock_keeps_its_rate_while_waiters_cancel() {
    for kind in KINDS {
        assert!(measure(overload(kind, GiveUp::Delete)).overtaken_ms <= 100);
    }
}

#[test]
fn a_lock_keeps_its_rate_with_thousands_of_waiters_and_with_short_waits() {
    for (workers, patience_ms) in [(5_000, 1_000), (100, 50)] {
        for give_up in [GiveUp::Timeout, GiveUp::HangUp] {
            measure(Load {
                workers,
                patience_ms,
                ..overload(Kind::Session, give_up)
            });
        }
    }
}

#[test]
fn thousands_of_attempts_a_second_cost_the_cluster_few_commands() {
    let ways = [GiveUp::Timeout, GiveUp::HangUp, GiveUp::Delete];
    let others = [Kind::Shared, Kind::Semaphore, Kind::SeveralLocks]
        .into_iter()
        .zip(ways)
        .chain([(Kind::WithValue, GiveUp::Timeout)]);
    let loads = [Kind::Session, Kind::Durable].map(|kind| ways.map(|way| (kind, way)));
    for (kind, give_up) in loads.into_iter().flatten().chain(others) {
        let load = Load {
            workers: 2_500,
            ..overload(kind, give_up)
        };
        let outcome = measure(load);
        assert!(outcome.joins * 3 < outcome.give_ups);
        match give_up {
            GiveUp::Timeout => {
                assert!(outcome.latest_timeout_ms <= 10);
                // Rule S2: behind a request for a delegation, a claim joins the queue only with the reply. That takes the
                // rest of the current commit, and the next one.
                let delay_max = if kind == Kind::Session {
                    2 * COMMIT_MS
                } else {
                    0
                };
                assert!(outcome.overtaken_ms <= delay_max || kind == Kind::Shared);
            }
            _ => assert!(outcome.overtaken_ms <= load.patience_ms * 3 / 2),
        }
    }
}

/// On a machine without spare CPU, each cancellation comes later than the one before, so all waiters outlast the earlier ones.
#[test]
fn apps_that_fall_behind_do_not_flood_the_cluster() {
    for (kind, give_up) in [
        (Kind::Session, GiveUp::HangUp),
        (Kind::Durable, GiveUp::Delete),
    ] {
        let mut workers = Workers::start(Load {
            workers: 2_500,
            ..overload(kind, give_up)
        });
        let (claims_before, mut joins) = (workers.claims, 0);
        for _ in 0..100 {
            workers.load.patience_ms += 5;
            joins += workers.run(10).joins;
        }
        let claims = workers.claims - claims_before;
        println!("{kind:?}: {joins} of {claims} claims have joined");
        assert!(joins * 2 < claims);
    }
}

#[test]
fn an_overload_with_deferred_waiters_ends_with_its_cause() {
    let mut workers = Workers::start(Load {
        workers: 1_000,
        ..overload(Kind::Session, GiveUp::HangUp)
    });
    let outcome = workers.run(500);
    assert!(outcome.joins * 2 < outcome.give_ups, "{outcome:?}");
    workers.load.give_up = GiveUp::Never;
    assert!(workers.run(1_500).holds > 110);
    let queue = &workers.world.table.lock(&request("hot").locks[0].name);
    assert!(
        queue.is_some_and(|it| it.queue.len() > 990),
        "all workers have joined"
    );
}

#[test]
fn the_order_is_strict_again_when_waiters_stop_giving_up() {
    let mut workers = Workers::start(overload(Kind::Session, GiveUp::HangUp));
    assert!(workers.run(1_000).overtaken_ms > 0);
    workers.load.give_up = GiveUp::Never;
    workers.run(1_200);
    let outcome = workers.run(1_000);
    assert!(outcome.holds > 80, "{outcome:?}");
    assert_eq!((outcome.overtaken_ms, outcome.lost_grants), (0, 0));
}

#[test]
fn a_hand_over_takes_one_entry() {
    for kind in KINDS {
        let outcome = Workers::start(Load {
            workers: 16,
            ..overload(kind, GiveUp::Never)
        })
        .run(1_500);
        // The confirmation of a durable grant takes another entry (rule D2).
        let entries = if kind == Kind::Durable { 2 } else { 1 };
        assert!(
            outcome.holds * entries > 100 && outcome.entries * 10 <= outcome.holds * entries * 11,
            "{kind:?}: {outcome:?}"
        );
    }
}

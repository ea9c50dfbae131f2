//! One worker: acquires, holds and releases locks, and records the results. Slow operations count, too.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock::platform::clock::{BootClock, Clock, Instant};

use super::outcome::{Grant, Hold, Outcome};
use super::plan::{Locks, Pace, Plan, Window};
use super::schedule::Schedule;
use crate::clients::{AcquireRequest, Client, Failure, Shape, WaitLimit, unique};

/// The pause after a refusal or an error in a closed loop.
const PAUSE: Duration = Duration::from_millis(1);
/// The longest random pause of a worker that has given up and tries again.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Waiters with a limit give up this long after the end of a run. Serving a queue of thousands would take a minute.
const DRAIN: Duration = Duration::from_millis(300);

/// Timers of an idle worker can be late by their granularity. That is not the fault of the measured system, so it does
/// not count. A longer delay affects all systems on the machine and counts.
const TIMER_LATE_MAX: Duration = Duration::from_millis(2);

/// Records the results of several workers. With one histogram for each of thousands of workers, the memory of the
/// benchmark would affect the result.
pub struct Recorder {
    /// Locked only for nanoseconds and never across an await.
    pub outcome: Arc<Mutex<Outcome>>,
    pub worker: usize,
    pub window: Window,
    /// Whether each grant is recorded.
    pub logs: bool,
}

/// When an operation was due, and when a worker was free to start it.
#[derive(Debug, Clone, Copy)]
struct Begun {
    due: Instant,
    sent: Instant,
    /// Numbers the operations of all workers.
    job: usize,
}

/// Runs until the time is over and the last pair has ended.
pub async fn run(mut client: Box<dyn Client>, plan: Arc<Plan>, recorder: Recorder) {
    let (number, window) = (recorder.worker, recorder.window);
    let mut rng = StdRng::seed_from_u64(number as u64);
    let mut schedule = match plan.pace {
        Pace::Closed => None,
        Pace::Open { per_second } => Some(Schedule::new(per_second, number, plan.workers)),
        Pace::Burst {
            per_second,
            jobs,
            at,
        } => Some(match number.checked_sub(jobs) {
            None => Schedule::once(at),
            Some(steady) => Schedule::new(per_second, steady, plan.workers - jobs),
        }),
    };
    if plan.pace == Pace::Closed && plan.limit.is_some() {
        // Workers that start together would give up in waves.
        tokio::time::sleep((plan.warm_up / 2).mul_f64(rng.random())).await;
    }
    for job in (number..).step_by(plan.workers) {
        let due = match &mut schedule {
            None => BootClock.now(),
            Some(schedule) => {
                let due = window.start + schedule.due() + plan.jitter.mul_f64(rng.random());
                schedule.advance();
                match due < window.until {
                    true => sleep_until(due).await,
                    false => due,
                }
            }
        };
        if due >= window.until {
            return;
        }
        if BootClock.now() >= window.until {
            recorder.never_begun(due);
            continue;
        }
        let begun = Begun {
            due,
            sent: BootClock.now(),
            job,
        };
        while pair(client.as_mut(), &plan, &recorder, begun, &mut rng).await {
            let pause = match (plan.pace, plan.limit) {
                (Pace::Open { .. }, _) => break,
                (_, None) => PAUSE,
                (_, Some(_)) => RETRY_PAUSE_MAX.mul_f64(rng.random()),
            };
            tokio::time::sleep(pause.min(window.until.since(BootClock.now()))).await;
            if plan.pace == Pace::Closed || BootClock.now() >= window.until {
                break;
            }
        }
    }
}

/// Acquires, holds and releases a lock. Returns true if that failed.
async fn pair(
    client: &mut dyn Client,
    plan: &Plan,
    recorder: &Recorder,
    begun: Begun,
    rng: &mut StdRng,
) -> bool {
    let name = lock_name(plan, begun.job, rng);
    let request = AcquireRequest {
        lock: &name,
        shape: shape(plan, rng),
        limit: plan.limit.map(|limit| {
            let left = recorder.window.until.since(BootClock.now()) + DRAIN;
            WaitLimit {
                after: limit.after.min(left),
                ..limit
            }
        }),
    };
    match client.acquire(request).await {
        Ok(held) => {
            let acquired_in = BootClock.now().since(begun.due);
            recorder.granted(begun, client.was_granted_locally());
            if plan.log_holds {
                recorder.hold(plan.hold, acquired_in).await;
            } else if !plan.hold.is_zero() {
                tokio::time::sleep(plan.hold).await;
            }
            let requested_at = BootClock.now();
            let released = client.release(&held).await;
            recorder.released(acquired_in, requested_at, released)
        }
        Err(failure) => {
            recorder.failed(failure, begun.sent);
            true
        }
    }
}

/// The start of an operation for its latency: when it was due, apart from the delay of a timer.
async fn sleep_until(due: Instant) -> Instant {
    let left = due.since(BootClock.now());
    if left.is_zero() {
        return due;
    }
    tokio::time::sleep(left).await;
    let now = BootClock.now();
    match now.since(due) <= TIMER_LATE_MAX {
        true => now,
        false => due,
    }
}

fn lock_name(plan: &Plan, job: usize, rng: &mut StdRng) -> String {
    let number = job % plan.workers;
    match &plan.locks {
        Locks::Own(folder) => format!("{folder}/{number}"),
        // Not from `rng`, which repeats its numbers in each run.
        Locks::New(folder) => format!("{folder}/{}", unique()),
        Locks::Named(names) => names[number % names.len()].clone(),
        Locks::Spread {
            folder,
            spread,
            pods,
        } => format!("{folder}/{}", spread.lock_of(job, *pods, rng)),
        Locks::Local { folder, percent } => {
            let of = match rng.random_range(0..100) < *percent {
                true => number,
                false => rng.random_range(0..plan.workers),
            };
            format!("{folder}/{of}")
        }
    }
}

fn shape(plan: &Plan, rng: &mut StdRng) -> Shape {
    match plan.writers_percent {
        0 => plan.shape,
        percent if rng.random_range(0..100) < percent => Shape::Exclusive,
        _ => plan.shape,
    }
}

impl Window {
    fn holds(&self, now: Instant) -> bool {
        now >= self.from && now < self.until
    }

    fn ns(&self, instant: Instant) -> u64 {
        u64::try_from(instant.since(self.start).as_nanos()).unwrap_or(u64::MAX)
    }
}

impl Recorder {
    fn granted(&self, begun: Begun, is_local: bool) {
        let now = BootClock.now();
        if !self.window.holds(now) {
            return;
        }
        let mut outcome = self.outcome.lock();
        let urls = outcome.by_url.len();
        outcome.by_url[self.worker % urls] += 1;
        outcome.local_grants += u64::from(is_local);
        outcome.acquire.record(now.since(begun.due));
        outcome.service.record(now.since(begun.sent));
        if self.logs {
            outcome.grants.push(Grant {
                worker: self.worker,
                granted_ns: self.window.ns(now),
                waited: now.since(begun.due),
            });
        }
    }

    async fn hold(&self, length: Duration, waited: Duration) {
        let began = BootClock.now().since(self.window.start);
        let sleep = tokio::task::spawn_blocking(move || std::thread::sleep(length));
        sleep.await.ok();
        let ended = BootClock.now().since(self.window.start);
        self.outcome.lock().holds.push(Hold {
            began,
            ended,
            waited,
        });
    }

    /// Returns true if the operation failed.
    fn released(
        &self,
        acquired_in: Duration,
        requested_at: Instant,
        outcome: Result<(), Failure>,
    ) -> bool {
        let now = BootClock.now();
        match outcome {
            Ok(()) => {
                if self.window.holds(now) {
                    let mut outcome = self.outcome.lock();
                    outcome.release.record(now.since(requested_at));
                    outcome.pair.record(acquired_in + now.since(requested_at));
                }
                false
            }
            Err(failure) => {
                self.failed(failure, requested_at);
                true
            }
        }
    }

    fn failed(&self, failure: Failure, sent: Instant) {
        let now = BootClock.now();
        if !self.window.holds(now) {
            return;
        }
        let mut outcome = self.outcome.lock();
        match failure {
            Failure::Refused(word) => {
                outcome.refused.record(now.since(sent));
                *outcome.refusals.entry(word).or_default() += 1;
            }
            Failure::Broken(error) => {
                *outcome.errors.entry(error.to_string()).or_default() += 1;
            }
        }
    }

    /// Counts an operation that never started with the time that it has waited.
    fn never_begun(&self, due: Instant) {
        if due >= self.window.from {
            let mut outcome = self.outcome.lock();
            outcome.acquire.record(self.window.until.since(due));
            outcome.unserved += 1;
        }
    }
}

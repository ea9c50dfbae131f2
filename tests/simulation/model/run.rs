//! Applies random schedules of commands to the lock table and to a simple reference model, and checks every invariant
//! after each command.
//!
//! `SIDELOCK_SCHEDULES` is the number of schedules (125 by default; CI runs 2,000), `SIDELOCK_SEED` the first seed. A
//! failure prints its seed and the shortest schedule that still fails.

mod background_search;
mod closures;
mod comparison;
mod deadlock;
mod durable_claims;
mod durable_comparison;
mod durable_schedule;
mod listings;
mod lock_order;
mod outcome;
mod quotas;
mod reference_model;
mod regressions;
mod schedule;
mod transaction_comparison;
mod transaction_schedule;
mod transactions;
mod transitions;

use std::panic::{AssertUnwindSafe, catch_unwind};

use sidelock_table::Command;

use comparison::{OutcomeCounts, run};
use schedule::{Profile, schedule, schedule_with_keys, schedule_with_quotas, shrink};

const SCHEDULES: u64 = 125;
/// With this many schedules, every outcome must occur.
const SCHEDULES_FOR_ALL_OUTCOMES: u64 = 500;

/// Every one of these outcomes must occur, so that the schedules test all of them.
const OUTCOMES: &[&str] = &[
    "session opened",
    "renewed",
    "renewed: unknown",
    "renewed: superseded",
    "expired",
    "not expired",
    "session ended",
    "closed",
    "forgotten",
    "gap",
    "unknown session",
    "superseded",
    "granted at once",
    "granted after a wait",
    "queued",
    "ended",
    "value set",
    "value not set",
    "refused: held",
    "refused: lock-delay",
    "refused: deadlock",
    "another claim was the victim",
    "refused: semaphore-limit",
    "refused: queue full",
    "refused: invalid",
    "closed for a delay",
    "reopened",
    "not reopened",
    "broken: not held",
    "broken: freed",
    "broken: requested",
    "release requested",
    "broken by force",
    "promoted",
    "listed in steps",
    "history trimmed",
    "orders inverted",
    "durable: awaits consent",
    "durable: waits",
    "durable: holds",
    "durable: ended",
    "durable: renewed",
    "durable: refused",
    "durable: conflict",
    "durable: unknown",
    "durable: unknown session",
    "durable: in its minimum hold",
    "consents to decide",
    "voted",
    "voted: unknown claim",
    "voted: not a validator",
    "voted: own claim",
    "voted: again",
    "refused: closed",
    "refused: consent denied",
    "refused: consent timeout",
    "refused after a wait: closed",
    "asked to leave a closed lock",
];

const KEY_OUTCOMES: &[&str] = &[
    "keys: taken",
    "keys: renewed",
    "keys: replaced",
    "keys: released",
    "keys: outdated",
    "keys: resent",
    "keys: several changes refused",
    "keys: value reused",
];

#[test]
fn the_table_agrees_with_the_reference_model() {
    run_schedules(schedule, OUTCOMES);
}

#[test]
fn transactions_of_redis_clients_agree_with_the_reference_model() {
    run_schedules(schedule_with_keys, KEY_OUTCOMES);
}

#[test]
fn quotas_of_policies_agree_with_the_reference_model() {
    run_schedules(schedule_with_quotas, &["refused: too many claims"]);
}

fn run_schedules(schedule: fn(u64) -> (Profile, Vec<u64>), outcomes: &[&str]) {
    let (first, count) = (
        number("SIDELOCK_SEED", 0),
        number("SIDELOCK_SCHEDULES", SCHEDULES),
    );
    let mut counts = OutcomeCounts::new();
    for seed in first..first + count {
        let (profile, steps) = schedule(seed);
        match catch_unwind(|| run(&profile, &steps, None)) {
            Ok(schedule_counts) => {
                for (outcome, times) in schedule_counts {
                    *counts.entry(outcome).or_default() += times;
                }
            }
            Err(_) => fail(seed, &profile, steps),
        }
    }
    println!("{count} schedules: {counts:#?}");
    if count >= SCHEDULES_FOR_ALL_OUTCOMES {
        for outcome in outcomes {
            assert!(
                counts.contains_key(outcome),
                "no schedule led to: {outcome}"
            );
        }
    }
}

fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name} must be a number, not {text}")),
        Err(_) => default,
    }
}

/// Shortens a failing schedule, prints it, and fails for the same reason.
fn fail(seed: u64, profile: &Profile, steps: Vec<u64>) {
    let panic_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let shortest = shrink(steps, |steps| {
        catch_unwind(|| run(profile, steps, None)).is_err()
    });
    let mut trace: Vec<Command> = Vec::new();
    let failure = catch_unwind(AssertUnwindSafe(|| {
        run(profile, &shortest, Some(&mut trace))
    }));
    std::panic::set_hook(panic_hook);
    println!(
        "seed {seed} fails; {} of its commands are enough:",
        trace.len()
    );
    for command in &trace {
        println!("  {command:?}");
    }
    if let Err(panic) = failure {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text
            .or(panic.downcast_ref::<&str>().copied())
            .unwrap_or("a panic without a message");
        panic!("seed {seed}: {text}");
    }
    panic!("seed {seed} failed only once: the table or the model is not deterministic");
}

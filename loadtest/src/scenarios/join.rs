//! The time that the lock table needs to add a claim to a queue of 10,000.
//!
//! The table runs in this process, because a log entry costs far more than a plain wait and would hide the difference.

use anyhow::{Context, ensure};
use sidelock::platform::clock::{BootClock, Clock};
use sidelock::table::claim::Mode;
use sidelock::table::command::Operation;
use sidelock_testkit::table::large_table::{ClaimRequest, LargeTable, WAITERS, locks, waits};

use super::bench::{Bench, Case};
use crate::report::table::Spread;

/// The last claims of the queue are timed. After 64 claims with a priority, the next ones could not pass any waiter.
const TIMED: usize = 60;

#[derive(Clone, Copy, PartialEq)]
enum Joiner {
    Plain,
    /// Joins in the middle: the first half of the queue has its priority.
    Priority,
    /// The owner of each waiter holds a lock of its own.
    Owner,
    /// The owners of all waiters share another lock, for which a writer waits.
    AwaitedOwner,
}

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    for round in 0..bench.rounds {
        let mut plain = None;
        for (name, joiner) in [
            ("plain", Joiner::Plain),
            ("with a priority", Joiner::Priority),
            ("owner of another lock", Joiner::Owner),
            (
                "owner of another lock that has a waiter",
                Joiner::AwaitedOwner,
            ),
        ] {
            let time = tokio::task::spawn_blocking(move || median_us(joiner)).await??;
            let figures = [
                ("join_us", time),
                ("of_plain", time / *plain.get_or_insert(time)),
            ];
            bench.record(
                Case::new("join", name, 0.0)
                    .by("sidelock", round)
                    .figures(figures),
            )?;
        }
    }
    Ok(())
}

fn median_us(joiner: Joiner) -> anyhow::Result<f64> {
    let (mut test, sessions) = LargeTable::with_sessions(1);
    let session = sessions[0];
    let claim = |name: &str, mode| waits(&locks(name, 1, mode));
    let hot = claim("hot", Mode::Exclusive);
    test.granted(session, hot.clone());
    let mut requests = Vec::new();
    for place in 0..WAITERS {
        let owner = format!("owner-{place}");
        let other = match joiner {
            Joiner::Plain | Joiner::Priority => None,
            Joiner::Owner => Some(claim(&format!("own/{place}"), Mode::Exclusive)),
            Joiner::AwaitedOwner => Some(claim("shared", Mode::Shared)),
        };
        let is_passed = (WAITERS / 2..WAITERS - TIMED).contains(&place);
        let priority = u8::from(joiner == Joiner::Priority && !is_passed);
        let mut request = ClaimRequest {
            priority,
            ..hot.clone()
        };
        if let Some(other) = other {
            test.granted(session, other.of(&owner));
            request = request.of(&owner);
        }
        requests.push(request);
    }
    let timed = requests.split_off(WAITERS - TIMED);
    for request in requests {
        test.queued(session, request);
    }
    if joiner == Joiner::AwaitedOwner {
        test.queued(session, claim("shared", Mode::Exclusive));
    }
    let mut times = Vec::new();
    for request in timed {
        let next = test.next(session);
        let command = test.operation(session, Operation::Acquire(request.acquire(next.seq.0)));
        let began = BootClock.now();
        let (reply, _) = test.apply(&command);
        times.push(BootClock.now().since(began).as_secs_f64() * 1e6);
        ensure!(
            test.table.claim(next).is_some(),
            "claim not queued: {reply:?}"
        );
    }
    Ok(Spread::of(times).context("no claim was timed")?.median)
}

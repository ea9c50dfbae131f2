//! Who is to blame for a wait: the rule, and what the lock manager makes of the leader's reports.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use sidelock_platform::clock::Instant;
use sidelock_sidecar::cluster_client::frame::IncomingFrame;
use sidelock_sidecar::service::{ClaimError, ClaimRequest, LockContention};
use sidelock_table::claim::{AppInfo, ClaimInfo, ClaimSummary, Mode};
use sidelock_table::id::{Revision, Seq};
use sidelock_table::reply::OperationReply;
use sidelock_table::views::contention::WaitReport;
use sidelock_telemetry::blame::{Hold, HoldLog};

use crate::delegations::with_delegation;
use crate::test_bench::{Bench, claim_ref, id, ms, request, waiting};

type Log = HoldLog<{ 1 << 20 }>;

fn at(time: u64) -> Instant {
    Instant::from_boot(ms(time))
}

fn hold(name: &str, service: &str, from: u64, to: u64) -> Hold {
    let app = AppInfo {
        service: service.into(),
        ..AppInfo::default()
    };
    let info = ClaimInfo {
        app: Some(Arc::new(app)),
        ..ClaimInfo::new(id(name))
    };
    let claim = ClaimSummary {
        claim: claim_ref(Seq(1)),
        info,
        identity: "pod".into(),
    };
    Hold {
        claim,
        is_shared: false,
        start: at(from),
        end: at(to),
    }
}

#[test]
fn the_rule_agrees_with_the_page() {
    let cases: Vec<Value> = serde_json::from_str(include_str!("../blame_cases.json")).unwrap();
    assert!(cases.len() > 5);
    let number = |value: &Value| value.as_u64().unwrap();
    for case in cases {
        let (mut log, locks, mut lasting) = (Log::default(), request("a").locks, Vec::new());
        let (since, now) = (number(&case["wait"][0]), number(&case["wait"][1]));
        log.add_waiter(&locks);
        for it in case["holds"].as_array().unwrap() {
            let (name, service, to) = (
                it["id"].as_str().unwrap(),
                it["service"].as_str().unwrap(),
                number(&it["to"]),
            );
            let hold = hold(name, service, number(&it["from"]), to.min(now));
            match to > now {
                true => lasting.push((0, hold)),
                false => log.record(&locks[0].name, || hold),
            }
        }
        let blame = log.blame(&locks, at(since), at(now), &lasting);
        let found = blame.map(|it| (it.hold.claim.info.claim_id, it.blocked_for, it.party_time));
        let expected = case["blocker"].as_str().map(|it| {
            (
                id(it),
                ms(number(&case["blocked_ms"])),
                ms(number(&case["party_ms"])),
            )
        });
        assert_eq!(found, expected, "{}", case["name"]);
    }
}

#[test]
fn a_service_with_two_thirds_of_a_wait_is_named_after_thousands_of_holds() {
    let mut checked = 0;
    for seed in 0..4 {
        let (mut rng, mut log, locks) = (
            StdRng::seed_from_u64(seed),
            Log::default(),
            request("a").locks,
        );
        let (mut holds, mut now, mut busy) = (Vec::<(usize, Hold)>::new(), 0, 0);
        log.add_waiter(&locks);
        for count in 0..3_000 {
            if rng.random_ratio(1, 200) {
                busy = rng.random_range(0..20);
            }
            let service = if rng.random_bool(0.8) {
                busy
            } else {
                rng.random_range(0..20)
            };
            let length = if rng.random_ratio(1, 300) {
                3_000
            } else {
                rng.random_range(1..20)
            };
            let name = format!("s{service}");
            holds.push((service, hold(&name, &name, now, now + length)));
            log.record(&locks[0].name, || holds[count].1.clone());
            now += length + 1;
            let waited = rng.random_range(1..=now.min(8_000));
            let (since, mut shares) = (at(now - waited), [ms(0); 20]);
            for (service, it) in holds.iter().rev().take_while(|(_, it)| it.end > since) {
                shares[*service] += it.overlap(since, at(now));
            }
            if let Some(culprit) = shares.iter().position(|it| *it > ms(waited) * 2 / 3) {
                let blame = log.blame(&locks, since, at(now), &[]).unwrap();
                assert_eq!(
                    blame.hold.claim.info.claim_id,
                    id(&format!("s{culprit}")),
                    "seed {seed}, hold {count}"
                );
                checked += 1;
            }
        }
    }
    assert!(checked > 1_000, "{checked}");
}

#[test]
fn memory_is_bounded_and_only_locks_with_waiters_take_any() {
    let mut log = HoldLog::<{ 64 << 10 }>::default();
    let locks = Vec::from_iter((0..50).flat_map(|it| request(&format!("a/{it}")).locks));
    log.record(&locks[0].name, || unreachable!("nobody waits"));
    log.add_waiter(&locks);
    for (time, lock) in (0..20_000).zip(locks.iter().cycle()) {
        log.record(&lock.name, || {
            hold("c", &format!("s{}", time % 7), time, time + 1)
        });
        assert!(log.bytes() < (64 << 10) + locks.len() * 2_048);
    }
    log.remove_waiter(&locks);
    assert_eq!(log.bytes(), 0);
}

#[test]
fn readers_are_not_blamed_for_the_wait_of_a_reader_with_another_lock() {
    let mut locks = [request("a").locks, request("b").locks].concat();
    locks[0].mode = Mode::Shared;
    let reader = Hold {
        is_shared: true,
        ..hold("reader", "r", 0, 100)
    };
    let lasting = [(0, reader), (1, hold("writer", "w", 20, 100))];
    let blame = Log::default().blame(&locks, at(0), at(100), &lasting);
    assert_eq!(blame.unwrap().lock_index, 1);
}

fn timeout_of(result: Result<impl std::fmt::Debug, ClaimError>) -> LockContention {
    match result {
        Err(ClaimError::WaitTimeout { contention, .. }) => contention,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_timeout_names_the_present_holder_and_its_lock_and_blames_the_long_one() {
    let mut bench = Bench::open();
    let locks = [request("a").locks, request("b").locks].concat();
    let caller = bench.claim_later(
        "w",
        ClaimRequest {
            locks,
            ..waiting("a", 1_000)
        },
    );
    bench.enqueue();
    bench.pass(900);
    let report = WaitReport {
        claim_id: id("w"),
        durable_id: None,
        blocker: Some(hold("long", "slow", 50, 850).into_report(at(900), 1)),
        party_time: ms(800),
        holder: Some(hold("present", "quick", 850, 900).into_report(at(900), 1)),
        lease_left_ms: Some(60_000),
        is_provisional: false,
    };
    bench.receive(IncomingFrame {
        wait_reports: vec![report],
        ..IncomingFrame::default()
    });
    bench.pass(300);
    let timeout = timeout_of(bench.claim_result(caller));
    assert_eq!(
        (timeout.lock.as_str(), timeout.holder.unwrap().info.claim_id),
        ("b", id("present"))
    );
    assert!((ms(59_700)..=ms(59_900)).contains(&timeout.lease_left.unwrap()));
    let blame = timeout.blame.unwrap();
    assert_eq!(
        (blame.hold.claim.info.claim_id, blame.blocked_for),
        (id("long"), ms(800))
    );
}

#[test]
fn a_timeout_does_not_guess_the_holder_if_the_cluster_is_late() {
    let provisional = WaitReport {
        claim_id: id("w"),
        durable_id: None,
        blocker: Some(hold("first", "quick", 0, 10).into_report(at(10), 0)),
        party_time: ms(10),
        holder: None,
        lease_left_ms: None,
        is_provisional: true,
    };
    for wait_reports in [vec![], vec![provisional]] {
        let mut bench = Bench::open();
        let caller = bench.claim_later("w", waiting("a", 1_000));
        let (seq, _) = bench.last_acquire();
        let queued = OperationReply::Queued {
            revision: Revision(500),
            ahead: 1,
            blocked_by: Some(hold("first", "quick", 0, 10).claim),
        };
        bench.reply(seq, queued);
        bench.pass(10);
        bench.receive(IncomingFrame {
            wait_reports,
            ..IncomingFrame::default()
        });
        bench.pass(1_090);
        let timeout = timeout_of(bench.claim_result(caller));
        assert!(
            timeout.holder.is_none() && timeout.blame.is_none(),
            "{timeout:?}"
        );
    }
}

#[test]
fn waits_under_a_delegation_name_the_local_hold_that_took_most_of_them() {
    let (mut bench, _) = with_delegation();
    bench.claim_later("slow", waiting("a", 5_000));
    bench.claim_later("patient", waiting("a", 5_000));
    let hasty = bench.claim_later("hasty", waiting("a", 500));
    bench.pass(10);
    bench.release("first");
    bench.pass(800);
    let timeout = timeout_of(bench.claim_result(hasty));
    assert_eq!(timeout.holder.unwrap().info.claim_id, id("slow"));
    assert_eq!(timeout.blame.unwrap().blocked_for, ms(490));
    bench.release("slow");
    let view = bench.view("patient");
    assert!(view.granted_locally);
    let blame = view.queue_entry.unwrap().blame.clone().unwrap();
    assert_eq!(
        (blame.hold.claim.info.claim_id, blame.blocked_for),
        (id("slow"), ms(800))
    );
}

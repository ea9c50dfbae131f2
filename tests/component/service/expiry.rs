//! When session timers expire, and when the leader may end sessions (rules L3, L4, L5 and L9 of `docs/internals/protocol.md`).

use std::time::Duration;

use sidelock::platform::clock::Instant;
use sidelock::table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock::table::collections::lock_queue::QueuePosition;
use sidelock::table::command::{
    Acquire, Command, OpenSession, Operation, Renewal, SequencedOperation,
};
use sidelock::table::effect::Effect;
use sidelock::table::id::{
    ClaimId, DelayNumber, Generation, LockName, RenewalNumber, Revision, Seq, SessionId, SessionKey,
};
use sidelock::table::reply::Reply;
use sidelock::table::state::deferred_queues::DeferredQueue;
use sidelock::table::state::lock_table::{StoredObject, Table};
use sidelock::timers::expiry_timers::{
    EXPIRIES_PER_TICK, ExpiryTimers, TICK_INTERVAL, UNSWEPT_EXPIRY_WEIGHT,
};
use sidelock::timers::grace_period::{OVERLOAD_THRESHOLD, STALL_THRESHOLD};

const TERM: Option<u64> = Some(7);

fn at(ms: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(ms))
}

fn timer(session: u64, number: u64, ttl_ms: u32) -> Effect {
    Effect::StartSessionTimer {
        session: SessionId(session),
        renewal: RenewalNumber(number),
        ttl_ms,
    }
}

fn apply(expiry: &mut ExpiryTimers, ms: u64, effects: &[Effect]) {
    expiry.apply_effects(at(ms), &Table::default(), effects);
}

/// Ticks from `from` to `to` like a real node. Returns each command with the time of its tick.
fn run(expiry: &mut ExpiryTimers, from: u64, to: u64, serving: Option<u64>) -> Vec<(u64, Command)> {
    let step = TICK_INTERVAL.as_millis() as u64;
    let mut fired = Vec::new();
    let mut now = from;
    while now <= to {
        fired.extend(expiry.tick(at(now), serving).into_iter().map(|c| (now, c)));
        let delays = expiry.take_due_delays(at(now), &mut 1).into_iter();
        fired.extend(delays.map(|(lock, number)| (now, Command::EndLockDelay { lock, number })));
        now += step;
    }
    fired
}

fn expire(session: u64, number: u64) -> Command {
    Command::Expire {
        session: SessionId(session),
        renewal: RenewalNumber(number),
    }
}

#[test]
fn a_session_expires_soon_after_its_full_ttl_and_never_before() {
    // Time of the renewal, and TTL. The sidecar's deadline is always earlier than their sum.
    for (applied, ttl) in [
        (0, 1_000),
        (50, 1_000),
        (130, 10_000),
        (999, 60_000),
        (7, 1),
    ] {
        for session in 1..50 {
            let mut expiry = ExpiryTimers::default();
            run(&mut expiry, 0, applied, TERM);
            apply(&mut expiry, applied, &[timer(session, 3, ttl)]);
            let from = applied / 50 * 50;
            let fired = run(&mut expiry, from, applied + 2 * u64::from(ttl) + 200, TERM);
            let (first, command) = fired.first().expect("it has expired").clone();
            assert_eq!(command, expire(session, 3));
            let earliest = applied + u64::from(ttl);
            let latest = earliest + u64::from(ttl) / 16 + 50;
            assert!(
                (earliest..=latest).contains(&first),
                "applied {applied}, ttl {ttl}: fired at {first}"
            );
        }
    }
}

#[test]
fn each_applied_renewal_restarts_the_expiry_timer() {
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    apply(&mut expiry, 0, &[timer(1, 0, 1_000)]);
    assert_eq!(run(&mut expiry, 50, 900, TERM), []);
    apply(&mut expiry, 900, &[timer(1, 1, 1_000)]);
    assert_eq!(run(&mut expiry, 950, 1_850, TERM), []);
    apply(&mut expiry, 1_850, &[timer(1, 2, 1_000)]);
    let fired = run(&mut expiry, 1_900, 3_000, TERM);
    assert_eq!(fired.first().map(|(_, c)| c), Some(&expire(1, 2)));
}

#[test]
fn followers_run_expiry_timers_but_propose_nothing() {
    let mut follower = ExpiryTimers::default();
    apply(&mut follower, 0, &[timer(1, 0, 3_000)]);
    assert_eq!(run(&mut follower, 0, 10_000, None), []);
    // The node starts to serve at 10 050. The timer expired long before, so the session gets only one renewal interval
    // (1 s), not its full TTL.
    let fired = run(&mut follower, 10_050, 12_000, TERM);
    assert_eq!(fired.first(), Some(&(11_050, expire(1, 0))));
}

#[test]
fn after_a_reload_every_session_has_its_full_ttl() {
    let mut table = Table::default();
    let open = |key, ttl_ms| {
        Command::OpenSession(OpenSession {
            key: SessionKey(key),
            ttl_ms,
            identity: "test".into(),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        })
    };
    let mut opened = Vec::new();
    for (index, ttl) in [(1, 1_000), (2, 5_000)] {
        match table.apply(index, &open(u128::from(index), ttl)).0 {
            Reply::SessionOpened { session, .. } => opened.push(session),
            other => panic!("{other:?}"),
        }
    }
    table.apply(
        3,
        &Command::Renew(vec![Renewal {
            session: opened[0],
            generation: Generation(1),
            number: RenewalNumber(9),
            acked: RenewalNumber(0),
            requests_rest: false,
        }]),
    );
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    apply(
        &mut expiry,
        0,
        &[timer(opened[0].0, 0, 1_000), timer(77, 0, 1_000)],
    );
    run(&mut expiry, 50, 950, TERM);
    expiry.reload(at(950), &table);
    let fired = run(&mut expiry, 1_000, 6_400, TERM);
    let first = |session: SessionId| {
        let found = fired
            .iter()
            .find(|(_, c)| matches!(c, Command::Expire { session: s, .. } if *s == session));
        found.cloned()
    };
    let (when, command) = first(opened[0]).expect("expired");
    assert_eq!(command, expire(opened[0].0, 9), "the table's last renewal");
    assert!(when >= 1_950, "full TTL from the reload, not {when}");
    assert!(first(opened[1]).expect("expired").0 >= 5_950);
    assert_eq!(first(SessionId(77)), None, "unknown to the table");
}

#[test]
fn a_new_leader_gives_each_session_a_third_of_its_own_ttl() {
    for other_ttl in [2_000_u32, 90_000] {
        for ttl in [1_500_u32, 3_000, 30_000] {
            let mut expiry = ExpiryTimers::default();
            apply(&mut expiry, 0, &[timer(1, 0, ttl)]);
            let from = 60_000;
            run(&mut expiry, 0, from - 50, None);
            apply(&mut expiry, from - 50, &[timer(2, 0, other_ttl)]);
            let own = u64::from(ttl / 3);
            let fired = run(&mut expiry, from, from + own + 50, TERM);
            let mut fired = fired.into_iter().filter(|(_, it)| *it == expire(1, 0));
            assert_eq!(
                fired.next(),
                Some((from + own, expire(1, 0))),
                "beside {other_ttl}"
            );
            // A later term of the same node gives the same grace period.
            let mut expiry = ExpiryTimers::default();
            apply(&mut expiry, 0, &[timer(1, 0, ttl), timer(2, 0, other_ttl)]);
            run(&mut expiry, 0, u64::from(ttl) - 100, TERM);
            let from = u64::from(ttl) - 50;
            let fired = run(&mut expiry, from, from + own + 50, Some(8));
            let mut fired = fired.into_iter().filter(|(_, it)| *it == expire(1, 0));
            assert_eq!(
                fired.next(),
                Some((from + own, expire(1, 0))),
                "beside {other_ttl}"
            );
        }
    }
}

/// The leader is paused for 0.7 s of every second. The time between two pauses adds up.
#[test]
fn a_leader_that_stalls_repeatedly_still_ends_expired_sessions() {
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    apply(&mut expiry, 0, &[timer(1, 0, 2_000), timer(2, 0, 90_000)]);
    let fired = (0..10).flat_map(|second| {
        let from = second * 1_000 + 700;
        run(&mut expiry, from, from + 300, TERM)
    });
    let fired: Vec<_> = fired.collect();
    let (first, command) = fired.first().expect("it is ended").clone();
    assert_eq!(command, expire(1, 0));
    assert!((2_000..=6_000).contains(&first), "{first}");
}

/// The leader changes every second, and this node leads every other time.
#[test]
fn repeated_elections_do_not_prolong_expired_sessions() {
    let mut expiry = ExpiryTimers::default();
    apply(&mut expiry, 0, &[timer(1, 0, 9_000)]);
    let fired = (0..20).flat_map(|term| {
        let from = term * 1_000;
        let serving = (term % 2 == 0).then_some(term);
        run(&mut expiry, from, from + 950, serving)
    });
    let fired: Vec<_> = fired.collect();
    let (first, command) = fired.first().expect("it is ended").clone();
    assert_eq!(command, expire(1, 0));
    assert!((9_000..=18_000).contains(&first), "{first}");
}

#[test]
fn a_stalled_leader_gives_sessions_another_renewal_interval() {
    let stall = STALL_THRESHOLD.as_millis() as u64;
    // Gap between two ticks, and the first possible expiry of a session whose timer expired between 3 000 and 3 188.
    for (gap, earliest) in [
        (stall, 5_500),
        (stall + 1, 5_501 + 800),
        (30_000, 35_000 + 800),
    ] {
        let mut expiry = ExpiryTimers::default();
        run(&mut expiry, 0, 0, TERM);
        apply(&mut expiry, 0, &[timer(1, 0, 3_000)]);
        assert_eq!(run(&mut expiry, 50, 2_950, TERM), []);
        apply(&mut expiry, 2_950, &[timer(1, 1, 2_400)]);
        apply(&mut expiry, 2_950, &[timer(2, 0, 3_000)]);
        run(&mut expiry, 3_000, 5_000, TERM);
        let fired = run(&mut expiry, 5_000 + gap, 5_000 + gap + 2_000, TERM);
        let (first, command) = fired.first().expect("due").clone();
        assert_eq!(command, expire(1, 1));
        assert_eq!(first, earliest, "gap {gap}");
    }
}

/// The first expiry of a session with a TTL of 3 s, if the edge has this delay until a time. The ticks are punctual.
fn expiry_with_edge_delay(delay: Duration, until: u64) -> u64 {
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    apply(&mut expiry, 0, &[timer(1, 0, 3_000)]);
    let mut fired = (0..100).flat_map(|probe| {
        let from = probe * 250;
        if from < until {
            expiry.record_edge_delay(at(from), delay);
        }
        run(&mut expiry, from, from + 200, TERM)
    });
    fired.next().expect("the session is ended").0
}

#[test]
fn an_overloaded_leader_waits_longer_but_still_ends_expired_sessions() {
    let long = OVERLOAD_THRESHOLD + Duration::from_millis(1);
    // The timer expires between 3 000 and 3 188. An overload lasts for a second after the last long delay.
    for (delay, until, expected) in [
        (OVERLOAD_THRESHOLD, u64::MAX, 3_000..=3_200),
        (long, 1_000, 3_000..=3_200),
        (long, 4_000, 5_400..=5_600),
        (long, u64::MAX, 9_000..=9_300),
    ] {
        let first = expiry_with_edge_delay(delay, until);
        assert!(expected.contains(&first), "{delay:?} to {until}: {first}");
    }
}

#[test]
fn a_leader_whose_every_tick_is_late_still_ends_expired_sessions() {
    let mut expiry = ExpiryTimers::default();
    apply(&mut expiry, 0, &[timer(1, 0, 3_000)]);
    let mut ticks = (0..100).map(|tick| tick * 600);
    let first = ticks.find(|now| !expiry.tick(at(*now), TERM).is_empty());
    let first = first.expect("the session is ended");
    assert!((9_000..=12_000).contains(&first), "{first}");
}

#[test]
fn a_renewal_during_the_leaders_waiting_time_saves_the_session() {
    let mut expiry = ExpiryTimers::default();
    apply(&mut expiry, 0, &[timer(1, 4, 3_000)]);
    run(&mut expiry, 0, 9_950, None);
    assert_eq!(run(&mut expiry, 10_000, 10_900, TERM), []);
    apply(&mut expiry, 10_900, &[timer(1, 5, 3_000)]);
    assert_eq!(run(&mut expiry, 10_950, 13_850, TERM), []);
}

#[test]
fn many_expired_sessions_end_a_few_at_a_time() {
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    let dead: Vec<Effect> = (1..=1_000)
        .map(|session| timer(session, 0, 1_000))
        .collect();
    apply(&mut expiry, 0, &dead);
    let mut ended = std::collections::BTreeSet::new();
    for tick in 0..100 {
        let now = tick * 50;
        let due = expiry.tick(at(now), TERM);
        assert!(due.len() <= EXPIRIES_PER_TICK / UNSWEPT_EXPIRY_WEIGHT);
        for command in due {
            let Command::Expire { session, .. } = command else {
                panic!("{command:?}");
            };
            assert!(ended.insert(session), "proposed once");
            let cause = EndCause::SessionExpired;
            apply(&mut expiry, now, &[Effect::SessionEnded { session, cause }]);
        }
    }
    assert_eq!(ended.len(), 1_000);
}

#[test]
fn an_expiry_without_effect_is_proposed_again() {
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    apply(&mut expiry, 0, &[timer(1, 0, 1_000)]);
    let fired = run(&mut expiry, 50, 4_000, TERM);
    assert_eq!(fired.len(), 2, "{fired:?}");
    assert_eq!(fired[0].1, fired[1].1);
}

#[test]
fn a_lock_delay_runs_its_whole_time_and_is_dropped_when_it_is_over() {
    let lock = LockName::parse("a").expect("valid");
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    let start = Effect::StartDelayTimer {
        lock: lock.clone(),
        number: DelayNumber(5),
        delay_ms: 700,
    };
    apply(&mut expiry, 0, &[start]);
    let reopen = Command::EndLockDelay {
        lock: lock.clone(),
        number: DelayNumber(5),
    };
    assert_eq!(run(&mut expiry, 50, 1_000, TERM), [(700, reopen)]);
    // The table has ended the delay.
    let changed = Effect::LockChanged {
        lock,
        revision: Revision(9),
    };
    apply(&mut expiry, 1_000, &[changed]);
    assert_eq!(run(&mut expiry, 1_050, 9_000, TERM), []);
}

#[test]
fn the_leader_proposes_no_expiry_for_an_ended_session() {
    let mut expiry = ExpiryTimers::default();
    run(&mut expiry, 0, 0, TERM);
    apply(&mut expiry, 0, &[timer(1, 0, 0)]); // the session has ended, but still has claims
    assert_eq!(run(&mut expiry, 50, 100, TERM), [(50, expire(1, 0))]);
    apply(&mut expiry, 150, &[]); // the table has removed the session
    assert_eq!(run(&mut expiry, 200, 9_000, TERM), []);
}

#[test]
fn the_leader_finishes_deferred_work_also_after_a_restart() {
    let mut table = Table::default();
    let open = |key| {
        Command::OpenSession(OpenSession {
            key: SessionKey(key),
            ttl_ms: 60_000,
            identity: "pod".into(),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        })
    };
    let Reply::SessionOpened { session, .. } = table.apply(1, &open(1)).0 else {
        panic!("no session");
    };
    for seq in 1..=2 {
        let claim_id = ClaimId::parse(&format!("c{seq}")).expect("an id");
        let lock = LockName::parse("a").expect("valid");
        let operation = Operation::Acquire(Acquire {
            info: ClaimInfo::new(claim_id),
            locks: vec![LockRequest {
                name: lock,
                mode: Mode::Exclusive,
            }],
            wait: true,
            metadata: [].into(),
            value: None,
            accepts_turn: false,
        });
        let operate = SequencedOperation {
            session,
            generation: Generation(1),
            seq: Seq(seq),
            acked: Seq(0),
            operation,
        };
        table.apply(1 + seq, &Command::Operate(operate));
    }
    let objects = table.objects().map(|(key, mut object)| {
        if let StoredObject::Lock { deferred, .. } = &mut object {
            let resume_at = QueuePosition {
                rank: 0,
                arrival: 0,
            };
            let since = Revision(1);
            *deferred = Some(DeferredQueue { since, resume_at });
        }
        (key, object)
    });
    let mut table = Table::load(objects).expect("a table");
    let mut expiry = ExpiryTimers::default();
    expiry.reload(at(0), &table);
    let due = expiry.tick(at(50), TERM);
    assert_eq!(due, [Command::ServeQueues]);
    assert_eq!(
        expiry.tick(at(100), TERM),
        [],
        "the command has already been proposed"
    );
    table.apply(10, &due[0]);
    expiry.apply_effects(at(150), &table, &[]);
    assert_eq!(run(&mut expiry, 200, 9_000, TERM), []);
}

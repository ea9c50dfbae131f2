//! The classes of a team's locks share its history (rule T15 of `docs/internals/protocol.md`).

use sidelock_table::claim::EndCause;
use sidelock_table::command::{Command, Policy};
use sidelock_table::id::{Revision, SessionId};
use sidelock_table::state::lock_table::StoredKey;
use sidelock_table::version::NEWEST;
use sidelock_table::views::locks::HistoryQuery;

use super::chunks::limit_history;
use super::teams::two_teams;
use super::test_table::*;

/// Adds two records.
fn use_locks(test: &mut TestTable, session: SessionId, names: &[&str]) {
    let locks = Vec::from_iter(names.iter().map(|name| (*name, X)));
    let (claim, _) = test.granted(session, &locks, TRY);
    test.release(claim, EndCause::Released);
}

/// The number of records, and whether some may be dropped.
fn read(test: &TestTable, prefix: &str) -> (usize, bool) {
    let page = test.table.history_after(&HistoryQuery {
        prefix: prefix.into(),
        limit: 1_000,
        ..HistoryQuery::default()
    });
    (page.records.len(), page.dropped_up_to > Revision(0))
}

#[test]
fn a_busy_class_drops_only_its_own_history() {
    for (version, quiet, busy, kept) in [
        (NEWEST, "prod/cron/report", "prod/orders/", (2, false)),
        (NEWEST, "prod/cron:report", "prod/order:", (2, false)),
        (NEWEST, "prod/report", "prod/orders/", (2, false)),
        (NEWEST, "shared/db", "prod/orders/", (2, false)),
        // The ring for records without a class can have any lock of its team.
        (NEWEST, "prod/cron/report", "prod/order-", (2, true)),
        (NEWEST, "prod/report", "prod/order-", (0, true)),
        (4, "prod/cron/report", "prod/orders/", (0, true)),
    ] {
        let (mut test, prod, _) = two_teams(version);
        test.apply(limit_history(20));
        use_locks(&mut test, prod, &[quiet]);
        for number in 0..30 {
            use_locks(&mut test, prod, &[&format!("{busy}{number}")]);
        }
        assert_eq!(read(&test, quiet), kept, "{quiet} beside {busy}");
        assert_eq!(test.table.gapless_history().count(), 20 - kept.0);
        assert_eq!(read(&test, busy), (20 - kept.0, true));
        test.check_whole();
    }
}

#[test]
fn a_claim_over_several_classes_drops_the_history_of_neither() {
    let (mut test, prod, _) = two_teams(NEWEST);
    test.apply(limit_history(20));
    use_locks(&mut test, prod, &["prod/cron/report"]);
    for _ in 0..30 {
        use_locks(&mut test, prod, &["prod/cron/tick", "prod/orders/1"]);
    }
    assert_eq!(read(&test, "prod/cron/report").0, 2);
    assert_eq!(read(&test, "prod/orders/"), (18, true));
}

#[test]
fn many_quiet_classes_leave_a_busy_one_its_newest_records() {
    let (mut test, prod, _) = two_teams(NEWEST);
    test.apply(limit_history(100));
    for number in 0..50 {
        use_locks(&mut test, prod, &[&format!("prod/quiet-{}/1", number % 10)]);
    }
    for _ in 0..100 {
        use_locks(&mut test, prod, &["prod/orders/1"]);
    }
    assert_eq!(read(&test, "prod/orders/").0, 50);
    assert_eq!(read(&test, "prod/quiet-0/").0, 5);
}

#[test]
fn endless_classes_take_neither_endless_memory_nor_the_share_of_others() {
    for limit in [30, 400] {
        let (mut test, prod, staging) = two_teams(NEWEST);
        test.apply(limit_history(limit));
        for _ in 0..5 {
            use_locks(&mut test, staging, &["staging/cron/report"]);
        }
        for number in 0..400 {
            use_locks(&mut test, prod, &[&format!("prod/{number}/stock")]);
        }
        assert_eq!(read(&test, "staging/"), (10, false));
        assert_eq!(read(&test, "prod/399/").0, 2);
        assert_eq!(read(&test, "prod/150/"), (0, true));
        let is_history =
            |key: &_| matches!(key, StoredKey::HistoryChunk(_) | StoredKey::HistoryGap(_));
        let objects = test.table.objects().filter(|(key, _)| is_history(key));
        assert!(objects.count() < 75);
        test.check_whole();
    }
}

#[test]
fn a_policy_gives_its_prefix_a_history_of_its_own_once_the_upgrade_is_finalized() {
    for (version, prefix, kept) in [
        (NEWEST, "prod/lock:", 2),
        (NEWEST, "prod/db1/", 2),
        (5, "prod/lock:", 0),
        (5, "prod/db1/", 0),
    ] {
        let (mut test, prod, _) = two_teams(version);
        test.apply(limit_history(20));
        test.policy("prod/lock:orders:", Policy::default());
        use_locks(&mut test, prod, &[&format!("{prefix}cron:report")]);
        for number in 0..30 {
            use_locks(&mut test, prod, &[&format!("{prefix}orders:{number}")]);
        }
        assert_eq!(
            read(&test, &format!("{prefix}cron:")).0,
            kept,
            "{prefix} at {version}"
        );
        test.check_whole();
    }
}

#[test]
fn records_leave_the_ring_that_they_joined_under_earlier_policies() {
    let (mut test, prod, _) = two_teams(5);
    test.apply(limit_history(20));
    for policy in [
        "prod/lock:orders:",
        "prod/lock:orders:1",
        "prod/lock:orders:12",
        "prod/",
    ] {
        for _ in 0..30 {
            use_locks(&mut test, prod, &["prod/lock:orders:12"]);
        }
        assert_eq!(read(&test, "prod/lock:orders:12"), (20, true));
        test.apply(Command::SetTableVersion(NEWEST));
        test.policy(policy, Policy::default());
        test.check_whole();
    }
}

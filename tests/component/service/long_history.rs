//! Queries find records and locks behind more of them than one read passes.

use std::time::Duration;

use sidelock::queries::deadlocks::{ListDeadlockCycles, ListDeadlocks};
use sidelock::queries::explanation::ExplainLock;
use sidelock::queries::held_locks::{ListHeldLocks, SortKey};
use sidelock::queries::history::GetHistory;
use sidelock::queries::{Query, QuerySource};
use sidelock::table::Table;
use sidelock::table::claim::Mode;
use sidelock::table::command::Command;
use sidelock::table::id::{LockName, Revision};
use sidelock::table::views::contention::{ContentionView, TimeWindow};
use sidelock::table::views::locks::{
    HistoryPage, HistoryQuery, HistorySource, HistoryView, SCAN_MAX,
};
use sidelock::table::views::name_filter::NameFilter;
use sidelock_testkit::table::large_table::{LargeTable, locks, waits};

struct Untimed(Table);

impl QuerySource for Untimed {
    fn with_table(&self, read: &mut dyn FnMut(&Table)) {
        read(&self.0);
    }

    fn min_age(&self, revision: Revision) -> Duration {
        Duration::from_millis(self.0.counters().revision.0 - revision.0)
    }

    fn newest_older_than(&self, _: HistorySource, _: Duration) -> Option<Revision> {
        None
    }

    fn fill_times(&self, _: &mut [HistoryView]) {}

    fn attempts_after(&self, _: &HistoryQuery) -> HistoryPage {
        unreachable!("these queries read only the table")
    }

    fn contention(&self, _: TimeWindow, _: usize, _: &NameFilter) -> ContentionView {
        unreachable!("these queries read only the table")
    }
}

/// The lock is held, and two reads' worth of records are newer than its grant.
fn old_grant() -> (Untimed, LockName) {
    let (mut test, sessions) = LargeTable::with_sessions(1);
    let (records, up_to) = (100_000, Revision(0));
    test.apply(&Command::LimitHistory { records, up_to });
    let report = locks("cron", 1, Mode::Exclusive);
    test.granted(sessions[0], waits(&report));
    for lock in locks("orders", 2 * SCAN_MAX, Mode::Exclusive) {
        test.granted(sessions[0], waits(&[lock]));
    }
    (Untimed(test.table), report[0].name.clone())
}

#[test]
fn an_explanation_searches_the_whole_history_in_parts() {
    let ((source, name), all) = (old_grant(), NameFilter::all());
    for (name, found) in [(name, 1), (LockName::parse("unused").unwrap(), 0)] {
        let query = ExplainLock::new(name);
        let (mut why, mut parts) = (query.run(&source, &all), 1);
        while let Some(part) = query.next_part(&why) {
            why = part.merge(why, part.run(&source, &all));
            parts += 1;
        }
        assert_eq!(
            (why.holders.len(), why.history.len(), parts),
            (found, found, 3)
        );
    }
}

#[test]
fn a_fleet_keeps_the_cursor_of_a_page_without_records() {
    let ((source, name), all) = (old_grant(), NameFilter::all());
    let other = Untimed(Table::default());
    let mut query = GetHistory {
        name,
        before: None,
        limit: 5,
    };
    let pages = [(); 3].map(|()| {
        let page = query.merge(query.run(&source, &all), query.run(&other, &all));
        query.before = page.next();
        (page.records.len(), page.has_more)
    });
    assert_eq!(pages, [(0, true), (0, true), (1, false)]);
}

fn read_all_parts<Q: Query>(mut part: Q, source: &Untimed, visible: &NameFilter) -> Q::Output {
    let mut output = part.run(source, visible);
    while let Some(next) = part.next_part(&output) {
        part = next;
        output = part.merge(output, part.run(source, visible));
    }
    output
}

#[test]
fn the_first_held_locks_of_each_order_are_found_in_any_part() {
    let (mut test, sessions) = LargeTable::with_sessions(1);
    let all = locks("job", 6_000, Mode::Exclusive);
    for (at, lock) in all.chunks(1).enumerate() {
        let owner = format!("owner-{:04}", (at + 1_000) % 6_000);
        test.granted(sessions[0], waits(lock).of(&owner));
    }
    test.queued(sessions[0], waits(&all[777..778]));
    let source = Untimed(test.table);
    for (search, sort, is_descending, expected, total) in [
        ("", SortKey::Age, true, "job/0 job/1 job/2", 6_000),
        ("", SortKey::Age, false, "job/5999 job/5998 job/5997", 6_000),
        ("", SortKey::Name, true, "job/999 job/998 job/997", 6_000),
        ("", SortKey::Waiters, true, "job/777 job/0 job/1", 6_000),
        (
            "",
            SortKey::Holder,
            false,
            "job/5000 job/5001 job/5002",
            6_000,
        ),
        (
            "owner-101",
            SortKey::Name,
            false,
            "job/10 job/11 job/12",
            10,
        ),
    ] {
        let query = ListHeldLocks::new(search.to_owned(), sort, is_descending, 3);
        let held = read_all_parts(query, &source, &NameFilter::all());
        let names = Vec::from_iter(held.locks.iter().map(|it| it.name.as_str())).join(" ");
        assert_eq!((&*names, held.total), (expected, total), "{sort:?}");
    }
}

#[test]
fn the_deadlocks_of_a_team_are_found_behind_those_of_another() {
    let (mut test, sessions) = LargeTable::with_sessions(1);
    let (records, up_to) = (100_000, Revision(0));
    test.apply(&Command::LimitHistory { records, up_to });
    for (team, deadlocks) in [("quiet", 2), ("busy", SCAN_MAX)] {
        let (pair, other) = (locks(team, 2, Mode::Exclusive), format!("{team}-2"));
        test.granted(sessions[0], waits(&pair[..1]).of(&other));
        test.granted(sessions[0], waits(&pair[1..]).of(team));
        test.queued(sessions[0], waits(&pair[1..]).of(&other));
        for _ in 0..deadlocks {
            test.take(sessions[0], waits(&pair[..1]).of(team));
        }
    }
    let (source, quiet) = (Untimed(test.table), NameFilter::new(["quiet/"]));
    let query = ListDeadlocks::new(20);
    assert_eq!(query.run(&source, &NameFilter::all()).rest, None);
    assert!(query.run(&source, &quiet).deadlocks.is_empty());
    assert_eq!(read_all_parts(query, &source, &quiet).deadlocks.len(), 2);
    let cycles = read_all_parts(ListDeadlockCycles::new(20), &source, &quiet).deadlocks;
    assert_eq!(Vec::from_iter(cycles.iter().map(|it| it.count())), [2]);
}

#[test]
fn a_chain_of_waits_ends_before_a_lock_that_the_reader_may_not_see() {
    let (mut test, sessions) = LargeTable::with_sessions(4);
    let all = ["prod/a", "prod/b", "staging/c", "prod/d"].map(|it| locks(it, 1, Mode::Exclusive));
    for (session, lock) in sessions.iter().zip(&all) {
        test.granted(*session, waits(lock).of("job"));
    }
    for (session, lock) in sessions.iter().zip(&all[1..]) {
        test.queued(*session, waits(lock).of("job"));
    }
    let (query, source) = (
        ExplainLock::new(all[0][0].name.clone()),
        Untimed(test.table),
    );
    for (prefix, expected) in [("", (3, false)), ("prod/", (1, true))] {
        let why = query.run(&source, &NameFilter::new([prefix]));
        assert_eq!((why.chain.len(), why.has_hidden_chain), expected);
    }
}

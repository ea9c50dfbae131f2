//! Teams: each has ids of its own, and a share of each limit.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::deadlock::lock_order::ORDER_EDGES_MAX;
use sidelock_table::durable::consent::CONSENTS_MAX;
use sidelock_table::id::*;
use sidelock_table::reply::*;
use sidelock_table::team::Team;
use sidelock_table::version::{Feature, NEWEST};
use sidelock_table::views::locks::HistoryQuery;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_table::views::verify_token::FREE_LOCKS_MAX;

use super::durable_claims::{found, id, request};
use super::keys::transaction;
use super::test_table::*;

const CHOSEN: &str = "nightly-report";
const RANDOM: &str = "0123456789abcdef0123456789abcdef";

/// The table versions in which each team has its own ids and its share of each limit.
pub fn team_versions() -> std::ops::RangeInclusive<u32> {
    Feature::Teams.since()..=NEWEST
}

/// A table with a session of `prod/` and one of `staging/`.
pub fn two_teams(version: u32) -> (TestTable, SessionId, SessionId) {
    let mut test = TestTable::default();
    test.apply(Command::SetTableVersion(version));
    let (prod, staging) = (test.open_under(1, "prod/"), test.open_under(2, "staging/"));
    (test, prod, staging)
}

impl TestTable {
    /// Without the check of the invariants, which takes too long after each of thousands of commands.
    pub fn apply_unchecked(&mut self, command: &Command) -> Reply {
        self.table.apply(self.log.len() as u64 + 1, command).0
    }

    /// Returns whether the request was accepted.
    pub fn take_unchecked(&mut self, take: Take) -> bool {
        let reply = self.apply_unchecked(&Command::Take(Box::new(take)));
        matches!(reply, Reply::Durable(it) if matches!(*it, DurableReply::Found(_)))
    }

    /// Releases what a team means by an id, as a leader does.
    pub fn release_as(&mut self, prefix: &str, claim_id: &str) -> Reply {
        let key = self.table.find_id(&Team(prefix.into()), &id(claim_id));
        self.apply_unchecked(&Command::ReleaseDurable(DurableRelease {
            id: key.id,
            team: key.team,
            attempt: None,
            cause: EndCause::Released,
            is_unused: false,
            checked_claim: None,
        }))
    }

    /// Takes and releases so many new locks.
    pub fn churn(&mut self, (session, prefix): (SessionId, &str), count: usize) {
        for _ in 0..count {
            let unique = format!("once-{}", self.table.counters().revision);
            self.take_unchecked(request(session, &unique, &format!("{prefix}{unique}"), 1));
            self.release_as(prefix, &unique);
        }
    }

    /// One owner takes both locks, and releases them.
    pub fn nest(&mut self, (session, prefix): (SessionId, &str), locks: [&str; 2]) {
        let unique = self.table.counters().revision;
        let ids = ["outer", "inner"].map(|it| format!("{it}-{unique}"));
        for (claim_id, lock) in ids.iter().zip(locks) {
            let mut take = request(session, claim_id, &format!("{prefix}{lock}"), 1);
            take.acquire.info.owner = OwnerId::parse("nesting").expect("an owner");
            self.take_unchecked(take);
        }
        for claim_id in &ids {
            self.release_as(prefix, claim_id);
        }
    }

    /// Takes durable claims until one is refused. Returns their number.
    pub fn leak(&mut self, session: SessionId, prefix: &str) -> u32 {
        let taken = (0..100_000).take_while(|_| {
            let unique = format!("leak-{}", self.table.counters().revision);
            self.take_unchecked(request(session, &unique, &format!("{prefix}{unique}"), 1))
        });
        taken.count() as u32
    }

    /// Checks the invariants, and that a restart gives the same table.
    pub fn check_whole(&mut self) {
        self.apply(Command::ServeQueues);
        assert!(Table::load(self.table.objects()).expect("valid objects") == self.table);
    }

    /// The first lock of the claim that a team means by an id.
    fn lock_of(&self, prefix: &str, claim_id: &str) -> Option<String> {
        let key = self.table.find_id(&Team(prefix.into()), &id(claim_id));
        Some(self.table.durable_locks(&key)?[0].name.to_string())
    }
}

#[test]
fn teams_that_choose_the_same_id_have_different_claims() {
    for version in team_versions() {
        for claim_id in [CHOSEN, RANDOM] {
            let (mut test, prod, staging) = two_teams(version);
            found(test.take_durable(request(prod, claim_id, "prod/a", 1)));
            found(test.take_durable(request(staging, claim_id, "staging/a", 2)));
            for _ in 0..2 {
                test.release_as("staging/", claim_id);
                assert!(test.is_held("prod/a") && !test.is_held("staging/a"));
            }
            test.check_whole();
        }
    }
}

#[test]
fn only_a_random_id_reaches_the_claim_of_another_team() {
    for version in team_versions() {
        let (mut test, prod, _) = two_teams(version);
        for (claim_id, lock) in [(CHOSEN, "prod/a"), (RANDOM, "prod/b")] {
            found(test.take_durable(request(prod, claim_id, lock, 1)));
            test.release_as("staging/", claim_id);
        }
        assert!(test.is_held("prod/a") && !test.is_held("prod/b"));
    }
}

#[test]
fn a_sidecar_without_a_prefix_reaches_an_id_that_only_one_team_uses() {
    for version in team_versions() {
        let (mut test, prod, staging) = two_teams(version);
        found(test.take_durable(request(prod, CHOSEN, "prod/a", 1)));
        assert_eq!(test.lock_of("", CHOSEN).as_deref(), Some("prod/a"));
        found(test.take_durable(request(staging, CHOSEN, "staging/a", 2)));
        assert_eq!(test.lock_of("", CHOSEN), None);
    }
}

/// The leader checks the rights to the locks of the claim that it finds. So a release must end that claim, and no other.
#[test]
fn a_release_ends_only_the_claim_whose_rights_were_checked() {
    let cases = [CHOSEN, RANDOM].map(|id| ["prod/a", "shared/a"].map(|lock| (id, lock)));
    for version in 0..=NEWEST {
        for (claim_id, lock) in cases.into_iter().flatten() {
            for (team, needs_consent) in [("staging/", false), ("staging/", true), ("", false)] {
                let (mut test, prod, _) = two_teams(version);
                if needs_consent {
                    test.require_consent("");
                }
                found(test.take_durable(request(prod, claim_id, lock, 1)));
                let case = format!("version {version}: {team} releases {claim_id} on {lock}");
                assert_eq!(
                    test.lock_of("prod/", claim_id).as_deref(),
                    Some(lock),
                    "{case}"
                );
                let is_checked = test.lock_of(team, claim_id).is_some();
                test.release_as(team, claim_id);
                let has_ended = test.table.durable_claims().next().is_none();
                assert_eq!(has_ended, is_checked, "{case}");
            }
        }
    }
}

#[test]
fn a_claim_from_before_the_upgrade_is_found_by_its_team_only() {
    let (mut test, prod, staging) = two_teams(3);
    found(test.take_durable(request(prod, CHOSEN, "prod/a", 1)));
    found(test.take_durable(request(prod, "ended", "prod/b", 2)));
    test.release_as("prod/", "ended");
    test.apply(Command::SetTableVersion(4));
    assert_eq!(test.lock_of("staging/", CHOSEN), None);
    let repeated = found(test.take_durable(request(prod, CHOSEN, "prod/a", 3)));
    assert_eq!(repeated.attempt, 1);
    found(test.take_durable(request(prod, "ended", "prod/b", 4)));
    assert!(!test.is_held("prod/b"), "the id stays used up");
    found(test.take_durable(request(staging, CHOSEN, "staging/a", 5)));
    test.release_as("prod/", CHOSEN);
    assert!(!test.is_held("prod/a") && test.is_held("staging/a"));
    test.check_whole();
}

#[test]
fn a_redis_key_on_a_shared_lock_can_be_deleted_by_either_team() {
    for version in team_versions() {
        let (mut test, prod, staging) = two_teams(version);
        assert!(test.set_key(prod, "key", "shared/a", "value"));
        let release = [Change::Release { id: id("key") }];
        let command = transaction(staging, &[("shared/a", test.version("shared/a"))], &release);
        for _resend in 0..2 {
            assert!(test.transact(command.clone()).unwrap().is_applied);
        }
        assert!(!test.is_held("shared/a"));
    }
}

#[test]
fn a_team_that_fills_the_quota_leaves_room_for_another() {
    const QUOTA: u64 = 1 << 20;
    let fill = |version| {
        let (mut test, prod, _) = two_teams(version);
        test.apply(Command::SetQuota { bytes: QUOTA });
        let accounts = (10..16).map(|key| {
            let account = test.open_under(key, "staging/");
            test.leak(account, "staging/")
        });
        let leaked: u32 = accounts.sum();
        (leaked, test.leak(prod, "prod/"), test)
    };
    let ((alone, refused, _), (leaked, granted, mut test)) = (fill(3), fill(4));
    assert_eq!(
        (leaked, refused),
        (alone, 0),
        "one team has as much room as before"
    );
    assert!(granted >= leaked / 11, "{granted} beside {leaked}");
    assert!(test.table.usage(0).claim_bytes <= QUOTA * 8 / 7);
    test.check_whole();
}

#[test]
fn a_team_that_awaits_too_many_consents_leaves_room_for_another() {
    for version in team_versions() {
        let (mut test, prod, staging) = two_teams(version);
        test.require_consent("");
        assert_eq!(test.leak(staging, "staging/"), CONSENTS_MAX);
        assert_eq!(test.leak(prod, "prod/"), CONSENTS_MAX / 8);
        test.check_whole();
    }
}

#[test]
fn a_busy_team_drops_only_its_own_history() {
    for version in team_versions() {
        let (mut test, prod, staging) = two_teams(version);
        test.apply(Command::LimitHistory {
            records: 100,
            up_to: Revision(0),
        });
        test.churn((prod, "prod/"), 10);
        // What the storage has after each write.
        let mut stored = BTreeMap::new();
        for _ in 0..4 {
            test.churn((staging, "staging/"), 30);
            for key in test.table.take_changes() {
                match test.table.object(&key) {
                    Some(object) => stored.insert(key, object),
                    None => stored.remove(&key),
                };
            }
        }
        assert!(Table::load(stored).unwrap() == test.table);
        let read = |table: &Table, prefix: &str| {
            let (prefix, limit) = (prefix.into(), 1_000);
            let page = table.history_after(&HistoryQuery {
                prefix,
                limit,
                ..HistoryQuery::default()
            });
            (page.records.len(), page.dropped_up_to > Revision(0))
        };
        let pages = ["prod/", "staging/", ""].map(|prefix| read(&test.table, prefix));
        assert_eq!(pages, [(20, false), (80, true), (100, true)]);

        let up_to = test.table.counters().revision;
        test.apply(Command::TrimHistory { up_to });
        assert_eq!(read(&test.table, ""), (0, false));
    }
}

#[test]
fn a_busy_team_forgets_only_its_own_ids_and_free_locks() {
    for version in team_versions() {
        let (mut test, prod, staging) = two_teams(version);
        test.apply(Command::SetQuota { bytes: 1 << 20 });
        found(test.take_durable(request(prod, CHOSEN, "prod/a", 1)));
        let token = test.key_holder("prod/a").token.get();
        test.release_as("prod/", CHOSEN);
        let before = test.table.counters().revision;
        found(test.take_durable(request(staging, CHOSEN, "staging/a", 2)));
        test.release_as("staging/", CHOSEN);
        test.churn((staging, "staging/"), FREE_LOCKS_MAX);
        assert_eq!(test.lock_of("staging/", CHOSEN), None);
        assert!(test.table.lock(&name("staging/a")).is_none());
        assert!(test.table.has_changed_since(&name("staging/a"), before));
        assert_eq!(test.lock_of("prod/", CHOSEN).as_deref(), Some("prod/a"));
        assert_eq!(test.verify("prod/a", token), (true, false));
        test.check_whole();
    }
}

#[test]
fn a_team_with_too_many_lock_orders_leaves_room_for_another() {
    for version in team_versions() {
        let (mut test, prod, staging) = two_teams(version);
        for number in 0..ORDER_EDGES_MAX + 10 {
            test.nest(
                (staging, "staging/"),
                [&format!("order-{number}"), &format!("stock-{number}")],
            );
        }
        test.nest((prod, "prod/"), ["accounts/1", "ledger/1"]);
        test.nest((prod, "prod/"), ["ledger/2", "accounts/2"]);
        let [own, other] =
            ["prod/", "staging/"].map(|it| test.table.lock_order_view(&NameFilter::new([it])));
        let inversions = own.edges.iter().filter(|it| !it.2.closed_cycle.is_empty());
        assert_eq!(
            (own.edges.len(), inversions.count(), own.missed_edges),
            (2, 1, 0)
        );
        assert_eq!(
            (other.edges.len(), other.missed_edges),
            (ORDER_EDGES_MAX - 2, 12)
        );
        test.check_whole();
    }
}

//! One team makes the same random requests twice: alone, and beside a reckless team with the same names, ids and owners.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::deadlock::lock_order::ORDER_EDGES_MAX;
use sidelock_table::id::*;
use sidelock_table::team::Team;
use sidelock_table::views::diagnostics::DeadlockRange;
use sidelock_table::views::locks::HistoryQuery;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_table::views::verify_token::FREE_LOCKS_MAX;

use super::durable_claims::{id, request};
use super::keys::{take, transaction};
use super::teams::{team_versions, two_teams};
use super::test_table::*;

const LOCKS: [&str; 6] = [
    "orders/a", "orders/b", "stock/a", "ledger/a", "mail", "deploy/a",
];
const IDS: [&str; 8] = [
    "report", "backup", "invoice", "export", "import", "sweep", "mailing", "deploy",
];
const OWNERS: [&str; 3] = ["ann", "bob", "eve"];
const STEPS: usize = 150;

struct Apps {
    prefix: &'static str,
    session: SessionId,
    random: StdRng,
    seq: u64,
}

impl Apps {
    fn new(prefix: &'static str, session: SessionId, seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self {
            prefix,
            session,
            random,
            seq: 0,
        }
    }

    /// Makes one request, and returns all that the apps learn from it.
    fn step(&mut self, test: &mut TestTable) -> String {
        let random = &mut self.random;
        let lock = format!(
            "{}{}",
            self.prefix,
            LOCKS.choose(random).expect("not empty")
        );
        let (claim_id, owner) = (
            *IDS.choose(random).expect("not empty"),
            *OWNERS.choose(random).expect("not empty"),
        );
        let (mode, wait) = (
            *[X, X, S, permits(1, 2)].choose(random).expect("not empty"),
            random.random_bool(0.6),
        );
        let attempt: u32 = random.random();
        let key = test.table.find_id(&Team(self.prefix.into()), &id(claim_id));
        let command = match random.random_range(0..10) {
            0..=1 => {
                let options = ClaimOptions {
                    wait,
                    ..owned(owner)
                };
                self.operation(acquire(self.seq + 1, &[(&lock, mode)], options))
            }
            2..=3 => {
                let own = test
                    .table
                    .claims_of(self.session)
                    .map(|(claim, _)| claim.seq);
                let claim = *Vec::from_iter(own).choose(random).unwrap_or(&Seq(1));
                let (cause, waited_ms, held_ms) = (EndCause::Released, 0, 0);
                self.operation(Operation::Release(Release {
                    claim,
                    cause,
                    waited_ms,
                    held_ms,
                    keeps_turn: false,
                }))
            }
            4..=5 => {
                let mut take = request(self.session, claim_id, &lock, attempt.into());
                (take.acquire.locks[0].mode, take.acquire.wait) = (mode, wait);
                take.acquire.info.owner = OwnerId::parse(owner).expect("an owner");
                take.fingerprint = u64::from(attempt % 2);
                Command::Take(Box::new(take))
            }
            6 => return format!("{:?}", test.release_as(self.prefix, claim_id)),
            7 => {
                let renewals = test.table.durable_claim(&key).map(|claim| LeaseRenewal {
                    claim,
                    ttl_ms: 1_000,
                    based_on: RenewalNumber(0),
                    value: Some(self.prefix.into()),
                    is_last: false,
                    requested_ttl_ms: None,
                    is_confirmation: false,
                });
                Command::RenewLeases(renewals.into_iter().collect())
            }
            8 => {
                let view = test.table.key_view(&name(&lock));
                let change = match view.holder.and_then(|it| it.id) {
                    Some(id) => Change::Release { id },
                    None => take(self.session, &format!("redis-{attempt}"), &lock, owner),
                };
                transaction(self.session, &[(&lock, view.version)], &[change])
            }
            _ => {
                return format!(
                    "{:?} {}",
                    test.table.durable_view(&key),
                    self.read(test, &lock)
                );
            }
        };
        format!("{:?}", test.apply_unchecked(&command))
    }

    fn operation(&mut self, operation: Operation) -> Command {
        self.seq += 1;
        Command::Operate(operate(self.session, self.seq, operation))
    }

    fn read(&self, test: &TestTable, lock: &str) -> String {
        let (table, visible) = (&test.table, NameFilter::new([self.prefix]));
        let (prefix, limit) = (self.prefix.into(), 1_000);
        let history = table.history_after(&HistoryQuery {
            prefix,
            limit,
            ..HistoryQuery::default()
        });
        let order = table.lock_order_view(&visible);
        let is_complete = history.dropped_up_to == Revision(0) && order.missed_edges == 0;
        let newest = table
            .lock(&name(lock))
            .and_then(|it| it.newest_tokens.exclusive);
        let token = newest.map(|token| table.verify_token(&name(lock), token));
        let (state, deadlocks) = (
            table.lock_view(&name(lock)),
            table
                .deadlocks_in(DeadlockRange::newest(100), &visible)
                .deadlocks,
        );
        format!(
            "{state:?} {token:?} {:?} {:?} {deadlocks:?} {is_complete}",
            history.records, order.edges
        )
    }
}

/// Uses up one of the table's limits.
fn flood(test: &mut TestTable, apps: &Apps, kind: usize) {
    let team = (apps.session, apps.prefix);
    match kind {
        0 => test.churn(team, FREE_LOCKS_MAX),
        1 => (0..=ORDER_EDGES_MAX)
            .for_each(|it| test.nest(team, [&format!("a{it}"), &format!("b{it}")])),
        2 => assert!(test.leak(apps.session, "staging/deploy/") > 900),
        _ => {
            for key in 10..16 {
                let account = test.open_under(key, apps.prefix);
                test.leak(account, apps.prefix);
            }
        }
    }
}

/// Removes the numbers that the cluster counts for all teams. Those of durable claims and shown ids are revisions.
fn without_counters(text: &str) -> String {
    let mut kept = String::new();
    for character in text.chars() {
        let is_counter = || {
            [
                "Token(",
                "Revision(",
                "Seq(",
                "~",
                "log_index: ",
                "newest_token: ",
            ]
            .iter()
            .any(|it| kept.ends_with(it))
        };
        if !(character.is_ascii_digit() && is_counter()) {
            kept.push(character);
        }
    }
    kept
}

/// What the apps of `prod/` learn.
fn outcomes(seed: u64, version: u32, has_neighbour: bool) -> Vec<String> {
    let (mut test, prod, staging) = two_teams(version);
    test.apply(Command::SetQuota { bytes: 4 << 20 });
    test.require_consent("prod/deploy/");
    test.require_consent("staging/deploy/");
    let mut own = Apps::new("prod/", prod, seed);
    let mut neighbour = Apps::new("staging/", staging, !seed);
    let mut outcomes = Vec::new();
    for step in 0..STEPS {
        if has_neighbour {
            (0..3).for_each(|_| drop(neighbour.step(&mut test)));
            // Floods take long, so only some seeds have them.
            if seed.is_multiple_of(12) && step % 20 == 10 && step < 80 {
                flood(&mut test, &neighbour, step / 20);
            }
        }
        outcomes.push(without_counters(&own.step(&mut test)));
    }
    test.check_whole();
    outcomes
}

#[test]
fn a_team_sees_the_same_outcomes_beside_a_reckless_team() {
    let mut all = String::new();
    for (seed, version) in team_versions().flat_map(|it| (0..24).map(move |seed| (seed, it))) {
        let [alone, beside] = [false, true].map(|it| outcomes(seed, version, it));
        for (step, (alone, beside)) in alone.iter().zip(&beside).enumerate() {
            assert_eq!(alone, beside, "version {version}, seed {seed}, step {step}");
        }
        all.extend(alone);
    }
    for kind in [
        "Granted",
        "Queued",
        "Held",
        "Deadlock",
        "Conflict",
        "AwaitingConsent",
        "Ended",
        "is_applied: true",
    ] {
        assert!(all.contains(kind), "no run had the outcome {kind}");
    }
}

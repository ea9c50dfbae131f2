//! Tests the background search for deadlocks on tables with many deadlocks.

use sidelock_table::Table;
use sidelock_table::claim::EndCause;
use sidelock_table::command::Command;
use sidelock_table::deadlock::background_search::BackgroundSearch;
use sidelock_table::deadlock::found_deadlock::FoundDeadlock;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, OwnerId};
use sidelock_table::invariants::checker;
use sidelock_table::state::lock_table::{ClaimStage, StoredObject};
use sidelock_table::version::NEWEST;

use super::comparison::Run;
use super::reference_model::{Claim, ReferenceModel};
use super::schedule::{COMMANDS, RandomNumbers, command, schedule_of_single_claims};

/// Beyond the log of any schedule.
const INDEX: u64 = 1_000_000;

#[test]
fn a_sweep_ends_the_deadlocks_that_stand_and_nobody_else() {
    let tables = (0..120).map(|seed| {
        let (profile, steps) = schedule_of_single_claims(seed);
        let mut run = Run::default();
        for step in steps {
            let command = command(&profile, &run.model, step);
            run.step(&command);
        }
        run.table
    });
    let tables: Vec<Table> = tables.collect();
    for version in [1, NEWEST] {
        let mut deadlock_count = 0;
        for (seed, table) in tables.iter().enumerate() {
            let mut table = of_few_owners(table, version);
            loop {
                let deadlocks = search(&mut table, |_| {});
                if deadlocks.is_empty() {
                    break;
                }
                let ended = end_deadlocks(&mut table, deadlocks);
                assert!(
                    ended > 0,
                    "seed {seed}: the search reported no real deadlock"
                );
                deadlock_count += ended;
            }
            checker::check(&table).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
            // Claims that are in no deadlock stay.
            let claims: Vec<ClaimRef> = table
                .waiting_claims_after(None)
                .map(|(name, _)| name)
                .collect();
            let resolve = Command::ResolveDeadlock { claims };
            let effects = table.apply(INDEX, &resolve).1;
            assert!(!effects.iter().any(|it| is_victim(&it)));
        }
        assert!(
            deadlock_count > 100,
            "only {deadlock_count} deadlocks occurred"
        );
    }
}

/// The schedule goes on during the search and after it.
#[test]
fn a_deadlock_that_ends_during_the_search_has_no_victim() {
    let (mut found_count, mut ended_count) = (0, 0);
    for seed in 0..400 {
        let (profile, steps) = schedule_of_single_claims(seed);
        let mut run = Run::default();
        let mut steps = steps.into_iter().map(|step| {
            let command = command(&profile, &run.model, step);
            run.step(&command);
            (command, run.table.clone())
        });
        let (_, start) = steps.nth(COMMANDS / 2).expect("a long schedule");
        let mut table = of_few_owners(&start, NEWEST);
        let mut random = RandomNumbers::new(seed);
        let mut go_on = |table: &mut Table, percent| {
            if random.percent(percent)
                && let Some((command, _)) = steps.next()
            {
                table.apply(INDEX, &command);
            }
        };
        let deadlocks = search(&mut table, |table| go_on(table, 25));
        (0..8).for_each(|_| go_on(&mut table, 50));
        found_count += deadlocks.len();
        ended_count += end_deadlocks(&mut table, deadlocks);
    }
    assert!(
        ended_count > 50 && found_count > ended_count + 50,
        "{ended_count} of {found_count} deadlocks had a victim"
    );
}

/// Compares each victim with the model. Returns their number.
fn end_deadlocks(table: &mut Table, deadlocks: Vec<FoundDeadlock>) -> usize {
    let mut count = 0;
    for deadlock in deadlocks {
        let Some(command) = deadlock.into_command(table, INDEX) else {
            continue;
        };
        let model = model_of(table);
        let effects = table.apply(INDEX + 1, &command).1;
        if let Some(Effect::ClaimEnded { claim, cycle, .. }) = effects.iter().find(is_victim) {
            super::deadlock::check_victim(&model, *claim, cycle);
            count += 1;
        }
    }
    count
}

fn is_victim(effect: &&Effect) -> bool {
    let cause = EndCause::Deadlock;
    matches!(effect, Effect::ClaimEnded { cause: it, .. } if *it == cause)
}

/// Calls `between` between all steps.
fn search(table: &mut Table, mut between: impl FnMut(&mut Table)) -> Vec<FoundDeadlock> {
    let mut search = BackgroundSearch::begin(table);
    loop {
        between(table);
        search.follow_changes(table);
        if search.copy(table, 3)
            && let Some(deadlocks) = search.search(3)
        {
            return deadlocks;
        }
    }
}

fn of_few_owners(table: &Table, version: u32) -> Table {
    let objects = table.objects().map(|(key, mut object)| {
        if let StoredObject::Counters(counters) = &mut object {
            counters.table_version = version;
        }
        if let StoredObject::Claim(claim) = &mut object {
            let number = claim
                .info
                .claim_id
                .as_str()
                .bytes()
                .map(u64::from)
                .sum::<u64>()
                % 4;
            claim.info.owner = OwnerId::parse(&format!("o{number}")).expect("a letter and a digit");
        }
        (key, object)
    });
    Table::load(objects).expect("a table is valid with any owners")
}

/// Builds the model that matches a table.
fn model_of(table: &Table) -> ReferenceModel {
    let claims = table.sessions().flat_map(|(id, _)| table.claims_of(id));
    let claims = claims.map(|(name, claim)| {
        let (arrival, overtakes, tokens) = match &claim.stage {
            ClaimStage::Waiting {
                position,
                overtakes,
                accepts_turn: _,
            } => (position.arrival, *overtakes, Vec::new()),
            ClaimStage::Holding { tokens, .. } => {
                (0, 0, tokens.iter().map(|token| token.get()).collect())
            }
        };
        Claim {
            name,
            id: claim.info.claim_id.clone(),
            owner: claim.info.owner.clone(),
            locks: claim.locks.to_vec(),
            priority: claim.info.priority,
            arrival,
            overtakes,
            tokens,
            break_requested: false,
            value: None,
            lease: None,
        }
    });
    let mut model = ReferenceModel::default();
    model.claims = claims.collect();
    let policies = table.policies();
    model.policies = policies
        .map(|(prefix, it)| (prefix.clone(), it.clone()))
        .collect();
    model
}

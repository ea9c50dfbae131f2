//! Tests the background search for deadlocks on tables with many deadlocks.

use sidelock_table::Table;
use sidelock_table::claim::EndCause;
use sidelock_table::command::Command;
use sidelock_table::deadlock::background_search::BackgroundSearch;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, OwnerId};
use sidelock_table::invariants::checker;
use sidelock_table::state::lock_table::{ClaimStage, StoredObject};

use super::comparison::Run;
use super::reference_model::{Claim, ReferenceModel};
use super::schedule::{command, schedule_of_single_claims};

#[test]
fn a_sweep_ends_the_deadlocks_that_stand_and_nobody_else() {
    let mut deadlock_count = 0;
    for seed in 0..120 {
        let (profile, steps) = schedule_of_single_claims(seed);
        let mut run = Run::default();
        for step in steps {
            let command = command(&profile, &run.model, step);
            run.step(&command);
        }
        let mut table = of_few_owners(&run.table);
        loop {
            let deadlocks = search(&table);
            if deadlocks.is_empty() {
                break;
            }
            let before = deadlock_count;
            for claims in deadlocks {
                let model = model_of(&table);
                let resolve = Command::ResolveDeadlock { claims };
                let effects = table.apply(1_000_000, &resolve).1;
                if let Some(Effect::ClaimEnded { claim, cycle, .. }) =
                    effects.iter().find(is_victim)
                {
                    super::deadlock::check_victim(&model, *claim, cycle);
                    deadlock_count += 1;
                }
            }
            assert!(
                deadlock_count > before,
                "seed {seed}: the search reported no real deadlock"
            );
        }
        checker::check(&table).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
        // Claims that are in no deadlock stay.
        let claims: Vec<ClaimRef> = table
            .waiting_claims_after(None)
            .map(|(name, _)| name)
            .collect();
        let resolve = Command::ResolveDeadlock { claims };
        assert!(
            !table
                .apply(1_000_000, &resolve)
                .1
                .iter()
                .any(|it| is_victim(&it))
        );
    }
    assert!(
        deadlock_count > 100,
        "only {deadlock_count} deadlocks occurred"
    );
}

fn is_victim(effect: &&Effect) -> bool {
    let cause = EndCause::Deadlock;
    matches!(effect, Effect::ClaimEnded { cause: it, .. } if *it == cause)
}

fn search(table: &Table) -> Vec<Vec<ClaimRef>> {
    let mut search = BackgroundSearch::default();
    while !search.copy(table, 3) {}
    loop {
        if let Some(deadlocks) = search.search(3) {
            return deadlocks;
        }
    }
}

fn of_few_owners(table: &Table) -> Table {
    let objects = table.objects().map(|(key, mut object)| {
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

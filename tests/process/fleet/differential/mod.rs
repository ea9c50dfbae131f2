//! The same random actions run on one cluster, and on a fleet whose slots move in between. All answers must be equal.
//!
//! The documented differences are left out: the values of tokens and revisions, claims and owners with locks of several
//! slots, and whether a released token is current.

mod actions;
mod deployment;

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use actions::{TAGS, random_action};
use deployment::Deployment;

const STEPS: usize = 300;

#[tokio::test(flavor = "multi_thread")]
async fn a_fleet_with_moves_answers_like_one_cluster() {
    let chosen = std::env::var("SIDELOCK_SEED").ok();
    let seed = chosen.as_ref().map_or(0, |text| text.parse().unwrap());
    println!("SIDELOCK_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut one, mut fleet) = tokio::join!(Deployment::start(1), Deployment::start(2));
    let mut seen = BTreeSet::new();
    for step in 0..STEPS {
        if rng.random_bool(0.12) {
            let tag = rng.random_range(0..TAGS.len());
            let outcome = fleet.try_move(tag).await;
            println!("{}: {outcome}", TAGS[tag]);
            seen.insert(outcome.to_owned());
        }
        let action = random_action(&mut rng, &one.claims);
        println!("{step}: {action:?}");
        let (expected, answer) = tokio::join!(one.run(&action), fleet.run(&action));
        assert_eq!(answer, expected, "the answer to {action:?}");
        seen.insert(answer);
        let (expected, state) = tokio::join!(one.settle(), fleet.settle());
        assert_eq!(state, expected, "the state after {action:?}");
    }
    for outcome in [
        "moved", "busy", "Granted", "Queued", "Held", "Ended", "Counted",
    ] {
        let has_occurred = seen.iter().any(|it| it.starts_with(outcome));
        assert!(has_occurred || chosen.is_some(), "no answer was {outcome}");
    }
}

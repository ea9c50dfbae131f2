//! Checks a model of the protocol in every state that it can reach. `docs/internals/model.md` explains what this proves. The
//! model uses no code of Sidelock: other tests check whether the code follows the protocol.

mod cluster;
mod model;
mod properties;
mod resource;
mod sidecar;

use std::collections::BTreeSet;

use stateright::{Checker, CheckerBuilder, HasDiscoveries, Model};

use model::{Config, Mutant};

/// Each step copies a state, so allocations take much of the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn checker(config: Config) -> CheckerBuilder<Config> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    config.checker().threads(threads)
}

/// Explores all states, breadth first, so that a counterexample is short.
fn explore(config: Config) -> impl Checker<Config> {
    checker(config).spawn_bfs().join()
}

/// Searches depth first, which reaches a violation sooner.
fn is_violated(config: Config, property: &'static str) -> bool {
    let until = HasDiscoveries::AllOf(BTreeSet::from([property]));
    let checked = checker(config).finish_when(until).spawn_dfs().join();
    checked.discovery(property).is_some()
}

/// Every property holds.
fn check(config: Config) {
    let name = config.name;
    let checked = explore(config);
    println!(
        "{name}: {} states, {} steps deep",
        checked.unique_state_count(),
        checked.max_depth()
    );
    checked.assert_properties();
}

/// A mutant breaks a property.
fn must_break(config: Config, mutant: Mutant, property: &'static str) {
    let config = Config {
        mutant: Some(mutant),
        ..config
    };
    assert!(
        is_violated(config, property),
        "{mutant:?} must break: {property}"
    );
}

#[test]
fn all_properties_hold() {
    check(Config::normal());
}

#[test]
fn all_properties_hold_when_a_sidecar_restarts() {
    check(Config::with_a_restart());
}

#[test]
#[ignore = "slow: half a minute of two cores"]
fn all_properties_hold_in_the_large_model_with_an_election() {
    check(Config::with_an_election());
}

#[test]
#[ignore = "slow: a minute of two cores"]
fn all_properties_hold_in_the_large_model_with_more_time() {
    check(Config {
        name: "longer",
        cluster_ticks_max: 4,
        ..Config::normal()
    });
}

#[test]
fn with_any_clock_rate_two_apps_may_hold_the_lock_but_no_update_is_lost() {
    let checked = explore(Config::with_any_clock_rate());
    assert!(
        checked.discovery(properties::ONE_HOLDER).is_some(),
        "the limit on clock rates would be unnecessary"
    );
    assert!(checked.discovery(properties::NO_UPDATE_IS_LOST).is_none());
}

#[test]
fn updates_are_lost_if_the_resource_does_not_compare_tokens() {
    let config = Config {
        compares_tokens: false,
        ..Config::with_any_clock_rate()
    };
    assert!(
        is_violated(config, properties::NO_UPDATE_IS_LOST),
        "the tokens would be unnecessary"
    );
}

#[test]
fn the_deadline_must_count_from_the_send_of_the_renewal() {
    must_break(
        Config::normal(),
        Mutant::DeadlineFromReceipt,
        properties::ONE_HOLDER,
    );
}

#[test]
fn the_deadline_must_have_a_margin_for_clock_rates() {
    must_break(Config::normal(), Mutant::NoMargin, properties::ONE_HOLDER);
}

#[test]
fn an_expiry_must_have_no_effect_after_a_later_renewal() {
    must_break(
        Config::normal(),
        Mutant::ExpiryIgnoresLaterRenewal,
        properties::ONE_HOLDER,
    );
}

#[test]
fn a_new_leader_must_give_sessions_their_full_ttl() {
    must_break(
        Config::with_an_election(),
        Mutant::NewLeaderKeepsOldTimers,
        properties::ONE_HOLDER,
    );
}

#[test]
fn a_return_must_name_the_claim_that_still_holds() {
    must_break(
        Config::normal(),
        Mutant::ReturnForgetsHolder,
        properties::ONE_HOLDER,
    );
}

#[test]
fn messages_of_a_replaced_process_must_be_refused() {
    let config = Config::with_a_restart();
    must_break(
        config,
        Mutant::OldGenerationAccepted,
        properties::ONE_HOLDER,
    );
}

#[test]
fn a_token_block_must_not_be_used_twice() {
    let config = Config::with_a_restart();
    must_break(
        config,
        Mutant::TokenBlockReused,
        properties::TOKENS_INCREASE,
    );
}

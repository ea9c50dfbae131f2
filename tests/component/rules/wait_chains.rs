//! The waits that keep a holder from releasing its lock.

use sidelock_table::views::wait_chain::CHAIN_EDGES_MAX;

use super::test_table::*;

/// The lock and the blocking owner of each edge.
fn chain(test: &TestTable, lock: &str) -> Vec<String> {
    let edges = test.table.wait_chain(&name(lock)).into_iter();
    edges
        .map(|it| format!("{} {}", it.lock, it.blocker.info.owner))
        .collect()
}

#[test]
fn a_chain_leads_past_readers_and_free_locks_to_the_holder_that_waits_for_nothing() {
    let (mut test, pods) = TestTable::with_sessions(2);
    test.granted(pods[0], &[("orders", S)], owned("idle"));
    test.granted(pods[0], &[("orders", S)], owned("shipping"));
    test.granted(pods[1], &[("stock", X)], owned("restock"));
    test.granted(pods[1], &[("supplier", X)], owned("import"));
    // The same name in another pod is another owner.
    test.queued(pods[1], &[("supplier", X)], owned("shipping"));
    assert!(chain(&test, "orders").is_empty());

    test.queued(pods[0], &[("free", X), ("stock", X)], owned("shipping"));
    test.queued(pods[1], &[("supplier", X)], owned("restock"));
    for lock in ["orders", "free"] {
        assert_eq!(chain(&test, lock), ["stock restock", "supplier import"]);
    }
    assert!(chain(&test, "supplier").is_empty());
}

#[test]
fn a_long_chain_is_cut() {
    let (mut test, pods) = TestTable::with_sessions(20);
    for (number, pod) in pods.iter().enumerate() {
        test.granted(*pod, &[(&number.to_string(), X)], owned("job"));
    }
    for (number, pod) in (1..pods.len()).zip(&pods) {
        test.queued(*pod, &[(&number.to_string(), X)], owned("job"));
    }
    assert_eq!(chain(&test, "0").len(), CHAIN_EDGES_MAX);
}

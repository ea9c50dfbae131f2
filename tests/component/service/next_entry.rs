//! When the pure leader proposes an entry, and which hints the entry gets.

use std::time::Duration;

use sidelock_table::version::NEWEST;
use sidelock_table::views::name_filter::NameFilter;

use crate::test_leader::Cluster;

/// The lock `a` has just changed hands, and its last holder has released it asynchronously.
fn cluster_with_waiting_release() -> Cluster {
    let mut cluster = Cluster::of_version(NEWEST);
    let claims = [cluster.acquire("a"), cluster.acquire("a")];
    cluster.commit();
    cluster.release(claims[0], true);
    assert_eq!(cluster.commit(), 1, "a waiter needs this release");
    cluster.release(claims[1], true);
    assert_eq!(cluster.commit(), 0);
    cluster
}

#[test]
fn an_asynchronous_release_shares_the_next_entry() {
    for lock in ["a", "b"] {
        let mut cluster = cluster_with_waiting_release();
        let claim = cluster.acquire(lock);
        assert_eq!(cluster.commit(), 2);
        cluster.release(claim, false);
        assert_eq!(cluster.commit(), 1, "the caller waits for this release");
    }
}

#[test]
fn an_asynchronous_release_gets_its_own_entry_after_a_flush_or_a_short_time() {
    let mut cluster = cluster_with_waiting_release();
    cluster.proposals.flush_releases();
    assert_eq!(cluster.commit(), 1);
    let mut cluster = cluster_with_waiting_release();
    cluster.now = cluster.now + Duration::from_millis(1);
    assert_eq!(cluster.commit(), 1);
}

#[test]
fn no_lock_is_delegated_while_a_list_covers_it() {
    for (version, pauses_queued) in [(NEWEST, true), (4, false)] {
        let (mut cluster, listed) = (Cluster::of_version(version), NameFilter::new(["shop/"]));
        let locks = ["shop/queued", "shop/new", "bank/new", "shop/later"];
        locks.iter().for_each(|it| cluster.use_twice(it));
        let holder = cluster.acquire("shop/queued");
        cluster.delegate("shop/queued");
        // Of two lists, one still runs.
        cluster.leader.delegation_pauses().begin(&listed);
        cluster.leader.delegation_pauses().begin(&listed);
        cluster.leader.delegation_pauses().end(&listed);
        cluster.release(holder, false);
        cluster.delegate("shop/new");
        cluster.delegate("bank/new");
        cluster.leader.delegation_pauses().end(&listed);
        cluster.delegate("shop/later");
        assert_eq!(
            locks.map(|it| cluster.is_delegated(it)),
            [!pauses_queued, false, true, true]
        );
    }
}

/// A sidecar before 0.6.0 asks at its second use, whatever the leader has replied.
#[test]
fn only_the_third_claim_in_a_row_gets_a_delegation_at_every_table_version() {
    for version in 0..=NEWEST {
        let mut cluster = Cluster::of_version(version);
        cluster.use_twice("rested");
        cluster.now = cluster.now + Duration::from_secs(2);
        cluster.use_twice("third");
        let once = cluster.acquire("second");
        cluster.release(once, false);
        let locks = ["second", "third", "rested"];
        locks.iter().for_each(|it| cluster.delegate(it));
        assert_eq!(
            locks.map(|it| cluster.is_delegated(it)),
            [false, true, false]
        );
    }
}

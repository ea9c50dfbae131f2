//! Cached reads of a lock that is delegated to another sidecar.

use std::time::Duration;

use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::cluster::test_cluster::TestCluster;

const QUIET: Duration = Duration::from_millis(1_500);

#[tokio::test]
async fn a_cached_read_of_a_delegated_lock_states_the_age_of_its_last_change() {
    let cluster = TestCluster::of(1).start().await;
    let delegate = cluster.pod().start().await;
    let reader = cluster.pod().flags(&["--no-delegations"]).start().await;
    for id in ["one", "two", "three"] {
        delegate.take(id, "delegated").await;
        delegate.release(id).await;
    }
    let local = delegate.take("local", "delegated").await;
    assert_eq!(local["local"], true, "{local}");
    // Other claims keep the lock table up to date, but it learns nothing about the delegated lock.
    let (clock, mut number) = (BootClock, 0);
    let begun = clock.now();
    while clock.now().since(begun) < QUIET {
        number += 1;
        let id = format!("busy-{number}");
        reader.take(&id, "busy").await;
        reader.release(&id).await;
    }
    let read = reader.get("/v1/locks/delegated?consistency=cached").await;
    assert_eq!(read.body["consistency"], json!("cached"), "{read:?}");
    let age = read.body["age_ms"].as_u64().expect("an age");
    assert!(u128::from(age) >= QUIET.as_millis(), "{read:?}");
    // On a busy machine, it can take a while until the node knows how current its table is.
    reader
        .until("a young answer", async || {
            let other = reader.get("/v1/locks/busy?consistency=cached").await;
            let age = other.body["age_ms"].as_u64().expect("an age");
            (u128::from(age) < QUIET.as_millis()).then_some(())
        })
        .await;
}

//! Claims at a sidecar that runs in the test's process.

use std::time::Duration;

use sidelock_queries::locks::GetLock;
use sidelock_sidecar::fleet::router::FleetSidecar;
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimEventKind, ClaimRequest, ClaimView, Sidecar, TraceContext,
    TypedRead,
};
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::id::{ClaimId, LockName};

use super::wait::{in_call_time, in_time};

pub fn id(text: &str) -> ClaimId {
    ClaimId::parse(text).expect("a valid id in a test")
}

pub fn name(text: &str) -> LockName {
    LockName::parse(text).expect("a valid name in a test")
}

/// A claim for one exclusive lock that does not wait.
pub fn exclusive(lock: &str) -> ClaimRequest {
    ClaimRequest {
        locks: vec![LockRequest {
            name: name(lock),
            mode: Mode::Exclusive,
        }],
        ttl: Duration::from_secs(30),
        ..ClaimRequest::default()
    }
}

pub fn waiting(lock: &str) -> ClaimRequest {
    ClaimRequest {
        wait: Duration::from_secs(15),
        ..exclusive(lock)
    }
}

/// Claims a lock and waits for the response.
pub async fn claim(
    driver: &FleetSidecar,
    claim: &str,
    request: ClaimRequest,
) -> Result<ClaimAnswer, ClaimError> {
    in_time(driver.claim(id(claim), request, TraceContext::default())).await
}

/// Claims a lock, which must be granted.
pub async fn claim_granted(driver: &FleetSidecar, name: &str, request: ClaimRequest) -> ClaimView {
    match claim(driver, name, request).await {
        Ok(ClaimAnswer::Granted(view)) => view,
        other => panic!("{name} should be granted, not {other:?}"),
    }
}

/// Waits for an event of this kind. Returns the kinds of all events up to it.
pub async fn until(
    driver: &FleetSidecar,
    claim: &str,
    kind: ClaimEventKind,
) -> Vec<ClaimEventKind> {
    let mut seen = Vec::new();
    let mut after = Some(0);
    loop {
        let events = in_time(driver.claim_events(&id(claim), after)).await;
        let events = events.expect("the claim is known");
        assert!(!events.is_empty(), "the claim ended after {seen:?}");
        for event in events {
            after = Some(event.revision);
            seen.push(event.kind);
            if event.kind == kind {
                return seen;
            }
        }
    }
}

/// Waits until this many claims wait for a lock.
pub async fn until_waiters(driver: &FleetSidecar, lock: &str, waiters: u32) {
    use sidelock_sidecar::service::Consistency;
    let mut after = None;
    in_call_time(async {
        loop {
            let wait = Duration::from_secs(10);
            let query = GetLock {
                name: name(lock),
                after,
                wait,
            };
            let read = in_time(driver.read(query, Consistency::Linearizable)).await;
            let view = read.expect("the cluster is available").value;
            if view.waiter_count == waiters {
                return;
            }
            after = Some(view.revision);
        }
    })
    .await;
}

//! The routes below `/dev`, which the test kits of the client packages call. Only `sidelock dev` has them.
//!
//! Results are plain text. A kit shows the `detail` of a problem to the author of the test.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::Uri;
use axum::response::Response;
use axum::routing::{get, post};
use futures::stream::{self, StreamExt};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{sleep, timeout};

use crate::context::AppState;
use crate::spans::random_id;
use crate::stream_connection::StreamConnection;
use sidelock_config::limits::SESSION_TTL_DEFAULT;
use sidelock_http::event_stream::stream_response;
use sidelock_http::request::query::lock_name;
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_queries::locks::{GetLock, ListLocks};
use sidelock_sidecar::service::{
    Binding, ClaimRequest, ClaimView, Consistency, OutageSwitch, ReleaseMode, Sidecar, SidecarMode,
    TraceContext, TypedRead, Unavailable,
};
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::views::locks::PAGE_MAX;
use sidelock_views::problem::{Problem, ProblemCode};

/// The fixtures of 0.4.0 take this lock themselves.
const TURN_LOCK: &str = "sidelock-test/turn";
/// The owner of the claims that a kit makes for `hold`.
const OTHER_OWNER: &str = "somebody-else";
const TURN_WAIT_MAX: Duration = Duration::from_mins(5);
/// For a step that waits only for the node.
const STEP_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

struct TestKit {
    sidecar: Arc<dyn Sidecar>,
    set_outage: OutageSwitch,
    /// [`TURN_LOCK`] alone is not enough, because a long outage takes it away.
    turn: Arc<Mutex<()>>,
}

/// None, unless the sidecar is that of `sidelock dev`.
pub(crate) fn routes(sidecar: &Arc<dyn Sidecar>) -> Vec<Route<AppState>> {
    let Some(set_outage) = sidecar.outage_switch() else {
        return Vec::new();
    };
    let kit = Arc::new(TestKit {
        sidecar: sidecar.clone(),
        set_outage,
        turn: Arc::default(),
    });
    let routes = [
        ("/dev/turn", post(take_turn)),
        ("/dev/outage", post(begin_outage).delete(end_outage)),
        ("/dev/lose/{name}", post(lose)),
        // For an empty name. A kit takes 404 for a server without these routes.
        ("/dev/lose/", post(lose)),
        ("/dev/held", get(list_held)),
    ];
    let routes = routes.map(|(path, it)| (path, ResponseFormat::Any, it.with_state(kit.clone())));
    routes.into()
}

/// A test's right to the server. An outage ends with it.
struct Turn {
    kit: Arc<TestKit>,
    claim_id: ClaimId,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.guard.is_some() {
            (self.kit.set_outage)(false);
        }
        let (sidecar, id) = (self.kit.sidecar.clone(), self.claim_id.clone());
        tokio::spawn(async move { sidecar.release(&id, ReleaseMode::Async).await });
    }
}

/// Responds when no other test uses the server and all locks are free. The turn lasts until the connection closes.
async fn take_turn(State(kit): State<Arc<TestKit>>, request: Request) -> Result<Response, Problem> {
    let shutdown = StreamConnection::of(&request).shutdown_token();
    let Ok(turn) = timeout(TURN_WAIT_MAX, kit.wait_for_turn()).await else {
        return Err(Problem::new(
            ProblemCode::WaitTimeout,
            format!(
                "another test has kept the server for {TURN_WAIT_MAX:?}, or this test already has it"
            ),
        ));
    };
    let Ok(freed) = timeout(STEP_MAX, kit.break_other_locks()).await else {
        return Err(Problem::new(
            ProblemCode::LockHeld,
            "cannot free all locks; stop the program that keeps taking them",
        ));
    };
    freed?;
    let events = stream::once(async move {
        let _turn = turn;
        std::future::pending().await
    });
    Ok(stream_response(stream::empty().boxed(), events, shutdown))
}

async fn begin_outage(State(kit): State<Arc<TestKit>>) {
    (kit.set_outage)(true);
}

/// Responds when the sidecar grants locks again.
async fn end_outage(State(kit): State<Arc<TestKit>>) -> Result<(), Problem> {
    (kit.set_outage)(false);
    let detail = "the sidecar has not returned to its normal mode";
    let waited = timeout(STEP_MAX, kit.wait_until_normal()).await;
    waited.map_err(|_| Problem::new(ProblemCode::NoQuorum, detail))
}

/// Breaks a lock by force. Responds with the fencing tokens of its holders, one in each line.
async fn lose(State(kit): State<Arc<TestKit>>, uri: Uri) -> Result<String, Problem> {
    let name = lock_name(&uri)?;
    if kit.sidecar.current_mode() == SidecarMode::ReadOnly {
        return Err(Problem::invalid(
            "a test cannot take a lock away during an outage; do that before it begins",
        ));
    }
    // The read also takes a delegation back.
    let query = GetLock::now(name.clone());
    let lock = kit.sidecar.read(query, Consistency::Linearizable).await?;
    let holders = lock.value.holders;
    if holders
        .iter()
        .all(|it| it.info.owner.as_str() == OTHER_OWNER)
    {
        return Err(Problem::invalid(format!(
            "the app does not hold the lock {name}, so it cannot lose it"
        )));
    }
    let reason = "a test takes the lock away".into();
    kit.sidecar.break_lock(&name, reason, true).await?;
    let tokens: Vec<_> = holders.iter().map(|it| it.token.to_string()).collect();
    Ok(tokens.join("\n"))
}

/// The locks that the app has not released or still waits for, separated by commas. A standby of an election may wait for ever.
/// The table would also list the locks in their minimum hold.
async fn list_held(State(kit): State<Arc<TestKit>>) -> Result<String, Problem> {
    let mut names = BTreeSet::new();
    for claim in kit.live_claims() {
        let note = match claim.tokens.is_empty() {
            _ if claim.owner.as_str() == OTHER_OWNER => continue,
            true if !claim.is_candidate => " (waiting)",
            false if kit.holds(&claim).await? => "",
            _ => continue,
        };
        let locks = claim
            .locks
            .iter()
            .filter(|it| it.name.as_str() != TURN_LOCK);
        names.extend(locks.map(|it| format!("{}{note}", it.name)));
    }
    Ok(Vec::from_iter(names).join(", "))
}

impl TestKit {
    async fn wait_for_turn(self: &Arc<Self>) -> Turn {
        let request = ClaimRequest {
            locks: vec![LockRequest {
                name: LockName::parse(TURN_LOCK).expect("the name is valid"),
                mode: Mode::Exclusive,
            }],
            ttl: SESSION_TTL_DEFAULT,
            wait: TURN_WAIT_MAX,
            ..ClaimRequest::default()
        };
        loop {
            let id = ClaimId::parse(&random_id()).expect("digits are allowed");
            let claim = self
                .sidecar
                .claim(id.clone(), request.clone(), TraceContext::default());
            if claim.await.is_ok() && self.sidecar.bind_stream(&id, Binding::KeepsAlive).is_ok() {
                let mut turn = Turn {
                    kit: self.clone(),
                    claim_id: id,
                    guard: None,
                };
                turn.guard = Some(self.turn.clone().lock_owned().await);
                self.wait_until_normal().await;
                return turn;
            }
            // An outage has ended the wait. Only the test that has the turn may keep one going.
            let _no_test = self.turn.lock().await;
            (self.set_outage)(false);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_until_normal(&self) {
        while self.sidecar.mode_view().status.reason.is_some() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// In rounds, because a break grants the lock to the next waiter, and a page has a limit.
    async fn break_other_locks(&self) -> Result<(), Unavailable> {
        loop {
            let query = ListLocks {
                limit: PAGE_MAX,
                ..ListLocks::default()
            };
            let mut page = self
                .sidecar
                .read(query, Consistency::Linearizable)
                .await?
                .value;
            page.items.retain(|lock| lock.name.as_str() != TURN_LOCK);
            if page.items.is_empty() {
                return Ok(());
            }
            for lock in page.items {
                let reason = "a new test begins".into();
                self.sidecar.break_lock(&lock.name, reason, true).await?;
            }
        }
    }

    /// Asks the node, because the sidecar does not learn at once that a claim was broken.
    async fn holds(&self, claim: &ClaimView) -> Result<bool, Unavailable> {
        let Some((lock, token)) = claim.locks.first().zip(claim.tokens.first()) else {
            return Ok(false);
        };
        let query = GetLock::now(lock.name.clone());
        let read = self.sidecar.read(query, Consistency::Available).await?;
        let is_unknown_to_node = claim.granted_locally && !read.linearizable;
        Ok(is_unknown_to_node || read.value.holders.iter().any(|it| it.token == *token))
    }

    fn live_claims(&self) -> Vec<ClaimView> {
        let mut page = self.sidecar.claims(PAGE_MAX, None);
        let mut claims = page.items;
        while let Some(cursor) = page.next_cursor {
            page = self.sidecar.claims(PAGE_MAX, Some(&cursor));
            claims.extend(page.items);
        }
        claims
    }
}
